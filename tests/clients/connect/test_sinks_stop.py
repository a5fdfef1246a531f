"""A copy equals its table, or its sink stops with a remedy that works."""

import json
import re
import subprocess
import sys
from contextlib import ExitStack

import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from copies import Objects
from databases import ClickHouse, Postgres, Redis
from search_servers import Front, Mock
from test_connect import (
    PLAIN,
    beside_connect,
    change_capture,
    eventually,
    produce,
    seed,
)
from test_sinks import JSON_KEYS, TYPED, UNAVAILABLE, UNWRAP, copier, event, jdbc, typed
from unanswered import wait_for_offset
from worker import read

ACCEPTED = "klamm.stale.rows.accepted"
BY_ID = {
    **UNWRAP,
    "transforms": "row,id",
    "transforms.id.type": "org.apache.kafka.connect.transforms.ExtractField$Key",
    "transforms.id.field": "id",
}
COUNTER = f"""#!{sys.executable}
import json, sys
sizes = json.loads(input())["settings"]["sizes"]
print("{{}}", flush=True)
for line in sys.stdin:
    with open(sizes, "a") as file:
        print(len(json.loads(line)["records"]), file=file)
    print("{{}}", flush=True)
"""


class Servers:
    def __init__(self, stack, programs):
        self.postgres, self.redis, self.house = (self.kept(stack, kind()) for kind in (Postgres, Redis, ClickHouse))
        self.search, self.bucket = Mock(), Objects()
        self.front = Front(self.search)
        stack.callback(self.front.close)
        self.klamm, self.connect = beside_connect(
            enter=["env", f"CONNECT_PROGRAM_PATH={programs}"], **{"group.initial.rebalance.delay.ms": 0}
        )
        stack.callback(self.klamm.remove)

    @staticmethod
    def kept(stack, server):
        stack.callback(server.remove)
        return server

    def put(self, name, settings):
        self.connect.ask("PUT", f"/connectors/{name}/config", settings)

    def fill(self, name, settings, records):
        """Fills a topic, and starts a sink of the same name."""
        produce(self.klamm.bootstrap, name, records)
        self.put(name, {"topics": name, **PLAIN, **settings})

    def create_topic(self, name, **more):
        admin = AdminClient({"bootstrap.servers": self.klamm.bootstrap})
        admin.create_topics([NewTopic(name, **more)])[name].result()

    def stores(self):
        """The settings of the sinks beside JDBC's, for change events without schemas."""
        house = {"connector.class": "ClickHouseSink", "hostname": "127.0.0.1", "port": self.house.port}
        redis = {"connector.class": "com.redis.kafka.connect.RedisSinkConnector", "redis.port": self.redis.port}
        search = {"connector.class": "io.confluent.connect.elasticsearch.ElasticsearchSinkConnector", "connection.url": self.front.url}
        sinks = {
            "house": house | {"auto.create": True, "bufferFlushTime": 50},
            "redis": redis | {"redis.host": "127.0.0.1", "redis.type": "HASH"},
            "search": search | {"behavior.on.null.values": "delete"},
            "s3": self.bucket.settings,
        }
        return {name: PLAIN | JSON_KEYS | BY_ID | settings for name, settings in sinks.items()}

    def failure(self, name, words):
        return self.connect.wait_for(name, "FAILED", trace=words)["trace"]

    def ids(self, table):
        """None if there is no such table."""
        if self.postgres.sql(f"SELECT to_regclass('{table}') IS NULL") == [["t"]]:
            return None
        return [int(number) for [number] in self.postgres.sql(f"SELECT id FROM {table} ORDER BY id")]


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    programs = tmp_path_factory.mktemp("programs")
    (programs / "counter").write_text(COUNTER)
    (programs / "counter").chmod(0o755)
    with ExitStack() as stack:
        yield Servers(stack, programs)


@pytest.fixture
def servers(started):
    yield started
    for name in started.connect.ask("GET", "/connectors"):
        started.connect.ask("DELETE", f"/connectors/{name}")


def capture(servers, table, settings):
    """Captures one table, and gives its topic."""
    listed = {"table.include.list": f"public.{table}", "status.update.interval.ms": 200}
    servers.put(table, change_capture(servers.postgres, table, **listed, **settings))
    return f"{table}.public.{table}"


