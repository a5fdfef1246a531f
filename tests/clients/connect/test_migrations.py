"""CDC while tables are migrated: each table is seen whole, and each change as it was written.

KLAMM_SEED chooses other random migrations, and KLAMM_MIGRATIONS their number.
"""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import json
import os
import random
import signal
import subprocess

import pytest
from confluent_kafka.admin import AdminClient, NewTopic
from test_connect import (  # noqa: F401 (fixtures)
    beside_connect,
    change_capture,
    connect,
    eventually,
    klamm,
    pair,
    postgres,
    seed,
)
from worker import read, value

SCHEMAS = {"key.converter.schemas.enable": True, "value.converter.schemas.enable": True}


@pytest.fixture
def capture(connect, postgres):
    """Captures the tables whose names begin with the connector's, until the test ends."""
    names = []

    def start(name, more=None):
        names.append(name)
        settings = {"table.include.list": f"public.{name}.*", "status.update.interval.ms": 200, **SCHEMAS, **(more or {})}
        connect.ask("PUT", f"/connectors/{name}/config", change_capture(postgres, name, **settings))

    yield start
    for name in names:
        connect.ask("DELETE", f"/connectors/{name}")


def changes(klamm, name, count, table=""):
    """Key, operation and new row of each change; tombstones count, but are left out."""
    messages = [one for one in read(klamm.bootstrap, f"{name}.public.{name}{table}", count, more=0) if one.value()]
    return [(one.key() and json.loads(one.key())["payload"], value(one)["op"], value(one)["after"]) for one in messages]


def test_tables_that_are_created_or_swapped_are_copied_or_named(klamm, connect, postgres, capture):
    postgres.sql("CREATE TABLE swap (id int PRIMARY KEY); INSERT INTO swap VALUES (1)")
    capture("swap")
    changes(klamm, "swap", 1)
    postgres.sql("""BEGIN; CREATE TABLE fresh (LIKE swap INCLUDING ALL); INSERT INTO fresh VALUES (1), (2);
        DROP TABLE swap; ALTER TABLE fresh RENAME TO swap;
        CREATE TABLE swap_new (id int PRIMARY KEY); INSERT INTO swap_new VALUES (7); COMMIT""")
    assert [key["id"] for key, *_ in changes(klamm, "swap", 3)] == [1, 1, 2]
    assert changes(klamm, "swap", 1, "_new") == [({"id": 7}, "r", {"id": 7})]
    postgres.sql("CREATE TABLE swap_small AS SELECT 1 AS n")
    assert changes(klamm, "swap", 1, "_small") == [(None, "r", {"n": 1})]
    postgres.sql("CREATE TABLE swap_keyless AS SELECT generate_series(0, 10000) AS n")
    changes(klamm, "swap", 1, "_keyless")
    postgres.sql("INSERT INTO swap_keyless VALUES (10001)")
    assert [row["n"] for *_, row in changes(klamm, "swap", 10002, "_keyless")] == list(range(10002))
    postgres.sql("INSERT INTO swap VALUES (3)")
    assert changes(klamm, "swap", 4)[-1] == ({"id": 3}, "c", {"id": 3})


def test_a_new_table_gets_its_replica_identity_when_it_is_published(klamm, postgres, capture):
    postgres.sql("CREATE TABLE ident (id int PRIMARY KEY); INSERT INTO ident VALUES (1)")
    capture("ident", {"replica.identity.autoset.values": "public.ident_.*:FULL"})
    changes(klamm, "ident", 1)
    postgres.sql("CREATE TABLE ident_keyless AS SELECT 0 AS n")
    published = "SELECT relreplident FROM pg_publication_rel JOIN pg_class c ON c.oid = prrelid WHERE relname = 'ident_keyless'"
    eventually(lambda: postgres.sql(published) != [], True)
    assert postgres.sql(published) == [["f"]]
    # A new table has no events before its snapshot, which follows its publication.
    changes(klamm, "ident", 1, "_keyless")
    postgres.sql("INSERT INTO ident VALUES (2); BEGIN; INSERT INTO ident_keyless VALUES (1); DELETE FROM ident_keyless WHERE n = 1; COMMIT")
    assert [op for _, op, _ in changes(klamm, "ident", 3, "_keyless")] == ["r", "c", "d"]


