package flotilla.e2e;

import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.apache.rocketmq.client.QueryResult;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.impl.MQClientAPIImpl;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** Admin calls that only client 5.5 has. They are made by reflection, because older clients compile this program too. */
final class NewestToolCases {
    private static final long CALL_MS = Timing.timeout(10_000);

    private NewestToolCases() {
    }

    static void register(Matrix matrix, Env env) {
        if (env.isNewestClient) {
            matrix.add("messages_are_found_by_tag", NewestToolCases::byTag);
            matrix.add("a_list_of_topics_is_deleted", NewestToolCases::deleteTopics);
            matrix.add("a_list_of_consumer_groups_is_deleted", NewestToolCases::deleteGroups);
        }
    }

    private static Object call(Object target, String name, Object... arguments) throws Exception {
        Method method = Arrays.stream(target.getClass().getMethods())
            .filter(one -> one.getName().equals(name) && one.getParameterCount() == arguments.length)
            .findFirst().orElseThrow();
        try {
            return method.invoke(target, arguments);
        } catch (InvocationTargetException e) {
            throw e.getCause() instanceof Exception cause ? cause : e;
        }
    }

    private static List<MessageExt> tagged(DefaultMQProducer producer, String topic, String tag, int max, long begin, long end)
        throws Exception {
        Object admin = ToolCases.instance(producer).getMQAdminImpl();
        return ((QueryResult) call(admin, "queryMessage", null, topic, tag, max, begin, end, false, "T", null)).getMessageList();
    }

    private static List<String> bodies(List<MessageExt> messages) {
        return messages.stream().map(Inbox::body).toList();
    }

    private static void byTag(World world) throws Exception {
        String topic = world.topic(4);
        DefaultMQProducer producer = world.producer();
        // "Aa" and "BB" have the same hash.
        List<String> tags = List.of("Aa", "BB", "other");
        for (int i = 0; i < 9; i++) {
            producer.send(World.message(topic, tags.get(i % 3), "find " + i));
            // Gives every message its own store time.
            Thread.sleep(5);
        }
        List<MessageExt> all = tagged(producer, topic, "Aa", 64, 0, Long.MAX_VALUE);
        Expect.equal(List.of("find 6", "find 3", "find 0"), bodies(all), "all with the tag");
        Expect.equal(List.of("find 6"), bodies(tagged(producer, topic, "Aa", 1, 0, Long.MAX_VALUE)), "the newest");
        long middle = all.get(1).getStoreTimestamp();
        Expect.equal(List.of("find 3"), bodies(tagged(producer, topic, "Aa", 64, middle, middle)), "within a time");
        Expect.fails(MQClientException.class, "an unused tag", () -> tagged(producer, topic, "none", 64, 0, Long.MAX_VALUE));
    }

    private static void deleteTopics(World world) throws Exception {
        String kept = world.topic(1);
        List<String> topics = List.of(world.topic(1), world.topic(1), world.env.unique("missing"));
        DefaultMQProducer producer = world.producer();
        MQClientAPIImpl api = ToolCases.instance(producer).getMQClientAPIImpl();
        String address = ToolCases.broker(producer, kept);
        for (List<String> invalid : List.of(List.of(kept, "TBW102"), List.<String>of())) {
            Expect.fails(MQClientException.class, "deleting " + invalid,
                () -> call(api, "deleteTopicInBrokerList", address, invalid, CALL_MS));
        }
        call(api, "deleteTopicInBrokerList", address, topics, CALL_MS);
        Expect.eventually("only the listed topics are gone", 10_000, () -> {
            String listed = world.env.get("/v1/topics");
            return listed.contains('"' + kept + '"') && topics.stream().noneMatch(topic -> listed.contains('"' + topic + '"'));
        });
    }

    private static void deleteGroups(World world) throws Exception {
        String topic = world.topic(1);
        DefaultMQProducer producer = world.producer();
        PushCases.send(producer, topic, "t", "read", 2);
        MessageQueue queue = world.env.queues(topic).get(0);
        List<String> groups = List.of(world.group(), world.group(), world.group(), world.group());
        for (String group : groups) {
            DefaultMQPullConsumer consumer = world.pullConsumer(group);
            consumer.getOffsetStore().updateConsumeOffsetToBroker(queue, 2, false);
            world.stop(consumer);
        }
        MQClientAPIImpl api = ToolCases.instance(producer).getMQClientAPIImpl();
        String address = ToolCases.broker(producer, topic);
        call(api, "deleteSubscriptionGroupList", address, groups.subList(0, 2), true, CALL_MS);
        call(api, "deleteSubscriptionGroupList", address, groups.subList(2, 3), false, CALL_MS);
        List<Boolean> hasOffset = new ArrayList<>();
        for (String group : groups) {
            hasOffset.add(world.pullConsumer(group).fetchConsumeOffset(queue, true) == 2);
        }
        Expect.equal(List.of(false, false, true, true), hasOffset, "which groups still have their offset");
    }
}
