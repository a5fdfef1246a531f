"""A broker is broken on purpose, in each way that has an alert of its own. Everything that watches it has to say so."""

import socket
import struct
import time
from contextlib import ExitStack, closing

from client import eventually
from cluster.nodes import Cluster
from confluent_kafka import Consumer, Producer, TopicPartition
from small_disk import SmallDisk
from watching import Watched, ask, started


def test_a_full_disk(tmp_path):
    disk = SmallDisk(tmp_path / "small")
    try:
        with started(disk.enter(), **{"log.dirs": disk.path / "data"}) as seen:
            seen.klamm("produce events", "a\n")
            disk.leave(0)
            producer = Producer({"bootstrap.servers": seen.broker.bootstrap, "retries": 0})
            producer.produce("events", b"." * 500_000)
            producer.flush(30)
            seen.raises("KlammLogDirFull", "has no room")
            assert seen.metric(f'klamm_log_dir_full{{dir="{disk.path}/data"}}') == 1
            disk.make_room()
            seen.clears("KlammLogDirFull")
    finally:
        disk.remove()


def test_a_dead_replica():
    cluster = Cluster()
    try:
        seen = Watched(cluster.nodes[1])
        seen.klamm("topic create events --partitions 3 --replication-factor 3")
        for partition in range(3):
            seen.klamm(f"produce events --partition {partition}", "a\n")
        for part in ("disk", "replicas"):
            series = f'klamm_request_part_seconds_total{{api="Produce",part="{part}"}}'
            assert any(cluster.metrics(node).get(series) for node in cluster.nodes), part
        cluster.nodes[3].kill9()
        seen.raises("KlammUnderReplicated", "a replica that is not in sync")
        assert seen.metric("klamm_partitions_under_replicated") > 0
        cluster.nodes[3].start()
        seen.clears("KlammUnderReplicated")
    finally:
        cluster.remove()


def connect(broker):
    host, port = broker.bootstrap.split(":")
    return socket.create_connection((host, int(port)), timeout=30)


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def stray_produce(topic):
    """Produce, version 3, with an empty record in a transaction that no coordinator knows. No client library sends that."""
    text = lambda word: struct.pack(">h", len(word)) + word.encode()
    sized = lambda data: struct.pack(">i", len(data)) + data
    transactional, producer_id, record = 0x10, 4711, bytes([12, 0, 0, 0, 1, 1, 0])
    now_ms = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", transactional, 0, now_ms, now_ms, producer_id, 0, 0, 1) + record
    batch = bytes(8) + sized(struct.pack(">ibI", -1, 2, crc32c(checked)) + checked)
    header = struct.pack(">hhi", 0, 3, 1) + text("stray")
    return sized(header + text("lost") + struct.pack(">hii", -1, 30_000, 1) + text(topic) + struct.pack(">ii", 1, 0) + sized(batch))


def test_a_transaction_that_hangs():
    """It takes a minute: that long after the longest timeout, a transaction counts as hanging."""
    with started(**{"transaction.partition.verification.enable": "false", "transaction.max.timeout.ms": 1000}) as seen:
        seen.klamm("topic create events")
        with connect(seen.broker) as stray:
            stray.sendall(stray_produce("events"))
            assert stray.recv(1)
        seen.raises("KlammTransactionStuck", "holds back events-0")
        assert seen.metric("klamm_transaction_oldest_seconds") > 61


def test_a_slow_consumer():
    with started() as seen:
        producer = Producer({"bootstrap.servers": seen.broker.bootstrap})
        producer.produce("events", b"a", timestamp=int((time.time() - 600) * 1000))
        assert producer.flush(30) == 0
        settings = {"bootstrap.servers": seen.broker.bootstrap, "group.id": "slow", "enable.auto.commit": False}
        with closing(Consumer({**settings, "auto.offset.reset": "earliest"})) as consumer:
            consumer.subscribe(["events"])
            record = eventually(lambda: consumer.poll(1), "the record")
            uncommitted = eventually(lambda: seen.problem("KlammConsumersBehind"), "the lag before the first commit")
            assert uncommitted["problem"].endswith("Partitions without a commit have 1 of them.")
            consumer.commit(offsets=[TopicPartition("events", 0, 0)], asynchronous=False)
            seen.raises("KlammConsumersBehind", "The group slow is 10 minutes")
            assert seen.metric('klamm_group_lag_seconds{group="slow",topic="events"}') > 600
            consumer.commit(record, asynchronous=False)
            seen.clears("KlammConsumersBehind")


def test_no_descriptors_for_further_clients():
    with started(["prlimit", "--nofile=400"]) as seen:
        with ExitStack() as crowd:
            for _ in range(200):
                crowd.enter_context(connect(seen.broker))
            seen.raises("KlammFewConnectionsLeft", "the broker refuses clients")
            assert seen.metric("klamm_connections_left") < 10
        seen.clears("KlammFewConnectionsLeft")


def test_a_failed_connector():
    with started() as seen:
        seen.klamm("produce events", "no JSON\n")
        settings = {
            "connector.class": "io.confluent.connect.jdbc.JdbcSinkConnector",
            "connection.url": "jdbc:postgresql://127.0.0.1:1/nowhere",
            "connection.user": "nobody",
            "topics": "events",
        }
        connector = f"{seen.url('connect')}/connectors/orders"
        ask(f"{connector}/config", settings, "PUT")
        seen.raises("KlammConnectorFailed", "The connector orders")
        assert seen.metric('klamm_connector_failed{connector="orders"}') == 1
        ask(connector, method="DELETE")
        seen.clears("KlammConnectorFailed")


def test_a_failed_query():
    with started(**{"auto.create.topics.enable": "false"}) as seen:
        run = lambda text: ask(f"{seen.url('SQL')}/ksql", {"ksql": text})
        run("CREATE STREAM events (n INT) WITH (KAFKA_TOPIC='events', VALUE_FORMAT='JSON', PARTITIONS=1);")
        run("CREATE STREAM copy AS SELECT * FROM events;")
        assert not seen.problem("KlammQueryFailed")
        seen.klamm("config set --topic COPY max.message.bytes=1")
        run("INSERT INTO events (n) VALUES (1);")
        seen.raises("KlammQueryFailed", "The query CSAS_COPY")
        seen.klamm("config unset --topic COPY max.message.bytes")
        seen.clears("KlammQueryFailed")
