"""Dead letters of share groups (KIP-1191), with librdkafka's share consumer. Kafka 4.4 gives the same answers."""

import time
import uuid

import confluent_kafka
import pytest
from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType

from broker import start

if not hasattr(confluent_kafka, "ShareConsumer"):
    pytest.skip("this confluent-kafka has no share consumer", allow_module_level=True)

DEADLINE = 60


@pytest.fixture(scope="module")
def broker():
    under_test = start(**{
        "share.coordinator.state.topic.num.partitions": 3,
        "errors.deadletterqueue.auto.create.topics.enable": "true",
        "num.partitions": 2,
        "group.share.min.session.timeout.ms": 6000,
        "group.share.session.timeout.ms": 6000,
        "group.share.min.heartbeat.interval.ms": 500,
        "group.share.heartbeat.interval.ms": 500,
    })
    yield under_test
    under_test.remove()


@pytest.fixture
def admin(broker):
    return AdminClient({"bootstrap.servers": broker.bootstrap})


def configure(admin, group, settings):
    entries = [ConfigEntry(*one, incremental_operation=AlterConfigOpType.SET) for one in settings.items()]
    resource = ConfigResource(ResourceType.GROUP, group, incremental_configs=entries)
    for altered in admin.incremental_alter_configs([resource]).values():
        altered.result(DEADLINE)


def give_up(broker, admin, group, topic, settings):
    """A group accepts the first of four records, rejects the second, and releases the others twice, which is as often as it may."""
    admin.create_topics([NewTopic(topic, 4, 1)])[topic].result(DEADLINE)
    configure(admin, group, {"share.auto.offset.reset": "earliest", "share.delivery.count.limit": "2", **settings})
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    for number in range(4):
        producer.produce(topic, f"value {number}", f"key {number}", partition=3)
    assert producer.flush(DEADLINE) == 0
    member = confluent_kafka.ShareConsumer({
        "bootstrap.servers": broker.bootstrap, "group.id": group, "share.acknowledgement.mode": "explicit",
    })
    member.subscribe([topic])
    kind = confluent_kafka.AcknowledgeType
    seen, deadline = [], time.monotonic() + DEADLINE
    while len(seen) < 6 and time.monotonic() < deadline:
        for message in member.poll(0.2) or []:
            seen.append(message.offset())
            member.acknowledge(message, [kind.ACCEPT, kind.REJECT, kind.RELEASE, kind.RELEASE][message.offset()])
        member.commit_sync()
    member.close()
    assert sorted(seen) == [0, 1, 2, 2, 3, 3]


def letters(broker, topic, count):
    """The dead letters in a topic, by the offsets of their records: partition, key, value, and the headers about the error."""
    # The broker may create the topic only after the reader has asked for it.
    reader = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": uuid.uuid4().hex, "auto.offset.reset": "earliest",
                       "topic.metadata.refresh.interval.ms": 1000})
    reader.subscribe([topic])
    found, deadline = {}, time.monotonic() + DEADLINE
    while len(found) < count and time.monotonic() < deadline:
        message = reader.poll(0.2)
        if message is None or message.error():
            continue
        headers = dict(message.headers())
        about = {name.removeprefix("__dlq.errors."): value.decode() for name, value in headers.items()}
        offset = int(about.pop("offset"))
        assert offset not in found, "each record has one letter"
        found[offset] = (message.partition(), message.key(), message.value(), about)
    reader.close()
    return found


def expected(group, topic, copies):
    reasons = {
        1: ("1", "Offset rejected by client."),
        2: ("2", "Offset delivery count exceeded the threshold."),
        3: ("2", "Offset delivery count exceeded the threshold."),
    }
    return {
        offset: (
            1,
            f"key {offset}".encode() if copies else None,
            f"value {offset}".encode() if copies else None,
            {"topic": topic, "partition": "3", "group": group, "delivery.count": count, "message": message},
        )
        for offset, (count, message) in reasons.items()
    }


@pytest.mark.parametrize("copies", [True, False])
def test_what_a_group_gives_up_is_in_a_topic_that_the_broker_creates(broker, admin, copies):
    group = uuid.uuid4().hex[:8]
    topic, dead = f"orders-{group}", f"dlq.{group}"
    give_up(broker, admin, group, topic, {
        "errors.deadletterqueue.topic.name": dead,
        "errors.deadletterqueue.copy.record.enable": str(copies).lower(),
    })
    assert letters(broker, dead, 3) == expected(group, topic, copies)
    described = admin.describe_configs([ConfigResource(ResourceType.TOPIC, dead)])
    configs = next(iter(described.values())).result(DEADLINE)
    assert configs["errors.deadletterqueue.group.enable"].value == "true"
    assert configs["message.timestamp.type"].value == "CreateTime"
    assert len(admin.list_topics(dead, timeout=DEADLINE).topics[dead].partitions) == 2


def test_a_group_cannot_have_its_dead_letters_in_the_brokers_own_topics(admin):
    with pytest.raises(KafkaException) as refused:
        configure(admin, uuid.uuid4().hex, {"errors.deadletterqueue.topic.name": "__consumer_offsets"})
    assert refused.value.args[0].name() == "INVALID_CONFIG"
