"""What a user defines: topics, connectors and queries. Each destination comes with the query by which PostgreSQL predicts its rows."""

from applications import copy, work
from audit import Destination
from databases import Postgres
from stores import (
    ClickHouseTable,
    IcebergTable,
    Journal,
    PostgresTable,
    RedisHashes,
    RedisStream,
    S3Folder,
    Topic,
)
from transfers import TABLES

from client import eventually

CAPTURE = "bank-capture"
ACCOUNTS = "SELECT id, name, balance FROM accounts"
PAYMENTS = "SELECT id, amount, memo FROM transfers"
PLAIN_JSON = {"value.converter": "org.apache.kafka.connect.json.JsonConverter", "value.converter.schemas.enable": False}
TOPIC_SETTINGS = {
    "bank.public.accounts": ["cleanup.policy=compact", "klamm.table=upsert"],
    "bank.public.transfers": ["klamm.table=append"],
    "jobs": ["cleanup.policy=compact"],
}

STATEMENTS = """
CREATE TABLE owners (k BIGINT PRIMARY KEY, name STRING, at_ms BIGINT)
  WITH (KAFKA_TOPIC='bank.public.owners', VALUE_FORMAT='AVRO', TIMESTAMP='at_ms');
CREATE STREAM transfers (k BIGINT KEY) WITH (KAFKA_TOPIC='bank.public.transfers', VALUE_FORMAT='AVRO', TIMESTAMP='at_ms');
CREATE STREAM receipts (k BIGINT KEY) WITH (KAFKA_TOPIC='bank.public.receipts', VALUE_FORMAT='AVRO', TIMESTAMP='at_ms');

CREATE STREAM payments WITH (KAFKA_TOPIC='payments', VALUE_FORMAT='JSON') AS
  SELECT payer, id AS `id`, amount AS `amount`, memo AS `memo` FROM transfers PARTITION BY payer;
CREATE TABLE turnover WITH (KAFKA_TOPIC='turnover', VALUE_FORMAT='AVRO') AS
  SELECT payer, AS_VALUE(payer) AS `account`, WINDOWSTART AS `since_ms`, COUNT(*) AS `payments`, SUM(`amount`) AS `total`
  FROM payments WINDOW TUMBLING (SIZE 5 MINUTES, GRACE PERIOD {grace} MINUTES) GROUP BY payer;
CREATE STREAM settled WITH (KAFKA_TOPIC='settled') AS
  SELECT t.k, t.id AS `id`, r.id AS `receipt`, t.amount AS `amount`, t.memo AS `memo`
  FROM transfers t JOIN receipts r WITHIN 2 MINUTES GRACE PERIOD {grace} MINUTES ON t.k = r.transfer;
CREATE STREAM credits WITH (KAFKA_TOPIC='credits', VALUE_FORMAT='JSON') AS
  SELECT t.payee, t.id AS `id`, o.name AS `name`, t.amount AS `amount` FROM transfers t LEFT JOIN owners o ON t.payee = o.k;
"""


def define(pipeline):
    """Returns the destinations."""
    plan = pipeline.plan
    for topic in [*(f"bank.public.{table}" for table in TABLES), "copies", "jobs"]:
        settings = [f"--config={setting}" for setting in TOPIC_SETTINGS.get(topic, [])]
        pipeline.site.klamm("topic", "create", topic, "--partitions", plan.partitions, *settings)
    capture(pipeline)
    properties = {"auto.offset.reset": "earliest", "num.stream.threads": str(plan.sql_threads)}
    pipeline.site.sql(STATEMENTS.format(grace=plan.grace_minutes), properties)
    parts = [to_postgres, to_redis, to_clickhouse, to_s3, to_iceberg, to_applications]
    return [destination for part in parts for destination in part(pipeline)]


def create_connector(pipeline, name, settings):
    avro = {"value.converter": "io.confluent.connect.avro.AvroConverter", "value.converter.schema.registry.url": pipeline.registry_relay.url}
    defaults = {"key.converter": "org.apache.kafka.connect.converters.LongConverter", **({} if "value.converter" in settings else avro)}
    # The faults follow each other so closely that a task's pause would grow to a minute.
    defaults["errors.retry.delay.max.ms"] = 3000
    if "topics" in settings:
        defaults["tasks.max"] = min(pipeline.plan.partitions, 2)
    pipeline.site.connect("PUT", f"/connectors/{name}/config", defaults | settings)


def capture(pipeline):
    create_connector(pipeline, CAPTURE, {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "database.hostname": "127.0.0.1",
        "database.port": pipeline.postgres.source_relay.port,
        "database.user": Postgres.role,
        "database.password": Postgres.password,
        "database.dbname": Postgres.database,
        "plugin.name": "pgoutput",
        "slot.failover": pipeline.postgres.standby is not None,
        # The sooner the slot moves, the likelier a fault shows that it has moved too far.
        "status.update.interval.ms": 200,
        "topic.prefix": "bank",
        "transforms": "row,id",
        "transforms.row.type": "io.debezium.transforms.ExtractNewRecordState",
        "transforms.row.delete.tombstone.handling.mode": "tombstone",
        "transforms.id.type": "org.apache.kafka.connect.transforms.ExtractField$Key",
        "transforms.id.field": "id",
    })
    eventually(Topic(pipeline, "bank.public.owners").records, "the snapshot is captured", 120)
    # SQL takes its columns from the schemas of these first rows.
    pipeline.bank.burst(20)
    eventually(Topic(pipeline, "bank.public.receipts").records, "the first changes are captured", 120)


