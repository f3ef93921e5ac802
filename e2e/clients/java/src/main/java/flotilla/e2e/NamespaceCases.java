package flotilla.e2e;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** Clients in a namespace: a prefix of all names that only they know of. */
final class NamespaceCases {
    private static final long ARRIVAL_MS = 45_000;

    private NamespaceCases() {
    }

    static void register(Matrix matrix) {
        matrix.add("clients_in_a_namespace_see_its_messages_alone", NamespaceCases::separate);
    }

    private static void separate(World world) throws Exception {
        String topic = world.topic(2);
        String namespace = world.env.unique("ns");
        world.env.createTopic(namespace + "%" + topic, 2);
        DefaultMQProducer outside = world.producer();
        DefaultMQProducer inside = world.prepareProducer();
        inside.setNamespace(namespace);
        world.start(inside);
        String group = world.group();
        List<String> got = new CopyOnWriteArrayList<>();
        DefaultMQPushConsumer consumer = world.pushConsumer(group);
        consumer.setNamespace(namespace);
        world.start(consumer, topic, (messages, context) -> {
            for (MessageExt message : messages) {
                got.add(message.getTopic() + " " + Inbox.body(message) + " " + message.getReconsumeTimes());
            }
            context.setDelayLevelWhenNextConsume(1);
            return messages.get(0).getReconsumeTimes() == 0
                ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        outside.send(World.message(topic, "t", "outside"));
        Message message = World.message(topic, "t", "inside");
        inside.send(message);
        List<String> expected = List.of(topic + " inside 0", topic + " inside 1");
        Expect.eventually("both tries, have " + got, ARRIVAL_MS, () -> got.size() >= expected.size());
        Expect.equal(expected, got, "what came");
        Expect.equal(1L, world.env.count(topic), "messages outside");
        Expect.equal(1L, world.env.count(namespace + "%" + topic), "messages inside");
    }
}
