"""`kafka-transactions` on three brokers: it lists, describes and terminates transactions, and finds and aborts one that hangs."""

import socket
import struct
import time

import pytest
from client import eventually
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from nodes import Cluster, needs_kafka, tool

pytestmark = needs_kafka

DEADLINE = 60
TOPIC = "ledger"
# A producer id that no coordinator has given out.
STRAY = 424242


@pytest.fixture
def cluster():
    # With verification (KIP-890), no client can leave a transaction hanging.
    made = Cluster(**{"transaction.partition.verification.enable": "false", "transaction.state.log.num.partitions": 3})
    yield made
    made.remove()


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def write_stray(node):
    """Begins a transaction in partition 0 behind the coordinators' backs, an hour ago. Returns the error code."""
    def text(value):
        return struct.pack(">h", len(value)) + value.encode()

    then_ms, transactional, record = int(time.time() - 3600) * 1000, 0x10, b"\x0e\0\0\0\x01\x02x\0"
    checked = struct.pack(">hiqqqhii", transactional, 0, then_ms, then_ms, STRAY, 0, 0, 1) + record
    batch = struct.pack(">qiibI", 0, 9 + len(checked), -1, 2, crc32c(checked)) + checked
    produce = struct.pack(">hhi", 0, 3, 1) + text("test") + text("stray") + struct.pack(">hii", -1, 30_000, 1)
    produce += text(TOPIC) + struct.pack(">iii", 1, 0, len(batch)) + batch
    with socket.create_connection(("127.0.0.1", node.port), DEADLINE) as connection:
        connection.sendall(struct.pack(">i", len(produce)) + produce)
        with connection.makefile("rb") as answers:
            answer = answers.read(int.from_bytes(answers.read(4), "big"))
    return struct.unpack_from(">h", answer, 18 + len(TOPIC))[0]


def begin(cluster, name):
    """A transaction with a record in each partition."""
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": name, "transaction.timeout.ms": 600_000})
    producer.init_transactions(DEADLINE)
    producer.begin_transaction()
    for partition in range(3):
        producer.produce(TOPIC, name, partition=partition)
    assert producer.flush(DEADLINE) == 0
    return producer


def test_an_operator_ends_the_transactions_that_hold_readers_up(cluster):
    def rows(words):
        head, *lines = tool(cluster, "kafka-transactions", *words.split()).splitlines() or [""]
        return [dict(zip(head.split(), line.split())) for line in lines]

    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([NewTopic(TOPIC, 3, 3)])[TOPIC].result(DEADLINE)
    eventually(lambda: any(write_stray(node) == 0 for node in cluster.nodes.values()), "a hanging transaction")
    # These ids belong to different partitions of the coordinators' topic.
    producers = {name: begin(cluster, name) for name in "abc"}

    assert {row["TransactionalId"]: row["TransactionState"] for row in rows("list")} == dict.fromkeys("abc", "Ongoing")
    (described,) = rows("describe --transactional-id a")
    assert sorted(described["TopicPartitions"].split(",")) == [f"{TOPIC}-{partition}" for partition in range(3)]
    (hanging,) = rows(f"find-hanging --topic {TOPIC} --max-transaction-timeout 0")
    assert (hanging["Partition"], hanging["ProducerId"], hanging["StartOffset"]) == ("0", str(STRAY), "0")
    partition = admin.list_topics(TOPIC, DEADLINE).topics[TOPIC].partitions[0]
    follower = next(node for node in partition.replicas if node != partition.leader)
    at_follower = f"describe-producers --topic {TOPIC} --partition 0 --broker-id {follower}"
    eventually(lambda: str(STRAY) in [row["ProducerId"] for row in rows(at_follower)], "the producer at a follower")

    rows(f"abort --topic {TOPIC} --partition 0 --start-offset 0")
    rows("forceTerminateTransaction --transactionalId a")
    producers["b"].abort_transaction(DEADLINE)
    producers["c"].commit_transaction(DEADLINE)
    reader = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "reader", "enable.auto.commit": False})
    reader.assign([TopicPartition(TOPIC, partition, OFFSET_BEGINNING) for partition in range(3)])
    assert [message.value() for message in reader.consume(3, DEADLINE)] == [b"c"] * 3
    reader.close()
