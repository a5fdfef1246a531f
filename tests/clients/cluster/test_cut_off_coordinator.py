"""A group coordinator returns offsets only if it has no successor, and needs no controller to know that."""

import os
import socket
import struct
import time

import broker as brokers
import pytest
from client import eventually
from confluent_kafka.admin import NewTopic
from nodes import SHORT_SESSION, Admin, Cluster

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

DEADLINE = 60
SESSION_SECONDS = 1.5
NOT_COORDINATOR = 16
# With three partitions of `__consumer_offsets`, each of these groups is in another one.
GROUPS = "abc"


def text(value):
    return struct.pack(">h", len(value)) + value.encode()


# Partition 0 of the topic `events`.
PLACE = struct.pack(">i", 1) + text("events") + struct.pack(">ii", 1, 0)


def send(node, key, version, body):
    """Sends a request to this broker, whichever one a client would choose."""
    request = struct.pack(">hhi", key, version, 1) + text("test") + body
    connection = socket.create_connection(("127.0.0.1", node.port), DEADLINE)
    connection.sendall(struct.pack(">i", len(request)) + request)
    return connection


def receive(connection):
    with connection, connection.makefile("rb") as answers:
        return answers.read(int.from_bytes(answers.read(4), "big"))


def commits(node, group, offset):
    """FindCoordinator 0, which creates the coordinators' topic, and OffsetCommit 2."""
    receive(send(node, 10, 0, text(group)))
    body = text(group) + struct.pack(">i", -1) + text("") + struct.pack(">q", -1) + PLACE + struct.pack(">q", offset) + text("")
    return receive(send(node, 8, 2, body)).endswith(b"\0\0")


def ask(node, group):
    """OffsetFetch 1."""
    return send(node, 9, 1, text(group) + PLACE)


def fetched(connection):
    """The offset and the error code."""
    answer = receive(connection)
    return struct.unpack_from(">q", answer, 4 + len(PLACE))[0], int.from_bytes(answer[-2:], "big")


def create_topic(nodes):
    admin = Admin(nodes.values())
    eventually(lambda: len(admin.list_topics().brokers) == len(nodes), "all brokers", DEADLINE)
    admin.create_topics([NewTopic("events", 1, len(nodes))])["events"].result(DEADLINE)


def first_commit(nodes, group):
    """Returns the id of the coordinator."""
    return eventually(lambda: next((id for id, node in nodes.items() if commits(node, group, 1)), None), "a commit", DEADLINE)


@pytest.mark.parametrize("is_controller", [False, True], ids=["after its session", "within its session"])
def test_a_coordinator_that_was_replaced_without_its_knowledge_returns_no_old_offsets(is_controller):
    """A new active controller fences the broker of its predecessor at once, however long a session is."""
    session = {} if is_controller else SHORT_SESSION
    cluster = Cluster(**{"offsets.topic.num.partitions": 3}, **session)
    try:
        create_topic(cluster.nodes)

        def fitting():
            for group in GROUPS:
                node = first_commit(cluster.nodes, group)
                if cluster.metrics(node)["klamm_controller_active"] == is_controller:
                    return group, node

        group, old = eventually(fitting, "a coordinator with that role", DEADLINE)
        others = [node for node in cluster.nodes if node != old]
        cluster.pause(old)
        eventually(lambda: any(commits(cluster.nodes[node], group, 2) for node in others), "a successor", DEADLINE)
        for node in others:
            cluster.nodes[node].kill9()
        asked = ask(cluster.nodes[old], group)
        cluster.resume(old)
        for node in others:
            cluster.nodes[node].start()
        assert fetched(asked) == (-1, NOT_COORDINATOR)
    finally:
        cluster.remove()


def test_offsets_are_committed_and_fetched_while_the_controller_is_gone():
    voter, started = brokers.quiet_port(), {}
    common = {f"klamm.{part}.listeners": "" for part in ("admin", "registry", "sql", "connect")}
    common |= {"controller.quorum.voters": f"9@127.0.0.1:{voter}"}
    common |= {"offsets.topic.num.partitions": 1, "offsets.topic.replication.factor": 2, **SHORT_SESSION}
    try:
        controller = {"node.id": 9, "process.roles": "controller", "listeners": f"CONTROLLER://127.0.0.1:{voter}"}
        started[9] = brokers.Klamm(**common, **controller)
        for node in (1, 2):
            started[node] = brokers.Klamm(brokers.quiet_port(), **common, **{"node.id": node, "process.roles": "broker"})
        both = {node: started[node] for node in (1, 2)}
        create_topic(both)
        coordinator = started[first_commit(both, "a")]
        started[9].kill9()
        # The broker's session runs out meanwhile.
        end, offset = time.monotonic() + 2 * SESSION_SECONDS, 1
        while time.monotonic() < end:
            assert fetched(ask(coordinator, "a")) == (offset, 0)
            offset += 1
            assert commits(coordinator, "a", offset)
    finally:
        for node in started.values():
            node.process.kill()
            node.remove()


def test_offsets_are_read_while_too_few_replicas_are_in_sync_for_a_write():
    settings = {"offsets.topic.num.partitions": 1, "min.insync.replicas": 3}
    cluster = Cluster(**settings)
    try:
        create_topic(cluster.nodes)
        coordinator = first_commit(cluster.nodes, "a")
        follower = next(node for node in cluster.nodes if node != coordinator)
        cluster.pause(follower)
        # The ISR is still whole, so this request waits for a write that will never be committed.
        asked = ask(cluster.nodes[coordinator], "a")
        cluster.nodes[follower].kill9()
        assert fetched(asked) == (1, 0)
        admin = cluster.admin()
        in_sync = lambda: admin.list_topics().topics["__consumer_offsets"].partitions[0].isrs
        eventually(lambda: len(in_sync()) == 2, "a smaller ISR", DEADLINE)
        assert fetched(ask(cluster.nodes[coordinator], "a")) == (1, 0)
    finally:
        cluster.remove()
