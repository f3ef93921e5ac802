package flotilla.differential;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.TreeSet;

/** The deliveries and dead letters of a group on one cluster since it last settled, reduced to facts that ignore duplicates. */
final class Journal {
    private record Entry(int member, Delivery delivery, boolean hasReturned) { }

    private final Group group;
    private final List<Entry> entries = new ArrayList<>();
    private final List<Delivery> dead = new ArrayList<>();

    Journal(Group group) {
        this.group = group;
    }

    /** {@code hasReturned} is false for a listener that hangs. */
    synchronized void delivered(int member, Delivery delivery, boolean hasReturned) {
        entries.add(new Entry(member, delivery, hasReturned));
    }

    synchronized void deadLettered(List<Delivery> messages) {
        dead.addAll(messages);
    }

    synchronized void clear() {
        entries.clear();
        dead.clear();
    }

    synchronized List<Delivery> deliveries(Sample sample) {
        return entries.stream().map(Entry::delivery).filter(delivery -> delivery.name().equals(sample.name())).toList();
    }

    private Optional<Delivery> deadLetter(Sample sample) {
        return dead.stream().filter(delivery -> delivery.name().equals(sample.name())).findFirst();
    }

    /** Whether the group needs no further delivery of a message. A broadcasting member gets no retries. */
    synchronized boolean isFinished(Sample sample) {
        List<Entry> returned = entries.stream().filter(entry -> entry.hasReturned() && entry.delivery().name().equals(sample.name())).toList();
        if (group.kind() == Group.Kind.BROADCAST) {
            return returned.stream().map(Entry::member).distinct().count() == group.members();
        }
        return returned.stream().anyMatch(entry -> entry.delivery().succeeds()) || deadLetter(sample).isPresent();
    }

    synchronized Facts facts(Step.Settle step, Map<Sample, Sender.Receipt> receipts) {
        Facts facts = new Facts();
        for (Sample sample : step.compared()) {
            facts.put("finished", sample, isFinished(sample));
            if (isFinished(sample) != step.due().contains(sample)) {
                facts.unexpected.add(sample + (isFinished(sample) ? " was delivered" : " was not finished"));
            }
            List<Delivery> deliveries = deliveries(sample);
            if (deliveries.stream().anyMatch(delivery -> delivery.timeMs() < receipts.get(sample).dueMs())) {
                facts.unexpected.add(sample + " was delivered early");
            }
            if (!step.wasDisturbed()) {
                describe(facts, sample, deliveries, receipts.get(sample));
            }
        }
        if (group.kind().isOrdered()) {
            facts.put("in order", group.kind(), isInOrder(step.due()));
        }
        return facts;
    }

    private void describe(Facts facts, Sample sample, List<Delivery> deliveries, Sender.Receipt receipt) {
        TreeSet<Integer> attempts = new TreeSet<>();
        for (Delivery delivery : deliveries) {
            if (attempts.add(delivery.attempt()) && attempts.size() <= 2) {
                describe(facts, attempts.size() == 1 ? "delivery" : "retry", sample, delivery, receipt);
            }
            if (delivery.succeeds()) {
                break;
            }
        }
        facts.put("attempts", sample, attempts);
        deadLetter(sample).ifPresent(delivery -> {
            describe(facts, "dead letter", sample, delivery, receipt);
            facts.put("dead letter attempt", sample, delivery.attempt());
        });
    }

    private static void describe(Facts facts, String what, Sample sample, Delivery delivery, Sender.Receipt receipt) {
        facts.put(what + " has the id of its send", sample, delivery.id().equals(receipt.id()));
        facts.put(what + " body", sample, delivery.body());
        delivery.fields().forEach((field, value) -> facts.put(what + " " + field, sample, value));
        if (Integer.toString(sample.number()).equals(delivery.fields().get("flag"))) {
            facts.put(what + " flag", sample, "as sent");
        }
    }

    /** Whether the first deliveries of each message group came in the order of their sends. */
    private boolean isInOrder(List<Sample> due) {
        List<String> firsts = entries.stream().map(entry -> entry.delivery().name()).distinct().toList();
        Map<String, Integer> latest = new HashMap<>();
        for (Sample sample : due) {
            int position = firsts.indexOf(sample.name());
            if (sample.style() == Sample.Style.ORDERED && position >= 0 && latest.merge(sample.messageGroup(), position, Math::max) > position) {
                return false;
            }
        }
        return true;
    }
}
