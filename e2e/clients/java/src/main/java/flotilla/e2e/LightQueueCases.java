package flotilla.e2e;

import java.util.List;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;

/** Light message queues, which an ordinary consumer reads like a topic. */
final class LightQueueCases {
    private LightQueueCases() {
    }

    static void register(Matrix matrix, Env env) {
        if (env.http != null) {
            matrix.add("a_push_consumer_reads_one_lmq", LightQueueCases::push);
        }
    }

    private static void send(DefaultMQProducer producer, String topic, String list, String body) throws Exception {
        Message message = World.message(topic, "t", body);
        MessageAccessor.putProperty(message, "INNER_MULTI_DISPATCH", list);
        producer.send(message);
    }

    private static void push(World world) throws Exception {
        String topic = world.topic(2);
        String own = "%LMQ%" + world.env.unique("own");
        String other = "%LMQ%" + world.env.unique("other");
        DefaultMQProducer producer = world.producer();
        send(producer, topic, own + "," + other, "both");
        send(producer, topic, other, "other");
        Inbox inbox = world.inbox(own, "*");
        inbox.expectExactly(List.of("both"), 45_000);
        send(producer, topic, own, "later");
        inbox.expectExactly(List.of("both", "later"), 45_000);
    }
}
