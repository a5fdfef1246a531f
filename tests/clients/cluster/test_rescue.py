"""Accidents of operators: other addresses, a lost majority, and backups of different times."""

import contextlib
import os
import shutil
import subprocess

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from nodes import Cluster, needs_kafka, overview, tool
from numbered import read_all

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)


@pytest.fixture
def cluster():
    """Three nodes with thirty records."""
    made = Cluster()
    try:
        assert klamm(made.nodes[1], "topic create events --partitions 3 --config min.insync.replicas=3").returncode == 0
        write(made, range(30))
        yield made
    finally:
        print(*(text[-3000:] for text in made.said().values()), sep="\n")
        made.remove()


def klamm(node, words):
    command = [brokers.klamm_binary(), *words.split(), "--bootstrap", node.bootstrap]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def recover(node, *options):
    command = [brokers.klamm_binary(), "cluster", "recover", node.log_dir, *options]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def write(cluster, numbers):
    """All three nodes have these records afterwards."""
    producer, errors = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True}), []
    for number in numbers:
        producer.produce("events", str(number), partition=number % 3, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(120) == 0 and not any(errors), errors


def holds(cluster, numbers):
    assert sorted(number for number, _ in read_all(cluster.bootstrap, "events")) == [*numbers]


def wait_for_voters(node):
    eventually(lambda: len(overview(node.bootstrap).get("voters", [])) == 3, "three voters", 120)


def create_once_it_is_possible(node, topic):
    def exists():
        done = klamm(node, f"topic create {topic} --replication-factor 1")
        return done.returncode == 0 or "exists" in done.stderr

    eventually(exists, "a majority", 120)


def create_and_wait_for_disks(words, *nodes):
    """A node notes a moment later how much of its log is committed. It defends only those entries against a leader."""
    states = {node.log_dir / "klamm-metadata/quorum-state" for node in nodes}
    before = {state: state.read_bytes() for state in states}
    assert klamm(nodes[0], f"topic create {words}").returncode == 0
    eventually(lambda: all(state.read_bytes() != before[state] for state in states), "the committed entries on the disks", 60)


def kill(*nodes):
    for node in nodes:
        node.process.kill()
    for node in nodes:
        node.process.wait()


def last_words(node):
    """Starts a node that has to end by itself."""
    with contextlib.suppress(RuntimeError):
        node.start()
    assert node.process.wait(120) == 1
    return node.said_since_start().splitlines()[-1]


def test_a_cluster_starts_at_other_ports(cluster):
    kill(*cluster.nodes.values())
    ports = {id: brokers.quiet_port() for id in cluster.nodes}
    for id, node in cluster.nodes.items():
        node.port = brokers.quiet_port()
        node.settings["listeners"] = f"PLAINTEXT://127.0.0.1:{node.port},CONTROLLER://127.0.0.1:{ports[id]}"
        node.settings["controller.quorum.voters"] = ",".join(f"{id}@127.0.0.1:{port}" for id, port in ports.items())
        node.start()
    write(cluster, range(30, 60))
    holds(cluster, range(60))


def test_a_survivor_is_recovered_and_the_old_disks_stay_out(cluster):
    survivor, *lost = cluster.nodes.values()
    assert klamm(survivor, "topic create single --partitions 3 --replication-factor 1").returncode == 0
    assert "stop it first" in recover(survivor, "--execute").stderr
    kill(*cluster.nodes.values())

    def contents():
        return {file: file.read_bytes() for file in survivor.log_dir.rglob("*") if file.is_file()}

    before = contents()
    shown = recover(survivor).stdout
    assert "nodes 2, 3" in shown and "2 partitions have no surviving replica, and stay offline:\n  single: " in shown
    assert "is a majority" in recover(survivor, "--keep", "2", "--execute").stderr
    assert contents() == before
    assert recover(survivor, "--execute").returncode == 0
    survivor.start()

    for node in lost:
        assert "Start this node with empty log directories" in last_words(node)
    for node in lost:
        shutil.rmtree(node.log_dir)
        node.start()
    write(cluster, range(30, 60))
    holds(cluster, range(60))
    wait_for_voters(survivor)

    assert klamm(survivor, "config set --topic single unclean.leader.election.enable=true").returncode == 0
    producer, errors = Producer({"bootstrap.servers": cluster.bootstrap}), []
    for partition in range(3):
        producer.produce("single", "again", partition=partition, on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(120) == 0 and errors == [None] * 3


@needs_kafka
def test_an_unclean_election_lets_a_replica_lead_that_was_not_in_sync(cluster):
    lost, behind, other = cluster.nodes.values()
    admin = cluster.admin()
    admin.create_topics([NewTopic("pair", 1, replica_assignment=[[1, 2]])], operation_timeout=60)["pair"].result(120)
    state = lambda: cluster.admin().list_topics("pair").topics["pair"].partitions[0]
    behind.stop()
    eventually(lambda: state().isrs == [1], "one replica in sync", 120)
    kill(lost)
    behind.start()
    eventually(lambda: state().leader == -1 and set(cluster.admin().list_topics().brokers) == {2, 3}, "no leader", 120)

    assert klamm(other, "config set --topic pair unclean.leader.election.enable=true").returncode == 0
    tool(cluster, "kafka-leader-election", "--election-type", "unclean", "--topic", "pair", "--partition", "0")
    producer, errors = Producer({"bootstrap.servers": cluster.bootstrap}), []
    producer.produce("pair", "again", on_delivery=lambda error, _: errors.append(error))
    assert producer.flush(120) == 0 and errors == [None]


def test_a_second_survivor_keeps_its_replicas():
    made = Cluster(4)
    try:
        first, second, *_ = made.nodes.values()
        create = "topic create events --partitions 3 --replication-factor 4"
        assert klamm(first, create).returncode == 0
        write(made, range(30))
        kill(*made.nodes.values())
        unnamed = recover(first, "--execute")
        assert unnamed.returncode == 1 and "--lost" in unnamed.stderr
        assert "the nodes 2, 3, 4" in recover(first, "--lost", "1,3", "--execute").stderr
        assert "is a majority" in recover(first, "--lost", "4", "--execute").stderr
        assert "nodes 3, 4" in recover(first, "--keep", "2").stdout
        done = recover(first, "--lost", "3,4", "--execute").stdout
        assert "Removed, with all their replicas: nodes 3, 4.\nKept, with all their replicas: nodes 2." in done
        first.start()
        second.start()
        eventually(lambda: klamm(first, "cluster add-voter 2").returncode == 0, "a vote for the second", 120)
        write(made, range(30, 60))
        holds(made, range(60))
    finally:
        made.remove()


def test_the_newest_backup_with_single_replicas_ends_and_its_advice_keeps_all_records(cluster):
    *older, newest = cluster.nodes.values()
    kill(*cluster.nodes.values())
    for node in older:
        shutil.copytree(node.log_dir, node.dir / "backup")
    # The three go on in a later term, with entries that the backups lack.
    for node in cluster.nodes.values():
        node.start()
    write(cluster, range(30, 60))
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    for created in admin.create_topics([NewTopic(f"newer-{number}", 1, 1) for number in range(200)], operation_timeout=60).values():
        created.result(120)
    create_and_wait_for_disks("last", newest)
    kill(*cluster.nodes.values())
    for node in older:
        shutil.rmtree(node.log_dir)
        (node.dir / "backup").rename(node.log_dir)
    # Each start is a term. The newest node would take the leadership for a time if its own were later.
    for number in range(3):
        kill(*older)
        for node in older:
            node.start()
        create_once_it_is_possible(older[0], f"later-{number}")

    assert "klamm cluster recover" in last_words(newest)
    kill(*older)
    assert recover(newest, "--execute").returncode == 0
    newest.start()
    for node in older:
        shutil.rmtree(node.log_dir)
        node.start()
    write(cluster, range(60, 90))
    holds(cluster, range(90))


def test_the_newest_backup_joins_the_others_and_what_it_sets_aside_can_be_recovered(cluster):
    *older, newest = cluster.nodes.values()
    kill(*cluster.nodes.values())
    for node in older:
        shutil.copytree(node.log_dir, node.dir / "backup")
    for node in cluster.nodes.values():
        node.start()
    write(cluster, range(30, 60))
    create_and_wait_for_disks("newer", newest)
    kill(*cluster.nodes.values())
    for node in older:
        shutil.rmtree(node.log_dir)
        (node.dir / "backup").rename(node.log_dir)
        node.start()
    create_once_it_is_possible(older[0], "later")
    create_and_wait_for_disks("last --replication-factor 1", *older)

    newest.start()
    eventually(lambda: "later" in klamm(newest, "topic list").stdout, "the newest node with the others' topics", 120)
    write(cluster, range(60, 90))
    holds(cluster, [*range(30), *range(60, 90)])
    wait_for_voters(newest)
    assert newest.process.poll() is None

    kill(*cluster.nodes.values())
    (folder,) = newest.log_dir.glob("klamm-set-aside.*")
    folder.rename(newest.dir / "kept")
    for node in cluster.nodes.values():
        shutil.rmtree(node.log_dir)
    (newest.dir / "kept").rename(newest.log_dir)
    assert recover(newest, "--execute").returncode == 0
    for node in newest, *older:
        node.start()
    write(cluster, range(90, 120))
    holds(cluster, [*range(60), *range(90, 120)])
