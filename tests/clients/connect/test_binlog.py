"""Change data capture from MariaDB, or from the MySQL that KLAMM_MYSQL names.

KLAMM_MYSQL_OPTIONS may have options for the server, such as --gtid-mode=OFF.
"""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import contextlib
import json
import os
import re
from pathlib import Path

import pytest
from binlog import TYPES, Capture, all_types, rows_of_all_types, settings_for
from mysql_server import MySql, run
from test_connect import pair  # noqa: F401 (fixtures)
from worker import read

from client import eventually

TABLE = "CREATE TABLE t (id int PRIMARY KEY, a varchar(9))"


@pytest.fixture(scope="module")
def server():
    server = MySql(*os.environ.get("KLAMM_MYSQL_OPTIONS", "").split())
    yield server
    server.remove()


@pytest.fixture
def db(pair, server):
    capture = Capture(pair, server)
    yield capture
    capture.ask("DELETE", "")


@contextlib.contextmanager
def setting(server, name, value):
    before = server.sql(f"SELECT @@global.{name}")[0][0]
    server.sql(f"SET GLOBAL {name} = {value}")
    try:
        yield
    finally:
        server.sql(f"SET GLOBAL {name} = {before}")


def rewind(db, offset):
    """Stores an offset as Debezium or a user does, without the definitions of tables."""
    bare = {name: offset[name] for name in ("file", "pos", "gtids") if name in offset}
    db.ask("PATCH", "/offsets", {"offsets": [{"partition": {"server": db.name}, "offset": bare}]})


def transactions(db):
    """What the server has logged. The size of its log would not do, since MariaDB adds checkpoints in the background."""
    return db.sql("SELECT @@global." + ("gtid_binlog_pos" if db.server.is_mariadb else "gtid_executed"))


def positions(db, count):
    return [(source["file"], source["pos"], source["row"]) for source in (value["payload"]["source"] for value in db.values(count))]


def without_spaces(row):
    name = f"c{list(TYPES).index('json')}"
    return {**row, "id": row["id"] % 10, name: row[name] and json.loads(row[name])}


@pytest.mark.parametrize("is_full", [False, True])
def test_every_type_is_the_same_in_the_snapshot_and_in_the_log(db, is_full):
    db.sql(f"{all_types('t')}; {rows_of_all_types('t', 0)}")
    db.start()
    with setting(db.server, "binlog_row_metadata", "FULL") if is_full else contextlib.nullcontext():
        # With names in the log, a table that was created without the log is read too. Its snapshot follows.
        hidden = "SET sql_log_bin = 0;" if is_full else ""
        db.sql(f"{rows_of_all_types('t', 10)}; {hidden} {all_types('u')}; SET sql_log_bin = 1; {rows_of_all_types('u', 0)}")
    copied, logged = db.values(8), db.values(8 if is_full else 4, "u")
    rows = [without_spaces(value["payload"]["after"]) for value in copied + logged]
    assert rows[:4] == rows[4:8] == rows[8:12] == rows[-4:]
    assert copied[0]["schema"]["fields"][1]["fields"] == logged[0]["schema"]["fields"][1]["fields"]
    by_type = dict(zip(TYPES, list(rows[0].values())[1:]))
    assert [by_type[kind] for kind in ("mediumint", "time(2)", "binary(4)", "bit(12)", "varchar(9) character set latin1")] == [
        -5, -1_010_000, "AQAAAA==", "AQo=", "€é"]


