/* The least that a durable broker can do for a load generator. It shows which limits are those of the machine and the client. peers.py runs it.
 *
 *   minimal PORT FOLDER [OPTION...]
 *
 *   hand-off      One thread for all sockets, which never syncs: each commit goes to another thread and back, as in klamm.
 *                 Otherwise each connection has a thread, which also syncs small commits.
 *   files         A file for each partition, as in Kafka's layout. A commit syncs those that have changed, concurrently.
 *   journal       Like `files`, but a batch of up to 64 KiB is also written to a journal, which is synced in place of its file, as in klamm.
 *                 After 48 MiB, those files are synced and the journal is reused. With `hand-off`, it only grows.
 *   replicas      Each commit also goes through TCP to two threads, which write and sync files of their own.
 *   node=ID       It is node 1, 2 or 3 of three processes on consecutive ports. It leads every third partition, and follows the others.
 *                 As with Kafka's fetches, a follower gets further batches only when it has confirmed the previous ones.
 *   verify        It compares the CRC-32C of each batch, and checks the length of each record.
 *   no-sync       Nothing is synced.
 *   work=MICROS   Each replica spends this much CPU time on each batch, in place of the work that a real broker does.
 *   tls=PEM_FILE  TLS, and a SASL exchange that checks nothing.
 *
 * It acknowledges and serves a batch once that is synced. By default, all partitions of a topic share one file, FOLDER/TOPIC-PARTITIONS/0.log,
 * which the caller creates. It has no index files or producer state, and never recovers.
 * It expects acks=all, and one producer and one consumer per topic at a time. */
#define _GNU_SOURCE
#include <aio.h>
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <isa-l/crc.h>
#include <netinet/tcp.h>
#include <openssl/ssl.h>
#include <poll.h>
#include <pthread.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/sendfile.h>
#include <time.h>
#include <unistd.h>

enum { PRODUCE = 0, FETCH = 1, LIST_OFFSETS = 2, METADATA = 3, SASL_HANDSHAKE = 17, API_VERSIONS = 18, INIT_PRODUCER_ID = 22, SASL_AUTHENTICATE = 36 };
enum { NAME_BYTES = 256, PAGE = 4096, REQUEST_BYTES_MAX = 16 << 20, READ_BYTES = 256 << 10 };
enum { SMALL_COMMIT_BYTES = 64 << 10, PREWRITE_BYTES = 256 << 10, JOURNAL_BYTES = 48 << 20, FOLLOWERS = 2 };
enum { BATCH_HEADER_BYTES = 61, CRC_AT = 17, RECORD_COUNT_AT = 57, EARLIEST = -2 };

struct buffer { unsigned char *bytes; long size, capacity; };
struct input { unsigned char *at, *end; };
/* The lock covers sending, and all use of `tls`. */
struct connection { int socket; SSL *tls; pthread_mutex_t lock; struct buffer received, out; struct link *link; };
/* `position` counts the bytes of the whole topic, and `at` those of the batch's file. */
struct batch { long end_offset, position, at, size; };
struct partition { struct buffer batches; long end_offset, written; int file; bool is_dirty, is_journaled; };
struct follower { int socket, file; };
/* Requests or responses that wait for a commit. Each of several has a position before it. */
struct waiting { struct connection *connection; struct buffer content; };
/* From a leader to another node. `sent` and `confirmed` are positions in the leader's topic. */
struct link { struct topic *topic; struct waiting unsent; long sent, confirmed; };

struct topic {
    char name[NAME_BYTES];
    struct topic *next;
    int file, partition_count;
    struct partition *partitions;
    /* With `files`: the syncs of a commit. With `replicas`: the sockets to the followers. */
    struct aiocb *syncs;
    int followers[FOLLOWERS];
    /* With `node`, from its first batch as a leader on. */
    struct link links[FOLLOWERS];
    /* With `journal`: its file, the batches for its next commit, and where they go. */
    int journal;
    struct buffer staged;
    long journal_position;
    /* Held except during a sync. */
    pthread_mutex_t lock;
    pthread_cond_t is_sync_wanted;
    long written, synced, announced, prewritten;
    bool is_syncing;
    /* The responses to the producer, and then to each node. */
    struct waiting acks[2 + FOLLOWERS], fetch;
    struct buffer response;
};

