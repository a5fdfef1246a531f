"""The statements of an application that watches its users, by the Python clients of ksqlDB."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests
from client import eventually
from ksql import KSQLAPI
from ksql.errors import KSQLError
from ksqldb import KSQLdbClient

USER_EVENTS = """
CREATE STREAM user_events (
    user_id BIGINT,
    event_type VARCHAR,
    data VARCHAR,
    timestamp VARCHAR
) WITH (
    kafka_topic='events',
    value_format='JSON'
);"""

LOGIN_EVENTS = """
CREATE STREAM login_events AS
SELECT user_id, data, timestamp
FROM user_events
WHERE event_type = 'user_login';"""

USER_ACTIVITY = """
CREATE TABLE user_activity AS
SELECT
    user_id,
    COUNT(*) as event_count,
    COLLECT_LIST(event_type) as event_types,
    MAX(timestamp) as last_activity
FROM user_events
GROUP BY user_id;"""

SUSPICIOUS_ACTIVITY = """
CREATE STREAM suspicious_activity AS
SELECT
    user_id,
    COUNT(*) as login_count,
    WINDOWEND as window_end
FROM login_events
WINDOW TUMBLING (SIZE 1 HOUR)
GROUP BY user_id
HAVING COUNT(*) > 10;"""

EARLIEST = {"ksql.streams.auto.offset.reset": "earliest"}


def event(user, kind, number):
    return {"user_id": user, "event_type": kind, "data": {"n": number}, "timestamp": f"2026-01-01T00:00:{number:02}"}


def test_an_application_s_statements_run_as_they_are_written(broker, url):
    events = [*(event(123, "user_login", n) for n in range(12)), event(456, "user_login", 12),
              *(event(123, "purchase", n) for n in range(13, 16))]
    lines = "".join(json.dumps(one) + "\n" for one in events)
    produce = [broker.binary, "produce", "--bootstrap-server", broker.bootstrap, "events"]
    subprocess.run(produce, input=lines, text=True, check=True)

    client = KSQLAPI(url)
    for statement in (USER_EVENTS, LOGIN_EVENTS, USER_ACTIVITY):
        done = client.ksql(statement, stream_properties=EARLIEST)
        assert done[0]["commandStatus"]["status"] == "SUCCESS"
    # Grouping makes a table. ksqlDB says so in these words, and so does Klamm.
    with pytest.raises(KSQLError, match="Your SELECT query produces a TABLE. Please use CREATE TABLE AS SELECT"):
        client.ksql(SUSPICIOUS_ACTIVITY, stream_properties=EARLIEST)
    client.ksql(SUSPICIOUS_ACTIVITY.replace("STREAM", "TABLE"), stream_properties=EARLIEST)

    other = KSQLdbClient(url)
    rows = lambda query: other.query_sync(query)[1:]
    activity = [123, 15, ["user_login"] * 12 + ["purchase"] * 3, "2026-01-01T00:00:15"]
    eventually(lambda: rows("SELECT * FROM user_activity WHERE user_id = 123;") == [activity], activity)
    eventually(lambda: len(rows("SELECT * FROM login_events;")) == 13, "13 logins")
    eventually(lambda: rows("SELECT user_id, login_count FROM suspicious_activity;") == [[123, 12]], "12 logins of one user")


def test_a_query_gets_everything_that_is_written_after_its_answer(url):
    client = KSQLAPI(url)
    client.ksql("CREATE STREAM visits (n INT) WITH (kafka_topic='visits', value_format='JSON', partitions=3);")
    for number in range(5):
        client.ksql(f"CREATE TABLE counted_{number} AS SELECT n, COUNT(*) AS c FROM visits GROUP BY n;")
        client.ksql(f"INSERT INTO visits VALUES ({number});")
        rows = lambda: KSQLdbClient(url).query_sync(f"SELECT * FROM counted_{number} WHERE n = {number};")[1:]  # noqa: B023
        eventually(lambda: rows() == [[number, 1]], f"query {number} counts the visit")  # noqa: B023


def test_a_row_reaches_its_reader_at_once_and_not_with_the_next_one(url):
    client = KSQLAPI(url)
    client.ksql("CREATE STREAM pings (n INT) WITH (kafka_topic='pings', value_format='JSON', partitions=1);")
    client.ksql("INSERT INTO pings VALUES (1);")
    chunks = client.query("SELECT n FROM pings EMIT CHANGES;", stream_properties=EARLIEST)
    text = ""
    for n in (1, 2):
        while f'{{"row":{{"columns":[{n}]}}}},\n' not in text:
            text += next(chunks)
        client.ksql(f"INSERT INTO pings VALUES ({n + 1});")


def test_rows_are_inserted_by_a_stream(url):
    client = KSQLAPI(url)
    client.ksql("CREATE STREAM orders (id VARCHAR, amount INT) WITH (kafka_topic='orders', value_format='JSON', partitions=1);")
    rows = [{"ID": "a", "AMOUNT": 1}, {"ID": "b", "AMOUNT": 2}]
    for inserting in (client, KSQLdbClient(url)):
        told = inserting.inserts_stream("orders", rows)
        assert [(one["status"], one["seq"]) for one in told] == [("ok", 0), ("ok", 1)]
    refused = client.inserts_stream("orders", [{"ID": "c", "AMOUNT": "many"}])
    assert refused[0]["status"] == "error"
    found = KSQLdbClient(url).query_sync("SELECT * FROM orders;")
    assert found[0]["columnNames"] == ["ID", "AMOUNT"]
    assert sorted(found[1:]) == [["a", 1], ["a", 1], ["b", 2], ["b", 2]]


def test_rows_in_avro_have_their_schema_in_the_registry_and_their_columns_from_it(url, registry):
    client = KSQLAPI(url)
    client.ksql("CREATE STREAM parts (id INT, name VARCHAR, price DECIMAL(6, 2), tags ARRAY<VARCHAR>) "
                "WITH (kafka_topic='parts', value_format='AVRO', partitions=1);")
    client.ksql("INSERT INTO parts VALUES (1, 'Nut', 1.20, ARRAY['small', 'round']);")
    schema = json.loads(requests.get(f"{registry}/subjects/parts-value/versions/1").json()["schema"])
    assert schema["fields"][0] == {"name": "ID", "type": ["null", "int"], "default": None}
    # A stream of another application, without a declaration of its columns.
    client.ksql("CREATE STREAM found WITH (kafka_topic='parts', value_format='AVRO');")
    client.ksql("CREATE STREAM cheap WITH (value_format='JSON') AS SELECT name, price, tags[1] AS tag FROM found WHERE price < 2;",
                stream_properties=EARLIEST)
    client.ksql("CREATE STREAM copied AS SELECT * FROM found;", stream_properties=EARLIEST)
    rows = lambda stream: KSQLdbClient(url).query_sync(f"SELECT * FROM {stream};")[1:]
    eventually(lambda: rows("cheap") == [["Nut", 1.20, "small"]], "the row in JSON")
    eventually(lambda: rows("copied") == [[1, "Nut", 1.20, ["small", "round"]]], "the row in Avro")


@pytest.mark.parametrize("format, language", [("AVRO", None), ("JSON_SR", "JSON"), ("PROTOBUF", "PROTOBUF")])
def test_keys_and_values_have_their_schemas_from_the_create_on(url, registry, format, language):
    client, name = KSQLAPI(url), f"of_{format.lower()}"
    rows = lambda source: KSQLdbClient(url).query_sync(f"SELECT * FROM {source};")[1:]
    client.ksql(f"CREATE STREAM {name} (id INT KEY, moment TIMESTAMP, more STRUCT<words ARRAY<VARCHAR>, n MAP<VARCHAR, BIGINT>>) "
                f"WITH (kafka_topic='{name}', format='{format}', partitions=3);")
    client.ksql(f"CREATE TABLE {name}_count AS SELECT id, COUNT(*) AS n FROM {name} GROUP BY id;", stream_properties=EARLIEST)
    for subject in (f"{name}-key", f"{name}-value", f"{name.upper()}_COUNT-key", f"{name.upper()}_COUNT-value"):
        version = requests.get(f"{registry}/subjects/{subject}/versions/latest")
        assert version.status_code == 200 and version.json().get("schemaType") == language, subject

    def insert(id):
        client.ksql(f"INSERT INTO {name} VALUES ({id}, '2026-01-02T03:04:05', "
                    "STRUCT(words := ARRAY['a', 'b'], n := MAP('x' := 7)));")

    for id in (1, 2, 2):
        insert(id)
    eventually(lambda: sorted(rows(f"{name}_count")) == [[1, 1], [2, 2]], "the counts")
    # Another application's view of the same topic, without a declaration of its columns.
    client.ksql(f"CREATE STREAM {name}_found WITH (kafka_topic='{name}', format='{format}');")
    client.ksql(f"CREATE STREAM {name}_joined WITH (format='JSON') AS SELECT c.id, f.more->words[2] AS word, f.more->n['x'] AS x, c.n "
                f"FROM {name}_found f JOIN {name}_count c ON f.{'ID' if format == 'PROTOBUF' else 'ROWKEY'} = c.id;",
                stream_properties=EARLIEST)

    def is_joined():
        insert(2)  # a row finds what the table has when it comes
        return rows(f"{name}_joined")

    eventually(is_joined, "a joined row")
    assert rows(f"{name}_joined")[0][1:3] == ["b", 7]


def test_a_schema_that_the_registry_refuses_stops_the_statement(url, registry):
    client = KSQLAPI(url)
    schema = json.dumps({"schema": '"string"'})
    told = requests.post(f"{registry}/subjects/REFUSED-value/versions", schema, headers={"Content-Type": "application/json"})
    assert told.status_code == 200
    client.ksql("CREATE STREAM plain (a INT) WITH (kafka_topic='plain', value_format='JSON', partitions=1);")
    with pytest.raises(KSQLError, match="incompatible with an earlier schema"):
        client.ksql("CREATE STREAM refused WITH (value_format='AVRO') AS SELECT * FROM plain;")
    assert "REFUSED" not in str(client.ksql("SHOW STREAMS;"))


def test_a_topic_is_printed_in_the_formats_that_its_records_have(broker, url):
    client = KSQLAPI(url)
    client.ksql("CREATE STREAM seen (id INT KEY, name VARCHAR) "
                "WITH (kafka_topic='seen', key_format='KAFKA', value_format='AVRO', partitions=1);")
    for id, name in ((1, "Ada"), (2, "Bob"), (3, "Eve")):
        client.ksql(f"INSERT INTO seen VALUES ({id}, '{name}');")
    printing = [broker.binary, "sql", "--server", url, "PRINT 'seen' FROM BEGINNING INTERVAL 2 LIMIT 2;"]
    lines = subprocess.run(printing, capture_output=True, text=True, check=True, timeout=60).stdout.splitlines()
    assert lines[:2] == ["Key format: KAFKA_INT", "Value format: AVRO"]
    assert [line.split(", ", 1)[1] for line in lines[2:]] == [
        'key: 1, value: {"NAME":"Ada"}, partition: 0', 'key: 3, value: {"NAME":"Eve"}, partition: 0']
    missing = requests.post(f"{url}/query", json={"ksql": "PRINT 'missing';"})
    assert missing.status_code == 400 and "Could not find topic 'missing'" in missing.text


@pytest.mark.parametrize(("name", "key_format", "window", "formats", "key"), [
    ("tumbled", "KAFKA", "WINDOW TUMBLING (SIZE 1 SECOND)", "HOPPING(KAFKA_STRING) or TUMBLING(KAFKA_STRING)", "[Die Hard 2@7000/-]"),
    ("visited", "KAFKA", "WINDOW SESSION (1 SECOND)", "SESSION(KAFKA_STRING)", "[Die Hard 2@7500/7500]"),
    ("framed", "AVRO", "WINDOW TUMBLING (SIZE 1 SECOND)", "HOPPING(AVRO) or TUMBLING(AVRO)", '["Die Hard 2"@7000/-]'),
    ("unwindowed", "KAFKA", "", "KAFKA_STRING", "Die Hard 2"),
])
def test_a_windowed_key_is_printed_with_its_window(broker, url, name, key_format, window, formats, key):
    client = KSQLAPI(url)
    client.ksql(f"CREATE STREAM {name}_in (title VARCHAR KEY, stars INT) "
                f"WITH (kafka_topic='{name}_in', key_format='{key_format}', value_format='JSON', partitions=1);")
    client.ksql(f"INSERT INTO {name}_in (ROWTIME, title, stars) VALUES (7500, 'Die Hard 2', 4);")
    client.ksql(f"CREATE TABLE {name} WITH (kafka_topic='{name}') AS SELECT title, COUNT(*) AS n FROM {name}_in {window} GROUP BY title;",
                stream_properties={"ksql.streams.auto.offset.reset": "earliest"})
    printing = [broker.binary, "sql", "--server", url, f"PRINT '{name}' FROM BEGINNING LIMIT 1;"]
    lines = subprocess.run(printing, capture_output=True, text=True, check=True, timeout=60).stdout.splitlines()
    assert lines[0].startswith(f"Key format: {formats}")
    assert f", key: {key}, value: " in lines[2]


def test_an_assertion_waits_for_what_it_asserts(url):
    ask = lambda statement: requests.post(f"{url}/ksql", json={"ksql": statement})
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(ask, "ASSERT TOPIC awaited WITH (partitions=2) TIMEOUT 30 SECONDS;")
        created = ask("CREATE STREAM awaited (a INT) WITH (kafka_topic='awaited', value_format='AVRO', partitions=2);")
        assert created.status_code == 200
        assert waiting.result().json()[0]["@type"] == "assert_topic"
    assert ask("ASSERT SCHEMA SUBJECT 'awaited-value' TIMEOUT 30 SECONDS;").status_code == 200
    for statement, message in (
        ("ASSERT TOPIC awaited WITH (partitions=3)", "For config partitions, expected 3 got 2"),
        ("ASSERT NOT EXISTS TOPIC awaited", "Topic awaited exists"),
        ("ASSERT SCHEMA SUBJECT 'awaited-key'", "Schema with subject name awaited-key does not exist"),
    ):
        refused = ask(f"{statement} TIMEOUT 0 SECONDS;")
        assert (refused.status_code, refused.json()["error_code"]) == (417, 41700)
        assert message in refused.json()["message"]


def test_the_status_of_a_command_is_found_by_its_id(url):
    [created] = KSQLAPI(url).ksql("CREATE STREAM known (n INT) WITH (kafka_topic='known', value_format='JSON', partitions=1);")
    assert requests.get(f"{url}/status/{created['commandId']}").json() == created["commandStatus"]
    assert requests.get(f"{url}/status").json()["commandStatuses"][created["commandId"]] == "SUCCESS"
    assert requests.get(f"{url}/status/stream/UNKNOWN/create").status_code == 404
    after = {"ksql": "DESCRIBE known;", "commandSequenceNumber": created["commandSequenceNumber"]}
    assert requests.post(f"{url}/ksql", json=after).ok


def test_tables_with_schemas_in_their_keys_are_joined_by_a_foreign_key(url):
    client = KSQLAPI(url)
    for name, partitions in [("pets", 3), ("owners", 2)]:
        client.ksql(f"CREATE TABLE {name} (id INT PRIMARY KEY, n INT) WITH (kafka_topic='{name}', format='AVRO', partitions={partitions});")
    client.ksql("".join(f"INSERT INTO pets VALUES ({n}, {n + 10}); INSERT INTO owners VALUES ({n + 10}, {n + 20});" for n in range(8)))
    client.ksql("CREATE TABLE owned AS SELECT p.id, o.n FROM pets p JOIN owners o ON p.n = o.id;")
    rows = lambda: sorted(KSQLdbClient(url).query_sync("SELECT * FROM owned;")[1:])
    eventually(lambda: rows() == [[n, n + 20] for n in range(8)], "each pet has its owner")


def test_an_avro_record_gets_the_name_that_its_readers_know(url, registry):
    client = KSQLAPI(url)
    create = ("CREATE STREAM named (n INT, more STRUCT<m INT>) "
              "WITH (kafka_topic='named', value_format='{}', value_schema_full_name='com.example.Order', partitions=1);")
    with pytest.raises(KSQLError, match="not supported for JSON"):
        client.ksql(create.format("JSON"))
    client.ksql(create.format("AVRO") + "INSERT INTO named VALUES (1, STRUCT(m := 2));")
    schema = json.loads(requests.get(f"{registry}/subjects/named-value/versions/latest").json()["schema"])
    assert (schema["namespace"], schema["name"]) == ("com.example", "Order")
    assert KSQLdbClient(url).query_sync("SELECT * FROM named;")[1:] == [[1, {"M": 2}]]


def test_windows_over_a_backlog_in_several_partitions_drop_no_row(broker, url):
    """The partitions are loaded one after the other, and each spans the same days by its column."""
    client, hours, partitions = KSQLdbClient(url), 240, 3
    client.ksql(f"CREATE STREAM backlog (city VARCHAR, sold BIGINT) WITH (KAFKA_TOPIC='backlog', VALUE_FORMAT='JSON', PARTITIONS={partitions}, TIMESTAMP='sold');")
    lines = "".join(json.dumps({"city": "Bern", "sold": 1_767_225_600_000 + hour * 3_600_000}) + "\n" for hour in range(hours))
    for partition in range(partitions):
        produce = [broker.binary, "produce", "--bootstrap-server", broker.bootstrap, "backlog", "--partition", str(partition)]
        subprocess.run(produce, input=lines, text=True, check=True)

    def post(path, statement, **properties):
        response = requests.post(f"{url}/{path}", json={"ksql": statement, "streamsProperties": EARLIEST | properties}, timeout=60)
        assert response.ok, response.text
        return [line["row"]["columns"][-1] for line in response.json() if "row" in line]
    select = "SELECT city, COUNT(*) AS n FROM backlog WINDOW TUMBLING (SIZE 1 HOUR, RETENTION 30 DAYS, GRACE PERIOD 0 SECONDS) GROUP BY city"
    post("ksql", f"CREATE TABLE backlog_hours AS {select};")
    eventually(lambda: post("query", "SELECT n FROM backlog_hours;") == [partitions] * hours, "the counts of all hours", 60)
    assert post("query", f"{select} EMIT CHANGES LIMIT 6;", **{"cache.max.bytes.buffering": 0}) == [1, 2, 3, 1, 2, 3]


def test_a_query_reads_a_topic_that_is_created_again_from_its_start(broker, url):
    def klamm(*words, numbers=()):
        lines = "".join(f"{n}\n" for n in numbers)
        subprocess.run([broker.binary, *words, "--bootstrap-server", broker.bootstrap], input=lines, text=True, check=True)

    copied = lambda: sorted(n for [n] in KSQLdbClient(url).query_sync("SELECT n FROM renewed_copy;")[1:])
    klamm("produce", "renewed", numbers=[-1])
    client = KSQLAPI(url)
    client.ksql("CREATE STREAM renewed (n INT) WITH (kafka_topic='renewed', value_format='DELIMITED');")
    query = client.ksql("CREATE STREAM renewed_copy AS SELECT n FROM renewed;")[0]["commandStatus"]["queryId"]
    klamm("produce", "renewed", numbers=range(20))
    eventually(lambda: copied() == list(range(20)), "the records of the first topic")
    klamm("topic", "delete", "renewed", "--execute")
    klamm("produce", "renewed", numbers=range(20, 70))
    eventually(lambda: copied() == list(range(70)), "the records of both topics")
    # A query that starts again has no offsets either.
    client.ksql(f"PAUSE {query};")
    klamm("topic", "delete", "renewed", "--execute")
    klamm("produce", "renewed", numbers=range(70, 80))
    client.ksql(f"RESUME {query};")
    eventually(lambda: copied() == list(range(80)), "the records of all three topics")
