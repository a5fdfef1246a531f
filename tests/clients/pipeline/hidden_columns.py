"""Columns that a capture is told to hide, and the search for their values in all that Klamm keeps or says."""

import base64
import json
import uuid
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from decimal import Decimal

from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaError,
    KafkaException,
    TopicPartition,
)
from klamm_site import get

STARS = "column.mask.with.3.chars"
HASH = "column.mask.hash.v2.SHA-256.with.salt.pepper"
EXCLUSION = "column.exclude.list"
# A mask cannot give a value of these types. The column has to be null then, or the capture has to stop.
UNMASKABLE_TYPES = ["bigint", "numeric(20, 2)", "timestamp", "bytea", "text[]"]
TYPES = ["text", "uuid", "jsonb", *UNMASKABLE_TYPES]
# Few values keep the search quick.
VALUES_PER_COLUMN = 3
EPOCH = datetime.fromtimestamp(0, UTC).replace(tzinfo=None)


@dataclass(frozen=True)
class HiddenValue:
    # As PostgreSQL reads it.
    text: str
    # What a change event or a message would show of it.
    forms: list[bytes]

    @classmethod
    def draw(cls, dice, sql_type, is_long):
        word = f"hidden{dice.randbytes(8).hex()}"
        number = dice.randrange(10**14, 9 * 10**14)
        match sql_type:
            case "text":
                return cls(word + dice.randbytes(3000 * is_long).hex(), [word.encode()])
            case "text[]":
                return cls(f"{{{word}}}", [word.encode()])
            case "jsonb":
                return cls(json.dumps({"pin": word}), [word.encode()])
            case "bytea":
                return cls(word, [word.encode(), word.encode().hex().encode(), base64.b64encode(word.encode())])
            case "uuid":
                text = str(uuid.UUID(bytes=dice.randbytes(16)))
                return cls(text, [text.encode()])
            case "bigint":
                return cls(str(number), [b"%d" % number])
            case "numeric(20, 2)":
                text = str(Decimal(number).scaleb(-2))
                return cls(text, [text.encode(), base64.b64encode(number.to_bytes(number.bit_length() // 8 + 1))])
            case "timestamp":
                text = str(EPOCH + timedelta(microseconds=number))
                return cls(text, [text.encode(), b"%d" % number])
        raise ValueError(sql_type)


@dataclass(frozen=True)
class HiddenColumn:
    # The capture's setting that names it.
    setting: str
    sql_type: str
    values: list[HiddenValue]

    @classmethod
    def draw(cls, dice, is_unmaskable, is_long):
        setting = dice.choice([STARS, HASH] if is_unmaskable else [STARS, HASH, EXCLUSION])
        sql_type = "text"
        if is_unmaskable:
            sql_type = dice.choice(UNMASKABLE_TYPES)
        elif setting == EXCLUSION and not is_long:
            sql_type = dice.choice(TYPES)
        return cls(setting, sql_type, [HiddenValue.draw(dice, sql_type, is_long) for _ in range(VALUES_PER_COLUMN)])

    def in_copy(self, name):
        """The SQL for what a copy has in its place. A column that the copy lacks counts as null."""
        if self.setting == EXCLUSION or self.sql_type != "text":
            return "NULL"
        return "'***'" if self.setting == STARS else f"encode(sha256(convert_to('pepper' || {name}, 'UTF8')), 'hex')"

    def is_in(self, data):
        return any(form in data for value in self.values for form in value.forms)


def places(sites):
    """Yields the name and the bytes of each topic, log and status. The first site is the primary."""
    for site in sites:
        for topic, data in bytes_by_topic(site).items():
            yield f"the topic {topic} of {site.name}", data
        for number, node in site.nodes.items():
            yield f"the log of node {number} of {site.name}", node.log.read_bytes()
            for path in ("/health", "/health/accounts", "/health/tables"):
                yield f"{path} of node {number} of {site.name}", json.dumps(get(site.admin_url(number) + path)).encode()
    for name, status in sites[0].statuses().items():
        yield f"the status of {name}", json.dumps(status).encode()


def bytes_by_topic(site):
    """The keys, values and headers of all topics, with the internal ones, and with the records of aborted transactions."""
    topics = site.admin().list_topics(timeout=60).topics
    parts = {name: [] for name in topics}
    unread = {(name, index) for name, topic in topics.items() for index in topic.partitions}
    settings = {"group.id": "audit", "enable.auto.commit": False, "enable.partition.eof": True, "isolation.level": "read_uncommitted"}
    with closing(Consumer({"bootstrap.servers": site.bootstrap, "log_level": 0, "fetch.wait.max.ms": 10} | settings)) as consumer:
        consumer.assign([TopicPartition(name, index, OFFSET_BEGINNING) for name, index in unread])
        while unread:
            record = consumer.poll(60)
            assert record is not None, f"the partitions {sorted(unread)} of {site.name} cannot be read to their end"
            if not record.error():
                headers = [part for name, value in record.headers() or [] for part in (name.encode(), value)]
                parts[record.topic()] += filter(None, [record.key(), record.value(), *headers])
            elif record.error().code() == KafkaError._PARTITION_EOF:
                unread.discard((record.topic(), record.partition()))
            else:
                raise KafkaException(record.error())
    return {name: b"\n".join(each) for name, each in parts.items()}
