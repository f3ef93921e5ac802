package flotilla.e2e;

import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageExt;

/** Messages that are delivered later: by level, at any time, taken back. */
final class DelayCases {
    /** How late a message may be on a machine that is busy with other cases. */
    private static final long LATE_MS_MAX = 3_000;
    /** A consumer that misses its first wake-up takes part after its whole rebalance interval. */
    private static final long JOIN_MS_MAX = 30_000;
    private static final long[] LEVEL_MS = {0, 1_000, 5_000};
    private static final long CENTURY_MS = 100L * 365 * 24 * 3_600_000;

    private DelayCases() {
    }

    static void register(Matrix matrix) {
        matrix.add("delay_levels_deliver_in_time", DelayCases::levels);
        matrix.add("any_delivery_time_is_exact", DelayCases::anyTime);
        matrix.add("a_time_in_the_past_is_now_and_a_century_is_refused", DelayCases::pastAndFuture);
        matrix.add("a_send_that_names_a_delayed_message_recalls_it", DelayCases::recalledBySend);
        if (recallMethod() != null) {
            matrix.add("a_recalled_message_never_comes", DelayCases::recalled);
        }
    }

    /** Name of the property in both client lines; only the newer one has a setter. */
    static void deliverAt(Message message, long atMs) {
        MessageAccessor.putProperty(message, "TIMER_DELIVER_MS", Long.toString(atMs));
    }

    private static void levels(World world) throws Exception {
        String topic = world.topic(4);
        Inbox inbox = world.inbox(topic, "*");
        DefaultMQProducer producer = world.producer();
        List<String> bodies = new ArrayList<>();
        long begin = System.currentTimeMillis();
        for (int level = 2; level >= 0; level--) {
            for (int i = 0; i < 8; i++) {
                Message message = World.message(topic, "t" + level, level + " " + i);
                message.setKeys("key");
                message.setDelayTimeLevel(level);
                Expect.equal(SendStatus.SEND_OK, producer.send(message).getSendStatus(), "status");
                bodies.add(level + " " + i);
            }
        }
        long sent = System.currentTimeMillis();
        inbox.expectExactly(bodies, LEVEL_MS[2] + LATE_MS_MAX + JOIN_MS_MAX);
        for (MessageExt message : inbox.all()) {
            int level = Character.digit(Inbox.body(message).charAt(0), 10);
            long stored = message.getStoreTimestamp();
            Expect.that(stored >= begin + LEVEL_MS[level], "too early by " + (begin + LEVEL_MS[level] - stored) + " ms: level " + level);
            Timing.bound(stored <= sent + LEVEL_MS[level] + LATE_MS_MAX, "too late: level " + level);
            Expect.equal("t" + level, message.getTags(), "tag");
            Expect.equal("key", message.getKeys(), "keys");
            Expect.equal(level, message.getDelayTimeLevel(), "level");
            Expect.equal(level == 0 ? null : topic, message.getProperty("REAL_TOPIC"), "topic it waited for");
            String queue = level == 0 ? null : Integer.toString(message.getQueueId());
            Expect.equal(queue, message.getProperty("REAL_QID"), "queue it waited for");
            Expect.equal(0, message.getReconsumeTimes(), "reconsume times");
        }
    }

    private static void anyTime(World world) throws Exception {
        String topic = world.topic(2);
        Inbox inbox = world.inbox(topic, "*");
        DefaultMQProducer producer = world.producer();
        List<String> bodies = new ArrayList<>();
        List<Long> sentMs = new ArrayList<>();
        long base = System.currentTimeMillis();
        for (long afterMs : new long[] {4_001, 1_500, 2_750, 2_750, 999}) {
            Message message = World.message(topic, "t", (base + afterMs) + " " + bodies.size());
            deliverAt(message, base + afterMs);
            producer.send(message);
            sentMs.add(System.currentTimeMillis());
            bodies.add(Inbox.body(message));
        }
        Message relative = World.message(topic, "t", "relative");
        MessageAccessor.putProperty(relative, "TIMER_DELAY_MS", "1200");
        producer.send(relative);
        bodies.add("relative");
        inbox.expectExactly(bodies, 4_001 + LATE_MS_MAX + JOIN_MS_MAX);
        for (MessageExt message : inbox.all()) {
            if (Inbox.body(message).equals("relative")) {
                Expect.equal("1200", message.getProperty("TIMER_DELAY_MS"), "delay it was sent with");
                Expect.equal(topic, message.getProperty("REAL_TOPIC"), "topic it waited for");
                continue;
            }
            long due = Long.parseLong(Inbox.body(message).split(" ")[0]);
            long late = message.getStoreTimestamp() - due;
            // A message that the client sent after its time is not late by the server's fault.
            long sentLate = Math.max(0, sentMs.get(bodies.indexOf(Inbox.body(message))) - due);
            Expect.that(late >= 0, "stored " + -late + " ms before its time");
            Timing.bound(late < sentLate + LATE_MS_MAX, "stored " + late + " ms after its time");
            Expect.equal(Long.toString(due), message.getProperty("TIMER_DELIVER_MS"), "time it was sent with");
        }
    }

