/* What the disk can do without a broker. disk.py runs it, in a folder on that disk. It prints one JSON object.
 *
 *   floor append sync|writeback|direct|uring MIB   Appends 1 MiB at a time to six files, durably, with a thread for each.
 *   floor commit WRITERS SECONDS                   Each writer commits 2,000 records of 1 KiB per second in groups, to a prewritten file.
 *                                                  A record's latency ends when all writers have committed it.
 *   floor busy-commit WRITERS SECONDS              The same, while a thread of idle priority keeps each core from sleeping. Those delay no
 *                                                  writer, unless a hypervisor limits the machine's CPU time. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <linux/io_uring.h>
#include <pthread.h>
#include <sched.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { MIB = 1 << 20, PAGE = 4096, FILES = 6, WRITES_PER_SYNC = 2, RATE = 2000, RECORD_BYTES = 1100, WRITERS_MAX = 8 };

static char *buffer;
static const char *method;
static long writes, records;
static double start, *committed[WRITERS_MAX];
static int files[WRITERS_MAX];

static void check(bool is_ok, const char *action) {
    if (is_ok) return;
    perror(action);
    exit(1);
}

static double read_clock(clockid_t clock) {
    struct timespec time;
    clock_gettime(clock, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static double now(void) { return read_clock(CLOCK_MONOTONIC); }

static bool uses(const char *name) { return !strcmp(method, name); }

static int temporary_file(int flags) {
    int file = open(".", O_TMPFILE | O_WRONLY | flags, 0600);
    check(file >= 0, "open");
    return file;
}

static void run_threads(void *(*work)(void *), long count) {
    pthread_t threads[WRITERS_MAX];
    for (long i = 0; i < count; i++) check(!pthread_create(&threads[i], NULL, work, (void *)i), "pthread_create");
    for (long i = 0; i < count; i++) pthread_join(threads[i], NULL);
}

/* Appending */

static void *append_with_calls(void *index) {
    int file = files[(long)index];
    for (long i = 0; i < writes; i++) {
        check(pwrite(file, buffer, MIB, i * MIB) == MIB, "pwrite");
        if (uses("writeback")) check(!sync_file_range(file, i * MIB, MIB, SYNC_FILE_RANGE_WRITE), "sync_file_range");
        if ((i + 1) % WRITES_PER_SYNC == 0) check(!fdatasync(file), "fdatasync");
    }
    return NULL;
}

/* Submits the writes before each sync together, and the sync behind them. */
static void *append_with_ring(void *index) {
    struct io_uring_params params = {0};
    int ring = syscall(SYS_io_uring_setup, 2 * WRITES_PER_SYNC, &params);
    check(ring >= 0, "io_uring_setup");
    char *queues = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, ring, IORING_OFF_SQ_RING);
    struct io_uring_sqe *entries = mmap(NULL, PAGE, PROT_READ | PROT_WRITE, MAP_SHARED, ring, IORING_OFF_SQES);
    check(queues != MAP_FAILED && entries != MAP_FAILED, "mmap");
    unsigned *tail = (unsigned *)(queues + params.sq_off.tail), *order = (unsigned *)(queues + params.sq_off.array);
    unsigned *head = (unsigned *)(queues + params.cq_off.head);
    struct io_uring_cqe *results = (struct io_uring_cqe *)(queues + params.cq_off.cqes);
    for (long i = 0; i < writes; i += WRITES_PER_SYNC) {
        for (int k = 0; k <= WRITES_PER_SYNC; k++) {
            struct io_uring_sqe write = {.opcode = IORING_OP_WRITE, .addr = (size_t)buffer, .len = MIB, .off = (i + k) * MIB, .user_data = MIB};
            struct io_uring_sqe sync = {.opcode = IORING_OP_FSYNC, .flags = IOSQE_IO_DRAIN, .fsync_flags = IORING_FSYNC_DATASYNC};
            entries[k] = k < WRITES_PER_SYNC ? write : sync;
            entries[k].fd = files[(long)index];
            order[(*tail)++ % params.sq_entries] = k;
        }
        int count = WRITES_PER_SYNC + 1;
        check(syscall(SYS_io_uring_enter, ring, count, count, IORING_ENTER_GETEVENTS, NULL, 0) == count, "io_uring_enter");
        for (int k = 0; k < count; k++) {
            struct io_uring_cqe *result = &results[(*head)++ % params.cq_entries];
            check(result->res == (int)result->user_data, "a write through io_uring");
        }
    }
    return NULL;
}

