"""Change data capture: incremental snapshots, changed schemas and publications."""

import contextlib
import json
import subprocess
import urllib.request

import pytest
from databases import program
from repeats import with_repeats
from test_connect import change_capture, connect, eventually, klamm, pair, postgres  # noqa: F401 (fixtures)
from worker import Refused, read, transaction_sizes


def capture(connect, postgres, name, **more):
    """Captures the table of that name."""
    more = {"table.include.list": f"public.{name}", "status.update.interval.ms": 200, **more}
    connect.ask("PUT", f"/connectors/{name}/config", change_capture(postgres, name, **more))


def changes(klamm, name, count):
    values = [json.loads(message.value()) for message in read(klamm.bootstrap, f"{name}.public.{name}", count, more=0.2)]
    return [(value["op"], value["after"]) for value in values]


def pause(connect, postgres, name):
    connect.ask("PUT", f"/connectors/{name}/pause")
    connect.wait_for(name, "PAUSED", tasks=2)
    eventually(lambda: postgres.sql(f"SELECT 1 FROM pg_replication_slots WHERE slot_name = '{name}' AND active"), [])


def test_a_signal_copies_a_table_in_chunks_and_bad_signals_cost_nothing(klamm, connect, postgres):
    postgres.sql("""
        CREATE TABLE signals (id text PRIMARY KEY, type text, data text);
        CREATE TABLE chunks (n int, name text, PRIMARY KEY (name, n));
        INSERT INTO chunks SELECT n, 'o''clock' FROM generate_series(1, 25) n;
    """)
    capture(connect, postgres, "chunks", **{"snapshot.mode": "no_data", "signal.data.collection": "public.signals",
                                            "incremental.snapshot.chunk.size": 4})
    connect.wait_for("chunks")
    where = lambda condition: {"data-collections": ["public.chunks"],
                               "additional-conditions": [{"data-collection": "public.chunks", "filter": condition}]}
    for id, data in enumerate(["no json", json.dumps(where("no_column")), json.dumps(where("true"))]):
        postgres.sql(f"INSERT INTO signals VALUES ({id}, 'execute-snapshot', '{data}')")
    rows = [("r", {"n": n, "name": "o'clock"}) for n in range(1, 26)]
    assert changes(klamm, "chunks", 25) == rows
    connect.ask("POST", "/connectors/chunks/signal", {"type": "execute-snapshot", "data": where("n < 3")})
    assert changes(klamm, "chunks", 27) == rows + rows[:2]
    with pytest.raises(Refused, match="400.*names no table"):
        connect.ask("POST", "/connectors/chunks/signal", {"type": "execute-snapshot"})


def test_a_unique_index_without_null_is_a_key_for_chunks(klamm, connect, postgres):
    postgres.sql("""
        CREATE TABLE indexed (a int UNIQUE, b int NOT NULL, c int NOT NULL, UNIQUE (c, b) INCLUDE (a));
        INSERT INTO indexed VALUES (NULL, 1, 2), (NULL, 2, 1), (NULL, 3, 1);
    """)
    capture(connect, postgres, "indexed", **{"snapshot.mode": "no_data", "incremental.snapshot.chunk.size": 2})
    connect.wait_for("indexed")
    connect.ask("POST", "/connectors/indexed/signal", {"type": "execute-snapshot", "data": {"data-collections": ["public.indexed"]}})
    assert [row["b"] for _, row in changes(klamm, "indexed", 3)] == [2, 3, 1]


def test_a_hidden_column_is_no_key_for_chunks(klamm, connect, postgres):
    postgres.sql("""
        CREATE TABLE hidden (email text NOT NULL, ssn text NOT NULL UNIQUE);
        CREATE TABLE hidden_next (id int PRIMARY KEY);
        INSERT INTO hidden VALUES ('a', 'secret-1'), ('b', 'secret-2');
        INSERT INTO hidden_next VALUES (1);
    """)
    capture(connect, postgres, "hidden", **{
        "table.include.list": "public.hidden,public.hidden_next", "snapshot.mode": "no_data",
        "message.key.columns": "public.hidden:email", "column.exclude.list": "public.hidden.ssn"})
    connect.wait_for("hidden")
    asked = {"data-collections": ["public.hidden", "public.hidden_next"]}
    connect.ask("POST", "/connectors/hidden/signal", {"type": "execute-snapshot", "data": asked})
    read(klamm.bootstrap, "hidden.public.hidden_next", 1)
    postgres.sql("INSERT INTO hidden VALUES ('c', 'secret-3')")
    assert changes(klamm, "hidden", 3) == [("r", {"email": "a"}), ("r", {"email": "b"}), ("c", {"email": "c"})]


