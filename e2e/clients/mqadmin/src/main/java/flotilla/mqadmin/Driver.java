package flotilla.mqadmin;

import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.Collectors;
import org.apache.commons.cli.CommandLine;
import org.apache.commons.cli.DefaultParser;
import org.apache.commons.cli.Options;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.tools.command.MQAdminStartup;
import org.apache.rocketmq.tools.command.SubCommand;

/**
 * Runs commands of mqadmin one after the other in one process. A line of input is a command: seconds it may take, its name
 * and its arguments, separated by tabs. What it printed follows a line "BEGIN", then comes a line "END" with how it ended:
 * "done", "failed" or "running".
 */
public final class Driver {
    private static final PrintStream OUT = System.out;

    /** MQAdminStartup keeps its commands to itself and its heirs. */
    private static final class Commands extends MQAdminStartup {
        static List<SubCommand> all() {
            MQAdminStartup.initCommand();
            return SUB_COMMANDS;
        }
    }

    public static void main(String[] args) {
        int status = 0;
        try {
            serve();
        } catch (Throwable thrown) {
            thrown.printStackTrace();
            status = 1;
        }
        // Clients and some commands leave threads behind.
        System.exit(status);
    }

    private static void serve() throws Exception {
        System.setProperty(MixAll.NAMESRV_ADDR_PROPERTY, System.getProperty("namesrv"));
        List<SubCommand> commands = Commands.all();
        try (Scene scene = new Scene(System.getProperty("namesrv"), System.getProperty("cluster"))) {
            OUT.println("SCENE " + scene.describe());
            OUT.println("COMMANDS " + commands.stream().map(SubCommand::commandName).collect(Collectors.joining(" ")));
            OUT.flush();
            BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                String[] words = line.split("\t", -1);
                run(commands, Integer.parseInt(words[0]), Arrays.asList(words).subList(1, words.length));
            }
        }
    }

    private static void run(List<SubCommand> commands, int seconds, List<String> words) throws Exception {
        ByteArrayOutputStream printed = new ByteArrayOutputStream();
        PrintStream captured = new PrintStream(printed, true, StandardCharsets.UTF_8);
        PrintStream errors = System.err;
        System.setOut(captured);
        System.setErr(captured);
        AtomicReference<Throwable> failure = new AtomicReference<>();
        Thread thread = new Thread(() -> {
            try {
                execute(commands, words);
            } catch (Throwable thrown) {
                failure.set(thrown);
            }
        });
        thread.setDaemon(true);
        thread.start();
        thread.join(seconds * 1000L);
        boolean running = thread.isAlive();
        if (running) {
            thread.interrupt();
        }
        if (failure.get() != null) {
            failure.get().printStackTrace(captured);
        }
        System.setOut(OUT);
        System.setErr(errors);
        captured.flush();
        OUT.println("BEGIN");
        OUT.print(printed.toString(StandardCharsets.UTF_8));
        OUT.println();
        OUT.println("END " + (running ? "running" : failure.get() != null ? "failed" : "done"));
        OUT.flush();
    }

    private static void execute(List<SubCommand> commands, List<String> words) throws Exception {
        SubCommand wanted = null;
        for (SubCommand command : commands) {
            if (command.commandName().equals(words.get(0))) {
                // As in a process of its own: some keep a client that they shut down.
                wanted = command.getClass().getDeclaredConstructor().newInstance();
            }
        }
        if (wanted == null) {
            throw new IllegalArgumentException("no command " + words.get(0));
        }
        Options options = new Options().addOption("n", "namesrvAddr", true, "name servers");
        wanted.buildCommandlineOptions(options);
        List<String> rest = words.subList(1, words.size());
        CommandLine line = new DefaultParser().parse(options, rest.toArray(new String[0]));
        wanted.execute(line, options, null);
    }

    private Driver() {
    }
}
