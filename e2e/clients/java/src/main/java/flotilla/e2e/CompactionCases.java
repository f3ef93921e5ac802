package flotilla.e2e;

import java.nio.charset.StandardCharsets;
import java.util.Base64;
import java.util.HashMap;
import java.util.Map;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** Compacted topics, with a producer that selects queues by key and a consumer that builds a map, as RocketMQ documents them. */
final class CompactionCases {
    private static final int MESSAGE_ILLEGAL = 13;
    private static final int QUEUES = 4;
    private static final int KEYS = 20;

    private CompactionCases() {
    }

    static void register(Matrix matrix, Env env) {
        if (env.http != null) {
            matrix.add("a_compacted_topic_restores_a_map", CompactionCases::map);
        }
    }

    private static void send(DefaultMQProducer producer, Message message) throws Exception {
        producer.send(message, (queues, sent, key) -> queues.get(Math.abs(key.hashCode()) % queues.size()), message.getKeys());
    }

    private static Message message(String topic, String key, String value) {
        return new Message(topic, "t", key, value.getBytes(StandardCharsets.UTF_8));
    }

    private static void map(World world) throws Exception {
        String topic = world.env.unique("topic");
        world.env.configureTopic(topic, "{\"queues\":" + QUEUES + ",\"compaction\":{\"lag\":\"1s\"}}");
        world.env.createTopic(topic, QUEUES);
        DefaultMQProducer producer = world.producer();
        Map<String, String> expected = new HashMap<>();
        for (int i = 0; i < 5 * KEYS; i++) {
            send(producer, message(topic, "key" + i % KEYS, "value" + i));
            expected.put("key" + i % KEYS, "value" + i);
        }
        Message tombstone = message(topic, "key0", "gone");
        tombstone.putUserProperty("TOMBSTONE", "true");
        send(producer, tombstone);
        expected.remove("key0");
        MessageQueue first = world.env.queues(topic).get(0);
        MQBrokerException refused = Expect.fails(MQBrokerException.class, "a message without a key",
            () -> producer.send(World.message(topic, "t", "no key"), first));
        Expect.equal(MESSAGE_ILLEGAL, refused.getResponseCode(), "code");
        for (Map.Entry<String, String> entry : expected.entrySet()) {
            String body = Base64.getEncoder().encodeToString(entry.getValue().getBytes(StandardCharsets.UTF_8));
            String found = world.env.get("/v1/topics/" + topic + "/keys/" + entry.getKey());
            Expect.that(found.contains("\"" + body + "\""), entry + ": " + found);
        }
        Expect.eventually("the first message is superseded", 30_000,
            () -> !world.env.get("/v1/messages?topic=" + topic + "&queue=0&offset=0&max=1").contains("\"offset\":0,"));

        DefaultLitePullConsumer consumer = world.litePullConsumer(world.group());
        // Not with a seek, which races with the first pulls and can skip their messages: see LitePullCases.
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        world.start(consumer);
        consumer.assign(consumer.fetchMessageQueues(topic));
        Map<String, String> restored = new HashMap<>();
        Expect.eventually("the consumer has every value", 45_000, () -> {
            for (MessageExt message : consumer.poll(100)) {
                if (message.getUserProperty("TOMBSTONE") == null) {
                    restored.put(message.getKeys(), Inbox.body(message));
                } else {
                    restored.remove(message.getKeys());
                }
            }
            return restored.equals(expected);
        });
    }
}
