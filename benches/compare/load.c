// One librdkafka client for every broker that is compared. Each command prints one JSON object.
//
//   load BOOTSTRAP TOPIC PARTITIONS produce COUNT SIZE zeros|random CODEC     as fast as it goes
//   load BOOTSTRAP TOPIC PARTITIONS spread                                    one record to each partition
//   load BOOTSTRAP TOPIC PARTITIONS consume COUNT                             everything from the beginning
//   load BOOTSTRAP TOPIC PARTITIONS paced RATE SECONDS SIZE [KEYS [EARLIER]]  latency from due time to consumer, after EARLIER records
//   load BOOTSTRAP TOPIC PARTITIONS readers READERS RATE SECONDS SIZE         paced, and each consumer gets everything
//   load BOOTSTRAP TOPIC PARTITIONS pipelined RATE SECONDS SIZE               paced, with five requests underway
//   load BOOTSTRAP TOPIC PARTITIONS stream COUNT SIZE                         produce, with many requests of 1 MB underway
//   load BOOTSTRAP TOPIC PARTITIONS single CLIENTS SECONDS SIZE               many producers, one record at a time
//   load BOOTSTRAP TOPIC PARTITIONS transactions CLIENTS SECONDS SIZE RECORDS many producers, one transaction at a time
//
// The producer is idempotent with acks=all, 64 KiB batches and 5 ms of linger; in `paced` it lingers for 1 ms, and
// a record's latency counts from the moment when it was due, so that a producer held up by the broker does not
// look fast. Every latency is kept, so the percentiles are exact. The first two seconds of `paced` are left out. With
// LOAD_AUTHORITY in the environment, the client speaks TLS and trusts that file. With LOAD_ACKS, the producer has those acks, and is not idempotent.
//
// In `single`, each producer has its own connections and one partition, and sends a record when its last one is
// acknowledged. In `transactions`, it sends each record to another partition, and "records" counts transactions.
//
// In `pipelined` and `stream`, the producer is not idempotent: that would allow only one request for a partition. Kafka
// handles one request of a connection at a time, so with more than Java's five, `pipelined` would only measure their queue.
//
// A producer prints the line "begin" when it has its connections and its producer id. Its clock starts then, because
// librdkafka may take a second for these.

#include <librdkafka/rdkafka.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#define WARM_UP_SECONDS 2
#define STALLED_SECONDS 120
// The curve of latencies has a point for each halving of the share of slower records, down to one in 16,384.
#define HALVINGS 14
#define SINGLE_RECORDS_MAX (1 << 26)

static const char *bootstrap, *topic;
static int partitions;
static volatile int64_t failed;
// The requests underway to each broker, for a producer that is not idempotent.
static const char *in_flight;

static int64_t now_ns(void) {
    struct timespec t;
    clock_gettime(CLOCK_MONOTONIC, &t);
    return t.tv_sec * 1000000000LL + t.tv_nsec;
}

static void die(const char *what, const char *why) {
    fprintf(stderr, "load: %s: %s\n", what, why);
    exit(1);
}

static void set(rd_kafka_conf_t *conf, const char *name, const char *value) {
    char why[256];
    if (rd_kafka_conf_set(conf, name, value, why, sizeof why) != RD_KAFKA_CONF_OK) die(name, why);
}

static rd_kafka_t *client(rd_kafka_type_t type, rd_kafka_conf_t *conf) {
    char why[256];
    set(conf, "bootstrap.servers", bootstrap);
    const char *authority = getenv("LOAD_AUTHORITY");
    if (authority) {
        set(conf, "security.protocol", "SSL");
        set(conf, "ssl.ca.location", authority);
    }
    rd_kafka_t *rk = rd_kafka_new(type, conf, why, sizeof why);
    if (!rk) die("client", why);
    return rk;
}

static void delivered(rd_kafka_t *rk, const rd_kafka_message_t *message, void *opaque) {
    (void)rk, (void)opaque;
    if (message->err) {
        if (!failed++) fprintf(stderr, "load: not delivered: %s\n", rd_kafka_err2str(message->err));
    }
}

