/* A load generator on librdkafka. client.py builds and runs it.
 *
 *   loadgen produce|consume|latency BOOTSTRAP TOPIC [--OPTION=VALUE | CLIENT.PROPERTY=VALUE]...
 *
 * It connects, prints "ready" and waits for a line on stdin. It then runs the load, prints "done", verifies the record
 * counts and prints one JSON object. The caller samples the brokers at those two lines. Any failed, lost or duplicated
 * record ends the program with a message on stderr and exit code 1. */
#include <librdkafka/rdkafka.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { SETUP_SECONDS = 60, REQUEST_TIMEOUT_MS = 10000, POLL_MS = 100, CONSUME_BATCH = 10000, MAX_RECORD_BYTES = 1 << 16 };
enum { KEY_BYTES = 36 };

static struct {
    const char *bootstrap, *topic;
    long records;
    long size;           /* Bytes per value. */
    long keys;           /* produce: the number of distinct keys, or 0 for records without a key. With `records` keys, none repeats. */
    long rate;           /* latency: records per second. */
    long timeout;        /* Seconds for the whole load; for latency, seconds after the last intended send time. */
    const char *samples; /* latency: the file for each record's latency in seconds, as doubles in send order. */
    char **arguments;
} options = {.size = 1024, .rate = 2000, .timeout = 120};

static char random_bytes[1 << 20];
static atomic_long acknowledged;

__attribute__((noreturn, format(printf, 1, 2))) static void fail(const char *format, ...) {
    va_list arguments;
    va_start(arguments, format);
    vfprintf(stderr, format, arguments);
    va_end(arguments);
    fputc('\n', stderr);
    _exit(1);
}

static void check(rd_kafka_resp_err_t error, const char *action) {
    if (error) fail("cannot %s: %s", action, rd_kafka_err2str(error));
}

static void *allocate(size_t count, size_t size) {
    void *memory = calloc(count, size);
    if (!memory) fail("out of memory");
    return memory;
}

/* Time and the measured interval */

static double read_clock(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static double now(void) { return read_clock(CLOCK_MONOTONIC); }

static void sleep_until(double time) {
    /* A shorter sleep would take longer than requested, because of the kernel's timer slack. */
    if (time - now() < 50e-6) return;
    struct timespec until = {.tv_sec = (time_t)time, .tv_nsec = (long)((time - (time_t)time) * 1e9)};
    clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &until, NULL);
}

static struct { double start, seconds, cpu_seconds; } interval;

static void begin_interval(void) {
    puts("ready");
    if (getchar() == EOF) fail("stdin closed before the start");
    interval.cpu_seconds = read_clock(CLOCK_PROCESS_CPUTIME_ID);
    interval.start = now();
}

static void end_interval(void) {
    interval.seconds = now() - interval.start;
    interval.cpu_seconds = read_clock(CLOCK_PROCESS_CPUTIME_ID) - interval.cpu_seconds;
    puts("done");
}

/* Clients */

static void set(rd_kafka_conf_t *config, const char *name, const char *value) {
    char error[512];
    if (rd_kafka_conf_set(config, name, value, error, sizeof error) != RD_KAFKA_CONF_OK) fail("%s", error);
}

/* Applies the properties of the command line on top of `config`. */
static rd_kafka_t *new_client(rd_kafka_type_t type, rd_kafka_conf_t *config) {
    set(config, "bootstrap.servers", options.bootstrap);
    set(config, "log_level", "2");
    for (char **argument = options.arguments; *argument; argument++) {
        char name[128], value[128];
        if (**argument == '-') continue;
        if (sscanf(*argument, "%127[^=]=%127s", name, value) != 2) fail("expected PROPERTY=VALUE: %s", *argument);
        set(config, name, value);
    }
    char error[512];
    rd_kafka_t *client = rd_kafka_new(type, config, error, sizeof error);
    if (!client) fail("cannot create a client: %s", error);
    return client;
}

static void on_delivery(rd_kafka_t *producer, const rd_kafka_message_t *message, void *opaque) {
    (void)producer, (void)opaque;
    check(message->err, "deliver a record");
    atomic_fetch_add_explicit(&acknowledged, 1, memory_order_relaxed);
}

