"""The replicas of topics in a cluster whose settings say nothing about them."""

import json
import os
import subprocess
import urllib.request

import https
import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic, ResourceType
from nodes import Cluster

from broker import Klamm, klamm_binary, quiet_port, quorum_settings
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


def test_topics_without_a_chosen_factor_get_replicas_when_one_node_grows_to_three():
    controllers = {node: quiet_port() for node in (1, 2, 3)}
    settings = {node: quorum_settings(node, quiet_port(), controllers) for node in controllers}
    nodes = [first := Klamm(**https.listeners())]
    try:
        admin = AdminClient({"bootstrap.servers": first.bootstrap})
        create(admin, NewTopic("default", 1))
        create(admin, NewTopic("chosen", 1, 1))
        https.User(first).sql("CREATE STREAM s (n INT) WITH (KAFKA_TOPIC='default', VALUE_FORMAT='JSON'); CREATE STREAM RESULT AS SELECT * FROM s;")
        assert placed(admin, "default") == (1, 1)
        first.stop()
        first.settings |= {**settings[1], "klamm.cluster.grow": "true"}
        first.start()
        nodes += [Klamm(**settings[node]) for node in (2, 3)]
        admin = AdminClient({"bootstrap.servers": first.bootstrap})
        eventually(lambda: placed(admin, "default") == placed(admin, "RESULT") == (3, 2), "three replicas", 120)
        (offsets,) = (name for name in admin.list_topics(timeout=30).topics if "_RESULT_" in name and name.endswith("-offsets"))
        eventually(lambda: placed(admin, offsets) == (3, 2), "three replicas of the query's offsets", 120)
        create(admin, NewTopic("later", 1))
        assert [placed(admin, topic) for topic in ("later", "chosen")] == [(3, 2), (1, 1)]
    finally:
        for node in nodes:
            node.remove()


def test_the_default_of_min_insync_replicas_follows_the_replicas_and_a_setting_counts():
    cluster = Cluster()
    try:
        bootstrap = cluster.nodes[1].bootstrap
        admin = AdminClient({"bootstrap.servers": bootstrap})

        def set_factor(topic, factor):
            command = [klamm_binary(), "topic", "alter", topic, "--replication-factor", str(factor), "--execute", "--bootstrap-server", bootstrap]
            done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
            assert (done.returncode, "min.insync.replicas" in done.stderr) == (0, False), done.stderr

        for topic in ("replaced", "grown"):
            create(admin, NewTopic(topic, 1, replica_assignment=[[1, 2]]))
        create(admin, NewTopic("set", 1, replica_assignment=[[1, 2]], config={"min.insync.replicas": "2"}))
        create(admin, NewTopic("shrunk", 1))
        # This request replaces all settings of the topic.
        resource = ConfigResource(ResourceType.TOPIC, "replaced", set_config={"retention.ms": "86400000"})
        admin.alter_configs([resource])[resource].result(60)
        set_factor("grown", 3)
        set_factor("shrunk", 2)
        expected = {"replaced": (2, 1), "set": (2, 2), "grown": (3, 2), "shrunk": (2, 1)}
        eventually(lambda: {topic: placed(admin, topic) for topic in expected} == expected, "each topic's minimum", 60)

        cluster.nodes[2].stop()
        producer, errors = Producer({"bootstrap.servers": bootstrap, "acks": "all", "retries": 0}), {}
        for topic in ("replaced", "set"):
            eventually(lambda topic=topic: admin.list_topics(topic, timeout=30).topics[topic].partitions[0].isrs == [1], "one replica", 60)
            producer.produce(topic, b"1", on_delivery=lambda error, record: errors.update({record.topic(): error and error.name()}))
        assert producer.flush(90) == 0
        assert errors == {"replaced": None, "set": "NOT_ENOUGH_REPLICAS"}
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


def test_the_registry_gets_three_replicas_while_a_node_is_down():
    cluster = Cluster()
    try:
        first, second, third = cluster.nodes.values()
        third.kill9()
        admin = AdminClient({"bootstrap.servers": f"{first.bootstrap},{second.bootstrap}"})
        eventually(lambda: cluster.metrics(2)["klamm_brokers_active"] == 2, "two brokers", 60)
        first.kill9()
        first.settings["klamm.registry.listeners"] = "http://127.0.0.1:0"
        first.start()
        at = first.url("registry")
        schema = json.dumps({"schema": '"string"'}).encode()
        request = urllib.request.Request(f"{at}/subjects/s/versions", schema, {"Content-Type": "application/json"})

        def registered():
            try:
                with urllib.request.urlopen(request, timeout=60):
                    return True
            except OSError:
                return False

        eventually(registered, "a schema", 120)
        assert placed(admin, "_schemas") == (3, 2)
    finally:
        cluster.remove()


def test_offsets_with_two_replicas_need_only_one():
    cluster = Cluster(**{"offsets.topic.replication.factor": 2})
    try:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        create(admin, NewTopic("events", 1))
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "g"})

        def asked():
            try:
                return consumer.committed([TopicPartition("events", 0)], 30)
            except KafkaException:
                return None

        eventually(asked, "a coordinator", 120)
        consumer.close()
        assert placed(admin, "__consumer_offsets") == (2, 1)
    finally:
        cluster.remove()
