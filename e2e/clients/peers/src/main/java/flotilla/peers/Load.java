package flotilla.peers;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;
import java.util.function.Supplier;

/**
 * The load generator of `make bench-peers`. It stays running between runs, so that its JVM is warm.
 *
 * <p>Properties: `client` (`kafka` or `rocketmq`), the `servers` to connect to, their `pids`, and a file of `orders`, one
 * per line. RocketMQ's clients also take a `user` and a `password`. It prints `ready`. Each input line is then one run,
 * which prints `result` and a JSON object:
 *
 * <ul>
 *   <li>`closed TOPIC SECONDS PRODUCERS WINDOW BODY`, for Kafka only. BODY is `random` or `json`.
 *   <li>`paced TOPIC SECONDS RATE`
 *   <li>`synchronous TOPIC SECONDS PRODUCERS`, without a consumer.
 *   <li>`full TOPIC SECONDS LISTENER_MS [GRPC_ENDPOINT]`, which must be the last run, because its clients keep running.
 * </ul>
 */
public final class Load {
    private static final int RANDOM_BYTES = 128;

    private Load() {}

    public static void main(String[] arguments) {
        try {
            boolean isKafka = System.getProperty("client").equals("kafka");
            if (isKafka) {
                KafkaClients.createTopics();
            }
            Supplier<byte[]> orders = orders();
            ClosedLoop closedLoop = new ClosedLoop();
            System.out.println("ready");
            BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] words = line.split(" ");
                String topic = words[1];
                double seconds = Double.parseDouble(words[2]);
                String result;
                if (words[0].equals("closed")) {
                    Supplier<byte[]> bodies = words[5].equals("json") ? orders : Load::randomBytes;
                    result = closedLoop.run(topic, seconds, Integer.parseInt(words[3]), Integer.parseInt(words[4]), bodies);
                } else if (words[0].equals("full")) {
                    FullLoad load = new FullLoad(Integer.parseInt(words[3]));
                    result = load.run(connect(isKafka, topic, load::received, words.length > 4 ? words[4] : null), seconds);
                } else if (words[0].equals("synchronous")) {
                    try (Clients clients = connect(isKafka, topic, null, null)) {
                        result = SynchronousLoad.run(clients, Integer.parseInt(words[3]), orders, seconds);
                    }
                } else {
                    PacedLoad load = new PacedLoad(Integer.parseInt(words[3]), orders);
                    try (Clients clients = connect(isKafka, topic, load::received, null)) {
                        result = load.run(clients, seconds);
                    }
                }
                System.out.println("result " + result);
            }
            System.exit(0);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static Clients connect(boolean isKafka, String topic, Consumer<byte[]> receiver, String grpcEndpoint) throws Exception {
        return isKafka ? new KafkaClients(topic, receiver) : new RocketMqClients(topic, receiver, grpcEndpoint);
    }

    private static byte[] randomBytes() {
        byte[] body = new byte[RANDOM_BYTES];
        ThreadLocalRandom.current().nextBytes(body);
        return body;
    }

    /** Returns the orders of the file in turn. */
    private static Supplier<byte[]> orders() throws Exception {
        List<String> lines = Files.readAllLines(Path.of(System.getProperty("orders")));
        byte[][] orders = lines.stream().map(line -> line.getBytes(StandardCharsets.UTF_8)).toArray(byte[][]::new);
        AtomicLong next = new AtomicLong();
        return () -> orders[(int) (next.getAndIncrement() % orders.length)];
    }
}