static rd_kafka_t *new_producer(void) {
    rd_kafka_conf_t *config = rd_kafka_conf_new();
    set(config, "acks", "all");
    set(config, "enable.idempotence", "true");
    set(config, "linger.ms", "5");
    set(config, "queue.buffering.max.messages", "500000");
    set(config, "queue.buffering.max.kbytes", "262144");
    rd_kafka_conf_set_dr_msg_cb(config, on_delivery);
    return new_client(RD_KAFKA_PRODUCER, config);
}

static rd_kafka_t *new_consumer(void) {
    rd_kafka_conf_t *config = rd_kafka_conf_new();
    set(config, "group.id", "loadgen");
    set(config, "enable.auto.commit", "false");
    set(config, "enable.auto.offset.store", "false");
    set(config, "auto.offset.reset", "error");
    rd_kafka_t *consumer = new_client(RD_KAFKA_CONSUMER, config);
    rd_kafka_poll_set_consumer(consumer);
    return consumer;
}

static int count_partitions(rd_kafka_t *client) {
    rd_kafka_topic_t *topic = rd_kafka_topic_new(client, options.topic, NULL);
    const struct rd_kafka_metadata *metadata;
    check(rd_kafka_metadata(client, 0, topic, &metadata, SETUP_SECONDS * 1000), "fetch metadata");
    check(metadata->topics[0].err, "find the topic");
    int count = metadata->topics[0].partition_cnt;
    rd_kafka_metadata_destroy(metadata);
    rd_kafka_topic_destroy(topic);
    return count;
}

/* The end offset of each partition. Retries, because the leader of a new partition may not serve it yet. */
static rd_kafka_topic_partition_list_t *end_offsets(rd_kafka_t *client) {
    int partitions = count_partitions(client);
    for (double deadline = now() + SETUP_SECONDS; now() < deadline; sleep_until(now() + 0.1)) {
        rd_kafka_topic_partition_list_t *list = rd_kafka_topic_partition_list_new(partitions);
        for (int i = 0; i < partitions; i++) rd_kafka_topic_partition_list_add(list, options.topic, i)->offset = RD_KAFKA_OFFSET_END;
        bool is_complete = !rd_kafka_offsets_for_times(client, list, REQUEST_TIMEOUT_MS);
        for (int i = 0; i < partitions; i++) is_complete &= !list->elems[i].err && list->elems[i].offset >= 0;
        if (is_complete) return list;
        rd_kafka_topic_partition_list_destroy(list);
    }
    fail("cannot list the end offsets within %d s", SETUP_SECONDS);
}

static long count_records(rd_kafka_t *client) {
    rd_kafka_topic_partition_list_t *list = end_offsets(client);
    long sum = 0;
    for (int i = 0; i < list->cnt; i++) sum += list->elems[i].offset;
    rd_kafka_topic_partition_list_destroy(list);
    return sum;
}

/* Waits while the producer's queue is full. `key` may be NULL. */
static void send_record(rd_kafka_t *producer, rd_kafka_topic_t *topic, int partition, const long *key, void *value, double deadline) {
    char padded[KEY_BYTES] = {0};
    if (key) memcpy(padded, key, sizeof *key);
    while (rd_kafka_produce(topic, partition, RD_KAFKA_MSG_F_COPY, value, options.size, key ? padded : NULL, key ? KEY_BYTES : 0, NULL)) {
        if (rd_kafka_last_error() != RD_KAFKA_RESP_ERR__QUEUE_FULL) check(rd_kafka_last_error(), "produce");
        if (now() > deadline) fail("timed out with a full producer queue after %ld acknowledged records", acknowledged);
        rd_kafka_poll(producer, 20);
    }
}

static void flush(rd_kafka_t *producer, double deadline) {
    int timeout_ms = now() < deadline ? (int)((deadline - now()) * 1000) : 0;
    if (rd_kafka_flush(producer, timeout_ms)) fail("timed out with %d unacknowledged records", rd_kafka_outq_len(producer));
}

/* Throughput. Each mode returns the number of records in the measured interval. */

