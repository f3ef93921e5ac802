package flotilla.differential;

import flotilla.differential.Sample.Style;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.List;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.SendReceipt;
import org.apache.rocketmq.client.apis.producer.Transaction;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageConst;

/** Sends the messages of one scenario to one cluster. */
final class Sender implements AutoCloseable {
    /**
     * @param id the unique key
     * @param offsetId the id that a broker returns to a remoting producer, or null
     * @param dueMs the time before which the message must not be delivered
     */
    record Receipt(String id, String offsetId, long dueMs) { }

    private final Side side;
    final Producer grpc;

    Sender(Side side, List<Topic> topics) throws ClientException {
        this.side = side;
        grpc = Endpoints.PROVIDER.newProducerBuilder().setClientConfiguration(side.endpoints.grpcConfiguration())
            .setTopics(topics.stream().map(Topic::name).toArray(String[]::new))
            .setTransactionChecker(message -> {
                Style style = Sample.styleIn(Delivery.of(message).body());
                return style == Style.UNDECIDED ? TransactionResolution.UNKNOWN
                    : style.arrives() ? TransactionResolution.COMMIT : TransactionResolution.ROLLBACK;
            }).build();
    }

    Receipt send(Sample sample) throws Exception {
        long dueMs = System.currentTimeMillis() + switch (sample.style()) {
            case DELAY_LEVEL -> 1_000;
            case TIMER -> 3_000;
            // Long enough for the recall to arrive first, and short enough for the scenario to see a delivery.
            case RECALLED -> 20_000;
            case DUE_IN_AN_HOUR -> 3_600_000;
            default -> 0;
        };
        return sample.protocol() == Sample.Protocol.GRPC ? sendOverGrpc(sample, dueMs) : sendOverRemoting(sample, dueMs);
    }

    private Receipt sendOverRemoting(Sample sample, long dueMs) throws Exception {
        Topic topic = sample.topic();
        Message message = new Message(topic.name(), sample.tag(), sample.name(), sample.body().getBytes(StandardCharsets.UTF_8));
        message.putUserProperty("n", Integer.toString(sample.number()));
        message.setFlag(sample.number());
        if (sample.style() == Style.DELAY_LEVEL) {
            message.setDelayTimeLevel(1);
        } else if (topic.type() == Topic.Type.DELAY) {
            message.setDeliverTimeMs(dueMs);
        } else if (topic.type() == Topic.Type.FIFO) {
            message.putUserProperty(MessageConst.PROPERTY_SHARDING_KEY, sample.messageGroup());
        }
        SendResult result = switch (topic.type()) {
            case TRANSACTION -> side.producer.sendMessageInTransaction(message, null);
            case FIFO -> side.producer.send(message, (queues, sent, argument) -> queues.get(sample.lane() % queues.size()), null);
            default -> side.producer.send(message);
        };
        if (sample.style() == Style.RECALLED) {
            side.producer.recallMessage(topic.name(), result.getRecallHandle());
        }
        return new Receipt(result.getMsgId(), result.getOffsetMsgId(), dueMs);
    }

    private Receipt sendOverGrpc(Sample sample, long dueMs) throws ClientException {
        Topic topic = sample.topic();
        MessageBuilder message = Endpoints.PROVIDER.newMessageBuilder().setTopic(topic.name()).setTag(sample.tag())
            .setKeys(sample.name()).addProperty("n", Integer.toString(sample.number()))
            .setBody(sample.body().getBytes(StandardCharsets.UTF_8));
        if (topic.type() == Topic.Type.DELAY) {
            message.setDeliveryTimestamp(dueMs);
        } else if (topic.type() == Topic.Type.FIFO) {
            message.setMessageGroup(sample.messageGroup());
        }
        Transaction transaction = topic.type() == Topic.Type.TRANSACTION ? grpc.beginTransaction() : null;
        SendReceipt receipt = transaction == null ? grpc.send(message.build()) : grpc.send(message.build(), transaction);
        switch (sample.style()) {
            case COMMITTED -> transaction.commit();
            case ROLLED_BACK -> transaction.rollback();
            case RECALLED -> grpc.recallMessage(topic.name(), receipt.getRecallHandle());
            default -> { }
        }
        return new Receipt(receipt.getMessageId().toString(), null, dueMs);
    }

    @Override
    public void close() throws IOException {
        grpc.close();
    }
}
