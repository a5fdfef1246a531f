"""The forms in which queries and the shell answer, and their answers after odd rows, partitioners and pauses."""

import base64
import json
import subprocess
import time
from collections import Counter

import pytest
import requests
from sql_cluster import PATIENCE, JsonProducer, SqlClient
from topic_admin import TopicAdmin

from client import eventually

DAY = 86_400_000
YEAR_2099 = 4_070_908_800_000
AFTER_MAX = "message.timestamp.after.max.ms"
KEYS = [f"k{number}" for number in range(20)]


@pytest.fixture
def sql(url):
    return SqlClient(url)


@pytest.fixture
def admin(broker):
    return TopicAdmin(broker)


def declare(sql, kind, name, partitions, more=""):
    key = "KEY" if kind == "STREAM" else "PRIMARY KEY"
    sql.run(f"CREATE {kind} {name} (k VARCHAR {key}, v BIGINT) WITH (KAFKA_TOPIC='{name}', VALUE_FORMAT='JSON', PARTITIONS={partitions}{more});")


def await_fault(sql, query, reason):
    return eventually(lambda: sql.explain(query)["records"]["faultsByReason"].get(reason), f"{query} counts {reason}", PATIENCE)


def post(url, path, text, properties=None, **headers):
    return requests.post(url + path, json={"ksql": text, "streamsProperties": properties or {}}, headers=headers, timeout=60)


def test_a_pull_query_of_a_stream_says_why_it_ends_and_one_of_a_table_does_not(url):
    assert post(url, "/ksql", """
        CREATE STREAM ended (k INT KEY, v INT) WITH (kafka_topic='ended', format='JSON', partitions=1);
        CREATE TABLE ends (k INT PRIMARY KEY, v INT) WITH (kafka_topic='ended', format='JSON');
        INSERT INTO ended VALUES (1, 10); INSERT INTO ended VALUES (2, 20);""").ok
    first, second = ({"row": {"columns": [v]}} for v in (10, 20))
    for rest, messages in [
        ("ended", [first, second, {"finalMessage": "Query Completed"}]),
        ("ended LIMIT 3", [first, second, {"finalMessage": "Query Completed"}]),
        ("ended LIMIT 1", [first, {"finalMessage": "Limit Reached"}]),
        ("ends LIMIT 1", [first]),
    ]:
        assert post(url, "/query", f"SELECT v FROM {rest};").json()[1:] == messages, rest
    no_scans = {"ksql.query.pull.table.scan.enabled": False}
    assert post(url, "/query", "SELECT v FROM ends WHERE k = 2;", no_scans).json()[1:] == [second]
    assert "missing key column" in post(url, "/query", "SELECT v FROM ends WHERE v = 20;", no_scans).json()["message"]
    assert "Arithmetic with null" in post(url, "/query", "SELECT v + NULL FROM ends;").json()["message"]


def test_rows_come_in_protobuf_with_their_schema(url):
    assert post(url, "/ksql", """
        CREATE STREAM packed (n INT, m MAP<STRING, INT>) WITH (kafka_topic='packed', value_format='JSON', partitions=1);
        INSERT INTO packed VALUES (300, MAP('a' := 1));""").ok
    protobuf = {"Accept": "application/vnd.ksql.v1+protobuf"}
    header, row, end = post(url, "/query-stream", "SELECT * FROM packed;", **protobuf).json()
    assert " ".join(header["header"]["protoSchema"].split()) == (
        'syntax = "proto3"; message ConnectDefault1 { int32 N = 1; repeated ConnectDefault2Entry M = 2; '
        "message ConnectDefault2Entry { string key = 1; int32 value = 2; } }")
    assert base64.b64decode(row["row"]["protobufBytes"]) == b"\x08\xac\x02" + b"\x12\x05" + b"\x0a\x01a\x10\x01"
    assert end == {"finalMessage": "Query Completed"}
    for columns in ("ARRAY[ARRAY[n]]", "n, n"):
        assert post(url, "/query-stream", f"SELECT {columns} FROM packed;", **protobuf).status_code == 400, columns


