package example;

import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.MessageListener;

/** Plain messages: spread over the topic's queues and consumed concurrently, in no particular order. */
final class Plain {
    private static final String TOPIC = "grpc-plain";

    static void run() throws Exception {
        var orders = new Orders();
        MessageListener listener = message -> {
            String order = Clients.body(message);
            System.out.println("plain: received " + order);
            orders.markHandled(order);
            return ConsumeResult.SUCCESS;
        };

        // The broker filters by tag, so other messages never reach this consumer.
        Clients.subscribe("grpc-plain", TOPIC, "created || paid", listener);

        try (var producer = Clients.producer(TOPIC).build()) {
            String order = Orders.newId();
            // The console and `flotilla message find` find a message by its key.
            var message = Clients.message(TOPIC, order).setTag("created").setKeys(order).build();
            // Returns once a quorum of replicas has fsynced the message.
            producer.send(message);
            System.out.println("plain: sent " + order);

            orders.awaitHandled(order);
        }
    }
}
