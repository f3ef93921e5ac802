package flotilla.e2e;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Predicate;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.RequestCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * Sends to one topic singly, by key, in batches and compressed, and consumes it in many ways at once: by tag, by SQL92, in
 * order, broadcasting, pulling. Beside that it sends requests to a second topic and replies to them. Says what came of it
 * all.
 *
 * <p>Properties: {@code namesrv}, {@code topic} and {@code topic}{@code -requests}, which exist, {@code group} to begin the
 * names of the groups with, those of {@link Sending}, {@code pause.ms} between two sends, {@code patience.ms} after the
 * last. Standard output: {@code started}, {@code sent N}, later a {@link Verdict} whose kinds are a way to consume and one to
 * send, such as {@code sql/batch}, and {@code requests}; with {@code failed}, {@code failed_by_key}, {@code repeated},
 * {@code silent_ms}, {@code asked} and {@code answered}. Clients do not try again what they send by key. {@code repeated} were
 * delivered again from where they lie, which consumers have to bear with; {@code silent_ms} is the longest time in which some
 * consumer got nothing.
 */
public final class Ways {
    private static final int KEYS = 4;
    /** Longer than what the client leaves uncompressed. */
    private static final String LONG = " " + "long ".repeat(1_500);
    private static final long ANSWER_MS = 10_000;
    private static final long ASK_EVERY_MS = 500;

    private final String topic = System.getProperty("topic");
    private final String requests = topic + "-requests";
    private final String group = System.getProperty("group");
    private final long pauseMs = Long.getLong("pause.ms", 50);
    private final long patienceMs = Timing.timeout(Long.getLong("patience.ms", 60_000));
    /** By name, which is the first word of the body. */
    private final Map<String, Sent> sent = new ConcurrentHashMap<>();
    private final List<Reader> readers = new ArrayList<>();
    private final AtomicInteger asked = new AtomicInteger();
    private final Set<String> answered = ConcurrentHashMap.newKeySet();
    private final Queue<String> wrong = new ConcurrentLinkedQueue<>();
    private final AtomicLong lastAnswerMs = new AtomicLong();
    private volatile boolean sending = true;
    private volatile boolean stopAsking;
    private int failed;
    private int failedByKey;

    /** A message; {@code way} is how it was sent, {@code key} is -1 if it was not sent by key. */
    private record Sent(String way, String tag, int number, int key, boolean certain) {
    }

    /** Where a message was found, and the tries of its producer: each has its own time of birth. */
    private record Arrivals(Set<String> places, Set<Long> births) {
    }

    /** One consumer group, or one member of a group that broadcasts. */
    private final class Reader {
        final String name;
        final Predicate<Sent> wants;
        /** Its consumers take the messages of a queue one after the other. */
        final boolean isInOrder;
        /** In order of first arrival. */
        final Map<String, Arrivals> arrivals = new LinkedHashMap<>();
        int repeated;
        long lastMs = System.currentTimeMillis();
        long silentMs;

        Reader(String name, Predicate<Sent> wants) {
            this.name = name;
            this.wants = wants;
            this.isInOrder = name.equals("in-order");
            readers.add(this);
        }

        synchronized void add(MessageExt message) {
            long now = System.currentTimeMillis();
            if (sending && !arrivals.isEmpty()) {
                silentMs = Math.max(silentMs, now - lastMs);
            }
            lastMs = now;
            Arrivals one = arrivals.computeIfAbsent(Inbox.body(message).split(" ")[0],
                none -> new Arrivals(new HashSet<>(2), new HashSet<>(2)));
            if (!one.places.add(message.getQueueId() + "/" + message.getQueueOffset())) {
                repeated++;
            }
            one.births.add(message.getBornTimestamp());
        }

        /** What must come, by name. */
        synchronized Map<String, Sent> owed() {
            Map<String, Sent> owed = new HashMap<>(sent);
            owed.values().removeIf(one -> !one.certain || !wants.test(one));
            return owed;
        }

        synchronized boolean isMissingAny() {
            return !arrivals.keySet().containsAll(owed().keySet());
        }

        private String kind(Sent one) {
            return name + "/" + (one == null ? "unknown" : one.way);
        }

