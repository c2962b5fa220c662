import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.net.InetAddress;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import javax.net.ssl.SSLSocket;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.network.ConnectionMode;
import org.apache.kafka.common.security.auth.SslAuthenticationContext;
import org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder;
import org.apache.kafka.common.security.ssl.DefaultSslEngineFactory;
import org.apache.kafka.common.security.ssl.SslFactory;
import org.apache.kafka.common.security.ssl.SslPrincipalMapper;
import org.apache.kafka.common.utils.Utils;

/**
 * Does one handshake with Kafka's SslFactory for each line of input, and prints the peer's principal or "refused".
 * A line has a TLS role, a properties file and the host name to expect. In both roles, this side connects to the given port on loopback.
 */
public class Handshakes {
    public static void main(String[] arguments) throws Exception {
        var in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        var out = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        for (String line; (line = in.readLine()) != null; ) {
            String[] fields = line.split("\t");
            try (var socket = new Socket("127.0.0.1", Integer.parseInt(arguments[0]))) {
                out.println(verdict(socket, ConnectionMode.valueOf(fields[0]), fields[1], fields[2]));
            }
        }
    }

    static String verdict(Socket socket, ConnectionMode mode, String file, String host) throws IOException {
        var properties = Utils.loadProps(file);
        socket.setSoTimeout(60_000);
        try (var factory = new SslFactory(mode, properties.getProperty("ssl.client.auth"), false)) {
            factory.configure(new HashMap<>(new ConfigDef().withClientSslSupport().parse(properties)));
            var context = ((DefaultSslEngineFactory) factory.sslEngineFactory()).sslContext();
            var secured = (SSLSocket) context.getSocketFactory().createSocket(socket, host, socket.getPort(), true);
            secured.setUseClientMode(mode == ConnectionMode.CLIENT);
            secured.setSSLParameters(factory.createSslEngine(host, socket.getPort()).getSSLParameters());
            secured.startHandshake();
            var peer = new SslAuthenticationContext(secured.getSession(), InetAddress.getLoopbackAddress(), "SSL");
            return new DefaultKafkaPrincipalBuilder(null, SslPrincipalMapper.fromRules("DEFAULT")).build(peer).toString();
        } catch (SocketTimeoutException noVerdict) {
            throw noVerdict;
        } catch (IOException | KafkaException refusal) {
            System.err.println("  " + refusal);
            return "refused";
        }
    }
}
