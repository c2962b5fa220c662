// Runs the main methods of several classes in one JVM, one after the other, to pay for its start only once.
// Each line of standard input is a JSON array of a class name and its arguments.
// Each line of standard output is a JSON object with the exit `status` and the `output` of that run.

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.ByteArrayOutputStream;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.reflect.InvocationTargetException;
import java.util.Arrays;
import java.util.Map;
import org.apache.kafka.common.utils.internals.Exit;
import org.slf4j.LoggerFactory;

public class Launcher {
    // An Error, so that a tool does not catch it and exit again with another status.
    static class Exited extends Error {
        final int status;

        Exited(int status) {
            this.status = status;
        }
    }

    static int run(String[] command) throws ReflectiveOperationException {
        try {
            Class.forName(command[0]).getMethod("main", String[].class).invoke(null, (Object) Arrays.copyOfRange(command, 1, command.length));
            return 0;
        } catch (InvocationTargetException e) {
            if (e.getCause() instanceof Exited exited) return exited.status;
            e.getCause().printStackTrace();
            return 1;
        }
    }

    public static void main(String[] args) throws Exception {
        // Binds the log to the real standard error.
        LoggerFactory.getLogger(Launcher.class);
        var results = System.out;
        var output = new ByteArrayOutputStream();
        System.setOut(new PrintStream(output, true));
        System.setErr(System.out);
        Exit.setExitProcedure((status, message) -> {
            throw new Exited(status);
        });
        var json = new ObjectMapper();
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; output.reset()) {
            int status = run(json.readValue(line, String[].class));
            results.println(json.writeValueAsString(Map.of("status", status, "output", output.toString())));
        }
        System.exit(0);
    }
}
