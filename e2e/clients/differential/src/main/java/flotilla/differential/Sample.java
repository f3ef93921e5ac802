package flotilla.differential;

/**
 * A message of a scenario.
 *
 * @param number unique in the scenario, and the property {@code n} that SQL filters read
 * @param lane selects the message group of an ordered message, and the queue of a remoting send
 */
record Sample(int number, Topic topic, Protocol protocol, Style style, String tag, int lane, Fate fate) {
    enum Protocol { REMOTING, GRPC }

    /** How the message is sent. */
    enum Style {
        PLAIN, ORDERED, DELAY_LEVEL, TIMER, COMMITTED, COMMITTED_BY_CHECK,
        ROLLED_BACK, ROLLED_BACK_BY_CHECK, RECALLED, DUE_IN_AN_HOUR, UNDECIDED;

        boolean arrives() {
            return compareTo(ROLLED_BACK) < 0;
        }
    }

    /** What a listener does with the message. */
    enum Fate { SUCCEEDS, FAILS_ONCE, FAILS_ALWAYS, IS_SLOW, HANGS }

    String name() {
        return "m" + number;
    }

    /** The body tells listeners and transaction checkers what to do, also in another process. */
    String body() {
        return name() + " " + fate + " " + style;
    }

    static String nameIn(String body) {
        return body.split(" ")[0];
    }

    static Fate fateIn(String body) {
        return Fate.valueOf(body.split(" ")[1]);
    }

    static Style styleIn(String body) {
        return Style.valueOf(body.split(" ")[2]);
    }

    /** The two protocols map a message group to different queues, so each has its own groups. */
    String messageGroup() {
        return protocol + "-" + lane;
    }

    @Override
    public String toString() {
        return name() + "(" + topic.type() + " " + protocol + " " + style + " " + tag + " " + fate + ")";
    }
}
