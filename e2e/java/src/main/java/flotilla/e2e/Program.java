package flotilla.e2e;

import org.apache.rocketmq.client.ClientConfig;

/** What the programs that run on their own share. */
final class Program {
    interface Body {
        void run() throws Exception;
    }

    private Program() {
    }

    /** Tells a client its name servers, {@code namesrv}, and how often to ask them for routes, {@code routes.ms}. */
    static void direct(ClientConfig client) {
        client.setNamesrvAddr(System.getProperty("namesrv"));
        client.setPollNameServerInterval(Integer.getInteger("routes.ms", client.getPollNameServerInterval()));
    }

    /** Ends the process with the program: threads of an official client that did not start would keep it. */
    static void run(Body body) {
        int code = 0;
        try {
            body.run();
        } catch (Exception e) {
            e.printStackTrace();
            code = 1;
        }
        System.exit(code);
    }
}
