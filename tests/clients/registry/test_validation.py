"""Topics that accept only records whose schemas are registered (`confluent.value.schema.validation`)."""

import json
import struct

import pytest
import rest
from confluent_kafka import KafkaError, Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic
from confluent_kafka.schema_registry import (
    SchemaRegistryClient,
    header_schema_id_serializer,
    record_subject_name_strategy,
    topic_record_subject_name_strategy,
)
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

USER = json.dumps({**rest.record(("name", "string")), "namespace": "shop"})
STRATEGIES = "io.confluent.kafka.serializers.subject."


@pytest.fixture
def admin(broker):
    return AdminClient({"bootstrap.servers": broker.bootstrap})


@pytest.fixture
def strict(admin, fresh):
    """Creates a topic with a setting that begins with `confluent.value.`."""

    def create(**settings):
        topic = fresh("strict")
        config = {"confluent.value.schema.validation": "true"}
        config |= {f"confluent.value.{name.replace('_', '.')}": value for name, value in settings.items()}
        admin.create_topics([NewTopic(topic, 1, config=config)])[topic].result(30)
        return topic

    return create


def refusal(broker, topic, value, **more):
    """The error code of a record, None if it was stored."""
    told = []
    producer = Producer({"bootstrap.servers": broker.bootstrap, "compression.type": "lz4"})
    producer.produce(topic, value, on_delivery=lambda error, _: told.append(error and error.code()), **more)
    assert producer.flush(60) == 0
    return told[0]


def test_only_values_of_the_topics_own_schemas_are_stored(broker, registry, strict):
    topic = strict()
    serialize = AvroSerializer(SchemaRegistryClient({"url": registry.url}), USER)
    good = serialize({"name": "Ada"}, SerializationContext(topic, MessageField.VALUE))
    assert refusal(broker, topic, good) is None
    assert refusal(broker, topic, None, key="a tombstone") is None
    for wrong in (b'{"name": "Ada"}', b"", struct.pack(">bI", 0, 1 << 30)):
        assert refusal(broker, topic, wrong) == KafkaError.INVALID_RECORD, wrong
    other = registry.register(f"{topic}-key", '"int"')[1]["id"]
    assert refusal(broker, topic, struct.pack(">bI", 0, other) + b"\2") == KafkaError.INVALID_RECORD
    assert registry.ask("DELETE", f"/subjects/{topic}-value")[0] == 200
    assert refusal(broker, topic, good) == KafkaError.INVALID_RECORD


@pytest.mark.parametrize(
    "names, strategy",
    [("RecordNameStrategy", record_subject_name_strategy), ("TopicRecordNameStrategy", topic_record_subject_name_strategy)],
)
def test_the_subject_may_be_named_after_the_record(broker, registry, strict, names, strategy):
    topic = strict(subject_name_strategy=STRATEGIES + names)
    client = SchemaRegistryClient({"url": registry.url})
    context = SerializationContext(topic, MessageField.VALUE)
    usual = AvroSerializer(client, USER.replace("User", names))
    assert refusal(broker, topic, usual({"name": "Ada"}, context)) == KafkaError.INVALID_RECORD
    after_record = AvroSerializer(client, USER.replace("User", names), conf={"subject.name.strategy": strategy})
    assert refusal(broker, topic, after_record({"name": "Ada"}, context)) is None


def test_a_schema_in_a_header_counts(broker, registry, strict):
    topic = strict()
    client = SchemaRegistryClient({"url": registry.url})
    serialize = AvroSerializer(client, USER, conf={"schema.id.serializer": header_schema_id_serializer})
    headers = []
    value = serialize({"name": "Ada"}, SerializationContext(topic, MessageField.VALUE, headers))
    assert refusal(broker, topic, value, headers=headers) is None
    assert refusal(broker, topic, value) == KafkaError.INVALID_RECORD


def test_a_schema_counts_at_once_wherever_it_was_registered(broker, strict):
    with broker.beside("registry", "--bootstrap-server", broker.bootstrap, "--listen", "http://127.0.0.1:0") as process:
        elsewhere = rest.of(process)
        elsewhere.wait()
        for _ in range(5):
            topic = strict()
            id = elsewhere.register(f"{topic}-value", '"int"')[1]["id"]
            assert refusal(broker, topic, struct.pack(">bI", 0, id) + b"\2") is None


def test_the_setting_can_be_changed_at_any_time(broker, admin, strict):
    topic = strict()
    assert refusal(broker, topic, b"text") == KafkaError.INVALID_RECORD
    for value, expected in (("false", None), ("true", KafkaError.INVALID_RECORD)):
        name = "confluent.value.schema.validation"
        entry = ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource(ConfigResource.Type.TOPIC, topic, incremental_configs=[entry])
        admin.incremental_alter_configs([resource])[resource].result(30)
        assert refusal(broker, topic, b"text") == expected
