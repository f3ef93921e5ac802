package flotilla.differential;

import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.common.message.MessageExt;

/**
 * A message as an application sees it.
 *
 * @param attempt 1 for the first delivery
 * @param fields everything else that should be the same on both clusters
 */
record Delivery(String body, String id, int attempt, long timeMs, Map<String, String> fields) {
    /** Properties whose values are times, ids, addresses or positions. Only their presence is compared. */
    private static final Set<String> VARYING = Set.of("UNIQ_KEY", "CONSUME_START_TIME", "MIN_OFFSET", "MAX_OFFSET", "POP_CK",
        "1ST_POP_TIME", "ORIGIN_MESSAGE_ID", "DLQ_ORIGIN_MESSAGE_ID", "REAL_QID", "CLUSTER", "TIMER_DELIVER_MS", "TIMER_OUT_MS",
        "TIMER_ENQUEUE_MS", "TIMER_DEQUEUE_MS", "TRANSACTION_CHECK_TIMES", "TRAN_PREPARED_QUEUE_OFFSET", "__transactionId__",
        "__BORNHOST", "BORN_TIMESTAMP");

    static Delivery of(MessageExt message) {
        Map<String, String> fields = properties(message.getProperties());
        fields.put("topic", message.getTopic());
        fields.put("flag", Integer.toString(message.getFlag()));
        return new Delivery(new String(message.getBody(), StandardCharsets.UTF_8), message.getMsgId(),
            message.getReconsumeTimes() + 1, System.currentTimeMillis(), fields);
    }

    static Delivery of(MessageView message) {
        Map<String, String> fields = properties(message.getProperties());
        fields.put("topic", message.getTopic());
        fields.put("keys", message.getKeys().toString());
        message.getTag().ifPresent(tag -> fields.put("tag", tag));
        message.getMessageGroup().ifPresent(group -> fields.put("message group", group));
        message.getDeliveryTimestamp().ifPresent(time -> fields.put("delivery time", "set"));
        return new Delivery(StandardCharsets.UTF_8.decode(message.getBody()).toString(), message.getMessageId().toString(),
            message.getDeliveryAttempt(), System.currentTimeMillis(), fields);
    }

    private static Map<String, String> properties(Map<String, String> properties) {
        Map<String, String> fields = new TreeMap<>();
        properties.forEach((name, value) -> fields.put("property " + name, VARYING.contains(name) ? "set" : value));
        return fields;
    }

    String name() {
        return Sample.nameIn(body);
    }

    Sample.Fate fate() {
        return Sample.fateIn(body);
    }

    /** Whether a listener reports success for this attempt. */
    boolean succeeds() {
        return fate() != Sample.Fate.FAILS_ALWAYS && (fate() != Sample.Fate.FAILS_ONCE || attempt > 1);
    }
}
