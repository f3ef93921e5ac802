package flotilla.differential;

import java.time.Duration;
import java.util.concurrent.Callable;

final class Waits {
    /** The slowest thing that a scenario waits for: Apache's proxy keeps renewing a killed consumer's messages for 2 minutes. */
    static final Duration HANG = Duration.ofMinutes(5);
    private static final Duration POLL_INTERVAL = Duration.ofMillis(500);

    private Waits() {
    }

    /** Returns whether the condition became true in time. */
    static boolean until(Duration timeout, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + timeout.toNanos();
        while (!condition.call()) {
            if (System.nanoTime() > deadline) {
                return false;
            }
            sleep(POLL_INTERVAL);
        }
        return true;
    }

    static void require(String what, Callable<Boolean> condition) throws Exception {
        if (!until(HANG, condition)) {
            throw new IllegalStateException("timed out waiting until " + what);
        }
    }

    static void sleep(Duration duration) {
        try {
            Thread.sleep(duration.toMillis());
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }
}