def table_sink(servers, sink, topic, table):
    return PLAIN | copier(sink, jdbc(servers.postgres)) | {"topics": topic, "table.name.format": table}


@pytest.mark.parametrize(("table", "partitions", "source"), [
    ("skipped", 1, {"skipped.operations": "t"}),
    ("spread", 3, {"skipped.operations": "none"}),
    ("dropped", 1, {"skipped.operations": "none", **UNWRAP}),
])
def test_each_copy_stops_where_its_table_was_emptied_and_goes_on_there(servers, table, partitions, source):
    sql = servers.postgres.sql
    servers.create_topic(f"{table}.public.{table}", num_partitions=partitions)
    sql(f"CREATE TABLE {table} (id int PRIMARY KEY); INSERT INTO {table} VALUES (1), (2), (3)")
    topic = capture(servers, table, source)
    sinks = {name: settings | {"topics": topic} for name, settings in servers.stores().items()}
    tables = [f"{table}_confluent", f"{table}_debezium"]
    for name in tables:
        sql(f"CREATE TABLE {name} (LIKE {table} INCLUDING ALL)")
        sinks[name] = table_sink(servers, name.split("_")[1], topic, name)
    sinks = {name if name in tables else f"{table}_{name}": settings for name, settings in sinks.items()}
    for name, settings in sinks.items():
        servers.put(name, settings)
    eventually(lambda: [servers.ids(name) for name in tables], [[1, 2, 3]] * 2)

    sql(f"INSERT INTO {table} VALUES (4); TRUNCATE {table}; INSERT INTO {table} VALUES (3), (5), (6), (7)")
    entries = {name: re.search(r"add (\S+) to", servers.failure(name, ACCEPTED))[1] for name in sinks}
    assert [servers.ids(name) for name in tables] == [[1, 2, 3, 4]] * 2

    sql(f"TRUNCATE {', '.join(tables)}")
    servers.redis.ask("FLUSHALL")
    for name in *tables, f"{table}_redis":
        servers.put(name, sinks[name] | {ACCEPTED: entries[name]})
    eventually(lambda: [servers.ids(name) for name in tables], [[3, 5, 6, 7]] * 2)
    eventually(lambda: sorted(key.split(":")[1] for key in servers.redis.ask("KEYS", "*").split()), list("3567"))


def test_a_sink_that_applies_truncate_events_follows_an_emptied_and_a_replaced_table(servers):
    sql = servers.postgres.sql
    sql("CREATE TABLE stock (id int PRIMARY KEY); INSERT INTO stock VALUES (1)")
    topic = capture(servers, "stock", {"skipped.operations": "none"})
    read(servers.klamm.bootstrap, topic, 1, more=0)
    servers.put("follower", table_sink(servers, "debezium", topic, "follower"))
    servers.put("archive", table_sink(servers, "confluent", topic, "archive") | {"auto.create": True, ACCEPTED: topic})
    eventually(lambda: servers.ids("follower"), [1])
    sql("TRUNCATE stock; INSERT INTO stock VALUES (2)")
    eventually(lambda: servers.ids("follower"), [2])
    sql("""BEGIN; CREATE TABLE next_stock (id int PRIMARY KEY); INSERT INTO next_stock VALUES (3);
        DROP TABLE stock; ALTER TABLE next_stock RENAME TO stock; COMMIT""")
    eventually(lambda: (servers.ids("follower"), servers.ids("archive")), ([3], [1, 2, 3]))


def test_a_copy_stops_at_a_dropped_partition_with_the_default_settings(servers):
    sql = servers.postgres.sql
    sql("""CREATE TABLE months (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE months_1 PARTITION OF months FOR VALUES IN (1);
        CREATE TABLE months_2 PARTITION OF months FOR VALUES IN (2, 3); INSERT INTO months VALUES (1), (2)""")
    topic = capture(servers, "months", {"publish.via.partition.root": True})
    read(servers.klamm.bootstrap, topic, 2, more=0)
    settings = table_sink(servers, "debezium", topic, "months_copy")
    servers.put("months_copy", settings)
    eventually(lambda: servers.ids("months_copy"), [1, 2])
    sql("DROP TABLE months_1; INSERT INTO months VALUES (3)")
    entry = re.search(r"add (\S+) to", servers.failure("months_copy", "partitions of its table were dropped"))[1]
    sql("DELETE FROM months_copy WHERE id = 1")
    servers.put("months_copy", settings | {ACCEPTED: entry})
    servers.connect.wait_for("months_copy")
    eventually(lambda: servers.ids("months_copy"), [2, 3])