def test_a_query_for_the_snapshot_names_columns_in_any_case(klamm, connect, postgres):
    postgres.sql("CREATE TABLE cased (id int PRIMARY KEY, name text); INSERT INTO cased VALUES (1, 'a')")
    capture(connect, postgres, "cased", **{
        "snapshot.select.statement.overrides": "public.cased", "snapshot.mode": "initial_only",
        "snapshot.select.statement.overrides.public.cased": 'SELECT name AS "Name", id AS "ID" FROM cased'})
    assert changes(klamm, "cased", 1) == [("r", {"id": 1, "name": "a"})]


def test_a_change_is_read_with_the_types_that_its_table_had_then(klamm, connect, postgres):
    postgres.sql("CREATE TABLE forms (id int PRIMARY KEY, size text); INSERT INTO forms VALUES (1, 's')")
    capture(connect, postgres, "forms")
    changes(klamm, "forms", 1)
    pause(connect, postgres, "forms")
    postgres.sql("""
        INSERT INTO forms VALUES (2, 'large');
        ALTER TABLE forms ALTER size TYPE int USING length(size);
        INSERT INTO forms VALUES (3, 7);
    """)
    connect.ask("PUT", "/connectors/forms/resume")
    assert [row["size"] for _, row in changes(klamm, "forms", 6)] == ["s", "large", 7, 1, 5, 7]
    eventually(lambda: "public.forms: column size changed from text to int4" in klamm.log.read_text(), True)


def test_a_backlog_takes_few_transactions_and_a_bad_value_holds_back_no_earlier_row(klamm, connect, postgres):
    rows = 1000
    postgres.sql("CREATE TABLE backlog (id int PRIMARY KEY, body text, n numeric(5)); INSERT INTO backlog VALUES (0)")
    capture(connect, postgres, "backlog", **{"event.converting.failure.handling.mode": "fail"})
    changes(klamm, "backlog", 1)
    pause(connect, postgres, "backlog")
    postgres.sql(f"INSERT INTO backlog SELECT id, repeat('x', 1900) FROM generate_series(1, {rows}) id")
    postgres.sql("INSERT INTO backlog VALUES (-1, '', 'NaN')")
    connect.ask("PUT", "/connectors/backlog/resume")
    connect.wait_for("backlog", "FAILED", trace="column n")
    messages = read(klamm.bootstrap, "backlog.public.backlog", rows + 1, more=0)
    assert [json.loads(message.key())["id"] for message in messages] == list(range(rows + 1))
    # One or two are usual. A transaction for each read from the socket would make about 30.
    assert len(transaction_sizes(messages[1:])) <= 12
    connect.ask("DELETE", "/connectors/backlog")


def test_a_table_that_left_the_publication_for_a_moment_is_told_and_mended(klamm, connect, postgres):
    postgres.sql("CREATE TABLE away (id int PRIMARY KEY); INSERT INTO away VALUES (1)")
    capture(connect, postgres, "away")
    changes(klamm, "away", 1)
    postgres.sql("ALTER PUBLICATION away DROP TABLE away; INSERT INTO away VALUES (2); ALTER PUBLICATION away ADD TABLE away")
    assert "POST /connectors/away/mend" in connect.wait_for("away", "FAILED", trace="public.away may be missing")["trace"]
    connect.ask("POST", "/connectors/away/mend")
    assert changes(klamm, "away", 3)[-2:] == [("r", {"id": 1}), ("r", {"id": 2})]


