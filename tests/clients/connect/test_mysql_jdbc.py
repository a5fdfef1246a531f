"""Polling misses no row of MySQL or MariaDB, and the JDBC sinks store the given values there or refuse them."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import base64
import contextlib
import json
import re
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from mysql_server import MySql, run
from test_connect import JDBC, PLAIN, connect, eventually, klamm, pair, produce  # noqa: F401 (fixtures)
from test_sinks import PRICE, TYPED, certificates, copier, event, typed  # noqa: F401 (fixtures)
from unanswered import wait_for_offset
from worker import Refused, read, value

import broker as brokers

SINK = "io.confluent.connect.jdbc.JdbcSinkConnector"
KEYED = {"insert.mode": "upsert", "pk.mode": "record_key", "pk.fields": "id", "delete.enabled": True}
CHANGED = "at timestamp NOT NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP"


@pytest.fixture(scope="module")
def mysql(certificates):
    """Its modes cut values silently and change the meaning of quotes, and its clock is not in UTC."""
    server = MySql("--sql-mode=ANSI_QUOTES,NO_BACKSLASH_ESCAPES", "--default-time-zone=-05:00", "--max-allowed-packet=1536K",
                   "--require-secure-transport=OFF", tls=certificates)
    yield server
    server.remove()


@pytest.fixture
def start(connect, mysql):
    """Starts a connector for the server, which ends with the test."""
    names = set()

    def start(name, settings):
        names.add(name)
        login = {"connection.url": mysql.url(), "connection.user": mysql.role, "connection.password": mysql.password}
        connect.ask("PUT", f"/connectors/{name}/config", login | settings)

    yield start
    for name in names:
        with contextlib.suppress(Refused):
            connect.ask("DELETE", f"/connectors/{name}")


@pytest.fixture
def poll(start):
    """Polls a table into the topic `my-TABLE`."""
    return lambda table, settings=None, name=None: start(name or f"my-{table}", {
        "connector.class": JDBC, "topic.prefix": "my-", "table.whitelist": table, "mode": "incrementing", "poll.interval.ms": 20,
        **(settings or {})})


@pytest.fixture
def write(start, klamm, connect):
    """Writes records through a topic into the table of the same name, and leaves out those that are refused."""

    def write(name, records, settings=None, until=None):
        produce(klamm.bootstrap, name, records)
        start(name, {"connector.class": SINK, "topics": name, "errors.tolerance": "all", "errors.log.enable": True, **PLAIN, **(settings or {})})
        if until:
            return connect.wait_for(name, "FAILED", trace=until)
        return wait_for_offset(connect, name, len(records))

    return write


def polled(klamm, table, count):
    return [value(message) for message in read(klamm.bootstrap, f"my-{table}", count, more=0)]


def unkeyed(*rows):
    return [(None, row) for row in rows]


def let_the_poller_look(mysql):
    """Waits for the server's next second, and then for some polls."""
    now = mysql.sql("SELECT NOW()")
    eventually(lambda: mysql.sql("SELECT NOW()") != now, True)
    selects = lambda: int(mysql.sql("SHOW GLOBAL STATUS LIKE 'Com_select'")[0][1])
    before = selects()
    eventually(lambda: selects() > before + 20, True)


