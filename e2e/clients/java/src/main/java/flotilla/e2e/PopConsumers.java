package flotilla.e2e;

import java.io.OutputStream;
import java.util.ArrayList;
import java.util.List;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragelyByCircle;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Push consumers whose queues the server assigns, which is how they come to pop; 5.x only. Prints {@code got MEMBER QUEUE
 * OFFSET RECONSUMED BODY} for each message, and ends with its input.
 *
 * <p>A body {@code fail-N-...} is not consumed before it was consumed N times in vain.
 *
 * <p>Properties: {@code namesrv}, {@code topic} (several with commas), {@code group}, {@code members}, {@code invisible.ms}.
 * With {@code pull} the members pull instead, also in 4.9, and divide the queues by that strategy: {@code average} or
 * {@code circle}.
 */
public final class PopConsumers {
    private PopConsumers() {
    }

    public static void main(String[] arguments) {
        Program.run(PopConsumers::run);
    }

    private static void run() throws Exception {
        List<DefaultMQPushConsumer> members = new ArrayList<>();
        for (int number = 0; number < Integer.getInteger("members"); number++) {
            members.add(start(number));
        }
        Program.print("started");
        // The end of the input ends the program.
        System.in.transferTo(OutputStream.nullOutputStream());
        members.forEach(DefaultMQPushConsumer::shutdown);
    }

    private static DefaultMQPushConsumer start(int number) throws Exception {
        DefaultMQPushConsumer consumer = Program.pushConsumer(System.getProperty("group"), null);
        consumer.setInstanceName("member-" + number);
        consumer.setAwaitTerminationMillisWhenShutdown(Timing.timeout(30_000));
        String pull = System.getProperty("pull");
        if (pull == null) {
            popping(consumer, Long.getLong("invisible.ms", 60_000));
        } else if (pull.equals("circle")) {
            consumer.setAllocateMessageQueueStrategy(new AllocateMessageQueueAveragelyByCircle());
        }
        for (String topic : System.getProperty("topic").split(",")) {
            consumer.subscribe(topic, "*");
        }
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            for (MessageExt message : messages) {
                String body = Inbox.body(message);
                Program.print("got " + number + " " + message.getQueueId() + " " + message.getQueueOffset() + " "
                    + message.getReconsumeTimes() + " " + body);
                String[] words = body.split("-");
                if (words[0].equals("fail") && message.getReconsumeTimes() < Integer.parseInt(words[1])) {
                    return ConsumeConcurrentlyStatus.RECONSUME_LATER;
                }
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        return consumer;
    }

    /** Lets the server assign the consumer's queues, so that it pops them. */
    static DefaultMQPushConsumer popping(DefaultMQPushConsumer consumer, long invisibleMs) throws Exception {
        // This program is compiled with 4.9 as well.
        DefaultMQPushConsumer.class.getMethod("setClientRebalance", boolean.class).invoke(consumer, false);
        DefaultMQPushConsumer.class.getMethod("setPopInvisibleTime", long.class).invoke(consumer, invisibleMs);
        return consumer;
    }
}