def test_a_pull_query_that_is_closed_early_does_not_say_that_it_is_complete(url):
    assert post(url, "/ksql", """CREATE STREAM cut (v INT) WITH (kafka_topic='cut', value_format='JSON', partitions=1);
        INSERT INTO cut VALUES (2000);""").ok
    # The rows are more than the buffers take, so the query waits for its client.
    text = "SELECT EXPLODE(GENERATE_SERIES(1, v)), LPAD('', 20000, 'x') FROM cut;"
    with requests.post(f"{url}/query", json={"ksql": text}, stream=True, timeout=60) as answer:
        lines = answer.iter_lines(1 << 16)
        header = json.loads(next(lines).strip(b"[,"))["header"]
        assert requests.post(f"{url}/close-query", json={"queryId": header["queryId"]}, timeout=60).ok
        *_, last = lines
    assert json.loads(last.rstrip(b"]")) == {"errorMessage": {"message": "The query was ended"}}


def test_a_refused_statement_leaves_no_topic_and_no_subject(url, registry):
    taken = requests.post(f"{registry}/subjects/unmade-value/versions", json={"schema": '"string"'}).json()["id"]
    assert post(url, "/ksql", "CREATE STREAM origin (k INT KEY, v INT) WITH (kafka_topic='origin', format='JSON', partitions=1);").ok
    for properties, why in [
        ("kafka_topic='unmade'", "incompatible with an earlier schema"),
        (f"kafka_topic='unmade', value_schema_id={taken}", "changed or missing"),
        ("kafka_topic='unmade-too', replicas=3", "REPLICATION_FACTOR"),
    ]:
        refused = post(url, "/ksql", f"CREATE STREAM unmade WITH (format='AVRO', {properties}) AS SELECT * FROM origin;")
        assert why in refused.text
    assert "unmade" not in post(url, "/ksql", "SHOW TOPICS;").text
    assert [subject for subject in requests.get(f"{registry}/subjects").json() if "unmade" in subject] == ["unmade-value"]


def test_a_script_runs_another_one_and_the_shell_tells_of_dropped_rows(broker, url, tmp_path):
    def shell(text):
        return subprocess.run([broker.binary, "sql", "--server", url, text], cwd=tmp_path, capture_output=True, text=True, timeout=60, check=False)

    (tmp_path / "make.sql").write_text("""CREATE STREAM ${name} (k INT, v INT) WITH (kafka_topic='gaps', value_format='JSON', partitions=1);
        CREATE TABLE gapless AS SELECT k, COUNT(*) AS n FROM gaps GROUP BY k;
        INSERT INTO gaps (v) VALUES (1);
        SELECT FROM;""", encoding="utf-8-sig")
    failed = shell("DEFINE name = 'gaps'; run script 'make.sql';")
    assert failed.returncode != 0 and "make.sql: line 4:" in failed.stderr, failed.stderr
    assert failed.stderr.count("the statements before it stay in effect") == 1
    for statement in ("SHOW QUERIES;", "DESCRIBE gapless;"):
        eventually(lambda statement=statement: "could not use some records (null_key: 1)" in shell(statement).stderr, "a warning")
    (tmp_path / "self.sql").write_text("RUN SCRIPT 'self.sql';")
    for file, why in [("self.sql", "scripts are nested"), ("missing.sql", "missing.sql: No such file")]:
        assert why in shell(f"RUN SCRIPT '{file}';").stderr


def test_a_refused_row_is_written_or_skipped_or_stops_its_query_by_name(broker, sql, admin):
    declare(sql, "STREAM", "dated", 1, ", TIMESTAMP='v'")
    now, producer = int(time.time() * 1000), JsonProducer(broker)
    for key, value in [("a", now), ("future", YEAR_2099), (None, now), ("z", now)]:
        producer.send("dated", key, {"v": value})
    producer.flush()
    # The first topic is like a result of 0.4.0. The limits of the others are an operator's choice.
    for topic, config in [("INHERITED", {}), ("SKIPPING", {AFTER_MAX: 1000, "cleanup.policy": "compact"}), ("STOPPING", {AFTER_MAX: DAY})]:
        admin.create(topic, config)
    sql.run("CREATE STREAM created AS SELECT * FROM dated; CREATE STREAM inherited AS SELECT * FROM dated;")
    stopping = sql.create("CREATE STREAM stopping AS SELECT * FROM dated;")
    skipping = sql.create("SET 'ksql.fail.on.production.error'='false'; CREATE STREAM skipping AS SELECT * FROM dated;")
    everything = Counter([("a", now), ("future", YEAR_2099), (None, now), ("z", now)])
    for name in ("created", "inherited"):
        sql.await_rows(f"SELECT k, ROWTIME FROM {name}", everything)
    sql.await_rows("SELECT k FROM skipping", Counter([("a",), ("z",)]))
    assert await_fault(sql, skipping, "unwritable")["count"] == 2
    [error] = eventually(lambda: sql.explain(stopping)["queryErrors"], "the query stops", PATIENCE)
    assert f"timestamp {YEAR_2099}, from dated-0 at offset 1: raise {AFTER_MAX}" in error["errorMessage"]
    assert admin.setting("STOPPING", AFTER_MAX) == DAY
    admin.alter("STOPPING", AFTER_MAX, YEAR_2099)
    sql.await_rows("SELECT k, ROWTIME FROM stopping", everything)


