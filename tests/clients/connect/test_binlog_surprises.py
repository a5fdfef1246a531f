"""Capture from MariaDB or MySQL on an ordinary day: unknown tables, other objects, invalid text, interrupted snapshots.

KLAMM_MYSQL may also name MySQL 5.7.
"""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import contextlib
import json

import pytest
from binlog import settings_for
from mysql_server import run
from test_binlog import TABLE, db, positions, server, setting  # noqa: F401 (fixtures)
from test_connect import pair  # noqa: F401 (fixtures)
from worker import Refused, read

from client import eventually

UNLOGGED = "SET sql_log_bin = 0; {}; SET sql_log_bin = 1"

# A table that interrupts a snapshot.
UNREADABLE = "CREATE TABLE u (day date); SET sql_mode = 'ALLOW_INVALID_DATES'; INSERT INTO u VALUES ('2023-02-30')"


def ids(db, count, table="t"):
    return [(op, row and row["id"]) for op, row in db.changes(count, table)]


def keys(db, count, table="t"):
    messages = read(db.klamm.bootstrap, f"{db.name}.{db.name}.{table}", count, more=0.1)
    return [message.key() and json.loads(message.key())["payload"] for message in messages]


@contextlib.contextmanager
def restarted(server, option):
    """Runs the server with another option for a while."""
    def restart(options):
        server.sql("SHUTDOWN")
        server.process.wait()
        server.options = options
        server.start()

    before = server.options
    restart([*before, option])
    try:
        yield
    finally:
        restart(before)


def test_an_imported_table_gets_a_snapshot_whatever_the_log_shows_first(db):
    db.start()
    first = {
        "rows": "INSERT INTO rows_ VALUES (2, 'x'); DELETE FROM rows_ WHERE id = 2",
        "altered": "ALTER TABLE altered_ ADD b int",
        "swapped": """CREATE TABLE _swapped__gho LIKE swapped_; INSERT INTO _swapped__gho SELECT * FROM swapped_;
            RENAME TABLE swapped_ TO _swapped__del, _swapped__gho TO swapped_""",
    }
    for name, statements in first.items():
        db.sql(UNLOGGED.format(f"CREATE TABLE {name}_ (id int PRIMARY KEY, a text); INSERT INTO {name}_ VALUES (1, 'x')") + ";" + statements)
        assert ids(db, 4 if name == "rows" else 1, f"{name}_")[-1] == ("r", 1)
        db.warns(f"{name}_ was not created in the binary log")


def test_create_if_not_exists_neither_hides_an_imported_table_nor_repeats_a_new_one(db):
    db.start()
    db.stop()
    create = "CREATE TABLE IF NOT EXISTS {} (id int PRIMARY KEY)"
    db.sql(f"""{UNLOGGED.format(create.format('t') + '; INSERT INTO t VALUES (1)')}; SET timestamp = UNIX_TIMESTAMP() + 5; {create.format('t')};
        SET timestamp = DEFAULT; {create.format('u')}; INSERT INTO u VALUES (1); {create.format('u')}; INSERT INTO u VALUES (2)""")
    db.resume()
    assert ids(db, 1) == [("r", 1)]
    assert ids(db, 2, "u") == [("c", 1), ("c", 2)]


def test_a_table_from_a_template_has_its_changes_or_else_a_snapshot(db):
    db.sql("CREATE TABLE kept (id int PRIMARY KEY, a text); CREATE TABLE changed LIKE kept")
    db.start(**{"table.include.list": f"{db.name}.[tu]"})
    db.stop()
    for table, template in (("t", "kept"), ("u", "changed")):
        db.sql(f"""CREATE TABLE {table} LIKE {template}; INSERT INTO {table} VALUES (1, 'x'), (2, 'x'); DELETE FROM {table} WHERE id = 2;
            ALTER TABLE {table} ADD b int FIRST""")
    db.sql("ALTER TABLE changed CHANGE a c text")
    db.resume()
    assert db.changes(4) == [(op, {"id": key, "a": "x"}) for op, key in (("c", 1), ("c", 2), ("d", 2))]
    assert db.changes(1, "u") == [("r", {"b": None, "id": 1, "a": "x"})]
    db.warns(f"the columns of {db.name}.u were not known")