static int port, work_micros, node = 1, nodes = 1;
static bool has_files, has_journal, has_replicas, verifies, has_syncs = true;
static SSL_CTX *tls;
/* With a hand-off, the eventfd that announces a commit to the thread of the sockets. */
static int committed, poller;
static struct topic *topics;
static pthread_mutex_t topics_lock = PTHREAD_MUTEX_INITIALIZER;

static void check(bool is_ok, const char *action) {
    if (is_ok) return;
    perror(action);
    exit(1);
}

static void spawn(void *(*work)(void *), void *argument) {
    pthread_t thread;
    check(!pthread_create(&thread, NULL, work, argument) && !pthread_detach(thread), "pthread_create");
}

static long cpu_micros(void) {
    struct timespec used;
    clock_gettime(CLOCK_THREAD_CPUTIME_ID, &used);
    return used.tv_sec * 1000000 + used.tv_nsec / 1000;
}

static void work_on(long batches) {
    if (work_micros)
        for (long until = cpu_micros() + batches * work_micros; cpu_micros() < until;) {}
}

/* The wire format */

static unsigned char *skip(struct input *in, long size) {
    check(size >= 0 && size <= in->end - in->at, "truncated request");
    return (in->at += size) - size;
}

static long get(struct input *in, int size) {
    unsigned char *bytes = skip(in, size);
    long value = (signed char)bytes[0];
    for (int i = 1; i < size; i++) value = value * 256 + bytes[i];
    return value;
}

static long peek_count(struct input in) { return get(&in, 4); }

static void skip_string(struct input *in) {
    long size = get(in, 2);
    skip(in, size < 0 ? 0 : size);
}

static void *extend(struct buffer *out, long size) {
    if (out->size + size > out->capacity) check((out->bytes = realloc(out->bytes, out->capacity = 2 * (out->size + size))), "realloc");
    return out->bytes + (out->size += size) - size;
}

static void set(unsigned char *bytes, int size, long value) {
    for (; size-- > 0; value >>= 8) bytes[size] = (unsigned char)value;
}

static void put(struct buffer *out, int size, long value) { set(extend(out, size), size, value); }

static void put_string(struct buffer *out, const char *text) {
    put(out, 2, strlen(text));
    memcpy(extend(out, strlen(text)), text, strlen(text));
}

/* Begins a part that is prefixed with its length. */
static long begin_part(struct buffer *out) {
    put(out, 4, 0);
    return out->size;
}

static void end_part(struct buffer *out, long start) { set(out->bytes + start - 4, 4, out->size - start); }

/* Empties `out`. The client may be gone. */
static void send_all(struct connection *connection, struct buffer *out) {
    if (!out->size) return;
    pthread_mutex_lock(&connection->lock);
    if (tls) SSL_write(connection->tls, out->bytes, out->size);
    else send(connection->socket, out->bytes, out->size, 0);
    pthread_mutex_unlock(&connection->lock);
    out->size = 0;
}

static long receive_some(struct connection *connection, void *bytes) {
    if (!tls) return recv(connection->socket, bytes, READ_BYTES, 0);
    pthread_mutex_lock(&connection->lock);
    if (!SSL_has_pending(connection->tls)) {
        pthread_mutex_unlock(&connection->lock);
        poll(&(struct pollfd){connection->socket, POLLIN, 0}, 1, -1);
        pthread_mutex_lock(&connection->lock);
    }
    long count = SSL_read(connection->tls, bytes, READ_BYTES);
    pthread_mutex_unlock(&connection->lock);
    return count;
}

static void enqueue(struct waiting *queue, long position, struct buffer *message) {
    put(&queue->content, 8, position);
    memcpy(extend(&queue->content, message->size), message->bytes, message->size);
}

/* Sends the messages up to position `limit`. Returns the position of the last one, or 0. */
static long dequeue(struct waiting *queue, long limit, struct buffer *out) {
    struct input rest = {queue->content.bytes, queue->content.bytes + queue->content.size};
    long last = 0;
    for (struct input in = rest; in.at < in.end && out->size < READ_BYTES; rest = in) {
        long position = get(&in, 8), size = 4 + peek_count(in);
        if (position > limit) break;
        memcpy(extend(out, size), skip(&in, size), size);
        last = position;
    }
    if (last) memmove(queue->content.bytes, rest.at, queue->content.size = rest.end - rest.at);
    send_all(queue->connection, out);
    return last;
}

