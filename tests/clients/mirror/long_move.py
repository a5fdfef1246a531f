"""Moves a real Kafka with random topics, settings, groups and schemas, under kills of both sides and of the mirror.

Whenever the switch succeeds, both clusters have the same committed records, offsets and schemas. KLAMM_SEEDS=1..11 chooses seeds.
"""

import json
import os
import random
from contextlib import suppress

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from mirroring import SOURCE, Follower, effective_settings
from seen import done, klamm, patiently, records, topics, watermarks

from broker import Kafka, Klamm, kafka_launcher, quiet_port
from client import eventually

SEEDS = range(*map(int, os.environ.get("KLAMM_SEEDS", "1..2").split("..")))
STEPS = 60
GROUPS = ["billing", "search/2", "audit"]
FOLLOWED = ["cleanup.policy", "retention.ms", "max.message.bytes", "message.timestamp.type", "message.timestamp.after.max.ms"]
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "200", "min.cleanable.dirty.ratio": "0"}
CONFIGS = [
    {},
    {"retention.ms": "-1", "message.timestamp.type": "LogAppendTime"},
    {"max.message.bytes": "3000000", "compression.type": "zstd"},
    COMPACTED,
    {**COMPACTED, "delete.retention.ms": "100"},
]


class Applications:
    """Whatever uses the old cluster."""

    def __init__(self, bootstrap, chance):
        self.options, self.chance = {"bootstrap.servers": bootstrap, "log_level": 0}, chance
        self.admin, self.topics, self.schemas = AdminClient(self.options), {}, 0
        done(lambda: self.admin.create_topics([NewTopic("_schemas", 1, 1, config={"cleanup.policy": "compact"})]))
        for _ in range(3):
            self.create()

    def create(self):
        name, count, config = f"topic-{len(self.topics)}", self.chance.randint(1, 4), self.chance.choice(CONFIGS)
        done(lambda: self.admin.create_topics([NewTopic(name, count, 1, config=config)]))
        self.topics[name] = (count, "cleanup.policy" in config)

    def partition(self):
        name = self.chance.choice(sorted(self.topics))
        return name, self.chance.randrange(self.topics[name][0])

    def send(self, producer):
        for _ in range(self.chance.randint(1, 100)):
            name, partition = self.partition()
            value = None if self.chance.random() < 0.1 else self.chance.randbytes(self.chance.randint(1, 200))
            producer.produce(name, value, b"%d" % self.chance.randrange(20), partition=partition)
        assert producer.flush(120) == 0

    def write(self):
        self.send(Producer({**self.options, "enable.idempotence": True, "compression.type": self.chance.choice(["none", "lz4"])}))

    def transact(self):
        producer = Producer({**self.options, "transactional.id": "writer"})
        producer.init_transactions(120)
        producer.begin_transaction()
        self.send(producer)
        self.chance.choice([producer.commit_transaction, producer.abort_transaction])(120)

    def some_offset(self):
        name, partition = self.partition()

        def bounds():
            with suppress(KafkaException):  # a new topic is not known yet
                return watermarks(self.options["bootstrap.servers"], name, partition + 1)[partition]

        start, end = eventually(bounds, "the offsets", 120)
        return TopicPartition(name, partition, self.chance.randint(start, end))

    def commit(self):
        consumer, offset = Consumer({**self.options, "group.id": self.chance.choice(GROUPS)}), self.some_offset()

        def is_committed():
            with suppress(KafkaException):  # the coordinator is not there yet
                return consumer.commit(offsets=[offset], asynchronous=False)

        eventually(is_committed, "the commit", 120)
        consumer.close()

    def trim(self):
        offset = self.some_offset()
        if not self.topics[offset.topic][1]:
            done(lambda: self.admin.delete_records([offset]))

    def register(self):
        """Writes a schema as Confluent's registry does."""
        self.schemas += 1
        version = {"subject": f"{self.partition()[0]}-value", "version": self.schemas}
        schema = json.dumps({"type": "fixed", "name": "F", "size": self.schemas})
        producer = Producer({**self.options, "enable.idempotence": True})
        value = json.dumps({**version, "id": self.schemas, "schema": schema, "deleted": False})
        producer.produce("_schemas", value, json.dumps({"keytype": "SCHEMA", **version, "magic": 1}))
        assert producer.flush(120) == 0


@patiently
def committed_content(bootstrap):
    named = topics(AdminClient({"bootstrap.servers": bootstrap, "log_level": 0}))
    settings = {name: effective_settings(bootstrap, name) for name in named}
    found, ends, _ = records(bootstrap, named, "read_committed")
    # Each cluster compacts at its own time, so only the last value of each key counts in a compacted topic.
    last = {}
    for (topic, partition, offset), (timestamp, _, (key, value, _)) in sorted(found.items()):
        is_compacted = settings[topic]["cleanup.policy"] == "compact"
        last[topic, partition, key if is_compacted else offset] = None if is_compacted and value is None else (offset, timestamp, key, value)
    offsets = {}
    for group in GROUPS:
        consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": group, "log_level": 0})
        offsets[group] = {(one.topic, one.partition): one.offset for one in consumer.committed([TopicPartition(*key) for key in ends], 30)}
        consumer.close()
    return {
        "records": {key: record for key, record in last.items() if record},
        "ends": {key: end for key, (_, end) in ends.items()},
        "offsets": offsets,
        "settings": {name: [own[setting] for setting in FOLLOWED] for name, own in settings.items()},
    }


@pytest.mark.parametrize("seed", SEEDS)
def test_a_switch_that_succeeds_has_moved_everything(seed):
    if kafka_launcher() is None:
        pytest.skip("KLAMM_KAFKA names no Apache Kafka")
    print(f"seed {seed}")
    chance = random.Random(seed)
    defaults = {"log.retention.hours": chance.choice([24, 2160]), "message.max.bytes": chance.choice([500_000, 2_000_000])}
    source = Kafka(quiet_port(), chance.choice(["4.4.0", "3.9.2"]), **SOURCE, **defaults)
    mirror = follower = None
    try:
        mirror = Klamm(quiet_port(), **SOURCE)
        users, follower = Applications(source.bootstrap, chance), Follower(source, mirror)
        kills = dict(zip(chance.sample(range(STEPS), 7), [source, mirror, mirror, *[follower] * 4], strict=True))
        actions = {users.write: 8, users.transact: 3, users.commit: 5, users.trim: 1, users.register: 2, users.create: 1}
        for step in range(STEPS):
            if side := kills.get(step):
                side.kill9()
                if side is not source:
                    users.write()
                side.start()
            chance.choices([*actions], [*actions.values()])[0]()
        follower.kill9()
        for _ in range(len(users.topics) + 3):
            well, said = klamm(*follower.words, "--switch")
            print(said)
            if well:
                break
            # The manual's way out for a mirror that differs.
            for name in users.topics:
                if f"`klamm topic delete {name} --execute`" in said:
                    assert klamm("topic", "delete", name, "--execute", "--bootstrap", mirror.bootstrap)[0]
        assert well, said
        before, after = committed_content(source.bootstrap), committed_content(mirror.bootstrap)
        for what in before:
            assert before[what] == after[what], f"seed {seed}: the {what} differ"
    finally:
        for process in follower, mirror, source:
            if process:
                process.remove()
