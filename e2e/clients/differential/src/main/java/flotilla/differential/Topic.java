package flotilla.differential;

record Topic(String name, Type type, int queues) {
    /** The values of the attribute {@code message.type}. */
    enum Type { NORMAL, FIFO, DELAY, TRANSACTION }

    @Override
    public String toString() {
        return name + "(" + type + " " + queues + " queues)";
    }
}