def to_postgres(pipeline):
    sink = {
        "connector.class": "io.confluent.connect.jdbc.JdbcSinkConnector",
        "connection.url": f"jdbc:postgresql://127.0.0.1:{pipeline.postgres.sink_relay.port}/warehouse",
        "connection.user": Postgres.role,
        "connection.password": Postgres.password,
        "insert.mode": "upsert",
        "auto.create": True,
    }
    by_key = {"pk.mode": "record_key", "pk.fields": "id", "delete.enabled": True}
    create_connector(pipeline, "postgres-accounts", sink | by_key | {"topics": "bank.public.accounts", "table.name.format": "accounts"})
    yield Destination("postgres-accounts", PostgresTable(pipeline, "accounts"), ACCOUNTS, [CAPTURE])

    by_window = {"pk.mode": "record_value", "pk.fields": "account,since_ms", "key.converter": "org.apache.kafka.connect.converters.ByteArrayConverter"}
    create_connector(pipeline, "postgres-turnover", sink | by_window | {"topics": "turnover"})
    oracle = """SELECT payer AS account, at_ms / 300000 * 300000 AS since_ms, count(*) AS payments, sum(amount) AS total
                FROM transfers GROUP BY account, since_ms"""
    yield Destination("postgres-turnover", PostgresTable(pipeline, "turnover"), oracle, [CAPTURE, "CSAS_PAYMENTS", "CTAS_TURNOVER"])


def to_redis(pipeline):
    sink = {"connector.class": "com.redis.kafka.connect.RedisSinkConnector", "redis.uri": pipeline.redis.uri}
    if pipeline.plan.has_any("redis-failover"):
        sink["redis.wait.replicas"] = 1
    create_connector(pipeline, "redis-accounts", sink | {"topics": "bank.public.accounts", "redis.type": "HASH", "redis.keyspace": "account"})
    yield Destination("redis-accounts", RedisHashes(pipeline, "account"), ACCOUNTS, [CAPTURE])

    stream = {"redis.type": "STREAM", "redis.keyspace": "ledger", "redis.exactly.once": True}
    create_connector(pipeline, "redis-ledger", sink | stream | {"topics": "bank.public.transfers"})
    yield Destination("redis-ledger", RedisStream(pipeline, "ledger"), "TABLE transfers", [CAPTURE], repeats_after_cut=True)


def to_clickhouse(pipeline):
    sink = {"connector.class": "ClickHouseSink", "hostname": "127.0.0.1", "port": pipeline.clickhouse_relay.port, "database": "shop"}
    create_connector(pipeline, "clickhouse-settled", sink | {"topics": "settled", "exactlyOnce": True, "auto.create": True})
    oracle = """SELECT t.id, r.id AS receipt, amount, memo
                FROM transfers t JOIN receipts r ON t.id = r.transfer AND abs(t.at_ms - r.at_ms) <= 120000"""
    yield Destination("clickhouse-settled", ClickHouseTable(pipeline, "settled"), oracle, [CAPTURE, "CSAS_SETTLED"], repeats_after_cut=True)

    # With a window, the table drops repeated inserts, as every replicated one does.
    engine = f"MergeTree ORDER BY branch SETTINGS non_replicated_deduplication_window = {pipeline.plan.deduplication_window}"
    pipeline.clickhouse.ask(f"CREATE TABLE doors (branch String, state String) ENGINE = {engine}")
    create_connector(pipeline, "clickhouse-doors", sink | {"topics": "bank.public.doors", "topic2TableMap": "bank.public.doors=doors"})
    yield Destination("clickhouse-doors", ClickHouseTable(pipeline, "doors"), "TABLE doors", [CAPTURE], at_least_once=True)


def to_s3(pipeline):
    create_connector(pipeline, "s3-credits", PLAIN_JSON | {
        "connector.class": "io.confluent.connect.s3.S3SinkConnector",
        "topics": "credits",
        "store.url": pipeline.s3_relay.url,
        "s3.bucket.name": "lake",
        "aws.access.key.id": "key",
        "aws.secret.access.key": "secret",
        "format.class": "io.confluent.connect.s3.format.json.JsonFormat",
        "flush.size": 100,
        "rotate.schedule.interval.ms": 3000,
    })
    oracle = "SELECT t.id, name, amount FROM transfers t LEFT JOIN owners o ON t.payee = o.id"
    yield Destination("s3-credits", S3Folder(pipeline, "topics/credits"), oracle, [CAPTURE, "CSAS_CREDITS"], repeats_after_cut=True)


def to_iceberg(pipeline):
    for table in ("accounts", "transfers"):
        store = IcebergTable(pipeline, f"bank_public_{table}")
        yield Destination(f"iceberg-{table}", store, f"TABLE {table}", [CAPTURE, rf"table.* bank.public.{table}"])


def to_applications(pipeline):
    pipeline.supervise(copy, pipeline.plan.seed)
    yield Destination("copier", Topic(pipeline, "copies"), PAYMENTS, [CAPTURE, "CSAS_PAYMENTS"])

    settings = ["share.auto.offset.reset=earliest", "share.isolation.level=read_committed", "klamm.share.delays.enable=true"]
    pipeline.site.klamm("config", "set", "--group", "clerks", *settings)
    journal = Journal(pipeline, "jobs.jsonl")
    for _ in range(2):
        pipeline.supervise(work, journal.path)
    oracle = "SELECT id, amount, memo, 0 AS early_ms FROM transfers"
    yield Destination("clerks", journal, oracle, [CAPTURE, "CSAS_PAYMENTS", "copier"], at_least_once=True)