def test_internal_topics_take_what_their_sources_take(broker, sql, admin):
    sql.run("CREATE STREAM texts (g INT, text VARCHAR) WITH (KAFKA_TOPIC='texts', VALUE_FORMAT='JSON', PARTITIONS=1);")
    query = sql.create("CREATE TABLE lengths AS SELECT g, LEN(COLLECT_LIST(text)[13]) AS n FROM texts GROUP BY g;")
    sql.run(f"PAUSE {query};")
    for suffix in ("Aggregate-GroupBy-repartition", "State-0-v2-changelog"):
        admin.alter(f"_confluent-ksql-default_query_{query}-{suffix}", "max.message.bytes", 1000)
    producer = JsonProducer(broker)
    # The state of the key outgrows the 8 MiB that the query gives its topics when it starts.
    for letter in "abcdefghijklm":
        producer.send("texts", None, {"g": 1, "text": letter * 700_000})
    producer.flush()
    sql.run(f"RESUME {query};")
    sql.await_rows("SELECT * FROM lengths", Counter([(1, 700_000)]))


@pytest.mark.parametrize("partitions", [1, 3])
def test_keyed_reads_are_right_with_two_partitioners_and_added_partitions(broker, sql, admin, partitions):
    stream, table = f"clicks{partitions}", f"users{partitions}"
    declare(sql, "STREAM", stream, partitions)
    declare(sql, "TABLE", table, partitions)
    start, producers = int(time.time() * 1000) - DAY, [JsonProducer(broker), JsonProducer(broker, "murmur2_random")]

    def write(producer, version):
        for key in KEYS:
            producer.send(stream, key, {"v": version}, start + version)
            producer.send(table, key, None if key == f"k{version}" else {"v": version}, start + version)
        producer.flush()

    def check(version):
        present = [key for key in KEYS if key != f"k{version}"]
        sql.await_rows(f"SELECT * FROM {stream}_counts", Counter((key, version, version) for key in KEYS))
        sql.await_rows(f"SELECT * FROM {table}_counts WHERE n > 0", Counter([(version, len(present))]))
        for name in (f"{table}_copy", table):
            sql.await_rows(f"SELECT * FROM {name}", Counter((key, version) for key in present))

    for version in (1, 2, 3):
        write(producers[version % 2], version)
    count = f"SELECT k, COUNT(*) AS n, LATEST_BY_OFFSET(v) AS v FROM {stream} GROUP BY k"
    assert ("REPARTITION" in sql.explain(f"CREATE TABLE unmade AS {count}")["executionPlan"]) == (partitions > 1)
    selects = {f"{stream}_counts": count, f"{table}_counts": f"SELECT v, COUNT(*) AS n FROM {table} GROUP BY v", f"{table}_copy": f"SELECT * FROM {table}"}
    queries = [sql.create(f"CREATE TABLE {name} AS {select};") for name, select in selects.items()]
    check(3)
    # A running query would look for new partitions only after half a minute.
    sql.run("".join(f"PAUSE {query};" for query in queries))
    write(producers[0], 4)
    for topic in (stream, table):
        admin.add_partitions(topic, 4)
    write(JsonProducer(broker), 5)
    sql.run("".join(f"RESUME {query};" for query in queries))
    check(5)
    assert not any(sql.explain(query)["records"]["faults"] for query in queries)

    # A query's result needs no repartition, until it gets more partitions.
    copy = f"CREATE TABLE unmade AS SELECT * FROM {table}_copy"
    assert "REPARTITION" not in sql.explain(copy)["executionPlan"]
    admin.add_partitions(f"{table}_copy".upper(), 4)
    assert "REPARTITION" in sql.explain(copy)["executionPlan"]