def test_year_0_early_dates_zero_dates_and_uuids_that_end_in_zeros_are_not_changed(db):
    uuid, kind = "123e4567-e89b-12d3-a456-426655440000", "uuid" if db.server.is_mariadb else "char(36)"
    address = "inet6" if db.server.is_mariadb else "text"
    insert = f"SET sql_mode = ''; INSERT INTO t VALUES (0, '0001-01-01', '2024-00-00', 0, '2024-01-01 00:00:00.1', '{uuid}', '1:2::', 1.2345678, 1)"
    db.sql(f"CREATE TABLE t (y year, d date, z date, n datetime NOT NULL, s timestamp(3) NULL, u {kind}, i {address}, f float, b bool); {insert}")
    logs = transactions(db)
    db.start()
    assert transactions(db) == logs, "a snapshot writes nothing"
    db.sql(insert)
    (_, copied), (_, logged) = db.changes(2)
    assert copied == logged
    assert copied | {"s": copied["s"][-5:]} == {"y": 0, "d": -719162, "z": None, "n": 0, "s": ".100Z", "u": uuid, "i": "1:2::", "f": 1.2345678, "b": 1}


def test_the_highest_unsigned_bigint_stops_the_task_or_is_minus_one_or_precise(db):
    insert = "INSERT INTO t VALUES (18446744073709551615)"
    db.sql(f"CREATE TABLE t (n bigint unsigned); {insert}")
    db.ask("PUT", "/config", settings_for(db.server, db.name))
    db.fails(f"table {db.name}.t, column n: its value is 2^63 or more")
    db.start(**{"bigint.unsigned.handling.mode": "long"})
    db.sql(insert)
    assert db.changes(2) == [("r", {"n": -1}), ("c", {"n": -1})]
    db.stop()
    db.start(**{"bigint.unsigned.handling.mode": "precise"})
    db.sql(insert)
    db.resume()
    assert db.changes(3)[2] == ("c", {"n": "AP//////////"})


def test_an_emoji_in_a_label_is_the_same_in_the_snapshot_and_in_the_log(db):
    insert = "INSERT INTO t VALUES ('a😀', '😁,why?')"
    db.sql(f"CREATE TABLE t (e enum('b', 'a😀'), s set('😁', 'why?')); {insert}")
    db.start()
    db.sql(insert)
    assert [row for _, row in db.changes(2)] == [{"e": "a😀", "s": "😁,why?"}] * 2
    assert "question mark" not in json.dumps(db.ask("GET", "/status"))
    # The offsets then have a question mark in place of an emoji, as those of version 0.4.0 do.
    db.sql("CREATE TABLE u (e enum('a?')); INSERT INTO u VALUES (1)")
    db.changes(1, "u")
    db.stop()
    db.sql("SET sql_log_bin = 0; DROP TABLE u; CREATE TABLE u (e enum('a😀')); SET sql_log_bin = 1; INSERT INTO u VALUES (1)")
    db.resume()
    assert db.changes(2, "u")[1] == ("c", {"e": "a😀"})


def test_snapshots_compute_in_the_servers_time_zone(db):
    recent = "seen > NOW() - INTERVAL 6 HOUR"
    with setting(db.server, "time_zone", "'-08:00'"):
        db.sql("""CREATE TABLE t (at timestamp PRIMARY KEY, day int AS (DAYOFMONTH(at)) VIRTUAL, seen datetime);
            INSERT INTO t (at, seen) VALUES ('2026-03-01 20:00:00', NOW()), ('2026-03-01 21:00:00', NOW()), ('2026-03-01 22:00:00', NULL);
            CREATE TABLE u SELECT at, seen FROM t""")
        db.start(**{"snapshot.select.statement.overrides": f"{db.name}.u", "incremental.snapshot.chunk.size": 1,
                    f"snapshot.select.statement.overrides.{db.name}.u": f"SELECT at FROM {db.name}.u WHERE {recent} ORDER BY at DESC;"})
        db.ask("POST", "/signal", {"type": "execute-snapshot", "data": {
            "data-collections": [f"{db.name}.t"], "additional-conditions": [{"data-collection": f"{db.name}.t", "filter": recent}]}})
        assert [(row["at"], row["day"]) for _, row in db.changes(5)] == [(f"2026-03-02T0{hour}:00:00Z", 1) for hour in (4, 5, 6, 4, 5)]
    assert [row["at"] for _, row in db.changes(2, "u")] == ["2026-03-02T05:00:00Z", "2026-03-02T04:00:00Z"]
    db.warns("leaves out seen")


