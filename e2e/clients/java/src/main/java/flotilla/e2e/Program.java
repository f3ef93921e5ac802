package flotilla.e2e;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.charset.StandardCharsets;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.netty.NettyClientConfig;
import org.apache.rocketmq.remoting.netty.NettyRemotingClient;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/** What the programs that run on their own share. */
final class Program {
    interface Body {
        void run() throws Exception;
    }

    private static final int WARM_UP_MS = Timing.timeout(30_000);

    private Program() {
    }

    /** Sets a client's name servers, {@code namesrv}, its interval for polling routes, {@code routes.ms}, and its timeouts. */
    static void direct(ClientConfig client) {
        Timing.extendTimeouts(client);
        client.setNamesrvAddr(System.getProperty("namesrv"));
        client.setPollNameServerInterval(Integer.getInteger("routes.ms", client.getPollNameServerInterval()));
    }

    /** Returns a {@link #direct} push consumer whose group starts at the first offset. The hook may be null. */
    static DefaultMQPushConsumer pushConsumer(String group, RPCHook hook) {
        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer(group, hook, new AllocateMessageQueueAveragely());
        direct(consumer);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        return consumer;
    }

    /** The lines of the standard input, as they arrive. */
    static Iterable<String> input() {
        return new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8)).lines()::iterator;
    }

    static synchronized void print(String line) {
        System.out.println(line);
        System.out.flush();
    }

    static Thread startDaemon(String name, Runnable work) {
        Thread thread = new Thread(work, name);
        thread.setDaemon(true);
        thread.start();
        return thread;
    }

    /** Ends the process with the program: threads of an official client that did not start would keep it. */
    static void run(Body body) {
        int code = 0;
        try {
            warmUp();
            body.run();
        } catch (Throwable e) {
            e.printStackTrace();
            code = 1;
        }
        System.exit(code);
    }

    /**
     * Loads the classes that a request needs, with a request to a socket of this process. A client would load them within the
     * 3 s of its first request, which is too short on a busy machine, and then fail to start.
     */
    private static void warmUp() throws Exception {
        RemotingCommand request = RemotingCommand.createRequestCommand(0, null);
        request.addExtField("topic", "none");
        // A frame begins with its length, which the decoder does not take.
        RemotingCommand.decode(request.encode().position(Integer.BYTES).slice());
        NettyClientConfig settings = new NettyClientConfig();
        settings.setConnectTimeoutMillis(WARM_UP_MS);
        NettyRemotingClient client = new NettyRemotingClient(settings);
        client.start();
        try (ServerSocket own = new ServerSocket(0, 1, InetAddress.getByName("127.0.0.1"))) {
            client.invokeOneway("127.0.0.1:" + own.getLocalPort(), request, WARM_UP_MS);
            own.setSoTimeout(WARM_UP_MS);
            try (var connection = own.accept()) {
                connection.setSoTimeout(WARM_UP_MS);
                connection.getInputStream().read();
            }
        } finally {
            client.shutdown();
        }
    }
}
