package flotilla.e2e;

import java.util.ArrayList;
import java.util.List;
import java.util.TreeMap;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageQueue;

/** Priorities select queues. Clients before 5.4 have no setter, and send the same property by its name. */
final class PriorityCases {
    private static final int[] PRIORITIES = {0, 0, 3, 3, 1, 1, 9, 9};

    private PriorityCases() {
    }

    static void register(Matrix matrix, Env env) {
        matrix.add("a_priority_selects_the_queue", PriorityCases::selectsQueue);
        matrix.add("other_message_types_ignore_the_priority", PriorityCases::otherTypes);
        if (env.autoCreates) {
            matrix.add("a_priority_selects_the_queue_of_a_new_topic", PriorityCases::newTopic);
        }
    }

    private static Message message(World world, String topic, int priority) throws Exception {
        Message message = World.message(topic, "t", Integer.toString(priority));
        if (world.env.isNewestClient) {
            Message.class.getMethod("setPriority", int.class).invoke(message, priority);
        } else {
            MessageAccessor.putProperty(message, "_SYS_MSG_PRIORITY_", Integer.toString(priority));
        }
        return message;
    }

    private static void selectsQueue(World world) throws Exception {
        String topic = world.topic(4);
        DefaultMQProducer producer = world.producer();
        List<Integer> queues = new ArrayList<>();
        for (int priority : PRIORITIES) {
            queues.add(producer.send(message(world, topic, priority)).getMessageQueue().getQueueId());
        }
        Expect.equal(List.of(0, 0, 3, 3, 1, 1, 3, 3), queues, "queues in the send results");
        MessageQueue first = world.env.queues(topic).get(0);
        Expect.equal(2, producer.send(message(world, topic, 2), first).getMessageQueue().getQueueId(), "with a chosen queue");
        producer.sendOneway(message(world, topic, 2), first);
        TreeMap<Integer, List<String>> stored = new TreeMap<>();
        world.env.dump(topic, PRIORITIES.length + 2)
            .forEach((queue, messages) -> stored.put(queue, messages.stream().map(Inbox::body).toList()));
        Expect.equal("{0=[0, 0], 1=[1, 1], 2=[2, 2], 3=[3, 3, 9, 9]}", stored.toString(), "priorities by queue");
    }

    private static void otherTypes(World world) throws Exception {
        String topic = world.topic(4);
        DefaultMQProducer producer = world.producer();
        MessageQueue second = world.env.queues(topic).get(1);
        Message delayed = message(world, topic, 3);
        delayed.setDelayTimeLevel(1);
        producer.send(delayed, second);
        Message ordered = message(world, topic, 3);
        MessageAccessor.putProperty(ordered, "__SHARDINGKEY", "key");
        producer.send(ordered, second);
        producer.send(List.of(message(world, topic, 3), message(world, topic, 0)), second);
        Expect.equal(4, world.env.dump(topic, 4).get(1).size(), "messages in the chosen queue");
    }

    private static void newTopic(World world) throws Exception {
        Message message = message(world, world.env.unique("topic"), 2);
        int queue = world.producer().send(message).getMessageQueue().getQueueId();
        Expect.equal(2, queue, "queue of the first message");
    }
}