def test_the_slot_moves_on_while_the_tables_are_quiet_and_one_that_skips_changes_is_mended(klamm, connect, postgres):
    postgres.sql("CREATE TABLE quiet (id int PRIMARY KEY); INSERT INTO quiet VALUES (1)")
    capture(connect, postgres, "quiet")
    changes(klamm, "quiet", 1)
    [[end]] = postgres.sql("CREATE TABLE busy AS SELECT generate_series(1, 100); SELECT pg_current_wal_lsn()")
    moved = f"SELECT confirmed_flush_lsn >= '{end}' FROM pg_replication_slots WHERE slot_name = 'quiet'"
    eventually(lambda: postgres.sql(moved), [["t"]])
    pause(connect, postgres, "quiet")
    postgres.sql("INSERT INTO quiet VALUES (2); SELECT pg_replication_slot_advance('quiet', pg_current_wal_lsn())")
    connect.ask("PUT", "/connectors/quiet/resume")
    connect.wait_for("quiet", "FAILED", trace="skips changes")
    connect.ask("POST", "/connectors/quiet/mend")
    assert [row["id"] for _, row in changes(klamm, "quiet", 3)] == [1, 1, 2]


@pytest.mark.parametrize(("name", "kind", "exact", "rounded"), [
    ("digits", "numeric", "123456789012.5", "9007199254740993"),
    ("micros", "timestamp", "2024-02-29 01:02:03.123", "2024-02-29 01:02:03.1234"),
])
def test_a_skipped_truncation_and_a_rounded_key_get_a_warning(connect, postgres, name, kind, exact, rounded):
    postgres.sql(f"CREATE TABLE {name} (id {kind} PRIMARY KEY)")
    capture(connect, postgres, name, **{"decimal.handling.mode": "double", "time.precision.mode": "connect"})
    connect.wait_for(name)
    postgres.sql(f"INSERT INTO {name} VALUES ('{exact}'); TRUNCATE {name}")
    assert "share a key" not in connect.wait_for(name, trace=f"the last was public.{name}")["trace"]
    postgres.sql(f"INSERT INTO {name} VALUES ('{rounded}')")
    connect.wait_for(name, trace=f"some keys of public.{name} have the field __exact_key")
    connect.ask("DELETE", f"/connectors/{name}")
    eventually(lambda: postgres.sql(f"SELECT 1 FROM pg_replication_slots WHERE slot_name = '{name}' AND active"), [])
    postgres.sql(f"SELECT pg_drop_replication_slot('{name}')")


def transaction(postgres, statements, database=None):
    """A session whose transaction stays open after these statements, until the session is sent COMMIT or ends."""
    command = [program("psql"), "-XqAt", database or postgres.database]
    session = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=postgres.environment())
    print(f"BEGIN; {statements}; SELECT 1;", file=session.stdin, flush=True)
    assert session.stdout.readline() == "1\n"
    return session


@contextlib.contextmanager
def logged_but_not_visible(postgres, statements, database):
    """A slot has a commit a moment before queries see it. A synchronous standby that never answers prolongs that moment."""
    settings = {"synchronous_commit": "local", "synchronous_standby_names": "absent"}

    def alter_system(changes):
        for change in changes:
            postgres.sql(f"ALTER SYSTEM {change}")
        postgres.sql("SELECT pg_reload_conf()")

    alter_system(f"SET {name} = '{value}'" for name, value in settings.items())
    eventually(lambda: postgres.sql("SHOW synchronous_standby_names"), [["absent"]])
    with transaction(postgres, f"SET synchronous_commit = on; {statements}", database) as session:
        try:
            print("COMMIT;", file=session.stdin, flush=True)
            yield
        finally:
            alter_system(f"RESET {name}" for name in settings)


def events(klamm, topic, count):
    return [json.loads(message.value()) for message in read(klamm.bootstrap, topic, count, more=0) if message.value()]


