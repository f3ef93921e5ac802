package flotilla.e2e;

import java.util.List;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Clients that trace find where to send what they saw, and tools find it again. All in one case: the clients of a process
 * send traces through one shared instance, and 4.9.8 loses what a client traces that starts while the only other one stops.
 */
final class TraceCases {
    private static final String TRACES = "RMQ_SYS_TRACE_TOPIC";

    private TraceCases() {
    }

    static void register(Matrix matrix) {
        matrix.add("the_traces_of_a_message_are_found_by_its_id", TraceCases::traced);
    }

    private static void expectTrace(DefaultMQProducer producer, String id, String kind) throws Exception {
        Expect.eventually("the trace " + kind + " is found", 40_000, () -> {
            List<MessageExt> traces = producer.queryMessage(TRACES, id, 8,
                System.currentTimeMillis() - 600_000, System.currentTimeMillis() + 600_000).getMessageList();
            return traces.stream().map(Inbox::body).anyMatch(trace -> trace.contains(kind) && trace.contains(id));
        });
    }

    private static void traced(World world) throws Exception {
        String topic = world.topic(2);
        String group = world.group();
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group, null, new AllocateMessageQueueAveragely(), true, null);
        world.configure(consumer);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        world.start(consumer, topic, (messages, context) -> ConsumeConcurrentlyStatus.CONSUME_SUCCESS);
        DefaultMQProducer producer = new DefaultMQProducer(world.env.unique("producer"), true, null);
        world.configure(producer);
        world.start(producer);
        SendResult result = producer.send(World.message(topic, "t", "traced"));
        expectTrace(producer, result.getMsgId(), "Pub");
        expectTrace(producer, result.getMsgId(), "SubBefore");
        expectTrace(producer, result.getMsgId(), "SubAfter");
        if (world.env.http != null) {
            String page = world.env.get("/console/messages?id=" + result.getOffsetMsgId());
            String trace = page.substring(page.indexOf("<h2>Trace</h2>"), page.indexOf("<h2>Body"));
            for (String part : List.of("<td>Sent</td>", "<td>Consumed</td>", group, producer.getProducerGroup())) {
                Expect.that(trace.contains(part), "the console lacks " + part + " in " + trace);
            }
            Expect.equal(3, trace.split("succeeded").length, "what succeeded in " + trace);
        }
    }
}
