package flotilla.differential;

import flotilla.differential.Group.Kind;
import flotilla.differential.Sample.Fate;
import flotilla.differential.Sample.Protocol;
import flotilla.differential.Sample.Style;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.SplittableRandom;
import java.util.TreeMap;
import java.util.function.Supplier;

/**
 * Writes the scenario of a seed. It tracks which messages the group should get, only so that a play knows what to wait for:
 * the two clusters are compared with each other.
 */
final class Generator {
    private static final int EPISODES = 4;
    private static final int PROBES = 4;
    /** More than the 32 messages that a consumer prefetches from a queue. */
    private static final int BACKLOG = 48;

    private final long seed;
    private final Random random;
    private final List<Topic> topics = new ArrayList<>();
    private final Group group;
    private final List<Step> steps = new ArrayList<>();
    private final List<Sample> sent = new ArrayList<>();
    /** The number of messages that were sent before each mark. */
    private final List<Integer> marks = new ArrayList<>();
    /** For each topic, the index in {@code sent} from which the group has not consumed it. */
    private final Map<Topic, Integer> cursors = new HashMap<>();
    private Map<String, Filter> subscriptions;
    private boolean hasFiltered;

    private Generator(long seed) {
        this.seed = seed;
        String prefix = "s" + seed;
        // The first values of Random are nearly the same for consecutive seeds.
        random = new Random(new SplittableRandom(seed).nextLong());
        // Consecutive seeds cover every kind of consumer.
        Kind kind = Kind.values()[(int) (seed % Kind.values().length)];
        // A remoting POP consumer has no dead letters, and delays messages for longer once their retries are used up.
        int retries = kind == Kind.POP ? 16 : random.nextInt(3);
        group = new Group(prefix + "-group", kind, 1 + random.nextInt(2), retries);
        List<Topic.Type> types = new ArrayList<>(List.of(Topic.Type.values()));
        Collections.shuffle(types, random);
        if (kind.isOrdered()) {
            Collections.swap(types, 0, types.indexOf(Topic.Type.FIFO));
        }
        for (Topic.Type type : types.subList(0, 2)) {
            topics.add(new Topic(prefix + "-" + type, type, 1 + random.nextInt(3)));
        }
        subscribe();
    }

    static Scenario generate(long seed) {
        return new Generator(seed).write();
    }

    private Scenario write() {
        mark();
        sendMixed();
        start();
        settle(false);
        for (int episode = 0; episode < EPISODES; episode++) {
            mark();
            this.<Runnable>oneOf(this::traffic, this::downtime, this::downtime, this::replay, this::closeUnderBacklog,
                this::hang, this::kill).run();
        }
        steps.add(new Step.Describe());
        topics.forEach(this::lookUp);
        steps.add(new Step.Stop());
        for (int probe = 0; probe < PROBES; probe++) {
            steps.add(new Step.Try(Probe.values()[(int) ((seed * PROBES + probe) % Probe.values().length)]));
        }
        return new Scenario(topics, group, steps);
    }

    private void traffic() {
        sendMixed();
        settle(false);
    }

    /** A backlog builds up while the group is stopped. It may return with other subscriptions, or after a reset. */
    private void downtime() {
        steps.add(new Step.Stop());
        sendMixed();
        lag(List.of());
        if (random.nextBoolean()) {
            subscribe();
        } else if (canReset() && random.nextBoolean()) {
            mark();
            reset();
        }
        start();
        settle(false);
    }

    private void replay() {
        if (canReset()) {
            reset();
            settle(false);
        } else {
            traffic();
        }
    }

    private void closeUnderBacklog() {
        steps.add(new Step.Stop());
        List<Sample> backlog = sendRun(Fate.IS_SLOW, Fate.IS_SLOW, BACKLOG);
        start();
        steps.add(new Step.AwaitAny(backlog));
        steps.add(new Step.Stop());
        start();
        settle(true);
    }

    private void hang() {
        sendRun(Fate.HANGS, Fate.SUCCEEDS, 6);
        settle(true);
    }

    private void kill() {
        steps.add(new Step.Stop());
        List<Sample> run = sendRun(Fate.HANGS, Fate.SUCCEEDS, 12);
        steps.add(new Step.Start(subscriptions, true));
        steps.add(new Step.AwaitAny(run.subList(0, 1)));
        steps.add(new Step.Stop());
        start();
        settle(true);
    }

    /** Apache RocketMQ resets only the broadcasting member that pulls first. */
    private boolean canReset() {
        return group.kind() != Kind.BROADCAST || group.members() == 1;
    }

    private void reset() {
        Topic topic = oneOf(subscribed());
        int mark = random.nextInt(marks.size());
        steps.add(new Step.Reset(topic, mark));
        cursors.put(topic, marks.get(mark));
    }

    private void mark() {
        steps.add(new Step.Mark(marks.size()));
        marks.add(sent.size());
    }

    private void subscribe() {
        subscriptions = new TreeMap<>();
        for (Topic topic : random.nextInt(3) == 0 ? List.of(oneOf(topics)) : topics) {
            Filter filter = random.nextBoolean() ? Filter.ALL : oneOf(Filter.values());
            subscriptions.put(topic.name(), filter);
            hasFiltered |= filter != Filter.ALL;
        }
    }

