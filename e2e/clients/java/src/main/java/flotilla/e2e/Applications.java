package flotilla.e2e;

import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.MessageQueueSelector;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Two applications that feed each other, in order by key. {@code shop} sends numbered messages to the topic {@code orders}
 * and consumes {@code invoices}; {@code billing} consumes {@code orders} and sends each on to {@code invoices}.
 *
 * <p>Input: {@code start APPLICATION INSTANCE NAME_SERVERS}, which first stops that instance if it runs, and {@code finish},
 * which ends the sending of orders. Output: {@code done} after each command, {@code sent KEY NUMBER}, {@code failed WHY} and
 * {@code got TOPIC KEY NUMBER}. A failed send is repeated.
 */
public final class Applications {
    private static final int KEYS_PER_INSTANCE = 4;
    /** The queues of each topic. Flotilla's routes repeat them under several broker names. */
    private static final int QUEUES = 4;
    private static final MessageQueueSelector BY_KEY = (queues, message, key) -> {
        // While a master is down, RocketMQ's route lacks its queues, and their keys would move to other queues.
        if (queues.size() % QUEUES != 0) {
            throw new IllegalStateException("the route has only " + queues.size() + " queues");
        }
        return queues.get(Math.floorMod(key.hashCode(), queues.size()));
    };
    /** The next number of each key. It outlives an instance, as it would in a database. */
    private static final Map<String, Integer> NEXT = new ConcurrentHashMap<>();

    private final DefaultMQProducer producer;
    private final DefaultMQPushConsumer consumer;
    private final Thread sender;
    private volatile boolean isSending;

    private Applications(String application, String instance, String nameServers) throws Exception {
        boolean isShop = application.equals("shop");
        String client = application + "-" + instance + "-" + System.nanoTime();
        producer = new DefaultMQProducer(application + "-producer");
        Timing.extendTimeouts(producer);
        producer.setNamesrvAddr(nameServers);
        producer.setInstanceName(client);
        producer.setPollNameServerInterval(1_000);
        producer.setHeartbeatBrokerInterval(1_000);
        producer.start();
        consumer = new DefaultMQPushConsumer(application);
        Timing.extendTimeouts(consumer);
        consumer.setNamesrvAddr(nameServers);
        consumer.setInstanceName(client);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setAwaitTerminationMillisWhenShutdown(Timing.timeout(30_000));
        consumer.subscribe(isShop ? "invoices" : "orders", "*");
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            for (MessageExt message : messages) {
                String body = Inbox.body(message);
                Program.print("got " + message.getTopic() + " " + body);
                if (!isShop && !send("invoices", body)) {
                    return ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT;
                }
            }
            return ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();
        isSending = isShop;
        sender = new Thread(() -> sendOrders(instance));
        sender.start();
    }

    public static void main(String[] arguments) {
        // By default a consumer that found a queue locked tries again only after 20 s.
        System.setProperty("rocketmq.client.rebalance.waitInterval", "1000");
        System.setProperty("rocketmq.client.rebalance.lockInterval", "1000");
        Program.run(Applications::run);
    }

    private static void run() throws Exception {
        Map<String, Applications> running = new HashMap<>();
        for (String line : Program.input()) {
            String[] words = line.split(" ");
            if (words[0].equals("finish")) {
                for (Applications instance : running.values()) {
                    instance.stopSending();
                }
            } else {
                String name = words[1] + words[2];
                Applications old = running.remove(name);
                if (old != null) {
                    old.stopSending();
                    old.consumer.shutdown();
                    old.producer.shutdown();
                }
                running.put(name, new Applications(words[1], words[2], words[3]));
            }
            Program.print("done");
        }
    }

    private void sendOrders(String instance) {
        for (int turn = 0; isSending; turn++) {
            String key = "key" + instance + turn % KEYS_PER_INSTANCE;
            int number = NEXT.getOrDefault(key, 0);
            if (send("orders", key + " " + number)) {
                NEXT.put(key, number + 1);
                Program.print("sent " + key + " " + number);
            }
            try {
                Thread.sleep(20);
            } catch (InterruptedException e) {
                return;
            }
        }
    }

    private boolean send(String topic, String body) {
        try {
            producer.send(new Message(topic, body.getBytes(StandardCharsets.UTF_8)), BY_KEY, body.split(" ")[0]);
            return true;
        } catch (Exception e) {
            Program.print("failed " + topic + " " + body + " " + e.toString().replace('\n', ' '));
            return false;
        }
    }

    private void stopSending() throws InterruptedException {
        isSending = false;
        sender.join();
    }
}