static void append(long mib) {
    check(uses("sync") || uses("writeback") || uses("direct") || uses("uring"), "unknown method");
    writes = (mib / FILES / WRITES_PER_SYNC + 1) * WRITES_PER_SYNC;
    for (int i = 0; i < FILES; i++) files[i] = temporary_file(uses("direct") || uses("uring") ? O_DIRECT : 0);
    start = now();
    run_threads(uses("uring") ? append_with_ring : append_with_calls, FILES);
    double seconds = now() - start;
    printf("{\"mib_per_s\": %.1f, \"core_percent\": %.1f}\n", writes * FILES / seconds, 100 * read_clock(CLOCK_PROCESS_CPUTIME_ID) / seconds);
}

/* Committing */

static void *commit_in_groups(void *index) {
    for (long done = 0; done < records;) {
        double due = start + (double)done / RATE;
        struct timespec until = {.tv_sec = (time_t)due, .tv_nsec = (long)((due - (time_t)due) * 1e9)};
        clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &until, NULL);
        long count = (long)((now() - start) * RATE) + 1 - done;
        count = count < 1 ? 1 : count < MIB / RECORD_BYTES ? count : MIB / RECORD_BYTES;
        check(pwrite(files[(long)index], buffer, count * RECORD_BYTES, done * RECORD_BYTES) == count * RECORD_BYTES, "pwrite");
        check(!fdatasync(files[(long)index]), "fdatasync");
        for (double end = now(); count-- > 0 && done < records;) committed[(long)index][done++] = end;
    }
    return NULL;
}

static void *spin(void *unused) {
    check(!sched_setscheduler(0, SCHED_IDLE, &(struct sched_param){0}), "sched_setscheduler");
    for (;;) now();
    return unused;
}

static void keep_cores_busy(void) {
    pthread_t thread;
    for (long i = 0; i < sysconf(_SC_NPROCESSORS_ONLN); i++) check(!pthread_create(&thread, NULL, spin, NULL), "pthread_create");
}

static int compare(const void *one, const void *other) { return (*(double *)one > *(double *)other) - (*(double *)one < *(double *)other); }

static void commit(long writers, double seconds) {
    records = (long)(seconds * RATE);
    check(writers >= 1 && writers <= WRITERS_MAX && records > 0, "arguments out of range");
    for (long i = 0; i < writers; i++) {
        check((committed[i] = calloc(records, sizeof(double))), "calloc");
        files[i] = temporary_file(0);
        for (long at = 0; at < records * RECORD_BYTES + MIB; at += PAGE) check(pwrite(files[i], buffer, PAGE, at) == PAGE, "pwrite");
        check(!fdatasync(files[i]), "fdatasync");
    }
    start = now() + 0.1;
    run_threads(commit_in_groups, writers);
    double *latencies = committed[0];
    for (long record = 0; record < records; record++) {
        for (long i = 1; i < writers; i++)
            if (committed[i][record] > latencies[record]) latencies[record] = committed[i][record];
        latencies[record] -= start + (double)record / RATE;
    }
    qsort(latencies, records, sizeof *latencies, compare);
    printf("{\"p50_ms\": %.3f, \"p99_ms\": %.3f}\n", 1000 * latencies[records / 2], 1000 * latencies[records * 99 / 100]);
}

int main(int argc, char **argv) {
    if (argc != 4 || (strcmp(argv[1], "append") && strcmp(argv[1], "commit") && strcmp(argv[1], "busy-commit"))) {
        fputs("usage: floor append sync|writeback|direct|uring MIB, or floor commit|busy-commit WRITERS SECONDS\n", stderr);
        return 2;
    }
    check((buffer = aligned_alloc(PAGE, MIB)), "aligned_alloc");
    for (int i = 0; i < MIB; i++) buffer[i] = (char)random();
    method = argv[2];
    if (!strcmp(argv[1], "busy-commit")) keep_cores_busy();
    if (!strcmp(argv[1], "append")) append(atol(argv[3]));
    else commit(atol(argv[2]), atof(argv[3]));
}
