package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.message.Message;

/** A poison message in an ordered consumer: it holds up its queue for three attempts, and then becomes a dead letter. */
final class Poison {
    private static final String TOPIC = "remoting-poison";
    private static final String GROUP = "remoting-poison";

    static void run() throws Exception {
        var orders = new Orders();
        var consumer = Clients.consumer(GROUP, TOPIC, "*");
        // Without a limit, an orderly consumer retries for ever, and its queue never advances.
        consumer.setMaxReconsumeTimes(2);
        consumer.setSuspendCurrentQueueTimeMillis(1_000);
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            // By default, the list has one message.
            var message = messages.getFirst();
            String event = new String(message.getBody(), UTF_8);
            try {
                handle(event, orders);
                return ConsumeOrderlyStatus.SUCCESS;
            } catch (RuntimeException e) {
                System.out.println("poison: failed " + event + " attempt " + (message.getReconsumeTimes() + 1));
                return ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT;
            }
        });
        consumer.start();

        var deadLetters = Clients.consumer("remoting-poison-dead-letters", "%DLQ%" + GROUP, "*");
        deadLetters.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            for (var message : messages) {
                String event = new String(message.getBody(), UTF_8);
                System.out.println("poison: dead letter " + event);
                orders.markHandled(event);
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        deadLetters.start();

        var producer = Clients.start(new DefaultMQProducer("remoting-poison"));
        String order = Orders.newId();
        for (String step : List.of("created", "garbled", "shipped")) {
            String event = order + " " + step;
            producer.send(new Message(TOPIC, event.getBytes(UTF_8)), new SelectMessageQueueByHash(), order);
        }
        System.out.println("poison: sent " + order);

        orders.awaitHandled(order + " shipped");
        orders.awaitHandled(order + " garbled");
        producer.shutdown();
        consumer.shutdown();
        deadLetters.shutdown();
    }

    private static void handle(String event, Orders orders) {
        if (event.endsWith(" garbled")) {
            throw new IllegalArgumentException("unknown step in " + event);
        }
        System.out.println("poison: received " + event);
        orders.markHandled(event);
    }
}
