package example;

import java.util.Set;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Records what a consumer has handled, so that an example knows when to end. A real consumer keeps running. */
final class Orders {
    private static final int TIMEOUT_SECONDS = 120;

    // A set, because delivery is at least once: handling a message twice must change nothing.
    private final Set<String> handled = ConcurrentHashMap.newKeySet();

    /** Returns a new id, so that a message left by an earlier run is not taken for one of this run. */
    static String newId() {
        return "order-" + UUID.randomUUID().toString().substring(0, 8);
    }

    void markHandled(String body) {
        handled.add(body);
    }

    void awaitHandled(String body) throws InterruptedException, TimeoutException {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(TIMEOUT_SECONDS);
        while (!handled.contains(body)) {
            if (System.nanoTime() - deadline > 0) {
                throw new TimeoutException(body + " did not arrive within " + TIMEOUT_SECONDS
                        + " s; check the consumer group with `flotilla consumer-group describe`");
            }
            Thread.sleep(50);
        }
    }
}