static rd_kafka_conf_t *producer_settings(const char *codec, const char *linger_ms) {
    rd_kafka_conf_t *conf = rd_kafka_conf_new();
    const char *acks = getenv("LOAD_ACKS");
    if (acks) set(conf, "acks", acks);
    set(conf, "enable.idempotence", in_flight || acks ? "false" : "true");
    if (in_flight) {
        set(conf, "max.in.flight", in_flight);
        // A small request would wait for the broker's delayed TCP acknowledgement of the previous one.
        set(conf, "socket.nagle.disable", "true");
    }
    set(conf, "linger.ms", linger_ms);
    set(conf, "batch.size", in_flight ? "1000000" : "65536");
    set(conf, "compression.type", codec);
    set(conf, "queue.buffering.max.messages", "200000");
    set(conf, "queue.buffering.max.kbytes", "262144");
    rd_kafka_conf_set_dr_msg_cb(conf, delivered);
    return conf;
}

static rd_kafka_t *producer(const char *codec, const char *linger_ms) {
    return client(RD_KAFKA_PRODUCER, producer_settings(codec, linger_ms));
}

static void send_one(rd_kafka_t *rk, int32_t partition, const int64_t *key, const void *value, size_t size) {
    static rd_kafka_topic_t *to;
    if (!to) to = rd_kafka_topic_new(rk, topic, NULL);
    size_t key_size = key ? sizeof *key : 0;
    for (;;) {
        if (!rd_kafka_produce(to, partition, RD_KAFKA_MSG_F_COPY, (void *)value, size, key, key_size, NULL)) return;
        rd_kafka_resp_err_t error = rd_kafka_last_error();
        if (error != RD_KAFKA_RESP_ERR__QUEUE_FULL) die("produce", rd_kafka_err2str(error));
        rd_kafka_poll(rk, 10);
    }
}

static void finish(rd_kafka_t *rk) {
    if (rd_kafka_flush(rk, STALLED_SECONDS * 1000)) die("flush", "records are left");
    if (failed) die("produce", "records were not delivered");
}

static int64_t begin(void) {
    puts("begin");
    fflush(stdout);
    // The reader of that line takes the brokers' processor time, and must not have to compete with the load.
    nanosleep(&(struct timespec){0, 50000000}, NULL);
    return now_ns();
}

// Sends the first of `count` records, one to each partition, and waits for them. Returns how many these were.
static int64_t reach_leaders(rd_kafka_t *rk, int64_t count, const int64_t *key, const void *value, size_t size) {
    int64_t n = 0;
    for (; n < partitions && n < count; n++) send_one(rk, n, key, value, size);
    finish(rk);
    return n;
}

// Bytes that do not compress: a window that moves over a megabyte of them.
static char *noise(size_t size) {
    char *bytes = malloc((1 << 20) + size);
    uint64_t x = 88172645463325252ULL;
    for (size_t i = 0; i < (1 << 20) + size; i++) {
        x ^= x << 13, x ^= x >> 7, x ^= x << 17;
        bytes[i] = (char)x;
    }
    return bytes;
}

static void produce(int64_t count, size_t size, int random, const char *codec) {
    rd_kafka_t *rk = producer(codec, "5");
    char *bytes = random ? noise(size) : calloc(1, (1 << 20) + size);
    int64_t n = reach_leaders(rk, count, NULL, bytes, size), start = begin();
    for (; n < count; n++) {
        send_one(rk, RD_KAFKA_PARTITION_UA, NULL, bytes + (n * 997 & ((1 << 20) - 1)), size);
        if (!(n & 255)) rd_kafka_poll(rk, 0);
    }
    finish(rk);
    double seconds = (now_ns() - start) / 1e9;
    printf("{\"records\": %lld, \"seconds\": %.3f}\n", (long long)count, seconds);
}

static void spread(void) {
    rd_kafka_t *rk = producer("none", "5");
    for (int p = 0; p < partitions; p++) send_one(rk, p, NULL, "x", 1);
    finish(rk);
    printf("{\"records\": %d}\n", partitions);
}

