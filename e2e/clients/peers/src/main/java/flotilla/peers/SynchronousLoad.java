package flotilla.peers;

import java.util.concurrent.Semaphore;
import java.util.function.Supplier;

/** Keeps one send in flight for each of several callers of one producer. */
final class SynchronousLoad {
    /** Unmeasured load, in which the producer connects. */
    private static final double SETTLE_SECONDS = 0.5;

    private SynchronousLoad() {}

    static String run(Clients clients, int callers, Supplier<byte[]> orders, double seconds) throws Exception {
        Measurement settling = send(clients, callers, orders, SETTLE_SECONDS);
        return send(clients, callers, orders, seconds).result(settling.messages(), settling.errors());
    }

    private static Measurement send(Clients clients, int callers, Supplier<byte[]> orders, double seconds) throws Exception {
        Measurement measurement = new Measurement();
        Semaphore idle = new Semaphore(callers);
        long end = System.nanoTime() + (long) (seconds * 1e9);
        while (end - System.nanoTime() > 0) {
            idle.acquire();
            long start = System.nanoTime();
            clients.send(orders.get(), isStored -> {
                if (isStored) {
                    measurement.complete(start);
                } else {
                    measurement.fail();
                }
                idle.release();
            });
        }
        idle.acquire(callers);
        return measurement;
    }
}