/* Fetches and commits. The caller holds the topic's lock. */

static struct partition *get_partition(struct topic *topic, struct input *in, struct buffer *out) {
    long index = get(in, 4);
    check(index >= 0 && index < topic->partition_count, "unknown partition");
    put(out, 4, index);
    put(out, 2, 0);
    return &topic->partitions[index];
}

/* The position up to which all replicas have synced this node's own partitions. */
static long high_watermark(struct topic *topic) {
    long high = topic->synced;
    for (int i = 0; i < nodes - 1; i++)
        if (topic->links[i].confirmed < high) high = topic->links[i].confirmed;
    return high;
}

/* Adds the synced batches from `offset` on. Returns whether there is one. */
static bool read_batches(struct topic *topic, struct partition *partition, long offset, long max_bytes, struct buffer *out) {
    struct batch *batches = (struct batch *)partition->batches.bytes;
    long count = partition->batches.size / sizeof *batches, at = 0, start = begin_part(out);
    for (long end = count; at < end;) {
        long middle = (at + end) / 2;
        if (batches[middle].end_offset > offset) end = middle;
        else at = middle + 1;
    }
    for (; at < count && batches[at].position < high_watermark(topic); at++) {
        long size = batches[at].size;
        if (out->size > start && out->size - start + size > max_bytes) break;
        check(pread(partition->file, extend(out, size), size, batches[at].at) == size, "pread");
    }
    end_part(out, start);
    return out->size > start;
}

/* The waiting fetch is its correlation id, followed by its list of partitions. */
static void answer_fetch(struct topic *topic, bool may_be_empty) {
    if (!topic->fetch.content.size) return;
    struct input in = {topic->fetch.content.bytes, topic->fetch.content.bytes + topic->fetch.content.size};
    struct buffer *out = &topic->response;
    long start = begin_part(out), correlation = get(&in, 4), count = get(&in, 4);
    put(out, 4, correlation), put(out, 4, 0), put(out, 4, 1), put_string(out, topic->name), put(out, 4, count);
    bool has_records = false;
    while (count-- > 0) {
        struct partition *partition = get_partition(topic, &in, out);
        long offset = get(&in, 8), max_bytes = get(&in, 4);
        put(out, 8, partition->end_offset), put(out, 8, partition->end_offset), put(out, 4, 0);
        has_records |= read_batches(topic, partition, offset, max_bytes, out);
    }
    end_part(out, start);
    if (has_records || may_be_empty) {
        topic->fetch.content.size = 0;
        send_all(topic->fetch.connection, out);
    }
    out->size = 0;
}

static void announce(struct topic *topic) {
    for (int id = 1; id <= nodes; id++) dequeue(&topic->acks[id], topic->synced, &topic->response);
    long high = high_watermark(topic);
    if (high == topic->announced) return;
    topic->announced = high;
    answer_fetch(topic, false);
    while (dequeue(&topic->acks[0], high, &topic->response)) {}
}

/* Small commits then change no file system metadata. Writing page by page keeps the folios small. */
static void prewrite(int file, long synced, long written, long *prewritten) {
    static const char zeros[PAGE];
    if (!has_syncs || written - synced > SMALL_COMMIT_BYTES || written <= *prewritten) return;
    long at = (written / PAGE + 1) * PAGE;
    for (*prewritten = at + PREWRITE_BYTES; at < *prewritten; at += PAGE) check(pwrite(file, zeros, PAGE, at) == PAGE, "pwrite");
}

static void sync_file(int file) { check(!has_syncs || !fdatasync(file), "fdatasync"); }

static long count_batches(struct buffer *bytes) {
    long count = 0;
    for (struct input in = {bytes->bytes, bytes->bytes + bytes->size}; in.at < in.end; count++) skip(&in, 8), skip(&in, get(&in, 4));
    return count;
}

/* A commit arrives as the position of its end, and then its bytes. */
static void *follow(void *argument) {
    struct follower *follower = argument;
    struct buffer bytes = {0};
    for (long synced = 0, written, prewritten = 0;; synced = written, bytes.size = 0) {
        check(recv(follower->socket, &written, sizeof written, MSG_WAITALL) == sizeof written, "recv");
        check(recv(follower->socket, extend(&bytes, written - synced), written - synced, MSG_WAITALL) == written - synced, "recv");
        work_on(count_batches(&bytes));
        check(pwrite(follower->file, bytes.bytes, bytes.size, synced) == bytes.size, "pwrite");
        prewrite(follower->file, synced, written, &prewritten);
        sync_file(follower->file);
        check(send(follower->socket, "", 1, 0) == 1, "send");
    }
    return NULL;
}

