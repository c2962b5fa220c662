// A member of a group: Kafka's own Java consumer. See ../member.
// Usage: java -cp JARS:CLASSES Member BOOTSTRAP TOPIC GROUP PROTOCOL FILE

import java.io.FileWriter;
import java.io.PrintWriter;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.stream.Collectors;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.WakeupException;
import org.apache.kafka.common.serialization.StringDeserializer;

public class Member {
    public static void main(String[] args) throws Exception {
        Map<String, Object> config = new HashMap<>(Map.of("bootstrap.servers", args[0], "group.id", args[2], "group.protocol", args[3], "auto.offset.reset", "earliest", "enable.auto.commit", false, "fetch.min.bytes", 100_000));
        if (args[3].equals("classic")) config.putAll(Map.of("session.timeout.ms", 6000, "heartbeat.interval.ms", 500));
        PrintWriter told = new PrintWriter(new FileWriter(args[4], true));
        KafkaConsumer<String, String> consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        Thread main = Thread.currentThread();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            consumer.wakeup();
            try { main.join(); } catch (InterruptedException e) { throw new IllegalStateException(e); }
        }));
        consumer.subscribe(List.of(args[1]));
        Set<TopicPartition> held = null;
        try {
            while (true) {
                ConsumerRecords<String, String> records;
                try {
                    records = consumer.poll(Duration.ofMillis(100));
                } catch (IllegalStateException e) {
                    // The consumer's own thread was told that it is fenced, and took a partition away, while this one read from it (as in KAFKA-16227).
                    if (!args[3].equals("consumer") || !String.valueOf(e.getMessage()).startsWith("No current assignment")) throw e;
                    told.println("refused " + System.currentTimeMillis() + " " + e.getClass().getSimpleName());
                    continue;
                }
                if (!consumer.assignment().equals(held)) {
                    held = Set.copyOf(consumer.assignment());
                    told.println("holds " + System.currentTimeMillis() + held.stream().map(p -> " " + p.partition()).sorted().collect(Collectors.joining()));
                }
                Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
                for (ConsumerRecord<String, String> r : records) {
                    told.println("seen " + r.partition() + " " + r.offset() + " " + r.value().split(" ")[1]);
                    offsets.put(new TopicPartition(r.topic(), r.partition()), new OffsetAndMetadata(r.offset() + 1));
                }
                told.flush();
                if (offsets.isEmpty()) continue;
                try {
                    consumer.commitSync(offsets);
                    offsets.forEach((part, at) -> told.println("committed " + System.currentTimeMillis() + " " + part.partition() + " " + at.offset()));
                } catch (WakeupException e) {
                    throw e;
                } catch (KafkaException e) {
                    told.println("refused " + System.currentTimeMillis() + " " + e.getClass().getSimpleName());
                }
                told.flush();
            }
        } catch (WakeupException e) {
            // Told to stop.
        } finally {
            consumer.close();
            told.close();
        }
    }
}
