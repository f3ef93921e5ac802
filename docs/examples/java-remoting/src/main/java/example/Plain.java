package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;

/** Plain messages: spread over the topic's queues and consumed concurrently, in no particular order. */
final class Plain {
    private static final String TOPIC = "remoting-plain";

    static void run() throws Exception {
        var orders = new Orders();
        // The broker filters by tag, so other messages never reach this consumer.
        var consumer = Clients.consumer("remoting-plain", TOPIC, "created || paid");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            for (var message : messages) {
                String order = new String(message.getBody(), UTF_8);
                System.out.println("plain: received " + order);
                orders.markHandled(order);
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();

        var producer = Clients.start(new DefaultMQProducer("remoting-plain"));
        String order = Orders.newId();
        var message = new Message(TOPIC, "created", order.getBytes(UTF_8));
        // The console and `flotilla message find` find a message by its key.
        message.setKeys(order);
        // Returns once a quorum of replicas has fsynced the message.
        producer.send(message);
        System.out.println("plain: sent " + order);

        orders.awaitHandled(order);
        producer.shutdown();
        consumer.shutdown();
    }
}
