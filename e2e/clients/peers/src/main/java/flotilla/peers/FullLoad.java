package flotilla.peers;

import java.nio.ByteBuffer;
import java.util.Locale;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.LongAdder;
import java.util.concurrent.locks.LockSupport;

/**
 * Sends as fast as the servers acknowledge, while one consumer receives. Only the second half of a run is measured, when
 * the JVMs have compiled their code and any backlog has built up.
 */
final class FullLoad {
    private static final int BODY_BYTES = 1024;
    private static final int IN_FLIGHT_MAX = 16 * 1024;
    /** A consumer that falls behind has latencies of minutes. */
    private static final int BUCKET_NANOS = 1_000_000;
    private static final long DRAIN_NANOS_MAX = TimeUnit.SECONDS.toNanos(10);

    private final Semaphore window = new Semaphore(IN_FLIGHT_MAX);
    private final LongAdder acknowledged = new LongAdder();
    private final LongAdder received = new LongAdder();
    private final long listenerNanos;
    private volatile Measurement measurement = new Measurement(BUCKET_NANOS);

    /** The consumer's listener takes `listenerMillis` for each message. */
    FullLoad(int listenerMillis) {
        listenerNanos = TimeUnit.MILLISECONDS.toNanos(listenerMillis);
    }

    void received(byte[] body) {
        long end = System.nanoTime() + listenerNanos;
        for (long left = listenerNanos; left > 0; left = end - System.nanoTime()) {
            LockSupport.parkNanos(left);
        }
        received.increment();
        measurement.complete(ByteBuffer.wrap(body).getLong());
    }

    /** Returns the consumer's result, the rate of acknowledged sends, and the consumer's rate without them. */
    String run(Clients clients, double seconds) throws Exception {
        send(clients, seconds / 2);
        long earlierErrors = measurement.errors();
        measurement = new Measurement(BUCKET_NANOS);
        long before = acknowledged.sum();
        send(clients, seconds / 2);
        double rate = (acknowledged.sum() - before) / (seconds / 2);
        String consumed = measurement.result(0, earlierErrors);
        return String.format(
            Locale.ROOT, "{\"sent_per_second\":%f,\"consumed\":%s,\"drained_per_second\":%s}", rate, consumed, drain());
    }

    /** Returns the rate at which the consumer reads its backlog, or null if that takes under a second. */
    private Double drain() throws InterruptedException {
        long begin = System.nanoTime();
        long before = received.sum();
        // At the end, most queues are empty and the rate falls.
        long goal = before + (acknowledged.sum() - before) * 4 / 5;
        while (received.sum() < goal && System.nanoTime() - begin < DRAIN_NANOS_MAX) {
            Thread.sleep(10);
        }
        double seconds = (System.nanoTime() - begin) / 1e9;
        return seconds < 1 ? null : (received.sum() - before) / seconds;
    }

    private void send(Clients clients, double seconds) throws Exception {
        long end = System.nanoTime() + (long) (seconds * 1e9);
        while (end - System.nanoTime() > 0 && window.tryAcquire(end - System.nanoTime(), TimeUnit.NANOSECONDS)) {
            clients.send(body(), isStored -> {
                if (isStored) {
                    acknowledged.increment();
                } else {
                    measurement.fail();
                }
                window.release();
            });
        }
    }

    /** Returns the time, followed by random bytes up to half of the body, and zeros. */
    private static byte[] body() {
        ByteBuffer body = ByteBuffer.allocate(BODY_BYTES).putLong(System.nanoTime());
        while (body.position() < BODY_BYTES / 2) {
            body.putLong(ThreadLocalRandom.current().nextLong());
        }
        return body.array();
    }
}
