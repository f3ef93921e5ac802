package flotilla.e2e;

import java.util.concurrent.Semaphore;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;

/**
 * An asynchronous producer that keeps {@code window} messages of {@code bytes} in flight to {@code topic}, and a push consumer.
 *
 * <p>Each line of input prints the {@link Ledger}. The line {@code stop} first waits for the outcome of every send.
 */
public final class BulkSends {
    private final String topic = System.getProperty("topic");
    private final int windowSize = Integer.getInteger("window");
    /** Fair, so that {@code stop} gets all permits before the sender gets another. */
    private final Semaphore window = new Semaphore(windowSize, true);
    private final Ledger ledger = new Ledger();

    private BulkSends() {
    }

    public static void main(String[] arguments) {
        Program.run(() -> new BulkSends().run());
    }

    private void run() throws Exception {
        DefaultMQPushConsumer consumer = Program.pushConsumer(topic, null);
        // Clients of one instance share their connections, and a node never pushes back on a connection that pulls.
        consumer.setInstanceName("consumer");
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener(Listeners.concurrent(message -> ledger.received(message.getUserProperty("number"))));
        consumer.start();
        DefaultMQProducer producer = new DefaultMQProducer("bulk");
        Program.direct(producer);
        producer.setCompressMsgBodyOverHowmuch(Integer.MAX_VALUE);
        producer.start();
        Program.startDaemon("sender", () -> {
            byte[] body = new byte[Integer.getInteger("bytes")];
            for (long number = 0; ; number++) {
                window.acquireUninterruptibly();
                send(producer, body, Long.toString(number));
            }
        });
        for (String line : Program.input()) {
            if (line.equals("stop")) {
                window.acquire(windowSize);
            }
            Program.print(ledger.toString());
        }
    }

    private void send(DefaultMQProducer producer, byte[] body, String number) {
        Message message = new Message(topic, body);
        message.putUserProperty("number", number);
        try {
            producer.send(message, new SendCallback() {
                @Override
                public void onSuccess(SendResult result) {
                    if (result.getSendStatus() == SendStatus.SEND_OK) {
                        ledger.acknowledged(number);
                    }
                    window.release();
                }

                @Override
                public void onException(Throwable error) {
                    window.release();
                }
            });
        } catch (Exception error) {
            window.release();
        }
    }
}
