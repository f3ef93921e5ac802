package flotilla.differential;

import java.util.function.Predicate;

/** The expressions that scenarios subscribe with. */
enum Filter {
    ALL("*", sample -> true),
    ONE_TAG("red", sample -> sample.tag().equals("red")),
    TWO_TAGS("red || green", sample -> !sample.tag().equals("blue")),
    SQL_NUMBER("n > 2 AND n NOT BETWEEN 7 AND 9", sample -> sample.number() > 2 && (sample.number() < 7 || sample.number() > 9)),
    SQL_TAG("TAGS IN ('red', 'blue') OR absent = 1", sample -> !sample.tag().equals("green"));

    final String expression;
    final Predicate<Sample> matches;

    Filter(String expression, Predicate<Sample> matches) {
        this.expression = expression;
        this.matches = matches;
    }

    boolean isSql() {
        return name().startsWith("SQL");
    }
}
