package flotilla.peers;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.function.Consumer;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Kafka's producer and consumer. A topic's name selects the configuration: `fsynced`, `cached`, `compressed` or `batched`. */
final class KafkaClients implements Clients {
    private static final short REPLICAS = 3;
    private static final int PARTITIONS = 8;
    private static final int BATCHED_PARTITIONS = 18;
    /** Marks the topics that are consumed. The others hold the backlog of the closed loops. */
    private static final String CONSUMED = "-consumed";

    private final String topic;
    private final KafkaProducer<byte[], byte[]> producer;
    private final AutoCloseable consumer;

    /** There is no consumer if `receiver` is null. */
    KafkaClients(String configuration, Consumer<byte[]> receiver) {
        topic = receiver == null ? configuration : configuration + CONSUMED;
        producer = producer(configuration);
        consumer = receiver == null ? () -> {} : consume(receiver);
    }

    private AutoCloseable consume(Consumer<byte[]> receiver) {
        Properties settings = settings();
        settings.put("group.id", topic);
        settings.put("auto.offset.reset", "earliest");
        KafkaConsumer<byte[], byte[]> polled = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        polled.subscribe(List.of(topic));
        Thread poller = new Thread(() -> {
            try (polled) {
                while (true) {
                    polled.poll(Duration.ofSeconds(1)).forEach(record -> receiver.accept(record.value()));
                }
            } catch (WakeupException stopped) {
                // From close().
            }
        });
        poller.start();
        return () -> {
            polled.wakeup();
            poller.join();
        };
    }

    private static Properties settings() {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", System.getProperty("servers"));
        return settings;
    }

    static void createTopics() throws Exception {
        Properties settings = settings();
        // The servers are still starting.
        settings.put("default.api.timeout.ms", "180000");
        try (Admin admin = Admin.create(settings)) {
            while (admin.describeCluster().nodes().get().size() < REPLICAS) {
                Thread.sleep(200);
            }
            Map<String, String> cached = Map.of("min.insync.replicas", "2");
            Map<String, String> fsynced = Map.of("min.insync.replicas", "2", "flush.messages", "1");
            List<NewTopic> topics = new ArrayList<>();
            Map.of("fsynced", fsynced, "cached", cached, "compressed", cached).forEach((name, configs) -> {
                topics.add(new NewTopic(name, PARTITIONS, REPLICAS).configs(configs));
                topics.add(new NewTopic(name + CONSUMED, PARTITIONS, REPLICAS).configs(configs));
            });
            topics.add(new NewTopic(BATCHED + CONSUMED, BATCHED_PARTITIONS, REPLICAS).configs(cached));
            admin.createTopics(topics).all().get();
        }
    }

    static boolean isCompressed(String configuration) {
        return configuration.equals("compressed");
    }

    static KafkaProducer<byte[], byte[]> producer(String configuration) {
        Properties settings = settings();
        settings.put("acks", "all");
        if (isCompressed(configuration)) {
            // Compression works on batches, so this producer waits as long as by default.
            settings.put("compression.type", "lz4");
            settings.put("linger.ms", "5");
        } else if (configuration.equals(BATCHED)) {
            // The default holds only 15 messages of the full load.
            settings.put("batch.size", String.valueOf(1 << 20));
        } else {
            // The default would add to every latency. Waiting records still form batches.
            settings.put("linger.ms", "0");
        }
        return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
    }

    @Override
    public void send(byte[] body, Consumer<Boolean> onResult) {
        producer.send(new ProducerRecord<>(topic, body), (metadata, error) -> onResult.accept(error == null));
    }

    @Override
    public void close() throws Exception {
        producer.close();
        consumer.close();
    }
}
