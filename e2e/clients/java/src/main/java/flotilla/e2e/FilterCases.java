package flotilla.e2e;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.client.consumer.PullStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/** SQL92 filters: of every kind of consumer, rarely true, wrong, and over many properties. */
final class FilterCases {
    private static final long ARRIVAL_MS = 45_000;
    /** How long the server may hold the pull of a push consumer. */
    private static final long LONG_POLL_MS = 15_000;
    /** The official server's code for an expression that does not compile. */
    private static final int DOES_NOT_COMPILE = 23;

    private FilterCases() {
    }

    static void register(Matrix matrix) {
        matrix.add("sql_filter_lets_only_what_is_true_through", FilterCases::push);
        matrix.add("sql_filter_does_not_wake_a_waiting_consumer_for_nothing", FilterCases::waits);
        matrix.add("sql_filter_that_is_rarely_true", FilterCases::rare);
        matrix.add("sql_filter_over_many_properties", FilterCases::manyProperties);
        matrix.add("sql_filter_that_does_not_compile_is_refused", FilterCases::wrong);
        matrix.add("lite_pull_filters_by_sql", FilterCases::litePull);
        matrix.add("pull_filters_by_sql", FilterCases::pull);
    }

    private static Message message(String topic, String tag, String body, String... properties) {
        Message message = World.message(topic, tag, body);
        for (int i = 0; i < properties.length; i += 2) {
            message.putUserProperty(properties[i], properties[i + 1]);
        }
        return message;
    }

    private static DefaultMQPushConsumer recording(World world, DefaultMQPushConsumer consumer, String topic, String sql,
        Inbox inbox) throws Exception {
        consumer.subscribe(topic, MessageSelector.bySql(sql));
        consumer.registerMessageListener(Listeners.concurrent(inbox::add));
        return world.start(consumer);
    }

    private static void push(World world) throws Exception {
        String topic = world.topic(4);
        DefaultMQProducer producer = world.producer();
        List<String> expected = new ArrayList<>();
        for (int i = 0; i < 20; i++) {
            String price = Integer.toString(i);
            producer.send(message(topic, "A", "both " + i, "price", price, "region", "EMEA"));
            producer.send(message(topic, "A", "no region " + i, "price", price));
            producer.send(message(topic, "B", "other region " + i, "price", price, "region", "APAC"));
            producer.send(message(topic, "C", "no price " + i, "region", "it's EMEA"));
            if (i > 5 && i <= 9) {
                expected.add("both " + i);
            }
            expected.add("no price " + i);
        }
        Inbox inbox = new Inbox();
        String sql = "(price > 5 AND price BETWEEN 0 AND 9.5 AND region = 'EMEA') /* or */ OR (price IS NULL "
            + "AND region ENDSWITH 'EMEA' AND region IN ('x', 'it''s EMEA') AND NOT (TAGS = 'A'))";
        recording(world, world.pushConsumer(world.group()), topic, sql, inbox);
        inbox.expectExactly(expected, ARRIVAL_MS);
        producer.send(message(topic, "A", "noise", "price", "ten", "region", "EMEA"));
        producer.send(message(topic, "A", "last", "price", "7", "region", "EMEA"));
        expected.add("last");
        inbox.expectExactly(expected, ARRIVAL_MS);
    }

    /** Counts the pulls of one topic. */
    private static final class PullCount implements RequestHook {
        private final String topic;
        final AtomicInteger pulls = new AtomicInteger();

        PullCount(String topic) {
            this.topic = topic;
        }

        @Override
        public void doBeforeRequest(String address, RemotingCommand request) {
            if (RequestHook.isPull(request) && topic.equals(RequestHook.field(request, "getTopic"))) {
                pulls.incrementAndGet();
            }
        }
    }

    private static void waits(World world) throws Exception {
        String topic = world.topic(1);
        DefaultMQProducer producer = world.producer();
        PullCount count = new PullCount(topic);
        Inbox inbox = new Inbox();
        DefaultMQPushConsumer consumer = world.pushConsumer(world.group(), count);
        recording(world, consumer, topic, "wanted = 1", inbox);
        producer.send(message(topic, "t", "first", "wanted", "1"));
        inbox.expectExactly(List.of("first"), ARRIVAL_MS);
        int before = count.pulls.get();
        long begin = System.currentTimeMillis();
        for (int i = 0; i < 40; i++) {
            producer.send(message(topic, "t", "unwanted " + i, "wanted", "0"));
            Expect.always("a while", 20, () -> true);
        }
        // One may have been on its way, one may have waited as long as it could.
        int during = count.pulls.get() - before;
        long expiredPolls = (System.currentTimeMillis() - begin) / LONG_POLL_MS;
        String pulls = "pulls while 40 unwanted messages came: " + during;
        Expect.that(during <= 3 + expiredPolls, pulls);
        Timing.bound(during <= 3, pulls);
        producer.send(message(topic, "t", "second", "wanted", "1"));
        inbox.expectExactly(List.of("first", "second"), ARRIVAL_MS);
    }

