"""What a node finds when it returns: deleted topics, a missing disk, another role."""

import json
import os
import subprocess

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from nodes import Cluster, agree, overview

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)


@pytest.fixture
def cluster():
    cluster = Cluster()
    yield cluster
    cluster.remove()


def klamm(node, words):
    command = [brokers.klamm_binary(), *words.split(), "--bootstrap", node.bootstrap]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def fill(cluster, topic, replicas):
    """Creates a topic with one record in each partition."""
    admin = cluster.admin()
    admin.create_topics([NewTopic(topic, len(replicas), replica_assignment=replicas)])[topic].result(60)
    agree(cluster.nodes.values())
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    for partition in range(len(replicas)):
        producer.produce(topic, b"record", partition=partition)
    assert producer.flush(60) == 0


def test_a_node_removes_the_topics_that_were_deleted_while_it_was_down(cluster):
    fill(cluster, "customers", [[3, 1, 2]])
    first, absent = cluster.nodes[1], cluster.nodes[3]
    absent.stop()
    eventually(lambda: klamm(first, "topic delete customers --execute").returncode == 0, "the deletion", 60)
    assert list(absent.log_dir.glob("customers*"))
    absent.start()
    eventually(lambda: not list(absent.log_dir.glob("customers*")), "no log of the deleted topic", 60)


def test_a_topic_is_described_although_the_only_replica_of_a_partition_is_lost(cluster):
    fill(cluster, "events", [[1], [3]])
    first, damaged = cluster.nodes[1], cluster.nodes[3]
    damaged.stop()
    segment = damaged.log_dir / "events-1" / f"{0:020}.log"
    segment.unlink()
    segment.mkdir()
    damaged.start()
    eventually(lambda: len(cluster.admin().list_topics().brokers) == 3, "all brokers", 60)
    described = klamm(first, "topic describe events --format json")
    assert described.returncode == 1 and "not seen: events-1: " in described.stderr, described
    assert [partition["end"] for partition in json.loads(described.stdout)[0]["partitions"]] == [1, None]


def test_a_broker_that_goes_on_as_a_controller_is_removed_and_keeps_its_vote(cluster):
    first, changed = cluster.nodes[1], cluster.nodes[3]
    changed.stop()
    changed.settings["process.roles"] = "controller"
    changed.settings["listeners"] = changed.settings["listeners"].split(",")[1]
    changed.port = 0
    changed.start()
    removed = eventually(
        lambda: (ended := klamm(first, "cluster remove 3")).returncode == 0 and ended, "its removal", 60
    )
    assert "is still a voter" in removed.stderr

    def members():
        told = overview(first.bootstrap) or {"brokers": [], "voters": []}
        return [one["broker"] for one in told["brokers"]], sorted(one["voter"] for one in told["voters"])

    eventually(lambda: members() == ([1, 2], [1, 2, 3]), "two brokers and three voters", 60)
