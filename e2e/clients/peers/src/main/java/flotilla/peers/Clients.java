package flotilla.peers;

/** One producer and one consumer of a topic. A new consumer continues where the last one stopped. */
interface Clients extends AutoCloseable {
    /** Sends a message without waiting for its acknowledgement. */
    void send(byte[] body, Runnable onFailure) throws Exception;
}
