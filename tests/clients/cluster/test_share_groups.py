"""A share group on three brokers that are killed one after the other: leaders of partitions and the share coordinator move."""

import json
import os
import subprocess
import time
import uuid
from contextlib import closing

import confluent_kafka
import pytest
from client import eventually
from confluent_kafka import Producer
from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType
from nodes import Cluster

pytestmark = [
    pytest.mark.skipif(
        bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
    ),
    pytest.mark.skipif(not hasattr(confluent_kafka, "ShareConsumer"), reason="this client has no share consumer"),
]

RECORDS_OF_ROUND = 200
DEADLINE = 90


@pytest.fixture
def cluster():
    made = Cluster(**{
        "share.coordinator.state.topic.num.partitions": 5,
        "group.share.min.heartbeat.interval.ms": 500,
        "group.share.heartbeat.interval.ms": 500,
        "group.share.min.record.lock.duration.ms": 1000,
        "group.share.record.lock.duration.ms": 3000,
    })
    yield made
    made.remove()


def test_what_is_acknowledged_never_comes_again_whichever_broker_is_killed(cluster):
    admin = cluster.admin()
    topic = f"share-{uuid.uuid4().hex[:8]}"
    earliest = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
    for altered in admin.incremental_alter_configs(
        [ConfigResource(ResourceType.GROUP, topic, incremental_configs=[earliest])]
    ).values():
        altered.result(30)
    # A broker that knows the topic then knows the setting too.
    admin.create_topics([NewTopic(topic, 3, 3, config={"min.insync.replicas": "2"})])[topic].result(30)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    member = confluent_kafka.ShareConsumer({
        "bootstrap.servers": cluster.bootstrap,
        "group.id": topic,
        "share.acknowledgement.mode": "explicit",
    })
    member.subscribe([topic])
    seen, stored = set(), set()

    def read(wanted):
        """Reads and acknowledges until all is stored that is wanted."""
        deadline = time.monotonic() + DEADLINE
        while not wanted <= stored and time.monotonic() < deadline:
            got = {}
            for message in member.poll(0.2) or []:
                assert message.error() is None
                value = int(message.value())
                assert value not in stored, f"{value} comes again"
                seen.add(value)
                got.setdefault(message.partition(), []).append(value)
                member.acknowledge(message)
            if got:
                for place, error in member.commit_sync().items():
                    if error is None:
                        stored.update(got.get(place.partition, []))
        assert wanted <= stored, f"{len(wanted - stored)} are missing, {len(wanted - seen)} never came"

    wanted = set()
    for node in cluster.nodes.values():
        values = range(len(wanted), len(wanted) + RECORDS_OF_ROUND)
        for value in values:
            producer.produce(topic, str(value).encode())
        assert producer.flush(DEADLINE) == 0
        wanted.update(values)
        read(set(list(values)[:20]))
        node.kill9()
        read(wanted)
        node.start()
        partitions = admin.list_topics(topic).topics[topic].partitions
        assert len(partitions) == 3
        eventually(
            lambda: all(
                len(partition.isrs) == 3 for partition in admin.list_topics(topic).topics[topic].partitions.values()
            ),
            "three replicas in sync",
        )
    member.close()


def test_each_leader_delivers_its_own_partition_and_reports_its_queue(cluster):
    """librdkafka's test 0179 relies on this: a poll is one response, and a new topic's partitions have different leaders."""

    def klamm(words):
        command = [cluster.nodes[1].binary, *words.split(), "--format", "json", "--bootstrap-server", cluster.bootstrap]
        return subprocess.run(command, check=True, capture_output=True, timeout=DEADLINE).stdout

    def unfinished():
        return sorted(row["due"] + row["locked"] for row in json.loads(klamm("group queue halves")))

    klamm("config set --group halves share.auto.offset.reset=earliest share.record.lock.duration.ms=60000")
    admin = cluster.admin()
    admin.create_topics([NewTopic("halves", 2, 1)])["halves"].result(30)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    for value in range(100):
        producer.produce("halves", str(value), partition=value // 50)
    assert producer.flush(DEADLINE) == 0
    with closing(confluent_kafka.ShareConsumer({"bootstrap.servers": cluster.bootstrap, "group.id": "halves"})) as member:
        member.subscribe(["halves"])
        polls = [eventually(lambda: [message.partition() for message in member.poll(1)], "records") for _ in range(2)]
        assert sorted(polls) == [[0] * 50, [1] * 50]
        eventually(lambda: unfinished() == [0, 50], "the first poll to be acknowledged by the second")
