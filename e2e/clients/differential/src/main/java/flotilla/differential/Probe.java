package flotilla.differential;

import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.function.UnaryOperator;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.FilterExpressionType;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.PullResult;
import org.apache.rocketmq.common.constant.PermName;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageQueue;
import org.apache.rocketmq.remoting.protocol.subscription.SubscriptionGroupConfig;

/** Invalid and unusual requests. Each gets a new topic of one queue and a new consumer group, with the same name. */
@SuppressWarnings("deprecation")
enum Probe {
    SEND_TO_MISSING_TOPIC(on -> on.side.producer.send(new Message(on.name + "-missing", on.body())).getSendStatus()),
    SEND_TO_MISSING_QUEUE(on -> on.side.producer.send(on.message(), on.queue(7)).getSendStatus()),
    SEND_TO_READ_ONLY_TOPIC(Topic.Type.NORMAL, PermName.PERM_READ, on -> on.side.producer.send(on.message()).getSendStatus()),
    SEND_DELAYED_TO_FIFO_TOPIC(Topic.Type.FIFO, on -> on.sendDelayed(Duration.ofHours(1))),
    SEND_DELAYED_BY_A_WEEK(Topic.Type.DELAY, on -> on.sendDelayed(Duration.ofDays(7))),
    SEND_DUE_IN_THE_PAST(Topic.Type.DELAY, on -> on.sendDelayed(Duration.ofHours(-1))),
    SEND_OVERSIZED_PROPERTIES(on -> {
        Message message = on.message();
        message.putUserProperty("large", "x".repeat(40_000));
        return on.side.producer.send(message).getSendStatus();
    }),
    RECALL_TWICE(Topic.Type.DELAY, on -> {
        Message message = on.message();
        message.setDelayTimeSec(3_600);
        String handle = on.side.producer.send(message).getRecallHandle();
        return on.side.producer.recallMessage(on.name, handle).equals(on.side.producer.recallMessage(on.name, handle));
    }),
    PULL_BEYOND_THE_END(on -> {
        on.store();
        return pulled(on.side.reader.pull(on.queue(0), "*", 100, 1));
    }),
    PULL_EMPTY_QUEUE_BEYOND_THE_END(on -> pulled(on.side.reader.pull(on.queue(0), "*", 100, 1))),
    PULL_WITHOUT_MATCH(on -> {
        on.store();
        return pulled(on.side.reader.pull(on.queue(0), "other", 0, 1));
    }),
    PULL_MISSING_QUEUE(on -> pulled(on.side.reader.pull(on.queue(7), "*", 0, 1))),
    PULL_WITH_INVALID_SQL(on -> pulled(on.side.reader.pull(on.queue(0), MessageSelector.bySql("n >"), 0, 1))),
    PULL_AS_DISABLED_GROUP(on -> {
        SubscriptionGroupConfig config = new SubscriptionGroupConfig();
        config.setGroupName(on.name);
        config.setConsumeEnable(false);
        on.side.create(config);
        DefaultMQPullConsumer consumer = on.side.endpoints.configure(new DefaultMQPullConsumer(on.name), on.name);
        consumer.start();
        try {
            return pulled(consumer.pull(on.queue(0), "*", 0, 1));
        } finally {
            consumer.shutdown();
        }
    }),
    CONNECTIONS_OF_OFFLINE_GROUP(on -> on.side.admin.examineConsumerConnectionInfo(on.name).getConnectionSet().size()),
    PROGRESS_OF_NEW_GROUP(on -> {
        on.store();
        return on.side.admin.examineConsumeStats(on.name, on.name).computeTotalDiff();
    }),
    RESET_MISSING_GROUP(on -> on.side.admin.resetOffsetByTimestamp(on.name, on.name + "-missing", 0, true).size()),
    LOOK_UP_MISSING_KEY(on -> on.side.admin.queryMessage(on.name, "missing", 32, 0, Long.MAX_VALUE).getMessageList().size()),
    GRPC_SEND_TO_MISSING_TOPIC(on -> on.sendOverGrpc(message -> message.setTopic(on.name + "-missing"))),
    GRPC_SEND_TO_READ_ONLY_TOPIC(Topic.Type.NORMAL, PermName.PERM_READ, on -> on.sendOverGrpc(message -> message)),
    GRPC_SEND_PLAIN_TO_FIFO_TOPIC(Topic.Type.FIFO, on -> on.sendOverGrpc(message -> message)),
    GRPC_SEND_RESERVED_PROPERTY(on -> on.sendOverGrpc(message -> message.addProperty("KEYS", "x"))),
    GRPC_SEND_OVERSIZED_PROPERTIES(on -> on.sendOverGrpc(message -> message.addProperty("large", "x".repeat(20_000)))),
    GRPC_SEND_LONG_MESSAGE_GROUP(Topic.Type.FIFO, on -> on.sendOverGrpc(message -> message.setMessageGroup("x".repeat(100)))),
    GRPC_SEND_DELAYED_BY_A_WEEK(Topic.Type.DELAY, on ->
        on.sendOverGrpc(message -> message.setDeliveryTimestamp(System.currentTimeMillis() + Duration.ofDays(7).toMillis()))),
    GRPC_RECEIVE_WITH_INVALID_SQL(on -> on.receive(new FilterExpression("n >", FilterExpressionType.SQL92), Member.INVISIBLE)),
    GRPC_RECEIVE_INVISIBLE_FOR_A_SECOND(on -> on.receive(new FilterExpression(), Duration.ofSeconds(1))),
    GRPC_RECEIVE_INVISIBLE_FOR_A_DAY(on -> on.receive(new FilterExpression(), Duration.ofDays(1))),
    GRPC_ACKNOWLEDGE_TWICE(on -> on.afterAcknowledging(SimpleConsumer::ack)),
    GRPC_EXTEND_AFTER_ACKNOWLEDGING(on ->
        on.afterAcknowledging((consumer, message) -> consumer.changeInvisibleDuration(message, Member.INVISIBLE)));

