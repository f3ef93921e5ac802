package flotilla.differential;

import java.util.Arrays;
import java.util.List;
import java.util.Optional;
import java.util.regex.Pattern;
import java.util.stream.Collectors;

/** The intended differences from Apache RocketMQ. Running this class prints the table of {@code docs/differences.md}. */
public enum Listed {
    LONG_DELAYS("A delay of a week", "Rejected: the limit is 3 days, or 1 day over gRPC.", "Accepted.",
        "Delayed messages wait on disk, for up to `policy.delay_seconds_max`.",
        rule("response", ".*SEND_DELAYED_BY_A_WEEK", "error (13|40012)", "SEND_OK|ok")),
    TOPIC_TYPES("A remoting send of the wrong type, such as a delayed message to a FIFO topic", "Accepted.", "Rejected with code 13.",
        "It would break what the [topic's type](topic-kinds.md) promises.",
        rule("response", ".* SEND_DELAYED_TO_FIFO_TOPIC", "SEND_OK", "error 13")),
    FLAG_AFTER_CHECK("The flag of a transactional message that a check commits", "Reset to 0.", "Kept.",
        "The flag is the application's data.",
        rule(".* flag", ".*REMOTING COMMITTED_BY_CHECK.*", "0", "as sent")),
    INTERNAL_PROPERTIES("Properties that the servers add for their own use",
        "Adds `BORN_TIMESTAMP`, `PGROUP`, `RECONSUME_TIME`, `ORIGIN_GROUP`, `TIMER_ENQUEUE_MS`, `TIMER_DEQUEUE_MS` and "
            + "`TRANSACTION_CHECK_TIMES` to some deliveries. A push retry keeps `TRAN_MSG`. gRPC consumers also see `__SHARDINGKEY` and "
            + "`__transactionId__`.",
        "Adds `REAL_TOPIC` and `REAL_QID` to transactional messages, and `TIMER_OUT_MS` for a delay level or a retry. In a POP "
            + "retry, `REAL_TOPIC` does not name a retry topic. gRPC consumers see a delay level as a delivery time.",
        "They record how each server stores a message. The message group is in its own field.",
        rule(".* property (BORN_TIMESTAMP|PGROUP|RECONSUME_TIME|ORIGIN_GROUP|TIMER_(EN|DE)QUEUE_MS|TRANSACTION_CHECK_TIMES)", ".*", ".*", "absent"),
        rule("(delivery|retry) property (__SHARDINGKEY|__transactionId__)", "GRPC_.*", ".*", "absent"),
        rule(".* property REAL_(TOPIC|QID)", ".*\\(TRANSACTION .*", "absent", ".*"),
        rule("retry property REAL_TOPIC", "POP .*", "%RETRY%.*", "(?!%).*"),
        rule("retry property TRAN_MSG", "PUSH .*", "true", "absent"),
        rule("retry property TIMER_OUT_MS", ".*", "absent", "set"),
        rule(".* (property TIMER_OUT_MS|delivery time)", ".* DELAY_LEVEL .*", "absent", "set")),
    DEAD_LETTER_PROPERTIES("Other properties of a dead letter",
        "Keeps what its retries left, such as `DELAY`, `WAIT`, `TRAN_MSG`, `REAL_TOPIC`, `1ST_POP_TIME` and `TIMER_DELIVER_MS`.",
        "Leaves those out or keeps them as first delivered, and adds `DLQ_ORIGIN_TOPIC` and `DLQ_ORIGIN_MESSAGE_ID`. `WAIT` can have another value.",
        "The gRPC protocol defines these two, and the others would apply again if the dead letter were resent.",
        rule("dead letter property (DELAY|WAIT|TRAN_MSG|REAL_TOPIC|REAL_QID|1ST_POP_TIME|TIMER_(DELIVER|OUT)_MS|MAX_RECONSUME_TIMES)", ".*",
            ".*", "absent"),
        rule("dead letter property REAL_TOPIC", ".*", "%.*", "(?!%).*"),
        rule("dead letter property WAIT", ".*", ".*", "true|false"),
        rule("dead letter property DLQ_ORIGIN_(TOPIC|MESSAGE_ID)", ".*", "absent", ".*")),
    POPPED_DEAD_LETTER("A dead letter of an unordered gRPC group",
        "`RETRY_TOPIC` can name an internal retry topic, and the count of attempts is one more than the deliveries.",
        "`RETRY_TOPIC` names the original topic, and the count equals the deliveries.", "The dead letters of push consumers are like this on both.",
        rule("dead letter property RETRY_TOPIC", "GRPC_.*", "%RETRY%.*", "(?!%|absent).*"),
        rule("dead letter attempt", "GRPC_.*", "3", "2"),
        rule("dead letter attempt", "GRPC_.*", "4", "3"),
        rule("dead letter attempt", "GRPC_.*", "5", "4")),
    DELAYED_MESSAGE_BY_ID("`mqadmin queryMsgById` with the id that the send of a delayed message returned",
        "Shows the message in `SCHEDULE_TOPIC_XXXX` or `rmq_sys_wheel_timer`.", "Shows it in its own topic.", "Those internal topics do not exist.",
        rule("queryMsgById", ".*\\(DELAY .*", "m\\d+ in (SCHEDULE_TOPIC_XXXX|rmq_sys_wheel_timer)", "m\\d+ in s\\d+-DELAY")),
    GRPC_GROUPS_IN_TOOLS("`mqadmin consumerConnection` and `consumerProgress` for a running gRPC group",
        "Code 206 or 17, or also a lag in a topic that the group does not subscribe to.", "The members, and the lag in their topics.", "RocketMQ's brokers do not know the proxy's clients.",
        rule("consumerConnection", "GRPC_.*", "error (17|206)", "\\[all members, .*"),
        rule("consumerProgress", "GRPC_.*", "error 17", "0"),
        rule("consumerProgress( -t)?", "GRPC_\\w+ unsubscribed .*", "\\d+", "0")),
    NEW_GROUP_IN_TOOLS("`mqadmin consumerConnection` for a group that never ran", "Code 17.", "Code 206.",
        "That is the code for a group without members.",
        rule("response", ".* CONNECTIONS_OF_OFFLINE_GROUP", "error 17", "error 206")),
    INVALID_FILTER("An invalid SQL filter in a pull or a gRPC receive", "No messages, or the internal error 50001.", "Code 23, or 40010.",
        "These are the protocols' codes for an invalid filter.",
        rule("response", ".* PULL_WITH_INVALID_SQL", "NO_NEW_MSG.*", "error 23"),
        rule("response", ".* GRPC_RECEIVE_WITH_INVALID_SQL", "error 50001", "error 40010")),
    ACKNOWLEDGED_HANDLE("Changing the invisible time of an acknowledged message", "Accepted.", "Code 40013.",
        "The message is no longer in flight.",
        rule("response", ".* GRPC_EXTEND_AFTER_ACKNOWLEDGING", "ok", "error 40013")),

