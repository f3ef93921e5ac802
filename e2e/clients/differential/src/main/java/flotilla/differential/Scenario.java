package flotilla.differential;

import java.util.List;
import java.util.stream.Collectors;

record Scenario(List<Topic> topics, Group group, List<Step> steps) {
    @Override
    public String toString() {
        return topics + " " + group + steps.stream().map(step -> "\n  " + step).collect(Collectors.joining());
    }
}
