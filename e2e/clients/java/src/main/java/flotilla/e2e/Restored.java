package flotilla.e2e;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyContext;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Sends and consumes every kind of message in one cluster, and then checks the cluster that was restored from its backup.
 *
 * <p>In the first cluster, transactions of the kinds {@code asked-*} stay undecided and messages of the kind {@code retry}
 * always fail, so that every restore point catches them between two Raft groups.
 *
 * <p>Properties: {@code namesrv}, {@code topic}, {@code group}, {@code credentials}. Prints {@code started}, and then repeats
 * the first word of each input line when it is done: {@code mark} remembers what is acknowledged, {@code stop} closes the
 * clients, and {@code restored NAMESRV} starts new ones. A {@link Verdict} follows.
 */
public final class Restored {
    private static final List<String> KINDS = List.of(
        "plain", "batch", "compressed", "timer", "level", "commit", "rollback", "asked-commit", "asked-rollback", "retry");
    private static final long PAUSE_MS = 20;
    /** Long enough for most timers to be pending at the restore point. */
    private static final long TIMER_MS = 8_000;
    private static final int MARK_MESSAGES_MIN = 20 * KINDS.size();

    private final String topic = System.getProperty("topic");
    private final String group = System.getProperty("group");
    private final Set<String> acknowledged = ConcurrentHashMap.newKeySet();
    private final Set<String> consumed = ConcurrentHashMap.newKeySet();
    /** By name: the places in the restored topic, each with its time of birth, which differs if the client sent it again. */
    private final Map<String, Map<String, Long>> stored = new ConcurrentHashMap<>();
    private final AtomicInteger retries = new AtomicInteger();
    private final AtomicInteger checks = new AtomicInteger();
    private volatile boolean isRestored;
    private volatile boolean isStopped;

    public static void main(String[] arguments) {
        Program.run(() -> new Restored().run());
    }

    private void run() throws Exception {
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        DefaultMQPushConsumer worker = consumer(group, this::work);
        TransactionMQProducer producer = producer();
        Thread sender = new Thread(() -> sendUntilStopped(producer));
        sender.start();
        System.out.println("started");
        input.readLine();
        while (acknowledged.size() < MARK_MESSAGES_MIN || retries.get() == 0) {
            Thread.sleep(PAUSE_MS);
        }
        Set<String> marked = new HashSet<>(acknowledged);
        System.out.println("mark");
        input.readLine();
        isStopped = true;
        sender.join();
        producer.shutdown();
        worker.shutdown();
        System.out.println("stop");

        System.setProperty("namesrv", input.readLine().split(" ")[1]);
        isRestored = true;
        send(producer(), "plain after");
        marked.add("plain after");
        consumer(group, this::work);
        consumer(group + "-audit", this::audit);
        System.out.println("restored");
        long deadline = System.currentTimeMillis() + Timing.timeout(90_000);
        while (!missing(marked).isEmpty() && System.currentTimeMillis() < deadline) {
            Thread.sleep(100);
        }
        // What should not come has time to come.
        Thread.sleep(2_000);
        judge(marked, deadline);
    }

    private void direct(ClientConfig client) {
        Program.direct(client);
        client.setInstanceName(isRestored ? "restored" : "original");
    }

    private TransactionMQProducer producer() throws Exception {
        TransactionMQProducer producer = new TransactionMQProducer(
            group + "-producers", SignedClients.hook(System.getProperty("credentials")));
        direct(producer);
        producer.setTransactionListener(new ByName());
        producer.start();
        return producer;
    }