def test_changes_of_a_successor_with_unknown_columns_are_skipped_only_with_a_truncate_event(db):
    db.sql(f"{TABLE}; INSERT INTO t VALUES (1, 'x')")
    listed = {"table.include.list": f"{db.name}.t"}
    db.start(**listed)
    db.stop()
    db.sql(UNLOGGED.format("CREATE TABLE green LIKE t; INSERT INTO green VALUES (1, 'y'), (2, 'y')"))
    db.sql("RENAME TABLE t TO blue, green TO t; DELETE FROM t WHERE id = 1; ALTER TABLE t ADD b int FIRST")
    db.resume()
    db.fails(f"the columns of {db.name}.t are not known")
    db.start(**listed, **{"skipped.operations": "none"})
    # A snapshot that is started again repeats its truncate event.
    eventually(lambda: ids(db, 3)[-2:] == [("t", None), ("r", 2)], "the snapshot has replaced the rows")


@pytest.mark.parametrize("is_older", [True, False])
def test_twins_that_are_swapped_behind_the_reader_keep_their_own_columns(db, is_older):
    twin = "CREATE TABLE IF NOT EXISTS twin (id int PRIMARY KEY, b text)"
    db.sql(f"{TABLE}; {twin}" if is_older else TABLE)
    db.start(**{"table.include.list": f"{db.name}.t"})
    db.stop()
    db.sql(twin)
    # Only the snapshot after the swaps finds this row. It may leave out the rows that have changed meanwhile.
    db.sql(UNLOGGED.format("INSERT INTO t VALUES (0, 'x')"))
    for key in (1, 2):
        db.sql(f"RENAME TABLE t TO aside, twin TO t, aside TO twin; INSERT INTO t VALUES ({key}, 'x')")
    if is_older:
        db.sql("DROP TABLE twin")
    db.resume()
    assert db.changes(3)[:3] == [("c", {"id": 1, "b": "x"}), ("c", {"id": 2, "a": "x"}), ("r", {"id": 0, "a": "x"})]


def test_a_damaged_table_that_is_not_captured_stops_nothing(db):
    db.sql(f"{TABLE}; CREATE TABLE damaged (id int) ENGINE=MyISAM; FLUSH TABLES damaged")
    (db.server.dir / "data" / db.name / "damaged.MYI").unlink()
    db.start(**{"table.include.list": f"{db.name}.t"})
    db.sql("INSERT INTO t VALUES (1, 'x')")
    assert db.changes(1) == [("c", {"id": 1, "a": "x"})]
    db.sql("DROP TABLE IF EXISTS damaged")


def test_a_procedure_with_a_temporary_table_migrates_the_real_one(db):
    db.sql(f"""{TABLE}; INSERT INTO t VALUES (1, 'x');
        CREATE PROCEDURE migrate() BEGIN
            CREATE TEMPORARY TABLE chosen AS SELECT id FROM t; ALTER TABLE t ADD b int; UPDATE t JOIN chosen USING (id) SET b = 7;
            ALTER TABLE t CHANGE b c int;
        END""")
    db.start()
    db.stop()
    db.sql("CALL migrate(); INSERT INTO t VALUES (2, 'x', 8)")
    db.resume()
    assert db.changes(4)[1:4] == [("u", {"id": 1, "a": "x", "b": 7}), ("c", {"id": 2, "a": "x", "c": 8}), ("r", {"id": 1, "a": "x", "c": 7})]


@pytest.mark.parametrize("is_older", [True, False])
def test_a_temporary_table_that_hides_a_real_one_does_not_rename_its_columns(db, is_older):
    db.sql(TABLE)
    if not is_older:
        db.start()
    with contextlib.closing(db.server.connect(db.name)) as session:
        run(session, "SET binlog_format = STATEMENT; CREATE TEMPORARY TABLE t (id int, a text)")
        if is_older:
            db.start()
        run(session, "ALTER TABLE t CHANGE a b varchar(9)")
    db.sql("INSERT INTO t VALUES (1, 'x')")
    assert db.changes(1) == [("c", {"id": 1, "a": "x"})]