static rd_kafka_t *consumer(void) {
    rd_kafka_conf_t *conf = rd_kafka_conf_new();
    set(conf, "group.id", "load");
    set(conf, "enable.auto.commit", "false");
    // With a full queue, librdkafka pauses for a second. That would be all that is measured.
    set(conf, "queued.min.messages", "10000000");
    set(conf, "queued.max.messages.kbytes", "2097151");
    rd_kafka_t *rk = client(RD_KAFKA_CONSUMER, conf);
    rd_kafka_poll_set_consumer(rk);
    // Partitions that are assigned before their leaders are known may wait for a second.
    const struct rd_kafka_metadata *metadata;
    rd_kafka_resp_err_t error = rd_kafka_metadata(rk, 0, rd_kafka_topic_new(rk, topic, NULL), &metadata, STALLED_SECONDS * 1000);
    if (error) die("metadata", rd_kafka_err2str(error));
    rd_kafka_metadata_destroy(metadata);
    rd_kafka_topic_partition_list_t *all = rd_kafka_topic_partition_list_new(partitions);
    for (int p = 0; p < partitions; p++) rd_kafka_topic_partition_list_add(all, topic, p)->offset = 0;
    rd_kafka_assign(rk, all);
    rd_kafka_topic_partition_list_destroy(all);
    return rk;
}

// Takes `count` records off the consumer; with `latencies` keeps how old each one is.
static void take(rd_kafka_t *rk, int64_t count, int64_t *latencies) {
    rd_kafka_queue_t *queue = rd_kafka_queue_get_consumer(rk);
    rd_kafka_message_t *batch[1000];
    int64_t last = now_ns();
    for (int64_t got = 0; got < count;) {
        // The call waits until its batch is full. So it waits for one record, and takes the rest without waiting.
        ssize_t n = rd_kafka_consume_batch_queue(queue, 100, batch, 1);
        if (n == 1) n += rd_kafka_consume_batch_queue(queue, 0, batch + 1, 999);
        int64_t now = now_ns();
        if (n > 0) last = now;
        if (now - last > STALLED_SECONDS * 1000000000LL) die("consume", "nothing comes any more");
        for (ssize_t i = 0; i < n; i++) {
            if (batch[i]->err) die("consume", rd_kafka_err2str(batch[i]->err));
            if (latencies && got < count) {
                int64_t due;
                memcpy(&due, batch[i]->payload, sizeof due);
                latencies[got] = now - due;
            }
            got++;
            rd_kafka_message_destroy(batch[i]);
        }
    }
    // The consumer is not closed: that would wait for its last Fetch, and the process ends anyway.
}

static void consume(int64_t count) {
    rd_kafka_t *rk = consumer();
    int64_t start = now_ns();
    take(rk, count, NULL);
    printf("{\"records\": %lld, \"seconds\": %.3f}\n", (long long)count, (now_ns() - start) / 1e9);
}

struct listener {
    pthread_t thread;
    rd_kafka_t *rk;
    int64_t count, *latencies;
};

static void *listen_all(void *argument) {
    struct listener *l = argument;
    take(l->rk, l->count, l->latencies);
    return NULL;
}

static int by_size(const void *a, const void *b) {
    int64_t x = *(const int64_t *)a, y = *(const int64_t *)b;
    return (x > y) - (x < y);
}

// Sorts the latencies, and prints the rest of a JSON object.
static void print_latencies(int64_t *kept, int64_t of) {
    qsort(kept, of, sizeof *kept, by_size);
    printf("\"p50_ms\": %.3f, \"p99_ms\": %.3f, \"p999_ms\": %.3f, \"curve_ms\": [",
           kept[of / 2] / 1e6, kept[of * 99 / 100] / 1e6, kept[of * 999 / 1000] / 1e6);
    for (int halving = 1; halving <= HALVINGS; halving++)
        printf("%.3f%s", kept[of - 1 - (of >> halving)] / 1e6, halving < HALVINGS ? ", " : "]}\n");
}

