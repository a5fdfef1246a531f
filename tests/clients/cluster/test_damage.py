"""Bits flip on the disks of a cluster, and no person acts."""

import contextlib
import json
import os

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from nodes import Cluster, needs_kafka, tool

from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

RECORDS = 60


def value(number):
    return b"<%d>" % number + b"." * 50_000


@pytest.fixture
def cluster(request):
    """The parameter is the scrubber's pace."""
    made = Cluster(**{"klamm.scrub.rate": request.param, "klamm.scrub.interval.ms": 500})
    yield made
    made.remove()


def state(cluster, topic):
    return cluster.admin().list_topics(topic).topics[topic].partitions[0]


def fill(cluster, topic, replicas):
    """A partition of three segments, with a batch for each record."""
    admin = cluster.admin()
    new = NewTopic(topic, 1, replica_assignment=[replicas], config={"segment.bytes": str(1 << 20)})
    admin.create_topics([new], operation_timeout=20)[topic].result(30)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "batch.num.messages": 1})
    for number in range(RECORDS):
        producer.produce(topic, value(number), partition=0)
    assert producer.flush(60) == 0

    def has_all(node):
        return value(RECORDS - 1) in stored(cluster, node, topic)

    eventually(lambda: all(map(has_all, replicas)), "all records on each replica")


def segments(cluster, node, topic):
    return sorted((cluster.nodes[node].log_dir / f"{topic}-0").glob("*.log"))


def stored(cluster, node, topic):
    return b"".join(segment.read_bytes() for segment in segments(cluster, node, topic))


def flip(path, position):
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), bytes([os.pread(file.fileno(), 1, position)[0] ^ 4]), position)


def flip_record(cluster, node, topic, number):
    (segment,) = (segment for segment in segments(cluster, node, topic) if value(number) in segment.read_bytes())
    flip(segment, segment.read_bytes().index(value(number)) + 100)


def read(cluster, topic):
    """What a consumer gets that trusts the broker, as librdkafka does by default."""
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "none", "check.crcs": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    found = []

    def has_all():
        found.extend((message.offset(), message.value()) for message in consumer.consume(RECORDS, 0.5) if not message.error())
        return len(found) >= RECORDS

    eventually(has_all, "all records", 60)
    consumer.close()
    return found


def count(cluster, name):
    return {node: cluster.metrics(node)[name] for node in cluster.nodes}


@pytest.mark.parametrize("cluster", [0], indirect=True)
def test_a_consumer_gets_no_damaged_record_and_the_leader_is_repaired(cluster):
    fill(cluster, "read", [1, 2, 3])
    right = stored(cluster, 1, "read")
    # After a start, the records are no longer in memory.
    for node in cluster.nodes.values():
        node.stop()
        node.start()
        eventually(lambda: len(state(cluster, "read").isrs) == 3, "all replicas in sync", 60)
    leader = state(cluster, "read").leader
    flip_record(cluster, leader, "read", 7)
    assert read(cluster, "read") == [(number, value(number)) for number in range(RECORDS)]
    eventually(lambda: count(cluster, "klamm_log_repairs_total")[leader] == 1, "the repair", 60)
    assert stored(cluster, leader, "read") == right
    assert sum(count(cluster, "klamm_log_damage_found_total").values()) == 1
    assert set(count(cluster, "klamm_scrubbed_bytes_total").values()) == {0}, "the scrubber is off"


@pytest.mark.parametrize("cluster", [8 << 20], indirect=True)
def test_the_scrubber_repairs_replicas_that_are_all_damaged_and_only_reports_a_single_one(cluster):
    fill(cluster, "scrubbed", [1, 2, 3])
    fill(cluster, "single", [1])
    right, index = stored(cluster, 1, "scrubbed"), segments(cluster, 3, "scrubbed")[1].with_suffix(".index")
    flip_record(cluster, 1, "scrubbed", 3)
    flip_record(cluster, 2, "scrubbed", RECORDS - 1)
    entries = eventually(index.read_bytes, "the index of a full segment")
    flip(index, 6)
    # The offset of the first batch, which no checksum covers.
    flip(segments(cluster, 3, "scrubbed")[0], 7)
    flip_record(cluster, 1, "single", 3)

    def is_repaired():
        logs = {stored(cluster, node, "scrubbed") for node in cluster.nodes}
        with contextlib.suppress(FileNotFoundError):
            return logs == {right} and index.read_bytes()[:8] == entries[:8]

    eventually(is_repaired, "the repairs", 90)
    eventually(lambda: count(cluster, "klamm_logs_damaged") == {1: 1, 2: 0, 3: 0}, "damage in the single replica alone", 60)
    eventually(lambda: len(state(cluster, "scrubbed").isrs) == 3, "all replicas in sync", 60)
    assert read(cluster, "scrubbed") == [(number, value(number)) for number in range(RECORDS)]
    assert min(count(cluster, "klamm_scrubbed_bytes_total").values()) > 0
    assert state(cluster, "single").leader == 1 and len(read(cluster, "single")) == RECORDS
    assert "KlammLogDamaged" in cluster.get(1, "/health")


@needs_kafka
@pytest.mark.parametrize("cluster", [8 << 20], indirect=True)
def test_a_batch_that_is_damaged_on_all_replicas_goes_when_its_segment_is_deleted(cluster, tmp_path):
    fill(cluster, "lost", [1, 2, 3])
    # All at once, and with nothing in memory: otherwise the replicas would repair each other.
    for node in cluster.nodes.values():
        node.stop()
    for node in cluster.nodes:
        flip_record(cluster, node, "lost", 3)
    for node in cluster.nodes.values():
        node.start()
    eventually(lambda: set(count(cluster, "klamm_logs_damaged").values()) == {1}, "damage on all replicas", 60)
    eventually(lambda: len(state(cluster, "lost").isrs) == 3, "all replicas in sync", 60)

    offset = max(int(segments(cluster, node, "lost")[1].stem) for node in cluster.nodes)
    plan = tmp_path / "offsets.json"
    plan.write_text(json.dumps({"partitions": [{"topic": "lost", "partition": 0, "offset": offset}]}))
    assert f"low_watermark: {offset}" in tool(cluster, "kafka-delete-records", "--offset-json-file", str(plan))
    eventually(lambda: set(count(cluster, "klamm_logs_damaged").values()) == {0}, "no more damage", 90)
    eventually(lambda: len(state(cluster, "lost").isrs) == 3, "all replicas in sync", 60)