@pytest.mark.parametrize("partitions", [1, 2])
def test_a_running_query_orders_the_rows_of_an_added_partition_by_time(broker, sql, admin, partitions):
    table = f"grown{partitions}"
    declare(sql, "TABLE", table, partitions)
    sql.run(f"CREATE TABLE {table}_copy AS SELECT * FROM {table}; CREATE TABLE {table}_counts AS SELECT v, COUNT(*) AS n FROM {table} GROUP BY v;")
    sql.post("/ksql", {"ksql": f"INSERT INTO {table} VALUES ('k', 1);"})
    sql.await_rows(f"SELECT * FROM {table}_copy", Counter([("k", 1)]))
    sql.await_rows(f"SELECT * FROM {table}_counts", Counter([(1, 1)]))
    admin.add_partitions(table, partitions + 1)
    now, producer = int(time.time() * 1000), JsonProducer(broker)
    # The last row is from a producer that does not know the added partition yet.
    for version, key, partition in [(2, "k", partitions), (3, "other", partitions), (4, "k", 0)]:
        producer.send(table, key, {"v": version}, now + version, partition)
        producer.flush()
    sql.await_rows(f"SELECT * FROM {table}_copy", Counter([("other", 3), ("k", 4)]))
    sql.await_rows(f"SELECT * FROM {table}_counts WHERE n > 0", Counter([(3, 1), (4, 1)]))


def test_a_push_query_reads_the_partitions_that_are_added(broker, url, sql, admin):
    declare(sql, "STREAM", "growing", 1)
    sql.post("/ksql", {"ksql": "INSERT INTO growing VALUES ('k', 1);"})
    body = {"sql": "SELECT k, COUNT(*) FROM growing GROUP BY k EMIT CHANGES LIMIT 2;", "properties": {"auto.offset.reset": "earliest"}}
    with requests.post(f"{url}/query-stream", json=body, stream=True, timeout=PATIENCE) as response:
        rows = (row for row in map(json.loads, filter(None, response.iter_lines(1))) if isinstance(row, list))
        assert next(rows) == ["k", 1]
        admin.add_partitions("growing", 2)
        producer = JsonProducer(broker)
        producer.send("growing", "k", {"v": 2}, partition=1)
        producer.flush()
        assert next(rows) == ["k", 2]


def test_of_two_partitions_the_row_with_the_later_event_time_counts(broker, sql):
    declare(sql, "TABLE", "versions", 2, ", TIMESTAMP='v'")
    now, producer = int(time.time() * 1000), JsonProducer(broker)
    for partition, event_ms in enumerate([now - 1, now - 2]):
        producer.send("versions", "k", {"v": event_ms}, now + partition, partition)
    # A tombstone's event time is its timestamp.
    producer.send("versions", "gone", {"v": now + 2}, now + 9, 0)
    producer.send("versions", "gone", None, now + 3, 1)
    producer.flush()
    sql.run("CREATE TABLE versions_copy AS SELECT * FROM versions;")
    for name in ("versions", "versions_copy"):
        sql.await_rows(f"SELECT v FROM {name}", Counter([(now - 1,)]))


def test_a_query_without_a_repartition_reports_a_key_in_two_partitions(broker, sql):
    declare(sql, "STREAM", "split", 2)
    producer = JsonProducer(broker)
    for partition in range(2):
        producer.send("split", "k", {"v": 1}, partition=partition)
    producer.flush()
    query = sql.create("SET 'klamm.join.repartition'='false'; CREATE TABLE halves AS SELECT k, COUNT(*) FROM split GROUP BY k;")
    assert "equal keys in different partitions" in await_fault(sql, query, "misplaced_key")["sample"]


