package flotilla.e2e;

import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/** Observes the requests of a client. It reads headers by reflection, because their packages differ between 4.x and 5.x. */
interface RequestHook extends RPCHook {
    @Override
    default void doAfterResponse(String address, RemotingCommand request, RemotingCommand response) {
    }

    static boolean isPull(RemotingCommand request) {
        Object header = request.readCustomHeader();
        return header != null && header.getClass().getSimpleName().equals("PullMessageRequestHeader");
    }

    static Object field(RemotingCommand request, String getter) {
        Object header = request.readCustomHeader();
        try {
            return header.getClass().getMethod(getter).invoke(header);
        } catch (ReflectiveOperationException e) {
            throw new IllegalStateException(e);
        }
    }
}
