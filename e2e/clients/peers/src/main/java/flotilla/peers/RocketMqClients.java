package flotilla.peers;

import java.util.function.Consumer;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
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

    private final String topic;
    private final DefaultMQProducer producer = new DefaultMQProducer("bench_producer", signer());
    private final DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("bench_consumer", signer());

    RocketMqClients(String topic, Consumer<byte[]> receiver) throws MQClientException {
        this.topic = topic;
        consumer.setNamesrvAddr(System.getProperty("servers"));
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setAwaitTerminationMillisWhenShutdown(SHUTDOWN_MILLIS);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> receiver.accept(message.getBody()));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        producer.setNamesrvAddr(System.getProperty("servers"));
        producer.setAutoBatch(topic.equals(BATCHED));
        producer.start();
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
    public void close() {
        producer.shutdown();
        consumer.shutdown();
    }
}
