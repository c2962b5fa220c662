import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** Ledger PROPERTIES STOP_FILE: the Java writer of lib/secure_upgrade_clients.py. Prints the number of each finished round. */
public class Ledger {
    public static void main(String[] args) throws Exception {
        Properties config = new Properties();
        config.load(Files.newBufferedReader(Path.of(args[0])));
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            for (int round = 0; !Files.exists(Path.of(args[1])); round++) {
                write(producer, round, "committed");
                producer.commitTransaction();
                write(producer, round, "aborted");
                producer.abortTransaction();
                System.out.println("finished round " + round);
                Thread.sleep(50);
            }
        }
    }

    static void write(KafkaProducer<String, String> producer, int round, String outcome) {
        producer.beginTransaction();
        for (String topic : List.of("app-events", "app-state")) {
            for (int partition = 0; partition < 3; partition++) {
                for (String key : List.of("java-" + round, "java-hot")) {
                    producer.send(new ProducerRecord<>(topic, partition, key, outcome + "-" + round));
                }
            }
        }
        producer.flush();
    }
}
