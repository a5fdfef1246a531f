"""A cluster changes its shape under a producer: it grows from one node, gets and loses brokers, and is upgraded."""

import os
import re
import signal
import subprocess
import time
from pathlib import Path

import broker as brokers
import pytest
from client import Record, eventually
from confluent import Client
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from credentials import Authority
from nodes import Cluster, agree, overview
from numbered import Writer, audit

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

QUIET = {f"klamm.{part}.listeners": "" for part in ("admin", "registry", "sql", "connect")}


@pytest.fixture
def start():
    """Starts nodes; `voters` has the port of each controller."""
    started = []

    def start(node, roles, voters, **more):
        started.append(brokers.Klamm(**settings(node, roles, voters, brokers.quiet_port()) | more))
        started[-1].peers = started
        return started[-1]

    yield start
    for node in started:
        node.process.kill()
    said = [node.log.read_text(errors="replace") for node in started]
    for node in started:
        node.remove()
    print(*(text[-2000:] for text in said), sep="\n")
    assert not any("panicked" in text for text in said)


def settings(node, roles, voters, port):
    return {**brokers.quorum_settings(node, port if "broker" in roles else None, voters), "process.roles": roles, **QUIET}


def klamm(node, words, status=0):
    # The command may ask any broker.
    agree(getattr(node, "peers", []))
    command = [brokers.klamm_binary(), *words.split(), "--bootstrap", node.bootstrap]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert status in (None, ended.returncode), ended.stdout + ended.stderr
    return ended


def shown(node, table):
    """A table of `klamm cluster`; empty while a broker that it asks does not answer."""
    return overview(node.bootstrap).get(table, [])


def replicas(node):
    return {row["broker"]: row["replicas"] for row in shown(node, "brokers") if row["state"] == "up"}


def writes_on(writer):
    since = time.monotonic()
    eventually(lambda: min(writer.last.values()) > since + 0.2, "records of every partition", 60)


def test_one_node_becomes_three_and_survives_the_loss_of_the_first(start):
    first = start(1, "broker,controller", {})
    klamm(first, "topic create events --partitions 3 --replication-factor 1")
    writer = Writer(first.bootstrap, "events")
    writes_on(writer)
    first.stop()
    voters = {node: brokers.quiet_port() for node in (1, 2, 3)}
    first.settings |= settings(1, "broker,controller", voters, first.bootstrap.split(":")[1])
    with pytest.raises(RuntimeError, match="the process ended"):
        first.start()
    assert "klamm.cluster.grow=true" in first.log.read_text()
    first.settings["klamm.cluster.grow"] = "true"
    first.start()
    writes_on(writer)
    second, _ = (start(node, "broker,controller", voters) for node in (2, 3))
    eventually(lambda: len(shown(first, "voters")) == len(replicas(first)) == 3, "three voters and brokers", 60)

    klamm(first, "cluster balance --replication-factor 3 --execute")
    assert [(row["replicas"], row["leaders"]) for row in shown(first, "brokers")] == [(3, 1)] * 3
    writes_on(writer)
    first.kill9()
    writes_on(writer)
    audit(second.bootstrap, writer)


def test_brokers_of_a_separate_controller_are_added_drained_removed_and_balanced(start):
    voters = {9: brokers.quiet_port()}
    controller = start(9, "controller", voters)
    first, second = (start(node, "broker", voters) for node in (1, 2))
    eventually(lambda: replicas(first) == {1: 0, 2: 0}, "two brokers, and the controller is none")
    klamm(first, "topic create events --partitions 3 --replication-factor 2")
    writer = Writer(first.bootstrap, "events")
    assert "add a broker first" in klamm(first, "cluster drain 2 --execute", status=1).stderr

    start(3, "broker", voters)
    eventually(lambda: 3 in replicas(first), "the third broker")
    assert "add --execute" in klamm(first, "cluster add 3").stderr
    assert replicas(first) == {1: 3, 2: 3, 3: 0}
    assert "partitions moved" in klamm(first, "cluster add 3 --execute").stderr
    assert replicas(first) == {1: 2, 2: 2, 3: 2}

    assert "still has 2 replicas" in klamm(first, "cluster remove 2", status=1).stderr
    klamm(first, "cluster drain 2 --execute")
    klamm(first, "topic create later --partitions 6 --replication-factor 1")
    assert replicas(first) == {1: 6, 2: 0, 3: 6}
    assert "stop it first" in klamm(first, "cluster remove 2", status=1).stderr
    second.stop()
    eventually(lambda: set(replicas(first)) == {1, 3}, "the second broker is gone")
    stopped = shown(first, "brokers")[1]
    assert (stopped["address"], stopped["state"], stopped["drained"]) == (second.bootstrap, "down", True)
    klamm(first, "cluster remove 2")
    assert [row["broker"] for row in shown(first, "brokers")] == [1, 3]

    controller.stop()
    assert controller.process.returncode == 0
    controller.start()
    start(4, "broker", voters)
    klamm(first, "config set --all-brokers klamm.balance.enable=true klamm.balance.interval.ms=1000")
    eventually(lambda: replicas(first) == {1: 4, 3: 4, 4: 4}, "the cluster balances itself", 60)
    writes_on(writer)
    audit(first.bootstrap, writer)


