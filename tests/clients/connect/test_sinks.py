"""Sinks store the values that they were given, and outlast the troubles of their servers."""

import base64
import json
import subprocess
from urllib.parse import quote

import pytest
from databases import ClickHouse, Postgres, Redis
from test_connect import PLAIN, beside_connect, eventually, produce
from unanswered import wait_for_offset
from worker import example

import broker as brokers

TYPED = {"value.converter.schemas.enable": True}


@pytest.fixture(scope="module")
def start():
    """Fills a topic and starts a sink of the same name, which leaves out the records that it cannot write."""
    klamm, connect = beside_connect()

    def start(name, settings, records):
        produce(klamm.bootstrap, name, records)
        connect.ask("PUT", f"/connectors/{name}/config", {"topics": name, "errors.tolerance": "all", **PLAIN, **settings})

    start.produce = lambda name, records: produce(klamm.bootstrap, name, records)
    start.wait = lambda name, offset: wait_for_offset(connect, name, offset)
    start.connect = connect
    yield start
    klamm.remove()


@pytest.fixture
def servers():
    started = []
    yield lambda server: (started.append(server), server)[1]
    for server in reversed(started):
        server.remove()


@pytest.fixture(scope="module")
def certificates(tmp_path_factory):
    folder = tmp_path_factory.mktemp("tls")
    subprocess.run([brokers.klamm_binary(), "tls", "new", "--dir", folder], check=True, capture_output=True)
    return folder


@pytest.fixture(scope="module")
def postgres(certificates):
    """It takes encrypted connections alone."""
    server = Postgres(certificates)
    yield server
    server.remove()


def jdbc(postgres, options=""):
    return {"connector.class": "io.confluent.connect.jdbc.JdbcSinkConnector", "connection.user": postgres.role,
            "connection.password": postgres.password, "connection.url": f"jdbc:postgresql://127.0.0.1:{postgres.port}/monapp{options}"}


def typed(**fields):
    """A record with a schema; each field is its type, its logical name, and its value."""
    scale = {"parameters": {"scale": "2"}}
    schema = [{"field": field, "type": kind, "name": name, **scale} for field, (kind, name, _) in fields.items()]
    return None, {"schema": {"type": "struct", "fields": schema}, "payload": {field: value for field, (*_, value) in fields.items()}}


PRICE = ("bytes", "org.apache.kafka.connect.data.Decimal", base64.b64encode(b"\x07\xcf").decode())


def test_postgresql_holds_the_given_values_and_no_rounded_ones(start, postgres):
    postgres.sql("""CREATE SCHEMA "My shop"; CREATE DOMAIN cents AS numeric(10, 2);
        CREATE TABLE "My shop".exact (n int, price cents, prices cents[], tags text[], "a ""b" jsonb, id uuid[])""")
    rows = [{"n": 1.0, "price": 10.75, "tags": [], 'a "b': [1]}, {"n": 2.5}, {"n": 3, "price": 10.755}, {"n": 4, "prices": [0.125]},
            {"n": 5, "prices": [None], "tags": ["NULL", "{,'"], "id": ["00000000-0000-0000-0000-000000000001"]}]
    start("exact", jdbc(postgres, "?currentSchema=" + quote('"My shop"')), [(None, row) for row in rows])
    start.wait("exact", len(rows))
    assert postgres.sql('SELECT * FROM "My shop".exact ORDER BY n') == [
        ["1", "10.75", "", "{}", "[1]", ""], ["5", "", "{NULL}", '{"NULL","{,\'"}', "", "{00000000-0000-0000-0000-000000000001}"]]


def test_postgresql_gets_tables_and_columns_for_logical_types(start, postgres):
    born = ("int32", "io.debezium.time.Date", -719_528)
    start("made", {**jdbc(postgres), **TYPED, "auto.create": True, "auto.evolve": True}, [typed(born=born)])
    start.wait("made", 1)
    start.produce("made", [typed(born=born, price=PRICE, until=("int64", "io.debezium.time.MicroTimestamp", 9223372036825200000))])
    start.wait("made", 2)
    assert postgres.sql("SELECT * FROM made ORDER BY price") == [["0001-01-01 BC", "19.99", "infinity"], ["0001-01-01 BC", "", ""]]