    private static void pastAndFuture(World world) throws Exception {
        String topic = world.topic(1);
        DefaultMQProducer producer = world.producer();
        Message past = World.message(topic, "t", "past");
        deliverAt(past, System.currentTimeMillis() - 5_000);
        producer.send(past);
        world.env.dump(topic, 1);
        for (String property : new String[] {"TIMER_DELIVER_MS", "TIMER_DELAY_MS"}) {
            for (String value : new String[] {Long.toString(System.currentTimeMillis() + CENTURY_MS), "soon"}) {
                Message message = World.message(topic, "t", "never");
                MessageAccessor.putProperty(message, property, value);
                MQBrokerException refused =
                    Expect.fails(MQBrokerException.class, property + "=" + value, () -> producer.send(message));
                Expect.equal(13, refused.getResponseCode(), "code for " + property + "=" + value);
            }
        }
        producer.send(World.message(topic, "t", "after"));
        world.env.dump(topic, 2);
    }

    private static Method recallMethod() {
        try {
            return DefaultMQProducer.class.getMethod("recallMessage", String.class, String.class);
        } catch (NoSuchMethodException e) {
            return null;
        }
    }

    private static String recallHandle(SendResult result) throws ReflectiveOperationException {
        return (String) SendResult.class.getMethod("getRecallHandle").invoke(result);
    }

    private static String builtHandle(String topic, String broker, long atMs, String id) throws ReflectiveOperationException {
        Class<?> handle = Class.forName("org.apache.rocketmq.common.producer.RecallMessageHandle$HandleV1");
        Method build = handle.getMethod("buildHandle", String.class, String.class, String.class, String.class);
        return (String) build.invoke(null, topic, broker, Long.toString(atMs), id);
    }

    /** Reported as apache/rocketmq#9945. */
    private static void recalledBySend(World world) throws Exception {
        String topic = world.topic(2);
        DefaultMQProducer producer = world.producer();
        long due = System.currentTimeMillis() + 3_600_000;
        List<String> ids = new ArrayList<>();
        for (int i = 0; i < 3; i++) {
            Message message = World.message(topic, "t", "delayed " + i);
            deliverAt(message, due);
            ids.add(producer.send(message).getMsgId());
        }
        Message recall = World.message(topic, "t", "recall");
        MessageAccessor.putProperty(recall, "TIMER_DEL_UNIQKEY", ids.get(0));
        Expect.fails(MQBrokerException.class, "a recall without the delivery time", () -> producer.send(recall));
        deliverAt(recall, due);
        for (String key : List.of(ids.get(0), topic + "+" + ids.get(1))) {
            MessageAccessor.putProperty(recall, "TIMER_DEL_UNIQKEY", key);
            Expect.equal(SendStatus.SEND_OK, producer.send(recall).getSendStatus(), "status");
        }
        Expect.equal(0L, world.env.count(topic), "stored messages");
        if (world.env.http != null) {
            String waiting = world.env.get("/v1/topics/" + topic + "/waiting");
            Expect.equal(2, waiting.split("\"due_at\"").length, "one message waits: " + waiting);
            Expect.that(waiting.contains(ids.get(2)), "another message waits: " + waiting);
        }
    }

    private static void recalled(World world) throws Exception {
        String topic = world.topic(2);
        Inbox inbox = world.inbox(topic, "*");
        DefaultMQProducer producer = world.producer();
        // Route and connection first: a message that is due cannot be recalled.
        producer.send(World.message(topic, "t", "at once"));
        long delayMs = 8_000;
        long due = System.currentTimeMillis() + delayMs;
        List<String> kept = new ArrayList<>(List.of("at once"));
        try {
            kept.addAll(sendAndRecall(producer, topic, due));
        } catch (Exception | AssertionError e) {
            if (System.currentTimeMillis() < due) {
                throw e;
            }
            Timing.bound(false, "the messages were due before they were recalled: " + e);
            return;
        }
        inbox.expectExactly(kept, delayMs + LATE_MS_MAX + JOIN_MS_MAX);
        Expect.always("nothing else comes", 1_000, () -> inbox.size() == kept.size());
    }

    /** Sends delayed messages and recalls every second one; returns the bodies of the others. */
    private static List<String> sendAndRecall(DefaultMQProducer producer, String topic, long due) throws Exception {
        List<String> kept = new ArrayList<>();
        for (int i = 0; i < 6; i++) {
            Message message = World.message(topic, "t", "recall " + i);
            deliverAt(message, due);
            SendResult result = producer.send(message);
            String handle = recallHandle(result);
            if (i % 2 == 0) {
                kept.add("recall " + i);
                continue;
            }
            // The answer's handle, and one that the client builds itself of what it knows.
            String used = i == 1 ? handle : builtHandle(topic, "any", due, result.getMsgId());
            for (String which : List.of("", " again")) {
                Expect.equal(result.getMsgId(), recallMethod().invoke(producer, topic, used), "id of the message recalled" + which);
            }
        }
        String unknown = builtHandle(topic, "any", due, "7F000001");
        Expect.equal("7F000001", recallMethod().invoke(producer, topic, unknown), "id of an unknown message");
        for (String wrong : List.of(builtHandle("other", "any", due, "7F000001"), builtHandle(topic, "any", 1, "7F000001"))) {
            Exception refused = Expect.fails(Exception.class, wrong, () -> recallMethod().invoke(producer, topic, wrong));
            Expect.equal(604, ((MQBrokerException) refused.getCause()).getResponseCode(), "code for " + wrong);
        }
        return kept;
    }
}