static void sync_topic(struct topic *topic, long written, int sync_count) {
    for (int i = 0; has_replicas && i < FOLLOWERS; i++) {
        check(send(topic->followers[i], &written, sizeof written, MSG_MORE) == sizeof written, "send");
        for (off_t at = topic->synced; at < written;) check(sendfile(topic->followers[i], topic->file, &at, written - at) > 0, "sendfile");
    }
    for (int i = 1; i < sync_count; i++) check(!aio_fsync(O_DSYNC, &topic->syncs[i]), "aio_fsync");
    sync_file(sync_count ? topic->syncs[0].aio_fildes : topic->file);
    for (int i = 1; i < sync_count; i++) {
        const struct aiocb *sync = &topic->syncs[i];
        while (aio_error(sync) == EINPROGRESS) aio_suspend(&sync, 1, NULL);
        check(!aio_return(&topic->syncs[i]), "aio_fsync");
    }
    for (int i = 0; has_replicas && i < FOLLOWERS; i++) check(recv(topic->followers[i], &(char){0}, 1, 0) == 1, "recv");
}

/* Returns whether the journal needs a sync. */
static bool write_journal(struct topic *topic) {
    long size = topic->staged.size;
    if (!size) return false;
    check(pwrite(topic->journal, topic->staged.bytes, size, topic->journal_position) == size, "pwrite");
    prewrite(topic->journal, topic->journal_position, topic->journal_position + size, &topic->prewritten);
    topic->staged.size = 0;
    if ((topic->journal_position += size) < JOURNAL_BYTES || committed) return true;
    topic->journal_position = 0;
    for (struct partition *it = topic->partitions; it < topic->partitions + topic->partition_count; it++)
        it->is_dirty |= it->is_journaled, it->is_journaled = false;
    return true;
}

static void commit(struct topic *topic) {
    long written = topic->written;
    int sync_count = 0;
    if (!has_files) prewrite(topic->file, topic->synced, written, &topic->prewritten);
    if (write_journal(topic)) topic->syncs[sync_count++] = (struct aiocb){.aio_fildes = topic->journal};
    for (int i = 0; has_files && i < topic->partition_count; i++) {
        if (topic->partitions[i].is_dirty) topic->syncs[sync_count++] = (struct aiocb){.aio_fildes = topic->partitions[i].file};
        topic->partitions[i].is_dirty = false;
    }
    topic->is_syncing = true;
    pthread_mutex_unlock(&topic->lock);
    sync_topic(topic, written, sync_count);
    pthread_mutex_lock(&topic->lock);
    topic->synced = written;
    topic->is_syncing = false;
    if (!committed) return announce(topic);
    pthread_mutex_unlock(&topic->lock);
    check(!eventfd_write(committed, 1), "eventfd_write");
    pthread_mutex_lock(&topic->lock);
}

/* Commits what is too large for a connection's own thread, and ends a fetch that has waited for up to a second. */
static void *commit_forever(void *argument) {
    struct topic *topic = argument;
    pthread_mutex_lock(&topic->lock);
    for (;;) {
        struct timespec until;
        clock_gettime(CLOCK_REALTIME, &until);
        until.tv_sec++;
        if (topic->written > topic->synced && !topic->is_syncing) commit(topic);
        else if (pthread_cond_timedwait(&topic->is_sync_wanted, &topic->lock, &until)) answer_fetch(topic, true);
    }
    return NULL;
}

/* Requests */

/* Port 0 is any free one. Connections inherit TCP_NODELAY. */
static int listen_at(int port_number) {
    int listener = socket(AF_INET, SOCK_STREAM, 0), yes = 1;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port_number), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    setsockopt(listener, SOL_SOCKET, SO_REUSEADDR, &yes, sizeof yes);
    setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
    check(!bind(listener, (struct sockaddr *)&address, sizeof address) && !listen(listener, 64), "listen");
    return listener;
}

static int create_beside(const char *first, int number) {
    char path[2 * NAME_BYTES];
    snprintf(path, sizeof path, "%.*s/%d.log", (int)(strrchr(first, '/') - first), first, number);
    int file = open(path, O_RDWR | O_CREAT, 0600);
    check(file >= 0, "open");
    return file;
}

