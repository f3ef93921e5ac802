package flotilla.e2e;

import java.io.OutputStream;
import java.nio.charset.StandardCharsets;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Semaphore;
import java.util.function.Predicate;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/**
 * Sends and consumes a fixed number of messages of every kind; 5.x only. {@code tests/together/rocketmq_metrics.rs} creates the
 * topics and groups, and lists the metrics that must result.
 *
 * <p>Prints the store times of the backlog's oldest uncommitted and oldest unpulled message, in epoch milliseconds. The clients
 * then stay connected until the input ends.
 */
public final class MetricsWorkload {
    private static final int BODY_BYTES = 3_000;
    private static final int BACKLOG = 50;
    private static final int COMMITTED = 10;
    private static final int PULLED = 25;
    /** Separates the ages of the backlog's parts by more than the test's tolerance. */
    private static final long BACKLOG_PAUSE_MS = 4_000;
    private static final long CONSUMED_WITHIN_MS = 90_000;
    /** The longest that the client accepts. */
    private static final long INVISIBLE_MS = 300_000;

    private final TransactionMQProducer producer = new TransactionMQProducer("senders");

    /** A message's tag names the outcome of its transaction. */
    private static final class ByTag implements TransactionListener {
        @Override
        public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
            return LocalTransactionState.valueOf(message.getTags());
        }

        @Override
        public LocalTransactionState checkLocalTransaction(MessageExt message) {
            return executeLocalTransaction(message, null);
        }
    }

    private MetricsWorkload() {
    }

    public static void main(String[] arguments) {
        Program.run(new MetricsWorkload()::run);
    }

    private void run() throws Exception {
        Program.direct(producer);
        // A send to a new topic fails if it waits 3 s for the lock that a poll of the routes holds.
        producer.setPollNameServerInterval(Integer.MAX_VALUE);
        producer.setTransactionListener(new ByTag());
        producer.start();
        send("plain", 100, Map.of());
        // Only a sharding key tells a broker that a message is ordered.
        send("ordered", 40, Map.of("__SHARDINGKEY", "key"));
        send("delayed", 12, Map.of("DELAY", "1"));
        send("timed", 8, Map.of("TIMER_DELAY_MS", "2000"));
        send("failing", 6, Map.of());
        send("popped", 20, Map.of());
        send("held", 7, Map.of());
        transact(LocalTransactionState.COMMIT_MESSAGE, 9);
        transact(LocalTransactionState.ROLLBACK_MESSAGE, 5);
        transact(LocalTransactionState.UNKNOW, 3);

        Inbox read = listen(consumer("readers", "plain", "delayed", "timed", "transactional", "backlog"), message -> true);
        Inbox ordered = listenOrderly(consumer("in-order", "ordered"));
        DefaultMQPushConsumer failing = consumer("failers", "failing");
        failing.setMaxReconsumeTimes(2);
        Inbox failed = listen(failing, message -> false);
        Inbox popped = listen(PopConsumers.popping(consumer("poppers", "popped"), INVISIBLE_MS),
            message -> number(message) >= 4 || message.getReconsumeTimes() > 0);
        Inbox held = listen(PopConsumers.popping(consumer("holders", "held"), INVISIBLE_MS), message -> {
            new Semaphore(0).acquireUninterruptibly();
            return true;
        });

        for (int part : new int[] {COMMITTED, PULLED - COMMITTED, BACKLOG - PULLED}) {
            Thread.sleep(BACKLOG_PAUSE_MS);
            send("backlog", part, Map.of());
        }
        fallBehind();

        await("readers", read, 100 + 12 + 8 + 9 + BACKLOG);
        await("in-order", ordered, 40);
        await("failers", failed, 6 * 3);
        await("poppers", popped, 20 + 4);
        await("holders", held, 7);
        System.out.println(backlogStoreTime(read, COMMITTED) + " " + backlogStoreTime(read, PULLED));
        System.in.transferTo(OutputStream.nullOutputStream());
    }

    private void send(String topic, int count, Map<String, String> properties) throws Exception {
        for (int number = 0; number < count; number++) {
            Message message = message(topic, number);
            properties.forEach((name, value) -> MessageAccessor.putProperty(message, name, value));
            var result = producer.send(message, (queues, sent, key) -> queues.get((int) key % queues.size()), number);
            Expect.equal(SendStatus.SEND_OK, result.getSendStatus(), "send to " + topic);
        }
    }

    private void transact(LocalTransactionState outcome, int count) throws Exception {
        for (int number = 0; number < count; number++) {
            Message message = message("transactional", number);
            message.setTags(outcome.name());
            Expect.equal(outcome, producer.sendMessageInTransaction(message, null).getLocalTransactionState(), "outcome");
        }
    }

    /** Pulls a part of the backlog, and commits a smaller part. */
    private static void fallBehind() throws Exception {
        DefaultMQPullConsumer consumer = new DefaultMQPullConsumer("laggards");
        Program.direct(consumer);
        consumer.setRegisterTopics(new HashSet<>(Set.of("backlog")));
        consumer.start();
        MessageQueue queue = consumer.fetchSubscribeMessageQueues("backlog").iterator().next();
        for (long offset = 0; offset < PULLED;) {
            offset = consumer.pull(queue, "*", offset, (int) (PULLED - offset)).getNextBeginOffset();
        }
        consumer.getDefaultMQPullConsumerImpl().updateConsumeOffsetToBroker(queue, COMMITTED, false);
    }

    private static DefaultMQPushConsumer consumer(String group, String... topics) throws Exception {
        DefaultMQPushConsumer consumer = Program.pushConsumer(group, null);
        for (String topic : topics) {
            consumer.subscribe(topic, "*");
        }
        return consumer;
    }

    private static Inbox listen(DefaultMQPushConsumer consumer, Predicate<MessageExt> succeeds) throws Exception {
        Inbox inbox = new Inbox();
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            inbox.add(messages.get(0));
            context.setDelayLevelWhenNextConsume(1);
            return succeeds.test(messages.get(0))
                ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        consumer.start();
        return inbox;
    }

    private static Inbox listenOrderly(DefaultMQPushConsumer consumer) throws Exception {
        Inbox inbox = new Inbox();
        consumer.registerMessageListener(Listeners.orderly(inbox::add));
        consumer.start();
        return inbox;
    }

    private static void await(String group, Inbox inbox, int deliveries) throws Exception {
        Expect.eventually(deliveries + " deliveries to " + group, CONSUMED_WITHIN_MS, () -> inbox.size() >= deliveries);
    }

    private static long backlogStoreTime(Inbox inbox, long offset) {
        return inbox.all().stream().filter(message -> message.getTopic().equals("backlog") && message.getQueueOffset() == offset)
            .findAny().orElseThrow().getStoreTimestamp();
    }

    /** The body is too short for the client to compress it. */
    private static Message message(String topic, int number) {
        return new Message(topic, String.format("%0" + BODY_BYTES + "d", number).getBytes(StandardCharsets.UTF_8));
    }

    private static int number(MessageExt message) {
        return Integer.parseInt(Inbox.body(message));
    }
}
