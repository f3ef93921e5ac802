package flotilla.differential;

import java.io.IOException;
import java.io.OutputStream;
import java.lang.management.ManagementFactory;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.Consumer;

/** Runs a member in its own process, so that it can be killed. There, a listener that hangs never returns. */
public final class MemberProcess {
    private static final String DELIVERY = "delivery\t";

    private MemberProcess() {
    }

    /** Starts the process, and reports its deliveries without their fields. Closing the result kills the process. */
    static AutoCloseable start(Member member, Consumer<Delivery> report) throws IOException {
        Group group = member.group();
        List<String> command = new ArrayList<>(List.of(Path.of(System.getProperty("java.home"), "bin", "java").toString()));
        command.addAll(ManagementFactory.getRuntimeMXBean().getInputArguments());
        command.addAll(List.of("-cp", System.getProperty("java.class.path"), MemberProcess.class.getName(), member.endpoints().name(),
            group.name(), group.kind().name(), "" + group.members(), "" + group.retries(), "" + member.number()));
        member.subscriptions().forEach((topic, filter) -> command.addAll(List.of(topic, filter.name())));
        Process process = new ProcessBuilder(command).redirectError(ProcessBuilder.Redirect.INHERIT).start();
        Thread reader = new Thread(() -> process.inputReader().lines().filter(line -> line.startsWith(DELIVERY)).forEach(line -> {
            String[] words = line.split("\t");
            report.accept(new Delivery(words[1], words[2], Integer.parseInt(words[3]), System.currentTimeMillis(), Map.of()));
        }));
        reader.start();
        return () -> {
            // Process.destroyForcibly would also close the output, with the last deliveries still in it.
            process.toHandle().destroyForcibly();
            process.waitFor();
            reader.join();
        };
    }

    public static void main(String[] arguments) throws IOException {
        Group group = new Group(arguments[1], Group.Kind.valueOf(arguments[2]), Integer.parseInt(arguments[3]),
            Integer.parseInt(arguments[4]));
        Map<String, Filter> subscriptions = new TreeMap<>();
        for (int index = 6; index < arguments.length; index += 2) {
            subscriptions.put(arguments[index], Filter.valueOf(arguments[index + 1]));
        }
        try {
            new Member(Endpoints.of(arguments[0]), group, Integer.parseInt(arguments[5]), subscriptions).start(delivery -> {
                System.out.println(DELIVERY + delivery.body() + "\t" + delivery.id() + "\t" + delivery.attempt());
                if (delivery.fate() == Sample.Fate.HANGS) {
                    Waits.sleep(Duration.ofDays(1));
                }
                return delivery.succeeds();
            });
            // The input ends if the parent process dies.
            System.in.transferTo(OutputStream.nullOutputStream());
        } catch (Exception error) {
            error.printStackTrace();
        }
        Runtime.getRuntime().halt(1);
    }
}
