package flotilla.e2e;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageExt;

/** Messages that a consumer does not manage: they come again when due, so often, and are dead letters then. */
final class RetryCases {
    private static final long ARRIVAL_MS = 45_000;
    /** Level 1. */
    private static final long SECOND_MS = 1_000;
    /** The level of the first retry where nobody says more. */
    private static final long FIRST_RETRY_MS = 10_000;
    /** How much later than due a message may come on a busy machine. */
    private static final long LATE_MS_MAX = 5_000;
    /** The longest topic that a client takes, and the longest group whose retry topic has a name. */
    private static final int TOPIC_LENGTH_MAX = 127;
    private static final int GROUP_LENGTH_MAX = 255 - "%RETRY%".length();
    /** The longest group that client 5.5 takes. */
    private static final int NEWEST_GROUP_LENGTH_MAX = 120;

    private RetryCases() {
    }

    static void register(Matrix matrix) {
        matrix.add("failed_message_comes_again_and_is_a_dead_letter_then", RetryCases::untilDead);
        matrix.add("first_retry_comes_after_ten_seconds", RetryCases::firstRetry);
        matrix.add("message_given_up_is_a_dead_letter_at_once", RetryCases::atOnce);
        matrix.add("orderly_consumer_gives_up_in_order", RetryCases::orderly);
        matrix.add("retry_sent_by_a_client_counts_as_well", RetryCases::sentByClient);
        matrix.add("longest_message_of_a_group_with_the_longest_name_is_retried_and_buried", RetryCases::longest);
    }

    /** One delivery of a message. */
    private record Delivery(int times, long atMs, MessageExt message) {
    }

    /** What a consumer got, by body. */
    private static final class Deliveries {
        final Map<String, List<Delivery>> byBody = new ConcurrentHashMap<>();

        void add(MessageExt message) {
            Delivery delivery = new Delivery(message.getReconsumeTimes(), System.currentTimeMillis(), message);
            byBody.computeIfAbsent(Inbox.body(message), none -> new CopyOnWriteArrayList<>()).add(delivery);
        }

        List<Integer> times(String body) {
            return byBody.getOrDefault(body, List.of()).stream().map(Delivery::times).toList();
        }
    }

    /**
     * A group whose retry topic is there when its consumer starts. Of a new group the client asks for it before its first
     * heartbeat makes it; a server of the original denies it, and the first retries come late.
     */
    private static String knownGroup(World world, String topic) throws Exception {
        String group = world.group();
        world.stop(world.recording(group, topic, "*", new Inbox()));
        Expect.eventually("a retry topic", ARRIVAL_MS, () -> world.env.queues("%RETRY%" + group).size() == 1);
        return group;
    }

    private static MessageExt onlyDeadLetter(World world, String group) throws Exception {
        return world.env.dump("%DLQ%" + group, 1).get(0).get(0);
    }

