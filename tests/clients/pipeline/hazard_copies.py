"""The connectors of one table of hazards.py, its four copies, and which of them have stopped with a reason.

The capture has its default settings, apart from the hidden column. The sinks have those that any copy of a table needs.
"""

from dataclasses import dataclass, field
from datetime import datetime, timedelta

from audit import Destination, typed
from confluent_kafka.admin import NewTopic
from databases import Postgres
from hazards import HIDDEN
from hidden_columns import EPOCH
from stores import ClickHouseTable, IcebergTable, PostgresTable, RedisHashes
from worker import Refused

TRANSFORMS = {
    "table": {"type": "org.apache.kafka.connect.transforms.RegexRouter", "regex": ".*[.](.*)", "replacement": "$1"},
    "row": {"type": "io.debezium.transforms.ExtractNewRecordState", "delete.tombstone.handling.mode": "tombstone"},
    "id": {"type": "org.apache.kafka.connect.transforms.ExtractField$Key", "field": "id"},
}
# Redis has only text, and no type that would tell a timestamp from its number.
REDIS_PARSERS = {
    int: int,
    bool: lambda text: {"true": True, "false": False}.get(text, text),
    datetime: lambda text: EPOCH + timedelta(microseconds=int(text)) if text.isdigit() else datetime.fromisoformat(text),
}
PLACEHOLDER = "__debezium_unavailable_value"
MESSAGE_CHARS_SHOWN = 400


def transforms(*names):
    settings = {f"transforms.{name}.{key}": value for name in names for key, value in TRANSFORMS[name].items()}
    return settings | {"transforms": ",".join(names)}


def failures(status):
    """The messages of a connector's failed parts. The warning of a running task is no stop."""
    return [unit.get("trace", "") for unit in [status["connector"], *status["tasks"]] if unit["state"] == "FAILED"]


@dataclass
class TableCopy(Destination):
    # For the types of which the store returns text.
    parsers: dict = field(default_factory=dict)

    def has_placeholder(self):
        return any(PLACEHOLDER in row for row in self.found)

    def _row(self, row, kinds):
        values = (typed(row.get(column), self.parsers.get(kind, str)) for column, kind in zip(self.columns, kinds, strict=True))
        # ClickHouse has the empty array for null.
        return tuple((tuple(value) or None) if isinstance(value, list) else value for value in values)