def test_triggers_and_cascades_see_every_change_in_its_order(start, postgres):
    postgres.sql("""CREATE TABLE nodes (id int PRIMARY KEY, parent int REFERENCES nodes ON DELETE CASCADE);
        INSERT INTO nodes VALUES (1, NULL), (2, NULL), (3, 1), (4, 3); CREATE TABLE seen (at serial, what text);
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO seen (what) SELECT TG_OP || ' ' || count(*) FROM nodes; RETURN NULL; END $$;
        CREATE TRIGGER note AFTER INSERT OR UPDATE OR DELETE ON nodes FOR EACH ROW EXECUTE FUNCTION note()""")
    records = [("3", {"parent": 2}), ("1", None), ("5", {"parent": 2}), ("6", {"parent": 2}), ("6", {"parent": 5})]
    keyed = {"insert.mode": "upsert", "pk.mode": "record_key", "pk.fields": "id", "delete.enabled": True}
    start("nodes", {**jdbc(postgres), **keyed}, records)
    start.wait("nodes", len(records))
    assert [what for [what] in postgres.sql("SELECT what FROM seen ORDER BY at")] == [
        "UPDATE 4", "DELETE 3", "INSERT 4", "INSERT 5", "UPDATE 5"]


def event(op, key, connector="postgresql", **row):
    """A change event without schemas."""
    after = {"id": key, **row} if op in "cru" else None
    return json.dumps({"id": key}), {"op": op, "before": None, "after": after, "source": {"connector": connector}}


JSON_KEYS = {"key.converter": PLAIN["value.converter"], "key.converter.schemas.enable": False}
UNWRAP = {"transforms": "row", "transforms.row.type": "io.debezium.transforms.ExtractNewRecordState"}
UNAVAILABLE = "__debezium_unavailable_value"


def copier(sink, login):
    """The settings with which Confluent's or Debezium's sink keeps a copy of captured tables. `login` is Confluent's."""
    common = {**JSON_KEYS, "errors.tolerance": "none", "insert.mode": "upsert", "delete.enabled": True}
    if sink == "confluent":
        return {**login, **common, **UNWRAP, "pk.mode": "record_key", "auto.evolve": True}
    return {**common, "connector.class": "io.debezium.connector.jdbc.JdbcSinkConnector", "connection.url": login["connection.url"],
            "connection.username": login["connection.user"], "connection.password": login["connection.password"],
            "primary.key.mode": "record_key", "truncate.enabled": True, "schema.evolution": "basic"}


@pytest.mark.parametrize("sink", ["confluent", "debezium"])
def test_a_table_with_the_definition_of_its_source_takes_its_rows_and_follows_its_migrations(start, postgres, sink):
    table = f"like_{sink}"
    postgres.sql(f"""CREATE EXTENSION IF NOT EXISTS hstore; CREATE TYPE size_{sink} AS ENUM ('s');
        CREATE TABLE {table} (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, number int GENERATED ALWAYS AS IDENTITY,
            twice int GENERATED ALWAYS AS (2 * number) STORED, doc jsonb NOT NULL, pairs hstore, fees money[], size size_{sink},
            n smallint, code varchar(2), dropped int NOT NULL)""")
    row = {"number": 70, "twice": 140, "doc": "[1]", "pairs": '{"a\\"": null}', "fees": [1.5], "size": "s", "dropped": 0}
    later = {"number": 8, "twice": 16, "doc": "{}", "size": "m", "n": 2**40, "code": "abc"}
    events = [event("c", 5, **row), event("u", 5, **row | {"number": 71}), event("u", 5, **row | {"number": 72, "doc": UNAVAILABLE}),
              event("c", 6, **later), event("u", 7, **row | {"doc": UNAVAILABLE})]
    start(table, copier(sink, jdbc(postgres)), events)
    start.wait(table, len(events) - 1)
    assert postgres.sql(f"SELECT id, number, twice, doc, pairs, fees::numeric[], size, n, code, dropped FROM {table} ORDER BY id") == [
        ["5", "72", "144", "[1]", '"a\\""=>NULL', "{1.50}", "s", "", "", "0"], ["6", "8", "16", "{}", "", "", "m", str(2**40), "abc", ""]]
    start.connect.wait_for(table, "FAILED", trace=f'the table "{table}" lacks its row')


