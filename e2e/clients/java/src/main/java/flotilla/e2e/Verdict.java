package flotilla.e2e;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/**
 * What was to come and what went wrong, by kind: a kind of message, or a way to consume it.
 *
 * <p>Prints a line for each fault as it is told, in the end {@code kind NAME messages=N missing=N ...} for each kind, and
 * {@code result missing=N ...} with the sums.
 */
final class Verdict {
    private static final List<String> FAULTS = List.of("missing", "doubled", "early", "unwanted", "disordered", "wrong");

    private final Map<String, Map<String, Integer>> kinds = new LinkedHashMap<>();

    /** Counts messages whose fate is known, so that a kind that nobody sent is seen. */
    void messages(String kind, int number) {
        count(kind, "messages", number);
    }

    /** {@code fault} is one of those above. */
    void fault(String fault, String kind, String what) {
        if (!FAULTS.contains(fault)) {
            throw new IllegalArgumentException(fault);
        }
        Program.print(fault + " " + kind + ": " + what);
        count(kind, fault, 1);
    }

    private void count(String kind, String what, int number) {
        kinds.computeIfAbsent(kind, none -> new LinkedHashMap<>()).merge(what, number, Integer::sum);
    }

    /** {@code further} are figures of the program itself. */
    void end(String further) {
        kinds.forEach((kind, counts) ->
            Program.print("kind " + kind + " messages=" + counts.getOrDefault("messages", 0) + faults(counts)));
        Map<String, Integer> all = new LinkedHashMap<>();
        kinds.values().forEach(counts -> counts.forEach((what, number) -> all.merge(what, number, Integer::sum)));
        Program.print("result" + faults(all) + " " + further);
    }

    private static String faults(Map<String, Integer> counts) {
        StringBuilder text = new StringBuilder();
        FAULTS.forEach(fault -> text.append(' ').append(fault).append('=').append(counts.getOrDefault(fault, 0)));
        return text.toString();
    }
}
