package flotilla.e2e;

import java.util.function.Consumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.common.message.MessageExt;

/** Listeners that pass each message to an action, and then report success. */
final class Listeners {
    private Listeners() {
    }

    static MessageListenerConcurrently concurrent(Consumer<MessageExt> action) {
        return (messages, context) -> {
            messages.forEach(action);
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        };
    }

    static MessageListenerOrderly orderly(Consumer<MessageExt> action) {
        return (messages, context) -> {
            messages.forEach(action);
            return ConsumeOrderlyStatus.SUCCESS;
        };
    }
}