@pytest.mark.parametrize("sink", ["confluent", "debezium"])
def test_captured_tables_equal_their_sources_whatever_the_order_of_their_topics(start, postgres, sink):
    parents, children = f"a_{sink}", f"b_{sink}"
    postgres.sql(f"""CREATE TABLE {parents} (id int PRIMARY KEY); CREATE TABLE {children}
        (id int PRIMARY KEY, parent int REFERENCES {parents} ON DELETE CASCADE DEFERRABLE INITIALLY DEFERRED)""")
    settings = {**copier(sink, jdbc(postgres)), "topics": f"{parents},{children}"}
    start(children, settings, [event("r", 1, parent=1)])
    start.wait(children, 1)
    # The source has deleted this parent before the child's topic got its last record.
    events = [event("r", 1), event("d", 1), event("r", 2), event("t", 0), event("c", 1)]
    start.produce(parents, events)
    if sink == "confluent":
        start.connect.wait_for(children, "FAILED", trace=f"add {parents}@0:3 to klamm.stale.rows.accepted")
        postgres.sql(f"SET session_replication_role = replica; DELETE FROM {parents}")
        start(children, settings | {"klamm.stale.rows.accepted": f"{parents}@0:3"}, [])
    start.wait(children, 1 + len(events))
    assert (postgres.sql(f"TABLE {parents}"), postgres.sql(f"TABLE {children}")) == ([["1"]], [["1", "1"]])


def test_a_column_is_altered_only_if_it_has_refused_a_row_and_the_task_would_stop(start, postgres):
    postgres.sql("""CREATE TABLE filled (id int PRIMARY KEY, code varchar(2) COLLATE "C", stamp int NOT NULL,
            next int GENERATED ALWAYS AS (id + 1) STORED, label text GENERATED ALWAYS AS (id::text) STORED);
        CREATE FUNCTION fill() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.stamp = 1; RETURN NEW; END $$;
        CREATE TRIGGER fill BEFORE INSERT ON filled FOR EACH ROW EXECUTE FUNCTION fill()""")
    columns = """SELECT format_type(atttypid, atttypmod), attnotnull, attcollation::regcollation FROM pg_attribute
        WHERE attrelid = 'filled'::regclass AND attname IN ('code', 'stamp') ORDER BY attnum"""
    settings = copier("confluent", jdbc(postgres))
    start("filled", settings | {"errors.tolerance": "all"}, [event("c", 1, code="a"), event("c", 2, code="abc")])
    start.wait("filled", 2)
    start.connect.wait_for("filled", trace="klamm.widen.columns=true")
    assert postgres.sql(columns) == [["character varying(2)", "f", '"C"'], ["integer", "t", "-"]]

    start("refilled", settings | {"table.name.format": "filled"}, [event("c", 3, code="abc", next=5, label="3")])
    start.wait("refilled", 1)
    assert postgres.sql(columns) == [["character varying", "f", '"C"'], ["integer", "t", "-"]]
    assert postgres.sql("SELECT id FROM filled ORDER BY id") == [["1"], ["3"]]
    assert "column label" not in start.connect.wait_for("refilled", trace="the generated column next")["trace"]
    start.produce("refilled", [event("c", "007")])
    start.connect.wait_for("refilled", "FAILED", trace='the column id of "filled" cannot follow its source')


def test_debeziums_sink_passes_a_key_that_changes_twice_and_adds_no_column_in_another_case(start, postgres):
    postgres.sql('CREATE TABLE rekeyed (id int PRIMARY KEY, "Body" text)')
    settings = copier("debezium", jdbc(postgres))
    start("rekeyed", settings, [event("c", 8, Body=UNAVAILABLE), event("d", 8), event("c", 9, Body="large")])
    start.connect.wait_for("rekeyed", "FAILED", trace="set quote.identifiers=true")
    start("rekeyed", settings | {"quote.identifiers": True}, [])
    start.wait("rekeyed", 3)
    assert postgres.sql("TABLE rekeyed") == [["9", "large"]]


def test_a_deletion_cascades_to_a_table_that_only_the_pattern_of_topics_matches(start, postgres):
    postgres.sql("""CREATE TABLE own_orders (id int PRIMARY KEY); INSERT INTO own_orders VALUES (1);
        CREATE TABLE own_notes (id int REFERENCES own_orders ON DELETE CASCADE); INSERT INTO own_notes VALUES (1)""")
    start("own_orders", copier("debezium", jdbc(postgres)) | {"topics": "", "topics.regex": "own_.*"}, [event("d", 1)])
    start.wait("own_orders", 1)
    assert postgres.sql("SELECT count(*) FROM own_notes") == [["0"]]