def test_queries_continue_where_they_were_after_their_offsets_are_gone(sql, admin):
    declare(sql, "STREAM", "sales", 1)
    insert = "INSERT INTO sales VALUES ('k', 1);"
    counted = sql.create("CREATE TABLE sales_counted AS SELECT v, COUNT(*) AS n FROM sales GROUP BY v;")
    copied = sql.create("CREATE STREAM sales_copied AS SELECT * FROM sales;")
    sql.post("/ksql", {"ksql": insert * 10})
    sql.await_rows("SELECT n FROM sales_counted", Counter([(10,)]))
    sql.await_rows("SELECT v FROM sales_copied", Counter({(1,): 10}))
    # This query has only its start, and no transaction.
    latest = sql.create("SET 'auto.offset.reset'='latest'; CREATE STREAM sales_latest AS SELECT * FROM sales;")
    for query in (counted, copied, latest):
        sql.run(f"PAUSE {query};")
        admin.forget_offsets(query)
    sql.run(insert * 5 + f"RESUME {counted}; RESUME {copied}; RESUME {latest};")
    sql.await_rows("SELECT n FROM sales_counted", Counter([(15,)]))
    sql.await_rows("SELECT v FROM sales_copied", Counter({(1,): 15}))
    sql.await_rows("SELECT v FROM sales_latest", Counter({(1,): 5}))

    # Without saved offsets, as in 0.4.0, a query with state cannot continue. Another one finds its next records deleted.
    sql.run(f"PAUSE {counted}; PAUSE {copied};" + insert)
    admin.forget_offsets(counted)
    admin.delete(f"_confluent-ksql-default_query_{counted}-offsets")
    admin.delete_records("sales", 16)
    sql.run(f"RESUME {counted}; RESUME {copied};")
    eventually(lambda: "its offsets have expired" in str(sql.explain(counted)["queryErrors"]), "the query stops", PATIENCE)
    await_fault(sql, copied, "deleted_input")


def test_the_rows_of_a_window_outlast_it(broker, sql, admin):
    declare(sql, "STREAM", "weekly", 1, f", TIMESTAMP='v', RETENTION_MS={7 * DAY}")
    select = "SELECT k, COUNT(*) AS n FROM weekly WINDOW TUMBLING ({}) GROUP BY k"
    monthly = select.format("SIZE 30 DAYS")
    # The first topic is like a result of 0.4.0.
    for topic, days in [("EARLIER", 7), ("TOO_BRIEF", 2)]:
        admin.create(topic, {"cleanup.policy": "compact,delete", "retention.ms": days * DAY})
    sql.run(f"CREATE TABLE monthly AS {monthly}; CREATE TABLE earlier AS {monthly};")
    too_brief = sql.create(f"CREATE TABLE too_brief AS {monthly};")
    [warning] = sql.run(f"CREATE TABLE named WITH (RETENTION_MS={DAY}) AS {monthly};")["warnings"]
    assert "before their window ends" in warning["message"]
    sql.run(f"CREATE TABLE hourly AS {select.format('SIZE 1 HOUR, RETENTION 2 DAYS')};")
    assert [admin.setting(topic, "retention.ms") // DAY for topic in ("MONTHLY", "NAMED", "HOURLY")] == [38, 30, 7]
    eventually(lambda: admin.setting("EARLIER", "retention.ms") // DAY == 38, "the query extends the retention", PATIENCE)
    assert "before their window" in await_fault(sql, too_brief, "expired")["sample"]
    # A window from the future does not push the present one out of its RETENTION.
    producer = JsonProducer(broker)
    for key, value in [("now", int(time.time() * 1000)), ("future", YEAR_2099)]:
        producer.send("weekly", key, {"v": value})
    producer.flush()
    sql.await_rows("SELECT k FROM hourly", Counter([("now",), ("future",)]))


def test_a_query_that_writes_its_own_source_gets_a_warning(sql):
    declare(sql, "STREAM", "ring", 1)
    assert not sql.run("CREATE STREAM ring_next AS SELECT * FROM ring;")["warnings"]
    for statement, source in [
        ("INSERT INTO ring SELECT * FROM ring;", "RING"),
        ("INSERT INTO ring SELECT * FROM ring_next;", "RING_NEXT"),
        ("CREATE STREAM ring_alias WITH (KAFKA_TOPIC='ring') AS SELECT * FROM ring;", "RING"),
    ]:
        response = sql.run(statement)
        query = response["commandStatus"]["queryId"]
        assert f"return to its source {source}." in response["warnings"][0]["message"]
        assert sql.run(f"EXPLAIN {query};")["warnings"] == response["warnings"]
        sql.run(f"TERMINATE {query};")