def test_polled_columns_have_the_originals_types_and_all_their_digits(klamm, mysql, poll):
    columns = [
        ("tinyint", "-128", "int8", -128), ("tinyint unsigned", "255", "int16", 255), ("boolean", "2", "int8", 2),
        ("smallint unsigned", "65535", "int32", 65535), ("mediumint", "-5", "int32", -5),
        ("int(5) unsigned zerofill", "42", "int64", 42), ("bigint unsigned", 2**63 - 1, "int64", 2**63 - 1),
        ("bit(1)", "1", "int8", 1), ("bit(20)", "70000", "int64", 70000),
        ("float", "1234567", "float", 1234567.0), ("float", "0.1", "float", 0.1), ("double", "0.1e0 + 0.2e0", "double", 0.1 + 0.2),
        ("decimal(10,2)", "19.99", "Decimal", PRICE[2]), ("date", "'1000-01-01'", "Date", -354_285), ("year", "1971", "Date", 365),
        ("time(6)", "'00:00:01.5'", "Time", 1500), ("datetime(6)", "'1969-12-31 23:59:59.5'", "Timestamp", -500),
        ("timestamp NULL", "FROM_UNIXTIME(1)", "Timestamp", 1000), ("text", "'😀\\'", "string", "😀\\"),
        ("char(3) CHARACTER SET latin1", "'€'", "string", "€"), ("varchar(3) COLLATE utf8mb4_bin", "''", "string", ""),
        ("json", "'[1]'", "string", "[1]"), ("enum('a','b')", "'b'", "string", "b"), ("set('a','b')", "'a,b'", "string", "a,b"),
        ("binary(2)", "X'FF'", "bytes", "/wA="), ("blob", "X'FB00'", "bytes", "+wA="), ("int", "NULL", "int32", None),
        ("point", "POINT(1, 2)", "bytes", base64.b64encode(struct.pack("<IBIdd", 0, 1, 1, 1, 2)).decode()),
    ]
    mysql.sql(f"""CREATE TABLE kinds (id serial, {", ".join(f"`c``{at}` {column[0]}" for at, column in enumerate(columns))}, {CHANGED});
        INSERT INTO kinds VALUES (1, {", ".join(str(column[1]) for column in columns)}, NOW() - INTERVAL 1 MINUTE)""")
    poll("kinds", {"mode": "timestamp+incrementing", "timestamp.column.name": "AT"})
    record = json.loads(read(klamm.bootstrap, "my-kinds", 1, more=0)[0].value())
    fields = record["schema"]["fields"][1:-1]
    found = [(field.get("name", field["type"]).split(".")[-1], record["payload"][field["field"]]) for field in fields]
    assert found == [column[2:] for column in columns]
    assert fields[12]["parameters"] == {"scale": "2", "connect.decimal.precision": "10"}


@pytest.mark.parametrize("name, kind, given, advice", [
    ("huge", "bigint unsigned", 2**64 - 1, "casts it"), ("long_time", "time", "'-01:00:00'", "casts it"),
    ("all_bits", "bit(64)", 2**64 - 1, "casts it"), ("zeros", "datetime", "'0000-00-00'", "zeroDateTimeBehavior")])
def test_a_polled_value_that_fits_no_schema_stops_the_task_with_advice(connect, mysql, poll, name, kind, given, advice):
    mysql.sql(f"CREATE TABLE {name} (id serial, odd {kind}); INSERT INTO {name} VALUES (1, {given})")
    poll(name)
    assert "column odd" in connect.wait_for(f"my-{name}", "FAILED", trace=advice)["trace"]


def test_zero_dates_are_null_on_request_also_in_a_column_that_is_not_null(klamm, mysql, poll):
    mysql.sql("CREATE TABLE nulled (id serial, day date NOT NULL); INSERT INTO nulled VALUES (1, '0000-00-00')")
    poll("nulled", {"connection.url": mysql.url("zeroDateTimeBehavior=convertToNull")})
    assert polled(klamm, "nulled", 1) == [{"id": 1, "day": None}]


@pytest.mark.parametrize("mode", ["incrementing", "timestamp+incrementing"])
def test_polling_misses_no_row_that_commits_after_a_later_one(klamm, mysql, poll, mode):
    name = f"late_{mode[0]}"
    mysql.sql(f"CREATE TABLE {name} (id serial, {CHANGED}); CREATE TABLE {name}_other (n int)")
    with contextlib.closing(mysql.connect()) as slow, contextlib.closing(mysql.connect()) as unrelated:
        run(unrelated, f"BEGIN; INSERT INTO {name}_other VALUES (1)")
        run(slow, f"BEGIN; INSERT INTO {name} () VALUES ()")
        mysql.sql(f"INSERT INTO {name} () VALUES ()")
        poll(name, {"mode": mode, "timestamp.column.name": "at"})
        let_the_poller_look(mysql)
        run(slow, "COMMIT")
        assert [row["id"] for row in polled(klamm, name, 2)] == [1, 2]


def test_polling_misses_no_row_that_its_open_transaction_changes_again(klamm, mysql, poll):
    mysql.sql("CREATE TABLE again (id serial, n int, created timestamp NOT NULL DEFAULT CURRENT_TIMESTAMP)")
    with contextlib.closing(mysql.connect()) as slow:
        run(slow, "BEGIN; INSERT INTO again (n) VALUES (0)")
        mysql.sql("INSERT INTO again (n) VALUES (2)")
        poll("again", {"mode": "timestamp+incrementing", "timestamp.column.name": "created"})
        let_the_poller_look(mysql)
        run(slow, "UPDATE again SET n = 1 WHERE id = 1")
        let_the_poller_look(mysql)
        run(slow, "COMMIT")
    assert [row["n"] for row in polled(klamm, "again", 2)] == [1, 2]