def test_a_child_waits_for_the_topic_of_its_parent(start, postgres):
    postgres.sql("CREATE TABLE mothers (id int PRIMARY KEY); CREATE TABLE kids (id int, mother int REFERENCES mothers)")
    # A task writes the topics of one poll in the order of their names.
    start.produce("mothers", [(None, {"id": 1}), (None, {"id": 2})])
    records = [(None, {"id": 1, "mother": 1}), (None, {"id": 2, "mother": 2}), (None, {"id": 3, "mother": 1})]
    start("kids", {**jdbc(postgres), "topics": "kids,mothers"}, records)
    start.wait("kids", 5)
    assert postgres.sql("SELECT id FROM kids ORDER BY id") == [["1"], ["2"], ["3"]]


def test_a_trigger_refuses_one_row_and_computes_in_the_zone_of_the_application(start, postgres):
    postgres.sql("""CREATE ROLE local LOGIN SUPERUSER PASSWORD 'p'; ALTER ROLE local SET TimeZone = 'Asia/Tokyo';
        CREATE TABLE guarded (n int, at timestamptz, hour int);
        CREATE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF NEW.n < 0 THEN RAISE 'negative'; END IF; NEW.hour = extract(hour FROM NEW.at); RETURN NEW; END $$;
        CREATE TRIGGER guard BEFORE INSERT ON guarded FOR EACH ROW EXECUTE FUNCTION guard()""")
    rows = [typed(n=("int32", None, n), at=("int64", "org.apache.kafka.connect.data.Timestamp", 0)) for n in (1, -1)]
    rows.append(typed(n=("int32", None, 2), at=("string", None, "1970-01-01T00:00:00")))
    start("guarded", {**jdbc(postgres), **TYPED, "connection.user": "local", "connection.password": "p"}, rows)
    start.wait("guarded", 3)
    assert postgres.sql("SELECT n, at = 'epoch', hour FROM guarded ORDER BY n") == [["1", "t", "9"], ["2", "t", "9"]]


def test_a_read_only_moment_costs_no_record(start, postgres):
    postgres.sql("CREATE TABLE moment (n int); CREATE ROLE moment LOGIN SUPERUSER PASSWORD 'p'; "
                 "ALTER ROLE moment SET default_transaction_read_only = on")
    start("moment", {**jdbc(postgres), "connection.user": "moment", "connection.password": "p"}, [(None, {"n": 1})])
    eventually(lambda: "in a read-only transaction" in (postgres.dir / "log").read_text(), True)
    postgres.sql("ALTER ROLE moment RESET ALL")
    eventually(lambda: postgres.sql("SELECT n FROM moment"), [["1"]])


def test_a_role_logs_in_by_its_certificate_at_the_host_that_answers(start, postgres, tmp_path):
    certificate, key = postgres.dir / "client.pem", tmp_path / "client.pk8"
    for command in (["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=holder",
                     "-keyout", tmp_path / "key.pem", "-out", certificate],
                    ["pkcs8", "-topk8", "-nocrypt", "-outform", "DER", "-in", tmp_path / "key.pem", "-out", key]):
        subprocess.run(["openssl", *command], check=True, capture_output=True)
    certificate.chmod(0o644)
    rules = postgres.dir / "data" / "pg_hba.conf"
    rules.write_text("hostssl all holder 127.0.0.1/32 cert\n" + rules.read_text())
    postgres.sql(f"""CREATE ROLE holder LOGIN SUPERUSER; CREATE TABLE held (n int, who text DEFAULT current_user);
        ALTER SYSTEM SET ssl_ca_file = '{certificate}'; SELECT pg_reload_conf()""")
    hosts = f"127.0.0.1:{brokers.quiet_port()},127.0.0.1:{postgres.port}"
    url = f"jdbc:postgresql://{hosts}/monapp?targetServerType=primary&sslmode=require&sslcert={certificate}&sslkey={key}"
    start("held", {**jdbc(postgres), "connection.url": url, "connection.user": "holder", "connection.password": ""}, [(None, {"n": 1})])
    eventually(lambda: postgres.sql("SELECT * FROM held"), [["1", "holder"]])


