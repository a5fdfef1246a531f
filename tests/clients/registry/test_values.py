"""Random schemas and values: Confluent's serialisers for Python and Avro's Java library write them, a query reads them into
columns and writes them again, and the same libraries read that. KLAMM_SEED chooses other examples."""

import decimal
import itertools
import json
import os
import random
import subprocess
import urllib.request

import pytest
import rest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import (
    SchemaRegistryClient,
    header_schema_id_serializer,
)
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import (
    ProtobufDeserializer,
    ProtobufSerializer,
)
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from test_avro_rules import HERE, java  # noqa: F401 (a fixture)

import broker as brokers
from client import eventually

SEED = int(os.environ.get("KLAMM_SEED", "1"))
RECORDS = 20
FIELD = descriptor_pb2.FieldDescriptorProto


@pytest.fixture(scope="module")
def klamm():
    anywhere = "http://127.0.0.1:0"
    started = brokers.Klamm(**{"klamm.sql.listeners": anywhere, "klamm.registry.listeners": anywhere})
    yield started
    started.remove()


class Maker:
    """Each method gives a schema, and a function that makes its values."""

    def __init__(self):
        print(f"KLAMM_SEED={SEED}")
        self.chance, self.names = random.Random(SEED), (f"N{n}" for n in itertools.count())

    def whole(self, bits, least=None):
        least, most = -(1 << bits) if least is None else least, (1 << bits) - 1
        return lambda: self.chance.choice([least, most, 0, self.chance.randint(least, most)])

    def text(self):
        return "".join(self.chance.choices('aZ "\\\né€😀', k=self.chance.randrange(5)))

    def real(self):
        return self.chance.uniform(-1, 1) * 10.0 ** self.chance.randint(-30, 30)

    def flag(self):
        return self.chance.random() < 0.5

    def blob(self):
        return self.chance.randbytes(3)

    def either(self, *makers):
        return lambda: self.chance.choice(makers)()

    def list_of(self, make):
        return lambda: [make() for _ in range(self.chance.randrange(3))]

    def map_of(self, make):
        return lambda: {self.text(): make() for _ in range(self.chance.randrange(3))}

    def fields(self, make, depth):
        fields = {f"f{n}": make(depth - 1) for n in range(30 if depth == 3 else self.chance.randint(1, 4))}
        return {name: schema for name, (schema, _) in fields.items()}, lambda: {name: value() for name, (_, value) in fields.items()}

    def avro(self, depth=3):
        cents = {"logicalType": "decimal", "precision": 20, "scale": 2}
        price = lambda: decimal.Decimal(self.whole(63)()).scaleb(-2)
        kind = "record" if depth == 3 else self.chance.choice(["simple", "simple", "record", "array", "map", "null", "union"][: 7 if depth else 1])
        if kind == "simple":
            return self.chance.choice([
                ("int", self.whole(31)), ("long", self.whole(63)), ("double", self.real), ("string", self.text), ("boolean", self.flag),
                ("float", lambda: self.chance.randint(-999, 999) / 8), ("bytes", self.blob), ({"type": "bytes", **cents}, price),
                ({"type": "fixed", "name": next(self.names), "size": 3}, self.blob),
                ({"type": "fixed", "name": next(self.names), "size": 9, **cents}, price),
                ({"type": "enum", "name": next(self.names), "symbols": ["A", "B"]}, lambda: self.chance.choice("AB")),
            ])  # fmt: skip
        if kind == "record":
            fields, make = self.fields(self.avro, depth)
            return {"type": "record", "name": next(self.names), "fields": [{"name": n, "type": t} for n, t in fields.items()]}, make
        if kind == "union":
            return ["string", "null", "long"], self.either(self.text, lambda: None, self.whole(63))
        inner, make = self.avro(depth - 1)
        if kind == "array":
            return {"type": "array", "items": inner}, self.list_of(make)
        if kind == "map":
            return {"type": "map", "values": inner}, self.map_of(make)
        return (inner, make) if isinstance(inner, list) else (self.chance.sample(["null", inner], 2), self.either(make, lambda: None))

    def json(self, depth=3):
        kind = "object" if depth == 3 else self.chance.choice(["simple", "simple", "object", "array", "map", "null", "union"][: 7 if depth else 1])
        if kind == "simple":
            return self.chance.choice([
                ({"type": "integer"}, self.whole(63)), ({"type": "number"}, self.real), ({"$ref": "#/$defs/text"}, self.text),
                ({"type": "boolean"}, self.flag), ({"enum": ["A", "B"]}, lambda: self.chance.choice("AB")),
            ])  # fmt: skip
        if kind == "object":
            fields, make = self.fields(self.json, depth)
            return {"type": "object", "properties": fields, "required": list(fields)}, make
        if kind == "union":
            return {"type": ["string", "null", "integer"]}, self.either(self.text, lambda: None, self.whole(63))
        inner, make = self.json(depth - 1)
        if kind == "array":
            return {"type": "array", "items": inner}, self.list_of(make)
        if kind == "map":
            return {"type": "object", "additionalProperties": inner}, self.map_of(make)
        return {"anyOf": [{"type": "null"}, inner]}, self.either(make, lambda: None)

    def message(self, message, depth=3):
        """Fills a descriptor, and returns only the function."""
        message.name, makers = next(self.names), []
        message.oneof_decl.add(name="choice")
        for number in range(1, 30 if depth == 3 else 5):
            field = message.field.add(name=f"f{number}", number=number * 7, label=FIELD.LABEL_OPTIONAL)
            field.type, make = self.chance.choice([
                (FIELD.TYPE_SINT32, self.whole(31)), (FIELD.TYPE_INT32, self.whole(31)), (FIELD.TYPE_FIXED32, self.whole(32, 0)),
                (FIELD.TYPE_SFIXED64, self.whole(63)), (FIELD.TYPE_UINT64, self.whole(63, 0)), (FIELD.TYPE_DOUBLE, self.real),
                (FIELD.TYPE_BOOL, self.flag), (FIELD.TYPE_STRING, self.text), (FIELD.TYPE_BYTES, self.blob),
            ])  # fmt: skip
            if depth and self.chance.random() < 0.2:
                make = self.message(inner := message.nested_type.add(), depth - 1)
                field.type, field.type_name = FIELD.TYPE_MESSAGE, inner.name
            if number <= 2:
                field.oneof_index = 0
            elif self.flag():
                field.label, make = FIELD.LABEL_REPEATED, self.list_of(make)
            makers.append((field.name, make))
        return lambda: {name: make() for name, make in [self.chance.choice(makers[:2]), *makers[2:]]}