static long produce(void) {
    rd_kafka_t *producer = new_producer();
    rd_kafka_topic_t *topic = rd_kafka_topic_new(producer, options.topic, NULL);
    long before = count_records(producer);
    /* The first record waits for a producer id, which is not part of the measurement. */
    long key = 0, *optional_key = options.keys ? &key : NULL;
    send_record(producer, topic, RD_KAFKA_PARTITION_UA, optional_key, random_bytes, now() + SETUP_SECONDS);
    flush(producer, now() + SETUP_SECONDS);

    begin_interval();
    double deadline = interval.start + options.timeout;
    for (long i = 0; i < options.records; i++) {
        if (options.keys) key = options.keys == options.records ? i + 1 : random() % options.keys;
        char *value = random_bytes + i * 61 % (sizeof random_bytes - MAX_RECORD_BYTES);
        send_record(producer, topic, RD_KAFKA_PARTITION_UA, optional_key, value, deadline);
        if (i % 1000 == 0) rd_kafka_poll(producer, 0);
    }
    flush(producer, deadline);
    end_interval();

    long stored = count_records(producer) - before, sent = options.records + 1;
    if (stored != sent || acknowledged != sent)
        fail("sent %ld records, but %ld were acknowledged and %ld stored", sent, acknowledged, stored);
    return options.records;
}

/* Reads the whole topic, which must have no gaps in its offsets. */
static long consume(void) {
    static rd_kafka_message_t *batch[CONSUME_BATCH];
    rd_kafka_t *consumer = new_consumer();
    rd_kafka_queue_t *queue = rd_kafka_queue_get_consumer(consumer);
    long stored = count_records(consumer), remaining = stored;
    if (stored < options.records) fail("the topic has %ld records, expected %ld", stored, options.records);
    int partitions = count_partitions(consumer);
    long *next_offsets = allocate(partitions, sizeof *next_offsets);
    rd_kafka_topic_partition_list_t *assignment = rd_kafka_topic_partition_list_new(partitions);
    for (int i = 0; i < partitions; i++)
        rd_kafka_topic_partition_list_add(assignment, options.topic, i)->offset = RD_KAFKA_OFFSET_BEGINNING;

    begin_interval();
    check(rd_kafka_assign(consumer, assignment), "assign partitions");
    while (remaining > 0) {
        if (now() > interval.start + options.timeout) fail("timed out with %ld of %ld records unread", remaining, stored);
        ssize_t count = rd_kafka_consume_batch_queue(queue, 2 * POLL_MS, batch, remaining < CONSUME_BATCH ? remaining : CONSUME_BATCH);
        for (ssize_t i = 0; i < count; i++, remaining--) {
            rd_kafka_message_t *message = batch[i];
            check(message->err, "consume");
            long expected = next_offsets[message->partition]++;
            if (message->offset != expected)
                fail("partition %d: read offset %ld, expected %ld", message->partition, (long)message->offset, expected);
            rd_kafka_message_destroy(message);
        }
    }
    end_interval();
    return stored;
}

/* End-to-end latency at a fixed rate */

/* The start of each value. A negative sequence marks the records that precede the measurement. */
struct stamp {
    long process, sequence;
    double intended_time;
};

static double *latencies;
static atomic_long received, partitions_ready;
static atomic_bool is_stopping;

static void stop_sending(int signal_number) {
    (void)signal_number;
    is_stopping = true;
}

static void *receive_forever(void *consumer) {
    long process = getpid();
    for (;;) {
        rd_kafka_message_t *message = rd_kafka_consumer_poll(consumer, POLL_MS);
        if (!message) continue;
        check(message->err, "consume");
        struct stamp stamp = {0};
        if (message->len >= sizeof stamp) memcpy(&stamp, message->payload, sizeof stamp);
        rd_kafka_message_destroy(message);
        /* An earlier run that timed out can still have records in flight. */
        if (stamp.process != process) continue;
        if (stamp.sequence < 0) {
            partitions_ready++;
            continue;
        }
        if (stamp.sequence >= options.records || latencies[stamp.sequence] != 0)
            fail("record %ld is duplicated or corrupt", stamp.sequence);
        latencies[stamp.sequence] = now() - stamp.intended_time;
        received++;
    }
    return NULL;
}

static void *poll_forever(void *producer) {
    for (;;) rd_kafka_poll(producer, POLL_MS);
    return NULL;
}

static void spawn(void *(*function)(void *), rd_kafka_t *client) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, function, client)) fail("cannot start a thread");
}