def test_clickhouse_holds_the_given_values_and_none_that_wrapped_around(start, servers):
    clickhouse = servers(ClickHouse())
    clickhouse.ask("CREATE TABLE house (n UInt8, price Decimal(10, 2), day Date, `it's` String, f Float64) ENGINE = Memory")
    number = lambda value: ("int32", None, value)
    day = lambda days: ("int32", "org.apache.kafka.connect.data.Date", days)
    whole = typed(n=number(1), price=PRICE, day=day(1), f=("string", None, "NaN"), **{"it's": ("bytes", None, "/wA=")})
    settings = {"connector.class": "com.clickhouse.kafka.connect.ClickHouseSinkConnector", "hostname": "127.0.0.1", "port": clickhouse.port}
    start("house", {**settings, **TYPED}, [whole, typed(n=number(258)), typed(n=number(3), day=day(-3653))])
    start.wait("house", 3)
    assert clickhouse.ask("SELECT n, price, day, hex(`it's`), f FROM house") == "1\t19.99\t1970-01-02\tFF00\tnan"

    clickhouse.ask("CREATE TABLE visits (page String) ENGINE = Memory")
    start("visits", example("docs/use/connect-clickhouse.md") | {"port": clickhouse.port}, [(None, {"page": "/cart"})])
    eventually(lambda: clickhouse.ask("SELECT page FROM visits"), "/cart")


def test_clickhouse_gets_one_insert_for_a_buffer_with_nested_rows_and_no_zeros(start, servers):
    clickhouse = servers(ClickHouse())
    clickhouse.ask("CREATE TABLE carts (id Int32, items Nested(name String, n Int32)) ENGINE = MergeTree ORDER BY id")
    settings = {"connector.class": "ClickHouseSink", "hostname": "127.0.0.1", "port": clickhouse.port, "bufferCount": 3}
    start("carts", settings, [(None, {"id": 1, "items": [{"name": "pen", "n": 2}]})])
    for number in (2, 3):
        start.produce("carts", [(None, {"id": number, "items": []})])
    start.wait("carts", 3)
    assert clickhouse.ask("SELECT sum(rows), count() FROM system.parts WHERE table = 'carts'") == "3\t1"
    start.produce("carts", [(None, row) for row in ({"id": None, "items": []}, {"items": []}, {"after": {"id": 4}})])
    start.wait("carts", 6)
    assert clickhouse.ask("SELECT * FROM carts ORDER BY id").split() == ["1", "['pen']", "[2]", "2", "[]", "[]", "3", "[]", "[]"]

    clickhouse.ask("CREATE TABLE stock (id Int32, n Int32 DEFAULT 7, m Nullable(Int32) DEFAULT 9) ENGINE = MergeTree ORDER BY id")
    start("stock", settings, [(None, row) for row in ({"id": 1, "n": None, "m": None}, {"id": 2}, {"id": 3, "n": 1, "m": 1})])
    start.wait("stock", 3)
    assert clickhouse.ask("SELECT * FROM stock ORDER BY id").split() == ["1", "7", "\\N", "2", "7", "9", "3", "1", "1"]

    clickhouse.ask("CREATE DATABASE tenant")
    clickhouse.ask("CREATE TABLE tenant.sales (id Int32, n Int32, `at.city` String, __deleted UInt8) ENGINE = MergeTree ORDER BY id")
    rows = [{"id": 1, "n": 5, "at": {"city": "Oslo"}, "__deleted": "false"}, {"id": 2, "n": None, "__deleted": "true"}]
    start("tenant.sales", {**settings, "bufferCount": 2, "enableDbTopicSplit": True, "dbTopicSplitChar": "."}, [(None, row) for row in rows])
    start.wait("tenant.sales", 2)
    assert clickhouse.ask("SELECT * FROM tenant.sales ORDER BY id") == "1\t5\tOslo\t0\n2\t0\t\t1"
    check_copy_of_change_events(start, clickhouse)


