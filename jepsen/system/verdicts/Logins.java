import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.ByteArrayInputStream;
import java.io.File;
import java.io.FileInputStream;
import java.nio.charset.StandardCharsets;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Properties;
import javax.security.auth.login.Configuration;
import javax.security.sasl.SaslServer;
import kafka.docker.KafkaDockerWrapper$;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.JaasContext;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.internals.OAuthBearerSaslServer;
import org.apache.kafka.common.security.plain.internals.PlainSaslServer;
import org.apache.kafka.common.security.plain.internals.PlainServerCallbackHandler;
import org.apache.kafka.common.security.ssl.SslPrincipalMapper;
import scala.jdk.javaapi.CollectionConverters;

/** Reads the cases of logins.py from the first file, and writes the verdicts of Kafka's classes to the second. */
public class Logins {
    private static final ListenerName LISTENER = new ListenerName("L");

    public static void main(String[] args) throws Exception {
        var json = new ObjectMapper();
        var verdicts = new LinkedHashMap<String, String>();
        var system = System.getProperties();
        for (var entry : json.readTree(new File(args[0])).properties()) {
            System.setProperties((Properties) system.clone());
            Configuration.setConfiguration(null);
            try {
                verdicts.put(entry.getKey(), "User:" + user(entry.getValue()));
            } catch (Exception e) {
                System.err.println(entry.getKey() + ": " + e);
                verdicts.put(entry.getKey(), "refused");
            }
        }
        json.writeValue(new File(args[1]), verdicts);
    }

    private static String user(JsonNode attempt) throws Exception {
        var configs = configure(attempt.get("variables")).valuesWithPrefixOverride(LISTENER.configPrefix());
        String mechanism = attempt.get("mechanism").asText(), credential = attempt.get("credential").asText();
        if (mechanism.equals("SSL")) {
            try (var pem = new FileInputStream(credential)) {
                var certificate = (X509Certificate) CertificateFactory.getInstance("X.509").generateCertificate(pem);
                var mapper = SslPrincipalMapper.fromRules((String) configs.get("ssl.principal.mapping.rules"));
                return mapper.getName(certificate.getSubjectX500Principal().getName());
            }
        }
        boolean isPlain = mechanism.equals("PLAIN");
        AuthenticateCallbackHandler handler = isPlain ? new PlainServerCallbackHandler() : new OAuthBearerValidatorCallbackHandler();
        handler.configure(configs, mechanism, JaasContext.loadServerContext(LISTENER, mechanism, configs).configurationEntries());
        SaslServer server = isPlain ? new PlainSaslServer(handler) : new OAuthBearerSaslServer(handler);
        server.evaluateResponse(credential.getBytes(StandardCharsets.UTF_8));
        return server.getAuthorizationID();
    }

    private static KafkaConfig configure(JsonNode given) throws Exception {
        Map<String, String> variables = new LinkedHashMap<>();
        given.properties().forEach(variable -> variables.put(variable.getKey(), variable.getValue().asText()));
        for (String option : variables.getOrDefault("KAFKA_OPTS", "").split("\\s+")) {
            if (option.startsWith("-D")) {
                String[] halves = option.substring(2).split("=", 2);
                System.setProperty(halves[0], halves[1]);
            }
        }
        var lines = KafkaDockerWrapper$.MODULE$.getServerConfigsFromEnv(scala.collection.immutable.Map.from(CollectionConverters.asScala(variables)));
        var properties = new Properties();
        properties.load(new ByteArrayInputStream(lines.mkString("\n").getBytes(StandardCharsets.UTF_8)));
        return KafkaConfig.fromProps(properties, false);
    }
}
