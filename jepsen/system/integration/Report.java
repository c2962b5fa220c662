import java.io.IOException;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.common.utils.Utils;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;

/** Prints one line per test and the totals, and keeps the logs of the tests that failed. */
final class Report implements TestExecutionListener {
    private final PrintStream out;
    private final Map<TestIdentifier, Long> started = new HashMap<>();
    private int passed;
    private int failed;
    private int excluded;

    Report(PrintStream out) {
        this.out = out;
    }

    @Override
    public synchronized void executionStarted(TestIdentifier test) {
        started.put(test, System.nanoTime());
    }

    @Override
    public synchronized void executionSkipped(TestIdentifier test, String reason) {
        excluded++;
        out.printf("excluded        %s: %s%n", name(test), reason);
    }

    @Override
    public synchronized void executionFinished(TestIdentifier test, TestExecutionResult result) {
        Throwable error = result.getThrowable().orElse(null);
        if (!test.isTest() && error == null) return;
        String name = name(test);
        String timed = String.format("%5.1fs %s", (System.nanoTime() - started.get(test)) / 1e9, name);
        boolean isListed = test.isTest() && ExpectedFailure.of(name).isPresent();
        Path folder = Runner.WORK.resolve(ClusterProvider.folder(name));
        try {
            if (error == null && isListed) {
                failed++;
                out.printf("FAILED   %s: passed, but is listed in expected-failures.txt%n", timed);
            } else if (error == null) {
                passed++;
                out.printf("passed   %s%n", timed);
            } else if (isListed) {
                excluded++;
                out.printf("excluded %s: failed as expected: %s%n", timed, summary(error));
            } else {
                failed++;
                out.printf("FAILED   %s: %s%n", timed, summary(error));
                Files.writeString(Files.createDirectories(folder).resolve("failure.txt"), Utils.stackTrace(error));
                Utils.delete(folder.resolve("data").toFile());
                return;
            }
            Utils.delete(folder.toFile());
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    /** Prints the totals and returns the exit status. */
    synchronized int finish() {
        if (failed > 0) out.println("logs: " + Runner.WORK);
        boolean hasRun = started.keySet().stream().anyMatch(TestIdentifier::isTest);
        if (!hasRun) out.println("no test ran");
        out.printf("%d passed, %d failed, %d excluded%n", passed, failed, excluded);
        return hasRun && failed == 0 ? 0 : 1;
    }

    void abort(Throwable error) {
        error.printStackTrace(out);
    }

    private static String name(TestIdentifier test) {
        return test.isContainer() && test.getSource().orElse(null) instanceof MethodSource method ? Runner.name(method) : test.getDisplayName();
    }

    private static String summary(Throwable error) {
        String text = error.toString().replaceAll("\\s+", " ");
        return text.substring(0, Math.min(text.length(), 300));
    }
}
