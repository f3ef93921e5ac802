package flotilla.e2e;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.exception.RequestTimeoutException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.RequestCallback;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** Requests that are answered by a consumer, over whichever node either is connected to. */
final class RequestReplyCases {
    private static final int REQUESTS = 20;
    private static final long TIMEOUT_MS = Timing.timeout(15_000);
    /** Longer than what the client leaves uncompressed. */
    private static final int LONG_BODY = 6_000;

    private RequestReplyCases() {
    }

    static void register(Matrix matrix) {
        matrix.add("a_request_gets_its_own_reply", RequestReplyCases::replies);
        matrix.add("a_request_nobody_replies_to_times_out", RequestReplyCases::silence);
    }

    private static void replier(World world, String topic) throws Exception {
        DefaultMQProducer producer = world.producer();
        DefaultMQPushConsumer consumer = world.pushConsumer(world.group());
        world.start(consumer, topic, (messages, context) -> {
            for (MessageExt message : messages) {
                try {
                    Message reply = MessageUtil.createReplyMessage(message, ("re: " + Inbox.body(message)).getBytes(StandardCharsets.UTF_8));
                    producer.send(reply);
                } catch (Exception e) {
                    return ConsumeConcurrentlyStatus.RECONSUME_LATER;
                }
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        GroupCases.awaitQueues(consumer, topic, 4);
    }

    private static CompletableFuture<String> request(DefaultMQProducer requester, String topic, String body) throws Exception {
        CompletableFuture<String> reply = new CompletableFuture<>();
        requester.request(World.message(topic, "t", body), new RequestCallback() {
            @Override
            public void onSuccess(Message message) {
                // 5.3.3 calls once for the send, without a reply, and once for the reply.
                if (message != null) {
                    reply.complete(Inbox.body(message));
                }
            }

            @Override
            public void onException(Throwable e) {
                reply.completeExceptionally(e);
            }
        }, TIMEOUT_MS);
        return reply;
    }

    private static void replies(World world) throws Exception {
        String topic = world.topic(4);
        replier(world, topic);
        DefaultMQProducer requester = world.producer();
        List<String> bodies = new ArrayList<>();
        bodies.add("x".repeat(LONG_BODY));
        for (int i = 0; i < REQUESTS; i++) {
            bodies.add("request " + i);
        }
        List<CompletableFuture<String>> replies = new ArrayList<>();
        for (String body : bodies) {
            replies.add(request(requester, topic, body));
        }
        for (int i = 0; i < bodies.size(); i++) {
            Expect.equal("re: " + bodies.get(i), replies.get(i).get(TIMEOUT_MS, TimeUnit.MILLISECONDS), "reply " + i);
        }
    }

    /** The synchronous call; that of 5.3.3 takes the end of the send for the end of its wait, and always fails like this. */
    private static void silence(World world) throws Exception {
        String topic = world.topic(1);
        DefaultMQProducer requester = world.producer();
        // Routes and connections first: on a busy machine they take the whole second, which is another exception.
        for (MessageQueue queue : requester.fetchPublishMessageQueues(topic)) {
            requester.send(World.message(topic, "t", "hello"), queue, TIMEOUT_MS);
        }
        Exception failure = Expect.fails(Exception.class, "a request without a replier",
            () -> requester.request(World.message(topic, "t", "anyone?"), 1_000));
        if (!(failure instanceof RequestTimeoutException)) {
            // A stall makes the send itself time out.
            String causes = failure + " <- " + failure.getCause();
            Expect.that(causes.toLowerCase().contains("timeout"), "a request without a replier: " + causes);
            Timing.bound(false, "the request was not sent within a second: " + causes);
        }
    }
}