def test_text_cannot_be_the_incrementing_column(connect, mysql, poll):
    mysql.sql("CREATE TABLE texts (id varchar(9) PRIMARY KEY); INSERT INTO texts VALUES ('5'), ('10'), ('90')")
    poll("texts", {"incrementing.column.name": "id"})
    connect.wait_for("my-texts", "FAILED", trace="is no number")


@pytest.mark.parametrize("name, held, shown", [("locked", "locked", "UPDATE"), ("triggered", "triggered_stock", "SELECT n INTO")])
def test_polling_misses_no_update_that_took_its_time_and_then_waited_for_a_lock(klamm, mysql, poll, name, held, shown):
    mysql.sql(f"""CREATE TABLE {name} (id serial, n int, {CHANGED}); INSERT INTO {name} VALUES (1, 0, '2020-01-01');
        CREATE TABLE {name}_stock (id serial, n int); INSERT INTO {name}_stock VALUES (1, 0);
        CREATE TRIGGER {name}_check BEFORE UPDATE ON {name} FOR EACH ROW SELECT n INTO @n FROM {name}_stock WHERE id = 1 FOR UPDATE""")
    poll(name, {"mode": "timestamp+incrementing", "timestamp.column.name": "at"})
    polled(klamm, name, 1)
    with ThreadPoolExecutor() as threads, contextlib.closing(mysql.connect()) as holder:
        run(holder, f"BEGIN; SELECT * FROM {held} WHERE id = 1 FOR UPDATE")
        update = threads.submit(mysql.sql, f"UPDATE {name} SET n = 1 WHERE id = 1")
        eventually(lambda: mysql.sql(f"SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE INFO LIKE '{shown}%'"), [["1"]])
        mysql.sql(f"INSERT INTO {name} (n) VALUES (2)")
        let_the_poller_look(mysql)
        run(holder, "COMMIT")
        update.result()
    assert [row["n"] for row in polled(klamm, name, 3)] == [0, 1, 2]


def test_polling_misses_no_row_of_a_function_that_waits_before_it_writes(klamm, mysql, poll):
    mysql.sql(f"""CREATE TABLE called (id serial, n int, {CHANGED}); INSERT INTO called VALUES (1, 0, '2020-01-01')""")
    poll("called", {"mode": "timestamp+incrementing", "timestamp.column.name": "at"})
    polled(klamm, "called", 1)
    with ThreadPoolExecutor() as threads, contextlib.closing(mysql.connect()) as holder:
        run(holder, "SET GLOBAL log_bin_trust_function_creators = 1; DO GET_LOCK('called', 0)")
        run(holder, "CREATE FUNCTION place() RETURNS int BEGIN DO GET_LOCK('called', 60); INSERT INTO called (n) VALUES (1); RETURN 1; END")
        call = threads.submit(mysql.sql, "SELECT place()")
        eventually(lambda: mysql.sql("SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE STATE = 'User lock'"), [["1"]])
        let_the_poller_look(mysql)
        mysql.sql("INSERT INTO called (n) VALUES (2)")
        let_the_poller_look(mysql)
        run(holder, "DO RELEASE_LOCK('called')")
        call.result()
    assert [row["n"] for row in polled(klamm, "called", 3)] == [0, 1, 2]


def test_polling_by_time_misses_no_row_of_the_same_second_in_the_servers_time_zone(klamm, mysql, poll):
    mysql.sql("CREATE TABLE seconds (n int, at datetime NOT NULL DEFAULT CURRENT_TIMESTAMP)")
    poll("seconds", {"mode": "timestamp", "timestamp.column.name": "at"})
    let_the_poller_look(mysql)
    mysql.sql("; ".join(f"INSERT INTO seconds (n) VALUES ({n}); DO SLEEP(0.05)" for n in range(10)))
    assert sorted(row["n"] for row in polled(klamm, "seconds", 10)) == list(range(10))