static int connect_to(int port_number) {
    int client = socket(AF_INET, SOCK_STREAM, 0), yes = 1;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port_number), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    setsockopt(client, IPPROTO_TCP, TCP_NODELAY, &yes, sizeof yes);
    check(!connect(client, (struct sockaddr *)&address, sizeof address), "connect");
    return client;
}

static struct connection *new_connection(int socket) {
    struct connection *connection = malloc(sizeof *connection);
    check(connection, "malloc");
    *connection = (struct connection){.socket = socket, .lock = PTHREAD_MUTEX_INITIALIZER};
    extend(&connection->received, REQUEST_BYTES_MAX + READ_BYTES);
    connection->received.size = 0;
    return connection;
}

static void watch(int file, unsigned events, void *tag) {
    check(!epoll_ctl(poller, EPOLL_CTL_ADD, file, &(struct epoll_event){events, {.ptr = tag}}), "epoll_ctl");
}

/* Passes a Produce request on to the other nodes, with this node's id in place of `acks`, and its position as the correlation id. */
static void forward(struct topic *topic, struct input topics) {
    struct buffer *out = &topic->response;
    long start = begin_part(out);
    put(out, 2, PRODUCE), put(out, 2, 3), put(out, 4, topic->written), put(out, 2, -1), put(out, 2, -1), put(out, 2, node), put(out, 4, 0);
    memcpy(extend(out, topics.end - topics.at), topics.at, topics.end - topics.at);
    end_part(out, start);
    for (int i = 0; i < FOLLOWERS; i++) {
        struct link *link = &topic->links[i];
        if (!link->topic) {
            struct connection *connection = new_connection(connect_to(port - node + (node + i) % nodes + 1));
            link->topic = topic, link->unsent.connection = connection, connection->link = link;
            watch(connection->socket, EPOLLIN, connection);
        }
        enqueue(&link->unsent, topic->written, out);
    }
    out->size = 0;
}

/* What is in flight, 256 KiB and one request, must fit the socket's buffers. Otherwise two nodes could block each other. */
static void replicate(struct topic *topic) {
    for (struct link *it = topic->links; it < topic->links + nodes - 1; it++)
        if (it->confirmed == it->sent) it->sent = dequeue(&it->unsent, topic->written, &topic->response) ?: it->sent;
}

static void confirm(struct link *link, struct input response) {
    pthread_mutex_lock(&link->topic->lock);
    link->confirmed += (unsigned)(get(&response, 4) - link->confirmed);
    if (link->confirmed == link->sent) replicate(link->topic), announce(link->topic);
    pthread_mutex_unlock(&link->topic->lock);
}

/* Returns the leader's socket. */
static int start_follower(int file) {
    struct sockaddr_in address;
    struct follower *follower = malloc(sizeof *follower);
    int listener = listen_at(0);
    check(follower && !getsockname(listener, (struct sockaddr *)&address, &(socklen_t){sizeof address}), "getsockname");
    *follower = (struct follower){connect_to(ntohs(address.sin_port)), file};
    spawn(follow, follower);
    int leader = accept(listener, NULL, NULL);
    close(listener);
    return leader;
}

static struct topic *open_topic(const char *name) {
    char pattern[NAME_BYTES + 16];
    glob_t found;
    snprintf(pattern, sizeof pattern, "%s-*/0.log", name);
    check(!glob(pattern, 0, NULL, &found), "unknown topic");
    struct topic *topic = malloc(sizeof *topic);
    check(topic, "malloc");
    *topic = (struct topic){.next = topics, .lock = PTHREAD_MUTEX_INITIALIZER, .is_sync_wanted = PTHREAD_COND_INITIALIZER};
    strcpy(topic->name, name);
    topic->partition_count = atoi(strrchr(found.gl_pathv[0], '-') + 1);
    check((topic->partitions = calloc(topic->partition_count, sizeof *topic->partitions)), "calloc");
    check((topic->file = open(found.gl_pathv[0], O_RDWR)) >= 0, "open");
    check((topic->syncs = calloc(topic->partition_count + 1, sizeof *topic->syncs)), "calloc");
    if (has_journal) topic->journal = create_beside(found.gl_pathv[0], topic->partition_count);
    for (int i = 0; i < topic->partition_count; i++) topic->partitions[i].file = has_files ? create_beside(found.gl_pathv[0], i) : topic->file;
    for (int i = 0; has_replicas && i < FOLLOWERS; i++) topic->followers[i] = start_follower(create_beside(found.gl_pathv[0], 1 + i));
    globfree(&found);
    spawn(commit_forever, topic);
    return topics = topic;
}

