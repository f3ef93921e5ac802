package flotilla.peers;

import java.util.Locale;
import java.util.concurrent.atomic.AtomicLongArray;
import java.util.concurrent.atomic.LongAdder;

/** The latencies of messages, and the servers' CPU time, since it was created. */
final class Measurement {
    private static final int BUCKETS = 1_000_000;

    private final int bucketNanos;
    private final AtomicLongArray latencies = new AtomicLongArray(BUCKETS);
    private final LongAdder completed = new LongAdder();
    private final LongAdder failed = new LongAdder();
    private final long cpuBefore = serverNanos();
    private final long begin = System.nanoTime();

    /** Its latency histogram covers 10 s in buckets of 10 microseconds. */
    Measurement() {
        this(10_000);
    }

    Measurement(int bucketNanos) {
        this.bucketNanos = bucketNanos;
    }

    private static long serverNanos() {
        long nanos = 0;
        for (String pid : System.getProperty("pids").split(",")) {
            ProcessHandle server = ProcessHandle.of(Long.parseLong(pid)).orElseThrow();
            nanos += server.info().totalCpuDuration().orElseThrow().toNanos();
        }
        return nanos;
    }

    /** Counts a message whose latency runs from `start` until now. */
    void complete(long start) {
        latencies.incrementAndGet((int) Math.min(BUCKETS - 1, (System.nanoTime() - start) / bucketNanos));
        completed.increment();
    }

    void fail() {
        failed.increment();
    }

    long messages() {
        return completed.sum();
    }

    long errors() {
        return failed.sum();
    }

    /** Returns the result in JSON. Its counts include the unmeasured messages of the same run. */
    String result(long earlierMessages, long earlierErrors) {
        return "{" + fields(earlierMessages, earlierErrors) + "}";
    }

    /** Returns the fields of {@link #result}. */
    String fields(long earlierMessages, long earlierErrors) {
        double seconds = (System.nanoTime() - begin) / 1e9;
        long messages = messages();
        double cpuMicros = (serverNanos() - cpuBefore) / 1e3 / Math.max(1, messages);
        return String.format(
            Locale.ROOT,
            "\"messages\":%d,\"errors\":%d,\"messages_per_second\":%f,\"cpu_us\":%f,\"p50_ms\":%f,\"p99_ms\":%f",
            earlierMessages + messages, earlierErrors + errors(), messages / seconds, cpuMicros,
            quantileMillis(0.5), quantileMillis(0.99));
    }

    double quantileMillis(double share) {
        double rank = share * messages();
        int bucket = 0;
        long seen = latencies.get(0);
        while (seen < rank && bucket < BUCKETS - 1) {
            bucket++;
            seen += latencies.get(bucket);
        }
        return (bucket + 0.5) * bucketNanos / 1e6;
    }
}
