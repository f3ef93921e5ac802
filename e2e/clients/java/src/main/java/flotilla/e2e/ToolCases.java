package flotilla.e2e;

import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.impl.MQClientAPIImpl;
import org.apache.rocketmq.client.impl.factory.MQClientInstance;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.MessageQueue;

/** What operators do to consumers that run. */
final class ToolCases {
    private static final long ARRIVAL_MS = 45_000;
    /** A 4.9 client waits ten seconds before it goes on from another offset, and up to twenty for its next round. */
    private static final long RESET_MS = 60_000;
    private static final long CALL_MS = Timing.timeout(10_000);
    private static final int MESSAGES = 40;

    private ToolCases() {
    }

    static void register(Matrix matrix) {
        matrix.add("a_running_consumer_is_sent_back_to_the_start", ToolCases::sentBack);
        matrix.add("a_consumer_that_is_away_goes_on_where_it_was_sent", ToolCases::sentWhileAway);
        matrix.add("consumers_tell_how_they_are", ToolCases::runningInfo);
    }

    static MQClientInstance instance(DefaultMQProducer producer) {
        return producer.getDefaultMQProducerImpl().getmQClientFactory();
    }

    /** Returns the address of the broker of a topic's first queue. */
    static String broker(DefaultMQProducer producer, String topic) throws Exception {
        return instance(producer).findBrokerAddressInPublish(producer.fetchPublishMessageQueues(topic).get(0).getBrokerName());
    }

    private static void reset(DefaultMQProducer producer, String topic, String group, long timestamp) throws Exception {
        String address = broker(producer, topic);
        instance(producer).getMQClientAPIImpl().invokeBrokerToResetOffset(address, topic, group, timestamp, true, CALL_MS);
    }

    private static long committed(World world, DefaultMQPullConsumer reader, String topic) throws Exception {
        long sum = 0;
        for (MessageQueue queue : world.env.queues(topic)) {
            sum += Math.max(0, reader.fetchConsumeOffset(queue, true));
        }
        return sum;
    }

    private static void sentBack(World world) throws Exception {
        String topic = world.topic(4);
        String group = world.group();
        DefaultMQProducer producer = world.producer();
        Inbox inbox = new Inbox();
        DefaultMQPushConsumer consumer = world.recording(group, topic, "*", inbox);
        List<String> bodies = PushCases.send(producer, topic, "t", "again", MESSAGES);
        inbox.expectExactly(bodies, ARRIVAL_MS);
        consumer.getDefaultMQPushConsumerImpl().persistConsumerOffset();
        reset(producer, topic, group, 0);
        Expect.eventually("everything arrives a second time", RESET_MS, () -> {
            List<String> arrived = inbox.bodies();
            return bodies.stream().allMatch(body -> Collections.frequency(arrived, body) >= 2);
        });
        List<String> more = PushCases.send(producer, topic, "t", "more", MESSAGES);
        Expect.eventually("and it goes on", ARRIVAL_MS, () -> inbox.bodies().containsAll(more));
        DefaultMQPullConsumer reader = world.pullConsumer(group);
        Expect.eventually("its offsets are stored", ARRIVAL_MS, () -> committed(world, reader, topic) == 2 * MESSAGES);
    }

    private static void sentWhileAway(World world) throws Exception {
        String topic = world.topic(4);
        String group = world.group();
        DefaultMQProducer producer = world.producer();
        Inbox first = new Inbox();
        DefaultMQPushConsumer consumer = world.recording(group, topic, "*", first);
        first.expectExactly(PushCases.send(producer, topic, "t", "seen", MESSAGES), ARRIVAL_MS);
        world.stop(consumer);
        PushCases.send(producer, topic, "t", "skipped", MESSAGES);
        reset(producer, topic, group, -1);
        List<String> wanted = PushCases.send(producer, topic, "t", "wanted", MESSAGES);
        Inbox second = new Inbox();
        world.recording(group, topic, "*", second);
        second.expectExactly(wanted, ARRIVAL_MS);
    }

    private static void runningInfo(World world) throws Exception {
        String topic = world.topic(2);
        String group = world.group();
        DefaultMQProducer producer = world.producer();
        DefaultMQPushConsumer consumer = world.recording(group, topic, "*", new Inbox());
        GroupCases.awaitQueues(consumer, topic, 2);
        MQClientInstance instance = instance(producer);
        MQClientAPIImpl api = instance.getMQClientAPIImpl();
        String clientId = consumer.getDefaultMQPushConsumerImpl().getmQClientFactory().getClientId();
        Map<String, String> told = new HashMap<>();
        List<MessageQueue> asked = new ArrayList<>(producer.fetchPublishMessageQueues(topic));
        for (MessageQueue queue : asked) {
            // Each of the nodes that the route names is asked.
            String address = instance.findBrokerAddressInPublish(queue.getBrokerName());
            if (told.put(address, clientId) == null) {
                Expect.that(api.getConsumerRunningInfo(address, group, clientId, true, CALL_MS).getJstack() != null,
                    "stacks through " + address);
                Expect.equal(1, api.invokeBrokerToGetConsumerStatus(address, topic, group, null, CALL_MS).size(),
                    "consumers that tell how far they are through " + address);
            }
        }
        Expect.that(!told.isEmpty(), "somebody was asked");
        String address = told.keySet().iterator().next();
        Expect.fails(Exception.class, "a client that is not there",
            () -> api.getConsumerRunningInfo(address, group, "nobody@1", false, CALL_MS));
    }
}
