"""Captures the same tables with Klamm and with Debezium, and finds where their records differ."""

import json
import re
import time
from collections import defaultdict
from dataclasses import dataclass

from confluent_kafka import Consumer, KafkaError, TopicPartition
from random_tables import LARGE, Capture, Column, Table
from test_connect import change_capture

# Debezium takes long on a busy machine.
PATIENCE = 300

# Where Klamm's defaults keep values that Debezium's lose, both get Debezium's.
DEBEZIUMS_DEFAULTS = {
    "include.unknown.datatypes": False, "event.converting.failure.handling.mode": "warn", "post.processors": "none",
    "post.processors.none.type": "io.debezium.processors.reselect.ReselectColumnsPostProcessor",
    "post.processors.none.reselect.columns.exclude.list": ".*",
}


def records_of(bootstrap, wanted=lambda topic: True):
    """Key, value and headers of all records, by topic."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "reader", "enable.partition.eof": True, "fetch.wait.max.ms": 10})
    topics = {topic for topic in consumer.list_topics(timeout=PATIENCE).topics if re.match(r"s\d", topic) and wanted(topic)}
    consumer.assign([TopicPartition(topic, 0, 0) for topic in topics])
    records, deadline = defaultdict(list), time.monotonic() + PATIENCE
    while topics:
        assert time.monotonic() < deadline, f"{topics} have no end"
        message = consumer.poll(0.2)
        if message is not None and not message.error():
            key, value = (part and json.loads(part) for part in (message.key(), message.value()))
            # Debezium's names for its own run, and Klamm's mark for its sinks.
            headers = [[name, text.decode()] for name, text in message.headers() or [] if ".context." not in name and name != "__klamm.placeholder"]
            records[message.topic()].append({"key": key, "value": value, "headers": headers, "offset": message.offset()})
        elif message is not None and message.error().code() == KafkaError._PARTITION_EOF:
            topics.discard(message.topic())
    consumer.close()
    return records


def wait(condition, workers):
    deadline = time.monotonic() + PATIENCE
    while not condition():
        for worker in workers:
            for name, found in worker.ask("GET", "/connectors?expand=status").items():
                failed = [task["trace"] for task in found["status"]["tasks"] if task["state"] == "FAILED" and "tried again" not in task["trace"]]
                assert not failed, f"{name} at {worker.address}: " + re.sub(r"\n\tat .*", "", failed[0])
        assert time.monotonic() < deadline
        time.sleep(0.3)


def without_empty(records):
    """Leaves out what only Debezium writes, and what says nothing."""
    kept = []
    for record in records:
        if record["value"] and record["value"]["payload"].get("event_count") == 0:
            # Before PostgreSQL 15: the bounds of a transaction without captured changes.
            kept.pop()
        elif record["key"] or record["value"]:
            # A deletion from a table without a key is followed by a record with neither.
            kept.append(record)
    return kept


def capture_twice(postgres, captures, sides):
    """Runs the captures on both sides, each a broker and its worker. Returns the records of both."""
    workers = [worker for _, worker in sides]
    # A reader that PostgreSQL has given up on writes records again.
    postgres.sql(f"ALTER ROLE {postgres.role} SET wal_sender_timeout = '{PATIENCE}s'")
    postgres.sql("".join(capture.create() for capture in captures))
    for capture in captures:
        for side, worker in enumerate(workers):
            worker.ask("PUT", f"/connectors/{capture.name}/config", change_capture(postgres, capture.name, **{
                "slot.name": f"{capture.name}_{side}", "plugin.name": "pgoutput", "publication.autocreate.mode": "disabled",
                # Java's driver waits only seconds for the answer whether there is TLS.
                "database.sslmode": "disable",
                "table.include.list": ",".join([f"{capture.name}.emptied", *map(str, capture.tables), f"{capture.name}.done"]),
                "key.converter.schemas.enable": True, "value.converter.schemas.enable": True, **DEBEZIUMS_DEFAULTS, **capture.settings,
            }))
    streaming = "SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"
    wait(lambda: postgres.sql(streaming) == [[str(2 * len(captures))]], workers)
    postgres.sql("".join(capture.changes() for capture in captures))
    for broker, _ in sides:
        wait(lambda broker=broker: len(records_of(broker.bootstrap, lambda topic: topic.endswith("done"))) == len(captures), workers)
    # The last record can overtake those of other topics. Numbers that stay apart are for the comparison to tell.
    deadline = time.monotonic() + PATIENCE
    while True:
        ours, theirs = (records_of(broker.bootstrap) for broker, _ in sides)
        theirs = {topic: without_empty(records) for topic, records in theirs.items()}
        if time.monotonic() > deadline or all(len(ours.get(topic, [])) == len(theirs.get(topic, [])) for topic in {*ours, *theirs}):
            return ours, theirs


@dataclass
class Difference:
    capture: Capture
    table: Table | None
    # The operation: r, c, u, d or t.
    op: str | None
    # Such as `key.payload` or `value.schema.after`, and further names for what is no column.
    place: str
    name: str | None
    column: Column | None
    # The number of the row.
    n: int | None
    # The text from which the column's value was made.
    given: str | None
    ours: object
    theirs: object

    @property
    def is_unchanged(self):
        """Whether PostgreSQL may have sent no value, since it is large and the update has left it."""
        return self.op == "u" and self.n == LARGE and not self.table.is_full

    @property
    def type(self):
        return self.column.type if self.column else ""

    def __str__(self):
        column = f"{self.column.definition()} {self.column.mask or ''} = {self.given!r:.80}" if self.column else self.name
        return f"{self.table or self.capture.name} {self.op} {self.place} {column}: {self.ours!r:.300}, and Debezium has {self.theirs!r:.300}"


MISSING = "<missing>"


def parts(record):
    """The parts of a record by place and name, without what differs between any two connectors on one database."""
    found = {("headers", None): record["headers"]}

    def add(place, schema, row):
        found[f"{place}.schema", None] = {name: part for name, part in schema.items() if name != "fields"}
        found.update({(f"{place}.schema", field["field"]): field for field in schema["fields"]})
        found[f"{place}.payload", None] = row is not None
        found.update({(f"{place}.payload", name): value for name, value in (row or {}).items()})

    for place in ("key", "value"):
        if record[place]:
            add(place, record[place]["schema"], record[place]["payload"])
    if ("value.payload", "op") in found:
        for place in ("before", "after", "source"):
            add(place, found.pop(("value.schema", place)), found.pop(("value.payload", place)))
        times = ["ts_ms", "ts_us", "ts_ns"]
        own = ["version", *(["txId", "lsn", "sequence", *times] if found["value.payload", "op"] == "r" else [])]
        for place, name in [*(("value.payload", name) for name in times), *(("source.payload", name) for name in own)]:
            found[place, name] = type(found[place, name]).__name__
    return found


def compare(capture, table, ours, theirs):
    """The differences between two records."""
    ours, theirs = parts(ours), parts(theirs)
    for place, name in {**ours, **theirs}:
        one, other = (side.get((place, name), MISSING) for side in (ours, theirs))
        # As text, so that order, types and the sign of zero count.
        if json.dumps(one) != json.dumps(other):
            named = lambda column, name=name: name in (column.name, "_" + column.name.replace(" é", "__"))
            column = next(filter(named, table.columns if table else []), None)
            n = ours.get((place, "n"), ours.get(("after.payload", "n")))
            given = column.value(2 if n == -1 else n) if column and place.endswith("payload") and n is not None else None
            yield Difference(capture, table, ours.get(("value.payload", "op")), place, name, column, n, given, one, other)
    shared = lambda side: [part for part in side if part in ours and part in theirs]
    if shared(ours) != shared(theirs):
        misplaced = next(pair for pair in zip(shared(ours), shared(theirs), strict=True) if pair[0] != pair[1])
        yield Difference(capture, table, ours.get(("value.payload", "op")), "order", None, None, None, None, *misplaced)


def differences(captures, ours, theirs):
    assert sorted(ours) == sorted(theirs)
    for capture in captures:
        topics = {capture.topic(capture.name, table.name): table for table in capture.tables}
        for topic in (topic for topic in ours if re.match(f"{capture.name}[._]", topic)):
            table = topics.get(topic)
            sides = ours[topic], theirs[topic]
            ops = [[record["value"] and record["value"]["payload"].get("op") for record in side] for side in sides]
            if ops[0] != ops[1]:
                yield Difference(capture, table, None, "records", topic, None, None, None, *ops)
                continue
            for pair in zip(*sides, strict=True):
                yield from compare(capture, table, *pair)