    private static void untilDead(World world) throws Exception {
        String topic = world.topic(2);
        String group = knownGroup(world, topic);
        DefaultMQProducer producer = world.producer();
        Message bad = World.message(topic, "tag", "bad");
        bad.setKeys("key1 key2");
        bad.putUserProperty("mine", "kept");
        bad.setFlag(42);
        SendResult sent = producer.send(bad);
        List<String> good = PushCases.send(producer, topic, "tag", "good", 10);
        Deliveries deliveries = new Deliveries();
        DefaultMQPushConsumer consumer = world.pushConsumer(group);
        consumer.setMaxReconsumeTimes(3);
        world.start(consumer, topic, (messages, context) -> {
            messages.forEach(deliveries::add);
            context.setDelayLevelWhenNextConsume(1);
            return Inbox.body(messages.get(0)).equals("bad")
                ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        Expect.eventually("four deliveries of the bad one", ARRIVAL_MS, () -> deliveries.times("bad").size() == 4);
        Expect.eventually("a dead letter", ARRIVAL_MS, () -> world.env.count("%DLQ%" + group) == 1);
        Expect.always("no more deliveries", 2 * SECOND_MS, () -> deliveries.times("bad").size() == 4);
        Expect.equal(List.of(0, 1, 2, 3), deliveries.times("bad"), "retries counted");
        for (String body : good) {
            Expect.equal(List.of(0), deliveries.times(body), "deliveries of " + body);
        }
        List<Delivery> tries = deliveries.byBody.get("bad");
        for (int i = 1; i < tries.size(); i++) {
            long waited = tries.get(i).atMs - tries.get(i - 1).atMs;
            String message = "milliseconds before retry " + i + ": " + waited;
            Expect.that(waited >= SECOND_MS, message);
            Timing.bound(waited < SECOND_MS + LATE_MS_MAX, message);
        }
        for (Delivery one : tries) {
            Expect.equal(topic, one.message.getTopic(), "topic");
            Expect.equal("tag", one.message.getTags(), "tag");
            Expect.equal("key1 key2", one.message.getKeys(), "keys");
            Expect.equal("kept", one.message.getUserProperty("mine"), "property");
            Expect.equal(42, one.message.getFlag(), "flag");
            Expect.equal(tries.get(0).message.getBornTimestamp(), one.message.getBornTimestamp(), "born");
            Expect.equal(tries.get(0).message.getBornHost(), one.message.getBornHost(), "born at");
        }
        MessageExt dead = onlyDeadLetter(world, group);
        Expect.equal("bad", Inbox.body(dead), "body of the dead letter");
        Expect.equal(topic, dead.getProperty("RETRY_TOPIC"), "topic it is from");
        Expect.equal(topic, dead.getProperty("DLQ_ORIGIN_TOPIC"), "topic it is from");
        Expect.equal(sent.getOffsetMsgId(), dead.getProperty("ORIGIN_MESSAGE_ID"), "id it had");
        Expect.equal(sent.getOffsetMsgId(), dead.getProperty("DLQ_ORIGIN_MESSAGE_ID"), "id it had");
        Expect.equal(4, dead.getReconsumeTimes(), "times it was consumed in vain");
        Expect.equal("kept", dead.getUserProperty("mine"), "property");
    }

    /** Of a new group, too, whose retry topic is not there yet when the client asks for it. */
    private static void firstRetry(World world) throws Exception {
        String topic = world.topic(1);
        String group = world.group();
        PushCases.send(world.producer(), topic, "t", "once", 1);
        Deliveries deliveries = new Deliveries();
        DefaultMQPushConsumer consumer = world.pushConsumer(group);
        world.start(consumer, topic, (messages, context) -> {
            messages.forEach(deliveries::add);
            return messages.get(0).getReconsumeTimes() == 0
                ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        Expect.eventually("it comes again", ARRIVAL_MS, () -> deliveries.times("once 0").size() == 2);
        List<Delivery> tries = deliveries.byBody.get("once 0");
        long waited = tries.get(1).atMs - tries.get(0).atMs;
        long stored = tries.get(1).message.getStoreTimestamp() - tries.get(0).atMs;
        String message = "milliseconds waited: " + waited + ", until it was stored again: " + stored
            + ", retries: " + tries.get(1).message.getReconsumeTimes();
        Expect.that(waited >= FIRST_RETRY_MS, message);
        Timing.bound(waited < FIRST_RETRY_MS + LATE_MS_MAX, message);
    }

    private static void atOnce(World world) throws Exception {
        String topic = world.topic(1);
        String group = world.group();
        PushCases.send(world.producer(), topic, "t", "hopeless", 1);
        Deliveries deliveries = new Deliveries();
        DefaultMQPushConsumer consumer = world.pushConsumer(group);
        world.start(consumer, topic, (messages, context) -> {
            messages.forEach(deliveries::add);
            context.setDelayLevelWhenNextConsume(-1);
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        Expect.eventually("a dead letter", ARRIVAL_MS, () -> world.env.count("%DLQ%" + group) == 1);
        MessageExt dead = onlyDeadLetter(world, group);
        Expect.equal("hopeless 0", Inbox.body(dead), "body of the dead letter");
        Expect.equal(1, dead.getReconsumeTimes(), "times it was consumed in vain");
        Expect.equal(List.of(0), deliveries.times("hopeless 0"), "deliveries");
    }

    private static void orderly(World world) throws Exception {
        String topic = world.topic(1);
        String group = world.group();
        List<String> bodies = PushCases.send(world.producer(), topic, "t", "step", 5);
        List<String> attempts = new CopyOnWriteArrayList<>();
        DefaultMQPushConsumer consumer = world.pushConsumer(group);
        consumer.setMaxReconsumeTimes(2);
        consumer.setSuspendCurrentQueueTimeMillis(100);
        consumer.setConsumeMessageBatchMaxSize(1);
        world.startOrderly(consumer, topic, (messages, context) -> {
            String body = Inbox.body(messages.get(0));
            attempts.add(body);
            return body.equals("step 2")
                ? ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT : ConsumeOrderlyStatus.SUCCESS;
        });
        List<String> expected = new ArrayList<>(bodies);
        expected.add(3, "step 2");
        expected.add(3, "step 2");
        Expect.eventually("all steps, have " + attempts, ARRIVAL_MS, () -> attempts.size() >= expected.size());
        Expect.always("no more attempts", 2 * SECOND_MS, () -> attempts.size() == expected.size());
        Expect.equal(expected, attempts, "attempts in order");
        MessageExt dead = onlyDeadLetter(world, group);
        Expect.equal("step 2", Inbox.body(dead), "body of the dead letter");
        Expect.equal(topic, dead.getProperty("RETRY_TOPIC"), "topic it is from");
    }

    /** What clients do themselves when a message cannot be sent back. */
    private static void sentByClient(World world) throws Exception {
        String topic = world.topic(1);
        String group = knownGroup(world, topic);
        Deliveries deliveries = new Deliveries();
        DefaultMQPushConsumer consumer = world.pushConsumer(group);
        world.start(consumer, topic, Listeners.concurrent(deliveries::add));
        GroupCases.awaitQueues(consumer, topic, 1);
        DefaultMQProducer producer = world.producer();
        for (int times = 1; times <= 3; times++) {
            Message message = World.message("%RETRY%" + group, "t", "retry " + times);
            MessageAccessor.putProperty(message, "RETRY_TOPIC", topic);
            MessageAccessor.setOriginMessageId(message, "origin" + times);
            MessageAccessor.setReconsumeTime(message, Integer.toString(times));
            MessageAccessor.setMaxReconsumeTimes(message, "2");
            message.setDelayTimeLevel(1);
            producer.send(message);
        }
        Expect.eventually("two retries", ARRIVAL_MS, () -> deliveries.byBody.size() == 2);
        Expect.equal(List.of(1), deliveries.times("retry 1"), "the first");
        Expect.equal(List.of(2), deliveries.times("retry 2"), "the last");
        Expect.equal(topic, deliveries.byBody.get("retry 1").get(0).message.getTopic(), "topic");
        MessageExt dead = onlyDeadLetter(world, group);
        Expect.equal("retry 3", Inbox.body(dead), "body of the dead letter");
        Expect.equal(topic, dead.getProperty("DLQ_ORIGIN_TOPIC"), "topic it is from");
        Expect.equal("origin3", dead.getProperty("DLQ_ORIGIN_MESSAGE_ID"), "id it had");
    }

    /** What is taken can be consumed again and buried, whatever the server adds to it on the way. */
    private static void longest(World world) throws Exception {
        String topic = longName(world.env.unique("longest"), TOPIC_LENGTH_MAX);
        String group = longName(world.group(), world.env.isNewestClient ? NEWEST_GROUP_LENGTH_MAX : GROUP_LENGTH_MAX);
        world.env.createTopic(topic, 1);
        DefaultMQProducer producer = world.producer();
        int length = 32_767;
        while (length > 30_000) {
            Message message = World.message(topic, "t", "long");
            message.putUserProperty("long", "x".repeat(length));
            try {
                producer.send(message);
                break;
            } catch (MQBrokerException refused) {
                Expect.equal(13, refused.getResponseCode(), "code for properties that are too long");
                length -= 50;
            }
        }
        Expect.that(length > 30_000, "properties of 30,000 bytes are taken");
        int sent = length;
        Deliveries deliveries = new Deliveries();
        DefaultMQPushConsumer consumer = world.pushConsumer(group);
        consumer.setMaxReconsumeTimes(2);
        world.start(consumer, topic, (messages, context) -> {
            messages.forEach(deliveries::add);
            context.setDelayLevelWhenNextConsume(1);
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        Expect.eventually("a dead letter", 2 * ARRIVAL_MS, () -> world.env.count("%DLQ%" + group) == 1);
        Expect.equal(List.of(0, 1, 2), deliveries.times("long"), "deliveries");
        for (Delivery one : deliveries.byBody.get("long")) {
            Expect.equal(topic, one.message.getTopic(), "topic");
            Expect.equal(sent, one.message.getUserProperty("long").length(), "its property");
        }
    }

    private static String longName(String unique, int length) {
        return unique + "n".repeat(length - unique.length());
    }
}
