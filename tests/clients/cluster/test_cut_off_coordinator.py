"""A group coordinator without a session with the controller: it returns offsets only if it has no successor."""

import os
import socket
import struct

import broker as brokers
import pytest
from client import eventually
from confluent_kafka.admin import AdminClient, NewTopic
from nodes import Cluster

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

DEADLINE = 60
NOT_COORDINATOR = 16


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


def commits(node, offset):
    """FindCoordinator 0, which creates the coordinators' topic, and OffsetCommit 2."""
    receive(send(node, 10, 0, text("g")))
    body = text("g") + struct.pack(">i", -1) + text("") + struct.pack(">q", -1) + PLACE + struct.pack(">q", offset) + text("")
    return receive(send(node, 8, 2, body)).endswith(b"\0\0")


def ask(node):
    """OffsetFetch 1."""
    return send(node, 9, 1, text("g") + PLACE)


def fetched(connection):
    """The offset and the error code."""
    answer = receive(connection)
    return struct.unpack_from(">q", answer, 4 + len(PLACE))[0], int.from_bytes(answer[-2:], "big")


def first_commit(nodes):
    """Returns the id of the coordinator."""
    admin = AdminClient({"bootstrap.servers": ",".join(node.bootstrap for node in nodes.values())})
    eventually(lambda: len(admin.list_topics(timeout=DEADLINE).brokers) == len(nodes), "all brokers", DEADLINE)
    admin.create_topics([NewTopic("events", 1, len(nodes))])["events"].result(DEADLINE)
    return eventually(lambda: next((id for id, node in nodes.items() if commits(node, 1)), None), "a commit", DEADLINE)


def test_a_coordinator_that_was_replaced_without_its_knowledge_returns_no_old_offsets():
    cluster = Cluster(**{"offsets.topic.num.partitions": 1})
    try:
        old = first_commit(cluster.nodes)
        others = [node for node in cluster.nodes if node != old]
        cluster.pause(old)
        eventually(lambda: any(commits(cluster.nodes[node], 2) for node in others), "a successor", DEADLINE)
        for node in others:
            cluster.nodes[node].kill9()
        asked = ask(cluster.nodes[old])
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
    common |= {"offsets.topic.num.partitions": 1, "offsets.topic.replication.factor": 2}
    try:
        controller = {"node.id": 9, "process.roles": "controller", "listeners": f"CONTROLLER://127.0.0.1:{voter}"}
        started[9] = brokers.Klamm(**common, **controller)
        for node in (1, 2):
            started[node] = brokers.Klamm(brokers.quiet_port(), **common, **{"node.id": node, "process.roles": "broker"})
        coordinator = started[first_commit({node: started[node] for node in (1, 2)})]
        started[9].kill9()
        (log,) = coordinator.log_dir.glob("__consumer_offsets-0/*.log")
        size = log.stat().st_size

        def has_no_session():
            assert fetched(ask(coordinator)) == (1, 0)
            return log.stat().st_size > size

        eventually(has_no_session, "an answer after a write", DEADLINE)
        assert commits(coordinator, 2) and fetched(ask(coordinator)) == (2, 0)
    finally:
        for node in started.values():
            node.process.kill()
            node.remove()
