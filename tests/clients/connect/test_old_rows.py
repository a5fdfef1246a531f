"""A table gets a snapshot whenever its old rows may read differently, and its copies are told of the rows that it loses."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import json

import pytest
from captured_tables import mariadb, only_mariadb, only_postgres, source  # noqa: F401
from test_connect import pair, postgres  # noqa: F401
from worker import Refused, read

from client import eventually


def await_notice(source, table, words):
    """The worker stores a notice of stale rows in its status topic."""

    def is_stored():
        messages = read(source.klamm.bootstrap, "connect-status", 1, more=0.3, partitions=5)
        return any(message.key().decode().startswith(f"status-stale-{source.topic(table)}:") and words in message.value().decode() for message in messages)

    eventually(is_stored, f"{table} has a notice with: {words}")


def test_an_added_default_reaches_the_old_rows_and_a_harmless_migration_copies_nothing(source):
    source.sql("CREATE TABLE t (id int PRIMARY KEY, a varchar(5), gone int); INSERT INTO t VALUES (1, 'a', 0)")
    source.start()
    source.events(1)
    widen = "ALTER a TYPE varchar(9)" if source.is_postgres else "MODIFY a varchar(9)"
    rebuild = "VACUUM FULL t" if source.is_postgres else "ALTER TABLE t FORCE"
    for id, migration in enumerate([rebuild, f"ALTER TABLE t {widen}, DROP gone, ADD b int", "ALTER TABLE t ALTER a SET DEFAULT 'x'"], 2):
        source.stop()
        source.sql(f"{migration}; INSERT INTO t (id) VALUES ({id})")
        source.resume()
        source.events(id)
    source.sql("ALTER TABLE t ADD c int NOT NULL DEFAULT 7")
    events = source.events(8)
    assert [operation for operation, _ in events] == [*"rcccrrrr"]
    assert events[4][1] == {"id": 1, "a": "a", "b": None, "c": 7}


@only_postgres
def test_converted_values_and_renamed_labels_reach_the_old_rows(source):
    source.sql("""CREATE TYPE state AS ENUM ('new'); CREATE DOMAIN states AS state[];
        CREATE TABLE t (id int PRIMARY KEY, v int, s states); INSERT INTO t VALUES (1, 5, '{new}')""")
    source.start()
    source.events(1)
    source.sql("ALTER TABLE t ALTER v TYPE int USING v * 100")
    assert source.events(2)[1] == ("r", {"id": 1, "v": 500, "s": ["new"]})
    source.sql("ALTER TYPE state RENAME VALUE 'new' TO 'open'")
    assert source.events(3)[2] == ("r", {"id": 1, "v": 500, "s": ["open"]})
    source.stop()
    source.sql("ALTER TYPE state ADD VALUE 'payed'; UPDATE t SET s = '{payed}'; ALTER TYPE state RENAME VALUE 'payed' TO 'paid'")
    source.resume()
    assert [(operation, row["s"]) for operation, row in source.events(5)[3:]] == [("u", ["payed"]), ("r", ["paid"])]


@only_postgres
@pytest.mark.parametrize("key", ["id", "shop, id"])
def test_a_key_that_is_only_widened_needs_no_truncate_event(source, key):
    source.sql(f"CREATE TABLE t (id smallint, shop text, PRIMARY KEY ({key})); INSERT INTO t VALUES (1, 'a')")
    source.start({"skipped.operations": "none"})
    source.events(1)
    source.sql("ALTER TABLE t ALTER id TYPE int")
    source.events(2)
    source.sql("ALTER TABLE t ALTER id TYPE bigint USING id + 1000")
    assert [(operation, row and row["id"]) for operation, row in source.events(4)] == [("r", 1), ("r", 1), ("t", None), ("r", 1001)]


@only_mariadb
@pytest.mark.parametrize(("has_trigger", "expected"), [(True, "rrc"), (False, "rrtr")])
def test_a_swap_keeps_the_rows_only_behind_the_triggers_of_a_migration(source, has_trigger, expected):
    source.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2)")
    source.start({"skipped.operations": "none", "table.include.list": "@.t"})
    source.events(2)
    source.sql("CREATE TABLE _t_new LIKE t")
    if has_trigger:
        source.sql("""CREATE TRIGGER `pt_osc_@_t_del` AFTER DELETE ON `@`.`t` FOR EACH ROW
            DELETE IGNORE FROM `@`.`_t_new` WHERE `@`.`_t_new`.`id` <=> OLD.`id`; INSERT INTO _t_new VALUES (2)""")
    source.sql("INSERT INTO _t_new VALUES (1); RENAME TABLE t TO _t_old, _t_new TO t" + "; INSERT INTO t VALUES (3)" * has_trigger)
    assert "".join(operation for operation, _ in source.events(len(expected))) == expected


@pytest.mark.parametrize("migration", ["RENAME COLUMN id TO number", "DROP {key}, ADD PRIMARY KEY (id, v)"])
def test_the_copies_are_told_of_another_key(source, migration):
    source.sql("CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL); INSERT INTO t VALUES (1, 5)")
    source.start()
    source.events(1)
    source.sql("ALTER TABLE t " + migration.format(key="CONSTRAINT t_pkey" if source.is_postgres else "PRIMARY KEY"))
    await_notice(source, "t", "its table")


@only_postgres
def test_the_copies_are_told_of_a_deletion_that_lacks_its_key(source):
    source.sql("""CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL UNIQUE); ALTER TABLE t REPLICA IDENTITY USING INDEX t_v_key;
        INSERT INTO t VALUES (1, 5)""")
    source.start()
    source.events(1)
    source.sql("DELETE FROM t")
    await_notice(source, "t", "has lacked its key")


@pytest.mark.parametrize("truncates", [False, True])
def test_a_table_without_a_key_is_copied_again_only_behind_a_truncate_event(source, truncates):
    source.sql("CREATE TABLE t (v decimal(5, 1)); INSERT INTO t VALUES (1.4)")
    source.start({"decimal.handling.mode": "string"} | ({"skipped.operations": "none"} if truncates else {}))
    source.events(1)
    source.sql("ALTER TABLE t " + ("ALTER v TYPE" if source.is_postgres else "MODIFY v") + " decimal(5, 0)")
    if truncates:
        assert source.events(3) == [("r", {"v": "1.4"}), ("t", None), ("r", {"v": "1"})]
    else:
        await_notice(source, "t", "gets no snapshot")
        source.warns("no key")


def test_the_copies_are_told_of_a_truncation_a_swap_and_a_lost_partition(source):
    partitions = "; CREATE TABLE {0}_1 PARTITION OF {0} FOR VALUES FROM (0) TO (5); CREATE TABLE {0}_2 PARTITION OF {0} DEFAULT"
    if not source.is_postgres:
        partitions = " (PARTITION {0}_1 VALUES LESS THAN (5), PARTITION {0}_2 VALUES LESS THAN MAXVALUE)"
    tables = ["emptied", "swapped", "dropped", "pruned"]
    for table in tables:
        parts = f" PARTITION BY RANGE (id){partitions.format(table)}" if table in tables[2:] else ""
        source.sql(f"CREATE TABLE {table} (id int PRIMARY KEY){parts}; INSERT INTO {table} VALUES (1), (7)")
    source.start({"publish.via.partition.root": True} if source.is_postgres else {})
    for table in tables:
        source.events(2, table)
    source.sql("TRUNCATE emptied; CREATE TABLE other (id int PRIMARY KEY); ALTER TABLE swapped RENAME TO retired; ALTER TABLE other RENAME TO swapped")
    if source.is_postgres:
        source.sql("DROP TABLE dropped_1; TRUNCATE pruned_1")
    else:
        source.sql("ALTER TABLE dropped DROP PARTITION dropped_1; ALTER TABLE pruned TRUNCATE PARTITION pruned_1")
    for table, words in zip(tables, ["emptied or replaced"] * 2 + ["partitions of its table"] * 2, strict=True):
        await_notice(source, table, words)


@only_postgres
def test_the_topic_of_a_dropped_partition_gets_a_notice(source):
    source.sql("CREATE TABLE t (id int PRIMARY KEY) PARTITION BY LIST (id); CREATE TABLE one PARTITION OF t DEFAULT; INSERT INTO t VALUES (1)")
    source.start()
    source.events(1, "one")
    source.stop()
    source.sql("DROP TABLE one")
    source.resume()
    await_notice(source, "one", "partitions of its table")


@only_postgres
def test_an_unchanged_large_value_is_read_again_and_a_deleted_rows_record_is_marked(source):
    source.sql("""CREATE TABLE t (id int PRIMARY KEY, n int, body text); ALTER TABLE t ALTER body SET STORAGE EXTERNAL;
        INSERT INTO t SELECT id, 0, repeat('x', 9000) FROM generate_series(1, 2) id""")
    source.start()
    source.events(2)
    source.sql("BEGIN; UPDATE t SET n = 1; UPDATE t SET id = 3 WHERE id = 1; DELETE FROM t WHERE id = 2; COMMIT")
    messages = read(source.klamm.bootstrap, source.topic("t"), 7, more=0)[2:]
    rows = [(json.loads(message.value())["after"], "__klamm.superseded" in dict(message.headers() or [])) for message in messages]
    assert [(row["id"], len(row["body"]) == 9000, is_marked) for row, is_marked in rows if row] == [(1, True, False), (2, False, True), (3, True, False)]
    assert "trace" not in source.ask("GET", "/status")["tasks"][0]


@only_postgres
def test_an_unknown_type_arrives_as_text_and_a_value_that_no_schema_holds_stops_the_task(source):
    source.sql("CREATE TABLE t (id int PRIMARY KEY, odd pg_lsn, grid text[]); INSERT INTO t VALUES (1, '0/1')")
    source.start()
    assert source.events(1) == [("r", {"id": 1, "odd": "0/1", "grid": None})]
    source.sql("UPDATE t SET grid = '{{1},{2}}'")
    source.fails("no place for further dimensions")


def test_names_that_match_nothing_are_reported(source):
    source.sql("CREATE TABLE t (id int PRIMARY KEY, a int); INSERT INTO t VALUES (1, 1)")
    source.start({"message.key.columns": "@.t:a,di"})
    source.fails("message.key.columns: @.t.di matches no column")
    lists = {"table.exclude.list": "(@.v)?", "snapshot.include.collection.list": "@.t,@.w", "column.include.list": "@.t.id,@.t.x", "message.key.columns": "@.y:id"}
    source.start(lists)
    for setting, entry in zip(lists, ["(@.v)?", "@.w", "@.t.x", "@.y.id"], strict=True):
        source.warns(f"{setting}: {entry} matches no")
    with pytest.raises(Refused, match=f"400.*{source.name}.z matches no captured table"):
        source.signal("t", "z")


@only_mariadb
@pytest.mark.parametrize("period", ["", ", s timestamp(6) AS ROW START, e timestamp(6) AS ROW END, PERIOD FOR SYSTEM_TIME (s, e)"])
def test_a_table_with_system_versioning_has_the_changes_of_its_current_rows(source, period):
    if not source.server.is_mariadb:
        pytest.skip("system versioning needs MariaDB")
    source.sql(f"CREATE TABLE t (id int PRIMARY KEY, n int{period}) WITH SYSTEM VERSIONING; INSERT INTO t (id, n) VALUES (1, 0); UPDATE t SET n = 1")
    source.start()
    source.events(1)
    source.sql("""UPDATE t SET n = 2; DELETE FROM t; DELETE HISTORY FROM t; SET system_versioning_alter_history = KEEP;
        ALTER TABLE t ADD m int; INSERT INTO t (id, n, m) VALUES (2, 3, 4)""")
    events = source.events(4)
    assert [(operation, row and row["n"]) for operation, row in events] == [("r", 1), ("u", 2), ("d", None), ("c", 3)]
    assert events[3][1]["m"] == 4
