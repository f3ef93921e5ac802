package flotilla.e2e;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.client.producer.TransactionSendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;

/** Transactions: the word of the producer decides, at once or when it is asked. */
final class TransactionCases {
    private static final long SOON_MS = 40_000;

    private TransactionCases() {
    }

    static void register(Matrix matrix, Env env) {
        matrix.add("a_commit_delivers_once_and_a_roll_back_never", TransactionCases::decided);
        matrix.add("an_undecided_transaction_is_asked_about", TransactionCases::asked);
        matrix.add("another_producer_of_the_group_answers", TransactionCases::answeredByAnother);
        // Client 5.5 refuses to send a delayed half message.
        if (!env.isNewestClient) {
            matrix.add("a_committed_message_keeps_its_delay", TransactionCases::delayed);
        }
    }

    /** Decides by the tag: commit, rollback, or anything else for later. */
    private static class ByTag implements TransactionListener {
        final AtomicInteger checks = new AtomicInteger();

        @Override
        public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
            return word(message.getTags());
        }

        @Override
        public LocalTransactionState checkLocalTransaction(MessageExt message) {
            checks.incrementAndGet();
            // Listeners with a limit of their own read it; without it this one has no answer.
            Integer.parseInt(message.getProperty(MessageConst.PROPERTY_TRANSACTION_CHECK_TIMES));
            return word(message.getTags().replace("later-", ""));
        }

        private static LocalTransactionState word(String tag) {
            return switch (tag) {
                case "commit" -> LocalTransactionState.COMMIT_MESSAGE;
                case "rollback" -> LocalTransactionState.ROLLBACK_MESSAGE;
                default -> LocalTransactionState.UNKNOW;
            };
        }
    }

    private static TransactionMQProducer producer(World world, String group, TransactionListener listener) throws Exception {
        TransactionMQProducer producer = new TransactionMQProducer(group);
        world.configure(producer);
        producer.setTransactionListener(listener);
        world.start(producer);
        return producer;
    }

    private static Message half(String topic, String tag, String body) {
        Message message = World.message(topic, tag, body);
        message.setKeys("key");
        MessageAccessor.putProperty(message, "CHECK_IMMUNITY_TIME_IN_SECONDS", "1");
        return message;
    }

    private static void decided(World world) throws Exception {
        String topic = world.topic(4);
        Inbox inbox = world.inbox(topic, "*");
        TransactionMQProducer producer = producer(world, world.env.unique("transactions"), new ByTag());
        List<String> committed = new ArrayList<>();
        for (int i = 0; i < 20; i++) {
            String tag = i % 2 == 0 ? "commit" : "rollback";
            Message message = World.message(topic, tag, tag + " " + i);
            TransactionSendResult result = producer.sendMessageInTransaction(message, null);
            Expect.equal(message.getTransactionId(), result.getTransactionId(), "transaction id");
            if (i % 2 == 0) {
                committed.add(tag + " " + i);
            }
        }
        inbox.expectExactly(committed, SOON_MS);
        for (MessageExt message : inbox.all()) {
            Expect.equal("commit", message.getTags(), "tag");
            Expect.equal(0x8, message.getSysFlag() & 0xC, "committed");
            Expect.that(message.getPreparedTransactionOffset() != 0, "the half message's position");
            Expect.equal(message.getMsgId(), message.getTransactionId(), "transaction id of " + message.getMsgId());
        }
        Expect.always("nothing else comes", 1_000, () -> inbox.size() == committed.size());
    }

    private static void asked(World world) throws Exception {
        String topic = world.topic(2);
        Inbox inbox = world.inbox(topic, "*");
        ByTag listener = new ByTag();
        TransactionMQProducer producer = producer(world, world.env.unique("transactions"), listener);
        List<String> committed = new ArrayList<>();
        for (int i = 0; i < 6; i++) {
            String tag = i % 2 == 0 ? "later-commit" : "later-rollback";
            producer.sendMessageInTransaction(half(topic, tag, tag + " " + i), null);
            if (i % 2 == 0) {
                committed.add(tag + " " + i);
            }
        }
        inbox.expectExactly(committed, SOON_MS);
        Expect.eventually("all are asked about", SOON_MS, () -> listener.checks.get() >= 6);
        Expect.always("nothing else comes", 1_000, () -> inbox.size() == committed.size());
    }

    private static void answeredByAnother(World world) throws Exception {
        String topic = world.topic(1);
        String group = world.env.unique("transactions");
        Inbox inbox = world.inbox(topic, "*");
        // On a busy machine it is asked before it has stopped.
        TransactionMQProducer first = producer(world, group, new ByTag() {
            @Override
            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                return LocalTransactionState.UNKNOW;
            }
        });
        first.sendMessageInTransaction(half(topic, "later-commit", "orphan"), null);
        world.stop(first);
        ByTag listener = new ByTag();
        TransactionMQProducer second = producer(world, group, listener);
        // It is known to a node once it has sent there, or with the next heartbeat.
        second.sendMessageInTransaction(half(topic, "rollback", "own"), null);
        inbox.expectExactly(List.of("orphan"), 60_000);
        Expect.that(listener.checks.get() >= 1, "the second producer was asked");
    }

    private static void delayed(World world) throws Exception {
        String topic = world.topic(1);
        Inbox inbox = world.inbox(topic, "*");
        TransactionMQProducer producer = producer(world, world.env.unique("transactions"), new ByTag());
        Message message = World.message(topic, "commit", "delayed");
        DelayCases.deliverAt(message, System.currentTimeMillis() + 2_000);
        long due = Long.parseLong(message.getProperty("TIMER_DELIVER_MS"));
        producer.sendMessageInTransaction(message, null);
        inbox.expectExactly(List.of("delayed"), SOON_MS);
        Expect.that(inbox.all().get(0).getStoreTimestamp() >= due, "not before its time");
    }
}