def test_rows_from_before_a_table_got_its_name_are_copied_under_a_publication_for_all_tables(klamm, connect, postgres, capture, request):
    def filled(table, kind=""):
        return f"CREATE {kind} TABLE {table} (id int PRIMARY KEY); INSERT INTO {table} VALUES (1)"

    def rows(table, count):
        return [(op, row["id"]) for _, op, row in changes(klamm, "every", count, table)]

    request.addfinalizer(lambda: postgres.sql("DROP PUBLICATION every"))
    postgres.sql(f"{filled('every')}; {filled('archive')}; CREATE PUBLICATION every FOR ALL TABLES")
    capture("every", {"publication.autocreate.mode": "all_tables", "skipped.operations": "none"})
    rows("", 1)
    postgres.sql(f"ALTER TABLE archive RENAME TO every_old; BEGIN; {filled('work')}; ALTER TABLE work RENAME TO every_fresh; COMMIT")
    assert rows("_old", 1) == rows("_fresh", 1) == [("r", 1)]

    connect.ask("PUT", "/connectors/every/pause")
    connect.wait_for("every", "PAUSED", tasks=2)
    eventually(lambda: postgres.sql("SELECT 1 FROM pg_replication_slots WHERE slot_name = 'every' AND active"), [])
    postgres.sql(f"""{filled('every_plain')}; BEGIN; CREATE UNLOGGED TABLE every_bulk AS SELECT 1 AS id;
        ALTER TABLE every_bulk ADD PRIMARY KEY (id); ALTER TABLE every_bulk SET LOGGED; INSERT INTO every_bulk VALUES (2); COMMIT;
        {filled('every_wider')}; ALTER TABLE every_wider ALTER id TYPE bigint;
        CREATE SCHEMA staging; {filled('staging.every_moved')}; ALTER TABLE staging.every_moved SET SCHEMA public;
        {filled('every_twice')}; DROP TABLE every_twice; CREATE TABLE every_twice (id int PRIMARY KEY);
        ALTER TABLE every RENAME TO aside; INSERT INTO aside VALUES (2); ALTER TABLE aside RENAME TO every""")
    connect.ask("PUT", "/connectors/every/resume")
    assert rows("_bulk", 2) == [("c", 2), ("r", 1)] and rows("_moved", 1) == [("r", 1)]
    assert [op for _, op, _ in changes(klamm, "every", 2, "_twice")] == ["c", "t"]
    assert rows("", 3) == [("r", 1), ("r", 1), ("r", 2)]

    postgres.sql("""BEGIN; CREATE TABLE work AS SELECT 1 AS id; ALTER TABLE work RENAME TO every_keyless; COMMIT""")
    connect.wait_for("every", "FAILED", trace="public.every_keyless lacks rows")
    connect.ask("POST", "/connectors/every/mend")
    # The log has all rows of this table, and no copy has been made twice.
    postgres.sql(";".join(f"INSERT INTO every_{table} VALUES (2)" for table in ("plain", "wider", "old", "fresh", "moved")))
    assert rows("_plain", 2) == [("c", 1), ("c", 2)]
    assert [op for _, op, _ in changes(klamm, "every", 4, "_wider")] == ["c", "t", "r", "c"]
    assert rows("_old", 2) == rows("_fresh", 2) == rows("_moved", 2) == [("r", 1), ("c", 2)]


