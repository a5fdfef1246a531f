"""An accident of one node costs nothing that the other replicas hold, and a loss that cannot be made up for is reported."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import (
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)
from nodes import Cluster
from numbered import read_all

from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

RECORDS = 60
ALL = [(number, (0, number)) for number in range(RECORDS)]
QUICK = {"reconnect.backoff.max.ms": 500, "log_level": 0}


@pytest.fixture
def start():
    made = []

    def start(*arguments, **settings):
        made.append(Cluster(*arguments, **settings))
        return made[-1]

    yield start
    for cluster in made:
        cluster.remove()


def write(cluster, numbers):
    """Returns the offsets. Sixty records fill three segments."""
    offsets = []
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True, "batch.num.messages": 1, **QUICK})
    for number in numbers:
        value = str(number).ljust(50_000)
        producer.produce("orders", value, partition=0, on_delivery=lambda error, record: offsets.append(error or record.offset()))
    assert producer.flush(60) == 0
    return offsets


def fill(cluster, replicas=(1, 2, 3)):
    admin = cluster.admin()
    new = NewTopic("orders", 1, replica_assignment=[[*replicas]], config={"segment.bytes": str(1 << 20)})
    admin.create_topics([new], operation_timeout=20)["orders"].result(30)
    assert write(cluster, range(RECORDS)) == [*range(RECORDS)]


def folder(node):
    return node.log_dir / "orders-0"


def segments(node):
    return sorted(folder(node).glob("*.log"))


def stored(node):
    """A repair may replace a segment between its listing and its reading."""
    while True:
        listed = segments(node)
        try:
            return b"".join(segment.read_bytes() for segment in listed)
        except FileNotFoundError:
            if segments(node) == listed and not all(segment.exists() for segment in listed):
                raise


def state(cluster):
    return cluster.admin().list_topics("orders").topics["orders"].partitions[0]


def problems(cluster, node):
    return {problem["name"]: problem["problem"] for problem in json.loads(cluster.get(node, "/health"))["problems"]}


def halve(segment):
    os.truncate(segment, segment.stat().st_size // 2)


ACCIDENTS = {
    "the folder": lambda node: shutil.rmtree(folder(node)),
    "the first segment": lambda node: segments(node)[0].unlink(),
    "a segment in the middle": lambda node: segments(node)[1].unlink(),
    "the last segment": lambda node: segments(node)[-1].unlink(),
    "half of the last segment": lambda node: halve(segments(node)[-1]),
}


@pytest.mark.parametrize("lost", ACCIDENTS)
def test_the_last_leader_copies_what_it_has_lost(start, lost):
    cluster = start()
    fill(cluster)
    first, *others = cluster.nodes.values()
    whole = stored(first)
    for node in [*others, first]:
        node.stop()
    ACCIDENTS[lost](first)
    for node in [first, *others]:
        node.start()

    eventually(lambda: stored(first) == whole and len(state(cluster).isrs) == 3, "the whole log on broker 1")
    assert [stored(node) == whole for node in others] == [True, True]
    assert read_all(cluster.bootstrap, "orders", 1) == ALL
    assert "KlammRecordsLost" not in problems(cluster, 1)


@pytest.mark.skipif(not os.environ.get("KLAMM_BIN_BEFORE"), reason="KLAMM_BIN_BEFORE names no earlier release")
@pytest.mark.parametrize("old_nodes", [[1], [2, 3]])
def test_a_partly_upgraded_cluster_copies_a_lost_segment_back(start, old_nodes):
    cluster = start()
    fill(cluster)
    first, *others = cluster.nodes.values()
    whole = stored(first)
    for node in [*others, first]:
        node.stop()
    segments(first)[0].unlink()
    for node in old_nodes:
        cluster.nodes[node].binary = Path(os.environ["KLAMM_BIN_BEFORE"])
    for node in [first, *others]:
        node.start()

    eventually(lambda: stored(first) == whole and len(state(cluster).isrs) == 3, "the whole log on broker 1")
    assert [stored(node) == whole for node in others] == [True, True]
    assert read_all(cluster.bootstrap, "orders", 1) == ALL
    assert "KlammRecordsLost" not in problems(cluster, 1)


def test_a_running_broker_copies_a_folder_that_was_removed(start):
    cluster = start()
    fill(cluster)
    first = cluster.nodes[1]
    whole = stored(first)
    # A write would fail the directory, so the log has to be at rest. A rename removes all files at once.
    first.stop()
    first.start()
    eventually(lambda: len(state(cluster).isrs) == 3, "all replicas in sync")
    folder(first).rename(first.dir / "removed")

    eventually(lambda: cluster.metrics(1)["klamm_logs_found_incomplete_total"], "the loss")
    eventually(lambda: stored(first) == whole and len(state(cluster).isrs) == 3, "the whole log on broker 1")
    assert read_all(cluster.bootstrap, "orders", 1) == ALL


def test_offsets_that_all_replicas_have_lost_are_skipped(start):
    cluster = start()
    fill(cluster)
    nodes = cluster.nodes.values()
    for node in nodes:
        node.stop()
    first_lost = int(segments(cluster.nodes[1])[-1].stem)
    for node in nodes:
        ACCIDENTS["the last segment"](node)
        node.start()

    assert write(cluster, [RECORDS]) == [RECORDS]
    assert read_all(cluster.bootstrap, "orders", 1) == [*ALL[:first_lost], (RECORDS, (0, RECORDS))]


def test_a_partition_waits_for_a_person_if_each_replica_has_lost_other_records(start):
    cluster = start()
    fill(cluster)
    nodes = [*cluster.nodes.values()]
    for node in nodes:
        node.stop()
    for node, lost in zip(nodes, (0, 1, 1), strict=True):
        segments(node)[lost].unlink()
    left = [stored(node) for node in nodes]
    for node in nodes:
        node.start()

    eventually(lambda: all(cluster.metrics(node)["klamm_logs_found_incomplete_total"] for node in cluster.nodes), "the losses")
    assert state(cluster).leader == -1
    assert [stored(node) == before for node, before in zip(nodes, left, strict=True)] == [True] * 3
    admin = cluster.admin()
    entry = ConfigEntry("unclean.leader.election.enable", "true", incremental_operation=AlterConfigOpType.SET)
    for changed in admin.incremental_alter_configs([ConfigResource("topic", "orders", incremental_configs=[entry])]).values():
        changed.result(30)
    eventually(lambda: len(state(cluster).isrs) == 3, "all replicas in sync")
    kept = b"".join(file.read_bytes() for node in nodes for file in node.log_dir.glob("**/orders-0*/*.log"))
    assert [number for number in range(RECORDS) if str(number).ljust(50_000).encode() not in kept] == []


def test_a_follower_with_a_hole_keeps_its_other_records_while_the_leader_is_silent(start):
    cluster = start()
    fill(cluster, [1, 2])
    follower = cluster.nodes[1]
    whole = stored(follower)
    follower.stop()
    segments(follower)[0].unlink()
    left = stored(follower)
    cluster.pause(2)
    try:
        follower.start()
        eventually(lambda: cluster.metrics(1)["klamm_logs_found_incomplete_total"], "the loss")
        follower.stop()
    finally:
        cluster.resume(2)
    assert len(stored(follower)) == len(left)

    follower.start()
    eventually(lambda: stored(follower) == whole, "the whole log on broker 1")


def test_two_of_three_serve_after_all_were_killed(start):
    cluster = start()
    fill(cluster)
    for node in cluster.nodes:
        cluster.pause(node)
    for node in cluster.nodes.values():
        node.kill9()
    for node in 2, 3:
        cluster.nodes[node].start()

    assert write(cluster, [RECORDS]) == [RECORDS]
    assert read_all(cluster.bootstrap, "orders", 1) == [*ALL, (RECORDS, (0, RECORDS))]


@pytest.mark.parametrize("lost", ["the folder", "the last segment"])
def test_a_single_replica_reports_its_loss_and_gives_no_offset_twice(start, lost):
    cluster = start(1, **{"offsets.topic.replication.factor": 1})
    fill(cluster, [1])
    node = cluster.nodes[1]
    node.stop()
    first_lost = 0 if lost == "the folder" else int(segments(node)[-1].stem)
    ACCIDENTS[lost](node)
    node.start()

    assert write(cluster, [RECORDS]) == [RECORDS]
    told = f"The offsets {first_lost} to {RECORDS - 1} of orders-0"
    eventually(lambda: told in problems(cluster, 1).get("KlammRecordsLost", ""), "the loss in /health")
    assert read_all(cluster.bootstrap, "orders", 1) == [*ALL[:first_lost], (RECORDS, (0, RECORDS))]

    node.kill9()
    node.start()
    eventually(lambda: told in problems(cluster, 1).get("KlammRecordsLost", ""), "the loss after a restart")
    shutil.rmtree(node.log_dir / "klamm-lost")
    eventually(lambda: "KlammRecordsLost" not in problems(cluster, 1), "the end of the problem")


def test_groups_commit_again_after_the_only_log_of_their_offsets_is_lost(start):
    cluster = start(1, **{"offsets.topic.replication.factor": 1, "offsets.topic.num.partitions": 1})
    fill(cluster, [1])
    node = cluster.nodes[1]

    def commit(offset):
        """Returns the offset that was committed before."""
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "readers", **QUICK})
        try:
            (before,) = consumer.committed([TopicPartition("orders", 0)], 60)
            consumer.commit(offsets=[TopicPartition("orders", 0, offset)], asynchronous=False)
            return before.offset
        finally:
            consumer.close()

    commit(10)
    node.stop()
    shutil.rmtree(node.log_dir / "__consumer_offsets-0")
    node.start()
    assert commit(20) < 0
    node.stop()
    node.start()
    assert commit(30) == 20


class Volume:
    """An ext4 in a mount namespace of its own, which can be frozen. That needs root."""

    def __init__(self, parent):
        self.path = parent / "disk"
        script = "mkdir disk && truncate -s 300M image && mkfs.ext4 -qF image && mount -o loop image disk && echo mounted"
        # The thaw also comes if this process is killed: nothing could end a broker in a frozen write.
        script += " && { cat; fsfreeze --unfreeze disk 2> /dev/null; }"
        command = ["unshare", "--mount", "sh", "-c", script]
        self.keeper = subprocess.Popen(command, cwd=parent, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def enter(self):
        return ["nsenter", f"--target={self.keeper.pid}", "--mount"]

    def fsfreeze(self, how):
        subprocess.run([*self.enter(), "fsfreeze", how, self.path], check=True)


def test_a_leader_whose_disk_hangs_steps_down_and_comes_back(start, tmp_path):
    volume = Volume(tmp_path)
    with volume.keeper:
        if volume.keeper.stdout.readline() != b"mounted\n":
            pytest.skip("no file system can be mounted here")
        cluster = start(disks={1: volume})
        fill(cluster)
        volume.fsfreeze("--freeze")
        assert write(cluster, [RECORDS]) == [RECORDS]
        eventually(lambda: "KlammLogDirStalled" in problems(cluster, 1), "the disk in /health")
        volume.fsfreeze("--unfreeze")
        eventually(lambda: len(state(cluster).isrs) == 3, "broker 1 in sync")
        eventually(lambda: "KlammLogDirStalled" not in problems(cluster, 1), "the end of the problem")
        assert read_all(cluster.bootstrap, "orders", 1) == [*ALL, (RECORDS, (0, RECORDS))]
