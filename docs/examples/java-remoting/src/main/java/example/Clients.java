package example;

import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;

/** The client settings that all examples share. */
final class Clients {
    /** Every Flotilla process is a name server. In production, list two or three, separated by semicolons. */
    static final String ADDRESS = System.getenv().getOrDefault("NAMESRV_ADDR", "127.0.0.1:9876");
    /** The default of 3 s is too short for a JVM that starts on a busy machine. */
    static final int TIMEOUT_MILLIS = 30_000;

    static <P extends DefaultMQProducer> P start(P producer) throws MQClientException {
        producer.setNamesrvAddr(ADDRESS);
        producer.setMqClientApiTimeout(TIMEOUT_MILLIS);
        producer.setSendMsgTimeout(TIMEOUT_MILLIS);
        producer.start();
        return producer;
    }

    /** Returns a consumer that still needs a listener and a call of {@code start}. */
    static DefaultMQPushConsumer consumer(String group, String topic, String tags) throws MQClientException {
        var consumer = new DefaultMQPushConsumer(group);
        consumer.setNamesrvAddr(ADDRESS);
        consumer.setMqClientApiTimeout(TIMEOUT_MILLIS);
        // Applies only to a new group. Later runs continue at the group's stored offsets.
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        // Lets running listeners finish at shutdown. Otherwise their messages would be delivered again.
        consumer.setAwaitTerminationMillisWhenShutdown(TIMEOUT_MILLIS);
        consumer.subscribe(topic, tags);
        return consumer;
    }
}
