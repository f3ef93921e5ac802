package flotilla.e2e;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicBoolean;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.RPCHook;

/**
 * What an application notices of a fault: every kind of sending and consuming at a steady rate, with the client's defaults,
 * and for each kind how many sends failed and the longest time without a success; of consumers the longest of any queue.
 *
 * <p>Standard input: {@code mark} starts counting anew; {@code report} prints one line a kind and {@code end}; {@code silent}
 * prints the longest time that any kind is without a success now; {@code stop} ends the senders; {@code owed} prints how many
 * messages were acknowledged and did not come yet; the end of the input ends the process. Standard output begins with {@code home ADDRESS ADDRESS...}, once all kinds run: the address
 * of the node under which this process sees all queues, and those it may send to as well.
 *
 * <p>The property {@code credentials} is {@code USER:PASSWORD}. With {@code list.acknowledged}, it prints {@code acknowledged
 * BODY} for each message, so that the caller can look for them later.
 *
 * <pre>
 * kind sync failed 0 pause 112
 * silent 12
 * owed 0 of 48211
 * </pre>
 */
public final class ClientView {
    /** Between two sends of a kind. */
    private static final long PERIOD_MILLIS = Long.getLong("pause.ms", 10);
    private static final boolean LISTS_ACKNOWLEDGED = Boolean.getBoolean("list.acknowledged");
    /** One client instance, and so one home, for all kinds. */
    private static final String INSTANCE = "client-view";
    /** In every body: a message of an earlier start must not stand in for a lost one. */
    private static final long RUN = Long.getLong("run", ProcessHandle.current().pid());

    /** Successes and failures of one kind. */
    private static final class Kind {
        final String name;
        /** Last success by queue; of senders there is one place for all. */
        private final Map<Integer, Long> last = new HashMap<>();
        private long longest;
        private long failed;
        private long succeeded;
        private String error = "";

        Kind(String name) {
            this.name = name;
        }

        synchronized void succeeded() {
            succeeded(0);
        }

        synchronized void succeeded(int queue) {
            long now = System.nanoTime();
            longest = Math.max(longest, now - last.getOrDefault(queue, now));
            last.put(queue, now);
            succeeded++;
        }

        synchronized void failed(Throwable why) {
            failed++;
            error = String.valueOf(why).split("\n")[0];
        }

        synchronized void mark() {
            longest = 0;
            failed = 0;
            last.replaceAll((queue, before) -> System.nanoTime());
            error = "";
        }

        synchronized long successes() {
            return succeeded;
        }

        /** Nanoseconds since the last success, of a consumer for the queue where it is longest ago. */
        synchronized long silent() {
            long now = System.nanoTime();
            return last.values().stream().mapToLong(before -> now - before).max().orElse(0);
        }

        synchronized String report() {
            long pause = Math.max(longest, silent()) / 1_000_000;
            return "kind " + name + " failed " + failed + " pause " + pause + (error.isEmpty() ? "" : " error " + error);
        }
    }

    private final String nameServers = System.getProperty("namesrv");
    private final String topic = System.getProperty("topic");
    private final String queueName = System.getProperty("queue.name");
    private final RPCHook signature = SignedClients.hook(System.getProperty("credentials", "-"));
    private final List<Kind> kinds = new ArrayList<>();
    private final AtomicBoolean stop = new AtomicBoolean();
    private final Ledger ledger = new Ledger();

    public static void main(String[] arguments) {
        Program.run(() -> new ClientView().run());
    }

