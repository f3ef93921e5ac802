package flotilla.peers;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CountDownLatch;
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
        long end = System.nanoTime() + (long) (seconds * 1e9);
        Run run = new Run(topic, bodies, end, new Measurement(), new CountDownLatch(count * window));
        for (int slot = 0; slot < window; slot++) {
            producers.subList(0, count).forEach(run::send);
        }
        run.slots().await();
        return run.measurement().result(0, 0);
    }

    private record Run(String topic, Supplier<byte[]> bodies, long end, Measurement measurement, CountDownLatch slots) {
        /**
         * Keeps one message in flight until the end of the run, or until a send fails. The callback sends the next one, so
         * the messages of one response form the next batch. From another thread they would race with the producer's
         * sender, which would then send small batches at several times the cost.
         */
        void send(KafkaProducer<byte[], byte[]> producer) {
            long sent = System.nanoTime();
            if (sent - end >= 0) {
                slots.countDown();
                return;
            }
            producer.send(new ProducerRecord<>(topic, bodies.get()), (metadata, error) -> {
                if (error == null) {
                    measurement.complete(sent);
                    send(producer);
                } else {
                    measurement.fail();
                    slots.countDown();
                }
            });
        }
    }
}