def test_a_notice_stops_no_sink_of_a_topic_that_was_created_again(servers):
    sql = servers.postgres.sql
    sql("CREATE TABLE again (id int PRIMARY KEY); CREATE TABLE again_copy (LIKE again INCLUDING ALL); INSERT INTO again VALUES (1), (2)")
    topic = capture(servers, "again", {})
    read(servers.klamm.bootstrap, topic, 2, more=0)
    sql("TRUNCATE again; INSERT INTO again VALUES (3)")
    read(servers.klamm.bootstrap, topic, 3, more=0)
    servers.connect.ask("DELETE", "/connectors/again")
    admin = AdminClient({"bootstrap.servers": servers.klamm.bootstrap})
    admin.delete_topics([topic])[topic].result()
    produce(servers.klamm.bootstrap, topic, [event("c", number) for number in range(4, 9)])
    servers.put("again_copy", table_sink(servers, "debezium", topic, "again_copy"))
    eventually(lambda: servers.ids("again_copy"), [4, 5, 6, 7, 8])


def test_no_sink_stores_a_placeholder_and_none_stops_for_a_row_that_is_gone(servers):
    events = [event("c", 1, body="long"), event("u", 1, body=UNAVAILABLE)]
    for name, settings in servers.stores().items():
        servers.fill(f"large_{name}", settings, events)
    servers.fill("large_log", jdbc(servers.postgres) | UNWRAP | {"auto.create": True}, events)
    for name in *servers.stores(), "log":
        servers.failure(f"large_{name}", "a placeholder in place of the large value in body")
    assert servers.redis.ask("HGET", "large_redis:1", "body") == "long"
    assert servers.house.ask("SELECT body FROM large_house") == "long"
    assert servers.postgres.sql("SELECT body FROM large_log") == [["long"]]

    servers.postgres.sql("""CREATE TABLE brief (id int PRIMARY KEY, views int, body text);
        ALTER TABLE brief ALTER body SET STORAGE EXTERNAL; INSERT INTO brief VALUES (1, 0, repeat('x', 10000))""")
    topic = capture(servers, "brief", {})
    read(servers.klamm.bootstrap, topic, 1, more=0)
    servers.put("brief_redis", servers.stores()["redis"] | {"topics": topic})
    servers.put("brief_s3", servers.stores()["s3"] | {"topics": topic, "behavior.on.null.values": "ignore", "flush.size": 1})
    servers.postgres.sql("BEGIN; UPDATE brief SET views = 1; DELETE FROM brief; INSERT INTO brief VALUES (2, 0, ''); COMMIT")
    eventually(lambda: servers.redis.ask("KEYS", f"{topic}:*"), f"{topic}:2")
    eventually(lambda: [row["body"] for row in servers.bucket.rows(topic) if row["views"] == 1], [None])


def test_no_sink_stores_a_placeholder_of_the_users_own(servers):
    sql = servers.postgres.sql
    sql("""CREATE TABLE own (id int PRIMARY KEY, views int, body text); ALTER TABLE own ALTER body SET STORAGE EXTERNAL;
        CREATE TABLE own_copy (LIKE own INCLUDING ALL); INSERT INTO own VALUES (1, 0, repeat('x', 10000))""")
    lookup = {"type": "io.debezium.processors.reselect.ReselectColumnsPostProcessor", "reselect.columns.exclude.list": ".*"}
    no_lookup = {"post.processors": "none"} | {f"post.processors.none.{name}": value for name, value in lookup.items()}
    topic = capture(servers, "own", no_lookup | {"unavailable.value.placeholder": "same"})
    read(servers.klamm.bootstrap, topic, 1, more=0)
    servers.put("own_copy", table_sink(servers, "debezium", topic, "own_copy"))
    sql("UPDATE own SET views = 1")
    servers.failure("own_copy", "a placeholder in place of the large value")
    assert sql("SELECT length(body) FROM own_copy") == [["10000"]]


