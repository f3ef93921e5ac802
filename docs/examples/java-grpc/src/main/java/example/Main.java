package example;

/** Runs one example after the other. */
public final class Main {
    public static void main(String[] args) {
        // Exits explicitly, because the threads of the running consumers would keep the JVM alive.
        try {
            Plain.run();
            Ordered.run();
            Delayed.run();
            Transactional.run();
            Retries.run();
            Poison.run();
            System.out.println("Closing the consumers, which takes up to 20 s.");
            System.exit(0);
        } catch (Exception e) {
            System.err.println("The example failed. Is a cluster running at " + Clients.ADDRESS + "?");
            e.printStackTrace();
            System.exit(1);
        }
    }
}