static void wait_for(atomic_long *counter, long target, double deadline, const char *state) {
    while (*counter < target) {
        if (now() > deadline) fail("timed out with %ld of %ld records %s", *counter, target, state);
        sleep_until(now() + 0.005);
    }
}

/* Sends round-robin to all partitions, until `records` are sent or SIGUSR1 arrives. Latency counts from the intended send
 * time, so that a stalled sender does not hide a delay. */
static long latency(void) {
    if (!options.samples) fail("latency needs --samples");
    rd_kafka_t *producer = new_producer(), *consumer = new_consumer();
    rd_kafka_topic_t *topic = rd_kafka_topic_new(producer, options.topic, NULL);
    int partitions = count_partitions(producer);
    latencies = allocate(options.records, sizeof *latencies);
    check(rd_kafka_assign(consumer, end_offsets(consumer)), "assign partitions");
    spawn(receive_forever, consumer);
    spawn(poll_forever, producer);
    signal(SIGUSR1, stop_sending);

    /* One record through each partition shows that both clients are connected to every leader. */
    struct stamp stamp = {.process = getpid(), .sequence = -1};
    double deadline = now() + SETUP_SECONDS;
    memcpy(random_bytes, &stamp, sizeof stamp);
    for (int i = 0; i < partitions; i++) send_record(producer, topic, i, NULL, random_bytes, deadline);
    wait_for(&partitions_ready, partitions, deadline, "received during setup");

    begin_interval();
    deadline = interval.start + (double)options.records / options.rate + options.timeout;
    long sent = 0;
    for (; sent < options.records && !is_stopping; sent++) {
        stamp.sequence = sent;
        stamp.intended_time = interval.start + (double)sent / options.rate;
        sleep_until(stamp.intended_time);
        memcpy(random_bytes, &stamp, sizeof stamp);
        send_record(producer, topic, sent % partitions, NULL, random_bytes, deadline);
    }
    deadline = stamp.intended_time + options.timeout;
    wait_for(&received, sent, deadline, "received");
    wait_for(&acknowledged, sent + partitions, deadline, "acknowledged");
    end_interval();

    FILE *file = fopen(options.samples, "wb");
    if (!file || fwrite(latencies, sizeof *latencies, sent, file) != (size_t)sent || fclose(file)) fail("cannot write %s", options.samples);
    return sent;
}

static void parse_option(const char *text) {
    static const char samples[] = "--samples=";
    if (!strncmp(text, samples, strlen(samples))) {
        options.samples = text + strlen(samples);
        return;
    }
    bool is_known = sscanf(text, "--records=%ld", &options.records) == 1 || sscanf(text, "--size=%ld", &options.size) == 1 ||
                    sscanf(text, "--keys=%ld", &options.keys) == 1 || sscanf(text, "--rate=%ld", &options.rate) == 1 ||
                    sscanf(text, "--timeout=%ld", &options.timeout) == 1;
    if (!is_known) fail("unknown option %s", text);
}

int main(int argc, char **argv) {
    if (argc < 4) fail("usage: loadgen produce|consume|latency BOOTSTRAP TOPIC [--OPTION=VALUE | CLIENT.PROPERTY=VALUE]...");
    options.bootstrap = argv[2];
    options.topic = argv[3];
    options.arguments = argv + 4;
    for (char **argument = options.arguments; *argument; argument++)
        if (**argument == '-') parse_option(*argument);
    if (options.records < 1 || options.rate < 1) fail("--records and --rate must be positive");
    if (options.size < (long)sizeof(struct stamp) || options.size > MAX_RECORD_BYTES) fail("--size is out of range");
    for (size_t i = 0; i < sizeof random_bytes; i++) random_bytes[i] = (char)random();
    setvbuf(stdout, NULL, _IOLBF, 0);

    long records;
    if (!strcmp(argv[1], "produce")) records = produce();
    else if (!strcmp(argv[1], "consume")) records = consume();
    else if (!strcmp(argv[1], "latency")) records = latency();
    else fail("unknown mode %s", argv[1]);
    printf("{\"records\": %ld, \"start\": %.6f, \"seconds\": %.6f, \"cpu_seconds\": %.6f}\n", records, interval.start, interval.seconds,
           interval.cpu_seconds);
    /* Closing the clients takes long with many partitions, and nothing depends on it. */
    _exit(0);
}
