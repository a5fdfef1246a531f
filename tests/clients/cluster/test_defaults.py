"""The replicas of topics in a cluster of three whose settings say nothing about them."""

import json
import os

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic, ResourceType
from nodes import Cluster

from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)


def create(admin, topic):
    admin.create_topics([topic], operation_timeout=60)[topic.topic].result(90)


def placed(admin, topic):
    """The number of replicas of a topic, and its min.insync.replicas."""
    partitions = eventually(lambda: admin.list_topics(topic, timeout=30).topics[topic].partitions, topic, 60)

    def described():
        (asked,) = admin.describe_configs([ConfigResource(ResourceType.TOPIC, topic)]).values()
        return None if asked.exception(60) else asked.result()

    return len(partitions[0].replicas), int(eventually(described, "its settings", 60)["min.insync.replicas"].value)


def test_topics_get_three_replicas_also_while_a_node_is_down():
    cluster = Cluster()
    try:
        running = ",".join(cluster.nodes[node].bootstrap for node in (1, 2))
        cluster.nodes[3].stop()
        admin = AdminClient({"bootstrap.servers": running})
        eventually(lambda: len(admin.list_topics(timeout=30).brokers) == 2, "two brokers", 60)
        create(admin, NewTopic("created", 1))
        create(admin, NewTopic("pair", 1, replica_assignment=[[1, 3]]))
        create(admin, NewTopic("single", 1, replica_assignment=[[1]]))
        producer, errors = Producer({"bootstrap.servers": running, "acks": "all"}), []
        for topic in ("created", "written", "pair", "single"):
            producer.produce(topic, b"1", on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(90) == 0 and errors == [None] * 4
        assert [placed(admin, topic) for topic in ("created", "written", "pair")] == [(3, 2), (3, 2), (2, 1)]

        def told():
            problems = json.loads(cluster.get(1, "/health"))["problems"]
            return [each["problem"] for each in problems if each["name"] == "KlammSingleReplica"]

        assert eventually(told, "the topic with one replica", 60)[0].endswith(": single.")
    finally:
        cluster.remove()


def test_a_setting_wins_over_the_defaults_also_after_the_first_start():
    cluster = Cluster()
    try:
        for node in cluster.nodes.values():
            node.kill9()
        for node in cluster.nodes.values():
            node.settings |= {"default.replication.factor": 1, "min.insync.replicas": 1}
            node.start()
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        create(admin, NewTopic("created", 1))
        assert placed(admin, "created") == (1, 1)
    finally:
        cluster.remove()