def send(klamm, topic, records):
    producer = Producer({"bootstrap.servers": klamm.bootstrap, "enable.idempotence": True})
    for value, headers in records:
        producer.produce(topic, value, headers=headers)
    assert producer.flush(60) == 0


def copies(klamm, topic, count):
    consumer = Consumer({"bootstrap.servers": klamm.bootstrap, "group.id": topic, "isolation.level": "read_committed"})
    consumer.assign([TopicPartition(f"{topic}_copy", 0, 0)])
    found = []
    eventually(lambda: found.extend(consumer.consume(count, 0.2)) or len(found) >= count, f"{count} records are copied", 120)
    consumer.close()
    return found


def copied(klamm, kind, serializer, deserializer, values):
    """Sends values through a query, every other one with its schema's GUID in a header. Returns the records that it wrote."""
    topic, registry = kind.lower(), rest.of(klamm)
    client = SchemaRegistryClient({"url": registry.url})
    writers = itertools.cycle([serializer(client, {}), serializer(client, {"schema.id.serializer": header_schema_id_serializer})])
    contexts = [SerializationContext(topic, MessageField.VALUE, []) for _ in values]
    send(klamm, topic, [(next(writers)(value, context), context.headers) for value, context in zip(values, contexts, strict=True)])
    assert contexts[1].headers
    chosen = f"value_format='{kind}', value_schema_id={registry.get(f'/subjects/{topic}-value/versions/1')['id']}"
    statements = f"""SET 'auto.offset.reset'='earliest'; CREATE STREAM `{topic}` WITH (kafka_topic='{topic}', {chosen});
        CREATE STREAM `{topic}_copy` WITH ({chosen}) AS SELECT * FROM `{topic}`;"""
    url = klamm.url("SQL")
    urllib.request.urlopen(f"{url}/ksql", json.dumps({"ksql": statements}).encode(), timeout=120).close()
    found, read = copies(klamm, topic, len(values)), deserializer(client)
    assert [read(one.value(), SerializationContext(topic, MessageField.VALUE, one.headers())) for one in found] == values
    return found


def test_avro(klamm, java):  # noqa: F811
    schema, make = Maker().avro()
    text, values = json.dumps(schema), [make() for _ in range(RECORDS)]
    ours = copied(klamm, "AVRO", lambda client, more: AvroSerializer(client, text, conf=more), AvroDeserializer, values)
    lines = "".join(f"{text}\t{one.value()[5:].hex()}\n" for one in ours)
    javas = subprocess.run([*java[:-1], HERE / "Values.java"], input=lines, stdout=subprocess.PIPE, text=True, timeout=300, check=True)
    send(klamm, "avro", [(ours[0].value()[:5] + bytes.fromhex(line), None) for line in javas.stdout.splitlines()])
    again = copies(klamm, "avro", 2 * RECORDS)[RECORDS:]
    assert [one.value() for one in again] == [one.value() for one in ours]


def test_json_schema(klamm):
    schema, make = Maker().json()
    text = json.dumps({"title": "Random", "$defs": {"text": {"type": "string"}}, **schema})
    values = [make() for _ in range(RECORDS)]
    copied(klamm, "JSON_SR", lambda client, more: JSONSerializer(text, client, conf=more), lambda _: JSONDeserializer(text), values)


def test_protobuf(klamm):
    file = descriptor_pb2.FileDescriptorProto(name="random.proto", syntax="proto3")
    make = Maker().message(file.message_type.add())
    kind = message_factory.GetMessageClass(descriptor_pool.DescriptorPool().AddSerializedFile(file.SerializeToString()).message_types_by_name["N0"])
    values = [kind(**make()) for _ in range(RECORDS)]
    copied(klamm, "PROTOBUF", lambda client, more: ProtobufSerializer(kind, client, more), lambda _: ProtobufDeserializer(kind), values)
