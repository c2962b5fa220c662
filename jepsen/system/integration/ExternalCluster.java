import static java.util.stream.Collectors.joining;
import static java.util.stream.Collectors.toSet;

import java.io.File;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.reflect.Proxy;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.TreeMap;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BooleanSupplier;
import java.util.function.Predicate;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import kafka.server.ControllerServer;
import kafka.server.KafkaBroker;
import kafka.server.KafkaConfig;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.DescribeFeaturesOptions;
import org.apache.kafka.clients.admin.FeatureUpdate;
import org.apache.kafka.clients.admin.FeatureUpdate.UpgradeType;
import org.apache.kafka.clients.admin.QuorumInfo;
import org.apache.kafka.clients.admin.UpdateFeaturesOptions;
import org.apache.kafka.clients.consumer.GroupProtocol;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.MetadataResponse;
import org.apache.kafka.common.test.ClusterInstance;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.Type;
import org.apache.kafka.metadata.MetadataCache;
import org.apache.kafka.server.common.Feature;
import org.apache.kafka.server.common.MetadataVersion;
import org.apache.kafka.server.fault.FaultHandlerException;

/** A cluster of external processes. Where Kafka's implementation inspects a broker's objects, this one uses requests and files. */
final class ExternalCluster implements ClusterInstance {
    static final Duration WAIT = Duration.ofSeconds(60);
    /** More than the default of reconnect.backoff.max.ms with its jitter. */
    private static final Duration RECONNECT_BACKOFF_MAX = Duration.ofMillis(1500);

    private final ClusterConfig config;
    private final Type type;
    private final Path folder;
    private final Layout layout;
    private final String clusterId = Uuid.randomUuid().toString();
    private final Map<Integer, NodeProcess> nodes = new TreeMap<>();
    private volatile boolean isStopped;

    ExternalCluster(ClusterConfig config, Type type, Path folder) {
        this.config = config;
        this.type = type;
        this.folder = folder;
        layout = new Layout(config, type);
    }