class HazardCopies:
    def __init__(self, pipeline, table, warehouse_port):
        self.pipeline = pipeline
        self.table = table
        self.warehouse_port = warehouse_port
        self.topics = [table.topic(name) for name in table.names]
        self.capture = f"{table.database}-capture"
        self.sinks = {store: f"{table.database}-{store}" for store in ("postgres", "clickhouse", "redis")}
        # Connect may refuse the capture's settings in place of stopping it.
        self.refusal = None
        # The reason of a capture that had stopped before PostgreSQL failed over. It may have lost its slot then, and say so since.
        self.earlier_stop = None
        self.copies = []

    def start(self):
        pipeline, table = self.pipeline, self.table
        topics = [NewTopic(name, table.partitions, pipeline.plan.nodes, config={"klamm.table": "upsert"}) for name in self.topics]
        admin = pipeline.site.admin()
        for creation in admin.create_topics(topics).values():
            creation.result()
        try:
            self._create(self.capture, self._capture_settings())
        except Refused as refusal:
            self.refusal = refusal.body["message"]
            assert not table.statement and table.justifies(self.refusal, is_source=True), f"the capture of {table} is refused: {refusal}"
        for store in self.sinks:
            self.create_sink(store)

    def create_sink(self, store, database="warehouse"):
        self._create(self.sinks[store], self._sink_settings(database)[store] | {"topics": ",".join(self.topics)})

    def stops(self, statuses, iceberg_tables=()):
        """The messages that the hazard justifies, by the name of their connector, or of their Iceberg table's topic."""
        stops = {self.capture: self.refusal} if self.refusal else {}
        for name, messages in self._failures(statuses, iceberg_tables).items():
            if all(self.table.justifies(message, is_source=name == self.capture) for message in messages):
                stops[name] = messages[0]
            elif name == self.capture and self.earlier_stop:
                stops[name] = self.earlier_stop
        return stops

    def findings(self, statuses, iceberg_tables):
        """For a table that has come to rest."""
        with self.pipeline.postgres.connect(self.table.database) as connection:
            self.copies = self.copies or self._copies(self.table.oracle(connection))
            for copy in self.copies:
                copy.refresh(connection)
        stops = self.stops(statuses, iceberg_tables)
        findings = [
            f"{name} has stopped without a reason that was drawn: {' '.join(messages):.{MESSAGE_CHARS_SHOWN}}"
            for name, messages in self._failures(statuses, iceberg_tables).items()
            if name not in stops
        ]
        for copy in self.copies:
            has_stopped = any(part in stops for part in copy.upstream)
            # A stop excuses missing changes, but no damage.
            if not copy.is_right() and (not has_stopped or copy.has_placeholder()):
                findings.append(copy.describe())
        return [f"{self.table}: {finding}" for finding in findings]

    def explains(self, problem, statuses):
        """Whether a problem in `/health` is about a part of this table, and has the hazard as its reason."""
        text = problem["problem"]
        if problem["name"] == "KlammConnectorFailed":
            return any(f" {name} " in text for name in self.stops(statuses))
        return any(f" {topic} " in text for topic in self.topics) and self.table.justifies(text, is_source=False)

    def _failures(self, statuses, iceberg_tables):
        failed = {name: failures(statuses[name]) for name in [self.capture, *self.sinks.values()] if name in statuses}
        # A table in another state may report a difference too, but goes on with its wrong rows.
        for each in iceberg_tables:
            if each["topic"] in self.topics and each["state"] in ("stopped", "failing"):
                failed[each["topic"]] = [f"the table of {each['topic']}: {each['error'] or each['difference']}"]
        return {name: messages for name, messages in failed.items() if messages}

    def _copies(self, oracle):
        pipeline, name, topic = self.pipeline, self.table.name, self.topics[-1]

        def copy(store, reader, parsers):
            return TableCopy(f"{store}-{name}", reader, oracle, [self.capture, self.sinks.get(store, topic)], parsers=parsers)

        return [
            copy("postgres", PostgresTable(pipeline, name), {}),
            copy("clickhouse", ClickHouseTable(pipeline, f"{name} FINAL"), {datetime: datetime.fromisoformat}),
            copy("redis", RedisHashes(pipeline, topic), REDIS_PARSERS),
            copy("iceberg", IcebergTable(pipeline, topic.replace(".", "_")), {}),
        ]

    def _create(self, name, settings):
        self.pipeline.site.connect("PUT", f"/connectors/{name}/config", settings | {"errors.retry.delay.max.ms": 3000})

    def _capture_settings(self):
        postgres, table = self.pipeline.postgres, self.table
        return {
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
            "database.hostname": "127.0.0.1",
            "database.port": postgres.source_relay.port,
            "database.user": Postgres.role,
            "database.password": Postgres.password,
            "database.dbname": table.database,
            "topic.prefix": table.database,
            "slot.name": table.database,
            "slot.failover": postgres.standby is not None,
            "status.update.interval.ms": 2000,
            table.hidden.setting: f"public.{table.name}.{HIDDEN}",
        }

    def _sink_settings(self, database):
        pipeline = self.pipeline
        jdbc = {
            "connection.url": f"jdbc:postgresql://127.0.0.1:{self.warehouse_port}/{database}",
            "connection.password": Postgres.password,
            "insert.mode": "upsert",
            "delete.enabled": True,
        }
        debezium = {
            "connector.class": "io.debezium.connector.jdbc.JdbcSinkConnector",
            "connection.username": Postgres.role,
            "collection.name.format": "${source.table}",
            "primary.key.mode": "record_key",
            "schema.evolution": "basic",
        }
        creates_tables = {"auto.create": True, "auto.evolve": True}
        confluent = creates_tables | transforms("row", "table") | {
            "connector.class": "io.confluent.connect.jdbc.JdbcSinkConnector",
            "connection.user": Postgres.role,
            "pk.mode": "record_key",
        }
        clickhouse = creates_tables | transforms("table") | {
            "connector.class": "ClickHouseSink",
            "hostname": "127.0.0.1",
            "port": pipeline.clickhouse_relay.port,
            "database": "shop",
            "debeziumCDCEnabled": True,
        }
        redis = transforms("row", "id") | {
            "connector.class": "com.redis.kafka.connect.RedisSinkConnector",
            "redis.uri": pipeline.redis.uri,
            "redis.type": "HASH",
        }
        if pipeline.plan.has_any("redis-failover"):
            redis["redis.wait.replicas"] = 1
        return {"postgres": jdbc | (debezium if self.table.has_debezium_sink else confluent), "clickhouse": clickhouse, "redis": redis}