def captured(**fields):
    """An event that was unwrapped in its source."""
    _, value = typed(id=("int32", None, 1), **fields)
    value["schema"]["name"] = "shop.public.t.Value"
    key = {"schema": {"type": "struct", "name": "shop.public.t.Key", "fields": [{"field": "id", "type": "int32"}]}, "payload": {"id": 1}}
    return json.dumps(key), value


MICROS = "io.debezium.time.MicroTimestamp"


@pytest.mark.parametrize(("table", "before", "after", "remedy", "expected"), [
    ("to_time", ("int64", None, 5), ("int64", MICROS, 0), "timestamp", "1970-01-01 00:00:00"),
    ("to_flag", ("int32", None, 1), ("boolean", None, True), "boolean", "t"),
    ("to_day", ("int64", "io.debezium.time.MicroTime", 0), ("int64", MICROS, 0), "timestamp", "1970-01-01 00:00:00"),
    ("to_hours", ("int32", "io.debezium.time.Date", 0), ("int64", MICROS, 3_600_000_000), "timestamp", "1970-01-01 01:00:00"),
    ("to_double", ("float", None, 0.5), ("double", None, 0.123456789012), "float8", "0.123456789012"),
])
def test_a_column_that_would_change_the_values_of_another_type_stops_the_sink(servers, table, before, after, remedy, expected):
    settings = jdbc(servers.postgres) | TYPED | {"key.converter": PLAIN["value.converter"], "auto.create": True, "auto.evolve": True}
    servers.fill(table, settings | {"insert.mode": "upsert", "pk.mode": "record_key"}, [captured(v=before), captured(v=after)])
    servers.failure(table, f'the column v of "{table}" cannot follow its source')
    servers.postgres.sql(f"ALTER TABLE {table} ALTER v DROP NOT NULL, ALTER v TYPE {remedy} USING NULL")
    servers.connect.ask("POST", f"/connectors/{table}/tasks/0/restart")
    eventually(lambda: servers.postgres.sql(f"SELECT v FROM {table}"), [[expected]])


def test_clickhouse_takes_no_number_for_a_time_no_default_for_a_null_and_no_rounded_price(servers):
    house = servers.house
    plain = {name: value for name, value in servers.stores()["house"].items() if not name.startswith(("transforms", "key."))}
    settings = plain | TYPED | {"key.converter": PLAIN["value.converter"]}
    house.ask("CREATE TABLE seconds (id Int32, v Int64) ENGINE = Memory")
    servers.fill("seconds", settings, [captured(v=("int64", MICROS, 10**15))])
    house.ask("CREATE TABLE ticks (id Int32, v DateTime) ENGINE = Memory")
    servers.fill("ticks", settings, [captured(v=("int64", None, 5))])
    house.ask("CREATE TABLE nulls (id Int32, tags Array(String) DEFAULT ['a'], n Int32 DEFAULT 7) ENGINE = MergeTree ORDER BY id")
    events = [event("c", 1, tags=None, n=1), event("c", 2, tags=["b"], n=None)]
    servers.fill("nulls", servers.stores()["house"] | {"auto.evolve": True}, events)
    servers.fill("prices", plain, [(None, {"price": 19.99})])
    wait_for_offset(servers.connect, "prices", 1)
    produce(servers.klamm.bootstrap, "prices", [(None, '{"price": 1.123456789012345678}')])
    for table, column in ("seconds", "v"), ("ticks", "v"), ("prices", "price"):
        servers.failure(table, f"the column {column} of {table} cannot follow its source")
    wait_for_offset(servers.connect, "nulls", 2)
    assert house.ask("SELECT * FROM nulls ORDER BY id") == "1\t[]\t1\n2\t['b']\t\\N"


def test_postgresql_keeps_all_digits_of_a_later_price(servers):
    servers.fill("amounts", jdbc(servers.postgres) | {"auto.create": True}, [(None, {"price": 19.99})])
    wait_for_offset(servers.connect, "amounts", 1)
    produce(servers.klamm.bootstrap, "amounts", [(None, '{"price": 1.123456789012345678}')])
    eventually(lambda: servers.postgres.sql("SELECT price FROM amounts ORDER BY 1"), [["1.123456789012345678"], ["19.99"]])