@pytest.mark.parametrize("mode", with_repeats(["all_tables", "filtered"], "filtered"))
def test_no_statement_of_the_application_fails_because_of_the_publication(klamm, connect, postgres, mode):
    postgres.sql(f"""
        CREATE SCHEMA {mode}; SET search_path = {mode};
        CREATE TABLE keyed (id int PRIMARY KEY); CREATE TABLE heir () INHERITS (keyed); CREATE TABLE keyless (id int);
        CREATE TABLE deferred (id int PRIMARY KEY DEFERRABLE); CREATE TABLE split (id int) PARTITION BY HASH (id);
        CREATE TABLE part PARTITION OF split FOR VALUES WITH (MODULUS 1, REMAINDER 0);
        INSERT INTO keyed VALUES (1); INSERT INTO heir VALUES (2);
    """)
    capture(connect, postgres, mode, **{"table.include.list": f"{mode}.(keyed|keyless|deferred|split|later)",
                                        "publication.autocreate.mode": mode, "publish.via.partition.root": True})
    trace = connect.wait_for(mode, trace=f"only inserts into {mode}.keyless are captured")["trace"]
    assert ("all_tables works as filtered" in trace) == (mode == "all_tables")
    postgres.sql(f"CREATE TABLE {mode}.later (id int)")
    connect.wait_for(mode, trace=f"are captured: {mode}.later has no replica identity")
    for table in ("heir", "keyless", "deferred", "split", "later"):
        postgres.sql(f"SET search_path = {mode}; INSERT INTO {table} VALUES (3); UPDATE {table} SET id = id + 2; DELETE FROM {table}")
    assert [event["after"] for event in events(klamm, f"{mode}.{mode}.later", 1)] == [{"id": 3}]
    postgres.sql(f"INSERT INTO {mode}.keyed VALUES (9); ALTER TABLE {mode}.keyed DROP CONSTRAINT keyed_pkey")
    assert [event["after"]["id"] for event in events(klamm, f"{mode}.{mode}.keyed", 2)] == [1, 9], "the heir's row is not the parent's"
    connect.wait_for(mode, trace=f"are captured: {mode}.keyed has no replica identity")
    postgres.sql(f"UPDATE {mode}.keyed SET id = id + 1; ALTER TABLE {mode}.keyed ADD PRIMARY KEY (id)")
    connect.wait_for(mode, trace=f"may be missing for {mode}.keyed, as only inserts were published")
    assert [event["after"]["id"] for event in events(klamm, f"{mode}.{mode}.keyed", 4)[2:]] == [2, 10]
    # The connector no longer captures the table, but it is still listed.
    postgres.sql(f"SET search_path = {mode}; ALTER TABLE keyed RENAME TO retired; ALTER TABLE retired DROP CONSTRAINT keyed_pkey")
    eventually(lambda: postgres.sql(f"SELECT 1 FROM pg_publication_tables WHERE pubname = '{mode}' AND tablename = 'retired'"), [])
    postgres.sql(f"DELETE FROM {mode}.retired")
    connect.ask("DELETE", f"/connectors/{mode}")


def first_changes(table):
    return f"""CREATE TABLE {table} (id int PRIMARY KEY, n int); INSERT INTO {table} VALUES (1, 0), (2, 0), (3, 0);
        UPDATE {table} SET n = 1 WHERE id = 2; DELETE FROM {table} WHERE id = 3"""


def operations(klamm, prefix, table, count):
    """Such as `c1 u1`: the operation and the id of each event."""
    found = events(klamm, f"{prefix}.public.{table}", count)
    return " ".join(f"{event['op']}{(event['after'] or event['before'])['id']}" for event in found)


def capture_database(connect, postgres, name):
    """Captures the database of that name with the default publication."""
    settings = {"database.dbname": name, "table.include.list": "", "table.exclude.list": "(public.private)?", "tombstones.on.delete": False}
    capture(connect, postgres, name, **settings, **{"publication.autocreate.mode": "all_tables"})
    eventually(lambda: postgres.sql(f"SELECT active FROM pg_replication_slots WHERE slot_name = '{name}'"), [["t"]])
    connect.wait_for(name)


