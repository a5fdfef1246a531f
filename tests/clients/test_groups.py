"""Consumer groups: partitions are shared out, and shared out again when a member goes, in whatever way."""

import json
import queue
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from client import Record, eventually, load
from conftest import LINE, create

MEMBER = Path(__file__).parent / "member.py"
SESSION_MS = 6_000  # the shortest a broker allows unless told otherwise


class Process:
    """One `member.py`; what it says is kept by kind."""

    def __init__(self, bootstrap, topic, group, protocol, session_ms):
        command = [sys.executable, MEMBER, LINE, bootstrap, topic, group, str(session_ms), protocol]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        self.said = queue.Queue()
        self.owns, self.read, self.left = [], [], False
        self.listener = threading.Thread(target=self._listen)
        self.listener.start()

    def _listen(self):
        for line in self.process.stdout:
            kind, *what = json.loads(line)
            if kind == "owns":
                self.owns = what[0]
            elif kind == "read":
                self.read.append(tuple(what))
            elif kind == "left":
                self.left = True

    def end(self, how):
        self.process.send_signal(how)
        self.process.wait(60)
        self.listener.join(60)
        self.process.stdout.close()


@pytest.fixture(params=["classic", "consumer"])
def protocol(request):
    """How members agree: among each other, or by what the coordinator says (KIP-848)."""
    if request.param not in getattr(load(LINE).Client, "group_protocols", ["classic"]):
        pytest.skip(f"{LINE} does not know groups of the {request.param} protocol")
    return request.param


@pytest.fixture
def join(broker, topic, protocol):
    running = []

    def start(group, topic=topic, broker=broker, session_ms=SESSION_MS):
        running.append(Process(broker.bootstrap, topic, group, protocol, session_ms))
        return running[-1]

    yield start
    for member in running:
        if member.process.poll() is None:
            member.end(signal.SIGKILL)


def shared_out(members):
    return sorted(partition for member in members for partition in member.owns)


def test_three_members_share_and_two_take_over_from_a_killed_one(client, topic, fresh, join):
    group = fresh("group")
    members = [join(group) for _ in range(3)]
    eventually(lambda: all(len(m.owns) == 1 for m in members) and shared_out(members) == [0, 1, 2], "one each")

    client.produce(topic, [Record(n % 3, f"{n}".encode(), key=b"%d" % n) for n in range(300)])
    eventually(lambda: sum(len(m.read) for m in members) >= 300, "300 records")
    every = sorted(read for m in members for read in m.read)
    assert len(every) == len(set(every)) == 300, "each record once"
    for partition in range(3):
        offsets = [offset for m in members for where, offset, _ in m.read if where == partition]
        assert offsets == list(range(100)), "in order within the partition"
    eventually(lambda: client.committed(topic, group, [0, 1, 2]) == {0: 100, 1: 100, 2: 100}, "the commits")

    killed, *left = members
    killed.end(signal.SIGKILL)
    eventually(lambda: shared_out(left) == [0, 1, 2], "the two others own what the dead one had")
    client.produce(topic, [Record(n % 3, f"later {n}".encode()) for n in range(30)])
    eventually(lambda: sum(value.startswith("later") for m in left for _, _, value in m.read) >= 30, "30 later ones")
    assert client.committed(topic, group, [0])[0] is not None

    for member in left:
        member.end(signal.SIGTERM)
        assert member.left, "closed in good order"
    assert client.committed(topic, group, [0, 1, 2]) == {0: 110, 1: 110, 2: 110}
    assert group in client.groups()


def test_a_member_that_leaves_is_replaced_before_its_session_ends(client, topic, fresh, join, protocol):
    group, session_ms = fresh("group"), 30_000
    if protocol == "consumer":
        client.set_session(group, session_ms)
    first = join(group, session_ms=session_ms)
    eventually(lambda: first.owns == [0, 1, 2], "all three")
    second = join(group, session_ms=session_ms)
    eventually(lambda: shared_out([first, second]) == [0, 1, 2] and second.owns, "shared by two")
    first.end(signal.SIGTERM)
    eventually(lambda: second.owns == [0, 1, 2], "all three for the one that stayed", seconds=session_ms / 1000 - 10)


def test_a_fourth_member_of_three_partitions_idles(topic, fresh, join):
    group = fresh("group")
    members = [join(group) for _ in range(4)]
    eventually(lambda: sorted(m.owns for m in members) == [[], [0], [1], [2]], "three own one each, one none")


def test_a_second_group_gets_everything_again(client, topic, fresh, join):
    client.produce(topic, [Record(n % 3, f"{n}".encode()) for n in range(60)])
    for _ in range(2):
        member = join(fresh("group"))
        eventually(lambda: len(member.read) >= 60, "all 60 records")
        assert sorted(int(value) for _, _, value in member.read) == list(range(60))


def test_a_group_goes_on_when_its_broker_comes_back(own_broker, fresh, join):
    client, group = load(LINE).Client(own_broker.bootstrap), fresh("group")
    topic = create(client, fresh("events"), 3)
    members = [join(group, topic, own_broker) for _ in range(2)]
    eventually(lambda: shared_out(members) == [0, 1, 2] and all(m.owns for m in members), "shared by two")
    client.produce(topic, [Record(n % 3, f"{n}".encode()) for n in range(30)])
    eventually(lambda: client.committed(topic, group, [0, 1, 2]) == {0: 10, 1: 10, 2: 10}, "the commits")

    own_broker.kill9()
    own_broker.start()
    client.produce(topic, [Record(n % 3, f"{n}".encode()) for n in range(30, 60)])
    eventually(lambda: sum(len(m.read) for m in members) >= 60, "what came after")
    eventually(lambda: client.committed(topic, group, [0, 1, 2]) == {0: 20, 1: 20, 2: 20}, "the commits of that")
    eventually(lambda: shared_out(members) == [0, 1, 2], "one owner for each partition")
    client.close()