        synchronized void judge(Verdict verdict) {
            owed().forEach((message, one) -> {
                verdict.messages(kind(one), 1);
                if (!arrivals.containsKey(message)) {
                    verdict.fault("missing", kind(one), message);
                }
            });
            arrivals.forEach((message, arrived) -> {
                Sent one = sent.get(message);
                if (arrived.places.size() > arrived.births.size()) {
                    verdict.fault("doubled", kind(one), message + " " + arrived);
                }
                if (one == null || !wants.test(one)) {
                    verdict.fault("unwanted", kind(one), message + " " + one);
                }
            });
            if (isInOrder) {
                judgeOrder(verdict);
            }
            Program.print(name + ": " + arrivals.size() + " messages, " + repeated + " deliveries again, silent for "
                + silentMs + " ms at most");
        }

        /** Messages of one key that first came behind a later one. What may have been stored late is left out. */
        private void judgeOrder(Verdict verdict) {
            Map<Integer, Integer> last = new HashMap<>();
            for (String message : arrivals.keySet()) {
                Sent one = sent.get(message);
                if (one == null || one.key < 0 || !one.certain) {
                    continue;
                }
                Integer before = last.put(one.key, one.number);
                if (before != null && before > one.number) {
                    verdict.fault("disordered", kind(one), message + " after " + before);
                }
            }
        }
    }

    public static void main(String[] arguments) {
        Program.run(() -> new Ways().run());
    }

    private void run() throws Exception {
        push("tags", new Reader("tags", one -> !one.tag.equals("c")), MessageSelector.byTag("a || b"));
        push("sql", new Reader("sql", one -> one.number % 10 >= 3 && one.number % 10 <= 6 && !one.tag.equals("c")),
            MessageSelector.bySql("number BETWEEN 3 AND 6 AND TAGS <> 'c'"));
        Reader inOrder = new Reader("in-order", one -> true);
        orderly(inOrder, 0);
        orderly(inOrder, 1);
        broadcast(0);
        broadcast(1);
        pull(new Reader("pulled", one -> true));
        DefaultMQProducer producer = new DefaultMQProducer(group + "-producers");
        Program.direct(producer);
        producer.start();
        reply(producer);
        Thread requester = Program.startDaemon("ask", () -> ask(producer));
        Program.print("started");

        Sending howLong = new Sending();
        for (int number = 0; howLong.goesOn(number); number++) {
            send(producer, number);
            Thread.sleep(pauseMs);
        }
        sending = false;
        long sentMs = System.currentTimeMillis();
        Program.print("sent " + sent.size());
        while (System.currentTimeMillis() < sentMs + patienceMs
            && (readers.stream().anyMatch(Reader::isMissingAny) || lastAnswerMs.get() <= sentMs)) {
            Thread.sleep(100);
        }
        stopAsking = true;
        requester.join();
        long askedMs = System.currentTimeMillis();
        while (System.currentTimeMillis() < askedMs + ANSWER_MS && !answered.contains("request " + asked.get())) {
            Thread.sleep(100);
        }
        // What should not come has time to come, and so have replies that were overtaken.
        Thread.sleep(2_000);
        judge(lastAnswerMs.get() > sentMs);
        // The clients end with the process: some take their time.
    }

    private Message message(int number, String name, String tag, boolean isLong) {
        Message message = World.message(topic, tag, name + (isLong ? LONG : ""));
        message.putUserProperty("number", Integer.toString(number % 10));
        return message;
    }

    private void send(DefaultMQProducer producer, int number) throws InterruptedException {
        String tag = List.of("a", "b", "c").get(number % 3);
        boolean isBatch = number % 5 == 1;
        int key = !isBatch && number % 2 == 0 ? number / 2 % KEYS : -1;
        String way = isBatch ? "batch" : number % 7 == 0 ? "compressed" : key < 0 ? "plain" : "by-key";
        List<String> names = isBatch
            ? List.of(number + ".0", number + ".1", number + ".2")
            : List.of(Integer.toString(number));
        List<Message> messages = names.stream().map(name -> message(number, name, tag, way.equals("compressed"))).toList();
        boolean certain;
        try {
            SendResult result;
            if (way.equals("batch")) {
                result = producer.send(messages);
            } else if (key < 0) {
                result = producer.send(messages.get(0));
            } else {
                result = producer.send(messages.get(0), new SelectMessageQueueByHash(), key);
            }
            certain = result.getSendStatus() == SendStatus.SEND_OK;
        } catch (InterruptedException e) {
            throw e;
        } catch (Exception e) {
            // It may have been stored all the same.
            Program.print("failed " + names + " by key " + key + ": " + e);
            if (key < 0) {
                failed++;
            } else {
                failedByKey++;
            }
            certain = false;
        }
        Sent one = new Sent(way, tag, number, key, certain);
        names.forEach(name -> sent.put(name, one));
    }

