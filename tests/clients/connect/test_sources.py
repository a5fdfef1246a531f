"""Sources do what their settings say, or refuse them."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import json
import subprocess
from unittest.mock import ANY

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from databases import Standby
from test_connect import (  # noqa: F401 (fixtures)
    DEBEZIUM,
    PLAIN,
    change_capture,
    connect,
    eventually,
    klamm,
    pair,
    postgres,
    seed,
)
from worker import Refused, read, value


@pytest.fixture
def capture(connect, postgres):
    """Starts a capture, which ends with the test."""
    names = []

    def start(name, settings):
        names.append(name)
        connect.ask("PUT", f"/connectors/{name}/config", change_capture(postgres, name, **settings))

    yield start
    for name in names:
        connect.ask("DELETE", f"/connectors/{name}")


def records(klamm, topic, count, **more):
    """Keys and values."""
    messages = read(klamm.bootstrap, topic, count, more=0, **more)
    return [tuple(part and json.loads(part) for part in (message.key(), message.value())) for message in messages]


def produce(klamm, topic, *pairs):
    producer = Producer({"bootstrap.servers": klamm.bootstrap})
    for key, text in pairs:
        producer.produce(topic, text, key, partition=0)
    assert producer.flush(60) == 0


SCRIPT = {"transforms": "keep", "transforms.keep.type": "io.debezium.transforms.Filter"}


def test_new_settings_are_refused_by_name_and_stored_ones_only_if_they_lose_data(klamm, connect, postgres):
    postgres.sql("CREATE TABLE kept (id int PRIMARY KEY); INSERT INTO kept VALUES (1)")
    settings = change_capture(postgres, "kept", **{"name": "kept", "table.include.list": "public.kept",
                                                   "snapshot.query.mode": "custom", "slot.nmae": "x", "max.queue.size": 9})
    with pytest.raises(Refused, match="(?s)400.*snapshot.query.mode is not supported.*Kafka Connect itself"):
        connect.ask("PUT", "/connectors/kept/config", settings | SCRIPT)
    answer = connect.ask("PUT", f"/connector-plugins/{DEBEZIUM}/config/validate", settings)
    assert [entry["value"]["name"] for entry in answer["configs"] if entry["value"]["errors"]] == ["snapshot.query.mode"]
    assert [text.split(":")[0] for text in answer["warnings"]] == ["max.queue.size has no effect", "slot.nmae is unknown"]

    def store(settings):
        """Writes the records of a worker that has accepted the settings."""
        texts = {name: str(setting) for name, setting in settings.items()}
        record = json.dumps({"properties": texts})
        produce(klamm, "connect-configs", ("task-kept-0", record), ("commit-kept", '{"tasks": 1}'), ("connector-kept", record))

    store(settings)
    assert records(klamm, "kept.public.kept", 1)[0][0] == {"id": 1}
    status = connect.ask("GET", "/connectors/kept/status")["connector"]
    assert "snapshot.query.mode is not supported" in status["trace"] and "nearest known name is slot.name" in status["trace"]
    store(settings | SCRIPT)
    connect.wait_for("kept", "FAILED", tasks=2, trace="transforms.keep.type is not supported")
    connect.ask("DELETE", "/connectors/kept")


def test_a_slot_can_fail_over_where_the_server_allows_it_and_times_get_a_zone(klamm, postgres, capture):
    postgres.sql("CREATE TABLE zoned (at timestamptz PRIMARY KEY); INSERT INTO zoned VALUES ('2024-02-29 20:00:00.5Z')")
    capture("zoned", {"table.include.list": "public.zoned", "slot.failover": True, "transforms": "t",
                      "transforms.t.type": "io.debezium.transforms.TimezoneConverter", "transforms.t.converted.timezone": "+05:30"})
    assert records(klamm, "zoned.public.zoned", 1)[0][1]["after"] == {"at": "2024-03-01T01:30:00.5+05:30"}
    [[version, failover]] = postgres.sql("""
        SELECT current_setting('server_version_num'), coalesce(to_jsonb(s) ->> 'failover', 'none')
        FROM pg_replication_slots s WHERE slot_name = 'zoned'
    """)
    assert failover == ("true" if int(version) >= 170_000 else "none")


def test_columns_are_hidden_and_keys_stay_whole(klamm, postgres, capture):
    postgres.sql("""
        CREATE DOMAIN code AS varchar(8); CREATE DOMAIN mail AS code;
        CREATE TABLE people (tenant int NOT NULL, id int NOT NULL, card text, mail mail, codes code[], body text,
            PRIMARY KEY (id, tenant) INCLUDE (card));
        CREATE TABLE cards (card text UNIQUE); INSERT INTO cards VALUES ('clear');
        CREATE TABLE names (name text UNIQUE); INSERT INTO names VALUES ('Ada');
        INSERT INTO people VALUES (1, 1, 'clear', 'bc', '{a}', ''), (1, 2, 'left out', '', '{}', '');
    """)
    capture("hidden", {
        "table.include.list": "public.(people|cards|names)",
        "column.exclude.list": ".*tenant", "message.key.columns": "public.people:id,tenant", "column.mask.with.2.chars": ".*card",
        "column.mask.hash.v2.SHA-256.with.salt.a": "public.people.mail", "replica.identity.autoset.values": ".*:FULL",
        "snapshot.select.statement.overrides": "public.people",
        "snapshot.select.statement.overrides.public.people": "SELECT codes, mail, card, id, tenant FROM people WHERE id = 1",
        "topic.creation.default.max.message.bytes": 3_000_000,
    })
    assert [records(klamm, f"hidden.public.{table}", 1)[0][0] for table in ("cards", "names")] == [None, {"name": "Ada"}]
    row = {"id": 1, "card": "**", "mail": "ba7816bf", "codes": ["a"], "body": None}
    [(key, change)] = records(klamm, "hidden.public.people", 1)
    assert (list(key.items()), change["after"]) == ([("id", 1), ("tenant", 1)], row)
    postgres.sql("UPDATE people SET body = repeat('x', 2000000) WHERE id = 1")
    _, (_, change) = records(klamm, "hidden.public.people", 2)
    assert (change["before"], change["after"]) == (row | {"body": ""}, row | {"body": "x" * 2_000_000})
    admin = AdminClient({"bootstrap.servers": klamm.bootstrap})
    [configs] = admin.describe_configs([ConfigResource("topic", "hidden.public.people")]).values()
    assert configs.result()["max.message.bytes"].value == "3000000"


def test_a_table_that_the_snapshot_leaves_out_gets_all_changes_of_the_slot(klamm, postgres, capture):
    postgres.sql("""
        CREATE TABLE copied (id int PRIMARY KEY); CREATE TABLE followed (id int PRIMARY KEY);
        CREATE PUBLICATION chosen FOR TABLE copied, followed;
        SELECT pg_create_logical_replication_slot('chosen', 'pgoutput');
        BEGIN; INSERT INTO copied VALUES (1); INSERT INTO followed VALUES (1); COMMIT;
    """)
    capture("chosen", {"table.include.list": "public.(copied|followed)", "snapshot.include.collection.list": "public.copied"})
    assert [records(klamm, f"chosen.public.{table}", 1)[0][1]["op"] for table in ("copied", "followed")] == ["r", "c"]


def test_a_copy_alone_needs_no_slot_and_can_come_from_a_standby(klamm, connect, postgres, capture):
    postgres.sql("CREATE TABLE alone (id int PRIMARY KEY); INSERT INTO alone VALUES (1)")
    standby = Standby(postgres)
    try:
        settings = {"table.include.list": "public.alone", "database.port": standby.port}
        capture("alone", settings | {"snapshot.mode": "initial_only"})
        assert records(klamm, "alone.public.alone", 1)[0][1]["after"] == {"id": 1}
        assert standby.sql("SELECT count(*) FROM pg_replication_slots") == [["0"]]
    finally:
        standby.remove()


@pytest.mark.parametrize(("name", "has_slot", "expected"), [("early", True, [1, 2, 3]), ("late", False, [1, 3])])
def test_a_mend_after_a_copy_alone_keeps_the_slot_that_it_finds(klamm, connect, postgres, capture, name, has_slot, expected):
    postgres.sql(f"CREATE TABLE {name} (id int PRIMARY KEY); INSERT INTO {name} VALUES (1); CREATE PUBLICATION {name} FOR TABLE {name}")
    if has_slot:
        postgres.sql(f"SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')")
    settings = {"table.include.list": f"public.{name}"}
    capture(name, settings | {"snapshot.mode": "initial_only"})
    offsets = lambda: connect.ask("GET", f"/connectors/{name}/offsets")["offsets"]
    eventually(lambda: ["snapshot" in entry["offset"] for entry in offsets()], [False])
    postgres.sql(f"INSERT INTO {name} VALUES (2)")
    connect.ask("PUT", f"/connectors/{name}/config", change_capture(postgres, name, **settings, **{"snapshot.mode": "no_data"}))
    connect.wait_for(name, "FAILED", trace=f"initial_only, which keeps no position in the log. To go on with the slot {name},")
    connect.ask("POST", f"/connectors/{name}/mend")
    reading = f"SELECT count(*) FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid WHERE slot_name = '{name}'"
    eventually(lambda: postgres.sql(reading), [["1"]])
    postgres.sql(f"INSERT INTO {name} VALUES (3)")
    assert [change["after"]["id"] for _, change in records(klamm, f"{name}.public.{name}", len(expected))] == expected


def test_a_copy_alone_may_have_a_generated_key_and_tells_of_what_it_ignores(klamm, connect, postgres, capture):
    postgres.sql("CREATE TABLE shown (card text, bare text GENERATED ALWAYS AS (replace(card, ' ', '')) STORED); INSERT INTO shown VALUES ('1 2')")
    capture("shown", {"table.include.list": "public.shown", "snapshot.mode": "initial_only", "column.exclude.list": ".*card",
                      "message.key.columns": "public.shown:bare"})
    assert records(klamm, "shown.public.shown", 1)[0][0] == {"bare": "12"}
    connect.ask("POST", "/connectors/shown/signal", {"type": "execute-snapshot", "data": {"data-collections": ["public.shown"]}})
    eventually(lambda: "a signal is ignored: snapshot.mode is initial_only" in klamm.log.read_text(), True)


@pytest.mark.parametrize("mode", ["initial", "no_data"])
def test_a_named_key_is_refused_if_changes_come_without_a_column_of_it(connect, postgres, capture, mode):
    name = f"named_{mode}"
    postgres.sql(f"""
        CREATE TABLE {name} (id int PRIMARY KEY, part int DEFAULT 0, twice int GENERATED ALWAYS AS (id * 2) STORED);
        CREATE PUBLICATION {name} FOR TABLE {name}; SELECT pg_create_logical_replication_slot('{name}', 'pgoutput');
        INSERT INTO {name} VALUES (1);
    """)
    capture(name, {"table.include.list": f"public.{name}", "snapshot.mode": mode, "message.key.columns": f"public.{name}:part,twice"})
    connect.wait_for(name, "FAILED", trace=f"message.key.columns: public.{name}.twice is generated")


def test_the_first_copy_lacks_generated_columns_as_changes_do_and_no_key_is_cut_short_by_them(klamm, postgres, capture):
    postgres.sql("""
        CREATE TABLE made (id int, twice int GENERATED ALWAYS AS (id * 2) STORED, part int DEFAULT 0, PRIMARY KEY (part, twice));
        INSERT INTO made VALUES (1);
    """)
    capture("made", {"table.include.list": "public.made"})
    records(klamm, "made.public.made", 1)
    postgres.sql("INSERT INTO made VALUES (2)")
    found = [(key, change["after"]) for key, change in records(klamm, "made.public.made", 2)]
    assert found == [(None, {"id": 1, "part": 0}), (None, {"id": 2, "part": 0})]


def test_a_partitioned_table_is_copied_followed_and_copied_again_on_a_signal_from_a_topic(klamm, connect, postgres, capture):
    postgres.sql("""
        CREATE TABLE parts (id int PRIMARY KEY) PARTITION BY RANGE (id);
        CREATE TABLE low PARTITION OF parts FOR VALUES FROM (0) TO (10);
        CREATE TABLE high PARTITION OF parts FOR VALUES FROM (10) TO (99);
        INSERT INTO parts VALUES (1), (11);
    """)
    capture("leaves", {"table.include.list": "public.parts"})
    capture("whole", {"table.include.list": "public.parts", "publish.via.partition.root": True,
                     "signal.enabled.channels": "kafka"})
    connect.wait_for("leaves", "FAILED", trace="publish.via.partition.root=true")
    records(klamm, "whole.public.parts", 2)
    postgres.sql("INSERT INTO parts VALUES (2)")
    records(klamm, "whole.public.parts", 3)
    signal = json.dumps({"type": "execute-snapshot", "data": {"data-collections": ["public.parts"]}})
    produce(klamm, "whole-signal", ("whole", "no json"), ("other", signal), ("whole", signal))
    found = [(change["op"], key["id"]) for key, change in records(klamm, "whole.public.parts", 6)]
    assert found == [("r", 1), ("r", 11), ("c", 2), ("r", 1), ("r", 2), ("r", 11)]
    position = {"partition": {"signal_topic": "whole-signal", "partition": 0}, "offset": {"offset": 3, "topic_id": ANY}}
    eventually(lambda: position in connect.ask("GET", "/connectors/whole/offsets")["offsets"], True)


def test_changes_are_numbered_within_their_transaction_and_become_cloud_events(klamm, connect, postgres, capture):
    postgres.sql("CREATE TABLE steps (id int PRIMARY KEY); INSERT INTO steps VALUES (0)")
    numbered = {"table.include.list": "public.steps", "provide.transaction.metadata": True, "max.batch.size": 1}
    capture("plain", numbered)
    capture("cloud", numbered | {"value.converter": "io.debezium.converters.CloudEventsConverter"})
    for name in ("plain", "cloud"):
        records(klamm, f"{name}.public.steps", 1)
    postgres.sql("BEGIN; INSERT INTO steps VALUES (1); DELETE FROM steps WHERE id = 0; COMMIT")
    _, (_, insert), (_, delete), _ = records(klamm, "plain.public.steps", 4)
    (_, begin), (_, end) = records(klamm, "plain.transaction", 2)
    assert [change["transaction"]["total_order"] for change in (insert, delete)] == [1, 2]
    assert (begin["status"], begin["id"]) == ("BEGIN", insert["transaction"]["id"])
    assert (end["status"], end["data_collections"]) == ("END", [{"data_collection": "public.steps", "event_count": 2}])
    _, (_, event) = records(klamm, "cloud.public.steps", 2)
    assert (event["specversion"], event["source"]) == ("1.0", "/debezium/postgresql/cloud")
    assert (event["iodebeziumop"], event["iodebeziumtxtotalorder"]) == ("c", "1")
    assert event["data"]["payload"] == {"before": None, "after": {"id": 1}}


@pytest.mark.parametrize("mode", ["incrementing", "timestamp+incrementing"])
def test_polling_misses_no_row_that_commits_after_a_later_one(klamm, connect, postgres, mode):
    name = f"late_{mode[0]}"
    postgres.sql(f"CREATE TABLE {name} (id serial PRIMARY KEY, at timestamptz NOT NULL DEFAULT now())")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen(["psql", "-XqAt"], env=postgres.environment(), **pipes) as slow:
        print(f"BEGIN; INSERT INTO {name} DEFAULT VALUES RETURNING id;", file=slow.stdin, flush=True)
        assert slow.stdout.readline() == "1\n"
        postgres.sql(f"INSERT INTO {name} DEFAULT VALUES")
        settings = {"mode": mode, "timestamp.column.name": "at", "table.whitelist": name, "poll.interval.ms": 50}
        connect.ask("PUT", f"/connectors/{name}/config", seed(postgres) | settings)
        looked = f"SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%SELECT (%{name}%' AND state = 'idle'"
        eventually(lambda: postgres.sql(looked), [["1"]])
        slow.communicate("COMMIT;")
    assert [value(message)["id"] for message in read(klamm.bootstrap, f"postgres-{name}", 2, more=0)] == [1, 2]
    connect.ask("DELETE", f"/connectors/{name}")


@pytest.fixture
def poll(connect, postgres):
    """Starts a poller for the table of its name, which ends with the test. The topic is `postgres-NAME`."""
    names = set()

    def start(name, settings):
        names.add(name)
        own = {"table.whitelist": name, "poll.interval.ms": 50}
        connect.ask("PUT", f"/connectors/{name}/config", seed(postgres) | PLAIN | own | settings)

    yield start
    for name in names:
        connect.ask("DELETE", f"/connectors/{name}")


def polled(klamm, name, count):
    return [row for _, row in records(klamm, f"postgres-{name}", count)]


def polled_ids(klamm, name, count):
    return [row["id"] for row in polled(klamm, name, count)]


def store_offset(klamm, connect, name, offset):
    """Writes an offset as an earlier release or the Java connector did."""
    # The worker has its topics once it lists connectors.
    connect.ask("GET", "/connectors")
    key = json.dumps([name, {"protocol": "1", "table": f"public.{name}"}], separators=(",", ":"))
    produce(klamm, "connect-offsets", (key, json.dumps(offset)))


def by_time(columns):
    return {"mode": "timestamp+incrementing", "timestamp.column.name": columns}


def in_zone(postgres, zone):
    """The settings for a server whose sessions have a time zone."""
    return {"connection.url": f"{seed(postgres)['connection.url']}?options=-c%20TimeZone={zone}"}


@pytest.mark.parametrize(("name", "created", "zone"), [("two", "timestamptz", "UTC"), ("mixed", "timestamp", "Asia/Tokyo"),
                                                       ("dated", "date", "UTC")])
def test_a_pollers_position_is_the_time_that_it_orders_by(klamm, postgres, poll, name, created, zone):
    postgres.sql(f"""
        CREATE TABLE {name} (id int PRIMARY KEY, created {created} NOT NULL, updated timestamptz);
        INSERT INTO {name} VALUES (1, '2020-01-01'), (2, '2020-01-02'), (3, '2020-01-03');
    """)
    poll(name, by_time("updated,created") | {"db.timezone": zone} | in_zone(postgres, "America/Denver"))
    polled(klamm, name, 3)
    for count, changed in (4, 1), (5, 2):
        postgres.sql(f"UPDATE {name} SET updated = now() WHERE id = {changed}")
        assert polled_ids(klamm, name, count) == [1, 2, 3, 1, 2][:count]


def test_a_polled_query_is_ordered_by_its_results_and_may_have_a_condition(klamm, postgres, poll):
    postgres.sql("CREATE TABLE halved (id int PRIMARY KEY); INSERT INTO halved VALUES (1), (10), (20)")
    query = "SELECT id / 2 AS id FROM halved WHERE id > 1"
    poll("halved", {"table.whitelist": "", "query": query, "topic.prefix": "postgres-halved"})
    polled(klamm, "halved", 2)
    postgres.sql("INSERT INTO halved VALUES (30)")
    assert polled_ids(klamm, "halved", 3) == [5, 10, 15]


@pytest.mark.parametrize(("name", "mode", "suffix"), [("tied", "incrementing", ", t.hidden FOR SHARE OF t"), ("bulky", "bulk", "WHERE t.hidden = 2")])
def test_a_suffix_may_name_the_tables_of_its_query(klamm, postgres, poll, name, mode, suffix):
    postgres.sql(f"CREATE TABLE {name} (id int, hidden int, price money, tags int[]); INSERT INTO {name} VALUES (1, 2, 1.5, '{{3}}')")
    poll(name, {"table.whitelist": "", "query": f"SELECT id, price, tags FROM {name} t", "query.suffix": suffix, "mode": mode,
                "topic.prefix": f"postgres-{name}", "poll.interval.ms": 3_600_000})
    # No offset tells whether a bulk source has run before, so it gains no field.
    assert polled(klamm, name, 1) == [{"id": 1, "price": 1.5} | ({} if mode == "bulk" else {"tags": [3]})]


def test_one_row_in_the_servers_zone_costs_no_rows_in_utc(klamm, connect, postgres, poll):
    postgres.sql("""CREATE TABLE stray (id int PRIMARY KEY, at timestamp NOT NULL);
        INSERT INTO stray VALUES (1, now() AT TIME ZONE 'UTC'), (2, now() AT TIME ZONE 'Asia/Tokyo')""")
    poll("stray", by_time("at") | in_zone(postgres, "Asia/Tokyo"))
    connect.wait_for("stray", trace="set db.timezone")
    postgres.sql("INSERT INTO stray VALUES (3, now() AT TIME ZONE 'UTC')")
    assert polled_ids(klamm, "stray", 2) == [1, 3]


@pytest.mark.parametrize(("name", "zone", "settings", "offset_hours"), [("tokyo", "Asia/Tokyo", {"db.timezone": "Asia/Tokyo"}, 9),
                                                                        ("unsaid", "America/Lima", {}, 0),
                                                                        ("ahead", "Asia/Tokyo", {"timestamp.delay.interval.ms": -32_400_000}, 0)])
def test_a_local_time_is_polled_at_once_and_read_in_its_zone(klamm, postgres, poll, name, zone, settings, offset_hours):
    [[local_ms]] = postgres.sql(f"""
        SET TimeZone = '{zone}';
        CREATE TABLE {name} (id serial PRIMARY KEY, at timestamp(3) NOT NULL DEFAULT now(), opens time DEFAULT '10:00');
        INSERT INTO {name} DEFAULT VALUES RETURNING (extract(epoch FROM at) * 1000)::bigint;
    """)
    poll(name, by_time("at") | in_zone(postgres, zone) | settings)
    assert polled(klamm, name, 1) == [{"id": 1, "at": int(local_ms) - offset_hours * 3_600_000, "opens": (10 - offset_hours) * 3_600_000}]


@pytest.mark.parametrize(("name", "stored_hour"), [("by_klamm", 10), ("by_java", 1)])
def test_a_stored_position_goes_on_after_its_row_once_the_zone_is_set(klamm, connect, postgres, poll, name, stored_hour):
    postgres.sql(f"""
        CREATE TABLE {name} (id int PRIMARY KEY, at timestamp NOT NULL);
        INSERT INTO {name} VALUES (1, '1970-01-01 09:30'), (2, '1970-01-01 10:00'), (3, '1970-01-01 10:30');
    """)
    store_offset(klamm, connect, name, {"incrementing": 2, "timestamp": stored_hour * 3_600_000, "timestamp_nanos": 0})
    poll(name, by_time("at") | {"db.timezone": "Asia/Tokyo"})
    assert polled_ids(klamm, name, 1) == [3]


def test_other_types_are_polled_unless_the_table_was_read_without_them(klamm, connect, postgres, poll):
    postgres.sql("""
        CREATE EXTENSION citext;
        CREATE TABLE rare (id int PRIMARY KEY, tags int[], grid int[][], mail citext NOT NULL, host inet, took interval);
        INSERT INTO rare VALUES (1, '{1,NULL}', '{{1},{2}}', 'Ada@b', '10.0.0.1', '1 day 02:00');
        CREATE TABLE rare_before AS TABLE rare; ALTER TABLE rare_before ADD PRIMARY KEY (id);
    """)
    store_offset(klamm, connect, "rare_before", {"incrementing": 0})
    poll("rare", {})
    poll("rare_before", {})
    row = {"id": 1, "tags": [1, None], "grid": "{{1},{2}}", "mail": "Ada@b", "host": "10.0.0.1", "took": "1 day 02:00:00"}
    assert [polled(klamm, name, 1) for name in ("rare", "rare_before")] == [[row], [{"id": 1}]]
    connect.wait_for("rare_before", trace="leave out the columns tags, grid, mail, host, took")
    poll("rare", {"batch.max.rows": 5})
    postgres.sql("INSERT INTO rare (id, mail) VALUES (2, '')")
    assert polled(klamm, "rare", 2)[1].keys() == row.keys()


def test_a_listed_table_is_polled_if_it_is_partitioned_and_named_if_it_is_missing(klamm, connect, postgres, poll):
    postgres.sql("""
        CREATE TABLE split (id int PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE split_rest PARTITION OF split DEFAULT;
        INSERT INTO split VALUES (1);
    """)
    poll("split", {"table.whitelist": "split,mispelt", "table.poll.interval.ms": 200})
    assert polled_ids(klamm, "split", 1) == [1]
    connect.wait_for("split", trace="match no table: mispelt in table.whitelist")
    postgres.sql("CREATE TABLE mispelt (id int PRIMARY KEY)")
    eventually(lambda: connect.ask("GET", "/connectors/split/tasks/0/status").get("trace"), None)


def test_an_old_null_under_a_constraint_that_is_not_valid_is_polled(klamm, postgres, poll):
    if postgres.version() < 18:
        pytest.skip("NOT NULL NOT VALID needs PostgreSQL 18")
    postgres.sql("""
        CREATE TABLE unchecked (id int PRIMARY KEY, n int); INSERT INTO unchecked VALUES (1, NULL);
        ALTER TABLE unchecked ADD NOT NULL n NOT VALID;
    """)
    poll("unchecked", {})
    assert polled(klamm, "unchecked", 1) == [{"id": 1, "n": None}]


def test_a_row_that_is_too_large_or_has_no_value_in_its_schema_is_a_bad_record(klamm, connect, postgres, poll):
    admin = AdminClient({"bootstrap.servers": klamm.bootstrap})
    admin.create_topics([NewTopic("postgres-bad", 1, config={"max.message.bytes": "2000"})])["postgres-bad"].result()
    postgres.sql("""
        CREATE TABLE bad (id int PRIMARY KEY, body text, price numeric(5, 2));
        INSERT INTO bad SELECT n, repeat('x', CASE n WHEN 2 THEN 3000 ELSE 700 END), CASE n WHEN 4 THEN 'NaN'::numeric END
        FROM generate_series(1, 9) n;
    """)
    poll("bad", {})
    connect.wait_for("bad", "FAILED", trace="the row of public.bad with id = 4: column price")
    poll("bad", {"errors.tolerance": "all"})
    assert polled_ids(klamm, "bad", 7) == [1, 3, 5, 6, 7, 8, 9]
    connect.wait_for("bad", trace="has left out records. Since the task started: 2")


def test_an_oversized_first_change_is_left_out_and_a_dropped_truncation_is_reported(klamm, connect, postgres, capture):
    postgres.sql("CREATE TABLE vast (id int PRIMARY KEY, body text); INSERT INTO vast VALUES (1, repeat('x', 1100000)), (2, '')")
    capture("vast", {"table.include.list": "public.vast", "errors.tolerance": "all", "skipped.operations": "none",
                     "transforms": "t", "transforms.t.type": "io.debezium.transforms.ExtractNewRecordState"})
    assert records(klamm, "vast.public.vast", 1) == [({"id": 2}, {"id": 2, "body": ""})]
    connect.wait_for("vast", trace="max.message.bytes")
    postgres.sql("TRUNCATE vast")
    connect.wait_for("vast", trace="has dropped truncate events")


def test_a_converted_time_without_a_schema_is_a_time_in_a_table(klamm, connect, postgres):
    produce(klamm, "texts", (None, json.dumps({"at": "2024-03-01 10:00:00"})))
    settings = {name: setting for name, setting in seed(postgres).items() if name.startswith("connection.")}
    connect.ask("PUT", "/connectors/texts/config", settings | PLAIN | {
        "connector.class": "JdbcSinkConnector", "topics": "texts", "auto.create": True, "transforms": "t",
        "transforms.t.type": "TimestampConverter$Value", "transforms.t.field": "at", "transforms.t.target.type": "Timestamp",
        "transforms.t.format": "yyyy-MM-dd HH:mm:ss"})
    eventually(lambda: postgres.sql("SELECT to_regclass('texts')") != [[""]] and postgres.sql("TABLE texts"), [["2024-03-01 10:00:00"]])
    connect.ask("DELETE", "/connectors/texts")
