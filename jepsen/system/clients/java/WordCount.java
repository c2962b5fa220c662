// A Kafka Streams application with exactly_once_v2, for ../../lib/word_count.py. It counts the values of the topic `words` through a
// repartition topic and a RocksDB store, and writes every new count to `counts`. It exits when Streams reports a fatal error.
// Usage: WordCount [KEY=VALUE...]

import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

public class WordCount {
    public static void main(String[] args) {
        Properties config = new Properties();
        config.put("application.id", "word-count");
        config.put("processing.guarantee", "exactly_once_v2");
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);
        // Without a cache, each input record has one output record.
        config.put("statestore.cache.max.bytes", 0);
        // Streams processes only a few records per transaction when a commit takes longer than this, as the default of 100 ms does on a busy machine.
        config.put("commit.interval.ms", 500);
        for (String argument : args) {
            String[] pair = argument.split("=", 2);
            config.put(pair[0], pair[1]);
        }

        StreamsBuilder builder = new StreamsBuilder();
        builder.<String, String>stream("words").groupBy((key, word) -> word).count().toStream().mapValues(count -> count.toString()).to("counts");
        KafkaStreams streams = new KafkaStreams(builder.build(), config);
        streams.setStateListener((state, previous) -> {
            System.out.println("state " + state);
            if (state == KafkaStreams.State.ERROR) Runtime.getRuntime().halt(1);
        });
        streams.start();
    }
}
