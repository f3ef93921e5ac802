package flotilla.differential;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.Callable;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;

/** What one cluster showed in one step. */
final class Facts {
    static final String ABSENT = "absent";
    private static final String NO_RESPONSE = "failed without a response: ";
    private static final Pattern GRPC_CODE = Pattern.compile("response-code=(\\d+)");

    /** {@code aspect} says what was observed, and {@code subject} of which message or topic. */
    private record Key(String aspect, String subject) { }

    record Difference(String aspect, String subject, String apache, String flotilla) {
        @Override
        public String toString() {
            return aspect + " of " + subject + ": " + apache + " on Apache, " + flotilla + " on Flotilla";
        }
    }

    /** What the scenario did not expect. On Flotilla this is a failure, even if Apache shows the same. */
    final List<String> unexpected = new ArrayList<>();
    private final Map<Key, String> values = new TreeMap<>(Comparator.comparing(Key::subject).thenComparing(Key::aspect));

    Facts put(String aspect, Object subject, Object value) {
        values.put(new Key(aspect, subject.toString()), String.valueOf(value));
        return this;
    }

    /** Records the result of a request, or the error code with which it fails. */
    Facts ask(String aspect, Object subject, Callable<Object> request) {
        String outcome = outcome(request);
        if (outcome.startsWith(NO_RESPONSE)) {
            unexpected.add(aspect + " of " + subject + ": " + outcome);
        }
        return put(aspect, subject, outcome);
    }

    static String outcome(Callable<Object> request) {
        try {
            return String.valueOf(request.call());
        } catch (Exception error) {
            for (Throwable cause = error; cause != null; cause = cause.getCause()) {
                Matcher grpc = GRPC_CODE.matcher(String.valueOf(cause.getMessage()));
                if (grpc.find()) {
                    return "error " + grpc.group(1);
                } else if (cause instanceof MQBrokerException broker) {
                    return "error " + broker.getResponseCode();
                } else if (cause instanceof MQClientException client && client.getResponseCode() > 0 && cause.getCause() == null) {
                    return "error " + client.getResponseCode();
                } else if (cause instanceof IllegalArgumentException) {
                    // The gRPC client checks a message against the route.
                    return "error in the client";
                }
            }
            return NO_RESPONSE + error;
        }
    }

    int size() {
        return values.size();
    }

    static List<Difference> compare(Facts apache, Facts flotilla) {
        return Stream.concat(apache.values.keySet().stream(), flotilla.values.keySet().stream()).distinct()
            .map(key -> new Difference(key.aspect(), key.subject(), apache.values.getOrDefault(key, ABSENT),
                flotilla.values.getOrDefault(key, ABSENT)))
            .filter(difference -> !difference.apache().equals(difference.flotilla())).toList();
    }
}
