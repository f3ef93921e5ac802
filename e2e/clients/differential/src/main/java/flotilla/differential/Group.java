package flotilla.differential;

/** The consumer group of a scenario. */
record Group(String name, Kind kind, int members, int retries) {
    enum Kind {
        PUSH, ORDERLY, BROADCAST, LITE_PULL, POP, GRPC_PUSH, GRPC_ORDERED, GRPC_SIMPLE;

        boolean isOrdered() {
            return this == ORDERLY || this == GRPC_ORDERED;
        }
    }
}
