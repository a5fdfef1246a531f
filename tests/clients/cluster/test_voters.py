"""Changes of the voters: a node whose disk is lost, and nodes that are added."""

import os
import shutil
import subprocess
import time

import broker as brokers
import pytest
from client import eventually
from confluent_kafka.admin import NewTopic
from nodes import Admin, Cluster, needs_kafka, overview

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)


def voters_of(node):
    """None are known while a broker that `klamm cluster` asks does not answer."""
    return sorted(voter["voter"] for voter in overview(node.bootstrap).get("voters", []))


def may_stop(cluster, node):
    try:
        return cluster.get(node, "/health/in-sync")
    except OSError:
        return False


def test_a_voter_whose_disk_is_lost_is_replaced():
    cluster = Cluster()
    try:
        admin = cluster.admin()
        admin.create_topics([NewTopic("events", 3, 3)], operation_timeout=20)["events"].result(30)

        def in_sync():
            return min(len(each.isrs) for each in admin.list_topics("events").topics["events"].partitions.values())

        eventually(lambda: in_sync() == 3, "three replicas in sync")
        lost = cluster.nodes[3]
        lost.kill9()
        shutil.rmtree(lost.log_dir)
        eventually(lambda: in_sync() == 2, "its replicas out of sync", 60)
        lost.start()
        eventually(lambda: may_stop(cluster, 3), "a node to spare", 60)
        assert in_sync() == 3
        assert eventually(lambda: voters_of(cluster.nodes[1]), "the voters") == [1, 2, 3]
        # Its vote counts: with it and one other, topics are made.
        cluster.nodes[1].kill9()
        rest = Admin([cluster.nodes[2], lost])
        eventually(lambda: set(rest.list_topics().brokers) == {2, 3}, "the first broker is fenced")
        rest.create_topics([NewTopic("later", 1, 2)], operation_timeout=20)["later"].result(30)
    finally:
        cluster.remove()


def test_a_voter_is_removed_for_good_and_gets_its_vote_again_when_it_returns():
    cluster = Cluster(4)
    try:
        first, leaving = cluster.nodes[1], cluster.nodes[4]

        def succeeds(words):
            command = [brokers.klamm_binary(), *words.split(), "--bootstrap", first.bootstrap]
            eventually(lambda: subprocess.run(command, timeout=120, check=False).returncode == 0, words, 120)

        succeeds("topic create events --partitions 4 --replication-factor 3")
        succeeds("cluster drain 4 --execute")
        leaving.stop()
        succeeds("cluster remove-voter 4")
        succeeds("cluster remove 4")
        eventually(lambda: voters_of(first) == [1, 2, 3], "three voters")

        leaving.start()
        eventually(lambda: 4 in cluster.admin().list_topics().brokers, "the broker without a vote", 120)
        assert eventually(lambda: voters_of(first), "the voters") == [1, 2, 3]
        succeeds("cluster add-voter 4")
        eventually(lambda: voters_of(first) == [1, 2, 3, 4], "four voters")
    finally:
        cluster.remove()


def test_voters_are_added():
    cluster = Cluster()
    added = {}
    try:
        controllers = cluster.controllers | {node: brokers.quiet_port() for node in (4, 5)}
        at = ["--bootstrap", cluster.nodes[1].bootstrap]
        for node in (4, 5):
            port = brokers.quiet_port()
            added[node] = brokers.Klamm(port, **cluster.nodes[1].settings | brokers.quorum_settings(node, port, controllers))
            subprocess.run([brokers.klamm_binary(), "cluster", *at, "add-voter", str(node)], check=True, timeout=60)

        assert eventually(lambda: voters_of(cluster.nodes[1]), "the voters") == [1, 2, 3, 4, 5]
        # Three of five are a majority only with their votes.
        cluster.nodes[1].kill9()
        cluster.nodes[2].kill9()
        admin = Admin([cluster.nodes[3], *added.values()])
        eventually(lambda: set(admin.list_topics().brokers) == {3, 4, 5}, "the others are fenced")
        admin.create_topics([NewTopic("later", 1, 3)], operation_timeout=20)["later"].result(30)
    finally:
        for node in added.values():
            node.process.kill()
        cluster.remove()
        for node in added.values():
            node.remove()


@needs_kafka
def test_kafkas_tools_learn_from_a_controller_when_each_voter_was_last_heard_from():
    cluster = Cluster()
    try:
        controller = cluster.nodes[1].settings["listeners"].split("CONTROLLER://")[1]
        command = [brokers.kafka_launcher(), "tool", "kafka-metadata-quorum", "--bootstrap-controller", controller]
        began_ms = time.time() * 1000
        said = subprocess.run([*command, "describe", "--replication"], check=True, capture_output=True, text=True, timeout=120)
        rows = [line.split() for line in said.stdout.splitlines()[1:]]
        assert sorted(row[6] for row in rows) == ["Follower", "Follower", "Leader"]
        assert all(began_ms - 10_000 < int(at_ms) <= time.time() * 1000 for row in rows for at_ms in row[4:6]), rows
    finally:
        cluster.remove()