def test_a_move_is_no_faster_than_its_rate(start):
    voters = {1: brokers.quiet_port()}
    first = start(1, "broker,controller", voters)
    klamm(first, "config set --all-brokers klamm.move.rate=2000000")
    klamm(first, "topic create large --replication-factor 1")
    producer = Producer({"bootstrap.servers": first.bootstrap})
    for _ in range(60):
        producer.produce("large", bytes(100_000))
    assert producer.flush(60) == 0
    start(2, "broker", voters)
    eventually(lambda: 2 in replicas(first), "the second broker")
    began = time.monotonic()
    klamm(first, "cluster drain 1 --execute")
    # The last megabyte is not waited for.
    assert time.monotonic() - began > 2


@pytest.mark.parametrize("trouble", ["deleted", "stopped"])
def test_a_move_whose_topic_is_deleted_or_whose_target_stops_does_not_count_as_done(start, trouble):
    voters = {1: brokers.quiet_port()}
    first = start(1, "broker,controller", voters)
    klamm(first, "config set --all-brokers klamm.move.rate=10000")
    klamm(first, "topic create large --replication-factor 1")
    producer = Producer({"bootstrap.servers": first.bootstrap})
    for _ in range(60):
        producer.produce("large", bytes(100_000))
    assert producer.flush(60) == 0
    second = start(2, "broker", voters)
    eventually(lambda: 2 in replicas(first), "the second broker")
    command = [brokers.klamm_binary(), "cluster", "balance", "--replication-factor", "2", "--execute"]
    with subprocess.Popen([*command, "--bootstrap", first.bootstrap], stderr=subprocess.PIPE, text=True) as moving:
        try:
            eventually(lambda: replicas(first).get(2) == 1, "the move has begun")
            if trouble == "deleted":
                admin = AdminClient({"bootstrap.servers": first.bootstrap})
                admin.delete_topics(["large"])["large"].result(30)
            else:
                # The command finds the broker fenced, and not in the middle of its end.
                moving.send_signal(signal.SIGSTOP)
                second.stop()
                eventually(lambda: set(replicas(first)) == {1}, "the second broker is gone")
                moving.send_signal(signal.SIGCONT)
            said = moving.communicate(timeout=120)[1]
        finally:
            moving.kill()
    assert "1 of 1 partitions moved" not in said
    status, words = {"deleted": (0, "1 partitions were skipped"), "stopped": (1, "broker 2")}[trouble]
    assert moving.returncode == status and words in said, said
    if trouble == "stopped":
        # The move cannot end, so a drain that waited for it would not either.
        assert "neither runs nor has replicas" in klamm(first, "cluster drain 2 7 --execute", status=1).stderr
        assert "this plan cancels it" in klamm(first, "cluster drain 2 --execute").stderr
        assert [row["replicas"] for row in shown(first, "brokers")] == [1, 0]


def test_a_separate_controller_records_its_cluster_and_leaves_a_brokers_keys_to_the_broker(start, tmp_path):
    voters = {9: brokers.quiet_port()}
    controller = start(9, "controller", voters)
    listeners = f"PLAINTEXT://127.0.0.1:{brokers.quiet_port()},SSL://127.0.0.1:{brokers.quiet_port()}"
    authority = Authority(tmp_path)
    broker = start(1, "broker", voters, listeners=listeners, **authority.broker_settings())
    line = f"cluster.id={eventually(lambda: shown(broker, 'cluster_id'), 'the cluster')}\n"
    eventually(lambda: line in (controller.log_dir / "meta.properties").read_text(), "the controller's cluster id")
    second_key = klamm(broker, "config set --broker 1 listener.name.ssl.ssl.keystore.key=another", status=1)
    assert "ssl.keystore" in second_key.stderr
    renewed = authority.issue("renewed", "broker")
    assert str(renewed) in klamm(broker, f"config set --broker 1 listener.name.ssl.ssl.keystore.location={renewed}").stdout