/* Reads the start of a list of one topic, and starts that of the response. Returns the topic, locked. */
static struct topic *lock_topic(struct input *in, struct buffer *out, bool is_metadata) {
    char name[NAME_BYTES] = {0};
    check(get(in, 4) == 1, "expected one topic");
    long size = get(in, 2);
    check(size < NAME_BYTES, "long topic name");
    memcpy(name, skip(in, size), size);
    pthread_mutex_lock(&topics_lock);
    struct topic *topic = topics;
    while (topic && strcmp(topic->name, name)) topic = topic->next;
    if (!topic) topic = open_topic(name);
    pthread_mutex_unlock(&topics_lock);
    put(out, 4, 1);
    if (is_metadata) put(out, 2, 0);
    put_string(out, name);
    pthread_mutex_lock(&topic->lock);
    return topic;
}

static long get_length(struct input *in) {
    long value = 0, byte;
    int shift = 0;
    do value |= ((byte = get(in, 1)) & 127) << shift;
    while (byte < 0 && (shift += 7) < 35);
    return value >> 1;
}

/* As in Kafka, a follower only compares the checksum. */
static void verify(unsigned char *batch, long size, bool is_leader) {
    struct input in = {batch + CRC_AT, batch + size};
    unsigned stored = get(&in, 4);
    check(stored == ~crc32_iscsi(in.at, in.end - in.at, ~0u), "wrong checksum");
    in.at = batch + RECORD_COUNT_AT;
    for (long count = get(&in, 4); is_leader && count > 0; count--) skip(&in, get_length(&in));
}

static void append(struct topic *topic, struct input *in, struct buffer *out) {
    struct partition *partition = get_partition(topic, in, out);
    long size = get(in, 4);
    check(size >= BATCH_HEADER_BYTES, "truncated batch");
    unsigned char *batch = skip(in, size);
    if (verifies) verify(batch, size, (partition - topic->partitions) % nodes + 1 == node);
    put(out, 8, partition->end_offset), put(out, 8, -1);
    set(batch, 8, partition->end_offset);
    partition->end_offset += peek_count((struct input){batch + RECORD_COUNT_AT, batch + size});
    long at = has_files ? partition->written : topic->written;
    *(struct batch *)extend(&partition->batches, sizeof(struct batch)) = (struct batch){partition->end_offset, topic->written, at, size};
    check(pwrite(partition->file, batch, size, at) == size, "pwrite");
    topic->written += size, partition->written += size;
    if (!has_syncs) return;
    if (has_journal && size <= SMALL_COMMIT_BYTES) memcpy(extend(&topic->staged, size), batch, size), partition->is_journaled = true;
    else partition->is_dirty = true;
}

static void produce(struct topic *topic, struct input *in, struct buffer *out) {
    long count = get(in, 4);
    for (put(out, 4, count); count-- > 0;) append(topic, in, out);
    put(out, 4, 0);
}

static void list_offsets(struct topic *topic, struct input *in, struct buffer *out) {
    long count = get(in, 4);
    for (put(out, 4, count); count-- > 0;) {
        struct partition *partition = get_partition(topic, in, out);
        put(out, 8, -1), put(out, 8, get(in, 8) == EARLIEST ? 0 : partition->end_offset);
    }
}

static struct topic *metadata(struct input *in, struct buffer *out) {
    put(out, 4, nodes);
    for (int id = 1; id <= nodes; id++) put(out, 4, id), put_string(out, "127.0.0.1"), put(out, 4, port - node + id), put(out, 2, -1);
    put(out, 4, 1);
    if (peek_count(*in) < 1) {
        put(out, 4, 0);
        return NULL;
    }
    struct topic *topic = lock_topic(in, out, true);
    put(out, 1, 0), put(out, 4, topic->partition_count);
    for (int index = 0; index < topic->partition_count; index++) {
        put(out, 2, 0), put(out, 4, index);
        /* The leader is also the one replica, and the one member of the ISR. */
        int leader = index % nodes + 1;
        put(out, 4, leader), put(out, 4, 1), put(out, 4, leader), put(out, 4, 1), put(out, 4, leader);
    }
    return topic;
}