def test_a_reader_behind_migrations_names_each_column_as_it_was_then(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, a int, b int, e enum('x', 'y'))")
    db.start()
    db.stop()
    db.sql("""INSERT INTO t VALUES (1, 1, 2, 'x'); ALTER TABLE t CHANGE a b int, CHANGE b a int, MODIFY e enum('y', 'x') FIRST;
        INSERT INTO t (id, a, b, e) VALUES (2, 1, 2, 'x'); ALTER TABLE t RENAME COLUMN a TO c, ADD d int DEFAULT 5 AFTER e, DROP b;
        UPDATE t SET id = 3 WHERE id = 2; DROP TABLE t""")
    db.resume()
    last = {"e": "x", "d": 5, "id": 2, "c": 1}
    assert db.changes(5) == [("c", {"id": 1, "a": 1, "b": 2, "e": "x"}), ("c", {"id": 2, "a": 1, "b": 2, "e": "x"}), ("d", last), ("c", last | {"id": 3})]
    statements = [json.loads(message.value())["payload"] for message in read(db.klamm.bootstrap, db.name, 4, more=0)]
    assert [statement["tableChanges"][0]["type"] for statement in statements] == ["CREATE", "ALTER", "ALTER", "DROP"]


@pytest.mark.parametrize("is_full", [False, True])
def test_a_foreign_offset_behind_a_migration_needs_names_in_the_log(db, is_full):
    db.sql(f"{TABLE}; CREATE TABLE u LIKE t")
    db.start()
    db.stop()
    rewind(db, db.offset())
    with setting(db.server, "binlog_row_metadata", "FULL") if is_full else contextlib.nullcontext():
        db.sql("INSERT INTO u VALUES (1, 'u'); INSERT INTO t VALUES (1, 'x'); ALTER TABLE t RENAME COLUMN a TO b")
    db.resume()
    assert db.changes(1, "u") == [("c", {"id": 1, "a": "u"})]
    if not is_full:
        db.fails("binlog_row_metadata = FULL")
        db.ask("POST", "/mend")
    renamed = [("r", {"id": 1, "b": "x"})]
    assert db.changes(1 + is_full) == ([("c", {"id": 1, "a": "x"}), *renamed] if is_full else renamed)


def test_a_table_that_gh_ost_swaps_goes_on_and_any_other_successor_is_copied(db):
    db.sql(TABLE)
    db.start(**{"table.include.list": f"{db.name}.t"})
    db.sql("""CREATE TABLE _t_gho LIKE t; ALTER TABLE _t_gho ADD b int FIRST; RENAME TABLE t TO _t_del, _t_gho TO t;
        INSERT INTO t VALUES (5, 1, 'x'); CREATE TABLE green (id int PRIMARY KEY); INSERT INTO green VALUES (9);
        RENAME TABLE t TO blue, green TO t""")
    assert db.changes(2) == [("c", {"b": 5, "id": 1, "a": "x"}), ("r", {"id": 9})]


def test_a_table_that_is_created_again_empties_its_topic(db):
    db.sql(f"{TABLE}; INSERT INTO t VALUES (1, 'x')")
    db.start(**{"skipped.operations": "none"})
    db.sql(f"DROP TABLE t; {TABLE}; INSERT INTO t VALUES (2, 'x'); DROP DATABASE {db.name}; CREATE DATABASE {db.name}")
    assert [op for op, _ in db.changes(3)] == ["r", "t", "c"]
    db.stop()
    db.sql(f"{TABLE}; INSERT INTO t VALUES (3, 'x')")
    db.resume()
    assert [op for op, _ in db.changes(5)] == ["r", "t", "c", "t", "c"]


