"""A disk of a broker is emptied and taken away under a producer, and a broker without another disk gets no replicas."""

import json
import os
import socket
import struct
import subprocess

import pytest
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import NewTopic
from nodes import Cluster, agree, needs_kafka, tool
from numbered import Writer, audit

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

RATE = "replica.alter.log.dirs.io.max.bytes.per.second"
REPLICA_NOT_AVAILABLE = 9


@pytest.fixture
def cluster(tmp_path):
    made = Cluster(**{"log.dirs": f"{tmp_path}/NODE-a,{tmp_path}/NODE-b"})
    yield made
    said = made.said()
    made.remove()
    print(*(text[-2000:] for text in said.values()), sep="\n")
    assert not any("panicked" in text for text in said.values())


def klamm(cluster, *words):
    agree(cluster.nodes.values())
    command = [brokers.klamm_binary(), *words, "--bootstrap", cluster.bootstrap]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    agree(cluster.nodes.values())


def move(node, path, topic, partition):
    """The error code of AlterReplicaLogDirs 1, which librdkafka does not have."""
    path, topic = (struct.pack(">h", len(text.encode())) + text.encode() for text in (str(path), topic))
    one = struct.pack(">i", 1)
    request = struct.pack(">hhih", 34, 1, 0, -1) + one + path + one + topic + one + struct.pack(">i", partition)
    host, port = node.bootstrap.split(":")
    with socket.create_connection((host, int(port)), 30) as stream, stream.makefile("rb") as answers:
        stream.sendall(struct.pack(">i", len(request)) + request)
        return int.from_bytes(answers.read(int.from_bytes(answers.read(4)))[-2:])


def logs(directory):
    return sorted(path.name for path in directory.glob("events-*"))


def writes_on(writer):
    count = len(writer.acked)
    eventually(lambda: len(writer.acked) > count + 300, "more records", 60)


def test_a_disk_is_emptied_and_removed_under_a_producer_although_its_broker_is_killed(cluster, tmp_path):
    node, kept, emptied = cluster.nodes[1], tmp_path / "1-a", tmp_path / "1-b"
    klamm(cluster, "topic", "create", "events", "--partitions", "3", "--replication-factor", "3")
    writer = Writer(cluster.bootstrap, "events", rate=500)
    writes_on(writer)
    eventually(lambda: len(logs(kept) + logs(emptied)) == 3, "the logs")
    assert logs(emptied)
    klamm(cluster, "config", "set", "--broker", "1", f"cordoned.log.dirs={emptied}", f"{RATE}=10")
    eventually(lambda: move(node, emptied, "absent", 0) == KafkaError.INVALID_REPLICA_ASSIGNMENT, "the cordon")
    assert [move(node, kept, "events", partition) for partition in range(3)] == [0] * 3
    eventually(lambda: len(logs(kept)) == 3, "the copies")
    writes_on(writer)
    assert logs(emptied)

    node.kill9()
    node.start()
    eventually(lambda: cluster.metrics(1)["klamm_brokers_active"] == 3, "the broker is back", 60)
    klamm(cluster, "config", "unset", "--broker", "1", RATE)
    eventually(lambda: (logs(kept), logs(emptied)) == (["events-0", "events-1", "events-2"], []), "the moves end", 60)
    writes_on(writer)

    node.stop()
    node.settings["log.dirs"] = kept
    node.start()
    partitions = lambda: cluster.admin().list_topics("events").topics["events"].partitions.values()
    eventually(lambda: all(len(one.isrs) == 3 for one in partitions()), "all are in sync", 60)
    audit(cluster.bootstrap, writer)


def test_a_cordoned_broker_gets_no_replicas_and_one_that_comes_later_gets_its_directory(cluster, tmp_path):
    admin = cluster.admin()
    klamm(cluster, "config", "set", "--broker", "2", f"cordoned.log.dirs={tmp_path}/2-a,{tmp_path}/2-b")
    klamm(cluster, "topic", "create", "events", "--partitions", "3", "--replication-factor", "2")
    partitions = admin.list_topics("events").topics["events"].partitions.values()
    assert {broker for one in partitions for broker in one.replicas} == {1, 3}
    with pytest.raises(KafkaException) as refused:
        admin.create_topics([NewTopic("assigned", 1, replica_assignment=[[1, 2]])])["assigned"].result(30)
    assert refused.value.args[0].code() == KafkaError.INVALID_REPLICA_ASSIGNMENT
    # The controller would refuse a plan that gives the empty broker its share.
    klamm(cluster, "cluster", "balance", "--execute")

    klamm(cluster, "config", "unset", "--broker", "2", "cordoned.log.dirs")
    wish = lambda: {move(cluster.nodes[2], tmp_path / "2-b", "events", partition) for partition in range(3)}
    eventually(lambda: wish() == {REPLICA_NOT_AVAILABLE}, "the cordon is lifted")
    klamm(cluster, "cluster", "balance", "--replication-factor", "3", "--execute")
    assert (logs(tmp_path / "2-a"), len(logs(tmp_path / "2-b"))) == ([], 3)


@needs_kafka
def test_kafkas_tool_moves_replicas_to_other_brokers_and_directories(cluster, tmp_path):
    admin = cluster.admin()
    admin.create_topics([NewTopic("events", 3, replica_assignment=[[1, 2]] * 3)])["events"].result(30)
    writer = Writer(cluster.bootstrap, "events", rate=500)
    writes_on(writer)
    wanted = {"topic": "events", "replicas": [1, 3], "log_dirs": [f"{tmp_path}/1-b", f"{tmp_path}/3-b"]}
    plan = tmp_path / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [wanted | {"partition": index} for index in range(3)]}))
    reassign = lambda *more: tool(cluster, "kafka-reassign-partitions", "--reassignment-json-file", str(plan), *more)
    reassign("--execute", "--replica-alter-log-dirs-throttle", "1000000", "--timeout", "60000")
    placed = lambda: [len(logs(tmp_path / name)) for name in ("1-a", "1-b", "2-a", "2-b", "3-a", "3-b")]
    eventually(lambda: placed() == [0, 3, 0, 0, 0, 3], "the moves end", 60)
    assert reassign("--verify").count("completed successfully") == 6
    audit(cluster.bootstrap, writer)