    @Override
    public void start() {
        if (started()) return;
        try {
            Files.createDirectories(folder);
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
        List<String> options = new ArrayList<>(List.of("--cluster-id", clusterId));
        // The annotation's default stands for the server's latest version.
        if (config.metadataVersion() != MetadataVersion.latestTesting()) options.addAll(List.of("--release-version", config.metadataVersion().version()));
        List<Integer> ids = Stream.concat(controllerIds().stream(), brokerIds().stream()).distinct().toList();
        for (int id : ids) nodes.put(id, new NodeProcess(id, layout.properties(id, folder.resolve("data/" + id)), folder));
        for (int id : ids) nodes.get(id).format(options);
        for (int id : ids) nodes.get(id).start();
        waitForReadyBrokers();
        config.features().forEach(this::setFeature);
    }

    /** Fails if a node has exited by itself. */
    @Override
    public void stop() {
        isStopped = true;
        try {
            nodes.values().forEach(NodeProcess::checkAlive);
        } finally {
            nodes.values().forEach(NodeProcess::kill);
        }
    }

    @Override
    public void shutdownBroker(int id) {
        nodes.get(id).shutdown();
    }

    @Override
    public void startBroker(int id) {
        nodes.get(id).start();
        await("broker " + id + " to be unfenced", () -> sees(id, List.of(), metadata -> metadata.brokersById().containsKey(id)));
        // Kafka listens long before it is unfenced, so tests assume that their clients' reconnect backoff has ended by now.
        long until = System.nanoTime() + RECONNECT_BACKOFF_MAX.toNanos();
        await("the end of the reconnect backoff", () -> System.nanoTime() - until >= 0);
    }

    @Override
    public void waitForReadyBrokers() {
        awaitMetadata("all brokers", List.of(), metadata -> metadata.brokers().stream().map(Node::id).collect(toSet()).equals(brokerIds()));
    }

    @Override
    public void waitTopicCreation(String topic, int partitions) {
        awaitMetadata("topic " + topic, List.of(topic),
            metadata -> metadata.topicMetadata().stream().anyMatch(found -> found.partitionMetadata().size() == partitions));
    }

    @Override
    public void waitTopicDeletion(String topic) {
        awaitMetadata("the deletion of " + topic, List.of(topic), metadata -> metadata.errors().get(topic) == Errors.UNKNOWN_TOPIC_OR_PARTITION);
        await("the directories of " + topic + "-0 to be deleted", () -> running()
            .flatMap(id -> Stream.of(nodes.get(id).properties.getProperty("log.dirs").split(",")))
            .flatMap(disk -> Stream.of(new File(disk).list()))
            .noneMatch(name -> name.matches(Pattern.quote(topic) + "-0(\\..*-delete)?")));
    }

    /** Waits until the brokers have fetched the metadata log. No request shows how much of it they have applied. */
    @Override
    public void ensureConsistentMetadata() {
        try (Admin admin = admin()) {
            long committed = join(admin.describeMetadataQuorum().quorumInfo()).highWatermark();
            await("metadata offset " + committed, () -> {
                QuorumInfo quorum = join(admin.describeMetadataQuorum().quorumInfo());
                return running().allMatch(id -> Stream.concat(quorum.voters().stream(), quorum.observers().stream())
                    .anyMatch(replica -> replica.replicaId() == id && replica.logEndOffset() >= committed));
            });
        }
    }

    @Override
    public void waitAcls(AclBindingFilter filter, Collection<AccessControlEntry> entries) {
        ensureConsistentMetadata();
        try (Admin admin = admin()) {
            await("ACLs " + entries,
                () -> join(admin.describeAcls(filter).values()).stream().map(AclBinding::entry).collect(toSet()).equals(Set.copyOf(entries)));
        }
    }

    /** Each broker offers its lifecycle, its port, its static configuration and the live brokers. */
    @Override
    public Map<Integer, KafkaBroker> brokers() {
        Map<Integer, KafkaBroker> brokers = new TreeMap<>();
        for (int id : brokerIds()) {
            Object broker = Proxy.newProxyInstance(getClass().getClassLoader(), new Class<?>[] {KafkaBroker.class}, (self, method, args) -> {
                switch (method.getName()) {
                    case "startup" -> startBroker(id);
                    case "shutdown" -> shutdownBroker(id);
                    case "awaitShutdown" -> await("broker " + id + " to stop", () -> !nodes.get(id).isStarted());
                    default -> {
                        return query(id, method.getName());
                    }
                }
                return null;
            });
            brokers.put(id, (KafkaBroker) broker);
        }
        return brokers;
    }

    @Override
    public Map<Integer, ControllerServer> controllers() {
        throw inProcessOnly("ClusterInstance.controllers");
    }

    @Override
    public Set<GroupProtocol> supportedGroupProtocols() {
        boolean isDisabled = config.features().getOrDefault(Feature.GROUP_VERSION, (short) 1) == 0;
        return isDisabled ? Set.of(GroupProtocol.CLASSIC) : Set.of(GroupProtocol.CLASSIC, GroupProtocol.CONSUMER);
    }

    @Override public Type type() { return type; }
    @Override public ClusterConfig config() { return config; }
    @Override public String clusterId() { return clusterId; }
    @Override public boolean started() { return !nodes.isEmpty(); }
    @Override public boolean stopped() { return isStopped; }
    @Override public Set<Integer> brokerIds() { return layout.brokerPorts.keySet(); }
    @Override public Set<Integer> controllerIds() { return layout.controllerPorts.keySet(); }
    @Override public List<Integer> brokerBoundPorts() { return List.copyOf(layout.brokerPorts.values()); }
    @Override public List<Integer> controllerBoundPorts() { return List.copyOf(layout.controllerPorts.values()); }
    @Override public String bootstrapServers() { return addresses(brokerBoundPorts()); }
    @Override public String bootstrapControllers() { return addresses(controllerBoundPorts()); }
    @Override public ListenerName clientListener() { return config.brokerListenerName(); }
    @Override public ListenerName controllerListenerName() { return config.controllerListenerName(); }
    @Override public Optional<FaultHandlerException> firstFatalException() { throw inProcessOnly("ClusterInstance.firstFatalException"); }
    @Override public Optional<FaultHandlerException> firstNonFatalException() { throw inProcessOnly("ClusterInstance.firstNonFatalException"); }

    private Object query(int id, String method) {
        return switch (method) {
            case "isShutdown" -> !nodes.get(id).isStarted();
            case "boundPort" -> layout.brokerPorts.get(id);
            case "config" -> KafkaConfig.fromProps(nodes.get(id).properties, false);
            case "metadataCache" -> metadataCache(id);
            case "toString" -> "broker " + id;
            default -> throw inProcessOnly("KafkaBroker." + method);
        };
    }

    /** Offers the live brokers, from a Metadata response. */
    private Object metadataCache(int id) {
        return Proxy.newProxyInstance(getClass().getClassLoader(), new Class<?>[] {MetadataCache.class}, (self, method, args) -> {
            if (!method.getName().equals("getAliveBrokerNodes")) throw inProcessOnly("MetadataCache." + method.getName());
            var metadata = BrokerMetadata.read(layout.brokerPorts.get(id), config.brokerSecurityProtocol(), List.of());
            return metadata.map(response -> List.copyOf(response.brokers())).orElse(List.of());
        });
    }

    /** Uses UpdateFeatures, because `klamm format` has no option for feature levels. */
    private void setFeature(Feature feature, short level) {
        try (Admin admin = admin()) {
            short current = featureLevel(admin, 0, feature);
            if (current == level) return;
            var update = new FeatureUpdate(level, level > current ? UpgradeType.UPGRADE : UpgradeType.SAFE_DOWNGRADE);
            join(admin.updateFeatures(Map.of(feature.featureName(), update), new UpdateFeaturesOptions()).all());
            await(feature.featureName() + "=" + level, () -> running().allMatch(id -> featureLevel(admin, id, feature) == level));
        }
    }

    private static short featureLevel(Admin admin, int broker, Feature feature) {
        var range = join(admin.describeFeatures(new DescribeFeaturesOptions().nodeId(broker)).featureMetadata()).finalizedFeatures().get(feature.featureName());
        return range == null ? 0 : range.maxVersionLevel();
    }

    private Stream<Integer> running() {
        return brokerIds().stream().filter(id -> nodes.get(id).isStarted());
    }

    private boolean sees(int broker, List<String> topics, Predicate<MetadataResponse> condition) {
        return BrokerMetadata.read(layout.brokerPorts.get(broker), config.brokerSecurityProtocol(), topics).filter(condition).isPresent();
    }

    private void awaitMetadata(String what, List<String> topics, Predicate<MetadataResponse> condition) {
        running().forEach(id -> await("broker " + id + " to report " + what, () -> sees(id, topics, condition)));
    }

    private void await(String what, BooleanSupplier condition) {
        long deadline = System.nanoTime() + WAIT.toNanos();
        // An interrupt is left for the test, because it would turn this loop into a busy wait.
        boolean isInterrupted = false;
        try {
            while (!condition.getAsBoolean()) {
                nodes.values().forEach(NodeProcess::checkAlive);
                if (isStopped || System.nanoTime() - deadline > 0) throw new AssertionError("timed out waiting for " + what);
                isInterrupted |= Thread.interrupted();
                LockSupport.parkNanos(Duration.ofMillis(50).toNanos());
            }
        } finally {
            if (isInterrupted) Thread.currentThread().interrupt();
        }
    }

    private static <T> T join(KafkaFuture<T> future) {
        return future.toCompletionStage().toCompletableFuture().join();
    }

    private static String addresses(List<Integer> ports) {
        return ports.stream().map(port -> "localhost:" + port).collect(joining(","));
    }

    /** An Error, because the tests' wait loops retry after exceptions and failed assertions. */
    private static Error inProcessOnly(String method) {
        return new Error(method + " needs a server in the test's JVM");
    }
}
