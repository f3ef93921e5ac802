package flotilla.grpc;

import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.message.Message;
import org.apache.rocketmq.client.apis.producer.Producer;

/** Has the lines of the manual, {@code docs/examples/first-message.md}; a test compares them. */
final class QuickStart {
    private static final int TRIES = 3;

    private QuickStart() {
    }

    /**
     * The first send loads the client's classes within its 3 s, which is too short on a busy machine. The client's threads
     * would keep the process after a failure.
     */
    public static void main(String[] arguments) {
        for (int tries = 0; tries < TRIES; tries++) {
            try {
                send();
                System.exit(0);
            } catch (Throwable error) {
                error.printStackTrace();
            }
        }
        System.exit(1);
    }

    private static void send() throws Exception {
        ClientServiceProvider provider = ClientServiceProvider.loadService();
        ClientConfiguration client = ClientConfiguration.newBuilder().setEndpoints("localhost:8081").build();
        Producer producer = provider.newProducerBuilder().setClientConfiguration(client).build();
        Message message = provider.newMessageBuilder().setTopic("hello").setBody("world".getBytes()).build();
        System.out.println(producer.send(message).getMessageId());
    }
}