    // The scenarios avoid these, because RocketMQ's results depend on timing or on its internal topics.
    PROGRESS_OF_STOPPED_GROUP("`mqadmin consumerProgress` without `-t`, for a stopped group",
        "Leaves out the topics in which the group has committed no offset.", "Can list them.", "The group has a backlog there."),
    POP_SUBSCRIPTIONS("`mqadmin consumerConnection` for a POP group", "Also lists a retry topic for each subscribed topic.",
        "Does not list those.", "A popped message is retried from its own queue."),
    LOST_RESET("Resetting the offsets of a running remoting consumer", "Sometimes does not reach all queues.",
        "Stays pending until the consumer has adopted it.", "The consumer would overwrite the new offsets with its own.");

    /** The subject begins with the kind of the consumer group. */
    private record Rule(Pattern aspect, Pattern subject, Pattern apache, Pattern flotilla) {
        boolean matches(Group.Kind kind, Facts.Difference difference) {
            return aspect.matcher(difference.aspect()).matches() && subject.matcher(kind + " " + difference.subject()).matches()
                && apache.matcher(difference.apache()).matches() && flotilla.matcher(difference.flotilla()).matches();
        }
    }

    private final List<String> cells;
    private final List<Rule> rules;

    Listed(String subject, String apache, String flotilla, String reason, Rule... rules) {
        this.cells = List.of(subject, apache, flotilla, reason);
        this.rules = List.of(rules);
    }

    private static Rule rule(String aspect, String subject, String apache, String flotilla) {
        return new Rule(Pattern.compile(aspect), Pattern.compile(subject), Pattern.compile(apache), Pattern.compile(flotilla));
    }

    static Optional<Listed> find(Group.Kind kind, Facts.Difference difference) {
        return Arrays.stream(values()).filter(entry -> entry.rules.stream().anyMatch(rule -> rule.matches(kind, difference))).findFirst();
    }

    boolean isCompared() {
        return !rules.isEmpty();
    }

    public static void main(String[] arguments) {
        System.out.print("| Case | RocketMQ | Flotilla | Reason |\n|---|---|---|---|\n"
            + Arrays.stream(values()).map(entry -> "| " + String.join(" | ", entry.cells) + " |\n").collect(Collectors.joining()));
    }
}
