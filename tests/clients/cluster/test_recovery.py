"""An operator's ways out of a full disk or a lost one cost no record that a disk still has."""

import json
import os
import shutil
import subprocess

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from nodes import Cluster, overview
from numbered import read_all

from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

RECORDS = 60
ALL = [(number, (0, number)) for number in range(RECORDS)]


@pytest.fixture
def start():
    made = []

    def start(*arguments, **settings):
        made.append(Cluster(*arguments, **settings))
        return made[-1]

    yield start
    for cluster in made:
        cluster.remove()


def write(cluster, topic, numbers):
    """Returns the offsets. Sixty records fill three segments."""
    offsets = []
    settings = {"enable.idempotence": True, "batch.num.messages": 1, "reconnect.backoff.max.ms": 500, "log_level": 0}
    producer = Producer({"bootstrap.servers": cluster.bootstrap, **settings})
    for number in numbers:
        value = str(number).ljust(50_000)
        producer.produce(topic, value, partition=0, on_delivery=lambda error, record: offsets.append(error or record.offset()))
    assert producer.flush(60) == 0
    return offsets


def fill(cluster, topic, replicas):
    admin = cluster.admin()
    new = NewTopic(topic, 1, replica_assignment=[replicas], config={"segment.bytes": str(1 << 20)})
    admin.create_topics([new], operation_timeout=20)[topic].result(30)
    assert write(cluster, topic, range(RECORDS)) == [*range(RECORDS)]


def klamm(cluster, *arguments):
    environment = {**os.environ, "KLAMM_BOOTSTRAP": cluster.bootstrap}
    ended = subprocess.run([cluster.nodes[1].binary, *arguments], env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def health(cluster, node):
    return cluster.get(node, "/health")


def test_a_folder_behind_a_link_is_served_and_waited_for_and_deleted_with_its_topic(start):
    cluster = start(1, **{"offsets.topic.replication.factor": 1})
    fill(cluster, "orders", [1])
    fill(cluster, "other", [1])
    node = cluster.nodes[1]
    link, larger, unmounted = node.log_dir / "orders-0", node.dir / "larger", node.dir / "unmounted"
    node.stop()
    link.rename(unmounted)
    link.symlink_to(larger)

    node.start()
    assert write(cluster, "other", [RECORDS]) == [RECORDS]
    eventually(lambda: overview(cluster.bootstrap), "the overview of the cluster")
    eventually(lambda: "whose target is missing" in node.said_since_start(), "the missing target in the log")
    node.stop()
    unmounted.rename(larger)
    (larger / "notes.txt").touch()
    node.start()
    assert read_all(cluster.bootstrap, "orders", 1) == ALL
    assert "KlammRecordsLost" not in health(cluster, 1)

    klamm(cluster, "topic", "delete", "orders", "--execute")
    eventually(lambda: [file.name for file in larger.iterdir()] == ["notes.txt"], "the end of the log's files")


def test_a_link_that_cannot_be_followed_costs_only_its_partition(start):
    cluster = start(1, **{"offsets.topic.replication.factor": 1})
    fill(cluster, "orders", [1])
    fill(cluster, "other", [1])
    node = cluster.nodes[1]
    node.stop()
    link = node.log_dir / "orders-0"
    link.rename(node.dir / "larger")
    link.symlink_to(link)

    node.start()
    eventually(lambda: overview(cluster.bootstrap), "the overview of the cluster")
    eventually(lambda: "the log cannot be opened" in node.said_since_start(), "the error in the log")
    assert read_all(cluster.bootstrap, "other", 1) == ALL
    eventually(lambda: "KlammPartitionsOutOfService" in health(cluster, 1), "the problem in /health")


def test_one_command_shows_and_ends_all_waits_for_a_lost_disk(start):
    cluster = start()
    for topic, replicas in ("orders", [3, 1, 2]), ("payments", [3, 2, 1]), ("alone", [3]):
        fill(cluster, topic, replicas)
    for node in cluster.nodes:
        cluster.pause(node)
    for node in cluster.nodes.values():
        node.kill9()
        # As after a power cut, nothing shows that the page cache has survived.
        (node.log_dir / "klamm.run").unlink()
    shutil.rmtree(cluster.nodes[3].log_dir)
    for node in cluster.nodes.values():
        node.start()

    def plan():
        rows = json.loads(klamm(cluster, "cluster", "elect", "--format", "json"))
        return {row["topic"]: (row["candidates"], row["down"], row["may_lose"]) for row in rows if row["topic"][0] != "_"}

    kept = ([1, 2], [], "the records that only broker 3 has")
    eventually(lambda: plan() == {"orders": kept, "payments": kept, "alone": ([], [], "all records")}, "the plan")
    eventually(lambda: "klamm cluster elect" in health(cluster, 1), "the command in /health")

    klamm(cluster, "cluster", "elect", "--execute")
    eventually(lambda: not plan(), "all leaders")
    for topic in "orders", "payments":
        assert read_all(cluster.bootstrap, topic, 1) == ALL
    assert write(cluster, "alone", [0]) == [0]
    assert "unclean" not in klamm(cluster, "topic", "describe", "alone")