static void paced(int64_t rate, int64_t seconds, size_t size, int64_t keys, int64_t earlier, int readers) {
    int64_t count = rate * seconds, skip = rate * WARM_UP_SECONDS;
    int64_t *latencies = calloc(count * readers, sizeof *latencies);
    struct listener *listeners = calloc(readers, sizeof *listeners);
    rd_kafka_t *rk = producer("none", in_flight ? "0" : "1");
    char *value = noise(size);

    // One record for each partition comes first, and is not measured: creating many logs takes seconds.
    int64_t first_key = -1;
    reach_leaders(rk, partitions, keys ? &first_key : NULL, value, size);
    for (int r = 0; r < readers; r++)
        listeners[r] = (struct listener){.rk = consumer(), .count = count, .latencies = latencies + r * count};
    for (int r = 0; r < readers; r++) {
        take(listeners[r].rk, earlier + partitions, NULL);
        if (pthread_create(&listeners[r].thread, NULL, listen_all, &listeners[r])) die("paced", "cannot start a thread");
    }

    int64_t n = 0, start = begin();
    while (n < count) {
        int64_t due_count = (now_ns() - start) * rate / 1000000000LL;
        for (; n < count && n <= due_count; n++) {
            int64_t due = start + n * 1000000000LL / rate;
            memcpy(value, &due, sizeof due);
            int64_t key = keys ? n % keys : 0;
            send_one(rk, RD_KAFKA_PARTITION_UA, keys ? &key : NULL, value, size);
        }
        rd_kafka_poll(rk, 0);
        struct timespec nap = {0, 200000};
        nanosleep(&nap, NULL);
    }
    finish(rk);
    int64_t each = count - skip;
    for (int r = 0; r < readers; r++) {
        pthread_join(listeners[r].thread, NULL);
        memmove(latencies + r * each, listeners[r].latencies + skip, each * sizeof *latencies);
    }
    printf("{\"records\": %lld, ", (long long)count);
    print_latencies(latencies, each * readers);
}

// What the producers of `single` and `transactions` share.
static struct {
    pthread_barrier_t connected, begun;
    int64_t end, *latencies;
    atomic_llong count;
    char *value;
    size_t size;
    // The records of a transaction; 0 without transactions.
    int records;
} crowd;

static void send_and_wait(rd_kafka_t *rk, rd_kafka_topic_t *to, int32_t partition) {
    if (rd_kafka_produce(to, partition, 0, crowd.value, crowd.size, NULL, 0, NULL))
        die("produce", rd_kafka_err2str(rd_kafka_last_error()));
    if (!rd_kafka_poll(rk, STALLED_SECONDS * 1000)) die("produce", "no acknowledgement");
    // The event may have been another one than the acknowledgement.
    if (rd_kafka_outq_len(rk) || failed) finish(rk);
}

static void check(const char *what, rd_kafka_error_t *error) {
    if (error) die(what, rd_kafka_error_string(error));
}

static void commit_and_wait(rd_kafka_t *rk, rd_kafka_topic_t *to, int32_t partition) {
    check("begin", rd_kafka_begin_transaction(rk));
    for (int n = 0; n < crowd.records; n++)
        if (rd_kafka_produce(to, (partition + n) % partitions, 0, crowd.value, crowd.size, NULL, 0, NULL))
            die("produce", rd_kafka_err2str(rd_kafka_last_error()));
    check("commit", rd_kafka_commit_transaction(rk, STALLED_SECONDS * 1000));
}

static rd_kafka_t *transactional_producer(intptr_t number) {
    char id[300];
    snprintf(id, sizeof id, "%s-%ld", topic, (long)number);
    rd_kafka_conf_t *conf = producer_settings("none", "0");
    set(conf, "transactional.id", id);
    rd_kafka_t *rk = client(RD_KAFKA_PRODUCER, conf);
    check("init", rd_kafka_init_transactions(rk, STALLED_SECONDS * 1000));
    return rk;
}

