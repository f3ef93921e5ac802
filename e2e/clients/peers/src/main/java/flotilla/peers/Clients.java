package flotilla.peers;

import java.util.function.Consumer;

/** One producer of a topic, and at most one consumer. A new consumer continues where the last one stopped. */
interface Clients extends AutoCloseable {
    /** The topic whose producers batch their messages. */
    String BATCHED = "batched";

    /** Sends a message without waiting, and later tells `onResult` whether it was acknowledged. */
    void send(byte[] body, Consumer<Boolean> onResult) throws Exception;
}
