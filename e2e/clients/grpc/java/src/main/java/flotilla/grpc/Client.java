package flotilla.grpc;

import java.io.BufferedReader;
import java.io.Closeable;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientConfigurationBuilder;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.FilterExpressionType;
import org.apache.rocketmq.client.apis.consumer.LitePushConsumer;
import org.apache.rocketmq.client.apis.consumer.LiteSimpleConsumer;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.ProducerBuilder;
import org.apache.rocketmq.client.apis.producer.SendReceipt;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** Does what its input says, a line a task; {@code e2e/src/grpc_clients.rs} has the words. */
public final class Client {
    private static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();

    private final String endpoint;
    private final boolean tls;
    private final List<Closeable> consumers = new CopyOnWriteArrayList<>();
    private final ExecutorService tasks = Executors.newCachedThreadPool();
    private final Set<String> stopped = ConcurrentHashMap.newKeySet();
    private final Map<String, Semaphore> rounds = new ConcurrentHashMap<>();
    private volatile boolean ending;

    private Client(String endpoint, boolean tls) {
        this.endpoint = endpoint;
        this.tls = tls;
    }

    private ClientConfiguration configuration(Task task) {
        ClientConfigurationBuilder builder = ClientConfiguration.newBuilder().setEndpoints(endpoint)
            .enableSsl(tls && !task.words.containsKey("plain"));
        if (task.words.containsKey("user")) {
            String[] user = task.words.get("user").split(":");
            builder.setCredentialProvider(new StaticSessionCredentialsProvider(user[0], user[1]));
        }
        if (task.words.containsKey("namespace")) {
            builder.setNamespace(task.words.get("namespace"));
        }
        if (task.words.containsKey("timeout")) {
            builder.setRequestTimeout(Duration.ofSeconds(task.number("timeout", 0)));
        }
        return builder.build();
    }