@pytest.mark.parametrize(("name", "settings", "hours"), [("in_utc", {"db.timezone": "UTC"}, 0), ("in_tokyo", {"db.timezone": "Asia/Tokyo"}, 9)])
def test_polling_follows_the_clock_of_a_datetime_and_the_first_listed_column(klamm, mysql, poll, name, settings, hours):
    now = f"UTC_TIMESTAMP() + INTERVAL {hours} HOUR"
    mysql.sql(f"""CREATE TABLE {name} (id serial, created datetime NOT NULL, updated datetime);
        INSERT INTO {name} (created) VALUES ('1970-01-02'), ('1970-01-03')""")
    poll(name, {"mode": "timestamp+incrementing", "timestamp.column.name": "updated,created"} | settings)
    assert polled(klamm, name, 2)[0]["created"] == (24 - hours) * 3_600_000
    for count, changed in (3, 1), (4, 2):
        mysql.sql(f"UPDATE {name} SET updated = {now} WHERE id = {changed}")
        assert [row["id"] for row in polled(klamm, name, count)] == [1, 2, 1, 2][:count]


def test_a_user_who_cannot_see_running_statements_is_warned(klamm, connect, mysql, poll):
    mysql.sql("""CREATE TABLE seen (id serial); INSERT INTO seen VALUES (1);
        CREATE USER reader IDENTIFIED BY 'p'; GRANT SELECT ON seen TO reader""")
    poll("seen", {"connection.user": "reader", "connection.password": "p"})
    assert polled(klamm, "seen", 1) == [{"id": 1}]
    eventually(lambda: "GRANT PROCESS" in json.dumps(connect.ask("GET", "/connectors/my-seen/status")), True)


def test_a_database_is_a_catalog_and_offsets_name_it(klamm, connect, mysql, poll):
    mysql.sql("""CREATE DATABASE `other.one`; CREATE TABLE twin (id serial); INSERT INTO twin VALUES (1);
        CREATE TABLE `other.one`.twin (id serial); INSERT INTO `other.one`.twin VALUES (2)""")
    poll("twin")
    poll("twin", {"catalog.pattern": "other%", "topic.prefix": "my-a-"}, name="by-pattern")
    poll("`other.one`.`twin`", {"topic.prefix": "my-b-"}, name="by-name")
    assert [polled(klamm, topic, 1)[0]["id"] for topic in ("twin", "a-twin", "b-twin")] == [1, 2, 2]
    eventually(lambda: connect.ask("GET", "/connectors/my-twin/offsets")["offsets"],
               [{"partition": {"protocol": "1", "table": "shop.twin"}, "offset": {"incrementing": 1}}])


def test_a_polled_query_may_have_a_condition_an_outer_join_and_the_present_time(klamm, mysql, poll):
    mysql.sql(f"""CREATE TABLE lefts (id serial, {CHANGED}); CREATE TABLE rights (id int, weight float NOT NULL);
        INSERT INTO lefts VALUES (1, '2020-01-01'), (2, '2020-01-01'), (3, '2020-01-01'); INSERT INTO rights VALUES (3, 1234567)""")
    query = "SELECT l.id AS n, at, weight, NOW(6) AS seen FROM lefts l LEFT JOIN rights r ON r.id = l.id WHERE l.id > 1;"
    poll("", {"query": query, "topic.prefix": "my-joined", "mode": "timestamp+incrementing", "timestamp.column.name": "at",
              "incrementing.column.name": "n"})
    assert [(row["n"], row["weight"]) for row in polled(klamm, "joined", 2)] == [(2, None), (3, 1234567)]


def test_a_computed_bit_is_polled_as_its_number(klamm, mysql, poll):
    mysql.sql("CREATE TABLE flags (one bit(1), many bit(20)); INSERT INTO flags VALUES (1, 70000)")
    query = "SELECT one, IFNULL(one, one) AS computed, COALESCE(many) AS many FROM flags"
    poll("", {"query": query, "topic.prefix": "my-flags", "mode": "bulk", "poll.interval.ms": 600_000})
    assert polled(klamm, "flags", 1) == [{"one": 1, "computed": 1, "many": 70000}]


