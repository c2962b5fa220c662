import java.io.IOException;
import java.io.PrintStream;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.regex.Pattern;
import org.junit.platform.engine.DiscoverySelector;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.Launcher;
import org.junit.platform.launcher.LauncherDiscoveryRequest;
import org.junit.platform.launcher.TestPlan;
import org.junit.platform.launcher.core.LauncherConfig;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/** Selects test methods and runs them on a pool of threads. `run` supplies the system properties. */
final class Runner {
    static final Path HOME = Path.of(System.getProperty("runner.home"));
    static final Path WORK = Path.of(System.getProperty("java.io.tmpdir"));

    /** These tests count in static fields of Kafka's mock classes, so only one of them may run at a time. */
    private static final Pattern SHARES_STATE = Pattern.compile("Intercept|ClusterResourceListener");
    private static final Map<String, String> JUNIT = Map.of(
        "junit.jupiter.extensions.autodetection.enabled", "true",
        "junit.jupiter.extensions.autodetection.include", "ClusterProvider",
        // For setup and teardown. Test methods have their own limits.
        "junit.jupiter.execution.timeout.default", "120s",
        // Also ends the wait for a test that ignores interrupts.
        "junit.jupiter.execution.timeout.thread.mode.default", "SEPARATE_THREAD");

    /** Whether the tests in expected-failures.txt run. */
    static boolean runsListed;

    public static void main(String[] args) throws Exception {
        int jobs = 4;
        List<Selector> selectors = new ArrayList<>();
        for (var rest = List.of(args).iterator(); rest.hasNext();) {
            String arg = rest.next();
            switch (arg) {
                case "--jobs" -> {
                    String count = rest.hasNext() ? rest.next() : "";
                    if (!count.matches("[1-9][0-9]{0,2}")) refuse("--jobs needs a number from 1 to 999");
                    jobs = Integer.parseInt(count);
                }
                case "--listed" -> runsListed = true;
                case "--quick" -> lines("quick.txt").forEach(line -> selectors.add(new Selector(line)));
                default -> selectors.add(new Selector(arg));
            }
        }
        List<MethodSource> methods = discover();
        for (Selector selector : selectors) requireMatch(selector, methods, "");
        for (var entry : ExpectedFailure.ALL) requireMatch(entry.selector(), methods, " in expected-failures.txt");

        Report report = new Report(System.out);
        PrintStream clients = new PrintStream(WORK.resolve("clients.log").toFile());
        System.setOut(clients);
        System.setErr(clients);
        var tasks = methods.stream()
            .filter(method -> selectors.isEmpty() || selectors.stream().anyMatch(selector -> selector.matches(name(method))))
            .<Callable<Object>>map(method -> Executors.callable(() -> execute(method, report)));
        int status = 1;
        try {
            for (var task : Executors.newFixedThreadPool(jobs).invokeAll(tasks.toList())) task.get();
            status = report.finish();
        } catch (ExecutionException e) {
            report.abort(e.getCause());
        }
        // Tests that timed out can leave threads behind.
        Runtime.getRuntime().halt(status);
    }

    /** The lines of a file in this folder, without comments and empty lines. */
    static List<String> lines(String file) {
        try {
            return Files.readAllLines(HOME.resolve(file)).stream().filter(line -> !line.isBlank() && !line.startsWith("#")).toList();
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    static String name(MethodSource method) {
        return method.getJavaClass().getSimpleName() + "." + method.getMethodName();
    }

    private static List<MethodSource> discover() {
        var roots = DiscoverySelectors.selectClasspathRoots(Set.of(Path.of(System.getProperty("runner.tests"))));
        TestPlan plan = launcher().discover(request(roots.get(0)));
        return plan.getRoots().stream().flatMap(root -> plan.getDescendants(root).stream()).flatMap(test -> test.getSource().stream())
            .filter(MethodSource.class::isInstance).map(MethodSource.class::cast).sorted(Comparator.comparing(Runner::name)).toList();
    }

    private static void execute(MethodSource method, Report report) {
        synchronized (SHARES_STATE.matcher(name(method)).find() ? SHARES_STATE : new Object()) {
            launcher().execute(request(DiscoverySelectors.selectMethod(method.getJavaClass(), method.getJavaMethod())), report);
        }
    }

    /** Without Kafka's filter, which would silently omit the tests that are marked as flaky. */
    private static Launcher launcher() {
        return LauncherFactory.create(LauncherConfig.builder().enablePostDiscoveryFilterAutoRegistration(false).build());
    }

    private static LauncherDiscoveryRequest request(DiscoverySelector selector) {
        return LauncherDiscoveryRequestBuilder.request().selectors(selector).configurationParameters(JUNIT).build();
    }

    private static void requireMatch(Selector selector, List<MethodSource> methods, String where) {
        if (methods.stream().noneMatch(method -> selector.matches(name(method)))) refuse("no test matches " + selector.text() + where);
    }

    private static void refuse(String reason) {
        System.err.println(reason);
        System.exit(1);
    }
}