def test_a_connector_that_starts_before_the_first_table_has_each_event_once_and_names_a_table_that_rejects_updates(klamm, connect, postgres):
    sql = lambda statements: postgres.sql(statements, "empty")
    postgres.sql("CREATE DATABASE empty")
    capture_database(connect, postgres, "empty")
    sql(f"BEGIN; {first_changes('orders')}; COMMIT; BEGIN; {first_changes('wider')}; ALTER TABLE wider ALTER n TYPE bigint; COMMIT")
    # CREATE INDEX CONCURRENTLY holds this lock.
    with transaction(postgres, "LOCK orders IN SHARE UPDATE EXCLUSIVE MODE", "empty"):
        sql("DELETE FROM orders WHERE id = 1")
        assert operations(klamm, "empty", "orders", 6) == "c1 c2 c3 u2 d3 d1"
    sql(f"ALTER TABLE orders RENAME n TO paid; BEGIN; {first_changes('seeded')}; ALTER TABLE seeded RENAME n TO paid; COMMIT")
    assert events(klamm, "empty.public.orders", 7)[6]["after"] == events(klamm, "empty.public.seeded", 7)[6]["after"] == {"id": 2, "paid": 1}
    operations(klamm, "empty", "wider", 7)
    sql("INSERT INTO wider VALUES (4); CREATE TABLE private (n int)")
    assert operations(klamm, "empty", "wider", 8) == "c1 c2 c3 u2 d3 r1 r2 c4"

    def problems():
        with urllib.request.urlopen(f"{klamm.url('admin')}/health") as response:
            return [one["problem"] for one in json.load(response)["problems"] if one["name"] == "KlammConnectorBlocksUpdates"]

    remedy = "ALTER TABLE public.private REPLICA IDENTITY FULL"
    connect.wait_for("empty", trace=remedy)
    eventually(lambda: [remedy in problem for problem in problems()], [True])
    sql(f"{remedy}; DELETE FROM private")
    eventually(problems, [])
    connect.ask("DELETE", "/connectors/empty")


def test_the_publications_of_release_0_5_0_break_no_update_and_one_statement_gives_them_every_event(klamm, connect, postgres):
    sql = lambda statements: postgres.sql(statements, "older")
    postgres.sql("CREATE DATABASE older")
    sql("""CREATE PUBLICATION older; CREATE PUBLICATION older_inserts FOR ALL TABLES WITH (publish = 'insert, truncate');
        COMMENT ON PUBLICATION older IS 'Managed by Klamm'; COMMENT ON PUBLICATION older_inserts IS 'Managed by Klamm'""")
    capture_database(connect, postgres, "older")
    with logged_but_not_visible(postgres, f"{first_changes('listed')}; CREATE TABLE keyless (id int); INSERT INTO keyless VALUES (1); DELETE FROM keyless", "older"):
        assert operations(klamm, "older", "keyless", 1) == "c1"
    sql("BEGIN; CREATE TABLE whole_rows (id int); ALTER TABLE whole_rows REPLICA IDENTITY FULL; INSERT INTO whole_rows VALUES (1); COMMIT")
    assert operations(klamm, "older", "listed", 2) == "r1 r2" and operations(klamm, "older", "whole_rows", 1) == "c1"
    connect.wait_for("older", trace="may be missing for public.whole_rows")
    sql("ALTER PUBLICATION older_inserts SET (publish = 'insert, update, delete, truncate')")
    sql(f"BEGIN; {first_changes('whole')}; DELETE FROM listed WHERE id = 1; INSERT INTO keyless VALUES (2); COMMIT")
    connect.wait_for("older", trace="rejects UPDATE and DELETE on public.keyless because of the publication older_inserts")
    sql("INSERT INTO listed VALUES (4); INSERT INTO whole VALUES (4)")
    assert operations(klamm, "older", "keyless", 2) == "c1 c2"
    assert operations(klamm, "older", "listed", 4) == "r1 r2 d1 c4"
    assert operations(klamm, "older", "whole", 6) == "c1 c2 c3 u2 d3 c4"
    connect.ask("DELETE", "/connectors/older")


def test_a_role_that_may_not_list_a_new_table_names_the_statement_and_loses_no_change(klamm, connect, postgres):
    postgres.sql("""CREATE ROLE demoted SUPERUSER REPLICATION LOGIN PASSWORD 'p'; CREATE TABLE demoted (id int PRIMARY KEY);
        INSERT INTO demoted VALUES (1)""")
    capture(connect, postgres, "demoted", **{"table.include.list": "public.demoted.*", "database.user": "demoted", "database.password": "p", "tombstones.on.delete": False})
    events(klamm, "demoted.public.demoted", 1)
    pause(connect, postgres, "demoted")
    postgres.sql("""ALTER ROLE demoted NOSUPERUSER; CREATE TABLE demoted_new (id int PRIMARY KEY, n int);
        GRANT SELECT ON demoted_new TO demoted; INSERT INTO demoted_new VALUES (1, 0), (2, 0)""")
    connect.ask("PUT", "/connectors/demoted/resume")
    advice = "run this as a superuser, and restart the task: "
    trace = connect.wait_for("demoted", "FAILED", trace=advice)["trace"]
    postgres.sql("DELETE FROM demoted_new WHERE id = 1; UPDATE demoted_new SET n = 1")
    postgres.sql(trace.partition(advice)[2].splitlines()[0])
    connect.ask("POST", "/connectors/demoted/tasks/0/restart")
    assert [(event["op"], event["after"]) for event in events(klamm, "demoted.public.demoted_new", 1)] == [("r", {"id": 2, "n": 1})]
    connect.ask("DELETE", "/connectors/demoted")