def test_the_first_rows_of_a_result_are_written_before_its_last_has_come(klamm, mysql, poll):
    mysql.sql("CREATE TABLE streamed (id serial); INSERT INTO streamed VALUES (1), (2), (3), (4)")
    with contextlib.closing(mysql.connect()) as holder:
        run(holder, "DO GET_LOCK('last', 0)")
        query = "SELECT id, REPEAT('x', 100000) AS body, IF(id = 4, GET_LOCK('last', 600), 0) AS waited FROM streamed"
        poll("", {"query": query, "topic.prefix": "my-streamed", "mode": "bulk", "batch.max.rows": 1, "poll.interval.ms": 600_000})
        assert polled(klamm, "streamed", 1)[0]["id"] == 1
    assert [row["id"] for row in polled(klamm, "streamed", 4)] == [1, 2, 3, 4]


def test_the_sink_cuts_and_rounds_no_value_whatever_the_servers_mode(mysql, write):
    mysql.sql("""CREATE TABLE exact (id int AUTO_INCREMENT PRIMARY KEY, n tinyint, price decimal(5, 2), `a ``b` varchar(3),
        Old char(2) CHARACTER SET latin1, at datetime, size enum('s', 'm'), doc json, big bigint unsigned, body longtext)""")
    good = [{"id": 0, "n": 1.0, "price": 10.75, "a `b": "\\'\0", "old": "é", "at": "2024-12-31T23:59:59.9Z", "size": "m",
             "doc": ["😀"], "big": str(2**64 - 1), "body": ""}]
    bad = [{"n": 2.5}, {"n": 128}, {"price": 10.755}, {"price": 1000}, {"a `b": "long"}, {"a `b": "abc  "}, {"old": "😀"},
           {"at": "2024-02-31"}, {"at": 20240101}, {"size": "2"}, {"doc": "{"}, {"big": -1}, {"id": 0}]
    write("exact", unkeyed(*good, *bad, {"id": 7}))
    assert mysql.sql("SELECT * FROM exact ORDER BY id") == [
        ["0", "1", "10.75", "\\'\0", "é", "2024-12-31 23:59:59", "m", '["😀"]', str(2**64 - 1), ""], ["7", *[None] * 9]]


def test_the_sink_creates_tables_and_columns_and_a_text_key_tells_letter_cases_apart(mysql, write, klamm, connect):
    fields = {"yes": ("boolean", None, True), "price": PRICE, "day": ("int32", "org.apache.kafka.connect.data.Date", 1),
              "at": ("int64", "org.apache.kafka.connect.data.Timestamp", 1), "raw": ("bytes", None, "/w==")}
    _, row = typed(**fields)
    write("Made", [("a", row), ("A", row), ("a", row)], {**TYPED, **KEYED, "auto.create": True, "auto.evolve": True, "quote.sql.identifiers": "never"})
    _, wider = typed(**fields, note=("string", None, "x"))
    wider["schema"]["fields"][-1]["default"] = "none"
    produce(klamm.bootstrap, "Made", [("b", wider)])
    wait_for_offset(connect, "Made", 4)
    same = ["1", "19.99", "1970-01-02", "1970-01-01 00:00:00.001", b"\xff"]
    assert mysql.sql("SELECT * FROM Made ORDER BY id") == [[*same, "A", "none"], [*same, "a", "none"], [*same, "b", "x"]]
    types = [re.sub(r"int\(\d+\)", "int", column[1]) for column in mysql.sql("SHOW COLUMNS FROM Made")]
    assert types == ["tinyint", "decimal(65,2)", "date", "datetime(3)", "longblob", "varchar(768)", "longtext"]


def test_the_default_of_a_new_column_stays_text_in_every_mode(mysql, write):
    texts = ["\\0' IS NOT NULL AND 6 * 7 = '42", "it's", "\\", "", "é😀\n\0", 'a "b" */ -- c', "x" * 300]
    fields = [{"field": f"c{at}", "type": "string", "optional": True, "default": text} for at, text in enumerate(texts)]
    _, row = typed(id=("int32", None, 1))
    row["schema"]["fields"] += fields
    write("defaults", [(None, row)], {**TYPED, "auto.create": True})
    has_expressions = not mysql.sql("SELECT VERSION()")[0][0].startswith("5.")
    for mode in ("", "ANSI_QUOTES,NO_BACKSLASH_ESCAPES"):
        again = f"SET sql_mode = '{mode}'; ALTER TABLE defaults FORCE; FLUSH TABLES defaults; INSERT INTO defaults (id) VALUES (2)"
        assert mysql.sql(f"{again}; SELECT * FROM defaults WHERE id = 2")[-1] == ["2", *(text if has_expressions else None for text in texts)]


