package flotilla.e2e;

import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.client.consumer.PullStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/**
 * Sends messages at an even pace and consumes each in vain as often as it says, a second apart; says what came of them:
 * tries that never came, came more than once or too early, and dead letters that are missing or should not be there.
 *
 * <p>Properties: {@code namesrv}, {@code topic}, {@code group}, {@code retries} after the first try, those of
 * {@link Sending}, {@code pause.ms} between two sends, {@code patience.ms} after the last send. Standard output:
 * {@code started}, {@code sent N}, later a {@link Verdict} with {@code failed}, {@code late_ms}, {@code excused} and
 * {@code dead}.
 *
 * <p>A client that gets no answer when it sends a message, or sends one back, sends another. Whatever comes twice then is
 * excused: the node it asked died, and nobody can tell it that the first was stored. That other one it delays by level 3 and
 * more, growing with the count, which it may forget on the way.
 */
public final class Retries {
    /** Level 1. */
    private static final long DELAY_MS = 1_000;
    private static final String TRIES = "tries";
    private static final String DEAD = "dead-letters";

    /** The positions of messages that were sent back without an answer of success. */
    private static final class SentBack implements RPCHook {
        private static final int CONSUMER_SEND_MSG_BACK = 36;
        final Set<Long> unanswered = ConcurrentHashMap.newKeySet();

        @Override
        public void doBeforeRequest(String address, RemotingCommand request) {
            if (request.getCode() == CONSUMER_SEND_MSG_BACK) {
                unanswered.add(position(request));
            }
        }

        @Override
        public void doAfterResponse(String address, RemotingCommand request, RemotingCommand response) {
            if (request.getCode() == CONSUMER_SEND_MSG_BACK && response != null && response.getCode() == 0) {
                unanswered.remove(position(request));
            }
        }

        private static Long position(RemotingCommand request) {
            return (Long) RequestHook.field(request, "getOffset");
        }
    }

    /** A try at one message. */
    private static final class Try {
        final Set<String> places = new HashSet<>();
        final Set<Long> positions = new HashSet<>();
        /** One for each time that the producer tried to send it. */
        final Set<Long> births = new HashSet<>();
        long storedMs;
        long failedMs;
    }

    /** Tries after the first. */
    private final int retriesMax = Integer.getInteger("retries", 3);
    private final String topic = System.getProperty("topic");
    private final String group = System.getProperty("group");
    private final long pauseMs = Long.getLong("pause.ms", 5);
    private final long patienceMs = Timing.timeout(Long.getLong("patience.ms", 60_000));
    /** By body, how often it is consumed in vain; one more than the retries means that it dies. */
    private final Map<String, Integer> sent = new HashMap<>();
    private final Map<String, TreeMap<Integer, Try>> tries = new HashMap<>();
    /** As they came, by queue. */
    private final Map<MessageQueue, List<String>> deadLetters = new HashMap<>();

    public static void main(String[] arguments) {
        Program.run(() -> new Retries().run());
    }

    private void run() throws Exception {
        SentBack sentBack = new SentBack();
        DefaultMQPushConsumer consumer = Program.pushConsumer(group, sentBack);
        consumer.setMaxReconsumeTimes(retriesMax);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            context.setDelayLevelWhenNextConsume(1);
            boolean done = true;
            for (MessageExt message : messages) {
                done &= consume(message);
            }
            return done ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        consumer.start();
        DefaultMQProducer producer = new DefaultMQProducer(group + "-producers");
        Program.direct(producer);
        producer.start();
        System.out.println("started");
        int failed = send(producer);
        Program.print("sent " + sent.size());
        DefaultMQPullConsumer reader = new DefaultMQPullConsumer(group + "-reader");
        Program.direct(reader);
        reader.start();
        long deadline = System.currentTimeMillis() + patienceMs;
        while ((missing().size() > 0 || !allDied(reader)) && System.currentTimeMillis() < deadline) {
            Thread.sleep(100);
        }
        // What should not come has time to come.
        Thread.sleep(5_000);
        judge(failed, sentBack.unanswered, missingInTheEnd(reader));
        reader.shutdown();
        producer.shutdown();
        consumer.shutdown();
    }

    private int send(DefaultMQProducer producer) throws InterruptedException {
        Sending sending = new Sending();
        int failed = 0;
        for (int i = 0; sending.goesOn(i); i++) {
            int vain = i % (retriesMax + 2);
            String body = vain + " times in vain, " + i;
            try {
                SendStatus status = producer.send(World.message(topic, "t", body)).getSendStatus();
                if (status != SendStatus.SEND_OK) {
                    throw new IllegalStateException(status.toString());
                }
                synchronized (tries) {
                    sent.put(body, vain);
                }
            } catch (Exception e) {
                failed++;
                System.out.println("failed " + body + ": " + e);
            }
            Thread.sleep(pauseMs);
        }
        return failed;
    }

    private boolean consume(MessageExt message) {
        String body = Inbox.body(message);
        int vain = Integer.parseInt(body.substring(0, 1));
        synchronized (tries) {
            Try one = tries.computeIfAbsent(body, none -> new TreeMap<>())
                .computeIfAbsent(message.getReconsumeTimes(), none -> new Try());
            one.places.add(message.getQueueId() + "/" + message.getQueueOffset());
            one.positions.add(message.getCommitLogOffset());
            one.births.add(message.getBornTimestamp());
            if (one.storedMs == 0) {
                one.storedMs = message.getStoreTimestamp();
                one.failedMs = System.currentTimeMillis();
            }
        }
        return message.getReconsumeTimes() >= vain;
    }

