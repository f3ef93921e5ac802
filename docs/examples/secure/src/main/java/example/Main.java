package example;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.protocol.ResponseCode;

/** Sends and consumes as the user `shop`, over TLS, and verifies the cluster's certificate. */
public final class Main {
    private static final String ADDRESS = System.getenv().getOrDefault("NAMESRV_ADDR", "127.0.0.1:9876");
    private static final String TOPIC = "secure-orders";
    /** The default of 3 s is too short for a JVM that starts on a busy machine. */
    private static final int TIMEOUT_MILLIS = 30_000;

    public static void main(String[] args) {
        // Exits explicitly, because the threads of a client that was not shut down would keep the JVM alive.
        try {
            run();
            System.exit(0);
        } catch (Exception e) {
            System.err.println("The example failed. Is a cluster with a trusted certificate running at " + ADDRESS + "?");
            e.printStackTrace();
            System.exit(1);
        }
    }

    private static void run() throws Exception {
        // Set these before the first client is created, or with -D. Without them, the client accepts any certificate.
        System.setProperty("tls.test.mode.enable", "false");
        System.setProperty("tls.client.authServer", "true");
        System.setProperty("tls.client.trustCertPath", variable("FLOTILLA_TRUST"));

        // RocketMQ calls the user's name its access key, and the password its secret key.
        var credentials = new AclClientRPCHook(new SessionCredentials("shop", variable("SHOP_PASSWORD")));
        var producer = new DefaultMQProducer("secure-shop", credentials);
        producer.setUseTLS(true);
        var consumer = new DefaultMQPushConsumer("secure-billing", credentials);
        consumer.setUseTLS(true);

        setAddress(producer);
        producer.setSendMsgTimeout(TIMEOUT_MILLIS);
        producer.start();
        String order = "order-" + UUID.randomUUID().toString().substring(0, 8);
        producer.send(new Message(TOPIC, order.getBytes(UTF_8)));
        System.out.println("secure: sent " + order);

        try {
            producer.send(new Message("secure-salaries", order.getBytes(UTF_8)));
        } catch (MQClientException e) {
            if (e.getResponseCode() != ResponseCode.NO_PERMISSION) {
                throw e;
            }
            System.out.println("secure: denied " + order);
        }
        producer.shutdown();

        consume(consumer, order);
    }

    /** Returns when the order has arrived. A real consumer keeps running. */
    private static void consume(DefaultMQPushConsumer consumer, String order) throws Exception {
        var arrived = new CompletableFuture<Void>();
        setAddress(consumer);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setAwaitTerminationMillisWhenShutdown(TIMEOUT_MILLIS);
        consumer.subscribe(TOPIC, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            for (var message : messages) {
                String body = new String(message.getBody(), UTF_8);
                System.out.println("secure: received " + body);
                if (body.equals(order)) {
                    arrived.complete(null);
                }
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        arrived.get(120, TimeUnit.SECONDS);
        consumer.shutdown();
    }

    private static void setAddress(ClientConfig client) {
        client.setNamesrvAddr(ADDRESS);
        client.setMqClientApiTimeout(TIMEOUT_MILLIS);
    }

    private static String variable(String name) {
        return Objects.requireNonNull(System.getenv(name), "set the environment variable " + name);
    }
}