def test_polling_replaces_and_counts_invalid_text(klamm, connect, mysql, poll):
    if not mysql.is_mariadb:
        pytest.skip("MySQL stores no surrogates")
    mysql.sql("CREATE TABLE halves (id serial, a text); INSERT INTO halves (a) VALUES (CONCAT('a', X'EDA0BD'))")
    poll("halves")
    assert [row["a"] for row in polled(klamm, "halves", 1)] == ["a\ufffd\ufffd\ufffd"]
    connect.wait_for("my-halves", trace="invalid text got replacement characters")


def test_no_change_reaches_the_row_of_another_key_through_a_unique_index_or_a_collation(klamm, mysql, write):
    mysql.sql("CREATE TABLE people (id varchar(9) PRIMARY KEY, mail varchar(9) UNIQUE, n int)")
    write("people", [("a", {"mail": "x", "n": 1}), ("a", {"mail": "x", "n": 2}), ("b", {"mail": "x", "n": 3}), ("A", {"mail": "y", "n": 4}),
                     ("A", None), ("c", {"mail": "z", "n": 5}), ("d", {"mail": "w", "n": 6}), ("d", None)], KEYED)
    assert mysql.sql("SELECT * FROM people ORDER BY id") == [["a", "x", "2"], ["c", "z", "5"]]
    assert klamm.log.read_text().count("it would replace a row with another key") == 2


@pytest.mark.parametrize("name, definition, reason", [
    ("keyless", "(id int, n int)", "no primary key or unique index on id"), ("old", "(id int PRIMARY KEY, n int) ENGINE=MyISAM", "ENGINE=InnoDB")])
def test_a_table_that_would_get_duplicates_stops_the_sink(mysql, write, name, definition, reason):
    mysql.sql(f"CREATE TABLE {name} {definition}")
    write(name, [("1", {"n": 1})], KEYED, until=reason)
    assert mysql.sql(f"SELECT * FROM {name}") == []


def test_a_batch_may_exceed_the_limits_of_one_statement(mysql, write):
    names = [f"c{at}" for at in range(100)]
    mysql.sql(f"CREATE TABLE wide ({' int, '.join(names)} int, body longtext)")
    # The backslash makes the last row twice as long in SQL, so it fits into no packet.
    rows = [*[dict.fromkeys(names, 1)] * 700, *[{"body": "x" * 300_000}] * 8, {"body": "\\" + "x" * 900_000}]
    write("wide", unkeyed(*rows))
    assert mysql.sql("SELECT SUM(c99), SUM(LENGTH(body)) FROM wide") == [["700", "2400000"]]


def test_triggers_and_cascades_see_every_change_in_its_order_in_a_transaction_that_cannot_stall(mysql, write):
    note = "FOR EACH ROW INSERT INTO steps (what) SELECT CONCAT_WS(' ', '{}', COUNT(*), @@wait_timeout) FROM nodes"
    triggers = [f"CREATE TRIGGER on_{event} AFTER {event} ON nodes {note.format(event)}" for event in ("INSERT", "UPDATE", "DELETE")]
    mysql.sql(f"""CREATE TABLE nodes (id int PRIMARY KEY, parent int, FOREIGN KEY (parent) REFERENCES nodes (id) ON DELETE CASCADE);
        INSERT INTO nodes VALUES (1, NULL), (2, NULL), (3, 1), (4, 3); CREATE TABLE steps (at serial, what text); {"; ".join(triggers)}""")
    write("nodes", [("3", {"parent": 2}), ("1", None), ("5", {"parent": 2}), ("6", {"parent": 2}), ("6", {"parent": 5})], KEYED)
    assert [what for [what] in mysql.sql("SELECT what FROM steps ORDER BY at")] == [
        "UPDATE 4 30", "DELETE 3 30", "INSERT 4 30", "INSERT 5 30", "UPDATE 5 30"]


