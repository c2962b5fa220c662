// The cases of ../../lib/security_cases.py with Kafka's Java client.
// Usage: Security CASES

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.File;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.UnsupportedCallbackException;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerToken;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerTokenCallback;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class Security {
    static final Duration TIMEOUT = Duration.ofSeconds(30);

    public record Case(String name, String action, String topic, String group, String bootstrap, String authority, String keystore,
        String mechanism, String user, String secret, double seconds) {}

    record Token(String value, Set<String> scope, long lifetimeMs, String principalName, Long startTimeMs) implements OAuthBearerToken {}

    // Sends the token without validating it, so that a bad one reaches the broker.
    public static class TokenHandler implements AuthenticateCallbackHandler {
        Token token;

        public void configure(Map<String, ?> config, String mechanism, List<AppConfigurationEntry> entries) {
            var options = entries.get(0).getOptions();
            long now = System.currentTimeMillis();
            token = new Token((String) options.get("password"), Set.of(), now + 3_600_000, (String) options.get("username"), now);
        }

        public void handle(Callback[] callbacks) throws UnsupportedCallbackException {
            for (var callback : callbacks) {
                if (!(callback instanceof OAuthBearerTokenCallback request)) throw new UnsupportedCallbackException(callback);
                request.token(token);
            }
        }

        public void close() {}
    }

    static Map<String, Object> config(Case c) {
        Map<String, Object> config = new HashMap<>(Map.of("bootstrap.servers", c.bootstrap, "metric.reporters", ""));
        config.put("security.protocol", (c.mechanism.isEmpty() ? "" : "SASL_") + (c.authority.isEmpty() ? "PLAINTEXT" : "SSL"));
        if (!c.authority.isEmpty()) config.putAll(Map.of("ssl.truststore.type", "PEM", "ssl.truststore.location", c.authority));
        if (!c.keystore.isEmpty()) config.putAll(Map.of("ssl.keystore.type", "PEM", "ssl.keystore.location", c.keystore));
        if (c.mechanism.isEmpty()) return config;
        String module = switch (c.mechanism) {
            case "PLAIN" -> "plain.PlainLoginModule";
            case "OAUTHBEARER" -> "oauthbearer.OAuthBearerLoginModule";
            default -> "scram.ScramLoginModule";
        };
        config.put("sasl.mechanism", c.mechanism);
        config.put("sasl.jaas.config", "org.apache.kafka.common.security.%s required username=\"%s\" password=\"%s\";".formatted(module, c.user, c.secret));
        if (c.mechanism.equals("OAUTHBEARER")) config.put("sasl.login.callback.handler.class", TokenHandler.class);
        return config;
    }

    static double metric(KafkaProducer<?, ?> producer, String name) {
        return producer.metrics().values().stream().filter(metric -> metric.metricName().name().equals(name))
            .mapToDouble(metric -> (double) metric.metricValue()).sum();
    }

    static void produce(Case c) throws Exception {
        boolean hold = c.action.equals("hold");
        var config = config(c);
        config.put("max.block.ms", TIMEOUT.toMillis());
        // A producer that cannot log in again keeps its record until the delivery timeout.
        if (hold) config.putAll(Map.of("enable.idempotence", false, "retries", 0, "request.timeout.ms", 15000, "delivery.timeout.ms", 20000));
        var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
        try {
            var record = new ProducerRecord<String, String>(c.topic, c.name);
            producer.send(record).get();
            if (!hold) return;
            Thread.sleep((long) (c.seconds * 1000));
            producer.send(record).get();
            if (metric(producer, "connection-close-total") > 0) throw new IllegalStateException("a connection was closed");
            if (metric(producer, "successful-reauthentication-total") == 0) throw new IllegalStateException("no re-authentication");
        } finally {
            producer.close(Duration.ZERO);
        }
    }

    static void consume(Case c) {
        var config = config(c);
        config.putAll(Map.of("group.id", c.group, "group.protocol", "consumer", "auto.offset.reset", "earliest", "enable.auto.commit", false));
        try (var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(c.topic));
            var records = consumer.poll(TIMEOUT);
            String value = records.isEmpty() ? "nothing" : records.iterator().next().value();
            if (!value.equals(c.name)) throw new IllegalStateException("read " + value);
            consumer.commitSync();
        }
    }

    static String outcome(Case c) {
        try {
            if (!c.action.equals("consume")) produce(c);
            if (c.action.equals("consume") || c.action.equals("round-trip")) consume(c);
            return "ok";
        } catch (Exception e) {
            var text = new StringBuilder(e.toString());
            for (var cause = e.getCause(); cause != null; cause = cause.getCause()) text.append("; caused by ").append(cause);
            return text.toString();
        }
    }

    public static void main(String[] args) throws Exception {
        var json = new ObjectMapper();
        Map<String, String> outcomes = new ConcurrentHashMap<>();
        var threads = Arrays.stream(json.readValue(new File(args[0]), Case[].class)).map(c -> new Thread(() -> outcomes.put(c.name, outcome(c)))).toList();
        threads.forEach(Thread::start);
        for (var thread : threads) thread.join();
        System.out.println(json.writeValueAsString(outcomes));
    }
}