def test_other_databases_folders_and_views_stop_no_user_with_the_least_rights(db):
    (db.server.dir / "data/lost+found").mkdir(exist_ok=True)
    db.sql(f"""CREATE DATABASE {db.name}_other; CREATE USER {db.name} IDENTIFIED BY '{db.server.password}';
        GRANT SHOW DATABASES, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {db.name}; GRANT SELECT, LOCK TABLES ON {db.name}.* TO {db.name}""")
    db.start(**{"database.user": db.name, "database.include.list": "", "table.include.list": f"{db.name}[.].*"})
    db.sql(f"""{TABLE}; CREATE VIEW v AS SELECT * FROM t; RENAME TABLE v TO w; CREATE TABLE {db.name}_other.template LIKE t;
        CREATE TABLE IF NOT EXISTS w (id int); CREATE TABLE u LIKE t; RENAME TABLE t TO x, u TO t, x TO u""")
    db.sql("INSERT INTO t VALUES (1, 'x')")
    assert ids(db, 1)[0] == ("c", 1)
    status = db.ask("GET", "/status")["tasks"][0]
    assert status["state"] == "RUNNING" and f"{db.name}.w" not in status.get("trace", "")


def test_only_the_delete_that_empties_a_memory_table_is_a_truncation(db):
    db.sql(f"{TABLE} ENGINE = MEMORY; INSERT INTO t VALUES (1, 'x'); CREATE TABLE u (id int); INSERT INTO u VALUES (1)")
    db.start(**{"skipped.operations": "none"})
    # Older servers log this statement after a restart.
    db.sql(f"SET binlog_format = STATEMENT; DELETE FROM `{db.name}`.`t`")
    assert ids(db, 2) == [("r", 1), ("t", None)]
    db.sql("SET binlog_format = STATEMENT; DELETE FROM u")
    db.fails(f"may change {db.name}.u")


def test_invalid_text_is_replaced_and_counted_and_keys_stay_different(request, server):
    if not server.is_mariadb and not server.sql("SELECT VERSION()")[0][0].startswith("5."):
        pytest.skip("this server may reject surrogates")
    db = request.getfixturevalue("db")
    texts = [b"\xed\xa0\xbd", b"\xed\xa0\xbe", "\ufffd%ED\ufffd%A0\ufffd%BD".encode(), "\ue000".encode()]
    insert = "INSERT INTO t VALUES " + ", ".join(f"(0x{text.hex()}, CONCAT('a', 0x{texts[0].hex()}))" for text in texts)
    db.sql(f"CREATE TABLE t (id varchar(20) COLLATE utf8mb4_bin PRIMARY KEY, a text); {insert}")
    db.start(**{"incremental.snapshot.chunk.size": 1, "tombstones.on.delete": False})
    db.warns("invalid text got replacement characters. Values since the task started: 6")
    db.sql(f"DELETE FROM t; {insert}")
    db.changes(12)
    db.ask("POST", "/signal", {"type": "execute-snapshot", "data": {"data-collections": [f"{db.name}.t"]}})
    found = [key["id"] for key in keys(db, 16)]
    assert len(set(found)) == 4 and all(found.count(key) == 4 for key in found)
    assert [(row["id"], row["a"]) for _, row in db.changes(16)] == [(key, "a\ufffd\ufffd\ufffd") for key in found]


def test_null_in_a_unique_index_and_a_period_give_no_two_rows_one_key(db):
    db.sql("CREATE TABLE t (id int UNIQUE, a int); INSERT INTO t VALUES (NULL, 1)")
    db.start()
    db.sql("INSERT INTO t VALUES (NULL, 2); UPDATE t SET id = 7 WHERE a = 2")
    assert keys(db, 4) == [None, None, None, {"id": 7}]
    if db.server.is_mariadb:
        db.sql("""CREATE TABLE p (id int, since date, till date, PERIOD FOR valid (since, till), PRIMARY KEY (id, valid WITHOUT OVERLAPS));
            ALTER TABLE p ADD a int; INSERT INTO p VALUES (1, '2024-01-01', '2024-02-01', 0)""")
        assert keys(db, 1, "p") == [None]


def test_a_snapshot_outlasts_the_servers_time_limit_and_its_retry_repeats_no_finished_table(db):
    db.sql(f"{TABLE}; INSERT INTO t VALUES (1, 'x'), (2, 'x'); CREATE TABLE u LIKE t; INSERT INTO u VALUES (1, 'x')")
    limit = ("max_statement_time", 0.5) if db.server.is_mariadb else ("max_execution_time", 500)
    query = f"SELECT * FROM {db.name}.u WHERE SLEEP(0.7) = 0 AND NOT EXISTS (SELECT 1 FROM {db.name}.later)"
    overrides = {"snapshot.select.statement.overrides": f"{db.name}.u", f"snapshot.select.statement.overrides.{db.name}.u": query}
    db.ask("PUT", "/config", settings_for(db.server, db.name, **overrides, **{"table.include.list": f"{db.name}.[tu]"}))
    db.fails("later")
    db.sql("DELETE FROM t WHERE id = 1; CREATE TABLE later (id int)")
    with setting(db.server, *limit):
        db.ask("POST", "/tasks/0/restart")
        assert ids(db, 1, "u") == [("r", 1)]
    assert ids(db, 4) == [("r", 1), ("r", 2), ("d", 1)]
    assert db.values(1, "u")[0]["payload"]["source"]["pos"] == positions(db, 4)[0][1], "the retry's rows outrank no later change"