    private DefaultMQPushConsumer consumer(String name, String instance) {
        DefaultMQPushConsumer consumer = Program.pushConsumer(group + "-" + name, null);
        consumer.setInstanceName(name + "-" + instance);
        consumer.setConsumeThreadMin(2);
        consumer.setConsumeThreadMax(2);
        return consumer;
    }

    private void record(DefaultMQPushConsumer consumer, Reader reader) throws Exception {
        consumer.registerMessageListener(Listeners.concurrent(reader::add));
        consumer.start();
    }

    private void push(String name, Reader reader, MessageSelector selector) throws Exception {
        DefaultMQPushConsumer consumer = consumer(name, "0");
        consumer.subscribe(topic, selector);
        record(consumer, reader);
    }

    private void broadcast(int member) throws Exception {
        DefaultMQPushConsumer consumer = consumer("broadcast", Integer.toString(member));
        PushCases.setBroadcasting(consumer);
        consumer.subscribe(topic, "*");
        record(consumer, new Reader("broadcast-" + member, one -> true));
    }

    private void orderly(Reader reader, int member) throws Exception {
        DefaultMQPushConsumer consumer = consumer("orderly", Integer.toString(member));
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener(Listeners.orderly(reader::add));
        consumer.start();
    }

    private void pull(Reader reader) throws Exception {
        DefaultLitePullConsumer consumer = new DefaultLitePullConsumer(group + "-pull");
        Program.direct(consumer);
        consumer.setInstanceName("pull");
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        consumer.start();
        Program.startDaemon("poll", () -> {
            while (true) {
                consumer.poll(1_000).forEach(reader::add);
            }
        });
    }

    private void reply(DefaultMQProducer producer) throws Exception {
        DefaultMQPushConsumer consumer = consumer("repliers", "0");
        consumer.subscribe(requests, "*");
        consumer.registerMessageListener(Listeners.concurrent(message -> {
            try {
                producer.send(MessageUtil.createReplyMessage(message, ("re: " + Inbox.body(message)).getBytes()), ANSWER_MS);
            } catch (Exception e) {
                // Whoever asked waits no longer than it takes to ask again.
                Program.print("no reply to " + Inbox.body(message) + ": " + e);
            }
        }));
        consumer.start();
        // A request expires if the replier finds its queues only at the next rebalance.
        GroupCases.awaitQueues(consumer, requests, 2);
    }

    private void ask(DefaultMQProducer producer) {
        while (!stopAsking) {
            String request = "request " + asked.incrementAndGet();
            try {
                producer.request(World.message(requests, "t", request), new RequestCallback() {
                    @Override
                    public void onSuccess(Message reply) {
                        // Called once for the send, mostly without a reply, and once for the reply.
                        if (reply == null) {
                            return;
                        }
                        if (new String(reply.getBody()).equals("re: " + request)) {
                            answered.add(request);
                            lastAnswerMs.set(System.currentTimeMillis());
                        } else {
                            wrong.add(new String(reply.getBody()) + " to " + request);
                        }
                    }

                    @Override
                    public void onException(Throwable e) {
                        // Counted by what is answered.
                    }
                }, ANSWER_MS);
                Thread.sleep(ASK_EVERY_MS);
            } catch (InterruptedException e) {
                return;
            } catch (Exception e) {
                Program.print("not asked: " + e);
            }
        }
    }

    private void judge(boolean isAnswered) {
        Verdict verdict = new Verdict();
        readers.forEach(reader -> reader.judge(verdict));
        verdict.messages("requests", answered.size());
        wrong.forEach(what -> verdict.fault("wrong", "requests", what));
        if (!isAnswered) {
            verdict.fault("missing", "requests", "any answer to one after the last message");
        }
        verdict.end("failed=" + failed + " failed_by_key=" + failedByKey
            + " repeated=" + readers.stream().mapToInt(reader -> reader.repeated).sum()
            + " silent_ms=" + readers.stream().mapToLong(reader -> reader.silentMs).max().orElse(0)
            + " asked=" + asked + " answered=" + answered.size());
    }
}
