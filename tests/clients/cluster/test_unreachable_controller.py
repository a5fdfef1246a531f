"""A node whose controller's port the others cannot reach, while clients reach its broker."""

import contextlib
import os
import select
import socket
import struct
import threading

import pytest
from nodes import Cluster

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)


@contextlib.contextmanager
def forwarding(port, target):
    """Passes connections on to another port, as long as the context lasts."""
    listener, partners, ends = socket.create_server(("127.0.0.1", port)), {}, threading.Event()

    def pass_on(ready):
        if ready is listener:
            near = listener.accept()[0]
            try:
                far = socket.create_connection(("127.0.0.1", target))
            except OSError:
                return near.close()
            return partners.update({near: far, far: near})
        with contextlib.suppress(OSError):
            if data := ready.recv(65536):
                return partners[ready].sendall(data)
        for each in (ready, partners[ready]):
            del partners[each]
            each.close()

    def run():
        while not ends.is_set():
            for ready in select.select([listener, *partners], [], [], 0.1)[0]:
                if ready.fileno() >= 0:
                    pass_on(ready)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield
    finally:
        ends.set()
        thread.join()
        for each in (listener, *partners):
            each.close()


def test_a_broker_that_is_cut_off_closes_a_connection_without_waiting_for_an_answer():
    cluster = Cluster()
    try:
        node, hidden = cluster.nodes[3], brokers.quiet_port()
        node.stop()
        front, port = node.settings["listeners"].rsplit(":", 1)
        node.settings["listeners"] = f"{front}:{hidden}"
        with forwarding(int(port), hidden):
            node.start()
            eventually(lambda: "admin: listening on " in node.said_since_start(), "the admin port", 60)
            eventually(lambda: '"ready":true' in cluster.get(3, "/health"), "a session", 60)
        eventually(lambda: "it sends clients to other brokers" in node.said_since_start(), "the cut", 60)

        list_groups = struct.pack(">hhih", 16, 0, 1, 0)
        # A connection that waited for the answer would be given up after 30 s.
        with socket.create_connection(("127.0.0.1", node.port), 25) as connection:
            connection.sendall(struct.pack(">i", len(list_groups)) + list_groups)
            assert connection.recv(4) == b""
    finally:
        cluster.remove()


def response_to_new_producer(port, software):
    """The response to InitProducerId without a transactional id, from a client of this name. It is empty if the connection is closed."""
    api_versions = struct.pack(">hhihbb", 18, 3, 1, 0, 0, len(software) + 1) + software + b"\x021\x00"
    init_producer_id = struct.pack(">hhihhi", 22, 0, 2, 0, -1, 60000)
    with socket.create_connection(("127.0.0.1", port), 25) as connection, connection.makefile("rb") as responses:
        for request in (api_versions, init_producer_id):
            connection.sendall(struct.pack(">i", len(request)) + request)
            response = responses.read(int.from_bytes(responses.read(4), "big"))
        return response


def test_a_broker_without_a_controller_sends_only_librdkafka_s_new_producer_to_another_broker():
    cluster = Cluster()
    try:
        cluster.nodes[2].kill9()
        cluster.nodes[3].kill9()
        port = cluster.nodes[1].port
        # librdkafka would repeat its request forever on a connection that stays open.
        eventually(lambda: response_to_new_producer(port, b"librdkafka") == b"", "a closed connection", 60)
        coordinator_load_in_progress = struct.pack(">h", 14)
        assert response_to_new_producer(port, b"other")[8:10] == coordinator_load_in_progress
    finally:
        cluster.remove()
