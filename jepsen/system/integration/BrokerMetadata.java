import static org.apache.kafka.server.IntegrationTestUtils.sendAndReceive;

import java.io.IOException;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Optional;
import org.apache.kafka.common.message.SaslAuthenticateRequestData;
import org.apache.kafka.common.message.SaslHandshakeRequestData;
import org.apache.kafka.common.requests.MetadataRequest;
import org.apache.kafka.common.requests.MetadataResponse;
import org.apache.kafka.common.requests.SaslAuthenticateRequest;
import org.apache.kafka.common.requests.SaslHandshakeRequest;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.test.JaasUtils;

/** Reads one broker's view of the cluster. The admin client cannot direct a Metadata request to a given broker. */
final class BrokerMetadata {
    private BrokerMetadata() {}

    /** Empty if the broker does not respond. */
    static Optional<MetadataResponse> read(int port, SecurityProtocol protocol, List<String> topics) {
        try (Socket socket = new Socket("localhost", port)) {
            socket.setSoTimeout(5_000);
            socket.setTcpNoDelay(true);
            if (protocol == SecurityProtocol.SASL_PLAINTEXT) {
                byte[] login = ("\0" + JaasUtils.KAFKA_PLAIN_ADMIN + "\0" + JaasUtils.KAFKA_PLAIN_ADMIN_PASSWORD).getBytes(StandardCharsets.UTF_8);
                sendAndReceive(new SaslHandshakeRequest.Builder(new SaslHandshakeRequestData().setMechanism("PLAIN")).build(), socket);
                sendAndReceive(new SaslAuthenticateRequest.Builder(new SaslAuthenticateRequestData().setAuthBytes(login)).build(), socket);
            }
            MetadataResponse response = sendAndReceive(new MetadataRequest.Builder(topics, false).build(), socket);
            return Optional.of(response);
        } catch (IOException e) {
            return Optional.empty();
        }
    }
}