@pytest.mark.parametrize("is_listed", [False, True])
def test_a_table_that_the_user_may_not_see_is_warned_of_and_copied_after_the_grant(db, is_listed):
    db.sql(f"""{TABLE}; CREATE TABLE u LIKE t; INSERT INTO u VALUES (1, 'x'); CREATE USER {db.name} IDENTIFIED BY '{db.server.password}';
        GRANT RELOAD, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {db.name}; GRANT SELECT ON t TO {db.name}""")
    db.start(**{"database.user": db.name, "table.include.list": f"{db.name}.t,{db.name}.u" if is_listed else ""})
    db.warns(f"{db.name}.u matches no table that can be captured" if is_listed else "may not see every table")
    db.stop()
    db.sql(f"GRANT SELECT ON {db.name}.* TO {db.name}")
    db.resume()
    assert db.changes(1, "u") == [("r", {"id": 1, "a": "x"})]


def test_a_table_that_is_added_behind_its_migration_is_copied_once(db):
    db.sql(TABLE)
    db.start(**{"table.include.list": f"{db.name}.t"})
    db.stop()
    db.sql("SET sql_log_bin = 0; CREATE TABLE u LIKE t; SET sql_log_bin = 1")
    db.sql("INSERT INTO u VALUES (1, 'x'), (2, 'x'); DELETE FROM u WHERE id = 2; ALTER TABLE u ADD b int FIRST")
    db.start(**{"table.include.list": f"{db.name}.t,{db.name}.u"})
    db.resume()
    assert db.changes(1, "u") == [("r", {"b": None, "id": 1, "a": "x"})]


@pytest.mark.parametrize("name, value", [("binlog_format", "STATEMENT"), ("binlog_row_image", "MINIMAL")])
def test_a_client_that_logs_no_whole_rows_ends_the_task_until_it_is_mended(db, name, value):
    db.sql(f"{TABLE}; CREATE TABLE other LIKE t")
    db.start(**{"table.include.list": f"{db.name}.t"})
    db.sql(f"SET {name} = {value}; INSERT INTO other VALUES (1, 'x')")
    db.sql(f"INSERT INTO t VALUES (1, 'x'); SET {name} = {value}; UPDATE t SET a = 'y'")
    db.fails(name)
    db.ask("POST", "/mend")
    assert db.changes(2) == [("c", {"id": 1, "a": "x"}), ("r", {"id": 1, "a": "y"})]


def test_xa_counts_at_its_commit_also_if_it_was_prepared_before_the_start(db):
    def prepare(name, number):
        session = db.server.connect(db.name)
        run(session, f"XA START '{name}'; INSERT INTO t VALUES ({number}, '{name}'); XA END '{name}'; XA PREPARE '{name}'")
        return session

    db.sql(TABLE)
    early = prepare("early", 1)
    db.sql("FLUSH BINARY LOGS")
    db.start(**{"snapshot.locking.mode": "none"})
    run(prepare("undone", 2), "XA ROLLBACK 'undone'")
    late = prepare("late", 3)
    db.sql("XA START 'one'; INSERT INTO t VALUES (4, 'one'); XA END 'one'; XA COMMIT 'one' ONE PHASE")
    run(late, "XA COMMIT 'late'")
    run(early, "XA COMMIT 'early'")
    assert [row["a"] for _, row in db.changes(3)] == ["one", "late", "early"]
    assert positions(db, 3) == sorted(set(positions(db, 3)))


def test_rows_that_were_rolled_back_to_a_savepoint_are_left_out(db):
    db.sql(f"{TABLE}; CREATE TABLE plain (id int) ENGINE = MyISAM")
    db.start()
    db.sql("""BEGIN; INSERT INTO plain VALUES (0); INSERT INTO t VALUES (1, 'x'); SAVEPOINT s; INSERT INTO t VALUES (2, 'x'); ROLLBACK TO s;
        INSERT INTO t VALUES (3, 'x'); COMMIT""")
    assert [row["id"] for _, row in db.changes(2)] == [1, 3]


