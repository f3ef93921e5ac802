package flotilla.e2e;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Sends messages that wait, for a time or for the word of their producer, at an even pace, consumes them, and says what
 * came of them: which never came, came more than once, before their time, under another id, or although they were taken back.
 *
 * <p>Properties: {@code namesrv}, {@code topic}, {@code group}, those of {@link Sending}, {@code pause.ms} between two
 * sends, {@code span.ms} for the longest delay, {@code patience.ms} after the last send. Standard output: {@code started},
 * {@code sent N}, later a {@link Verdict} with {@code failed}, {@code retried}, {@code late_ms} and {@code checks}.
 * {@code retried} are those that the client itself sent again after the node it had chosen died.
 */
public final class Waits {
    private final String topic = System.getProperty("topic");
    private final long pauseMs = Long.getLong("pause.ms", 5);
    private final long spanMs = Long.getLong("span.ms", 8_000);
    private final long patienceMs = Timing.timeout(Long.getLong("patience.ms", 60_000));
    /** By body: the time before which it must not come, or the maximum if it must never come. */
    private final Map<String, Long> dueMs = new ConcurrentHashMap<>();
    private final Map<String, List<MessageExt>> arrived = new HashMap<>();
    /** By body: the message id of an acknowledged send. */
    private final Map<String, String> ids = new HashMap<>();
    /** What may have been stored although its send failed. */
    private final Set<String> uncertain = ConcurrentHashMap.newKeySet();
    private int checks;
    private int failed;

    public static void main(String[] arguments) {
        Program.run(() -> new Waits().run());
    }

    private void run() throws Exception {
        DefaultMQPushConsumer consumer = Program.pushConsumer(System.getProperty("group"), null);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            synchronized (arrived) {
                for (MessageExt message : messages) {
                    arrived.computeIfAbsent(Inbox.body(message), body -> new ArrayList<>()).add(message);
                }
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        TransactionMQProducer producer = new TransactionMQProducer(System.getProperty("group") + "-producers");
        Program.direct(producer);
        producer.setTransactionListener(new ByBody());
        producer.start();
        System.out.println("started");
        Random random = new Random(5);
        Sending sending = new Sending();
        int sent = 0;
        for (; sending.goesOn(sent); sent++) {
            send(producer, random, sent);
            Thread.sleep(pauseMs);
        }
        Program.print("sent " + sent);
        long deadline = System.currentTimeMillis() + patienceMs;
        while (missing().size() > 0 && System.currentTimeMillis() < deadline) {
            Thread.sleep(100);
        }
        // What should not come has time to come.
        Thread.sleep(3_000);
        judge();
        producer.shutdown();
        consumer.shutdown();
    }

    private void send(TransactionMQProducer producer, Random random, int i) {
        String kind = List.of("timer", "level", "commit", "rollback", "asked-commit", "asked-rollback").get(i % 6);
        String body = kind + " " + i;
        Message message = World.message(topic, kind, body);
        long now = System.currentTimeMillis();
        try {
            if (kind.equals("timer")) {
                long due = now + 1 + random.nextLong(spanMs);
                MessageAccessor.putProperty(message, "TIMER_DELIVER_MS", Long.toString(due));
                dueMs.put(body, due);
                accept(producer.send(message), body);
            } else if (kind.equals("level")) {
                message.setDelayTimeLevel(1);
                dueMs.put(body, now + 1_000);
                accept(producer.send(message), body);
            } else {
                MessageAccessor.putProperty(message, "CHECK_IMMUNITY_TIME_IN_SECONDS", "1");
                dueMs.put(body, kind.endsWith("commit") ? now : Long.MAX_VALUE);
                accept(producer.sendMessageInTransaction(message, null), body);
            }
        } catch (Exception e) {
            uncertain.add(body);
            failed++;
            System.out.println("failed " + body + " after " + (System.currentTimeMillis() - now) + " ms: " + e);
        }
    }

    private void accept(SendResult result, String body) {
        if (result.getSendStatus() != SendStatus.SEND_OK) {
            throw new IllegalStateException(body + ": " + result.getSendStatus());
        }
        ids.put(body, result.getMsgId());
    }

    private List<String> missing() {
        synchronized (arrived) {
            return dueMs.entrySet().stream()
                .filter(due -> due.getValue() != Long.MAX_VALUE && !arrived.containsKey(due.getKey()))
                .map(Map.Entry::getKey).filter(body -> !uncertain.contains(body)).toList();
        }
    }

    private static String kind(String body) {
        return body.split(" ")[0];
    }

    private void judge() {
        Verdict verdict = new Verdict();
        dueMs.keySet().stream().filter(body -> !uncertain.contains(body)).forEach(body -> verdict.messages(kind(body), 1));
        missing().forEach(body -> verdict.fault("missing", kind(body), body));
        int retried = 0;
        long lateMs = 0;
        synchronized (arrived) {
            for (Map.Entry<String, List<MessageExt>> one : arrived.entrySet()) {
                String kind = kind(one.getKey());
                List<MessageExt> messages = one.getValue();
                Long due = dueMs.get(one.getKey());
                // Consumed again is the consumer's doing; stored again at another place is not, unless the producer tried
                // again: each try has its own time of birth.
                long places = messages.stream().map(message -> message.getQueueId() + "/" + message.getQueueOffset()).distinct().count();
                long tries = messages.stream().map(MessageExt::getBornTimestamp).distinct().count();
                if (places > tries) {
                    verdict.fault("doubled", kind, messages.toString());
                } else if (places > 1) {
                    retried++;
                }
                String id = ids.get(one.getKey());
                if (id != null && messages.stream().anyMatch(message -> !id.equals(message.getMsgId()))) {
                    verdict.fault("wrong", kind, "sent as " + id + ": " + messages);
                }
                long stored = messages.get(0).getStoreTimestamp();
                if (due == null || due == Long.MAX_VALUE) {
                    verdict.fault("unwanted", kind, messages.toString());
                } else if (stored < due) {
                    verdict.fault("early", kind, "by " + (due - stored) + " ms: " + messages);
                } else if (kind.equals("timer")) {
                    lateMs = Math.max(lateMs, stored - due);
                }
            }
        }
        verdict.end("failed=" + failed + " retried=" + retried + " late_ms=" + lateMs + " checks=" + checks);
    }

    private final class ByBody implements TransactionListener {
        @Override
        public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
            return word(Inbox.body(message));
        }

        @Override
        public LocalTransactionState checkLocalTransaction(MessageExt message) {
            synchronized (arrived) {
                checks++;
            }
            return word(Inbox.body(message).replace("asked-", ""));
        }

        private LocalTransactionState word(String body) {
            if (body.startsWith("commit")) {
                return LocalTransactionState.COMMIT_MESSAGE;
            }
            return body.startsWith("rollback") ? LocalTransactionState.ROLLBACK_MESSAGE : LocalTransactionState.UNKNOW;
        }
    }
}