    private List<Topic> subscribed() {
        return topics.stream().filter(topic -> subscriptions.containsKey(topic.name())).toList();
    }

    private boolean isWanted(Sample sample) {
        Filter filter = subscriptions.get(sample.topic().name());
        return sample.style().arrives() && filter != null && filter.matches.test(sample);
    }

    private void start() {
        steps.add(new Step.Start(subscriptions, false));
    }

    private void settle(boolean wasDisturbed) {
        List<Sample> compared = sent.stream()
            .filter(sample -> !sample.style().arrives() || sample.number() >= cursors.getOrDefault(sample.topic(), 0)).toList();
        steps.add(new Step.Settle(compared.stream().filter(this::isWanted).toList(), compared, wasDisturbed));
        subscribed().forEach(topic -> cursors.put(topic, sent.size()));
        lag(subscribed());
    }

    private void lag(List<Topic> subscribed) {
        // A broadcasting member keeps its offsets itself. A lite pull consumer commits none for messages that it filters out, so
        // its lag depends on the queues that the producers chose.
        if (group.kind() != Kind.BROADCAST && !(group.kind() == Kind.LITE_PULL && hasFiltered)) {
            steps.add(new Step.Lag(subscribed));
        }
    }

    private void lookUp(Topic topic) {
        List<Sample> samples = sent.stream().filter(sample -> sample.topic().equals(topic)).toList();
        if (!samples.isEmpty()) {
            steps.add(new Step.LookUp(oneOf(samples)));
        }
        if (topic.type() == Topic.Type.DELAY || topic.type() == Topic.Type.TRANSACTION) {
            Style style = topic.type() == Topic.Type.DELAY ? Style.DUE_IN_AN_HOUR : Style.UNDECIDED;
            steps.add(new Step.LookUp(send(1, () -> sample(topic, oneOf(Protocol.values()), style, Fate.SUCCEEDS)).get(0)));
        }
    }

    private void sendMixed() {
        send(6 + random.nextInt(8), () -> {
            Topic topic = oneOf(topics);
            Protocol protocol = oneOf(Protocol.values());
            Style style = switch (topic.type()) {
                case NORMAL -> Style.PLAIN;
                case FIFO -> Style.ORDERED;
                case DELAY -> oneOf(Style.TIMER, protocol == Protocol.REMOTING ? Style.DELAY_LEVEL : Style.TIMER, Style.RECALLED);
                case TRANSACTION -> oneOf(Style.COMMITTED, Style.COMMITTED_BY_CHECK, Style.ROLLED_BACK, Style.ROLLED_BACK_BY_CHECK);
            };
            Fate fate = switch (group.kind()) {
                case LITE_PULL -> Fate.SUCCEEDS;
                case POP -> oneOf(Fate.SUCCEEDS, Fate.SUCCEEDS, Fate.FAILS_ONCE);
                default -> oneOf(Fate.SUCCEEDS, Fate.SUCCEEDS, Fate.FAILS_ONCE, Fate.FAILS_ALWAYS);
            };
            return sample(topic, protocol, style, fate);
        });
    }

    /** Sends messages to a subscribed topic, and returns those that the group gets. The first of these has its own fate. */
    private List<Sample> sendRun(Fate first, Fate others, int count) {
        Topic topic = subscribed().get(0);
        Protocol protocol = oneOf(Protocol.values());
        Style style = switch (topic.type()) {
            case NORMAL -> Style.PLAIN;
            case FIFO -> Style.ORDERED;
            case DELAY -> Style.TIMER;
            case TRANSACTION -> Style.COMMITTED;
        };
        int from = sent.size();
        List<Sample> wanted = new ArrayList<>();
        while (wanted.size() < count) {
            Sample sample = sample(topic, protocol, style, wanted.isEmpty() ? first : others);
            if (isWanted(sample)) {
                wanted.add(sample);
                sent.add(sample);
            } else {
                // Another filter may select it after a reset.
                sent.add(new Sample(sample.number(), topic, protocol, style, sample.tag(), sample.lane(), Fate.SUCCEEDS));
            }
        }
        steps.add(new Step.Send(List.copyOf(sent.subList(from, sent.size()))));
        return wanted;
    }

    private List<Sample> send(int count, Supplier<Sample> next) {
        int from = sent.size();
        while (sent.size() < from + count) {
            sent.add(next.get());
        }
        List<Sample> samples = List.copyOf(sent.subList(from, sent.size()));
        steps.add(new Step.Send(samples));
        return samples;
    }

    private Sample sample(Topic topic, Protocol protocol, Style style, Fate fate) {
        return new Sample(sent.size(), topic, protocol, style, oneOf("red", "green", "blue"), random.nextInt(3), fate);
    }

    @SafeVarargs
    private <T> T oneOf(T... choices) {
        return choices[random.nextInt(choices.length)];
    }

    private <T> T oneOf(List<T> choices) {
        return choices.get(random.nextInt(choices.size()));
    }
}