def test_compressed_rows_partial_json_and_tagged_gtids_are_read(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, j json)")
    db.start()
    document = {"a": [1, 2, 3], "b c": "x" * 600, "d": 1}
    sql = f"""INSERT INTO t VALUES (1, '{json.dumps(document)}');
        UPDATE t SET j = JSON_SET(JSON_REMOVE(j, '$.a[0]', '$.d'), '$."b c"', 'y', '$.a[1]', 7)"""
    if db.server.is_mariadb:
        with setting(db.server, "log_bin_compress", "ON"):
            db.sql(sql)
    else:
        tag = "" if db.sql("SELECT VERSION()")[0][0].startswith("8.0") else ", gtid_next = 'AUTOMATIC:night'"
        db.sql(f"SET binlog_transaction_compression = ON, binlog_row_value_options = PARTIAL_JSON {tag}; {sql}")
    assert [json.loads(row["j"]) for _, row in db.changes(2)] == [document, {"a": [2, 7], "b c": "y"}]
    db.stop()
    db.sql("DELETE FROM t")
    db.resume()
    assert [op for op, _ in db.changes(4)] == ["c", "u", "d"]


def test_cascades_are_warned_of_unless_the_server_logs_them(db):
    db.sql("CREATE TABLE p (id int PRIMARY KEY); CREATE TABLE t (id int, FOREIGN KEY (id) REFERENCES p (id) ON DELETE CASCADE)")
    db.start(**{"skipped.operations": "none"})
    db.sql("TRUNCATE t; INSERT INTO p VALUES (1); INSERT INTO t VALUES (1); DELETE FROM p")
    if db.sql("SHOW VARIABLES LIKE 'innodb_native_foreign_keys'"):
        assert [op for op, _ in db.changes(3)] == ["t", "c", "d"]
    else:
        db.warns("CASCADE")
        assert [op for op, _ in db.changes(2)] == ["t", "c"]


def test_an_incremental_snapshot_copies_each_row_once_by_a_key_of_several_columns(db):
    rows = ", ".join(f"('{label}', {number}, {text})" for label in "ba" for number in (1, 2) for text in ("0x00ff", "0x27"))
    db.sql(f"""CREATE TABLE t (e enum('b', 'a'), n int, b varbinary(4), PRIMARY KEY (e, n, b)); INSERT INTO t VALUES {rows};
        CREATE TABLE signals (id varchar(9) PRIMARY KEY, type varchar(32), data text)""")
    logs = transactions(db)
    db.start(**{"snapshot.mode": "no_data", "signal.data.collection": f"{db.name}.signals", "incremental.snapshot.chunk.size": 3})
    assert transactions(db) == logs
    db.sql(f"""INSERT INTO signals VALUES ('1', 'execute-snapshot', '{{"data-collections": ["{db.name}.t"]}}')""")
    copied = [json.dumps(row) for _, row in db.changes(8)]
    assert len(copied) == len(set(copied)) == 8


def test_a_query_for_the_snapshot_has_to_bring_the_key(db):
    db.sql("CREATE TABLE t (id int UNIQUE, a varchar(9)); INSERT INTO t VALUES (1, 'x')")
    query = lambda columns: {"snapshot.select.statement.overrides": f"{db.name}.t",
                             f"snapshot.select.statement.overrides.{db.name}.t": f"SELECT {columns} FROM {db.name}.t"}
    db.ask("PUT", "/config", settings_for(db.server, db.name, **query("a")))
    db.fails("the query lacks the column id")
    db.start(**query("A, ID"))
    assert db.changes(1) == [("r", {"id": 1, "a": "x"})]


def test_a_large_transaction_comes_once_through_a_kill(db):
    count = 1500
    db.sql("CREATE TABLE t (id int PRIMARY KEY, a text)")
    db.start(**{"max.batch.size": 10, "column.exclude.list": ".*\\.a", "provide.transaction.metadata": True})
    db.sql("INSERT INTO t VALUES " + ", ".join(f"({n}, repeat('x', 3000))" for n in range(count)))
    read(db.klamm.bootstrap, f"{db.name}.{db.name}.t", 1, more=0)
    db.klamm.kill9()
    db.klamm.start()
    db.start(**{"column.exclude.list": ".*\\.a", "provide.transaction.metadata": True})
    values = [value["payload"] for value in db.values(count)]
    assert [(value["after"]["id"], value["transaction"]["total_order"]) for value in values] == [(n, n + 1) for n in range(count)]


