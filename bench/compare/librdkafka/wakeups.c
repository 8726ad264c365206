/* What latency.c would measure if broker and librdkafka took no time: threads that only wake each other, in as many steps.
 *
 *   wakeups [-w FILE] ack RECORDS SIZE          one record at a time: application, client, broker, client, application
 *   wakeups [-w FILE] e2e RECORDS SIZE RATE     RATE records a second, from when each was due, the same way to another application
 *
 * With -w the broker's thread makes each record durable in FILE, by a direct write to a block that was written before.
 * Prints one latency a line, in nanoseconds. The first tenth of the records warms up and is not printed.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#define STEPS 4
#define BROKER 1 /* the step of the broker's thread */
#define BLOCK 4096
#define BLOCKS 1024 /* of the file, which is written round and round */

static int ways[STEPS][2], records, file = -1;
static _Alignas(BLOCK) char blocks[BLOCKS][BLOCK];
static size_t size;

static int64_t now_ns(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return (int64_t)now.tv_sec * 1000000000 + now.tv_nsec;
}

static void must(int is_so, const char *what) {
    if (is_so) return;
    fprintf(stderr, "wakeups: %s\n", what);
    exit(1);
}

static void put(int way, const char *record) { must(write(ways[way][0], record, size) == (ssize_t)size, "cannot write"); }

static void take(int way, char *record) { must(recv(ways[way][1], record, size, MSG_WAITALL) == (ssize_t)size, "cannot read"); }

static void make_file(const char *path) {
    file = open(path, O_CREAT | O_EXCL | O_WRONLY | O_DIRECT | O_DSYNC, 0600);
    must(file >= 0, "cannot make the file for direct writes");
    must(pwrite(file, blocks, sizeof blocks, 0) == sizeof blocks, "cannot fill the file");
}

static void store(int n, const char *record) {
    memcpy(blocks[0], record, size < BLOCK ? size : BLOCK);
    must(pwrite(file, blocks[0], BLOCK, (off_t)(n % BLOCKS) * BLOCK) == BLOCK, "cannot write to the file");
}

static void *pass_on(void *argument) {
    char *record = calloc(1, size);
    for (int n = 0, way = (int)(intptr_t)argument; n < records; n++) {
        take(way, record);
        if (way == BROKER && file >= 0) store(n, record);
        put(way + 1, record);
    }
    return NULL;
}

static void arrive(int n, char *record) {
    int64_t due;
    take(STEPS - 1, record);
    memcpy(&due, record, sizeof due);
    if (n >= records / 10) printf("%" PRId64 "\n", now_ns() - due);
}

static void *consume(void *unused) {
    char *record = calloc(1, size);
    for (int n = 0; n < records; n++) arrive(n, record);
    return unused;
}

int main(int count, char **arguments) {
    if (count > 2 && strcmp(arguments[1], "-w") == 0) make_file(arguments[2]), count -= 2, arguments += 2;
    int is_paced = count == 5 && strcmp(arguments[1], "e2e") == 0;
    must(is_paced || (count == 4 && strcmp(arguments[1], "ack") == 0), "see the head of wakeups.c");
    int rate = is_paced ? atoi(arguments[4]) : 1;
    records = atoi(arguments[2]), size = (size_t)atoi(arguments[3]);
    must(records >= 10 && size >= sizeof(int64_t) && rate > 0, "see the head of wakeups.c");
    pthread_t thread;
    for (int way = 0; way < STEPS; way++) must(socketpair(AF_UNIX, SOCK_STREAM, 0, ways[way]) == 0, "no sockets");
    for (intptr_t way = 0; way + 1 < STEPS; way++) must(pthread_create(&thread, NULL, pass_on, (void *)way) == 0, "no thread");
    if (is_paced) must(pthread_create(&thread, NULL, consume, NULL) == 0, "no thread");
    char *record = calloc(1, size);
    int64_t start = now_ns();
    for (int n = 0; n < records; n++) {
        int64_t due = is_paced ? start + (int64_t)n * 1000000000 / rate : now_ns();
        struct timespec at = {.tv_sec = due / 1000000000, .tv_nsec = due % 1000000000};
        if (is_paced) clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &at, NULL);
        memcpy(record, &due, sizeof due);
        put(0, record);
        if (!is_paced) arrive(n, record);
    }
    pthread_join(thread, NULL);
    return 0;
}
