package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.concurrent.TimeoutException;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;

/** A lite pull consumer: the application polls for batches, and decides when their offsets are committed. */
final class Pull {
    private static final String TOPIC = "remoting-pull";

    static void run() throws Exception {
        var producer = Clients.start(new DefaultMQProducer("remoting-pull"));
        String order = Orders.newId();
        producer.send(new Message(TOPIC, order.getBytes(UTF_8)));
        System.out.println("pull: sent " + order);
        producer.shutdown();

        var consumer = new DefaultLitePullConsumer("remoting-pull");
        consumer.setNamesrvAddr(Clients.ADDRESS);
        consumer.setMqClientApiTimeout(Clients.TIMEOUT_MILLIS);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setAutoCommit(false);
        consumer.subscribe(TOPIC, "*");
        consumer.start();

        // A real consumer keeps polling.
        boolean arrived = false;
        for (int polls = 0; !arrived; polls++) {
            if (polls == 120) {
                throw new TimeoutException(order + " did not arrive; check `flotilla consumer-group describe remoting-pull`");
            }
            for (var message : consumer.poll(1_000)) {
                String body = new String(message.getBody(), UTF_8);
                System.out.println("pull: received " + body);
                arrived |= body.equals(order);
            }
            // Commit after the work, so that a crash repeats the batch instead of losing it.
            consumer.commit();
        }
        consumer.shutdown();
    }
}
