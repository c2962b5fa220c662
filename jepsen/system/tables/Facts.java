import java.util.Map;
import java.util.TreeMap;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.server.common.Feature;
import org.apache.kafka.server.common.MetadataVersion;
import org.apache.kafka.storage.internals.log.LogConfig;

/** Prints Kafka's error codes, feature levels and config keys for `compare`, one per line: a name, a tab and a value. */
public class Facts {
    public static void main(String[] args) {
        var facts = new TreeMap<String, String>();
        for (var error : Errors.values()) {
            facts.put("error " + error.code(), error + (error.exception() instanceof RetriableException ? " retry" : " fatal"));
        }
        facts.put("feature metadata.version", MetadataVersion.MINIMUM_VERSION.featureLevel() + "-" + MetadataVersion.LATEST_PRODUCTION.featureLevel());
        for (var feature : Feature.PRODUCTION_FEATURES) {
            facts.put("feature " + feature.featureName(), feature.minimumProduction() + "-" + feature.latestProduction());
        }
        Map.of("broker", KafkaConfig.configDef().names(), "topic", LogConfig.configKeys().keySet(), "group", GroupConfig.configNames())
            .forEach((kind, keys) -> keys.forEach(key -> facts.put(kind + " config " + key, "present")));
        facts.forEach((name, value) -> System.out.println(name + "\t" + value));
    }
}
