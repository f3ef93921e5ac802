package flotilla.differential;

import java.time.Duration;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;

/** Where the clients of one cluster connect. {@code name} is {@code apache} or {@code flotilla}. */
record Endpoints(String name, String cluster, String nameServers, String grpc) {
    static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();
    /** No request should fail only because the machine stalls. */
    static final int REQUEST_TIMEOUT_MS = 30_000;

    /** Reads the properties {@code NAME.cluster}, {@code NAME.namesrv} and {@code NAME.grpc}. */
    static Endpoints of(String name) {
        return new Endpoints(name, System.getProperty(name + ".cluster"), System.getProperty(name + ".namesrv"),
            System.getProperty(name + ".grpc"));
    }

    /** Configures a remoting client. Clients with the same instance name share their connections. */
    <C extends ClientConfig> C configure(C client, String instance) {
        client.setNamesrvAddr(nameServers);
        client.setInstanceName(name + "-" + instance);
        client.setMqClientApiTimeout(REQUEST_TIMEOUT_MS);
        // With the defaults, a scenario would mostly wait for the route of a retry topic and for offset commits.
        client.setPollNameServerInterval(5_000);
        client.setHeartbeatBrokerInterval(5_000);
        client.setPersistConsumerOffsetInterval(1_000);
        return client;
    }

    ClientConfiguration grpcConfiguration() {
        return ClientConfiguration.newBuilder().setEndpoints(grpc).enableSsl(false)
            .setRequestTimeout(Duration.ofMillis(REQUEST_TIMEOUT_MS)).build();
    }
}