def check_transactions(bootstrap, topic):
    """Each transaction spans all leaders. The ids hash to neighbouring partitions, which have different coordinators."""
    client = Client(bootstrap)
    try:
        for number in range(3):
            producer = client.transactions(f"mixed-{number}")
            for value, end in ((b"aborted", producer.abort), (b"%d" % number, producer.commit)):
                producer.begin()
                producer.send(topic, [Record(partition, value) for partition in range(3)])
                end()
            producer.close()
        read = client.read(topic, dict.fromkeys(range(3), 0), 9, committed=True)
        assert sorted((each.partition, int(each.value)) for each in read) == [divmod(index, 3) for index in range(9)]
    finally:
        client.close()


@pytest.mark.skipif(not os.environ.get("KLAMM_BIN_BEFORE"), reason="KLAMM_BIN_BEFORE names no earlier release")
def test_a_partly_upgraded_cluster_fails_over_in_both_directions_and_between_steps(start, monkeypatch):
    voters = {node: brokers.quiet_port() for node in (11, 12, 13)}
    controllers = {11: start(11, "controller", voters, **{"klamm.controller.step.partitions": 1})}
    with monkeypatch.context() as earlier:
        earlier.setenv("KLAMM_BIN", os.environ["KLAMM_BIN_BEFORE"])
        controllers |= {node: start(node, "controller", voters) for node in (12, 13)}
        nodes = {node: start(node, "broker", voters) for node in (2, 3)}
    nodes[1] = start(1, "broker", voters)
    klamm(nodes[1], "topic create events --partitions 3 --replication-factor 3")
    klamm(nodes[1], "topic create wide --partitions 400 --replication-factor 3")
    writer = Writer(",".join(node.bootstrap for node in nodes.values()), "events")
    admin = AdminClient({"bootstrap.servers": nodes[1].bootstrap})

    def in_sync(broker):
        return sum(broker in each.isrs for each in admin.list_topics("wide", timeout=1).topics["wide"].partitions.values())

    def elections():
        return re.findall(r"node (\d+) is the active controller", controllers[11].said_since_start())

    def hand_over_to_the_upgraded_controller():
        while (known := eventually(elections, "an active controller"))[-1] != "11":
            active = controllers[int(known[-1])]
            active.kill9()
            eventually(lambda: elections() != known, "another controller")
            active.start()

    hand_over_to_the_upgraded_controller()
    eventually(lambda: in_sync(3) == 400, "all replicas in sync", 60)
    nodes[3].kill9()
    eventually(lambda: in_sync(3) < 400, "the first steps")
    controllers[11].kill9()
    assert in_sync(3) > 0, "the change was complete before its controller died"
    eventually(lambda: in_sync(3) == 0, "a controller of the earlier release to finish", 60)
    writes_on(writer)

    for node in controllers[11], nodes[3]:
        node.start()
    eventually(lambda: in_sync(3) == 400, "all replicas in sync again", 120)
    hand_over_to_the_upgraded_controller()
    nodes[2].kill9()
    eventually(lambda: in_sync(2) == 0, "the upgraded controller to fence a broker", 60)
    writes_on(writer)
    audit(nodes[1].bootstrap, writer)


@pytest.mark.skipif(not os.environ.get("KLAMM_BIN_BEFORE"), reason="KLAMM_BIN_BEFORE names no earlier release")
def test_a_cluster_is_upgraded_and_downgraded_one_node_at_a_time(monkeypatch):
    old, new = Path(os.environ["KLAMM_BIN_BEFORE"]), brokers.klamm_binary()
    monkeypatch.setenv("KLAMM_BIN", str(old))
    cluster = Cluster(**{"min.insync.replicas": 2})
    try:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.create_topics([NewTopic("events", 3, 3)], operation_timeout=20)["events"].result(30)
        writer = Writer(cluster.bootstrap, "events")

        def is_in_sync():
            return all(len(each.isrs) == 3 for each in admin.list_topics("events", timeout=20).topics["events"].partitions.values())

        for step, (binary, node) in enumerate((binary, node) for binary in (new, old) for node in cluster.nodes.values()):
            node.stop()
            node.binary = binary
            node.start()
            eventually(is_in_sync, "three replicas in sync", 60)
            klamm(node, f"topic create step-{step} --partitions 3 --replication-factor 3")
            check_transactions(cluster.bootstrap, f"step-{step}")
            writes_on(writer)
        audit(cluster.bootstrap, writer)
    finally:
        cluster.remove()
