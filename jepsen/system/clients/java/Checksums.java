import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Map;
import java.util.zip.CRC32C;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteBufferDeserializer;

/** Checksums BOOTSTRAP TOPIC: prints the partition, offset, timestamp and CRC-32C of each committed record, for lib/tiered_clients.py. */
public class Checksums {
    public static void main(String[] args) {
        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "isolation.level", "read_committed", "auto.offset.reset", "none");
        try (var consumer = new KafkaConsumer<ByteBuffer, ByteBuffer>(config, new ByteBufferDeserializer(), new ByteBufferDeserializer())) {
            var partitions = consumer.partitionsFor(args[1]).stream().map(it -> new TopicPartition(it.topic(), it.partition())).toList();
            consumer.assign(partitions);
            consumer.seekToBeginning(partitions);
            var ends = consumer.endOffsets(partitions);
            var lines = new StringBuilder();
            while (partitions.stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    var crc = new CRC32C();
                    crc.update(record.value());
                    lines.append(record.partition() + " " + record.offset() + " " + record.timestamp() + " " + crc.getValue() + "\n");
                }
            }
            System.out.print(lines);
        }
    }
}