    public static void main(String[] arguments) throws Exception {
        Client client = new Client(arguments[0], arguments[1].equals("tls"));
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            Task task = new Task(line);
            client.tasks.submit(() -> client.run(task));
        }
        client.ending = true;
        // Each waits for the answer to what it asked last.
        for (Closeable consumer : client.consumers) {
            client.tasks.submit(() -> {
                consumer.close();
                return null;
            });
        }
        client.tasks.shutdown();
        client.tasks.awaitTermination(1, TimeUnit.MINUTES);
        System.out.println("ended");
        System.exit(0);
    }

    private void run(Task task) {
        try {
            switch (task.verb) {
                case "send" -> send(task);
                case "burst" -> burst(task);
                case "next" -> rounds(task).release();
                case "push" -> push(task);
                case "simple" -> simple(task);
                case "lite" -> lite(task);
                case "lite-simple" -> liteSimple(task);
                case "stop" -> stopped.add(task.name);
                default -> throw new IllegalArgumentException(task.verb);
            }
        } catch (Throwable error) {
            // A failed start says why only in its innermost cause.
            Throwable cause = error;
            while (cause.getCause() != null) {
                cause = cause.getCause();
            }
            task.tell("error " + oneLine(error) + " caused by " + oneLine(cause));
        }
    }

    private ProducerBuilder producerBuilder(Task task) {
        return PROVIDER.newProducerBuilder().setClientConfiguration(configuration(task)).setTopics(task.words.get("topic"));
    }

    private void send(Task task) throws Exception {
        int count = task.number("count", 1);
        String end = task.words.get("end");
        ProducerBuilder builder = producerBuilder(task);
        if (end != null) {
            builder.setTransactionChecker(message -> {
                task.tell("checked " + body(message));
                return "check".equals(end) ? TransactionResolution.COMMIT : TransactionResolution.UNKNOWN;
            });
        }
        try (Producer producer = builder.build()) {
            for (int number = 0; number < count && !ending && !stopped.contains(task.name); number++) {
                String body = task.words.getOrDefault("body", task.name) + "-" + number;
                try {
                    sendOne(task, producer, body, message(task, body, number), end);
                } catch (ClientException | RuntimeException error) {
                    // The client passes on gRPC's own unchecked exception when a node is dead or late.
                    task.tell("refused " + body + " " + oneLine(error));
                }
                Thread.sleep(task.number("pause", 0));
            }
            if (stopped.contains(task.name) || "check".equals(end)) {
                task.tell("stopped");
                while (!ending) {
                    Thread.sleep(100);
                }
                return;
            }
        }
        task.tell("done");
    }

    private Semaphore rounds(Task task) {
        return rounds.computeIfAbsent(task.name, name -> new Semaphore(0));
    }

    /** Sends without retries, which would hide a failed call. */
    private void burst(Task task) throws Exception {
        String topic = task.words.get("topic");
        Message message = PROVIDER.newMessageBuilder().setTopic(topic).setBody(new byte[task.number("bytes", 1)]).build();
        try (Producer producer = producerBuilder(task).setMaxAttempts(1).build()) {
            task.tell("ready");
            for (String count : task.words.get("counts").split(",")) {
                rounds(task).acquire();
                CompletableFuture<?>[] sends = new CompletableFuture<?>[Integer.parseInt(count)];
                for (int number = 0; number < sends.length; number++) {
                    String name = task.name + "-" + number;
                    sends[number] = producer.sendAsync(message).handle((receipt, error) -> {
                        task.tell(error == null ? "sent " + name + " " + receipt.getMessageId()
                            : "refused " + name + " " + oneLine(error));
                        return null;
                    });
                }
                task.tell("started " + count);
                CompletableFuture.allOf(sends).join();
            }
        }
        task.tell("done");
    }

    private static void sendOne(Task task, Producer producer, String body, Message message, String end)
        throws ClientException {
        Transaction transaction = end == null ? null : producer.beginTransaction();
        SendReceipt receipt = end == null ? producer.send(message) : producer.send(message, transaction);
        task.tell("sent " + body + " " + receipt.getMessageId());
        if ("commit".equals(end)) {
            transaction.commit();
        } else if ("rollback".equals(end)) {
            transaction.rollback();
        }
        if (task.words.containsKey("recall")) {
            producer.recallMessage(message.getTopic(), receipt.getRecallHandle());
            task.tell("recalled " + body);
        }
    }

    private static Message message(Task task, String body, int number) {
        MessageBuilder builder = PROVIDER.newMessageBuilder().setTopic(task.words.get("topic"))
            .setBody(body.getBytes(StandardCharsets.UTF_8)).setKeys(body)
            .addProperty("number", Integer.toString(number));
        if (task.words.containsKey("tag")) {
            builder.setTag(task.words.get("tag"));
        }
        if (task.words.containsKey("groups")) {
            builder.setMessageGroup("group-" + number % task.number("groups", 1));
        }
        if (task.words.containsKey("delay")) {
            long due = System.currentTimeMillis() + task.number("delay", 0);
            builder.setDeliveryTimestamp(due);
            if (number == 0) {
                task.tell("due " + due);
            }
        }
        if (task.words.containsKey("urgent")) {
            builder.setPriority(number + 1);
        }
        if (task.words.containsKey("lite")) {
            builder.setLiteTopic(task.words.get("lite"));
        }
        if (task.words.containsKey("sizes")) {
            String[] size = task.words.get("sizes").split(",")[number].split(":");
            String dots = ".".repeat(Integer.parseInt(size[0]) - body.length());
            builder.setBody((body + dots).getBytes(StandardCharsets.UTF_8));
            for (int place = 0; place < Integer.parseInt(size[1]); place++) {
                builder.addProperty("p" + place, "x".repeat(place == 0 ? Integer.parseInt(size[2]) : 1));
            }
        }
        return builder.build();
    }

    private void push(Task task) throws ClientException {
        Map<String, Integer> failures = new ConcurrentHashMap<>();
        consumers.add(PROVIDER.newPushConsumerBuilder().setClientConfiguration(configuration(task))
            .setConsumerGroup(task.words.get("group"))
            .setSubscriptionExpressions(Map.of(task.words.get("topic"), task.filter()))
            .setMessageListener(message -> {
                task.got(message);
                LockSupport.parkNanos(task.number("work", 0) * 1_000_000L);
                // A consumer that never fails remembers nothing: it may run for hours.
                boolean fails = task.words.containsKey("fail") && body(message).startsWith(task.words.getOrDefault("only", ""))
                    && failures.merge(body(message), 1, Integer::sum) <= task.number("fail", 0);
                return fails ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
            })
            .build());
        task.tell("ready");
    }

    private void lite(Task task) {
        try {
            LitePushConsumer consumer = PROVIDER.newLitePushConsumerBuilder()
                .setClientConfiguration(configuration(task)).setConsumerGroup(task.words.get("group"))
                .bindTopic(task.words.get("topic")).setMessageListener(message -> {
                    task.got(message);
                    return ConsumeResult.SUCCESS;
                }).build();
            consumers.add(consumer);
            for (String name : task.words.get("lite").split(",")) {
                consumer.subscribeLite(name);
            }
            task.tell("ready");
        } catch (ClientException | RuntimeException error) {
            task.tell("refused " + oneLine(error) + " after " + error.getCause());
        }
    }

    private void liteSimple(Task task) throws Exception {
        try (LiteSimpleConsumer consumer = PROVIDER.newLiteSimpleConsumerBuilder()
            .setClientConfiguration(configuration(task)).setConsumerGroup(task.words.get("group"))
            .bindTopic(task.words.get("topic")).setAwaitDuration(Duration.ofSeconds(5)).build()) {
            for (String name : task.words.get("lite").split(",")) {
                consumer.subscribeLite(name);
            }
            task.tell("ready");
            while (!ending) {
                try {
                    for (MessageView message : consumer.receive(16, Duration.ofSeconds(10))) {
                        task.got(message);
                        consumer.ack(message);
                    }
                } catch (ClientException | RuntimeException error) {
                    task.tell("failed " + oneLine(error));
                    Thread.sleep(500);
                }
            }
        }
    }

    private void simple(Task task) throws Exception {
        try (SimpleConsumer consumer = PROVIDER.newSimpleConsumerBuilder().setClientConfiguration(configuration(task))
            .setConsumerGroup(task.words.get("group")).setAwaitDuration(Duration.ofSeconds(5))
            .setSubscriptionExpressions(new HashMap<>(Map.of(task.words.get("topic"), task.filter()))).build()) {
            if (task.words.containsKey("also")) {
                consumer.subscribe(task.words.get("also"), task.filter());
            }
            task.tell("ready");
            while (task.words.containsKey("idle") && !ending && !stopped.contains(task.name)) {
                Thread.sleep(100);
            }
            while (!ending) {
                try {
                    for (MessageView message : consumer.receive(16, Duration.ofSeconds(20))) {
                        task.got(message);
                        if (task.words.containsKey("again") && message.getDeliveryAttempt() == 1) {
                            consumer.changeInvisibleDuration(message, Duration.ofSeconds(task.number("again", 0)));
                        } else {
                            consumer.ack(message);
                        }
                    }
                } catch (ClientException | RuntimeException error) {
                    task.tell("failed " + oneLine(error));
                    Thread.sleep(500);
                }
            }
        }
    }

    private static String body(MessageView message) {
        String body = StandardCharsets.UTF_8.decode(message.getBody()).toString();
        return body.contains(".") ? body.substring(0, body.indexOf('.')) : body;
    }

    private static String oneLine(Throwable error) {
        return error.toString().replaceAll("\\s+", " ");
    }

    /** A line of the input: a verb, and words {@code name=value}. */
    private static final class Task {
        final String verb;
        final String name;
        final Map<String, String> words = new HashMap<>();

        Task(String line) {
            String[] parts = line.split(" ");
            verb = parts[0];
            for (int place = 1; place < parts.length; place++) {
                String[] word = parts[place].split("=", 2);
                words.put(word[0], word[1]);
            }
            name = words.get("as");
        }

        int number(String word, int otherwise) {
            return words.containsKey(word) ? Integer.parseInt(words.get(word)) : otherwise;
        }

        FilterExpression filter() {
            return words.containsKey("sql")
                ? new FilterExpression(words.get("sql"), FilterExpressionType.SQL92)
                : new FilterExpression(words.getOrDefault("tag", "*"));
        }

        void tell(String result) {
            System.out.println(name + " " + result);
        }

        void got(MessageView message) {
            if (words.containsKey("namespace")) {
                tell("topic " + message.getTopic());
            }
            Map<String, String> properties = message.getProperties();
            if (properties.containsKey("p0")) {
                tell("size " + body(message) + " " + message.getBody().remaining() + ":" + (properties.size() - 1) + ":"
                    + properties.get("p0").length());
            }
            tell("got " + body(message) + " " + message.getMessageId() + " " + message.getDeliveryAttempt());
        }
    }
}