    private static final int READ_WRITE = PermName.PERM_READ | PermName.PERM_WRITE;

    private interface Request {
        Object make(Target on) throws Exception;
    }

    private interface Use {
        void accept(SimpleConsumer consumer, MessageView message) throws Exception;
    }

    private final Topic.Type type;
    private final int permission;
    private final Request request;

    Probe(Request request) {
        this(Topic.Type.NORMAL, request);
    }

    Probe(Topic.Type type, Request request) {
        this(type, READ_WRITE, request);
    }

    Probe(Topic.Type type, int permission, Request request) {
        this.type = type;
        this.permission = permission;
        this.request = request;
    }

    Facts run(Side side, Producer grpc, String name) throws Exception {
        side.create(new Topic(name, type, 1), permission);
        side.create(new Group(name, Group.Kind.GRPC_SIMPLE, 1, 16), List.of());
        return new Facts().ask("response", this, () -> request.make(new Target(side, grpc, name)));
    }

    private static String pulled(PullResult result) {
        return result.getPullStatus() + ", next offset " + result.getNextBeginOffset();
    }

    private record Target(Side side, Producer grpc, String name) {
        byte[] body() {
            return new byte[] {1};
        }

        Message message() {
            return new Message(name, "red", body());
        }

        MessageQueue queue(int number) throws Exception {
            return new MessageQueue(name, side.queue(name, 0).getBrokerName(), number);
        }

        void store() throws Exception {
            side.producer.send(message());
            Waits.require("the message is stored", () -> side.reader.maxOffset(queue(0)) > 0);
        }

        Object sendDelayed(Duration delay) throws Exception {
            Message message = message();
            message.setDeliverTimeMs(System.currentTimeMillis() + delay.toMillis());
            return side.producer.send(message).getSendStatus();
        }

        Object sendOverGrpc(UnaryOperator<MessageBuilder> change) throws Exception {
            grpc.send(change.apply(Endpoints.PROVIDER.newMessageBuilder().setTopic(name).setBody(body())).build());
            return "ok";
        }

        SimpleConsumer consumer(FilterExpression filter) throws Exception {
            return Endpoints.PROVIDER.newSimpleConsumerBuilder().setClientConfiguration(side.endpoints.grpcConfiguration())
                .setConsumerGroup(name).setSubscriptionExpressions(Map.of(name, filter)).setAwaitDuration(Duration.ofSeconds(5)).build();
        }

        Object receive(FilterExpression filter, Duration invisible) throws Exception {
            try (SimpleConsumer consumer = consumer(filter)) {
                return consumer.receive(1, invisible).size();
            }
        }

        Object afterAcknowledging(Use use) throws Exception {
            store();
            try (SimpleConsumer consumer = consumer(new FilterExpression())) {
                List<MessageView> messages = new ArrayList<>();
                Waits.require("the message is received", () -> messages.addAll(consumer.receive(1, Duration.ofMinutes(5))));
                consumer.ack(messages.get(0));
                use.accept(consumer, messages.get(0));
                return "ok";
            }
        }
    }
}