def test_an_interrupted_snapshot_whose_log_is_purged_fails_or_begins_with_truncate_events(db):
    db.sql(f"{TABLE}; INSERT INTO t VALUES (1, 'x'), (2, 'x'); {UNREADABLE}")
    db.ask("PUT", "/config", settings_for(db.server, db.name))
    db.fails("2023-02-30 does not exist")
    db.sql("DELETE FROM t WHERE id = 1; DELETE FROM u")
    db.purge_log()
    db.ask("POST", "/tasks/0/restart")
    db.fails("no longer has the binary log")
    db.start(**{"skipped.operations": "none"})
    assert ids(db, 4) == [("r", 1), ("r", 2), ("t", None), ("r", 2)]


def test_a_purged_log_is_a_gap_if_the_next_snapshot_lacks_a_table(db):
    db.sql(f"{TABLE}; INSERT INTO t VALUES (1, 'x'); {UNREADABLE}")
    db.ask("PUT", "/config", settings_for(db.server, db.name, **{"skipped.operations": "none"}))
    db.fails("2023-02-30 does not exist")
    db.sql("DROP TABLE t; DELETE FROM u")
    db.purge_log()
    db.ask("POST", "/tasks/0/restart")
    db.fails("no longer has the binary log")


def test_create_if_not_exists_does_not_hide_an_imported_table_that_was_rebuilt_later(db):
    db.start()
    db.stop()
    create = "CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY)"
    imported = UNLOGGED.format(create + "; INSERT INTO t VALUES (1)")
    logged = f"""SET timestamp = UNIX_TIMESTAMP() - 60; CREATE TABLE IF NOT EXISTS keyless (n int); INSERT INTO keyless VALUES (1);
        {create}; SET timestamp = DEFAULT"""
    # As after a rebuild, the tables' creation times are later than the statements. The one without a key stops nothing.
    # MariaDB logs the statement only if the table is absent.
    db.sql(f"{logged}; {imported}" if db.server.is_mariadb else f"{imported}; {logged}")
    db.resume()
    assert ids(db, 1) == [("r", 1)]
    db.warns(f"{db.name}.t may have had rows")


def test_a_dropped_table_that_is_imported_again_loses_its_old_rows(db):
    db.sql(f"{TABLE}; INSERT INTO t VALUES (1, 'x')")
    db.start(**{"skipped.operations": "none"})
    db.changes(1)
    db.sql(f"DROP TABLE t; {UNLOGGED.format(TABLE)}; INSERT INTO t VALUES (2, 'x')")
    assert ids(db, 4)[-2:] == [("t", None), ("r", 2)]


def test_labels_that_cannot_be_read_are_not_skipped_until_a_migration(db):
    if db.server.sql("SELECT VERSION()")[0][0].startswith("5."):
        pytest.skip("this server logs no labels")
    create = "CREATE TABLE t (id int PRIMARY KEY, a enum('x', 0x8540) CHARACTER SET sjis)"
    with setting(db.server, "binlog_row_metadata", "FULL"):
        db.start()
        db.sql(UNLOGGED.format(create) + "; INSERT INTO t VALUES (1, 'x')")
        assert ids(db, 1) == [("r", 1)]
        db.sql("INSERT INTO t VALUES (2, 'x')")
        db.fails("labels of ENUM or SET")


