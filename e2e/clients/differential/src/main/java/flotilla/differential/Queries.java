package flotilla.differential;

import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.protocol.body.ConsumerConnection;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/** The requests behind mqadmin's queries. Each aspect is named after the command that prints it. */
record Queries(Side side, Scenario scenario) {
    private DefaultMQAdminExt admin() {
        return side.admin;
    }

    /** Returns the group's lag in a topic. */
    private long lag(Topic topic) throws Exception {
        return admin().examineConsumeStats(scenario.group().name(), topic.name()).computeTotalDiff();
    }

    /** Whether the group has no lag in these topics and in its retry topics. Apache reports no retry topics of a gRPC group. */
    boolean hasCaughtUp(List<Topic> subscribed) {
        return subscribed.isEmpty() || subscribed.stream().allMatch(topic -> Facts.outcome(() -> lag(topic)).equals("0"))
            && Facts.outcome(this::retryLag).matches("0|error 17");
    }

    private long retryLag() throws Exception {
        return lagAmongAll(name -> name.startsWith(MixAll.RETRY_GROUP_TOPIC_PREFIX));
    }

    /** {@code subscribed} is empty while the group is stopped. */
    Facts lags(List<Topic> subscribed) {
        Facts facts = new Facts();
        for (Topic topic : scenario.topics()) {
            String subject = (subscribed.isEmpty() || subscribed.contains(topic) ? "" : "unsubscribed ") + topic;
            facts.ask("consumerProgress -t", subject, () -> lag(topic));
            // Without -t, Apache lists a stopped group's topic only if an offset happened to be committed in it.
            if (!subscribed.isEmpty()) {
                facts.ask("consumerProgress", subject, () -> lagAmongAll(topic.name()::equals));
            }
        }
        return subscribed.isEmpty() ? facts : facts.ask("consumerProgress", "retry topics", this::retryLag);
    }

    private long lagAmongAll(Predicate<String> isTopic) throws Exception {
        return admin().examineConsumeStats(side.endpoints.cluster(), scenario.group().name(), null).getOffsetTable().entrySet().stream()
            .filter(queue -> isTopic.test(queue.getKey().getTopic()))
            .mapToLong(queue -> queue.getValue().getBrokerOffset() - queue.getValue().getConsumerOffset()).sum();
    }

    Facts describe() {
        Facts facts = new Facts();
        String group = scenario.group().name();
        for (Topic topic : scenario.topics()) {
            facts.ask("topicStatus queues", topic, () -> admin().examineTopicStats(topic.name()).getOffsetTable().size());
            facts.ask("topicStatus messages", topic, () -> side.stored(topic));
            facts.ask("statsAll groups", topic, () -> new TreeSet<>(admin().queryTopicConsumeByWho(topic.name()).getGroupList()));
        }
        return facts.ask("consumerConnection", scenario.group().kind(), () -> {
            ConsumerConnection connection = admin().examineConsumerConnectionInfo(group);
            Map<String, String> subscriptions = new TreeMap<>();
            connection.getSubscriptionTable().forEach((topic, subscription) -> subscriptions.put(topic, subscription.getSubString()));
            // Apache adds the retry topics of a popping group.
            subscriptions.keySet().removeIf(topic -> topic.startsWith(MixAll.RETRY_GROUP_TOPIC_PREFIX));
            int members = connection.getConnectionSet().size();
            return List.of(members == scenario.group().members() ? "all members" : members + " members", connection.getConsumeType(), connection.getMessageModel(), subscriptions);
        });
    }

    Facts lookUp(Sample sample, Sender.Receipt receipt) {
        String topic = sample.topic().name();
        String cluster = side.endpoints.cluster();
        Facts facts = new Facts();
        facts.ask("queryMsgByKey", sample, () -> found(admin().queryMessage(cluster, topic, sample.name(), 32, 0, Long.MAX_VALUE).getMessageList()));
        facts.ask("queryMsgByUniqueKey", sample, () ->
            found(admin().queryMessageByUniqKey(cluster, topic, receipt.id(), 32, 0, Long.MAX_VALUE).getMessageList()));
        if (receipt.offsetId() != null) {
            facts.ask("queryMsgById", sample, () -> found(List.of(admin().queryMessage(cluster, topic, receipt.offsetId()))));
        }
        return facts;
    }

    private static String found(List<MessageExt> messages) {
        return messages.stream().map(message -> Delivery.of(message).name() + " in " + message.getTopic()).distinct().sorted()
            .collect(Collectors.joining(", "));
    }
}
