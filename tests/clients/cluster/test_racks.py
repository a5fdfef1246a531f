"""Consumers that read from the replica in their own rack."""

import os

import pytest
from client import eventually
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from nodes import Cluster, needs_kafka, tool

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

BY_RACK = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
COUNT = 300


@pytest.fixture(scope="module")
def cluster():
    made = Cluster(**{"broker.rack": "rack-NODE", "replica.selector.class": BY_RACK})
    try:
        yield made
    finally:
        made.remove()


def filled(cluster, topic):
    """A topic that broker 1 leads and all brokers have, with some records."""
    admin = cluster.admin()
    admin.create_topics([NewTopic(topic, 1, replica_assignment=[[1, 2, 3]])])[topic].result(20)
    eventually(lambda: len(admin.list_topics(topic).topics[topic].partitions[0].isrs) == 3, "three in sync")
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    for number in range(COUNT):
        producer.produce(topic, str(number), partition=0)
    assert producer.flush(30) == 0


def readers(cluster, topic):
    """The brokers from which consumers got records of a topic."""
    series = f'klamm_topic_fetched_bytes_total{{topic="{topic}"}}'
    return {node for node in cluster.nodes if cluster.metrics(node).get(series, 0) > 0}


def test_a_consumer_reads_from_the_replica_in_its_rack(cluster):
    filled(cluster, "near")
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "near", "client.rack": "rack-3"})
    consumer.assign([TopicPartition("near", 0, 0)])
    seen = []
    while len(seen) < COUNT:
        messages = consumer.consume(COUNT, 30)
        assert messages, f"{len(seen)} of {COUNT}"
        seen += [int(message.value()) for message in messages if message.error() is None]
    assert seen == list(range(COUNT))
    assert readers(cluster, "near") == {3}

    # Records that come later are read there as well.
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    producer.produce("near", b"later", partition=0)
    assert producer.flush(30) == 0
    assert [message.value() for message in consumer.consume(1, 30)] == [b"later"]
    assert readers(cluster, "near") == {3}
    consumer.close()


@needs_kafka
def test_kafkas_consumer_reads_there_too(cluster):
    filled(cluster, "java")
    options = ["--topic", "java", "--partition", "0", "--offset", "earliest", "--max-messages", str(COUNT)]
    said = tool(cluster, "kafka-console-consumer", *options, "--command-property", "client.rack=rack-2")
    assert said.split() == [str(number) for number in range(COUNT)]
    assert readers(cluster, "java") == {2}