@pytest.mark.parametrize("mode", with_repeats(["initial", "no_data"], "no_data"))
def test_a_table_that_joins_the_list_gets_one_snapshot_or_none(klamm, connect, postgres, mode):
    name, added = f"joined_{mode}", f"joined_{mode}_added"
    postgres.sql(f"CREATE TABLE {name} (id int PRIMARY KEY); CREATE TABLE {added} (id int PRIMARY KEY, n int); INSERT INTO {added} VALUES (1, 0)")
    settings = {"snapshot.mode": mode}
    capture(connect, postgres, name, **settings)
    connect.wait_for(name)
    postgres.sql(f"INSERT INTO {name} VALUES (1)")
    events(klamm, f"{name}.public.{name}", 1)
    pause(connect, postgres, name)
    # A paused connector keeps its task, which may resume with the old list before it gets the new one.
    connect.ask("PUT", f"/connectors/{name}/stop")
    eventually(lambda: connect.ask("GET", f"/connectors/{name}/tasks"), [])
    postgres.sql(f"INSERT INTO {added} VALUES (2, 0); UPDATE {added} SET n = 1 WHERE id = 2")
    capture(connect, postgres, name, **settings, **{"table.include.list": f"public.{name}.*"})
    connect.ask("PUT", f"/connectors/{name}/resume")
    expected = [("r", 1, 0), ("r", 2, 1)] if mode == "initial" else []
    events(klamm, f"{name}.public.{added}", len(expected))
    eventually(lambda: postgres.sql(f"SELECT pubname FROM pg_publication_tables WHERE tablename = '{added}'"), [[name]])
    eventually(lambda: added not in json.dumps(connect.ask("GET", f"/connectors/{name}/offsets")), True)
    postgres.sql(f"INSERT INTO {added} VALUES (3, 0)")
    found = events(klamm, f"{name}.public.{added}", len(expected) + 1)
    assert [(event["op"], *event["after"].values()) for event in found] == [*expected, ("c", 3, 0)]
    connect.ask("DELETE", f"/connectors/{name}")


def test_an_existing_publication_gets_the_new_partitions_of_its_table_without_a_key(klamm, connect, postgres):
    postgres.sql("""CREATE TABLE clicks (day int) PARTITION BY LIST (day); CREATE TABLE clicks_1 PARTITION OF clicks FOR VALUES IN (1);
        CREATE PUBLICATION clicks FOR TABLE clicks_1; INSERT INTO clicks VALUES (1)""")
    capture(connect, postgres, "clicks", **{"table.include.list": "public.clicks_.*"})
    events(klamm, "clicks.public.clicks_1", 1)
    postgres.sql("CREATE TABLE clicks_2 PARTITION OF clicks FOR VALUES IN (2); CREATE TABLE clicks_other (day int)")
    connect.wait_for("clicks", trace='run ALTER PUBLICATION "clicks" ADD TABLE ONLY "public"."clicks_other"')
    postgres.sql("DELETE FROM clicks_other; INSERT INTO clicks VALUES (2)")
    assert [event["after"] for event in events(klamm, "clicks.public.clicks_2", 1)] == [{"day": 2}]
    connect.ask("DELETE", "/connectors/clicks")


def test_a_replica_identity_is_not_set_beside_a_long_transaction_nor_against_updates(connect, postgres):
    postgres.sql("CREATE TABLE used (id int PRIMARY KEY)")
    with transaction(postgres, "TABLE used"):
        capture(connect, postgres, "used", **{"replica.identity.autoset.values": "public.used:FULL"})
        connect.wait_for("used", "FAILED", trace="waits to lock public.used: a transaction of the server's process")
    connect.wait_for("used")
    capture(connect, postgres, "used", **{"replica.identity.autoset.values": "public.used:NOTHING"})
    connect.wait_for("used", "FAILED", trace="PostgreSQL would reject its updates")
    assert postgres.sql("DELETE FROM used; SELECT relreplident FROM pg_class WHERE relname = 'used'") == [["f"]]
    connect.ask("DELETE", "/connectors/used")