/* Version 3 of the response. Each API has one version, the oldest that librdkafka needs.
 * franz-go sends one request at a time below version 4 of Produce, which has the same fields. */
static void api_versions(struct buffer *out) {
    static const int apis[][2] = {{PRODUCE, 3}, {FETCH, 4}, {LIST_OFFSETS, 1}, {METADATA, 1}, {API_VERSIONS, 3}, {INIT_PRODUCER_ID, 0},
                                  {SASL_HANDSHAKE, 1}, {SASL_AUTHENTICATE, 0}};
    int count = sizeof apis / sizeof *apis;
    put(out, 2, 0), put(out, 1, count + 1);
    for (int i = 0; i < count; i++) put(out, 2, apis[i][0]), put(out, 2, apis[i][1]), put(out, 2, apis[i][1] + (apis[i][0] == PRODUCE)), put(out, 1, 0);
    put(out, 4, 0), put(out, 1, 0);
}

/* Returns the topic that the request has written to, if any. */
static struct topic *handle(struct connection *connection, struct input in, struct buffer *out) {
    long api = get(&in, 2), start = begin_part(out);
    skip(&in, 2);
    long correlation = get(&in, 4);
    skip_string(&in);
    put(out, 4, correlation);
    struct topic *topic = NULL;
    long leader = 0;
    if (api == PRODUCE) {
        work_on(1);
        skip_string(&in);
        if ((leader = get(&in, 2)) < 0) leader = 0;
        check(leader <= nodes, "unknown node");
        skip(&in, 4);
        struct input topics = in;
        topic = lock_topic(&in, out, false);
        produce(topic, &in, out);
        if (nodes > 1 && !leader) forward(topic, topics);
    } else if (api == FETCH) {
        skip(&in, 17);
        topic = lock_topic(&in, out, false);
    } else if (api == LIST_OFFSETS) {
        skip(&in, 4);
        topic = lock_topic(&in, out, false);
        list_offsets(topic, &in, out);
    } else if (api == METADATA) {
        topic = metadata(&in, out);
    } else if (api == API_VERSIONS) {
        api_versions(out);
    } else if (api == SASL_HANDSHAKE) {
        put(out, 2, 0), put(out, 4, 1), put_string(out, "PLAIN");
    } else if (api == SASL_AUTHENTICATE) {
        put(out, 2, 0), put(out, 2, -1), put(out, 4, 0);
    } else {
        check(api == INIT_PRODUCER_ID, "unknown API");
        put(out, 4, 0), put(out, 2, 0), put(out, 8, 1), put(out, 2, 0);
    }
    end_part(out, start);
    if (api == PRODUCE) {
        struct waiting *acks = &topic->acks[leader];
        if (acks->connection != connection) acks->content.size = 0;
        acks->connection = connection;
        enqueue(acks, topic->written, out);
    } else if (api == FETCH) {
        answer_fetch(topic, true);
        topic->fetch.connection = connection;
        put(&topic->fetch.content, 4, correlation);
        memcpy(extend(&topic->fetch.content, in.end - in.at), in.at, in.end - in.at);
        answer_fetch(topic, false);
    } else {
        send_all(connection, out);
    }
    out->size = 0;
    if (topic) pthread_mutex_unlock(&topic->lock);
    return api == PRODUCE ? topic : NULL;
}

/* A small commit needs no second thread. */
static void request_commit(struct topic *topic) {
    pthread_mutex_lock(&topic->lock);
    replicate(topic);
    long unsynced = topic->is_syncing ? 0 : topic->written - topic->synced;
    bool is_handed_off = unsynced > (committed ? 0 : SMALL_COMMIT_BYTES);
    if (unsynced > 0 && !is_handed_off) commit(topic);
    pthread_mutex_unlock(&topic->lock);
    if (is_handed_off) pthread_cond_signal(&topic->is_sync_wanted);
}

/* Connections. A socket stays open, because a topic may still refer to it. */

static struct connection *accept_next(int listener) {
    struct connection *connection = new_connection(accept(listener, NULL, NULL));
    check(connection->socket >= 0, "accept");
    if (tls) check((connection->tls = SSL_new(tls)) && SSL_set_fd(connection->tls, connection->socket), "SSL_new");
    return connection;
}

