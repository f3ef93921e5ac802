package flotilla.peers;

import java.nio.ByteBuffer;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Supplier;

/**
 * Sends orders at random times, as independent users would. Latency runs from the time a message was due until the
 * consumer has it.
 */
final class PacedLoad {
    /** Unmeasured load, which ends only when the consumer has joined its group and caught up. */
    private static final double SETTLE_SECONDS = 1.0;
    private static final long DELIVERY_NANOS_MAX = TimeUnit.SECONDS.toNanos(120);

    private final int rate;
    private final Supplier<byte[]> orders;
    /** The due times of the messages on their way, by body. A time within the message would add to its size. */
    private final Map<ByteBuffer, Long> pending = new ConcurrentHashMap<>();
    private volatile Measurement measurement;
    private volatile Measurement acknowledgements;

    PacedLoad(int rate, Supplier<byte[]> orders) {
        this.rate = rate;
        this.orders = orders;
    }

    void received(byte[] body) {
        // The count must be final once nothing is pending.
        pending.computeIfPresent(ByteBuffer.wrap(body), (key, due) -> {
            measurement.complete(due);
            return null;
        });
    }

    String run(Clients clients, double seconds) throws Exception {
        Measurement settling = send(clients, SETTLE_SECONDS);
        String fields = send(clients, seconds).fields(settling.messages(), settling.errors());
        return String.format(Locale.ROOT, "{%s,\"acknowledged_p50_ms\":%f}", fields, acknowledgements.quantileMillis(0.5));
    }

    /** Sends for `seconds`, and waits until every message has arrived or failed. */
    private Measurement send(Clients clients, double seconds) throws Exception {
        acknowledgements = new Measurement();
        measurement = new Measurement();
        long begin = System.nanoTime();
        for (double at = gap(); at < seconds; at += gap()) {
            long due = begin + (long) (at * 1e9);
            for (long left = due - System.nanoTime(); left > 0; left = due - System.nanoTime()) {
                LockSupport.parkNanos(left);
            }
            byte[] body = orders.get();
            ByteBuffer key = ByteBuffer.wrap(body);
            if (pending.put(key, due) != null) {
                throw new IllegalStateException("the consumer is behind by all orders of the file");
            }
            clients.send(body, isStored -> {
                if (isStored) {
                    acknowledgements.complete(due);
                } else {
                    measurement.fail();
                    pending.remove(key);
                }
            });
        }
        long end = System.nanoTime();
        while (!pending.isEmpty()) {
            if (System.nanoTime() - end > DELIVERY_NANOS_MAX) {
                throw new IllegalStateException(pending.size() + " messages did not arrive");
            }
            Thread.sleep(1);
        }
        return measurement;
    }

    /** Returns the seconds between two messages of a Poisson process. */
    private double gap() {
        return ThreadLocalRandom.current().nextExponential() / rate;
    }
}
