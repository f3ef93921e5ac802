package flotilla.differential;

import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Predicate;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.FilterExpressionType;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.MessageSelector;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.protocol.heartbeat.MessageModel;

/** A member of a consumer group, on the official client of the group's kind. */
record Member(Endpoints endpoints, Group group, int number, Map<String, Filter> subscriptions) {
    /** How long a popped message stays invisible, unless the server renews that. */
    static final Duration INVISIBLE = Duration.ofSeconds(20);
    private static final int THREADS = 4;

    /** Starts consuming. The listener returns whether it succeeded. Closing the result is a graceful shutdown. */
    AutoCloseable start(Predicate<Delivery> listener) throws Exception {
        return switch (group.kind()) {
            case PUSH, ORDERLY, BROADCAST, POP -> push(listener);
            case LITE_PULL -> litePull(listener);
            case GRPC_PUSH, GRPC_ORDERED -> grpcPush(listener);
            case GRPC_SIMPLE -> grpcSimple(listener);
        };
    }

    /** Stays the same over restarts, because it names the file with a broadcasting member's offsets. */
    private String instance() {
        return group.name() + "-" + number;
    }

    private AutoCloseable push(Predicate<Delivery> listener) throws Exception {
        DefaultMQPushConsumer consumer = endpoints.configure(new DefaultMQPushConsumer(group.name()), instance());
        consumer.setConsumeThreadMin(THREADS);
        consumer.setMaxReconsumeTimes(group.retries());
        consumer.setSuspendCurrentQueueTimeMillis(100);
        consumer.setAwaitTerminationMillisWhenShutdown(Endpoints.REQUEST_TIMEOUT_MS);
        for (Map.Entry<String, Filter> subscription : subscriptions.entrySet()) {
            consumer.subscribe(subscription.getKey(), selector(subscription.getValue()));
        }
        if (group.kind() == Group.Kind.BROADCAST) {
            consumer.setMessageModel(MessageModel.BROADCASTING);
            consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        } else if (group.kind() == Group.Kind.POP) {
            consumer.setClientRebalance(false);
            consumer.setPopInvisibleTime(INVISIBLE.toMillis());
        }
        if (group.kind() == Group.Kind.ORDERLY) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) ->
                listener.test(Delivery.of(messages.get(0)))
                    ? ConsumeOrderlyStatus.SUCCESS : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT);
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                // The shortest delay: 1 s for a pulling consumer, and 10 s for a popping one.
                context.setDelayLevelWhenNextConsume(group.kind() == Group.Kind.POP ? 0 : 1);
                return listener.test(Delivery.of(messages.get(0)))
                    ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS : ConsumeConcurrentlyStatus.RECONSUME_LATER;
            });
        }
        consumer.start();
        return consumer::shutdown;
    }

    private AutoCloseable litePull(Predicate<Delivery> listener) throws Exception {
        DefaultLitePullConsumer consumer = endpoints.configure(new DefaultLitePullConsumer(group.name()), instance());
        consumer.setAutoCommit(false);
        for (Map.Entry<String, Filter> subscription : subscriptions.entrySet()) {
            consumer.subscribe(subscription.getKey(), selector(subscription.getValue()));
        }
        consumer.start();
        return repeat(consumer::shutdown, () -> {
            List<MessageExt> messages = consumer.poll(500);
            messages.forEach(message -> listener.test(Delivery.of(message)));
            if (!messages.isEmpty()) {
                consumer.commit();
            }
        });
    }

    private AutoCloseable grpcPush(Predicate<Delivery> listener) throws ClientException {
        return Endpoints.PROVIDER.newPushConsumerBuilder().setClientConfiguration(endpoints.grpcConfiguration())
            .setConsumerGroup(group.name()).setSubscriptionExpressions(expressions()).setConsumptionThreadCount(THREADS)
            .setMessageListener(message -> listener.test(Delivery.of(message)) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE)
            .build();
    }

    private AutoCloseable grpcSimple(Predicate<Delivery> listener) throws ClientException {
        SimpleConsumer consumer = Endpoints.PROVIDER.newSimpleConsumerBuilder().setClientConfiguration(endpoints.grpcConfiguration())
            .setConsumerGroup(group.name()).setSubscriptionExpressions(expressions()).setAwaitDuration(Duration.ofSeconds(5)).build();
        return repeat(consumer, () -> {
            for (MessageView message : consumer.receive(16, INVISIBLE)) {
                if (listener.test(Delivery.of(message))) {
                    consumer.ack(message);
                } else {
                    consumer.changeInvisibleDuration(message, Duration.ofSeconds(1));
                }
            }
        });
    }

    private interface Round {
        void run() throws ClientException;
    }

    /** Repeats a round on a new thread. Closing the result finishes the current round, and then closes the consumer. */
    private AutoCloseable repeat(AutoCloseable consumer, Round round) {
        AtomicBoolean isClosing = new AtomicBoolean();
        Thread thread = new Thread(() -> {
            while (!isClosing.get()) {
                try {
                    round.run();
                } catch (ClientException | RuntimeException error) {
                    // An acknowledgement fails if the listener hung beyond the invisible time. The message then comes again.
                    System.err.println(endpoints.name() + " " + instance() + ": " + error);
                    Waits.sleep(Duration.ofSeconds(1));
                }
            }
        });
        thread.start();
        return () -> {
            isClosing.set(true);
            thread.join();
            consumer.close();
        };
    }

    private static MessageSelector selector(Filter filter) {
        return filter.isSql() ? MessageSelector.bySql(filter.expression) : MessageSelector.byTag(filter.expression);
    }

    private Map<String, FilterExpression> expressions() {
        Map<String, FilterExpression> expressions = new HashMap<>();
        subscriptions.forEach((topic, filter) -> expressions.put(topic,
            new FilterExpression(filter.expression, filter.isSql() ? FilterExpressionType.SQL92 : FilterExpressionType.TAG)));
        return expressions;
    }
}