def test_a_tables_name_may_have_quotes_and_its_database_and_a_field_that_no_record_has_is_reported(servers):
    tables = {'"Orders"': '"Orders"', "monapp.public.items": "items", '"${topic}"': '"shop.visits"'}
    servers.postgres.sql("".join(f"CREATE TABLE {table} (id int);" for table in tables.values()))
    servers.postgres.sql('CREATE SCHEMA monapp; CREATE TABLE monapp."public.either" (id int)')
    produce(servers.klamm.bootstrap, "shop.visits", [(None, {"id": 1})])
    settings = PLAIN | jdbc(servers.postgres) | {"topics": "shop.visits", "auto.create": True, "fields.whitelist": "id,nmae"}
    for number, name in enumerate([*tables, "monapp.public.either"]):
        servers.put(f"named{number}", settings | {"table.name.format": name})
    servers.house.ask("CREATE DATABASE shop")
    servers.put("named", servers.stores()["house"] | PLAIN | {"topics": "shop.visits", "topic2TableMap": "shop.visits=shop.`all visits`"})
    eventually(lambda: [servers.ids(table) for table in tables.values()], [[1]] * 3)
    assert "id in" not in servers.connect.wait_for("named0", trace="nmae in fields.whitelist")["trace"]
    servers.failure("named3", 'may be "public"."either" or "monapp"."public.either"')
    wait_for_offset(servers.connect, "named", 1)
    assert servers.house.ask("SELECT id FROM shop.`all visits`") == "1"


@pytest.mark.parametrize(("setting", "expected"), [("", 500), ("consumer.override.max.poll.records", 70)])
def test_a_program_gets_no_more_records_at_once_than_a_poll_may_have(servers, tmp_path, setting, expected):
    name, sizes = f"polls{expected}", tmp_path / "sizes"
    settings = {"connector.class": "ProgramSink", "program": "counter", "sizes": str(sizes)}
    servers.fill(name, settings | ({setting: expected} if setting else {}), [(None, {"n": n}) for n in range(1200)])
    wait_for_offset(servers.connect, name, 1200)
    counts = list(map(int, sizes.read_text().split()))
    assert (max(counts), sum(counts)) == (expected, 1200)


def test_a_tolerant_sink_goes_on_after_a_dead_letter_that_its_topic_refuses(servers):
    servers.create_topic("letters", num_partitions=1, config={"max.message.bytes": "1000"})
    tolerant = {"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "letters", "auto.create": True}
    servers.fill("tolerant", jdbc(servers.postgres) | tolerant, [(None, "{" * 5000), (None, "{"), (None, {"id": 1})])
    eventually(lambda: servers.ids("tolerant"), [1])
    assert [letter.value() for letter in read(servers.klamm.bootstrap, "letters", 1, more=0)] == [b"{"]


@pytest.mark.parametrize("rights", ["SUPERUSER", "NOSUPERUSER"])
def test_polling_waits_for_a_transaction_that_has_only_read_so_far(servers, rights):
    postgres, name = servers.postgres, rights.lower()
    postgres.sql(f"""CREATE ROLE "{name}" LOGIN {rights} PASSWORD 'p';
        CREATE TABLE "{name}" (id serial PRIMARY KEY, at timestamp NOT NULL DEFAULT now());
        GRANT SELECT ON "{name}" TO "{name}"; INSERT INTO "{name}" DEFAULT VALUES""")
    login = {"connection.user": name, "connection.password": "p", "table.whitelist": f'"{name}"', "poll.interval.ms": 50}
    servers.put(name, seed(postgres) | PLAIN | login | {"mode": "timestamp+incrementing", "timestamp.column.name": "at"})
    read(servers.klamm.bootstrap, f"postgres-{name}", 1, more=0)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(["psql", "-XqAt"], env=postgres.environment(), **pipes) as slow:
        print("BEGIN; SELECT 1;", file=slow.stdin, flush=True)
        assert slow.stdout.readline() == "1\n"
        [[inserted]] = postgres.sql(f'INSERT INTO "{name}" DEFAULT VALUES RETURNING at')
        has_polled = f"SELECT count(*) FROM pg_stat_activity WHERE usename = '{name}' AND query_start > '{inserted}'::timestamp + '1 s'"
        eventually(lambda: postgres.sql(has_polled), [["1"]])
        slow.communicate(f'INSERT INTO "{name}" DEFAULT VALUES; COMMIT;')
    assert [json.loads(row.value())["id"] for row in read(servers.klamm.bootstrap, f"postgres-{name}", 3, more=0)] == [1, 3, 2]
