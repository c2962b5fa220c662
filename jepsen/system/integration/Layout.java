import static java.util.stream.Collectors.joining;
import static org.apache.kafka.common.test.JaasUtils.KAFKA_PLAIN_ADMIN;
import static org.apache.kafka.common.test.JaasUtils.KAFKA_PLAIN_ADMIN_PASSWORD;
import static org.apache.kafka.common.test.JaasUtils.KAFKA_PLAIN_USER1;
import static org.apache.kafka.common.test.JaasUtils.KAFKA_PLAIN_USER1_PASSWORD;

import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.TreeMap;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.TestKitDefaults;
import org.apache.kafka.common.test.api.Type;

/** The node ids, ports and server properties of the cluster that a test asks for. */
final class Layout {
    /** The network namespace is private, so every port below the ephemeral range is free. */
    private static final AtomicInteger NEXT_PORT = new AtomicInteger(10_000);

    final Map<Integer, Integer> brokerPorts = new TreeMap<>();
    final Map<Integer, Integer> controllerPorts = new TreeMap<>();
    private final ClusterConfig config;

    Layout(ClusterConfig config, Type type) {
        this.config = config;
        int firstController = type == Type.CO_KRAFT ? 0 : TestKitDefaults.CONTROLLER_ID_OFFSET;
        for (int i = 0; i < config.numBrokers(); i++) brokerPorts.put(i, NEXT_PORT.getAndIncrement());
        for (int i = 0; i < config.numControllers(); i++) controllerPorts.put(firstController + i, NEXT_PORT.getAndIncrement());
    }

    /** The test's own properties come last and are passed on unchanged, even if the server will refuse them. */
    Properties properties(int id, Path data) {
        if (config.standalone()) throw new UnsupportedOperationException("the runner starts only static quorums");
        Properties properties = new Properties();
        List<String> roles = new ArrayList<>();
        List<String> listeners = new ArrayList<>();
        String broker = config.brokerListenerName().value();
        String controller = config.controllerListenerName().value();
        if (brokerPorts.containsKey(id)) {
            roles.add("broker");
            listeners.add(broker + "://localhost:" + brokerPorts.get(id));
            secure(properties, config.brokerListenerName(), config.brokerSecurityProtocol(), true);
        }
        if (controllerPorts.containsKey(id)) {
            roles.add("controller");
            listeners.add(controller + "://localhost:" + controllerPorts.get(id));
            // The tests rely on Kafka's defaults.
            properties.put("default.replication.factor", "1");
        }
        properties.put("min.insync.replicas", "1");
        secure(properties, config.controllerListenerName(), config.controllerSecurityProtocol(), controllerPorts.containsKey(id));
        int disks = brokerPorts.containsKey(id) ? config.numDisksPerBroker() : 1;
        properties.putAll(Map.of(
            "node.id", Integer.toString(id),
            "process.roles", String.join(",", roles),
            "listeners", String.join(",", listeners),
            "listener.security.protocol.map",
            broker + ":" + config.brokerSecurityProtocol() + "," + controller + ":" + config.controllerSecurityProtocol(),
            "inter.broker.listener.name", broker,
            "controller.listener.names", controller,
            "controller.quorum.voters",
            controllerPorts.entrySet().stream().map(voter -> voter.getKey() + "@localhost:" + voter.getValue()).collect(joining(",")),
            "log.dirs", IntStream.range(0, disks).mapToObj(disk -> data.resolve("disk-" + disk).toString()).collect(joining(",")),
            // Kafka would allocate 128 MiB per broker.
            "log.cleaner.dedupe.buffer.size", "2097152"));
        // Kafka's own framework enables both, and some tests check it. klamm has no unreleased versions.
        properties.putAll(Map.of("unstable.api.versions.enable", "true", "unstable.feature.versions.enable", "true"));
        properties.putAll(config.serverProperties());
        properties.putAll(config.perServerOverrideProperties().getOrDefault(id, Map.of()));
        return properties;
    }

    /** The tests expect two PLAIN users, and an authorizer on each node that serves a SASL listener. */
    private static void secure(Properties properties, ListenerName listener, SecurityProtocol protocol, boolean isServed) {
        if (protocol == SecurityProtocol.PLAINTEXT) return;
        if (protocol != SecurityProtocol.SASL_PLAINTEXT) throw new UnsupportedOperationException("the runner does not set up " + protocol);
        properties.putAll(Map.of(
            "sasl.enabled.mechanisms", "PLAIN",
            "sasl.mechanism.inter.broker.protocol", "PLAIN",
            "sasl.mechanism.controller.protocol", "PLAIN",
            listener.saslMechanismConfigPrefix("PLAIN") + "sasl.jaas.config",
            ("org.apache.kafka.common.security.plain.PlainLoginModule required"
                + " username=\"%1$s\" password=\"%2$s\" user_%1$s=\"%2$s\" user_%3$s=\"%4$s\";")
                .formatted(KAFKA_PLAIN_ADMIN, KAFKA_PLAIN_ADMIN_PASSWORD, KAFKA_PLAIN_USER1, KAFKA_PLAIN_USER1_PASSWORD)));
        if (!isServed) return;
        properties.put("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer");
        properties.put("super.users", "User:" + KAFKA_PLAIN_ADMIN);
    }
}
