"""Nodes that are far apart, or joined by a thin link."""

import contextlib
import os
import queue
import socket
import threading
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


class Link:
    """Passes connections on to a port. Each direction of each has this delay, and this rate in bytes a second.

    `queued_seconds` returns a further delay, which may change."""

    def __init__(self, target, delay_seconds=0.0, rate=float("inf"), queued_seconds=lambda: 0.0):
        self.target, self.delay_seconds, self.rate, self.queued_seconds = target, delay_seconds, rate, queued_seconds
        self.server = socket.create_server(("127.0.0.1", brokers.quiet_port()))
        self.address = f"127.0.0.1:{self.server.getsockname()[1]}"
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while near := self.server.accept()[0]:
                far = socket.socket()
                far.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 17)
                if far.connect_ex(("127.0.0.1", self.target)):
                    near.close()
                    far.close()
                    continue
                for source, sink in (near, far), (far, near):
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    chunks = queue.SimpleQueue()
                    threading.Thread(target=self.receive, args=(source, chunks), daemon=True).start()
                    threading.Thread(target=self.deliver, args=(chunks, sink), daemon=True).start()

    def receive(self, source, chunks):
        with contextlib.suppress(OSError):
            while chunk := source.recv(1 << 17):
                chunks.put((time.monotonic() + self.delay_seconds + self.queued_seconds(), chunk))
                time.sleep(len(chunk) / self.rate)
        chunks.put(None)

    def deliver(self, chunks, sink):
        with contextlib.suppress(OSError), sink:
            for due, chunk in iter(chunks.get, None):
                time.sleep(max(due - time.monotonic(), 0))
                sink.sendall(chunk)
            sink.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def start_link():
    with contextlib.ExitStack() as servers:

        def start(target, **properties):
            link = Link(target, **properties)
            servers.enter_context(link.server)
            return link.address

        yield start


def test_metadata_changes_promptly_although_a_round_trip_is_longer_than_the_time_between_heartbeats_of_raft(start_link):
    cluster = Cluster(controller_address=lambda port: start_link(port, delay_seconds=0.1))
    try:
        admin, seconds = cluster.admin(), []
        for name in "abcde":
            began = time.monotonic()
            admin.create_topics([NewTopic(name, 1, 3)], operation_timeout=30)[name].result(60)
            seconds.append(time.monotonic() - began)
        assert sorted(seconds)[2] < 2.5, seconds
    finally:
        cluster.remove()


def test_brokers_keep_their_sessions_while_the_queues_of_a_link_fill(start_link):
    began = float("inf")

    def queued_seconds():
        return min(max(time.monotonic() - began, 0) / 2, 1.2)

    cluster = Cluster(controller_address=lambda port: start_link(port, queued_seconds=queued_seconds))
    try:
        settings = {name: value for name, value in cluster.nodes[1].settings.items() if name.startswith(("klamm.", "controller.", "broker."))}
        cluster.nodes[4] = brokers.Klamm(brokers.quiet_port(), **settings, **{"node.id": 4, "process.roles": "broker"})
        admin = cluster.admin()
        eventually(lambda: len(admin.list_topics().brokers) == 4, "the broker without a vote")
        before, began = cluster.said(), time.monotonic()
        eventually(lambda: time.monotonic() > began + 12, "more than a session with full queues")
        said = "".join(text.removeprefix(before[node]) for node, text in cluster.said().items())
        # A busy machine may cause an election.
        assert all("was replaced" in line for line in said.splitlines() if "is fenced" in line), said
    finally:
        cluster.remove()


def test_a_leader_stays_while_its_followers_read_a_long_response(start_link):
    """With this lag, a leader hands over after three seconds without a Fetch."""
    protocols = "PLAINTEXT:PLAINTEXT,BROKERS:PLAINTEXT,CONTROLLER:PLAINTEXT"
    cluster = Cluster(between="BROKERS", **{"listener.security.protocol.map": protocols, "replica.lag.time.max.ms": 4000})
    try:
        leader = cluster.nodes[1]
        leader.stop()
        thin = start_link(int(leader.settings["listeners"].rsplit(":", 1)[1]), rate=4e6)
        leader.settings["advertised.listeners"] = f"PLAINTEXT://{leader.bootstrap},BROKERS://{thin}"
        leader.start()
        admin = cluster.admin()
        eventually(lambda: len(admin.list_topics().brokers) == 3, "the leader is back")
        topic = NewTopic("videos", 1, replica_assignment=[[1, 2, 3]], config={"max.message.bytes": str(1 << 25)})
        admin.create_topics([topic])["videos"].result(20)
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "message.max.bytes": 1 << 25})
        for value in b"first", bytes(20_000_000):
            producer.produce("videos", value)
            assert producer.flush(60) == 0
        assert "no follower has fetched" not in leader.said_since_start()
        assert admin.list_topics("videos").topics["videos"].partitions[0].leader == 1
    finally:
        cluster.remove()
