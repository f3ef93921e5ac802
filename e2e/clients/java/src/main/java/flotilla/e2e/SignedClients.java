package flotilla.e2e;

import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.function.Consumer;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.RPCHook;

/**
 * Clients that sign with credentials of all kinds. Does what its input says, a line each: {@code send USER:PASSWORD} sends a
 * message and prints {@code sent USER:PASSWORD OUTCOME}; {@code consume USER:PASSWORD} starts a consumer, which prints {@code
 * got USER:PASSWORD BODY} for each message. A {@code -} signs nothing; with {@code @tls} behind it, either uses TLS.
 *
 * <p>A body and a delay in seconds may follow {@code send USER:PASSWORD}. {@code return USER:PASSWORD OFFSET LEVEL} pulls a
 * message from a topic with one queue, sends it back with that delay level, and prints like {@code send}.
 *
 * <p>{@code order USER:PASSWORD} starts an orderly consumer, which retries a message with the body {@code poison} for ever.
 *
 * <p>Properties: {@code namesrv}, {@code topic}, {@code group}.
 */
public final class SignedClients {
    /** The first request of a cold JVM on a busy machine can take longer than the usual 3 s. */
    private static final int ROUTE_MS = Timing.timeout(15_000);
    private static final Map<String, DefaultMQProducer> PRODUCERS = new HashMap<>();

    private SignedClients() {
    }

    public static void main(String[] arguments) {
        Program.run(SignedClients::serve);
    }

    private static void serve() throws Exception {
        for (String line : Program.input()) {
            String[] words = line.split(" ");
            if (words[0].equals("send")) {
                Program.print("sent " + words[1] + " " + send(words));
            } else if (words[0].equals("return")) {
                sendBack(words[1], Long.parseLong(words[2]), Integer.parseInt(words[3]));
                Program.print("sent " + words[1] + " SEND_OK");
            } else {
                consume(words[1], words[0].equals("order"));
                Program.print("consuming " + words[1]);
            }
        }
    }

    /** Signs as {@code USER:PASSWORD}; null for {@code -}. */
    static RPCHook hook(String credentials) {
        String[] words = credentials.replace("@tls", "").split(":");
        return words.length == 2 ? new AclClientRPCHook(new SessionCredentials(words[0], words[1])) : null;
    }

    private static String send(String[] words) throws Exception {
        String credentials = words[1];
        DefaultMQProducer producer = PRODUCERS.get(credentials);
        if (producer == null) {
            producer = new DefaultMQProducer("signed-clients", hook(credentials));
            producer.setNamesrvAddr(System.getProperty("namesrv"));
            producer.setInstanceName("producer-" + PRODUCERS.size());
            // Many programs start at once.
            producer.setSendMsgTimeout(Timing.timeout(30_000));
            producer.setMqClientApiTimeout(ROUTE_MS);
            producer.setUseTLS(credentials.endsWith("@tls"));
            producer.start();
            reachNameServer(producer);
            PRODUCERS.put(credentials, producer);
        }
        try {
            String body = words.length > 2 ? words[2] : "hello";
            Message message = new Message(System.getProperty("topic"), body.getBytes(StandardCharsets.UTF_8));
            if (words.length > 3) {
                // Client 4.9 has no setter for it.
                MessageAccessor.putProperty(message, "TIMER_DELAY_SEC", words[3]);
            }
            return producer.send(message).getSendStatus().name();
        } catch (Exception e) {
            for (Throwable cause = e; cause != null; cause = cause.getCause()) {
                if (cause instanceof MQBrokerException) {
                    MQBrokerException refusal = (MQBrokerException) cause;
                    return refusal.getResponseCode() + " " + refusal.getErrorMessage().replace('\n', ' ');
                }
            }
            return e.toString().replace('\n', ' ');
        }
    }

    /** A send fails with its one request for the route, so the first request, which has to connect, is made before it. */
    private static void reachNameServer(DefaultMQProducer producer) {
        try {
            producer.fetchPublishMessageQueues(System.getProperty("topic"));
        } catch (MQClientException e) {
            // The send asks again, and its outcome is what counts.
            e.printStackTrace();
        }
    }

    private static void sendBack(String credentials, long offset, int level) throws Exception {
        DefaultMQPullConsumer consumer = new DefaultMQPullConsumer(System.getProperty("group"), hook(credentials));
        Program.direct(consumer);
        consumer.start();
        MessageQueue queue = consumer.fetchSubscribeMessageQueues(System.getProperty("topic")).iterator().next();
        MessageExt message = consumer.pullBlockIfNotFound(queue, "*", offset, 1).getMsgFoundList().get(0);
        consumer.sendMessageBack(message, level, queue.getBrokerName());
        consumer.shutdown();
    }

    private static void consume(String credentials, boolean orderly) throws Exception {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(
            System.getProperty("group"), hook(credentials), new AllocateMessageQueueAveragely());
        consumer.setNamesrvAddr(System.getProperty("namesrv"));
        // A test runs orderly consumers in several processes, whose client ids must differ.
        consumer.setInstanceName("consumer-" + (orderly ? consumer.getConsumerGroup() : credentials.hashCode()));
        consumer.setMqClientApiTimeout(ROUTE_MS);
        consumer.setUseTLS(credentials.endsWith("@tls"));
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(System.getProperty("topic"), "*");
        Consumer<MessageExt> print = message -> Program.print("got " + credentials + " " + Inbox.body(message));
        if (orderly) {
            consumer.registerMessageListener(Listeners.orderly(print.andThen(message -> {
                if (Inbox.body(message).equals("poison")) {
                    throw new IllegalStateException("poison");
                }
            })));
        } else {
            consumer.registerMessageListener(Listeners.concurrent(print));
        }
        consumer.start();
    }
}