    private void run() throws Exception {
        push("push", false);
        push("orderly", true);
        litePull();
        DefaultMQProducer producer = new DefaultMQProducer("client-view", signature);
        producer.setNamesrvAddr(nameServers);
        producer.setInstanceName(INSTANCE);
        producer.start();
        sender("sync", (kind, text) -> {
            producer.send(World.message(topic, "sync", text));
            kind.succeeded();
            acknowledged(text);
        });
        Semaphore asynchronous = new Semaphore(64);
        sender("async", (kind, text) -> {
            asynchronous.acquire();
            producer.send(World.message(topic, "async", text), new SendCallback() {
                @Override
                public void onSuccess(SendResult result) {
                    asynchronous.release();
                    kind.succeeded();
                    acknowledged(text);
                }

                @Override
                public void onException(Throwable why) {
                    asynchronous.release();
                    kind.failed(why);
                }
            });
        });
        sender("selector", (kind, text) -> {
            producer.send(World.message(topic, "selector", text), new SelectMessageQueueByHash(), text);
            kind.succeeded();
            acknowledged(text);
        });
        sender("oneway", (kind, text) -> {
            producer.sendOneway(World.message(topic, "oneway", text));
            kind.succeeded();
        });
        while (kinds.stream().anyMatch(kind -> kind.successes() < 100)) {
            Thread.sleep(20);
        }
        StringBuilder doors = new StringBuilder();
        producer.fetchPublishMessageQueues(topic).stream().map(MessageQueue::getBrokerName).distinct().sorted()
            .filter(name -> !name.equals(queueName))
            .forEach(name -> doors.append(' ').append(address(producer, name)));
        // Start-up is over: faults are measured with the default timeout.
        producer.getDefaultMQProducerImpl().getMqClientFactory().getClientConfig()
            .setMqClientApiTimeout(producer.getMqClientApiTimeout());
        Program.print("home " + address(producer, queueName) + doors);
        for (String line : Program.input()) {
            if (line.equals("mark")) {
                kinds.forEach(Kind::mark);
            } else if (line.equals("report")) {
                kinds.forEach(kind -> Program.print(kind.report()));
                Program.print("end");
            } else if (line.equals("silent")) {
                Program.print("silent " + kinds.stream().mapToLong(Kind::silent).max().orElse(0) / 1_000_000);
            } else if (line.equals("stop")) {
                stop.set(true);
            } else if (line.equals("owed")) {
                Program.print(ledger.toString());
            }
        }
        stop.set(true);
    }

    private void acknowledged(String text) {
        ledger.acknowledged(text);
        if (LISTS_ACKNOWLEDGED) {
            Program.print("acknowledged " + text);
        }
    }

    private static String address(DefaultMQProducer producer, String brokerName) {
        return producer.getDefaultMQProducerImpl().getMqClientFactory().findBrokerAddressInPublish(brokerName);
    }

    private interface Send {
        void send(Kind kind, String text) throws Exception;
    }

    private void sender(String name, Send send) {
        Kind kind = kind(name);
        Program.startDaemon(name, () -> {
            for (long number = 0; !stop.get(); number++) {
                try {
                    send.send(kind, name + "/" + RUN + "/" + number);
                } catch (Exception why) {
                    kind.failed(why);
                }
                java.util.concurrent.locks.LockSupport.parkNanos(PERIOD_MILLIS * 1_000_000);
            }
        });
    }

    private Kind kind(String name) {
        Kind kind = new Kind(name);
        kinds.add(kind);
        return kind;
    }

    private void push(String name, boolean orderly) throws Exception {
        Kind kind = kind(name);
        DefaultMQPushConsumer consumer =
            new DefaultMQPushConsumer("client-view-" + name, signature, new AllocateMessageQueueAveragely());
        consumer.setNamesrvAddr(nameServers);
        consumer.setInstanceName(INSTANCE);
        // A consumer does not start if its first route request times out. The shared instance takes this from the first one.
        consumer.setMqClientApiTimeout(Timing.REQUEST_MS);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        if (orderly) {
            consumer.registerMessageListener(Listeners.orderly(message -> kind.succeeded(message.getQueueId())));
        } else {
            consumer.registerMessageListener(Listeners.concurrent(message -> {
                kind.succeeded(message.getQueueId());
                ledger.received(Inbox.body(message));
            }));
        }
        consumer.start();
    }

    private void litePull() throws Exception {
        Kind kind = kind("litepull");
        DefaultLitePullConsumer consumer = new DefaultLitePullConsumer("client-view-litepull", signature);
        // Else it has a client instance of its own.
        consumer.setEnableStreamRequestType(false);
        consumer.setNamesrvAddr(nameServers);
        consumer.setInstanceName(INSTANCE);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        consumer.start();
        Program.startDaemon("litepull", () -> {
            while (!stop.get()) {
                consumer.poll(500).forEach(message -> kind.succeeded(message.getQueueId()));
            }
        });
    }
}
