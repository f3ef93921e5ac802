package flotilla.differential;

import java.util.List;
import java.util.Map;

/** One step of a scenario. Both clusters finish a step before either begins the next. */
sealed interface Step {
    /** Sends the messages in order, and waits until those that arrive are in their queues. */
    record Send(List<Sample> samples) implements Step { }

    /** Starts the group's members. Those that will be killed run in their own processes. */
    record Start(Map<String, Filter> subscriptions, boolean willBeKilled) implements Step { }

    /** Closes the members, or kills their processes. */
    record Stop() implements Step { }

    /** Waits until a listener has one of these messages. */
    record AwaitAny(List<Sample> samples) implements Step { }

    /** Records the time, for a later reset. */
    record Mark(int number) implements Step { }

    /** Resets the group's offsets in a topic to the time of a mark. */
    record Reset(Topic topic, int mark) implements Step { }

    /**
     * Waits until the messages {@code due} are finished, and compares what happened to those in {@code compared}. Deliveries
     * of other messages are duplicates. If the group was disturbed, attempts depend on what it had prefetched, and are not
     * compared.
     */
    record Settle(List<Sample> due, List<Sample> compared, boolean wasDisturbed) implements Step { }

    /** Compares the group's lag, once it has reached 0 in the topics of its running members. */
    record Lag(List<Topic> subscribed) implements Step { }

    /** Compares what the administration tool shows about the topics and the group. */
    record Describe() implements Step { }

    /** Looks a message up by every id that it has. */
    record LookUp(Sample sample) implements Step { }

    /** Compares the response to an invalid or unusual request. */
    record Try(Probe probe) implements Step { }
}
