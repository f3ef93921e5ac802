package flotilla.differential;

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.common.constant.PermName;

/** Plays the steps of one scenario against one cluster. */
final class Play implements AutoCloseable {
    /** How long to wait for deliveries that should not come. */
    private static final Duration QUIET = Duration.ofSeconds(3);
    private static final Duration SLOW = Duration.ofMillis(300);

    private final Side side;
    private final Scenario scenario;
    private final Group group;
    private final Sender sender;
    private final Queries queries;
    private final Journal journal;
    private final Map<Sample, Sender.Receipt> receipts = new HashMap<>();
    private final Map<Integer, Long> marksMs = new HashMap<>();
    private final List<AutoCloseable> members = new ArrayList<>();
    /** A listener hangs only once for each message. */
    private final Set<String> hung = ConcurrentHashMap.newKeySet();
    private long deadLettersRead;
    private int probes;

    Play(Side side, Scenario scenario) throws Exception {
        this.side = side;
        this.scenario = scenario;
        group = scenario.group();
        for (Topic topic : scenario.topics()) {
            side.create(topic, PermName.PERM_READ | PermName.PERM_WRITE);
        }
        side.create(group, scenario.topics());
        sender = new Sender(side, scenario.topics());
        queries = new Queries(side, scenario);
        journal = new Journal(group);
    }

    Facts run(Step step) throws Exception {
        if (step instanceof Step.Send send) {
            send(send.samples());
        } else if (step instanceof Step.Start start) {
            start(start);
        } else if (step instanceof Step.Stop) {
            stop();
        } else if (step instanceof Step.AwaitAny await) {
            Waits.require("a listener is called", () -> await.samples().stream().anyMatch(sample -> !journal.deliveries(sample).isEmpty()));
        } else if (step instanceof Step.Mark mark) {
            // No message has the time of the mark.
            Waits.sleep(Duration.ofMillis(20));
            marksMs.put(mark.number(), System.currentTimeMillis());
            Waits.sleep(Duration.ofMillis(20));
        } else if (step instanceof Step.Reset reset) {
            return new Facts().ask("resetOffsetByTime", reset.topic(), () -> side.admin.resetOffsetByTimestamp(side.endpoints.cluster(),
                reset.topic().name(), group.name(), marksMs.get(reset.mark()), true).values().stream().mapToLong(offset -> offset).sum());
        } else if (step instanceof Step.Settle settle) {
            return settle(settle);
        } else if (step instanceof Step.Lag lag) {
            // A filtering consumer commits its offsets only when its long poll ends.
            boolean hasCaughtUp = Waits.until(Waits.HANG, () -> queries.hasCaughtUp(lag.subscribed()));
            Facts facts = queries.lags(lag.subscribed());
            if (!hasCaughtUp) {
                facts.unexpected.add("the lag did not reach 0");
            }
            return facts;
        } else if (step instanceof Step.Describe) {
            return queries.describe();
        } else if (step instanceof Step.LookUp lookUp) {
            // Apache indexes messages in the background, in the order of its log.
            side.awaitIndex(group.name() + "-" + lookUp.sample().name());
            return queries.lookUp(lookUp.sample(), receipts.get(lookUp.sample()));
        } else if (step instanceof Step.Try attempt) {
            return attempt.probe().run(side, sender.grpc, group.name() + "-probe-" + probes++);
        }
        return new Facts();
    }

    private void send(List<Sample> samples) throws Exception {
        for (Sample sample : samples) {
            receipts.put(sample, sender.send(sample));
        }
        for (Topic topic : scenario.topics()) {
            Waits.require(topic + " has " + expected(topic) + " messages", () -> side.stored(topic) >= expected(topic));
        }
    }

    private long expected(Topic topic) {
        return receipts.keySet().stream().filter(sample -> sample.topic().equals(topic) && sample.style().arrives()).count();
    }

    /** Whether a topic has more messages than were sent. Apache commits a transaction twice if a check overtakes its commit. */
    boolean hasDuplicates() throws Exception {
        for (Topic topic : scenario.topics()) {
            if (side.stored(topic) > expected(topic)) {
                return true;
            }
        }
        return false;
    }

    private void start(Step.Start start) throws Exception {
        for (int index = 0; index < group.members(); index++) {
            int number = index;
            Member member = new Member(side.endpoints, group, number, start.subscriptions());
            members.add(start.willBeKilled()
                ? MemberProcess.start(member, delivery -> {
                    hung.add(delivery.name());
                    journal.delivered(number, delivery, delivery.fate() != Sample.Fate.HANGS);
                })
                : member.start(delivery -> listen(number, delivery)));
        }
    }

    private boolean listen(int member, Delivery delivery) {
        if (delivery.fate() == Sample.Fate.HANGS && hung.add(delivery.name())) {
            journal.delivered(member, delivery, false);
            Waits.sleep(Member.INVISIBLE.plusSeconds(5));
        } else if (delivery.fate() == Sample.Fate.IS_SLOW) {
            Waits.sleep(SLOW);
        }
        journal.delivered(member, delivery, true);
        return delivery.succeeds();
    }

    private void stop() throws Exception {
        for (AutoCloseable member : members) {
            member.close();
        }
        members.clear();
    }

    private Facts settle(Step.Settle step) throws Exception {
        Waits.until(Waits.HANG, () -> {
            readDeadLetters();
            return step.due().stream().allMatch(journal::isFinished);
        });
        Waits.sleep(QUIET);
        readDeadLetters();
        Facts facts = journal.facts(step, receipts);
        journal.clear();
        return facts;
    }

    private void readDeadLetters() throws Exception {
        List<Delivery> dead = side.deadLetters(group, deadLettersRead);
        deadLettersRead += dead.size();
        journal.deadLettered(dead);
    }

    @Override
    public void close() throws Exception {
        stop();
        sender.close();
    }
}