def test_a_purged_log_ends_the_task_and_when_needed_copies_again(db):
    db.sql(TABLE)
    db.start()
    db.stop()
    db.sql("INSERT INTO t VALUES (1, 'x')")
    db.purge_log()
    db.resume()
    db.fails("no longer has the binary log")
    db.start(**{"snapshot.mode": "when_needed"})
    db.warns("deleted meanwhile stay in the topics")
    assert db.changes(1) == [("r", {"id": 1, "a": "x"})]


def test_hidden_columns_stay_hidden_in_the_copy_of_gh_ost_and_in_a_renamed_table(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY, a text, b text); INSERT INTO t VALUES (1, 'secret', 'secret')")
    db.start(**{"column.mask.with.1.chars": f"{db.name}.t.a", "column.exclude.list": f"{db.name}.t.b"})
    db.sql("""CREATE TABLE _t_gho LIKE t; INSERT INTO _t_gho SELECT * FROM t; RENAME TABLE t TO _t_del, _t_gho TO t;
        RENAME TABLE t TO backup""")
    assert db.changes(1, "_t_gho") == [("c", {"id": 1, "a": "*"})]
    assert db.changes(1, "backup") == [("r", {"id": 1, "a": "*"})]
    db.sql("INSERT INTO _t_del VALUES (2, 'secret', 'secret')")
    assert db.changes(1, "_t_del") == [("c", {"id": 2, "a": "*"})]
    db.sql("INSERT INTO backup (id) VALUES (2)")
    assert db.changes(2, "backup")[1] == ("c", {"id": 2, "a": "*"})


def test_rows_that_alter_ignore_deletes_or_analyze_updates_are_not_passed_over(db):
    if db.server.is_mariadb:
        db.sql(f"{TABLE}; INSERT INTO t VALUES (1, 'x'), (2, 'x')")
        db.start(**{"skipped.operations": "none"})
        db.sql("ALTER IGNORE TABLE t ADD UNIQUE (a)")
        assert [op for op, _ in db.changes(4)] == ["r", "r", "t", "r"]
        db.sql("SET binlog_format = STATEMENT; ANALYZE FORMAT = JSON UPDATE t SET a = 'y'")
        db.fails("binlog_format")
    else:
        db.sql(TABLE)
        db.start()
        db.sql("ANALYZE TABLE t; INSERT INTO t VALUES (1, 'x')")
        assert db.changes(1) == [("c", {"id": 1, "a": "x"})]


def test_a_log_that_was_reset_ends_the_task_though_it_gives_the_same_gtids_again(db):
    db.sql(f"{TABLE}; FLUSH BINARY LOGS")
    db.start()
    db.stop()
    is_old = db.server.is_mariadb or db.sql("SELECT VERSION()")[0][0].startswith("8.0")
    eventually(lambda: not db.sql("SELECT 1 FROM information_schema.PROCESSLIST WHERE COMMAND LIKE 'Binlog Dump%'"), "no reader is left")
    db.sql("RESET MASTER" if is_old else "RESET BINARY LOGS AND GTIDS")
    db.sql("INSERT INTO t VALUES (1, 'x')")
    db.resume()
    db.fails("was reset")
    db.ask("POST", "/mend")
    assert db.changes(1) == [("r", {"id": 1, "a": "x"})]


def test_the_example_of_the_manual_runs(db):
    page = (Path(__file__).parents[3] / "docs/use/connect-mysql.md").read_text()
    statements, lines = re.findall(r"```\w+\n(.*?)```", page, re.DOTALL)
    db.sql(statements)
    db.ask("PUT", "/config", dict(line.split("=") for line in lines.split()) | {"database.port": db.server.port})
    db.sql("INSERT INTO store.customers VALUES (2, 'Eva')")
    messages = read(db.klamm.bootstrap, "shop.store.customers", 2, more=0)
    assert [json.loads(message.value())["payload"]["after"]["name"] for message in messages] == ["Ada", "Eva"]