def test_the_lsn_of_a_key_rises_through_snapshots_and_open_transactions(klamm, connect, postgres):
    postgres.sql("CREATE TABLE rising (id int PRIMARY KEY, n int); INSERT INTO rising VALUES (1, 0)")
    overrides = "snapshot.select.statement.overrides"
    # The first attempt creates the slot, which would wait for the open transaction.
    capture(connect, postgres, "rising", **{overrides: "public.none", f"{overrides}.public.none": "SELECT 1"})
    connect.wait_for("rising", "FAILED", trace="public.none")
    with transaction(postgres, "UPDATE rising SET n = 1") as session:
        capture(connect, postgres, "rising")
        events(klamm, "rising.public.rising", 1)
        session.communicate("COMMIT;")
    connect.ask("POST", "/connectors/rising/signal", {"type": "execute-snapshot", "data": {"data-collections": ["public.rising"]}})
    events(klamm, "rising.public.rising", 3)
    postgres.sql("UPDATE rising SET n = 2")
    found = events(klamm, "rising.public.rising", 4)
    positions = [event["source"]["lsn"] for event in found]
    assert [event["op"] for event in found] == ["r", "u", "r", "u"]
    assert positions == sorted(set(positions))
    connect.ask("DELETE", "/connectors/rising")


def test_a_snapshots_query_computes_in_the_applications_time_zone(klamm, connect, postgres):
    postgres.sql("""
        CREATE ROLE western SUPERUSER LOGIN PASSWORD 'p'; ALTER ROLE western SET TimeZone = 'America/Los_Angeles';
        CREATE TABLE zoned (id int PRIMARY KEY, at timestamptz, span tstzrange);
        INSERT INTO zoned VALUES (1, '2026-03-02 04:00Z', '[2026-03-02 04:00Z,)');
    """)
    capture(connect, postgres, "zoned", **{
        "database.user": "western", "database.password": "p", "snapshot.select.statement.overrides": "public.zoned",
        "snapshot.select.statement.overrides.public.zoned": "SELECT * FROM zoned WHERE at::date = '2026-03-01'"})
    changes(klamm, "zoned", 1)
    postgres.sql("UPDATE zoned SET id = 1")
    row = {"id": 1, "at": "2026-03-02T04:00:00.000000Z", "span": '["2026-03-02 04:00:00+00",)'}
    assert changes(klamm, "zoned", 2) == [("r", row), ("u", row)]
    connect.ask("DELETE", "/connectors/zoned")


def test_the_status_names_missing_tables_and_generated_columns(connect, postgres):
    postgres.sql("""
        CREATE TABLE named (id int PRIMARY KEY, unwanted int GENERATED ALWAYS AS (id) STORED, twice int GENERATED ALWAYS AS (id * 2) STORED);
        CREATE PUBLICATION named FOR TABLE named;
    """)
    capture(connect, postgres, "named", **{"table.include.list": "public.named.*,public.misspelt", "column.exclude.list": ".*unwanted"})
    trace = connect.wait_for("named", trace="public.misspelt matches no table")["trace"]
    assert "the generated columns public.named.twice." in trace
    connect.ask("DELETE", "/connectors/named")


def test_a_snapshot_leaves_out_the_tables_that_the_users_publication_lacks(klamm, connect, postgres):
    postgres.sql("""CREATE TABLE a_unpublished AS SELECT 1 AS id; CREATE TABLE chosen (id int PRIMARY KEY);
        INSERT INTO chosen VALUES (1); CREATE PUBLICATION chosen FOR TABLE chosen""")
    capture(connect, postgres, "chosen", **{"table.include.list": "", "publication.autocreate.mode": "disabled"})
    changes(klamm, "chosen", 1)
    assert connect.ask("GET", "/connectors/chosen/topics") == {"chosen": {"topics": ["chosen.public.chosen"]}}
    connect.ask("DELETE", "/connectors/chosen")