def test_rows_share_a_key_only_after_an_offset_of_an_earlier_release(db):
    db.sql("CREATE TABLE t (id int UNIQUE); CREATE TABLE z (day date PRIMARY KEY)")
    db.start()
    db.stop()
    db.resume()
    db.sql("INSERT INTO t VALUES (NULL)")
    assert keys(db, 1) == [None]
    db.stop()
    earlier = {name: value for name, value in db.offset().items() if name != "distinct_keys"}
    db.ask("PATCH", "/offsets", {"offsets": [{"partition": {"server": db.name}, "offset": earlier}]})
    for count in (2, 3):
        db.resume()
        db.sql("INSERT INTO t VALUES (NULL)")
        assert keys(db, count)[-1] == {"id": None}
        db.stop()
    db.resume()
    db.sql("SET sql_mode = ''; INSERT INTO z VALUES ('0000-00-00')")
    assert keys(db, 1, "z") == [{"day": 0}]
    db.warns(f"different rows of {db.name}.z may share a key until")


@pytest.mark.parametrize(("charset", "texts"), [("ascii", ["3f", "41", "80", "81"]), ("dec8", ["3f", "a4", "a6", "e9"]), ("sjis", ["3f", "82a0", "8540", "8541"])])
def test_an_invalid_key_in_another_character_set_is_the_same_in_snapshots_and_in_the_log(request, server, charset, texts):
    if not server.is_mariadb:
        pytest.skip("this server may reject such bytes")
    db = request.getfixturevalue("db")
    rows = ", ".join(f"(0x{text})" for text in texts)
    db.sql(f"CREATE TABLE t (id varchar(9) CHARACTER SET {charset} COLLATE {charset}_bin PRIMARY KEY); SET sql_mode = ''; INSERT INTO t VALUES {rows}")
    db.start(**{"incremental.snapshot.chunk.size": 1, "tombstones.on.delete": False})
    db.ask("POST", "/signal", {"type": "execute-snapshot", "data": {"data-collections": [f"{db.name}.t"]}})
    db.changes(8)
    db.sql("DELETE FROM t")
    found = [key["id"] for key in keys(db, 12)]
    assert len(set(found)) == 4 and found == found[:4] * 3
    db.warns("invalid text got replacement characters")


def test_text_in_other_character_sets_is_the_same_in_a_snapshot_and_in_the_log(db):
    texts = {"cp850": ("82ff", "é\xa0"), "swe7": ("7b", "ä"), "big5": ("c6a6a145", "あ•"), "greek": ("3fe1d2", "?α\ufffd")}
    insert = "INSERT INTO t VALUES (" + ", ".join(f"0x{stored}" for stored, _ in texts.values()) + ")"
    db.sql("CREATE TABLE t (" + ", ".join(f"{name} text CHARACTER SET {name}" for name in texts) + f"); {insert}")
    db.start()
    db.warns(f"Values since the task started: 1; the last was in the column greek of {db.name}.t")
    db.sql(insert)
    assert [row for _, row in db.changes(2)] == [{name: text for name, (_, text) in texts.items()}] * 2


def test_rows_whose_fields_cannot_hold_their_keys_have_different_keys(db):
    columns = {
        "date": ["'1970-01-01'", "'0000-00-00'", "'2024-00-00'"],
        "decimal(20,2)": ["9007199254740992", "9007199254740992.01", "9007199254740993"],
        "datetime(6)": ["'2024-01-01'", "'2024-01-01 0:0:0.000001'", "'2024-01-01 0:0:0.000002'"],
        "varchar(9) CHARACTER SET cp932": ["0x81e6", "0x879a", "0xfa5b"],
    }
    for at, (kind, values) in enumerate(columns.items()):
        db.sql(f"SET sql_mode = ''; CREATE TABLE t{at} (id {kind} PRIMARY KEY); INSERT INTO t{at} VALUES ({'), ('.join(values)})")
    db.start(**{"decimal.handling.mode": "double", "time.precision.mode": "connect", "tombstones.on.delete": False,
                "incremental.snapshot.chunk.size": 1})
    db.ask("POST", "/signal", {"type": "execute-snapshot", "data": {"data-collections": [f"{db.name}.*"]}})
    for at in range(len(columns)):
        db.changes(6, f"t{at}")
        db.sql(f"DELETE FROM t{at}")
        found = keys(db, 9, f"t{at}")
        assert found == found[:3] * 3 and len({key["id"] for key in found}) == 1
        assert len({key.get("__exact_key") for key in found}) == 3 and [list(key) for key in found].count(["id"]) == 3
    assert {"id": 0, "__exact_key": "id=2024-00-00"} in keys(db, 9, "t0")
    db.warns(f"some keys of {db.name}.t0 have the field __exact_key")


