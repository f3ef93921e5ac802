package example;

import java.util.List;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.MessageListener;

/** A poison message in an ordered consumer: it holds up its queue for three attempts, and then becomes a dead letter. */
final class Poison {
    private static final String TOPIC = "grpc-poison";
    private static final String GROUP = "grpc-poison";

    static void run() throws Exception {
        var orders = new Orders();
        // The order, the number of retries and their delays are the group's, in cluster.yaml.
        MessageListener listener = message -> {
            String event = Clients.body(message);
            try {
                handle(event, orders);
                return ConsumeResult.SUCCESS;
            } catch (RuntimeException e) {
                System.out.println("poison: failed " + event + " attempt " + message.getDeliveryAttempt());
                return ConsumeResult.FAILURE;
            }
        };
        MessageListener alerting = message -> {
            String event = Clients.body(message);
            System.out.println("poison: dead letter " + event);
            orders.markHandled(event);
            return ConsumeResult.SUCCESS;
        };

        Clients.subscribe(GROUP, TOPIC, "*", listener);
        Clients.subscribe("grpc-poison-dead-letters", "%DLQ%" + GROUP, "*", alerting);

        try (var producer = Clients.producer(TOPIC).build()) {
            String order = Orders.newId();
            for (String step : List.of("created", "garbled", "shipped")) {
                producer.send(Clients.message(TOPIC, order + " " + step).setMessageGroup(order).build());
            }
            System.out.println("poison: sent " + order);

            orders.awaitHandled(order + " shipped");
            orders.awaitHandled(order + " garbled");
        }
    }

    private static void handle(String event, Orders orders) {
        if (event.endsWith(" garbled")) {
            throw new IllegalArgumentException("unknown step in " + event);
        }
        System.out.println("poison: received " + event);
        orders.markHandled(event);
    }
}
