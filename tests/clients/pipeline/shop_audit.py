"""Copies the shop by the manual's recipe, and checks each of its change events and each copy."""

import json
import time
from collections import defaultdict
from dataclasses import dataclass

from audit import POLL_SECONDS, Destination
from databases import Postgres
from shop import DATABASE, tables_in
from stores import ClickHouseTable, PostgresTable, Topic
from worker import example

from client import eventually

RECIPE = "docs/use/connect-clickhouse.md"
CAPTURE = "shop-capture"
START_SECONDS = 120
# With its schema, a key would move to another partition when its column gets wider, and its events would have no order.
KEYS = {"key.converter": "org.apache.kafka.connect.json.JsonConverter", "key.converter.schemas.enable": False}


@dataclass(frozen=True)
class Event:
    op: str
    # The number of the row's state; None for a deletion.
    version: int | None

    def __repr__(self):
        return f"{self.op}{self.version or ''}"


def difference(logged, captured, may_have_snapshot):
    """How the events of one row differ from those that its trigger has logged, or None. A snapshot has to repeat its state."""
    if [event for event in captured if event.op != "r"] != logged:
        return f"has the events {captured}, and not {logged}"
    for before, event in zip([None, *captured], captured, strict=False):
        if event.op == "r" and not (may_have_snapshot and before and before.version == event.version):
            return f"has a needless or wrong snapshot among {captured}"
    return None


class Copy(Destination):
    def _read(self, kinds):
        """Both stores keep the types of values, which the first row does not show if it has nulls."""
        return super()._read([str] * len(kinds))


class ShopAudit:
    def __init__(self, pipeline, shop):
        self.pipeline = pipeline
        self.shop = shop

    def start(self):
        pipeline, postgres = self.pipeline, self.pipeline.postgres
        login = {"database.user": Postgres.role, "database.password": Postgres.password}
        self._create(CAPTURE, example(RECIPE, 2) | login | {
            "database.hostname": "127.0.0.1",
            "database.port": postgres.source_relay.port,
            "slot.name": "shop",
            "slot.failover": postgres.standby is not None,
            "schema.exclude.list": "(journal)?",
            "status.update.interval.ms": 2000,
            "topic.creation.default.partitions": pipeline.plan.partitions,
            "topic.creation.default.replication.factor": pipeline.plan.nodes,
        })
        house = example(RECIPE, 3)
        self._create("shop-clickhouse", house | {"hostname": "127.0.0.1", "port": pipeline.clickhouse_relay.port, "database": "shop"})
        self._create("shop-postgres", {name: value for name, value in house.items() if name.startswith(("topics", "value."))} | {
            "connector.class": "io.debezium.connector.jdbc.JdbcSinkConnector",
            "connection.url": f"jdbc:postgresql://127.0.0.1:{postgres.sink_relay.port}/warehouse",
            "connection.username": Postgres.role,
            "connection.password": Postgres.password,
            "collection.name.format": "${source.table}",
            "insert.mode": "upsert",
            "primary.key.mode": "record_key",
            "delete.enabled": True,
            "schema.evolution": "basic",
        })
        # A slot is already active while it is created, and a table from that time begins with a snapshot.
        streams = "SELECT 1 FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid WHERE slot_name = 'shop'"
        tasks = lambda: pipeline.site.connect("GET", f"/connectors/{CAPTURE}/status")["tasks"]
        has_started = lambda: postgres.query(streams) or any(task["state"] == "FAILED" for task in tasks())
        eventually(has_started, "the shop's capture streams, or has failed", START_SECONDS)
        self.shop.create()
        offsets = lambda: [one["offset"] for one in pipeline.site.connect("GET", f"/connectors/{CAPTURE}/offsets")["offsets"]]
        # Release 0.6.0 has `storage` in place of the digests, and keeps no lowest key.
        knows_key = lambda: any('"l":' in offset.get("digests", "") or "storage" in offset for offset in offsets())
        eventually(lambda: knows_key() or any(task["state"] == "FAILED" for task in tasks()), "the capture has seen the lowest key", START_SECONDS)
        self.shop.start()

    def findings(self):
        """Waits for the topics and copies of a shop that has come to rest, and says what is wrong."""
        with self.shop.connect() as connection:
            tables = tables_in(connection)
            copies = [copy for table in tables for copy in self._copies(table)]
            deadline = time.monotonic() + self.pipeline.plan.patience_seconds
            findings = None
            while findings != [] and time.monotonic() < deadline:
                time.sleep(POLL_SECONDS)
                for copy in copies:
                    copy.refresh(connection)
                findings = [copy.describe() for copy in copies if not copy.is_right()]
                findings += [text for table in tables for text in self._event_differences(connection, table.name)]
            [(events,)] = connection.execute("SELECT count(*) FROM journal.events")
        self.pipeline.note(f"the shop has {events} events in {len(tables)} tables, and {len(findings)} differences")
        return findings

    def _create(self, name, settings):
        self.pipeline.site.connect("PUT", f"/connectors/{name}/config", settings | KEYS | {"errors.retry.delay.max.ms": 3000})

    def _copies(self, table):
        oracle = f"TABLE {table.name}"
        yield Copy(f"shop-clickhouse-{table.name}", ClickHouseTable(self.pipeline, f"{table.name} FINAL"), oracle, [CAPTURE])
        yield Copy(f"shop-postgres-{table.name}", PostgresTable(self.pipeline, table.name), oracle, [CAPTURE])

    def _event_differences(self, connection, table):
        topic = f"{DATABASE}.public.{table}"
        if topic not in self.pipeline.site.admin().list_topics(timeout=60).topics:
            return [f"there is no topic {topic}"]
        logged, captured = defaultdict(list), defaultdict(list)
        for id_, op, version in connection.execute("SELECT id, op, version FROM journal.events WHERE relation = %s ORDER BY position", [table]):
            logged[id_].append(Event(op, version))
        values = [json.loads(record.value())["payload"] for record in Topic(self.pipeline, topic).records() if record.value()]
        if any(value["op"] == "t" for value in values):
            return [f"{topic} has a truncate event, although its table has lost no rows"]
        for value in values:
            captured[(value["after"] or value["before"])["id"]].append(Event(value["op"], value["after"] and value["after"]["version"]))
        may_have_snapshot = connection.execute("SELECT 1 FROM journal.snapshots WHERE relation = %s", [table]).fetchone() is not None
        texts = {id_: difference(logged[id_], captured[id_], may_have_snapshot) for id_ in sorted({*logged, *captured})}
        return [f"row {id_} of {topic} {text}" for id_, text in texts.items() if text][:3]