    private int lastTry(String body) {
        return Math.min(sent.get(body), retriesMax);
    }

    private List<String> missing() {
        List<String> missing = new ArrayList<>();
        synchronized (tries) {
            for (String body : sent.keySet()) {
                Map<Integer, Try> seen = tries.getOrDefault(body, new TreeMap<>());
                for (int times = 0; times <= lastTry(body); times++) {
                    if (!seen.containsKey(times)) {
                        missing.add("try " + times + " of " + body);
                    }
                }
            }
        }
        return missing;
    }

    /** Whether a client sent this message more than once, or cannot know what became of a request to send it back. */
    private boolean isUncertain(String body, Set<Long> unanswered) {
        return tries.getOrDefault(body, new TreeMap<>()).values().stream()
            .anyMatch(one -> one.births.size() > 1 || one.positions.stream().anyMatch(unanswered::contains));
    }

    private void judge(int failed, Set<Long> unanswered, List<String> missingDead) {
        Verdict verdict = new Verdict();
        int excused = 0;
        long lateMs = 0;
        sent.keySet().forEach(body -> verdict.messages(TRIES, lastTry(body) + 1));
        missing().forEach(what -> verdict.fault("missing", TRIES, what));
        synchronized (tries) {
            for (Map.Entry<String, TreeMap<Integer, Try>> one : tries.entrySet()) {
                String body = one.getKey();
                Try before = null;
                for (Map.Entry<Integer, Try> each : one.getValue().entrySet()) {
                    Try now = each.getValue();
                    String what = "try " + each.getKey() + " of " + body;
                    // A send that failed may have been stored.
                    if (sent.containsKey(body) && each.getKey() > lastTry(body)) {
                        verdict.fault("unwanted", TRIES, what);
                    }
                    if (now.places.size() > 1) {
                        excused += again(verdict, TRIES, body, what + " at " + now.places, unanswered);
                    }
                    // What a client could not send back at all it tries again by itself, where it lies.
                    if (before != null && Collections.disjoint(before.places, now.places)) {
                        long waited = now.storedMs - before.failedMs;
                        if (waited < DELAY_MS) {
                            verdict.fault("early", TRIES, what + ", after " + waited + " ms");
                        }
                        lateMs = Math.max(lateMs, waited - DELAY_MS);
                    }
                    before = now;
                }
            }
        }
        Set<String> dead = new HashSet<>();
        for (List<String> letters : deadLetters.values()) {
            for (String body : letters) {
                if (!dead.add(body)) {
                    excused += again(verdict, DEAD, body, body, unanswered);
                }
                if (sent.getOrDefault(body, retriesMax + 1) <= retriesMax) {
                    verdict.fault("unwanted", DEAD, body);
                }
            }
        }
        verdict.messages(DEAD, (int) sent.values().stream().filter(vain -> vain > retriesMax).count());
        missingDead.forEach(body -> verdict.fault("missing", DEAD, body));
        verdict.end("failed=" + failed + " late_ms=" + lateMs + " excused=" + excused + " dead=" + dead.size());
    }

    /** Something is there twice; 1 if that is excused. */
    private int again(Verdict verdict, String kind, String body, String what, Set<Long> unanswered) {
        if (!isUncertain(body, unanswered)) {
            verdict.fault("doubled", kind, what);
            return 0;
        }
        Program.print("excused " + kind + ": " + what);
        return 1;
    }

    /** Whether every message that should have died is known to have. */
    private boolean allDied(DefaultMQPullConsumer reader) {
        try {
            return missingDead(reader).isEmpty();
        } catch (Exception e) {
            // There is none yet, or the leader just died.
            return false;
        }
    }

    /** {@link #missingDead}, as soon as no leader is just dying. */
    private List<String> missingInTheEnd(DefaultMQPullConsumer reader) throws Exception {
        for (int left = 300;; left--) {
            try {
                return missingDead(reader);
            } catch (Exception e) {
                if (left == 0) {
                    throw e;
                }
                Thread.sleep(100);
            }
        }
    }

    /** Reads the dead letters that are new; returns the messages that should have died and did not. */
    private List<String> missingDead(DefaultMQPullConsumer reader) throws Exception {
        for (MessageQueue queue : reader.fetchSubscribeMessageQueues("%DLQ%" + group)) {
            List<String> letters = deadLetters.computeIfAbsent(queue, none -> new ArrayList<>());
            PullResult result = reader.pull(queue, "*", letters.size(), 32);
            while (result.getPullStatus() == PullStatus.FOUND) {
                result.getMsgFoundList().forEach(message -> letters.add(Inbox.body(message)));
                result = reader.pull(queue, "*", letters.size(), 32);
            }
        }
        Set<String> dead = new HashSet<>();
        deadLetters.values().forEach(dead::addAll);
        List<String> missing = new ArrayList<>();
        sent.forEach((body, vain) -> {
            if (vain > retriesMax && !dead.contains(body)) {
                missing.add(body);
            }
        });
        return missing;
    }
}