def test_rows_under_another_name_are_copied_after_a_restart_that_came_before_the_check(klamm, connect, postgres, capture):
    postgres.sql("CREATE TABLE held (id int PRIMARY KEY); INSERT INTO held VALUES (1)")
    capture("held")
    changes(klamm, "held", 1)
    with subprocess.Popen(["psql", "-XqAt"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=postgres.environment()) as holder:
        # No check ends while a new table cannot be published.
        lock = "CREATE TABLE held_up (id int PRIMARY KEY); BEGIN; LOCK held_up IN SHARE UPDATE EXCLUSIVE MODE; SELECT 1;"
        print(lock, file=holder.stdin, flush=True)
        holder.stdout.readline()
        postgres.sql("""BEGIN; ALTER TABLE held RENAME TO aside; INSERT INTO aside VALUES (2); ALTER TABLE aside RENAME TO held;
            INSERT INTO held VALUES (3); COMMIT""")
        read(klamm.bootstrap, "held.public.held", 2, more=0)
        connect.ask("PUT", "/connectors/held/pause")
        connect.wait_for("held", "PAUSED", tasks=2)
    connect.ask("PUT", "/connectors/held/resume")
    assert [(op, key["id"]) for key, op, _ in changes(klamm, "held", 5)] == [("r", 1), ("c", 3), ("r", 1), ("r", 2), ("r", 3)]


def test_the_rows_of_an_attached_partition_are_copied_and_no_others(klamm, postgres, capture):
    postgres.sql("""CREATE TABLE years (id int PRIMARY KEY, n int DEFAULT 1) PARTITION BY RANGE (id);
        CREATE TABLE first_year PARTITION OF years FOR VALUES FROM (0) TO (10); INSERT INTO years VALUES (1)""")
    capture("years", {"publish.via.partition.root": True})
    changes(klamm, "years", 1)
    postgres.sql("""BEGIN; CREATE TABLE second_year PARTITION OF years FOR VALUES FROM (10) TO (20); INSERT INTO years VALUES (11);
        CREATE TABLE loaded (LIKE years); INSERT INTO loaded VALUES (21);
        ALTER TABLE years ATTACH PARTITION loaded FOR VALUES FROM (20) TO (30); COMMIT""")
    changes(klamm, "years", 3)
    postgres.sql("INSERT INTO years VALUES (22)")
    assert [(op, key["id"]) for key, op, _ in changes(klamm, "years", 4)] == [("r", 1), ("c", 11), ("r", 21), ("c", 22)]


def test_a_running_task_warns_of_what_makes_its_topics_differ_from_their_tables(connect, postgres, capture):
    if postgres.version() < 15:
        pytest.skip("row filters need PostgreSQL 15")
    postgres.sql("""CREATE TABLE short (id int PRIMARY KEY, secret text, hidden text);
        CREATE TABLE short_index (id int PRIMARY KEY, code int NOT NULL UNIQUE);
        ALTER TABLE short_index REPLICA IDENTITY USING INDEX short_index_code_key;
        CREATE TABLE short_late (id int PRIMARY KEY DEFERRABLE); ALTER TABLE short_late REPLICA IDENTITY FULL;
        CREATE PUBLICATION short FOR TABLE short (id) WHERE (id < 9), short_index, short_late WITH (publish = 'insert, update')""")

    def warnings():
        tasks = connect.ask("GET", "/connectors/short/status")["tasks"]
        return [line for task in tasks if task["state"] == "RUNNING" for line in task.get("trace", "").splitlines()]

    capture("short", {"publication.autocreate.mode": "disabled", "column.exclude.list": "public.short.hidden"})
    connect.wait_for("short")
    postgres.sql("CREATE TABLE short_new (id int PRIMARY KEY)")
    expected = ["does not publish delete, so", "identity of public.short_index lacks", "public.short_late is DEFERRABLE", "public.short_new is not published"]
    eventually(lambda: len(warnings()), len(expected))
    assert all(part in line for part, line in zip(expected, warnings(), strict=True)), warnings()
    postgres.sql("ALTER PUBLICATION short SET (publish = 'insert, update, delete'); DROP TABLE short_index, short_late, short_new")
    eventually(warnings, [])


def test_a_successor_outside_the_users_publication_is_named(klamm, connect, postgres, capture):
    postgres.sql("CREATE TABLE own (id int PRIMARY KEY); INSERT INTO own VALUES (1); CREATE PUBLICATION own FOR TABLE own")
    capture("own", {"publication.autocreate.mode": "disabled"})
    changes(klamm, "own", 1)
    postgres.sql("BEGIN; DROP TABLE own; CREATE TABLE own (id int PRIMARY KEY); INSERT INTO own VALUES (2); COMMIT")
    connect.wait_for("own", "FAILED", trace="public.own was replaced")
    postgres.sql("ALTER PUBLICATION own ADD TABLE own")
    connect.ask("POST", "/connectors/own/tasks/0/restart")
    assert changes(klamm, "own", 2)[-1] == ({"id": 2}, "r", {"id": 2})


@pytest.mark.parametrize("mode", ["none", "shared"])
def test_a_rewrite_during_the_first_copy_waits_or_costs_no_row(klamm, postgres, capture, mode):
    name = f"copy_{mode}"
    postgres.sql(f"""CREATE TABLE {name}_a (id int PRIMARY KEY); INSERT INTO {name}_a VALUES (1);
        CREATE TABLE {name}_b (id int PRIMARY KEY, n int); INSERT INTO {name}_b VALUES (1, 5)""")
    # The copy of the first table waits for a lock that this session holds.
    with subprocess.Popen(["psql", "-XqAt"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=postgres.environment()) as holder:
        print("SELECT 1 FROM pg_advisory_lock(1);", file=holder.stdin, flush=True)
        holder.stdout.readline()
        overrides = "snapshot.select.statement.overrides"
        capture(name, {"snapshot.locking.mode": mode, overrides: f"public.{name}_a",
                       f"{overrides}.public.{name}_a": f"SELECT id FROM {name}_a, pg_advisory_xact_lock(1)"})
        eventually(lambda: postgres.sql("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"), [["1"]])
        locks = postgres.sql(f"SELECT mode FROM pg_locks WHERE relation = '{name}_b'::regclass")
        assert locks == ([["AccessShareLock"]] if mode == "shared" else [])
        if mode == "none":
            postgres.sql(f"ALTER TABLE {name}_b ALTER n TYPE bigint")
    assert changes(klamm, name, 1, "_b") == [({"id": 1}, "r", {"id": 1, "n": 5})]


def test_a_snapshot_outlasts_time_limits_and_its_retry_repeats_no_finished_table_and_misses_no_deletion(klamm, connect, postgres, capture):
    postgres.sql("""CREATE TABLE retry (id int PRIMARY KEY); INSERT INTO retry VALUES (1), (2);
        CREATE TABLE retry_slow (id int UNIQUE); INSERT INTO retry_slow VALUES (NULL);
        CREATE ROLE hasty SUPERUSER LOGIN PASSWORD 'p'; ALTER ROLE hasty SET statement_timeout = '1s'""")
    overrides = "snapshot.select.statement.overrides"
    capture("retry", {"database.user": "hasty", "database.password": "p", overrides: "public.retry_slow",
                      f"{overrides}.public.retry_slow": "SELECT id FROM retry_slow, pg_sleep(1.2), later"})
    connect.wait_for("retry", "FAILED", trace="later")
    postgres.sql("DELETE FROM retry WHERE id = 1; CREATE VIEW later AS SELECT 1 AS n")
    connect.ask("POST", "/connectors/retry/tasks/0/restart")
    assert changes(klamm, "retry", 1, "_slow") == [(None, "r", {"id": None})]
    assert [(op, key["id"]) for key, op, _ in changes(klamm, "retry", 4)] == [("r", 1), ("r", 2), ("d", 1)]


def test_the_retry_of_a_snapshot_repeats_no_row_without_a_key(klamm, connect, postgres, capture):
    postgres.sql("""CREATE TABLE loose (n numeric(5)); INSERT INTO loose VALUES (1), (1), (1), ('NaN'); ALTER TABLE loose REPLICA IDENTITY FULL;
        CREATE TABLE loose_next (n int); INSERT INTO loose_next VALUES (1)""")
    capture("loose", {"skipped.operations": "none", "max.batch.size": 1, "event.converting.failure.handling.mode": "fail"})
    connect.wait_for("loose", "FAILED", trace="column n")
    postgres.sql("DELETE FROM loose; INSERT INTO loose VALUES (2); INSERT INTO loose_next VALUES (2)")
    connect.ask("POST", "/connectors/loose/tasks/0/restart")
    changes(klamm, "loose", 2, "_next")
    postgres.sql("INSERT INTO loose VALUES (3); INSERT INTO loose_next VALUES (3)")
    assert [(op, row["n"]) for _, op, row in changes(klamm, "loose", 3, "_next")] == [("r", 1), ("r", 2), ("c", 3)]
    assert [op for _, op, _ in changes(klamm, "loose", 5)] == ["r", "r", "t", "r", "c"]


def test_rounded_keys_stay_different(klamm, postgres, capture):
    postgres.sql("""CREATE TABLE rounded (id numeric, at timestamp, n int, PRIMARY KEY (id, at));
        INSERT INTO rounded VALUES (1, '1970-01-01'), (1.00000000000000000001, '1970-01-01 00:00:00.0001')""")
    capture("rounded", {"decimal.handling.mode": "double", "time.precision.mode": "connect", "tombstones.on.delete": False})
    changes(klamm, "rounded", 2)
    postgres.sql("DELETE FROM rounded")
    exact = {"__exact_key": "id=1.00000000000000000001,at=1970-01-01 00:00:00.0001"}
    assert [key for key, *_ in changes(klamm, "rounded", 4)] == [{"id": 1, "at": 0}, {"id": 1, "at": 0, **exact}] * 2


def test_the_retry_of_a_snapshot_has_a_partition_that_was_attached_to_a_finished_table(klamm, connect, postgres, capture):
    postgres.sql("""CREATE TABLE grown (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE first_part PARTITION OF grown FOR VALUES IN (1);
        CREATE TABLE second_part (id int PRIMARY KEY); INSERT INTO grown VALUES (1); INSERT INTO second_part VALUES (2);
        CREATE TABLE grown_last (id int PRIMARY KEY)""")
    overrides = "snapshot.select.statement.overrides"
    capture("grown", {"publish.via.partition.root": True, overrides: "public.grown_last",
                      f"{overrides}.public.grown_last": "SELECT id FROM grown_last, awaited"})
    connect.wait_for("grown", "FAILED", trace="awaited")
    postgres.sql("ALTER TABLE grown ATTACH PARTITION second_part FOR VALUES IN (2); CREATE VIEW awaited AS SELECT 1 AS n")
    connect.ask("POST", "/connectors/grown/tasks/0/restart")
    assert [key["id"] for key, *_ in changes(klamm, "grown", 3)] == [1, 1, 2]


def test_null_in_a_unique_index_keeps_its_key_after_an_offset_of_an_earlier_release(klamm, connect, postgres, capture):
    postgres.sql("CREATE TABLE nulls (id int UNIQUE); INSERT INTO nulls VALUES (NULL)")
    capture("nulls")
    stored = lambda: [one for one in connect.ask("GET", "/connectors/nulls/offsets")["offsets"] if one["partition"] == {"server": "nulls"}]
    eventually(lambda: ["snapshot" in one["offset"] for one in stored()], [False])
    connect.ask("PUT", "/connectors/nulls/stop")
    connect.wait_for("nulls", "STOPPED")
    earlier = stored()
    del earlier[0]["offset"]["distinct_keys"]
    connect.ask("PATCH", "/connectors/nulls/offsets", {"offsets": earlier})
    connect.ask("PUT", "/connectors/nulls/resume")
    postgres.sql("INSERT INTO nulls VALUES (NULL)")
    assert [key for key, *_ in changes(klamm, "nulls", 2)] == [None, {"id": None}]


def test_rows_that_a_policy_hides_are_not_left_out_silently(connect, postgres, capture):
    postgres.sql("""CREATE TABLE hidden (id int PRIMARY KEY); INSERT INTO hidden VALUES (1);
        ALTER TABLE hidden ENABLE ROW LEVEL SECURITY; CREATE ROLE reader LOGIN PASSWORD 'p'; GRANT SELECT ON hidden TO reader""")
    capture("hidden", {"database.user": "reader", "database.password": "p", "snapshot.mode": "initial_only"})
    connect.wait_for("hidden", "FAILED", trace="row-level security hides rows of public.hidden")


def test_old_changes_keep_their_nulls_values_and_keys(klamm, connect, postgres, capture):
    postgres.sql("""CREATE TYPE state AS ENUM ('new'); CREATE DOMAIN small AS int;
        CREATE TABLE behind (id int PRIMARY KEY, age int, state state, states state[], size small);
        CREATE TABLE behind_full (id int PRIMARY KEY, gone int); ALTER TABLE behind_full REPLICA IDENTITY FULL;
        INSERT INTO behind VALUES (1, 1)""")
    capture("behind")
    changes(klamm, "behind", 1)
    connect.ask("PUT", "/connectors/behind/pause")
    connect.wait_for("behind", "PAUSED", tasks=2)
    eventually(lambda: postgres.sql("SELECT 1 FROM pg_replication_slots WHERE slot_name = 'behind' AND active"), [])
    postgres.sql("""INSERT INTO behind VALUES (2, NULL, 'new', '{new}', 3); DELETE FROM behind WHERE id = 2;
        ALTER TABLE behind ALTER age SET NOT NULL, DROP state, DROP states, DROP size; DROP TYPE state; DROP DOMAIN small;
        ALTER TABLE behind DROP CONSTRAINT behind_pkey, ADD PRIMARY KEY (age);
        INSERT INTO behind_full VALUES (4, 5); ALTER TABLE behind_full DROP gone; ALTER TABLE behind_full RENAME id TO number""")
    connect.ask("PUT", "/connectors/behind/resume")
    row = {"id": 2, "age": None, "state": "new", "states": ["new"], "size": 3}
    assert changes(klamm, "behind", 4)[1:] == [({"id": 2}, "c", row), ({"id": 2}, "d", None)]
    assert changes(klamm, "behind", 1, "_full") == [({"id": 4}, "c", {"id": 4, "gone": 5})]


def test_a_further_label_and_added_columns_have_their_place_in_the_schema(klamm, postgres, capture):
    postgres.sql("CREATE TYPE tone AS ENUM ('sad'); CREATE TABLE grows (id int PRIMARY KEY, tone tone); INSERT INTO grows VALUES (1)")
    capture("grows")
    changes(klamm, "grows", 1)
    postgres.sql("""ALTER TABLE grows ADD tags text[] NOT NULL DEFAULT '{}', ADD price numeric NOT NULL DEFAULT 0;
        INSERT INTO grows VALUES (2, 'sad')""")
    # No schema has the default of a decimal of variable scale, so the rows come again.
    assert [op for _, op, _ in changes(klamm, "grows", 4)] == ["r", "c", "r", "r"]
    postgres.sql("ALTER TYPE tone ADD VALUE 'happy'; INSERT INTO grows VALUES (3, 'happy')")
    last = json.loads(read(klamm.bootstrap, "grows.public.grows", 5, more=0)[4].value())
    _, tone, tags, price = last["schema"]["fields"][1]["fields"]
    assert tone["parameters"]["allowed"] == "sad,happy"
    # Avro takes an optional field as compatible.
    assert (tags["default"], tags["optional"], price["optional"]) == ([], True, True)


def test_a_polled_outer_join_has_nulls(klamm, connect, postgres):
    postgres.sql("""CREATE TABLE buyers (id int PRIMARY KEY, name text NOT NULL);
        CREATE TABLE sales (number serial PRIMARY KEY, buyer int); INSERT INTO sales DEFAULT VALUES""")
    query = {"table.whitelist": "", "incrementing.column.name": "number", "topic.prefix": "joined",
             "query": "SELECT number, name FROM sales LEFT JOIN buyers ON buyer = id"}
    connect.ask("PUT", "/connectors/joined/config", seed(postgres) | query)
    assert value(read(klamm.bootstrap, "joined", 1, more=0)[0]) == {"number": 1, "name": None}
    connect.ask("DELETE", "/connectors/joined")


class Shop:
    """Makes random statements for the tables `shop0` and so on, and knows their columns."""

    TABLES = 3

    def __init__(self, chance):
        self.chance, self.columns, self.count = chance, {}, 0

    def create(self):
        table = f"shop{len(self.columns)}"
        self.columns[table] = []
        return f"""CREATE TYPE {table}_kind AS ENUM ('a');
            CREATE TABLE {table} (id int PRIMARY KEY, n int, kind {table}_kind DEFAULT 'a', body text);
            ALTER TABLE {table} ALTER body SET STORAGE EXTERNAL;
            INSERT INTO {table} SELECT n, n, 'a', repeat(n::text, 4000) FROM generate_series(1, 5) n"""

    def write(self, table):
        self.count += 1
        key, label = self.chance.randrange(12), f"enum_last(NULL::{table}_kind)"
        return self.chance.choice([
            f"INSERT INTO {table} (id, n, kind) VALUES ({key}, {self.count}, {label}) ON CONFLICT DO NOTHING",
            f"UPDATE {table} SET n = {self.count}, kind = {label} WHERE id % 3 = {key % 3}",
            f"DELETE FROM {table} WHERE id = {key}",
        ])

    def migrate(self, table):
        self.count += 1
        column, kind = f"c{self.count}", f"{table}_kind"
        match self.chance.randrange(10):
            case 0 if len(self.columns) < self.TABLES:
                return self.create()
            case 1:
                self.columns[table].append(column)
                default = self.chance.choice(["int", "int NOT NULL DEFAULT 7", "text[] NOT NULL DEFAULT '{x}'"])
                return f"ALTER TABLE {table} ADD {column} {default}"
            case 2 if self.columns[table]:
                return f"ALTER TABLE {table} DROP {self.columns[table].pop(0)}"
            case 3:
                return f"ALTER TYPE {kind} ADD VALUE '{column}'"
            case 4:
                return f"""BEGIN; ALTER TYPE {kind} RENAME TO gone; CREATE TYPE {kind} AS ENUM ('a', '{column}');
                    UPDATE {table} SET kind = 'a'; ALTER TABLE {table} ALTER kind DROP DEFAULT;
                    ALTER TABLE {table} ALTER kind TYPE {kind} USING kind::text::{kind}; DROP TYPE gone; COMMIT"""
            case 5:
                return f"""ALTER TABLE {table} ALTER n DROP NOT NULL; UPDATE {table} SET n = NULL WHERE id < 4;
                    UPDATE {table} SET n = id WHERE n IS NULL; ALTER TABLE {table} ALTER n SET NOT NULL"""
            case 6:
                return f"""BEGIN; CREATE TABLE fresh (LIKE {table} INCLUDING ALL); INSERT INTO fresh SELECT * FROM {table} WHERE id <> 2;
                    UPDATE fresh SET n = -n; DROP TABLE {table}; ALTER TABLE fresh RENAME TO {table}; COMMIT"""
            case 7:
                return f"ALTER TABLE {table} REPLICA IDENTITY {self.chance.choice(['FULL', 'DEFAULT'])}"
            case 8:
                return f"""BEGIN; ALTER TABLE {table} RENAME TO aside; UPDATE aside SET n = {self.count}; ALTER TABLE aside RENAME TO {table};
                    COMMIT"""
            case _:
                return f"ALTER TABLE {table} ALTER n TYPE bigint USING n + 0"


def test_the_target_equals_the_source_after_random_migrations_pauses_kills_and_stalls(postgres):
    number = int(os.environ.get("KLAMM_SEED") or 1)
    print(f"KLAMM_SEED={number}")
    chance = random.Random(number)
    shop, (klamm, connect) = Shop(chance), beside_connect()
    try:
        topics = [f"shop.public.shop{n}" for n in range(Shop.TABLES)]
        admin = AdminClient({"bootstrap.servers": klamm.bootstrap, "log_level": 0})
        for created in admin.create_topics([NewTopic(topic, 1) for topic in topics]).values():
            created.result()
        postgres.sql(f"CREATE SCHEMA target; {shop.create()}")
        source = {"table.include.list": "public.shop.*", "skipped.operations": "none", "status.update.interval.ms": 200, **SCHEMAS}
        source["publication.autocreate.mode"] = chance.choice(["filtered", "all_tables"])
        connect.ask("PUT", "/connectors/source/config", change_capture(postgres, "shop", **source))
        connect.ask("PUT", "/connectors/sink/config", {
            "connector.class": "io.debezium.connector.jdbc.JdbcSinkConnector", "topics": ",".join(topics),
            "connection.url": f"jdbc:postgresql://127.0.0.1:{postgres.port}/monapp", "connection.username": postgres.role,
            "connection.password": postgres.password, "insert.mode": "upsert", "primary.key.mode": "record_key",
            "delete.enabled": True, "truncate.enabled": True, "schema.evolution": "basic",
            "collection.name.format": "target.${source.table}",
        })
        read(klamm.bootstrap, topics[0], 5, more=0)
        for _ in range(int(os.environ.get("KLAMM_MIGRATIONS") or 24)):
            table, fault = chance.choice(list(shop.columns)), chance.choice(["", "", "", "pause", "resume", "stall", "kill"])
            if fault in ("pause", "resume"):
                connect.ask("PUT", f"/connectors/{chance.choice(['source', 'sink'])}/{fault}")
            elif fault == "stall":
                klamm.process.send_signal(signal.SIGSTOP)
            elif fault == "kill":
                klamm.kill9()
            postgres.sql(";".join([shop.write(table), shop.write(table), shop.migrate(table), shop.write(table)]))
            if fault == "stall":
                klamm.process.send_signal(signal.SIGCONT)
            elif fault == "kill":
                klamm.start()
        for name in ("source", "sink"):
            connect.ask("PUT", f"/connectors/{name}/resume")
        # The target learns of a column with the next change.
        postgres.sql(";".join(f"INSERT INTO {table} (id, n) VALUES (99, 0)" for table in shop.columns))

        def difference():
            """Empty once the tables are equal, or a task has failed for good with the name of one."""
            for found in connect.ask("GET", "/connectors?expand=status").values():
                for trace in (task.get("trace", "") for task in found["status"]["tasks"] if task["state"] == "FAILED"):
                    if "tried again" not in trace:
                        print(trace)
                        return "" if any(table in trace for table in shop.columns) else trace
            for table, more in shop.columns.items():
                has = "SELECT column_name FROM information_schema.columns WHERE table_schema = 'target' AND table_name = "
                if lacking := {"id", *more} - {name for [name] in postgres.sql(f"{has}'{table}'")}:
                    return f"{table} lacks {lacking}"
                columns = ", ".join(["id", "n", "kind", "md5(body)", *more])
                ours, theirs = (postgres.sql(f"SELECT {columns} FROM {schema}.{table} ORDER BY id") for schema in ("target", "public"))
                if ours != theirs:
                    return f"{table} differs in {sorted({*map(tuple, ours)} ^ {*map(tuple, theirs)})}"
            return ""

        eventually(difference, "")
    finally:
        klamm.process.send_signal(signal.SIGCONT)
        klamm.remove()