static void *send_singly(void *number) {
    rd_kafka_t *rk = crowd.records ? transactional_producer((intptr_t)number) : producer("none", "0");
    void (*step)(rd_kafka_t *, rd_kafka_topic_t *, int32_t) = crowd.records ? commit_and_wait : send_and_wait;
    rd_kafka_topic_t *to = rd_kafka_topic_new(rk, topic, NULL);
    int32_t partition = (intptr_t)number % partitions;
    step(rk, to, partition);
    pthread_barrier_wait(&crowd.connected);
    pthread_barrier_wait(&crowd.begun);
    for (int64_t sent; (sent = now_ns()) < crowd.end;) {
        step(rk, to, partition);
        int64_t n = crowd.count++;
        if (n >= SINGLE_RECORDS_MAX) die("single", "too many records: choose fewer seconds");
        crowd.latencies[n] = now_ns() - sent;
    }
    return NULL;
}

static void single(int clients, int64_t seconds, size_t size, int records) {
    crowd.value = noise(size), crowd.size = size, crowd.records = records;
    crowd.latencies = calloc(SINGLE_RECORDS_MAX, sizeof(int64_t));
    pthread_barrier_init(&crowd.connected, NULL, clients + 1);
    pthread_barrier_init(&crowd.begun, NULL, clients + 1);
    pthread_t *threads = calloc(clients, sizeof *threads);
    for (intptr_t n = 0; n < clients; n++)
        if (pthread_create(&threads[n], NULL, send_singly, (void *)n)) die("single", "cannot start a thread");
    pthread_barrier_wait(&crowd.connected);
    int64_t start = begin();
    crowd.end = start + seconds * 1000000000LL;
    pthread_barrier_wait(&crowd.begun);
    for (int n = 0; n < clients; n++) pthread_join(threads[n], NULL);
    if (!crowd.count) die("single", "no record was sent");
    printf("{\"records\": %lld, \"seconds\": %.3f, ", (long long)crowd.count, (now_ns() - start) / 1e9);
    print_latencies(crowd.latencies, crowd.count);
}

int main(int argc, char **argv) {
    if (argc < 5) die("usage", "see the top of load.c");
    bootstrap = argv[1], topic = argv[2], partitions = atoi(argv[3]);
    const char *command = argv[4];
    in_flight = !strcmp(command, "pipelined") ? "5" : !strcmp(command, "stream") ? "100" : NULL;
    if (!strcmp(command, "produce") && argc == 9)
        produce(atoll(argv[5]), atoll(argv[6]), !strcmp(argv[7], "random"), argv[8]);
    else if (!strcmp(command, "stream") && argc == 7)
        produce(atoll(argv[5]), atoll(argv[6]), 1, "none");
    else if (!strcmp(command, "spread") && argc == 5)
        spread();
    else if (!strcmp(command, "consume") && argc == 6)
        consume(atoll(argv[5]));
    else if (!strcmp(command, "paced") && argc >= 8 && argc <= 10 && atoll(argv[6]) > WARM_UP_SECONDS && atoll(argv[7]) >= 8)
        paced(atoll(argv[5]), atoll(argv[6]), atoll(argv[7]), argc > 8 ? atoll(argv[8]) : 0, argc > 9 ? atoll(argv[9]) : 0, 1);
    else if (!strcmp(command, "pipelined") && argc == 8 && atoll(argv[6]) > WARM_UP_SECONDS && atoll(argv[7]) >= 8)
        paced(atoll(argv[5]), atoll(argv[6]), atoll(argv[7]), 0, 0, 1);
    else if (!strcmp(command, "readers") && argc == 9 && atoi(argv[5]) > 0 && atoll(argv[7]) > WARM_UP_SECONDS && atoll(argv[8]) >= 8)
        paced(atoll(argv[6]), atoll(argv[7]), atoll(argv[8]), 0, 0, atoi(argv[5]));
    else if (!strcmp(command, "single") && argc == 8 && atoi(argv[5]) > 0 && atoll(argv[6]) > 0 && partitions > 0)
        single(atoi(argv[5]), atoll(argv[6]), atoll(argv[7]), 0);
    else if (!strcmp(command, "transactions") && argc == 9 && atoi(argv[5]) > 0 && atoll(argv[6]) > 0 && atoi(argv[8]) > 0 && partitions > 0)
        single(atoi(argv[5]), atoll(argv[6]), atoll(argv[7]), atoi(argv[8]));
    else
        die("usage", "see the top of load.c");
    fflush(stdout);
    _Exit(0); // librdkafka's threads still run
}
