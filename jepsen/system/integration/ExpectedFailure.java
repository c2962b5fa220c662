import java.util.ArrayList;
import java.util.List;
import java.util.Optional;

/** An entry of expected-failures.txt. */
record ExpectedFailure(Selector selector, String reason) {
    static final List<ExpectedFailure> ALL = read();

    /** The entry for this test. Those of the kind `klamm` do not apply to Kafka. */
    static Optional<ExpectedFailure> of(String test) {
        boolean isKafka = Boolean.getBoolean("runner.kafka");
        return ALL.stream().filter(entry -> entry.selector.matches(test) && !(isKafka && entry.reason.startsWith("klamm:"))).findFirst();
    }

    private static List<ExpectedFailure> read() {
        List<ExpectedFailure> entries = new ArrayList<>();
        String reason = null;
        for (String line : Runner.lines("expected-failures.txt")) {
            if (line.matches("(external|klamm): .+")) {
                reason = line;
            } else if (line.startsWith(" ") && reason != null) {
                entries.add(new ExpectedFailure(new Selector(line.strip()), reason));
            } else {
                throw new IllegalArgumentException("expected-failures.txt: neither a reason nor an indented selector after one: " + line);
            }
        }
        return entries;
    }
}