def check_copy_of_change_events(start, clickhouse):
    """long_clickhouse_copy.py has the whole recipe, with PostgreSQL and the present engine."""
    settings = example("docs/use/connect-clickhouse.md", 3) | PLAIN | {"port": clickhouse.port, "bufferFlushTime": 50}
    settings |= {"topics.regex": "", "key.converter": "org.apache.kafka.connect.storage.StringConverter", "errors.tolerance": "none"}

    def change(op, lsn, id, **row):
        return json.dumps({"id": id}), {"op": op, "before" if op == "d" else "after": {"id": id, **row}, "source": {"connector": "postgresql", "lsn": lsn}}

    clickhouse.ask("""CREATE TABLE orders (id Int32, n Int32, name String, _version UInt64, is_deleted UInt8)
        ENGINE = ReplacingMergeTree(_version) ORDER BY id""")
    events = [change("c", 1, 1, n=1, name="a"), change("c", 2, 2, n=2, name="b"), change("u", 3, 1, n=2**40, name=None), change("d", 4, 2)]
    start("orders", settings, events)
    start.wait("orders", len(events))
    assert clickhouse.ask("SELECT id, n, name FROM orders FINAL WHERE is_deleted = 0") == f"1\t{2**40}\t\\N"
    start.produce("orders", [change("u", 5, 1, n="007")])
    start.connect.wait_for("orders", "FAILED", trace="the column n of orders cannot follow its source")


class Configured(Redis):
    def __init__(self, *lines, tls=None):
        self.lines = lines
        super().__init__(tls)

    def prepare(self):
        (self.dir / "redis.conf").write_text("\n".join(self.lines) + "\n")

    def command(self):
        server, *options = super().command()
        return [server, self.dir / "redis.conf", *options, *(["--sentinel"] if self.lines[0].startswith("sentinel") else [])]


def redis_sink(uri):
    return {"connector.class": "com.redis.kafka.connect.RedisSinkConnector", "redis.uri": uri, "redis.type": "STRING", "redis.keyspace": ""}


def test_a_sentinels_master_that_refuses_all_writes_costs_no_record(start, servers):
    master = servers(Configured("min-replicas-to-write 1", "user writer on >p@ss/+ ~* +set"))
    sentinel = servers(Configured(f"sentinel monitor main 127.0.0.1 {master.port} 1"))
    uri = f"redis-sentinel://writer:p%40ss%2F+@127.0.0.1:{brokers.quiet_port()},127.0.0.1:{sentinel.port}#main"
    start("refused", redis_sink(uri), [(f"k{n}", json.dumps(n)) for n in range(5)])
    eventually(lambda: "NOREPLICAS" in master.ask("INFO", "errorstats"), True)
    master.ask("CONFIG", "SET", "min-replicas-to-write", "0")
    eventually(lambda: master.ask("MGET", *(f"k{n}" for n in range(5))).split(), list("01234"))
    start.connect.wait_for("refused", trace="Let the user run ROLE")

    start("misnamed", redis_sink(uri.replace("#main", "#other")) | {"errors.retry.timeout": 0}, [("k", "1")])
    start.connect.wait_for("misnamed", "FAILED", trace="knows no master other")
    sentinel.ask("ACL", "SETUSER", "default", "resetpass", ">own")
    start("own-login", redis_sink(uri) | {"redis.sentinel.password": "own"}, [("own", "1")])
    eventually(lambda: master.ask("GET", "own"), "1")


def test_each_node_of_a_cluster_gets_the_keys_of_its_slots(start, servers):
    buses = [brokers.quiet_port() for _ in range(2)]
    nodes = [servers(Configured("cluster-enabled yes", f"cluster-port {bus}")) for bus in buses]
    for node, slots in zip(nodes, (("0", "8191"), ("8192", "16383"))):
        assert node.ask("CLUSTER", "ADDSLOTSRANGE", *slots) == "OK"
    nodes[0].ask("CLUSTER", "MEET", "127.0.0.1", str(nodes[1].port), str(buses[1]))
    eventually(lambda: ["cluster_state:ok" in node.ask("CLUSTER", "INFO") for node in nodes], [True, True])
    start("spread", {**redis_sink(f"redis://127.0.0.1:{nodes[0].port}"), "redis.cluster": True}, [("foo", "1"), ("bar", "2"), ("x{foo}", "3")])
    start.wait("spread", 3)
    assert [sorted(node.ask("KEYS", "*").split()) for node in nodes] == [["bar"], ["foo", "x{foo}"]]
    start("unaware", redis_sink(f"redis://127.0.0.1:{nodes[0].port}"), [("foo", "4")])
    start.connect.wait_for("unaware", "FAILED", trace="Set redis.cluster=true")
