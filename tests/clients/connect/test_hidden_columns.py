"""A column that the settings or the publication hide reaches no topic, offset, status or log."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import json
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from captured_tables import mariadb, only_mariadb, only_postgres, source  # noqa: F401
from test_connect import pair, postgres  # noqa: F401
from worker import Refused, read

SECRET = "4179000"
TABLE = f"CREATE TABLE t (id int PRIMARY KEY, a varchar(20), ssn varchar(20)); INSERT INTO t VALUES (1, 'a', '{SECRET}')"
MASK = "column.mask.with.1.chars"


def rename(old, new):
    return f"ALTER TABLE t RENAME COLUMN {old} TO {new}"


@pytest.mark.parametrize("settings", [{MASK: r".*\.ssn"}, {"column.exclude.list": "@.t.ssn"}, {"column.include.list": r"@.(t|u).(id|a|b)"}])
def test_a_column_stays_hidden_through_renames_while_the_connector_runs_or_is_stopped(source, settings):
    source.sql(TABLE)
    source.start(settings)
    source.events(1)
    source.sql(f"{rename('ssn', 'b')}; INSERT INTO t VALUES (2, 'a', '{SECRET}')")
    source.await_row(lambda _, row: row["id"] == 2)
    source.stop()
    source.sql(f"""{rename('b', 'c')}; INSERT INTO t VALUES (3, 'a', '{SECRET}');
        {rename('a', 'b')}; {rename('c', 'a')}; INSERT INTO t VALUES (4, 'a', '{SECRET}'); ALTER TABLE t RENAME TO u""")
    source.resume()
    row = source.await_row(lambda operation, row: (operation, row["id"]) == ("r", 4), "u")
    assert row == {"id": 4, "b": "a"} | ({"a": "*"} if MASK in settings else {})
    assert SECRET not in source.published()


@only_postgres
def test_the_lowest_value_of_a_hidden_key_is_in_no_offset(source):
    source.sql(f"""CREATE TABLE u (ssn int PRIMARY KEY); INSERT INTO u VALUES ({SECRET});
        CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1)""")
    source.start({"column.include.list": "@.t.id"})
    source.events(1)
    source.stop()
    assert SECRET not in source.published()


@only_postgres
@pytest.mark.parametrize("settings", [
    {"column.excludes.list": "@.t.ssn"},
    {"transforms.m.type": "org.apache.kafka.connect.transforms.MaskField$Value", "transforms.m.fields": "ssn"},
])
def test_a_setting_that_would_hide_nothing_is_refused(source, settings):
    source.sql(TABLE)
    with pytest.raises(Refused, match=next(iter(settings))):
        source.start(settings)
    source.start({"column.exclude.list": "@.t.ssn"})
    assert source.events(1) == [("r", {"id": 1, "a": "a"})]


def test_other_types_become_null_and_computed_columns_are_hidden_with_their_source(source):
    source.sql(f"""CREATE TABLE t (id int PRIMARY KEY, phone bigint NOT NULL, born date DEFAULT '2000-01-01', n int,
            near bigint GENERATED ALWAYS AS (phone + 1) STORED, twice int GENERATED ALWAYS AS (id * 2) STORED);
        INSERT INTO t (id, phone, n) VALUES (1, {SECRET}1, {SECRET})""")
    source.start({MASK: "@.t.phone", "column.mask.hash.MD5.with.salt.x": "@.t.born", "column.truncate.to.2.chars": "@.t.n", "snapshot.mode": "initial_only"})
    assert source.events(1) == [("r", {"id": 1, "phone": None, "born": None, "n": None, "near": None, "twice": 2})]


def test_a_pattern_that_misses_its_column_stops_the_connector_before_its_first_record(source):
    source.sql(TABLE)
    with pytest.raises(Refused, match="(?s)400.*t.ssn hides nothing"):
        source.start({MASK: "t.ssn"})
    for pattern, words in [("@.t.(a|snn)", "The table @.t has no such column"), ("@.typo.ssn", "no such table, while @.t has"), (r"t\..*", "whole of"),
                           (r".*\.snn", "matches no column"), (r"@.typo\..*", "matches no column")]:
        source.start({"column.exclude.list": pattern})
        source.fails(words)
    source.start({MASK: "@.t.ssn,(@.t.card)?,@.later.pin"})
    source.warns("(@.t.card)?, @.later.pin matches no column")
    source.sql("ALTER TABLE t DROP ssn; INSERT INTO t VALUES (2, 'a')")
    assert source.events(2) == [("r", {"id": 1, "a": "a", "ssn": "*"}), ("c", {"id": 2, "a": "a"})]
    source.sql(f"CREATE TABLE later (id int PRIMARY KEY, pim text); INSERT INTO later VALUES (1, '{SECRET}')")
    source.fails("The table @.later has no such column")
    assert SECRET not in source.published()


def test_a_misspelt_excluded_table_stops_the_connector_and_a_dropped_one_does_not(source):
    source.sql(f"CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); CREATE TABLE cards AS SELECT '{SECRET}' AS pin")
    source.start({"table.exclude.list": "@.card"})
    source.fails("table.exclude.list: @.card excludes nothing")
    source.start({"table.exclude.list": "@.cards,(@.later)?"})
    source.events(1)
    source.stop()
    source.sql("DROP TABLE cards; INSERT INTO t VALUES (2)")
    source.resume()
    source.events(2)
    assert SECRET not in source.published()


def test_a_list_that_a_request_sets_twice_is_refused(pair):
    _, connect = pair
    connect.ask("GET", "/connectors")
    settings = '{"column.exclude.list": "s.t.a", "column.exclude.list": "s.t.b"}'
    for method, path, body in ("PUT", "/twice/config", settings), ("POST", "", f'{{"name": "twice", "config": {settings}}}'):
        request = Request(f"{connect.address}/connectors{path}", body.encode(), {"Content-Type": "application/json"}, method=method)
        with pytest.raises(HTTPError) as refusal:
            urlopen(request)
        with refusal.value as response:
            assert (response.status, json.load(response)["message"]) == (400, "column.exclude.list is set twice")


def test_a_hidden_key_stops_the_connector_unless_the_user_chooses_the_key(source):
    source.sql(f"CREATE TABLE t (ssn varchar(9) PRIMARY KEY, n int); INSERT INTO t VALUES ('{SECRET}1', 1), ('{SECRET}2', 2)")
    for setting in (MASK, "column.exclude.list"):
        source.start({setting: "@.t.ssn"})
        source.fails("the column ssn is hidden, but the key")
    source.start({"column.mask.hash.v2.MD5.with.salt.x": "@.t.ssn", "message.key.columns": "@.t:ssn", "incremental.snapshot.chunk.size": 1})
    source.events(2)
    source.signal("t")
    messages = read(source.klamm.bootstrap, source.topic("t"), 4, more=0)
    hashes = [json.loads(message.key())["ssn"] for message in messages]
    assert hashes == [row["ssn"] for _, row in source.events(4)] and len(set(hashes)) == 2 and len(hashes[0]) == 32
    assert SECRET not in source.published()


def test_a_position_without_its_hidden_columns_goes_on_unless_a_rename_may_have_revealed_one(source):
    def store_as_0_6_0():
        offsets = [{"partition": one["partition"], "offset": None} for one in source.offsets() if "hidden" in one["partition"]]
        for one in (one for one in source.offsets() if "publication" in one["partition"]):
            tables = json.loads(one["offset"].pop("digests"))["tables"]
            del one["offset"]["restrictions"]
            one["offset"]["storage"] = json.dumps({id: [table["f"], table["v"]] for id, table in tables.items()})
            one["offset"]["columns"] = json.dumps({"names": {id: table["n"] for id, table in tables.items()}, "backfilled": {}})
            offsets.append(one)
        source.ask("PATCH", "/offsets", {"offsets": offsets})

    source.sql(TABLE)
    source.start({MASK: r"(.*\.ssn)?"})
    source.events(1)
    source.stop()
    store_as_0_6_0()
    source.resume()
    source.sql(f"INSERT INTO t VALUES (2, 'a', '{SECRET}')")
    source.events(2)
    source.sql(f"INSERT INTO t VALUES (3, 'a', '{SECRET}')")
    assert [operation for operation, _ in source.events(3)] == ["r", "c", "c"]
    source.stop()
    store_as_0_6_0()
    source.sql(rename("ssn", "b"))
    source.resume()
    if source.is_postgres:
        source.fails("a migration may have renamed @.t or one of its columns")
    else:
        assert source.events(4)[3] == ("r", {"id": 1, "a": "a", "b": "*"})
        source.stop()
        store_as_0_6_0()
        source.resume()
        source.fails("may have renamed the hidden column @.t.ssn")
    assert SECRET not in source.published()


@only_postgres
def test_a_partition_has_the_masks_of_its_table(source):
    source.sql(f"""CREATE TABLE t (id int PRIMARY KEY, ssn text) PARTITION BY LIST (id);
        CREATE TABLE one PARTITION OF t FOR VALUES IN (1); INSERT INTO t VALUES (1, '{SECRET}')""")
    source.start({MASK: "@.t.ssn"})
    assert source.events(1, "one") == [("r", {"id": 1, "ssn": "*"})]
    source.sql(f"""BEGIN; ALTER TABLE t RENAME TO u; ALTER TABLE u RENAME ssn TO b;
        CREATE TABLE two PARTITION OF u FOR VALUES IN (2); INSERT INTO u VALUES (2, '{SECRET}'); COMMIT""")
    assert source.events(1, "two") == [("r", {"id": 2, "b": "*"})]


@only_postgres
def test_every_snapshot_has_only_what_the_publication_publishes(source):
    if source.server.version() < 15:
        pytest.skip("row filters need PostgreSQL 15")
    source.sql(f"""{TABLE}; INSERT INTO t VALUES ({SECRET}, '{SECRET}', ''); CREATE TABLE u (LIKE t INCLUDING ALL); INSERT INTO u TABLE t;
        CREATE PUBLICATION @ FOR TABLE t (id, a) WHERE (id < 9), u (id, a) WHERE (id < 9)""")
    overrides = "snapshot.select.statement.overrides"
    source.start({"publication.autocreate.mode": "disabled", overrides: "@.u", f"{overrides}.@.u": "SELECT * FROM @.u ORDER BY id DESC;"})
    source.events(1, "u")
    source.signal("t")
    source.events(2)
    source.sql("ALTER TABLE t RENAME a TO b")
    assert source.events(3) == [("r", {"id": 1, "a": "a"})] * 2 + [("r", {"id": 1, "b": "a"})]
    source.sql("DROP PUBLICATION @")
    source.ask("POST", "/mend")
    source.fails("had a column list or a row filter for @.t")
    assert SECRET not in source.published()


@only_mariadb
def test_statements_are_not_published_beside_hidden_columns(source):
    source.start()
    with pytest.raises(Refused, match="400.*include.query would show"):
        source.start({MASK: "@.t.ssn", "include.query": True})