def test_debeziums_sink_empties_a_table_without_committing_half_a_batch(klamm, connect, mysql):
    mysql.sql("CREATE TABLE Events (id int PRIMARY KEY, n tinyint, body text)")
    change = lambda op, key, **row: (json.dumps({"id": key}), {"op": op, "after": {"id": key, **row}, "before": None, "source": {"table": "Events"}})
    events = [change("c", 1, n=1), change("t", 0), change("c", 2, n=2, body="kept"), change("c", 3, n=300), change("c", 4, n=4),
              change("u", 2, n=5, body="__debezium_unavailable_value"), change("d", 4)]
    produce(klamm.bootstrap, "events", events)
    connect.ask("PUT", "/connectors/events/config", {
        "connector.class": "io.debezium.connector.jdbc.JdbcSinkConnector", "topics": "events", **PLAIN, "errors.tolerance": "all",
        "key.converter": PLAIN["value.converter"], "key.converter.schemas.enable": False, "connection.url": mysql.url(),
        "connection.username": mysql.role, "connection.password": mysql.password, "collection.name.format": "${source.table}",
        "insert.mode": "upsert", "primary.key.mode": "record_key", "delete.enabled": True, "truncate.enabled": True})
    wait_for_offset(connect, "events", len(events))
    connect.ask("DELETE", "/connectors/events")
    assert mysql.sql("SELECT * FROM Events") == [["2", "5", "kept"]]
    assert mysql.sql("SHOW GLOBAL STATUS LIKE 'Com_truncate'")[0][1] == "0"


@pytest.mark.parametrize("sink", ["confluent", "debezium"])
def test_tables_with_the_definitions_of_their_sources_take_their_rows_in_any_order(klamm, connect, mysql, sink):
    parents, children = f"a_{sink}", f"b_{sink}"
    mysql.sql(f"""CREATE TABLE {parents} (id int PRIMARY KEY);
        CREATE TABLE {children} (id int PRIMARY KEY, parent int, at timestamp NULL, day int AS (DAYOFMONTH(at)) STORED,
            next int AS (id + 1) VIRTUAL, n tinyint NOT NULL DEFAULT 7, size enum('s'), dropped int NOT NULL, first timestamp NULL,
            FOREIGN KEY (parent) REFERENCES {parents} (id))""")
    row = {"parent": 1, "at": "2026-03-02T01:00:00Z", "day": 1, "next": 3, "n": 300, "size": "m", "first": "1970-01-01 00:00:01"}
    produce(klamm.bootstrap, children, [event("r", 1, "mysql", **row)])
    login = {"connector.class": SINK, "connection.url": mysql.url(), "connection.user": mysql.role, "connection.password": mysql.password}
    connect.ask("PUT", f"/connectors/{sink}/config", {**PLAIN, **copier(sink, login), "topics": f"{parents},{children}"})
    wait_for_offset(connect, sink, 1)
    assert "column day" not in connect.wait_for(sink, trace="the generated column next")["trace"]
    connect.ask("DELETE", f"/connectors/{sink}")
    assert mysql.sql(f"SELECT * FROM {children}") == [["1", "1", "2026-03-01 20:00:00", "1", "2", "300", "m", None, "1969-12-31 19:00:01"]]


def test_the_signal_of_a_trigger_costs_only_its_row(mysql, write):
    mysql.sql("""CREATE TABLE guarded (n int); CREATE TRIGGER guard BEFORE INSERT ON guarded FOR EACH ROW
        IF NEW.n < 0 THEN SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'negative'; END IF""")
    write("guarded", unkeyed({"n": 1}, {"n": -1}, {"n": 2}))
    assert mysql.sql("SELECT n FROM guarded ORDER BY n") == [["1"], ["2"]]


def test_a_read_only_moment_costs_no_record(klamm, mysql, start):
    mysql.sql("CREATE TABLE moment (n int); CREATE USER writer IDENTIFIED BY 'p'; GRANT SELECT, INSERT ON moment TO writer; SET GLOBAL read_only = 1")
    try:
        produce(klamm.bootstrap, "moment", unkeyed({"n": 1}))
        start("moment", {"connector.class": SINK, "topics": "moment", **PLAIN, "errors.tolerance": "all",
                         "connection.user": "writer", "connection.password": "p"})
        eventually(lambda: "error 1290" in klamm.log.read_text(), True)
    finally:
        mysql.sql("SET GLOBAL read_only = 0")
    eventually(lambda: mysql.sql("SELECT n FROM moment"), [["1"]])


