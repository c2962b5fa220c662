// The scenario of jepsen/system/lib/transactions.py with Kafka's Java client.
// Usage: Transactions BOOTSTRAP NAME

import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public class Transactions {
    static final int PARTITIONS = 3;

    static KafkaProducer<String, String> producer(String bootstrap, String name) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "transactional.id", name);
        var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        return producer;
    }

    static void begin(KafkaProducer<String, String> producer, String topic, String value) throws Exception {
        producer.beginTransaction();
        for (int partition = 0; partition < PARTITIONS; partition++) producer.send(new ProducerRecord<>(topic, partition, null, value)).get();
    }

    public static void main(String[] args) throws Exception {
        String bootstrap = args[0], name = args[1], output = name + "-output";
        var first = producer(bootstrap, name);
        begin(first, name, "committed");
        first.commitTransaction();
        begin(first, name, "aborted");
        first.abortTransaction();
        begin(first, name, "fenced");
        var second = producer(bootstrap, name);
        try {
            first.commitTransaction();
        } catch (KafkaException e) {
            System.out.println("fenced: " + e);
        }
        first.close();
        begin(second, name, "last");
        second.commitTransaction();

        Map<String, Object> config = Map.of(
            "bootstrap.servers", bootstrap, "group.id", name, "group.protocol", "consumer",
            "isolation.level", "read_committed", "auto.offset.reset", "earliest", "enable.auto.commit", false);
        try (second; var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(name));
            List<ConsumerRecord<String, String>> records = new ArrayList<>();
            while (records.stream().filter(record -> record.value().equals("last")).count() < PARTITIONS) {
                consumer.poll(Duration.ofMillis(200)).forEach(records::add);
            }
            Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
            second.beginTransaction();
            for (var record : records) {
                second.send(new ProducerRecord<>(output, record.partition(), null, record.value()));
                offsets.put(new TopicPartition(name, record.partition()), new OffsetAndMetadata(record.offset() + 1));
            }
            second.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
            second.commitTransaction();

            begin(second, output, "aborted");
            second.sendOffsetsToTransaction(Map.of(new TopicPartition(name, 0), new OffsetAndMetadata(1)), consumer.groupMetadata());
            second.abortTransaction();
        }
    }
}
