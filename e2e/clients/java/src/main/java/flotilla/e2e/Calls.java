package flotilla.e2e;

import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.MessageQueueSelector;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageClientExt;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.exception.RemotingConnectException;
import org.apache.rocketmq.remoting.exception.RemotingException;

/**
 * Makes one call of the official client for each input line; {@code e2e/src/calls.rs} describes them. It answers {@code ok}
 * and the results, or {@code failed} and the reason. Tabs separate the words. Properties: {@code namesrv}, {@code group}.
 */
public final class Calls {
    private final DefaultMQProducer producer = direct(new DefaultMQProducer("calls"));
    private final DefaultMQPullConsumer reader = direct(new DefaultMQPullConsumer(System.getProperty("group")));

    public static void main(String[] arguments) {
        Program.run(() -> new Calls().run());
    }

    private static <T extends ClientConfig> T direct(T client) {
        Program.direct(client);
        // A consumer that shares its instance shuts down at once.
        client.setInstanceName("calls");
        return client;
    }

    private void run() throws Exception {
        // Tests count the stored bytes, and search them.
        producer.setCompressMsgBodyOverHowmuch(Integer.MAX_VALUE);
        producer.start();
        reader.start();
        for (String line : Program.input()) {
            String[] words = line.split("\t", -1);
            List<String> answer = new ArrayList<>(List.of("ok"));
            try {
                switch (words[0]) {
                    case "send" -> send(words, answer);
                    case "replay" -> replay(words[1], answer);
                    case "find" -> find(queue(words), Long.parseLong(words[3]), answer);
                    case "back" -> reader.sendMessageBack(
                        pull(queue(words), Long.parseLong(words[3])), -1, queue(words).getBrokerName());
                    default -> throw new AssertionError(words[0]);
                }
            } catch (Exception e) {
                answer = List.of("failed", e.toString().replaceAll("\\s+", " "));
            }
            System.out.println(String.join("\t", answer));
        }
    }

    /** Answers no offset if the outcome is unknown. Throws only if nothing was stored. */
    private void send(String[] words, List<String> answer) throws Exception {
        String topic = words[1];
        List<Message> messages = new ArrayList<>();
        for (int i = 3; i < words.length; i += 2) {
            boolean deletes = words[i + 1].isEmpty();
            Message message = World.message(topic, "t", deletes ? "gone" : words[i + 1]);
            message.setKeys(words[i]);
            if (deletes) {
                message.putUserProperty("TOMBSTONE", "true");
            }
            messages.add(message);
        }
        int choice = words[2].isEmpty() ? Math.abs(words[3].hashCode()) : Integer.parseInt(words[2]);
        MessageQueueSelector selector = (queues, message, argument) -> queues.get(choice % queues.size());
        MessageQueue ofBatch = messages.size() > 1 ? queue(words) : null;
        try {
            SendResult result =
                ofBatch == null ? producer.send(messages.get(0), selector, words[3]) : producer.send(messages, ofBatch);
            answer.add(Long.toString(result.getQueueOffset()));
        } catch (RemotingException | MQBrokerException e) {
            boolean isRefused = e instanceof MQBrokerException && !e.getMessage().contains("[UNKNOWN]");
            if (isRefused || e instanceof RemotingConnectException) {
                throw e;
            }
        }
    }

    private void replay(String topic, List<String> answer) throws Exception {
        DefaultLitePullConsumer consumer = direct(new DefaultLitePullConsumer("replay-" + System.nanoTime()));
        // Not with a seek, which races with the first pulls and can skip their messages: see LitePullCases.
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.start();
        try {
            Collection<MessageQueue> queues = consumer.fetchMessageQueues(topic);
            consumer.assign(queues);
            Map<Integer, Long> ends = new HashMap<>();
            Map<Integer, Long> next = new HashMap<>();
            for (MessageQueue queue : queues) {
                ends.put(queue.getQueueId(), reader.maxOffset(queue));
                next.put(queue.getQueueId(), 0L);
            }
            Expect.eventually("the consumer reaches " + ends, 45_000, () -> {
                for (MessageExt message : consumer.poll(100)) {
                    long expected = next.put(message.getQueueId(), message.getQueueOffset() + 1);
                    Expect.that(message.getQueueOffset() >= expected, "repeated or out of order: " + message);
                    answer.add(message.getKeys());
                    answer.add(message.getUserProperty("TOMBSTONE") == null ? Inbox.body(message) : "");
                }
                return next.equals(ends);
            });
        } finally {
            consumer.shutdown();
        }
    }

    private void find(MessageQueue queue, long offset, List<String> answer) throws Exception {
        MessageExt message = pull(queue, offset);
        String topic = queue.getTopic();
        long time = message.getStoreTimestamp();
        List<MessageExt> all = List.of(
            message,
            producer.queryMessage(topic, message.getKeys(), 32, time - 1_000, time + 1_000).getMessageList().get(0),
            producer.viewMessage(topic, ((MessageClientExt) message).getOffsetMsgId()));
        for (MessageExt found : all) {
            Expect.equal(offset, found.getQueueOffset(), "offset of what was found in " + queue);
            Expect.that(Inbox.body(found).equals(Inbox.body(message)), "another body: " + found.getMsgId());
        }
        answer.add(Inbox.body(message));
        answer.add(message.getMsgId() + " " + time + " " + reader.searchOffset(queue, time));
    }

    private MessageQueue queue(String[] words) throws Exception {
        int id = Integer.parseInt(words[2]);
        return reader.fetchSubscribeMessageQueues(words[1]).stream()
            .filter(queue -> queue.getQueueId() == id).findFirst().orElseThrow();
    }

    /** Throws while the message is not there yet. */
    private MessageExt pull(MessageQueue queue, long offset) throws Exception {
        return reader.pull(queue, "*", offset, 1).getMsgFoundList().get(0);
    }
}
