package flotilla.differential;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.client.consumer.PullStatus;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.impl.MQClientManager;
import org.apache.rocketmq.client.impl.factory.MQClientInstance;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.constant.PermName;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.common.message.MessageRequestMode;
import org.apache.rocketmq.remoting.protocol.ResponseCode;
import org.apache.rocketmq.remoting.protocol.subscription.CustomizedRetryPolicy;
import org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;
import org.apache.rocketmq.tools.command.CommandUtil;

/** One of the two clusters, with the remoting clients that all scenarios share. {@code admin} is the client inside mqadmin. */
@SuppressWarnings("deprecation")
final class Side {
    private static final Topic MARKERS = new Topic("markers", Topic.Type.NORMAL, 1);

    final Endpoints endpoints;
    final DefaultMQAdminExt admin;
    final TransactionMQProducer producer;
    final DefaultMQPullConsumer reader;
    private final Set<String> masters;
    /** One client for each name server. */
    private final List<DefaultMQAdminExt> nameServers = new ArrayList<>();

    Side(Endpoints endpoints) throws Exception {
        this.endpoints = endpoints;
        admin = endpoints.configure(new DefaultMQAdminExt(Endpoints.REQUEST_TIMEOUT_MS), "admin");
        admin.start();
        for (String address : endpoints.nameServers().split(";")) {
            DefaultMQAdminExt client = endpoints.configure(new DefaultMQAdminExt(Endpoints.REQUEST_TIMEOUT_MS), "route-" + nameServers.size());
            client.setNamesrvAddr(address);
            client.start();
            nameServers.add(client);
        }
        masters = CommandUtil.fetchMasterAddrByClusterName(admin, endpoints.cluster());
        producer = endpoints.configure(new TransactionMQProducer("differential-producer"), "producer");
        producer.setSendMsgTimeout(Endpoints.REQUEST_TIMEOUT_MS);
        producer.setTransactionListener(new TransactionListener() {
            @Override
            public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
                return switch (style(message)) {
                    case COMMITTED -> LocalTransactionState.COMMIT_MESSAGE;
                    case ROLLED_BACK -> LocalTransactionState.ROLLBACK_MESSAGE;
                    default -> LocalTransactionState.UNKNOW;
                };
            }

            @Override
            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                return style(message) == Sample.Style.UNDECIDED ? LocalTransactionState.UNKNOW
                    : style(message).arrives() ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
            }
        });
        producer.start();
        reader = endpoints.configure(new DefaultMQPullConsumer("differential-reader"), "reader");
        reader.setConsumerPullTimeoutMillis(Endpoints.REQUEST_TIMEOUT_MS);
        reader.start();
        create(MARKERS, PermName.PERM_READ | PermName.PERM_WRITE);
    }

    private static Sample.Style style(Message message) {
        return Sample.styleIn(new String(message.getBody(), StandardCharsets.UTF_8));
    }

    /** Creates a topic as {@code mqadmin updateTopic -c} does, and waits for its route. */
    void create(Topic topic, int permission) throws Exception {
        TopicConfig config = new TopicConfig(topic.name(), topic.queues(), topic.queues(), permission);
        config.setAttributes(Map.of("+message.type", topic.type().name()));
        for (String master : masters) {
            admin.createAndUpdateTopicConfig(master, config);
        }
        Waits.require(topic + " has a route", () -> isEverywhere(topic.name()));
        // A send or a lookup fails if it waits 3 s for its client's route lock, which all scenarios share.
        for (ClientConfig user : List.of(producer, admin)) {
            MQClientInstance client = MQClientManager.getInstance().getOrCreateMQClientInstance(user);
            Waits.require(user.getInstanceName() + " knows " + topic, () ->
                client.updateTopicRouteInfoFromNameServer(topic.name()) || client.getAnExistTopicRouteData(topic.name()) != null);
        }
    }

    void create(Group group, List<Topic> topics) throws Exception {
        SubscriptionGroupConfig config = new SubscriptionGroupConfig();
        config.setGroupName(group.name());
        config.setRetryMaxTimes(group.retries());
        config.setConsumeMessageOrderly(group.kind() == Group.Kind.GRPC_ORDERED);
        long[] delaysMs = new long[18];
        Arrays.fill(delaysMs, 1_000);
        CustomizedRetryPolicy policy = new CustomizedRetryPolicy();
        policy.setNext(delaysMs);
        config.getGroupRetryPolicy().setCustomizedRetryPolicy(policy);
        create(config);
        for (Topic topic : group.kind() == Group.Kind.POP ? topics : List.<Topic>of()) {
            for (String master : masters) {
                admin.setMessageRequestMode(master, topic.name(), group.name(), MessageRequestMode.POP, -1, Endpoints.REQUEST_TIMEOUT_MS);
            }
        }
    }

    void create(SubscriptionGroupConfig config) throws Exception {
        for (String master : masters) {
            admin.createAndUpdateSubscriptionGroupConfig(master, config);
        }
    }

    /** Whether every name server knows a topic. They learn of a new one at different times. */
    private boolean isEverywhere(String topic) throws Exception {
        try {
            for (DefaultMQAdminExt nameServer : nameServers) {
                nameServer.examineTopicRouteInfo(topic);
            }
            return true;
        } catch (MQClientException error) {
            if (error.getResponseCode() == ResponseCode.TOPIC_NOT_EXIST) {
                return false;
            }
            throw error;
        }
    }

    /** Returns a topic's queue with this number, as consumers address it. */
    MessageQueue queue(String topic, int number) throws MQClientException {
        return reader.fetchSubscribeMessageQueues(topic).stream().filter(queue -> queue.getQueueId() == number).findFirst().orElseThrow();
    }

    /** Returns the number of messages in a topic's queues. */
    long stored(Topic topic) throws Exception {
        return admin.examineTopicStats(topic.name()).getOffsetTable().values().stream().mapToLong(queue -> queue.getMaxOffset()).sum();
    }

    /** Sends a message with a new key, and waits until a lookup finds it. */
    void awaitIndex(String key) throws Exception {
        producer.send(new Message(MARKERS.name(), null, key, new byte[] {1}));
        Waits.require(key + " is indexed", () ->
            Facts.outcome(() -> admin.queryMessage(MARKERS.name(), key, 1, 0, Long.MAX_VALUE).getMessageList().isEmpty()).equals("false"));
    }

    /** Returns a group's dead letters from this offset on. */
    List<Delivery> deadLetters(Group group, long offset) throws Exception {
        String topic = MixAll.getDLQTopic(group.name());
        List<Delivery> dead = new ArrayList<>();
        if (isEverywhere(topic)) {
            MessageQueue queue = queue(topic, 0);
            PullResult pulled;
            while ((pulled = reader.pull(queue, "*", offset + dead.size(), 32)).getPullStatus() == PullStatus.FOUND) {
                pulled.getMsgFoundList().forEach(message -> dead.add(Delivery.of(message)));
            }
        }
        return dead;
    }
}