    private DefaultMQPushConsumer consumer(String name, MessageListenerConcurrently listener) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(
            name, SignedClients.hook(System.getProperty("credentials")), new AllocateMessageQueueAveragely());
        direct(consumer);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setPersistConsumerOffsetInterval(200);
        consumer.setMaxReconsumeTimes(1_000);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener(listener);
        consumer.start();
        return consumer;
    }

    private ConsumeConcurrentlyStatus work(List<MessageExt> messages, ConsumeConcurrentlyContext context) {
        MessageExt message = messages.get(0);
        if (kind(name(message)).equals("retry") && !isRestored) {
            retries.addAndGet(Math.min(message.getReconsumeTimes(), 1));
            context.setDelayLevelWhenNextConsume(1);
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        }
        consumed.add(name(message));
        return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
    }

    private ConsumeConcurrentlyStatus audit(List<MessageExt> messages, ConsumeConcurrentlyContext context) {
        for (MessageExt message : messages) {
            String place = message.getQueueId() + "/" + message.getQueueOffset();
            stored.computeIfAbsent(name(message), name -> new ConcurrentHashMap<>()).put(place, message.getBornTimestamp());
        }
        return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
    }

    private void sendUntilStopped(TransactionMQProducer producer) {
        for (int i = 0; !isStopped; i++) {
            String name = KINDS.get(i % KINDS.size()) + " " + i;
            try {
                Thread.sleep(PAUSE_MS);
                send(producer, name);
            } catch (Exception e) {
                System.out.println("failed " + name + ": " + e);
            }
        }
    }

    private Message message(String name) {
        // The client compresses bodies above 4 KiB.
        String body = kind(name).equals("compressed") ? name + " ".repeat(8_192) : name;
        return World.message(topic, kind(name), body);
    }

    private void send(TransactionMQProducer producer, String name) throws Exception {
        Message message = message(name);
        String kind = kind(name);
        if (kind.equals("timer")) {
            MessageAccessor.putProperty(message, "TIMER_DELIVER_MS", Long.toString(System.currentTimeMillis() + TIMER_MS));
        } else if (kind.equals("level")) {
            message.setDelayTimeLevel(2);
        }
        if (kind.endsWith("commit") || kind.endsWith("rollback")) {
            MessageAccessor.putProperty(message, "CHECK_IMMUNITY_TIME_IN_SECONDS", "1");
            producer.sendMessageInTransaction(message, null);
        } else if (kind.equals("batch")) {
            producer.send(List.of(message, message(name + " second")));
            acknowledged.add(name + " second");
        } else {
            producer.send(message);
        }
        acknowledged.add(name);
    }

    private static String name(Message message) {
        return Inbox.body(message).strip();
    }

    private static String kind(String name) {
        return name.split(" ")[0];
    }

    /** What was acknowledged before the backup and is not in the topic, or is in the topic and was never consumed. */
    private Set<String> missing(Set<String> marked) {
        Set<String> missing = new HashSet<>(marked);
        missing.removeIf(name -> kind(name).endsWith("rollback") || stored.containsKey(name));
        stored.keySet().stream().filter(name -> !consumed.contains(name)).forEach(missing::add);
        return missing;
    }

    private void judge(Set<String> marked, long deadline) throws InterruptedException {
        // Messages from between the mark and the restore point may still be arriving.
        Set<String> missing = missing(marked);
        while (!missing.isEmpty() && System.currentTimeMillis() < deadline) {
            Thread.sleep(100);
            missing = missing(marked);
        }
        Verdict verdict = new Verdict();
        marked.forEach(name -> verdict.messages(kind(name), 1));
        missing.forEach(name -> verdict.fault("missing", kind(name), name + " at " + stored.get(name)));
        stored.forEach((name, places) -> {
            if (kind(name).endsWith("rollback")) {
                verdict.fault("unwanted", kind(name), name + " at " + places);
            } else if (places.size() > new HashSet<>(places.values()).size()) {
                verdict.fault("doubled", kind(name), name + " at " + places);
            }
        });
        verdict.end("retries=" + retries + " checks=" + checks);
    }

    private final class ByName implements TransactionListener {
        @Override
        public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
            return decide(kind(name(message)));
        }

        @Override
        public LocalTransactionState checkLocalTransaction(MessageExt message) {
            checks.addAndGet(isRestored ? 1 : 0);
            return decide(kind(name(message)));
        }

        private LocalTransactionState decide(String kind) {
            if (kind.startsWith("asked-") && !isRestored) {
                return LocalTransactionState.UNKNOW;
            }
            return kind.endsWith("commit") ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
        }
    }
}
