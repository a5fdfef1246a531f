"""A node that is cut off from the controllers, or they from it, while clients reach its broker."""

import contextlib
import json
import os
import pty
import select
import socket
import struct
import subprocess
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


def test_commands_move_on_from_a_broker_that_is_cut_off_and_see_earlier_changes():
    """Broker 1 reaches the only controller through a proxy, and cannot know whether that controller still runs."""

    def command(node, words):
        return [brokers.klamm_binary(), *words.split(), "--bootstrap", node.bootstrap]

    def klamm(node, words, given=""):
        ended = subprocess.run(command(node, words), input=given, capture_output=True, text=True, timeout=90, check=False)
        assert ended.returncode == 0, ended
        return ended

    def names(node, noun):
        def list_with_controller():
            # On a loaded machine, the search for another broker may run out of time. The command then warns of old metadata.
            ended = klamm(node, f"{noun} list --format json")
            return "reach no active controller" not in ended.stderr and ended.stdout

        return {row[noun] for row in json.loads(eventually(list_with_controller, f"a current list of {noun}s", 120))}

    voter, proxy = brokers.quiet_port(), brokers.quiet_port()
    with contextlib.ExitStack() as stack:

        def start(node, port, through):
            settings = brokers.quorum_settings(node, port, {9: voter}, lambda _: f"127.0.0.1:{through}")
            return stack.enter_context(brokers.Klamm(port or 0, **brokers.NO_PARTS, **settings))

        controller = start(9, None, voter)
        link = stack.enter_context(contextlib.ExitStack())
        link.enter_context(forwarding(proxy, voter))
        first, second = start(1, brokers.quiet_port(), proxy), start(2, brokers.quiet_port(), voter)
        for node in first, second:
            # Without a controller, a clean shutdown takes long.
            stack.callback(node.kill9)
            eventually(lambda node=node: int.from_bytes(node.metadata()[4:8]) == 2, "both brokers", 60)
        klamm(second, "user set leaver", "secret\n")
        assert names(first, "user") == {"leaver"}

        # This command has chosen broker 1 when it asks for the password, and sends its change after the cut.
        keyboard, terminal = pty.openpty()
        stack.callback(os.close, keyboard)
        stack.callback(os.close, terminal)
        with subprocess.Popen(command(first, "user set joiner"), stdin=terminal, stderr=subprocess.PIPE, text=True) as late:
            next(line for line in late.stderr if "the password of joiner" in line)
            link.close()
            os.write(keyboard, b"secret\n")
            klamm(second, "user delete leaver")
            assert late.wait(90) == 0, late.stderr.read()

        klamm(first, "topic create orders --partitions 1 --replication-factor 1")
        for node in first, second:
            assert names(node, "user") == {"joiner"}
            assert names(node, "topic") == {"orders"}

        controller.kill9()
        ended = klamm(second, "topic list")
        assert "orders" in ended.stdout and "reach no active controller" in ended.stderr


def test_a_command_leaves_a_silent_leader_once_that_is_fenced():
    """Otherwise its request would wait for 30 s, which is all the time that a record has."""
    with Cluster() as cluster:
        node = cluster.nodes[1]
        place = ["--bootstrap", node.bootstrap]
        create = [brokers.klamm_binary(), "topic", "create", "orders", "--partitions", "3", "--replication-factor", "3", *place]
        subprocess.run(create, check=True, timeout=90)
        admin = cluster.admin()
        partition = next(one.id for one in admin.list_topics("orders").topics["orders"].partitions.values() if one.leader != 1)
        leader = admin.list_topics("orders").topics["orders"].partitions[partition].leader
        produce = [brokers.klamm_binary(), "produce", "orders", "--partition", str(partition), *place]
        consume = [brokers.klamm_binary(), "consume", "orders", "--from-beginning", "--until-end", *place]
        consumed = lambda: subprocess.run(consume, capture_output=True, text=True, timeout=90, check=False).stdout
        with subprocess.Popen(produce, stdin=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as producer:
            print("one", file=producer.stdin, flush=True)
            eventually(lambda: consumed() == "one\n", "the first record", 60)
            cluster.pause(leader)
            _, errors = producer.communicate("two\n", 90)
        assert producer.returncode == 0, errors
        eventually(lambda: consumed() == "one\ntwo\n", "both records, once each", 60)
