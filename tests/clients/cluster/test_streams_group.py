"""A streams group on three brokers that are killed one after the other: its coordinator moves, and the application counts on."""

import os

import pytest
from client import eventually
from confluent_kafka.admin import NewTopic
from nodes import Cluster
from word_count import CAN_BUILD, DEADLINE, Application, Counts, compiled, wait, write

pytestmark = [
    pytest.mark.skipif(
        bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
    ),
    pytest.mark.skipif(not CAN_BUILD, reason="there is no javac and mvn"),
]


@pytest.fixture
def cluster():
    made = Cluster(**{
        "default.replication.factor": 3,
        "min.insync.replicas": 2,
        "group.streams.min.heartbeat.interval.ms": 500,
        "group.streams.heartbeat.interval.ms": 500,
        "group.streams.initial.rebalance.delay.ms": 0,
    })
    yield made
    made.remove()


def test_an_application_counts_on_whichever_broker_is_killed(cluster):
    admin = cluster.admin()
    for created in admin.create_topics([NewTopic("lines", 3, 3), NewTopic("counts", 1, 3)]).values():
        created.result(DEADLINE)
    # At least once: a crash may repeat a count. In transactions it does not.
    application = Application(compiled(), cluster, processing_guarantee="exactly_once_v2")
    try:
        counts = Counts(cluster)
        write(cluster, "a", "b", "c")
        wait("the first counts", lambda: counts.are(a=1, b=1, c=1), application)
        for expected, node in enumerate(cluster.nodes.values(), 2):
            node.kill9()
            write(cluster, "a", "b", "c")
            wait("counts without a broker", lambda: counts.are(a=expected, b=expected, c=expected), application)
            node.start()
            eventually(
                lambda: all(
                    len(partition.isrs) == 3
                    for topic in admin.list_topics().topics.values()
                    for partition in topic.partitions.values()
                ),
                "three replicas in sync",
            )
        assert not application.is_in("ERROR")
    finally:
        application.kill()
