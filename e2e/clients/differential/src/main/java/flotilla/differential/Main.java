package flotilla.differential;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;

/**
 * Plays generated scenarios against Apache RocketMQ and Flotilla, and fails if they differ in a way that is not {@link Listed}.
 *
 * <p>Properties: {@code seeds} (such as {@code 0..8}), {@code parallel}, and the {@link Endpoints} of {@code apache} and
 * {@code flotilla}.
 */
public final class Main {
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();
    /** Only a client that hangs exceeds this. */
    private static final long SCENARIO_MINUTES_MAX = 30;
    /** This many scenarios show every listed difference. */
    private static final int SCENARIOS_FOR_ALL = 100;
    /** The aspects whose values count messages. */
    private static final String COUNTS = "topicStatus messages|consumerProgress.*|resetOffsetByTime";

    private final Side apache = new Side(Endpoints.of("apache"));
    private final Side flotilla = new Side(Endpoints.of("flotilla"));
    private final AtomicLong compared = new AtomicLong();
    /** How often each listed difference was seen. */
    private final Map<Listed, Integer> listed = new TreeMap<>();

    private Main() throws Exception {
    }

    public static void main(String[] arguments) {
        boolean passed = false;
        try {
            passed = new Main().playAll();
        } catch (Exception | Error error) {
            error.printStackTrace();
        }
        // The clients leave threads behind.
        Runtime.getRuntime().halt(passed ? 0 : 1);
    }

    private boolean playAll() throws Exception {
        String[] range = System.getProperty("seeds").split("\\.\\.");
        List<Callable<Boolean>> plays = new ArrayList<>();
        for (long next = Long.parseLong(range[0]); next < Long.parseLong(range[1]); next++) {
            long seed = next;
            plays.add(() -> report(seed));
        }
        boolean passed = true;
        int parallel = Integer.getInteger("parallel");
        long minutes = SCENARIO_MINUTES_MAX * (1 + plays.size() / parallel);
        for (Future<Boolean> play : Executors.newFixedThreadPool(parallel).invokeAll(plays, minutes, TimeUnit.MINUTES)) {
            passed &= play.get();
        }
        for (Listed entry : Listed.values()) {
            if (plays.size() >= SCENARIOS_FOR_ALL && entry.isCompared() && !listed.containsKey(entry)) {
                System.out.println("FAIL " + entry + " is listed, but was not seen");
                passed = false;
            }
        }
        listed.forEach((entry, count) -> System.out.println("intended " + entry + ": " + count));
        System.out.println("figure: J6 scenarios: " + plays.size());
        System.out.println("figure: J6 facts compared: " + compared);
        return passed;
    }

    private boolean report(long seed) {
        Scenario scenario = Generator.generate(seed);
        List<String> failures = new ArrayList<>();
        try {
            play(scenario, failures);
        } catch (Exception error) {
            failures.add("stopped: " + error);
            error.printStackTrace();
        }
        StringBuilder text = new StringBuilder((failures.isEmpty() ? "PASS" : "FAIL") + " seed " + seed + " " + scenario.group().kind());
        failures.forEach(failure -> text.append("\n  ").append(failure));
        System.out.println(failures.isEmpty() ? text : text + "\nscenario " + scenario);
        return failures.isEmpty();
    }

    private void play(Scenario scenario, List<String> failures) throws Exception {
        try (Play onApache = new Play(apache, scenario); Play onFlotilla = new Play(flotilla, scenario)) {
            for (int index = 0; index < scenario.steps().size(); index++) {
                Step step = scenario.steps().get(index);
                List<Future<Facts>> facts = THREADS.invokeAll(List.of(() -> onApache.run(step), () -> onFlotilla.run(step)));
                String where = "step " + index + ": ";
                Facts ofApache = facts.get(0).get();
                Facts ofFlotilla = facts.get(1).get();
                List<Facts.Difference> differences = new ArrayList<>(Facts.compare(ofApache, ofFlotilla));
                if (!differences.isEmpty() && onApache.hasDuplicates()) {
                    differences.removeIf(difference -> difference.aspect().matches(COUNTS));
                }
                // See Listed.LOST_RESET.
                if (index > 0 && scenario.steps().get(index - 1) instanceof Step.Reset && !ofApache.unexpected.isEmpty()) {
                    differences.clear();
                } else {
                    compared.addAndGet(ofApache.size());
                }
                ofFlotilla.unexpected.forEach(fact -> failures.add(where + "on Flotilla, " + fact));
                unlisted(scenario.group(), differences).forEach(failure -> failures.add(where + failure));
                // The later steps would wait in vain too.
                if (!ofFlotilla.unexpected.isEmpty()) {
                    return;
                }
            }
        }
    }

    private synchronized List<String> unlisted(Group group, List<Facts.Difference> differences) {
        List<String> failures = new ArrayList<>();
        for (Facts.Difference difference : differences) {
            Listed.find(group.kind(), difference)
                .ifPresentOrElse(entry -> listed.merge(entry, 1, Integer::sum), () -> failures.add(difference.toString()));
        }
        return failures;
    }
}
