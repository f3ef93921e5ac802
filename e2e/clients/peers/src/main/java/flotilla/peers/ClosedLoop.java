package flotilla.peers;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.function.Supplier;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;

/** The closed loop of `flotilla bench send`, with one Kafka producer per connection. */
final class ClosedLoop {
    /** By whether they compress. */
    private final Map<Boolean, List<KafkaProducer<byte[], byte[]>>> pools = new HashMap<>();

    String run(String topic, double seconds, int count, int window, Supplier<byte[]> bodies) throws InterruptedException {
        var producers = pools.computeIfAbsent(KafkaClients.isCompressed(topic), key -> new ArrayList<>());
        while (producers.size() < count) {
            producers.add(KafkaClients.producer(topic));
        }
        Measurement measurement = new Measurement();
        long end = System.nanoTime() + (long) (seconds * 1e9);
        List<Thread> threads = new ArrayList<>();
        for (KafkaProducer<byte[], byte[]> producer : producers.subList(0, count)) {
            Thread thread = new Thread(() -> {
                Semaphore slots = new Semaphore(window);
                while (System.nanoTime() - end < 0) {
                    slots.acquireUninterruptibly();
                    send(producer, new ProducerRecord<>(topic, bodies.get()), measurement, slots);
                }
                slots.acquireUninterruptibly(window);
            });
            thread.start();
            threads.add(thread);
        }
        for (Thread thread : threads) {
            thread.join();
        }
        return measurement.result(0, 0);
    }

    private static void send(
        KafkaProducer<byte[], byte[]> producer, ProducerRecord<byte[], byte[]> record, Measurement measurement, Semaphore slots) {
        long sent = System.nanoTime();
        producer.send(record, (metadata, error) -> {
            if (error == null) {
                measurement.complete(sent);
            } else {
                measurement.fail();
            }
            slots.release();
        });
    }
}