/* Reads once, and handles the complete requests. Returns false if the client has gone. */
static bool receive(struct connection *connection) {
    struct buffer *received = &connection->received;
    long count = receive_some(connection, received->bytes + received->size);
    if (count <= 0) {
        free(received->bytes);
        return false;
    }
    struct input in = {received->bytes, received->bytes + received->size + count};
    struct topic *appended = NULL;
    while (in.end - in.at >= 4) {
        long size = peek_count(in);
        check(size + 4 < REQUEST_BYTES_MAX, "large request");
        if (size + 4 > in.end - in.at) break;
        unsigned char *request = skip(&in, size + 4);
        if (connection->link) confirm(connection->link, (struct input){request + 4, in.at});
        else appended = handle(connection, (struct input){request + 4, in.at}, &connection->out) ?: appended;
    }
    if (appended) request_commit(appended);
    received->size = in.end - in.at;
    if (in.at > received->bytes) memmove(received->bytes, in.at, received->size);
    return true;
}

static void *serve(void *argument) {
    struct connection *connection = argument;
    if (!tls || SSL_accept(connection->tls) == 1)
        while (receive(connection)) {}
    return NULL;
}

static void announce_commits(void) {
    for (struct topic *topic = topics; topic; topic = topic->next) {
        pthread_mutex_lock(&topic->lock);
        announce(topic);
        pthread_mutex_unlock(&topic->lock);
    }
}

static void serve_all(int listener) {
    poller = epoll_create1(0);
    committed = eventfd(0, 0);
    watch(listener, EPOLLIN, &listener);
    watch(committed, EPOLLIN | EPOLLET, &committed);
    for (;;) {
        struct epoll_event events[8];
        for (int i = epoll_wait(poller, events, sizeof events / sizeof *events, -1); i-- > 0;) {
            struct connection *connection = events[i].data.ptr;
            if (events[i].data.ptr == &committed) {
                announce_commits();
            } else if (events[i].data.ptr == &listener) {
                connection = accept_next(listener);
                watch(connection->socket, EPOLLIN, connection);
            } else if (!receive(connection)) {
                epoll_ctl(poller, EPOLL_CTL_DEL, connection->socket, NULL);
            }
        }
    }
}

static void use_tls(const char *path) {
    check((tls = SSL_CTX_new(TLS_server_method())), "SSL_CTX_new");
    check(SSL_CTX_use_certificate_chain_file(tls, path) && SSL_CTX_use_PrivateKey_file(tls, path, SSL_FILETYPE_PEM), path);
    SSL_CTX_set_read_ahead(tls, 1);
    SSL_CTX_set_default_read_buffer_len(tls, READ_BYTES);
}

int main(int argc, char **argv) {
    bool has_hand_off = false, is_valid = argc >= 3;
    for (int i = 3; i < argc; i++) {
        if (!strcmp(argv[i], "hand-off")) has_hand_off = true;
        else if (!strcmp(argv[i], "files")) has_files = true;
        else if (!strcmp(argv[i], "journal")) has_files = has_journal = true;
        else if (!strcmp(argv[i], "replicas")) has_replicas = true;
        else if (!strcmp(argv[i], "verify")) verifies = true;
        else if (!strcmp(argv[i], "no-sync")) has_syncs = false;
        else if (!strncmp(argv[i], "node=", 5)) node = atoi(argv[i] + 5), nodes = 1 + FOLLOWERS;
        else if (!strncmp(argv[i], "work=", 5)) work_micros = atoi(argv[i] + 5);
        else if (!strncmp(argv[i], "tls=", 4)) use_tls(argv[i] + 4);
        else is_valid = false;
    }
    if (!is_valid || (tls && has_hand_off) || (has_replicas && (has_files || nodes > 1)) || (nodes > 1 && !has_hand_off)) {
        fputs("usage: minimal PORT FOLDER [hand-off [node=ID] | tls=PEM_FILE] [files | journal | replicas] [no-sync] [verify] [work=MICROS]\n", stderr);
        return 2;
    }
    signal(SIGPIPE, SIG_IGN);
    check(!chdir(argv[2]), argv[2]);
    int listener = listen_at(port = atoi(argv[1]));
    puts("ready");
    fflush(stdout);
    if (has_hand_off) serve_all(listener);
    for (;;) spawn(serve, accept_next(listener));
}