def test_values_that_a_migration_rewrites_get_a_snapshot(db):
    db.sql("""CREATE TABLE t (id int PRIMARY KEY, a decimal(5,2)); INSERT INTO t VALUES (1, 1.25); CREATE TABLE u (a int); INSERT INTO u VALUES (NULL);
        CREATE TABLE k (id int PRIMARY KEY); INSERT INTO k VALUES (1)""")
    db.start(**{"decimal.handling.mode": "string", "skipped.operations": "none"})
    db.sql("ALTER TABLE t MODIFY id bigint, MODIFY a decimal(9,2); INSERT INTO t VALUES (2, 2)")
    db.changes(2)
    db.sql("ALTER TABLE t MODIFY a decimal(9,1)")
    assert [(op, row["a"]) for op, row in db.changes(4)] == [("r", "1.25"), ("c", "2.00"), ("r", "1.3"), ("r", "2.0")]
    db.sql("""CREATE TABLE _t_gho LIKE t; ALTER TABLE _t_gho MODIFY a int; INSERT INTO _t_gho SELECT * FROM t;
        RENAME TABLE t TO _t_del, _t_gho TO t; ALTER TABLE k MODIFY id varchar(9); SET sql_mode = ''; ALTER TABLE u MODIFY a int NOT NULL""")
    assert [row["a"] for _, row in db.changes(6)[4:]] == [1, 2]
    assert ids(db, 3, "k") == [("r", 1), ("t", None), ("r", "1")]
    assert db.changes(3, "u") == [("r", {"a": None}), ("t", None), ("r", {"a": 0})]


