package flotilla.peers;

import java.util.Map;
import java.util.function.Consumer;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;

/** RocketMQ's producer and push consumer, with their default settings, except that the producer may batch. */
final class RocketMqClients implements Clients {
    /** Lets the last deliveries count toward the committed offsets. */
    private static final long SHUTDOWN_MILLIS = 5_000;
    private static final String CONSUMER_GROUP = "bench_consumer";

    private final String topic;
    private final DefaultMQProducer producer = new DefaultMQProducer("bench_producer", signer());
    private final AutoCloseable consumer;

    /** There is no consumer if `receiver` is null. It uses gRPC unless `grpcEndpoint` is null. */
    RocketMqClients(String topic, Consumer<byte[]> receiver, String grpcEndpoint) throws Exception {
        this.topic = topic;
        if (receiver == null) {
            consumer = () -> {};
        } else {
            consumer = grpcEndpoint == null ? remotingConsumer(receiver) : grpcConsumer(receiver, grpcEndpoint);
        }
        producer.setNamesrvAddr(System.getProperty("servers"));
        producer.setAutoBatch(topic.equals(BATCHED));
        producer.start();
    }

    private AutoCloseable remotingConsumer(Consumer<byte[]> receiver) throws MQClientException {
        DefaultMQPushConsumer push = new DefaultMQPushConsumer(CONSUMER_GROUP, signer());
        push.setNamesrvAddr(System.getProperty("servers"));
        push.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        push.setAwaitTerminationMillisWhenShutdown(SHUTDOWN_MILLIS);
        push.subscribe(topic, "*");
        push.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> receiver.accept(message.getBody()));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        push.start();
        return push::shutdown;
    }

    private AutoCloseable grpcConsumer(Consumer<byte[]> receiver, String endpoint) throws ClientException {
        ClientConfiguration configuration = ClientConfiguration.newBuilder().setEndpoints(endpoint).enableSsl(false)
            .setCredentialProvider(new StaticSessionCredentialsProvider(System.getProperty("user"), System.getProperty("password")))
            .build();
        return ClientServiceProvider.loadService().newPushConsumerBuilder().setClientConfiguration(configuration)
            .setConsumerGroup(CONSUMER_GROUP).setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
            .setMessageListener(message -> {
                byte[] body = new byte[message.getBody().remaining()];
                message.getBody().get(body);
                receiver.accept(body);
                return ConsumeResult.SUCCESS;
            })
            .build();
    }

    private static AclClientRPCHook signer() {
        String user = System.getProperty("user");
        return user == null ? null : new AclClientRPCHook(new SessionCredentials(user, System.getProperty("password")));
    }

    @Override
    public void send(byte[] body, Consumer<Boolean> onResult) throws Exception {
        producer.send(new Message(topic, body), new SendCallback() {
            @Override
            public void onSuccess(SendResult result) {
                onResult.accept(result.getSendStatus() == SendStatus.SEND_OK);
            }

            @Override
            public void onException(Throwable error) {
                onResult.accept(false);
            }
        });
    }

    @Override
    public void close() throws Exception {
        producer.shutdown();
        consumer.close();
    }
}
