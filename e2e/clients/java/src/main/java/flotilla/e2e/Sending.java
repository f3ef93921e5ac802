package flotilla.e2e;

/**
 * How long a program sends: {@code count} messages, for {@code seconds}, or until its input says {@code stop}, whichever
 * comes first. Made when the first message is about to be sent.
 */
final class Sending {
    private final int count = Integer.getInteger("count", Integer.MAX_VALUE);
    private final long endMs = System.currentTimeMillis() + Long.getLong("seconds", Integer.MAX_VALUE) * 1_000;
    private volatile boolean stopped;

    Sending() {
        Program.startDaemon("input", () -> Program.input().forEach(line -> stopped |= line.equals("stop")));
    }

    /** Whether one more is to be sent after so many. */
    boolean goesOn(int sent) {
        return !stopped && sent < count && System.currentTimeMillis() < endMs;
    }
}
