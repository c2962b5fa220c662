import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.ProcessBuilder.Redirect;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.TimeUnit;

/** One node, run through the server's `format` and `serve` commands. */
final class NodeProcess {
    final Properties properties;
    private final Path file;
    private final Path log;
    /** Null while the node is meant to be down. */
    private volatile Process process;
    private boolean isKilled;

    NodeProcess(int id, Properties properties, Path folder) {
        this.properties = properties;
        file = folder.resolve("node-" + id + ".properties");
        log = folder.resolve("node-" + id + ".log");
    }

    void format(List<String> options) {
        try (var out = Files.newOutputStream(file)) {
            properties.store(out, null);
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
        if (await(spawn("format", options)) != 0) throw failure("format failed");
    }

    synchronized void start() {
        // A test that has timed out may still be running.
        if (isKilled) throw new IllegalStateException("the test has ended");
        if (process == null) process = spawn("serve", List.of());
    }

    boolean isStarted() {
        return process != null;
    }

    /** Sends SIGTERM and waits for the exit. */
    void shutdown() {
        checkAlive();
        Process stopping;
        synchronized (this) {
            stopping = process;
            process = null;
        }
        if (stopping == null) return;
        stopping.destroy();
        int status = await(stopping);
        // 143 is a JVM's status after SIGTERM.
        if (status != 0 && status != 143) throw failure("shutdown ended with status " + status);
    }

    /** Fails if the node has exited although nothing stopped it. */
    void checkAlive() {
        Process running = process;
        if (running != null && !running.isAlive()) throw failure("exited with status " + running.exitValue());
    }

    synchronized void kill() {
        isKilled = true;
        if (process != null) process.destroyForcibly().onExit().join();
        process = null;
    }

    private Process spawn(String command, List<String> options) {
        List<String> words = new ArrayList<>(List.of(System.getProperty("runner.server"), command));
        words.addAll(options);
        words.add(file.toString());
        try {
            return new ProcessBuilder(words).redirectErrorStream(true).redirectOutput(Redirect.appendTo(log.toFile())).start();
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    /** Not interruptible: tests interrupt threads that are restarting a broker. */
    private int await(Process child) {
        if (child.onExit().completeOnTimeout(null, ExternalCluster.WAIT.toSeconds(), TimeUnit.SECONDS).join() != null) return child.exitValue();
        child.destroyForcibly();
        throw failure("did not exit within " + ExternalCluster.WAIT.toSeconds() + " s");
    }

    private AssertionError failure(String what) {
        try {
            List<String> lines = Files.readAllLines(log);
            String cause = lines.stream().filter(line -> line.matches(".*(ERROR|error:|Exception\\b|panicked).*")).findFirst()
                .orElse(lines.isEmpty() ? "no output" : lines.get(lines.size() - 1));
            return new AssertionError(log.getFileName() + ": " + what + ": " + cause);
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }
}