def test_a_user_logs_in_with_stores_of_java_at_the_host_that_answers(mysql, write, certificates, tmp_path):
    keys = tmp_path / "keys.p12"
    subprocess.run(["openssl", "pkcs12", "-export", "-in", certificates / "broker.pem", "-out", keys, "-passout", "pass:secret"], check=True)
    mysql.sql("CREATE TABLE held (n int); CREATE USER holder IDENTIFIED BY 'p' REQUIRE X509; GRANT ALL ON held TO holder")
    url = (f"jdbc:mysql://127.0.0.1:{brokers.quiet_port()},127.0.0.1:{mysql.port}/shop?sslMode=VERIFY_IDENTITY&clientCertificateKeyStoreUrl=file:{keys}"
           f"&clientCertificateKeyStorePassword=secret&trustCertificateKeyStoreUrl=file:{certificates}/ca.pem")
    write("held", unkeyed({"n": 1}), {"connection.url": url, "connection.user": "holder", "connection.password": "p"})
    assert mysql.sql("SELECT n FROM held") == [["1"]]


def test_an_unknown_authority_a_wrong_password_and_an_unserved_parameter_are_named(connect, mysql, poll):
    poll("any", {"connection.url": mysql.url("sslMode=VERIFY_CA"), "connection.attempts": 1}, name="untrusted")
    poll("any", {"connection.password": "wrong"}, name="denied")
    connect.wait_for("untrusted", "FAILED", trace="certificate")
    connect.wait_for("denied", "FAILED", trace="Access denied")
    with pytest.raises(Refused, match="socketFactory is not supported"):
        poll("any", {"connection.url": mysql.url("socketFactory=a.B")})


def test_each_login_works_without_tls_as_far_as_the_url_allows(klamm, connect, mysql, poll):
    mysql.sql("CREATE TABLE plain (id serial); INSERT INTO plain VALUES (1)")
    for plugin in ["mysql_native_password"] if mysql.is_mariadb else ["caching_sha2_password", "sha256_password"]:
        login = "IDENTIFIED" if mysql.is_mariadb else f"IDENTIFIED WITH {plugin}"
        mysql.sql(f"CREATE USER {plugin} {login} BY 'é, and longer than the nonce'; GRANT SELECT ON plain TO {plugin}")
        user = {"connection.user": plugin, "connection.password": "é, and longer than the nonce", "topic.prefix": f"my-{plugin}-"}
        if not mysql.is_mariadb:
            poll("plain", {**user, "connection.url": mysql.url("useSSL=false")}, name=f"no-{plugin}")
            connect.wait_for(f"no-{plugin}", "FAILED", trace="Public Key Retrieval is not allowed")
        poll("plain", {**user, "connection.url": mysql.url("useSSL=false&allowPublicKeyRetrieval=true")}, name=plugin)
        assert polled(klamm, f"{plugin}-plain", 1) == [{"id": 1}]


def test_the_manuals_copy_equals_its_source_after_kills_of_the_database_and_the_worker(klamm, connect, mysql):
    """Its connectors stay, so it comes last."""
    page = (brokers.ROOT / "docs/use/connect-jdbc.md").read_text()
    mysql.sql(f"""CREATE DATABASE copy; CREATE TABLE orders (id serial, total decimal(9, 2), note text, updated_{CHANGED});
        CREATE TABLE digits (n int); INSERT INTO digits VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9)""")
    for name in ("mysql-orders", "mysql-copy"):
        settings = json.loads(re.search(rf"connectors/{name}/config .*? -d '(.*?)'\n", page, re.DOTALL)[1])
        settings["connection.url"] = settings["connection.url"].replace("localhost:3306", f"127.0.0.1:{mysql.port}")
        settings |= {"connection.user": mysql.role, "connection.password": mysql.password}
        settings |= {"poll.interval.ms": 20, "batch.max.rows": 100} if "mode" in settings else {}
        connect.ask("PUT", f"/connectors/{name}/config", settings)
    for victim in (mysql, klamm):
        mysql.sql("""INSERT INTO orders (total, note) SELECT a.n + b.n / 10, REPEAT('é', c.n) FROM digits a, digits b, digits c;
            UPDATE orders SET total = total + 1 WHERE id % 7 = 0""")
        let_the_poller_look(mysql)
        victim.kill9()
        victim.start()
    mysql.sql("INSERT INTO orders (note) VALUES ('last')")
    rows = "SELECT id, total, note, {} FROM {}orders ORDER BY id"
    expected = mysql.sql("SET time_zone = '+00:00'; " + rows.format("CAST(updated_at AS DATETIME(3))", ""))
    eventually(lambda: mysql.sql("SHOW TABLES FROM copy") and mysql.sql(rows.format("updated_at", "copy.")) == expected, True)