    private static void rare(World world) throws Exception {
        String topic = world.topic(1);
        DefaultMQProducer producer = world.producer();
        List<String> expected = new ArrayList<>();
        for (int batch = 0; batch < 40; batch++) {
            List<Message> messages = new ArrayList<>();
            for (int i = 0; i < 100; i++) {
                int number = batch * 100 + i;
                boolean wanted = number == 7 || number == 3_998;
                String body = "rare " + number;
                messages.add(message(topic, "t", body, "wanted", wanted ? "yes" : "no"));
                if (wanted) {
                    expected.add(body);
                }
            }
            producer.send(messages);
        }
        Inbox inbox = new Inbox();
        recording(world, world.pushConsumer(world.group()), topic, "wanted = 'yes'", inbox);
        inbox.expectExactly(expected, ARRIVAL_MS);
    }

    private static void manyProperties(World world) throws Exception {
        String topic = world.topic(1);
        DefaultMQProducer producer = world.producer();
        List<String> expected = new ArrayList<>();
        for (int i = 0; i < 20; i++) {
            Message message = message(topic, "t", "many " + i);
            for (int property = 0; property < 2_000; property++) {
                message.putUserProperty("p" + property, "value");
            }
            message.putUserProperty("wanted", i % 2 == 0 ? "TRUE" : "false");
            producer.send(message);
            if (i % 2 == 0) {
                expected.add("many " + i);
            }
        }
        Inbox inbox = new Inbox();
        String sql = "wanted = TRUE AND p0 STARTSWITH 'val' AND p1999 CONTAINS 'alu' AND p2000 IS NULL";
        recording(world, world.pushConsumer(world.group()), topic, sql, inbox);
        inbox.expectExactly(expected, ARRIVAL_MS);
    }

    private static void wrong(World world) throws Exception {
        String topic = world.topic(1);
        for (String sql : List.of("price >", "price > 'ten'", "price LIKE 'x'", "(".repeat(5_000))) {
            DefaultMQPushConsumer consumer = world.pushConsumer(world.group());
            consumer.subscribe(topic, MessageSelector.bySql(sql));
            consumer.registerMessageListener(
                (MessageListenerConcurrently) (messages, context) -> ConsumeConcurrentlyStatus.CONSUME_SUCCESS);
            MQClientException refused = Expect.fails(MQClientException.class, sql, consumer::start);
            Expect.equal(DOES_NOT_COMPILE, refused.getResponseCode(), "code for " + sql);
            Expect.that(refused.getErrorMessage().contains("at character"), "it says where: " + refused.getErrorMessage());
        }
    }

    private static void litePull(World world) throws Exception {
        String topic = world.topic(2);
        DefaultMQProducer producer = world.producer();
        List<String> expected = new ArrayList<>();
        for (int i = 0; i < 40; i++) {
            producer.send(message(topic, "t", "lite " + i, "n", Integer.toString(i)));
            if (i >= 30) {
                expected.add("lite " + i);
            }
        }
        DefaultLitePullConsumer consumer = world.litePullConsumer(world.group());
        consumer.subscribe(topic, MessageSelector.bySql("n >= 30"));
        world.start(consumer);
        LitePullCases.poll(consumer, new Inbox(), expected);
    }

    private static void pull(World world) throws Exception {
        String topic = world.topic(1);
        DefaultMQProducer producer = world.producer();
        for (int i = 0; i < 20; i++) {
            producer.send(message(topic, "t", "pulled " + i, "n", Integer.toString(i)));
        }
        DefaultMQPullConsumer consumer = world.pullConsumer(world.group());
        MessageQueue queue = consumer.fetchSubscribeMessageQueues(topic).iterator().next();
        MessageSelector two = MessageSelector.bySql("n = 3 OR n = 11");
        // The client learns from its first heartbeat that the server knows SQL92.
        Expect.eventually("a heartbeat", ARRIVAL_MS, () -> consumer.pull(queue, two, 0, 32) != null);
        PullResult result = consumer.pull(queue, two, 0, 32);
        Expect.equal(PullStatus.FOUND, result.getPullStatus(), "status");
        List<Long> offsets = result.getMsgFoundList().stream().map(MessageExt::getQueueOffset).toList();
        Expect.equal(List.of(3L, 11L), offsets, "offsets");
        Expect.equal(20L, result.getNextBeginOffset(), "where to go on");
        PullResult none = consumer.pull(queue, MessageSelector.bySql("n > 100"), 0, 32);
        Expect.equal(PullStatus.NO_MATCHED_MSG, none.getPullStatus(), "status where nothing passes");
        Expect.equal(20L, none.getNextBeginOffset(), "where to go on after nothing");
    }
}
