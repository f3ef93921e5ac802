package flotilla.kafka;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Properties;
import java.util.Random;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLongArray;
import java.util.concurrent.atomic.LongAdder;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The closed loop of `flotilla bench send`, with Kafka's producer. It stays running between runs, so that its JVM is warm.
 *
 * <p>Properties: `servers`, and the servers' `pids`. It creates the topics `cached` and `fsynced`, and prints `ready`. Each
 * input line `TOPIC PRODUCERS WINDOW SECONDS` is one run, which prints `result` and a JSON object.
 */
public final class Load {
    private static final int REPLICAS = 3;
    private static final int PARTITIONS = 8;
    private static final int BODY_BYTES = 128;
    /** The latency histogram covers 10 s in buckets of 10 microseconds. */
    private static final int BUCKET_NANOS = 10_000;
    private static final int BUCKETS = 1_000_000;

    private final byte[] body = new byte[BODY_BYTES];
    private final List<KafkaProducer<byte[], byte[]>> producers = new ArrayList<>();
    private final LongAdder acknowledged = new LongAdder();
    private final LongAdder failed = new LongAdder();
    private volatile AtomicLongArray latencies = new AtomicLongArray(0);

    public static void main(String[] arguments) {
        try {
            createTopics();
            Load load = new Load();
            new Random().nextBytes(load.body);
            System.out.println("ready");
            BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] words = line.split(" ");
                load.run(words[0], Integer.parseInt(words[1]), Integer.parseInt(words[2]), Double.parseDouble(words[3]));
            }
            System.exit(0);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    private static Properties settings() {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", System.getProperty("servers"));
        return settings;
    }

    private static void createTopics() throws Exception {
        Properties settings = settings();
        // The servers are still starting.
        settings.put("default.api.timeout.ms", "180000");
        try (Admin admin = Admin.create(settings)) {
            while (admin.describeCluster().nodes().get().size() < REPLICAS) {
                Thread.sleep(200);
            }
            NewTopic cached = new NewTopic("cached", PARTITIONS, (short) REPLICAS)
                .configs(Map.of("min.insync.replicas", "2"));
            NewTopic fsynced = new NewTopic("fsynced", PARTITIONS, (short) REPLICAS)
                .configs(Map.of("min.insync.replicas", "2", "flush.messages", "1"));
            admin.createTopics(List.of(cached, fsynced)).all().get();
        }
    }

    private static KafkaProducer<byte[], byte[]> producer() {
        Properties settings = settings();
        settings.put("acks", "all");
        // In a closed loop, the default of 5 ms would only add to each round trip. Waiting records still form batches.
        settings.put("linger.ms", "0");
        return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
    }

    private static long serverNanos() {
        long nanos = 0;
        for (String pid : System.getProperty("pids").split(",")) {
            ProcessHandle server = ProcessHandle.of(Long.parseLong(pid)).orElseThrow();
            nanos += server.info().totalCpuDuration().orElseThrow().toNanos();
        }
        return nanos;
    }

    private void run(String topic, int count, int window, double seconds) throws InterruptedException {
        while (producers.size() < count) {
            producers.add(producer());
        }
        acknowledged.reset();
        failed.reset();
        latencies = new AtomicLongArray(BUCKETS);
        long cpuBefore = serverNanos();
        long begin = System.nanoTime();
        long end = begin + (long) (seconds * 1e9);
        List<Thread> threads = new ArrayList<>();
        for (KafkaProducer<byte[], byte[]> producer : producers.subList(0, count)) {
            Thread thread = new Thread(() -> send(producer, topic, window, end));
            thread.start();
            threads.add(thread);
        }
        for (Thread thread : threads) {
            thread.join();
        }
        double elapsed = (System.nanoTime() - begin) / 1e9;
        long messages = acknowledged.sum();
        double cpuMicros = (serverNanos() - cpuBefore) / 1e3 / Math.max(1, messages);
        System.out.println(String.format(
            Locale.ROOT,
            "result {\"messages\":%d,\"errors\":%d,\"messages_per_second\":%f,\"cpu_us\":%f,\"p50_ms\":%f}",
            messages, failed.sum(), messages / elapsed, cpuMicros, medianMillis(messages)));
    }

    /** Keeps `window` records in flight until `end`, then waits for the last of them. */
    private void send(KafkaProducer<byte[], byte[]> producer, String topic, int window, long end) {
        Semaphore slots = new Semaphore(window);
        while (System.nanoTime() - end < 0) {
            slots.acquireUninterruptibly();
            long sent = System.nanoTime();
            producer.send(new ProducerRecord<byte[], byte[]>(topic, body), (metadata, error) -> {
                if (error == null) {
                    latencies.incrementAndGet((int) Math.min(BUCKETS - 1, (System.nanoTime() - sent) / BUCKET_NANOS));
                    acknowledged.increment();
                } else {
                    failed.increment();
                }
                slots.release();
            });
        }
        slots.acquireUninterruptibly(window);
    }

    private double medianMillis(long messages) {
        int bucket = 0;
        long seen = latencies.get(0);
        while (2 * seen < messages && bucket < BUCKETS - 1) {
            bucket++;
            seen += latencies.get(bucket);
        }
        return (bucket + 0.5) * BUCKET_NANOS / 1e6;
    }
}
