import java.io.IOException;
import java.lang.management.ManagementFactory;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** The modes `produce` and `latency` of loadgen.c, with Kafka's Java clients. Properties apply to the producer. */
public final class LoadGen {
    private static final Map<String, String> options = new HashMap<>(Map.of("size", "1024", "rate", "2000", "timeout", "120"));
    private static final AtomicLong acknowledged = new AtomicLong(), received = new AtomicLong();
    private static KafkaProducer<byte[], byte[]> producer;
    private static KafkaConsumer<byte[], byte[]> consumer;
    private static List<TopicPartition> partitions;
    private static String topic;
    private static long sent, start, seconds, cpu;

    private static void fail(Object why) {
        System.err.println(why);
        Runtime.getRuntime().halt(1);
    }

    private static int number(String option) {
        return Integer.parseInt(options.get(option));
    }

    private static long cpuNanos() {
        return ((com.sun.management.OperatingSystemMXBean) ManagementFactory.getOperatingSystemMXBean()).getProcessCpuTime();
    }

    private static void begin() throws IOException {
        System.out.println("ready");
        if (System.in.read() < 0) fail("stdin closed before the start");
        cpu = cpuNanos();
        start = System.nanoTime();
    }

    private static void end() {
        seconds = System.nanoTime() - start;
        cpu = cpuNanos() - cpu;
        System.out.println("done");
    }

    /** Round-robin to all partitions. */
    private static void send(byte[] value) {
        producer.send(new ProducerRecord<>(topic, (int) (sent++ % partitions.size()), null, value), (metadata, error) -> {
            if (error != null) fail(error);
            acknowledged.incrementAndGet();
        });
    }

    private static void awaitAll(AtomicLong counter, String state) throws InterruptedException {
        for (long deadline = System.nanoTime() + number("timeout") * 1_000_000_000L; counter.get() < sent; Thread.sleep(2)) {
            if (System.nanoTime() > deadline) fail("timed out with " + counter + " of " + sent + " records " + state);
        }
    }

    private static long countStored() {
        return consumer.endOffsets(partitions).values().stream().mapToLong(Long::longValue).sum();
    }

    private static void produce(int records) throws Exception {
        byte[] value = new byte[number("size")];
        new Random(1).nextBytes(value);
        long before = countStored();
        // Unmeasured, for the JIT compiler.
        while (sent < records / 10) send(value);
        awaitAll(acknowledged, "acknowledged");
        begin();
        for (int i = 0; i < records; i++) send(value);
        awaitAll(acknowledged, "acknowledged");
        end();
        long stored = countStored() - before;
        if (stored != sent) fail("sent " + sent + " records, but " + stored + " were stored");
    }

    /** A value begins with the process id, the sequence and the intended send time. A negative sequence precedes the measurement. */
    private static byte[] stamped(long sequence, long due) {
        return ByteBuffer.allocate(number("size")).putLong(ProcessHandle.current().pid()).putLong(sequence).putLong(due).array();
    }

    private static void receiveForever(double[] latencies) {
        while (true) {
            for (ConsumerRecord<byte[], byte[]> record : consumer.poll(Duration.ofMillis(100))) {
                ByteBuffer stamp = ByteBuffer.wrap(record.value());
                if (stamp.getLong() != ProcessHandle.current().pid()) continue;
                int sequence = (int) stamp.getLong();
                if (sequence >= 0 && latencies[sequence] != 0) fail("record " + sequence + " is duplicated");
                if (sequence >= 0) latencies[sequence] = (System.nanoTime() - stamp.getLong()) / 1e9;
                received.incrementAndGet();
            }
        }
    }

    private static void latency(int records) throws Exception {
        double[] latencies = new double[records];
        consumer.assign(partitions);
        consumer.endOffsets(partitions).forEach(consumer::seek);
        new Thread(() -> receiveForever(latencies)).start();
        while (sent < partitions.size()) send(stamped(-1, 0));
        awaitAll(received, "received during setup");
        begin();
        for (int sequence = 0; sequence < records; sequence++) {
            long due = start + sequence * 1_000_000_000L / number("rate");
            while (due > System.nanoTime()) LockSupport.parkNanos(due - System.nanoTime());
            send(stamped(sequence, due));
        }
        awaitAll(received, "received");
        awaitAll(acknowledged, "acknowledged");
        end();
        ByteBuffer file = ByteBuffer.allocate(Double.BYTES * records).order(ByteOrder.nativeOrder());
        file.asDoubleBuffer().put(latencies);
        Files.write(Path.of(options.get("samples")), file.array());
    }

    public static void main(String[] args) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        Map<String, Object> properties = new HashMap<>(Map.of("bootstrap.servers", args[1], "acks", "all", "linger.ms", "5"));
        for (String argument : List.of(args).subList(3, args.length)) {
            String[] pair = argument.split("=", 2);
            if (argument.startsWith("--")) options.put(pair[0].substring(2), pair[1]);
            else properties.put(pair[0], pair[1]);
        }
        topic = args[2];
        producer = new KafkaProducer<>(properties, new ByteArraySerializer(), new ByteArraySerializer());
        consumer = new KafkaConsumer<>(Map.of("bootstrap.servers", args[1]), new ByteArrayDeserializer(), new ByteArrayDeserializer());
        partitions = producer.partitionsFor(topic).stream().map(it -> new TopicPartition(topic, it.partition())).toList();
        int records = number("records");
        if (args[0].equals("produce")) produce(records);
        else latency(records);
        String format = "{\"records\": %d, \"start\": %.6f, \"seconds\": %.6f, \"cpu_seconds\": %.6f}%n";
        System.out.printf(Locale.ROOT, format, records, start / 1e9, seconds / 1e9, cpu / 1e9);
        Runtime.getRuntime().halt(0);
    }
}
