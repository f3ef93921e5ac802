package flotilla.mqadmin;

import java.nio.charset.StandardCharsets;
import java.util.Collections;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.protocol.heartbeat.MessageModel;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * What the commands have something to say about: a topic with messages, a producer, a consumer that has read them, and one
 * that reads all of them for itself.
 */
final class Scene implements AutoCloseable {
    static final String TOPIC = "Orders";
    static final String CONSUMERS = "Billing";
    static final String PRODUCERS = "Shop";
    private static final int MESSAGES = 40;
    /** A busy machine stalls a process for longer than the 3 s that a client waits by itself. */
    private static final int TIMEOUT_MS = Integer.getInteger("timeout.ms");

    private final DefaultMQProducer producer = new DefaultMQProducer(PRODUCERS, true, null);
    private final DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(CONSUMERS);
    private final DefaultMQPushConsumer broadcasting = new DefaultMQPushConsumer("Watching");
    private final String described;

    Scene(String namesrv, String cluster) throws Exception {
        DefaultMQAdminExt admin = new DefaultMQAdminExt(TIMEOUT_MS);
        admin.setNamesrvAddr(namesrv);
        admin.setInstanceName("scene-admin");
        admin.start();
        // Loads classes and connects: createTopic has a short timeout of its own.
        admin.examineTopicRouteInfo(cluster);
        admin.createTopic(cluster, TOPIC, 4, Collections.emptyMap());
        admin.shutdown();
        configure(consumer, namesrv, "scene-consumer");
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        startConsuming(consumer);
        configure(broadcasting, namesrv, "scene-broadcasting");
        broadcasting.setMessageModel(MessageModel.BROADCASTING);
        startConsuming(broadcasting);
        configure(producer, namesrv, "scene-producer");
        producer.setSendMsgTimeout(TIMEOUT_MS);
        producer.start();
        SendResult last = null;
        for (int number = 0; number < MESSAGES; number++) {
            byte[] body = ("order " + number).getBytes(StandardCharsets.UTF_8);
            last = producer.send(new Message(TOPIC, "paid", "order-" + number, body));
        }
        long deadline = System.currentTimeMillis() + Math.max(60_000, TIMEOUT_MS);
        while (consumed() < MESSAGES && System.currentTimeMillis() < deadline) {
            Thread.sleep(50);
        }
        if (consumed() < MESSAGES) {
            throw new IllegalStateException("consumed " + consumed() + " of " + MESSAGES);
        }
        // The offsets of what was consumed are stored every five seconds.
        consumer.getDefaultMQPushConsumerImpl().persistConsumerOffset();
        described = String.join("\t", last.getMsgId(), last.getOffsetMsgId(),
            Integer.toString(last.getMessageQueue().getQueueId()), Long.toString(last.getQueueOffset()),
            consumer.getDefaultMQPushConsumerImpl().getmQClientFactory().getClientId());
    }

    private static void configure(ClientConfig client, String namesrv, String instance) {
        client.setNamesrvAddr(namesrv);
        client.setInstanceName(instance);
        client.setMqClientApiTimeout(TIMEOUT_MS);
    }

    private static void startConsuming(DefaultMQPushConsumer consumer) throws Exception {
        consumer.subscribe(TOPIC, "*");
        consumer.registerMessageListener(
            (MessageListenerConcurrently) (messages, context) -> ConsumeConcurrentlyStatus.CONSUME_SUCCESS);
        consumer.start();
    }

    /** Counts by the consumer's offsets, which advance only after its listener has returned. */
    private long consumed() {
        var offsets = consumer.getDefaultMQPushConsumerImpl().getOffsetStore().cloneOffsetTable(TOPIC);
        return offsets.values().stream().mapToLong(Long::longValue).sum();
    }

    /** Unique key, offset message id, queue and queue offset of the last message; the consumer's client id. */
    String describe() {
        return described;
    }

    @Override
    public void close() {
        consumer.shutdown();
        broadcasting.shutdown();
        producer.shutdown();
    }
}
