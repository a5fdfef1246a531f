"""Followers keep to their throttles with any number of partitions, and get their connections whatever clients do."""

import os
import socket
import struct
import subprocess
import time

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from nodes import Cluster

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

PARTITIONS, RECORD_BYTES, RATE = 30, 50_000, 250_000


@pytest.fixture(scope="module")
def three():
    cluster = Cluster()
    yield cluster
    said = cluster.said()
    cluster.remove()
    assert not any("panicked" in text for text in said.values())


def set_everywhere(cluster, setting):
    command = [brokers.klamm_binary(), "config", "set", "--all-brokers", setting, "--bootstrap", cluster.bootstrap]
    subprocess.run(command, check=True, capture_output=True, timeout=60)


def connect(node):
    host, port = node.bootstrap.split(":")
    return socket.create_connection((host, int(port)), 60)


def add_replicas(node, topic):
    """Reassigns all partitions to the brokers 1 and 2, for which librdkafka has no call."""
    partitions = b"".join(struct.pack(">iBiiB", partition, 3, 1, 2, 0) for partition in range(PARTITIONS))
    header = struct.pack(">hhihB", 45, 0, 0, -1, 0)
    request = header + struct.pack(">iBB", 30_000, 2, len(topic) + 1) + topic.encode() + bytes([PARTITIONS + 1]) + partitions + b"\0\0"
    with connect(node) as stream, stream.makefile("rb") as responses:
        stream.sendall(struct.pack(">i", len(request)) + request)
        assert responses.read(int.from_bytes(responses.read(4)))[9:11] == b"\0\0"


def in_sync(admin, topic):
    return [sorted(partition.isrs) for partition in admin.list_topics(topic).topics[topic].partitions.values()]


@pytest.mark.parametrize("side", ["move", "follower", "leader"])
def test_a_throttle_holds_for_many_partitions(three, side):
    admin, topic = three.admin(), f"throttled-{side}"
    config = {} if side == "move" else {f"{side}.replication.throttled.replicas": "*"}
    admin.create_topics([NewTopic(topic, PARTITIONS, replica_assignment=[[1]] * PARTITIONS, config=config)])[topic].result(20)
    producer = Producer({"bootstrap.servers": three.bootstrap})
    for partition in range(PARTITIONS):
        producer.produce(topic, bytes(RECORD_BYTES), partition=partition)
    assert producer.flush(60) == 0
    rate = "klamm.move.rate" if side == "move" else f"{side}.replication.throttled.rate"
    set_everywhere(three, f"{rate}={RATE}")
    began = time.monotonic()
    add_replicas(three.nodes[1], topic)
    eventually(lambda: in_sync(admin, topic) == [[1, 2]] * PARTITIONS, "the new replicas", 60)
    # A second's worth may come at once, and the last records are not waited for.
    assert time.monotonic() - began > PARTITIONS * RECORD_BYTES / RATE - 1.5
    set_everywhere(three, f"{rate}={1 << 30}")


def test_a_follower_connects_although_clients_on_its_listener_have_taken_all_connections(three):
    admin = three.admin()
    admin.create_topics([NewTopic("orders", 1, replica_assignment=[[1, 2, 3]])])["orders"].result(20)
    three.nodes[3].stop()
    command = [brokers.klamm_binary(), "config", "set", "--broker", "1", "max.connections=1", "--bootstrap", three.nodes[2].bootstrap]
    subprocess.run(command, check=True, capture_output=True, timeout=60)

    def under_replicated():
        return sum(value for name, value in three.metrics(1).items() if name.startswith("klamm_partitions_under_replicated"))

    eventually(under_replicated, "the follower has left the ISR")
    with connect(three.nodes[1]):
        three.nodes[3].start()
        eventually(lambda: under_replicated() == 0, "the follower is in sync")