def test_old_rows_get_the_values_of_added_columns_and_a_wider_key_gets_a_warning(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    db.start()
    db.sql("ALTER TABLE t ADD COLUMN a integer DEFAULT 3 NOT NULL")
    assert db.changes(2)[1] == ("r", {"id": 1, "a": 3})
    db.sql("ALTER TABLE t ALTER COLUMN a DROP DEFAULT; ALTER TABLE t ADD note text; INSERT INTO t VALUES (2, 5, 'x')")
    assert ids(db, 3)[2:] == [("c", 2)]
    db.sql("ALTER TABLE t DROP note; ALTER TABLE t ADD note text")
    assert db.changes(5)[4] == ("r", {"id": 2, "a": 5, "note": None})
    assert db.name not in db.ask("GET", "/status")["tasks"][0].get("trace", "")
    db.sql("ALTER TABLE t MODIFY id bigint")
    db.warns(f"the key (id) of {db.name}.t has another schema")


def test_without_schemas_a_default_needs_a_snapshot_and_unmatched_names_are_in_the_status(db):
    db.sql("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)")
    converter = "org.apache.kafka.connect.json.JsonConverter"
    db.start(**{"key.converter": converter, "key.converter.schemas.enable": False, "value.converter": converter, "value.converter.schemas.enable": False,
                "database.include.list": f"{db.name},absent", "column.include.list": f"{db.name}.t.(id|a),{db.name}.t.misspelt"})
    db.sql("ALTER TABLE t MODIFY id bigint, ADD a int DEFAULT 3")
    messages = read(db.klamm.bootstrap, f"{db.name}.{db.name}.t", 2, more=0)
    assert json.loads(messages[1].value())["after"] == {"id": 1, "a": 3}
    db.warns("database.include.list: absent matches no database")
    db.warns(f"column.include.list: {db.name}.t.misspelt matches no column")
    assert "another schema" not in json.dumps(db.ask("GET", "/status"))


def test_a_table_without_a_key_that_is_renamed_or_imported_has_each_row_once(db):
    db.sql("CREATE TABLE t (id int); INSERT INTO t VALUES (1), (2)")
    db.start(**{"max.batch.size": 1})
    db.stop()
    db.sql(f"""RENAME TABLE t TO u; DELETE FROM u WHERE id = 1; INSERT INTO u VALUES (3);
        {UNLOGGED.format("CREATE TABLE v (id int); INSERT INTO v VALUES (2)")}; INSERT INTO v VALUES (3)""")
    db.resume()
    for table in "uv":
        db.changes(2, table)
        db.sql(f"INSERT INTO {table} VALUES (4)")
        assert ids(db, 3, table) == [("r", 2), ("r", 3), ("c", 4)]
    db.sql(UNLOGGED.format("CREATE TABLE w (id int); INSERT INTO w VALUES (1)") + "; INSERT INTO w VALUES (2)")
    assert ids(db, 2, "w") == [("r", 1), ("r", 2)]
    db.sql("RENAME TABLE u TO t")
    db.fails(f"the topic of {db.name}.t lacks rows")


def test_a_merge_table_gets_a_warning_at_the_start_and_in_the_log(db):
    merge = "CREATE TABLE {} (id int) ENGINE = MERGE UNION = (t) INSERT_METHOD = LAST"
    db.sql(f"CREATE TABLE t (id int) ENGINE = MyISAM; {merge.format('early')}")
    db.start(**{"table.include.list": f"{db.name}.t"})
    db.sql(merge.format("late"))
    for name in ("early", "late"):
        db.warns(f"{db.name}.{name} is a MERGE table of {db.name}.t")


@pytest.mark.parametrize("skipped", ["none", "t"])
def test_an_interrupted_snapshot_repeats_no_row_without_a_key_in_silence(db, skipped):
    db.sql(f"{UNREADABLE}; DELETE FROM u; INSERT INTO u VALUES (0), (0), (0), ('2023-02-30'); CREATE TABLE v (id int); INSERT INTO v VALUES (1)")
    db.ask("PUT", "/config", settings_for(db.server, db.name, **{"skipped.operations": skipped, "max.batch.size": 1}))
    db.fails("2023-02-30 does not exist")
    db.sql(UNLOGGED.format("DELETE FROM u WHERE MONTH(day) = 2"))
    db.sql("DELETE FROM u; INSERT INTO u VALUES ('1970-01-02'); TRUNCATE v; INSERT INTO v VALUES (2)")
    db.ask("POST", "/tasks/0/restart")
    db.changes(1, "v")
    db.sql("INSERT INTO v VALUES (3); INSERT INTO u VALUES ('1970-01-03')")
    assert ids(db, 2, "v") == [("r", 2), ("c", 3)]
    if skipped == "none":
        assert db.changes(5, "u")[2:] == [("t", None), ("r", {"day": 1}), ("c", {"day": 2})]
        assert "keyless" not in db.offset()
    else:
        db.warns(f"may be twice in the topics of {db.name}.u.")


def test_stale_rows_and_inexact_keys_get_a_warning(db):
    db.sql(f"{TABLE}; CREATE TABLE u LIKE t; CREATE TABLE z (day date PRIMARY KEY)")
    db.start()
    db.sql("""TRUNCATE u; TRUNCATE t; ALTER TABLE u ADD b int; ALTER TABLE t DROP PRIMARY KEY, ADD PRIMARY KEY (id, a);
        SET sql_mode = ''; INSERT INTO z VALUES ('0000-00-00')""")
    db.changes(1, "z")
    db.stop()
    db.resume()
    db.warns(f"some keys of {db.name}.z have the field")
    db.warns(f"its rows stay in the topic; the last was {db.name}.t")
    db.warns(f"the key of {db.name}.t is no longer (id)")
    assert f"{db.name}.u" not in json.dumps(db.ask("GET", "/status"))


def test_a_table_that_returns_to_the_lists_loses_the_rows_that_were_deleted_meanwhile(db):
    db.sql(f"{TABLE}; INSERT INTO t VALUES (1, 'x'), (2, 'x'); CREATE TABLE u LIKE t")
    db.start(**{"skipped.operations": "none"})
    db.stop()
    db.start(**{"table.include.list": f"{db.name}.u"})
    db.sql("DELETE FROM t WHERE id = 1; INSERT INTO u VALUES (1, 'x')")
    db.resume()
    db.changes(1, "u")
    db.start(**{"skipped.operations": "none"})
    assert ids(db, 4) == [("r", 1), ("r", 2), ("t", None), ("r", 2)]


def test_an_old_server_is_rejected_at_creation_unless_the_connector_has_offsets(request, server):
    if not server.is_mariadb:
        pytest.skip("only MariaDB can report another version")
    db = request.getfixturevalue("db")
    db.sql(TABLE)
    db.start()
    db.ask("DELETE", "")
    with restarted(db.server, "--version=10.2.44-MariaDB"):
        with pytest.raises(Refused, match=r"400: .*10\.2\.44.*needs MySQL 5\.7 or MariaDB 10\.3"):
            db.connect.ask("PUT", "/connectors/new/config", settings_for(db.server, db.name))
        assert "new" not in db.connect.ask("GET", "/connectors")
        db.start()
        db.sql("INSERT INTO t VALUES (1, 'x')")
        assert ids(db, 1) == [("c", 1)]
