"""The requests of ksqlDB's Java client, its shell and ksql-migrations, and results that those users rely on."""

import http.client
import json
import re
import subprocess
from urllib.parse import urlsplit

import pytest
import requests

from client import eventually

EARLIEST = {"auto.offset.reset": "earliest"}


def post(url, path, text, properties=None, **headers):
    return requests.post(url + path, json={"ksql": text, "streamsProperties": {**EARLIEST, **(properties or {})}}, headers=headers, timeout=120)


def run(url, text, properties=None):
    answer = post(url, "/ksql", text, properties)
    assert answer.ok, answer.text
    return answer.json()


def rows(url, text, properties=None):
    return [part["row"]["columns"] for part in post(url, "/query", text, properties).json() if "row" in part]


def insert(url, target, *lines):
    body = "\n".join(map(json.dumps, [{"target": target}, *lines]))
    return requests.post(f"{url}/inserts-stream", data=body, headers={"Accept": "application/json"}, timeout=120).json()


def klamm(broker, *words, given=""):
    return subprocess.run([broker.binary, *words], input=given, text=True, capture_output=True, check=True, timeout=120)


def test_the_tools_find_a_version_and_their_paths_with_and_without_a_slash(url, registry):
    info = requests.get(f"{url}/info/", timeout=60).json()["KsqlServerInfo"]
    assert tuple(map(int, re.match(r"(\d+)\.(\d+)\.", info["version"]).groups())) >= (0, 14)
    metadata = requests.get(f"{url}/v1/metadata", timeout=60).json()
    assert metadata["clusterId"] == requests.get(f"{url}/v1/metadata/id", timeout=60).json()
    assert metadata["clusterId"]["scope"]["clusters"] == {"kafka-cluster": info["kafkaClusterId"], "ksql-cluster": "default_"}
    assert requests.get(f"{url}/is_valid_property/auto.offset.reset", timeout=60).json() is True
    assert requests.get(f"{url}/is_valid_property/auto.offset", timeout=60).status_code == 400
    assert requests.get(f"{registry}/subjects/?deleted=true", timeout=60).ok


def test_the_java_client_gets_a_header_and_rows_and_the_shell_gets_print(url):
    run(url, "CREATE STREAM teas (id INT, item STRING) WITH (kafka_topic='teas', value_format='JSON', partitions=1); INSERT INTO teas VALUES (1, 'green');")
    answer = post(url, "/query-stream", "SELECT * FROM teas;", Accept="application/json;q=0.5, application/vnd.ksql.v1+json")
    assert answer.headers["content-type"] == "application/vnd.ksql.v1+json"
    header, row, _ = (json.loads(line.lstrip("[")[:-1]) for line in answer.text.splitlines())
    assert (header["header"]["schema"], row) == ("`ID` INTEGER, `ITEM` STRING", {"row": {"columns": [1, "green"]}})
    assert "green" in post(url, "/query-stream", "PRINT teas FROM BEGINNING LIMIT 1;").text


def test_the_shell_finds_all_that_it_reads_in_descriptions_and_lists(url):
    columns = "k STRING KEY, n INT, h BYTES HEADER('from')"
    run(url, f"CREATE STREAM seen ({columns}) WITH (kafka_topic='seen', value_format='JSON', partitions=1); INSERT INTO seen (k, n) VALUES ('a', 1);")
    query = run(url, "CREATE STREAM seen_too AS SELECT k, n FROM seen;")[0]["commandStatus"]["queryId"]
    source = run(url, "DESCRIBE seen;")[0]["sourceDescription"]
    # The shell fails on a description that lacks one of these lists.
    for name in ("readQueries", "writeQueries", "queryOffsetSummaries", "sourceConstraints", "clusterStatistics", "clusterErrorStats"):
        assert isinstance(source[name], list), name
    assert [(one["name"], one.get("type"), one.get("headerKey")) for one in source["fields"]] == [("K", "KEY", None), ("N", None, None), ("H", "HEADER", "from")]
    offsets = [{"partition": 0, "logStartOffset": 0, "logEndOffset": 1, "consumerOffset": 1}]
    summary = {"groupId": f"_confluent-ksql-default_query_{query}", "topicSummaries": [{"kafkaTopic": "seen", "offsets": offsets}]}
    eventually(lambda: run(url, "DESCRIBE seen_too EXTENDED;")[0]["sourceDescription"]["queryOffsetSummaries"] == [summary], "the query has committed")

    def is_read():
        (topics,) = run(url, "SHOW TOPICS EXTENDED;")
        assert topics["@type"] == "kafka_topics_extended"
        return {"name": "seen", "replicaInfo": [1], "consumerCount": 1, "consumerGroupCount": 1} in topics["topics"]

    eventually(is_read, "the query has its partition")
    assert run(url, "SHOW PROPERTIES;")[0]["overwrittenProperties"] == ["auto.offset.reset"]


def test_the_requests_of_ksql_migrations_keep_and_drop_its_metadata(url):
    run(url, """
        CREATE STREAM MIGRATION_EVENTS (version_key STRING KEY, version STRING, state STRING)
            WITH (KAFKA_TOPIC='default_ksql_MIGRATION_EVENTS', VALUE_FORMAT='JSON', PARTITIONS=1, REPLICAS=1);
        CREATE TABLE VERSIONS WITH (KAFKA_TOPIC='default_ksql_VERSIONS') AS SELECT version_key, latest_by_offset(version) as version,
            latest_by_offset(state) AS state FROM MIGRATION_EVENTS GROUP BY version_key;""")
    events = [{"VERSION_KEY": key, "VERSION": "1", "STATE": state} for state in ("RUNNING", "MIGRATED") for key in ("CURRENT", "1")]
    assert {one["status"] for one in insert(url, "MIGRATION_EVENTS", *events)} == {"ok"}
    eventually(lambda: rows(url, "SELECT version, state FROM VERSIONS WHERE version_key IN ('1', '2');") == [["1", "MIGRATED"]], "it is migrated")
    (writer,) = run(url, "DESCRIBE VERSIONS;")[0]["sourceDescription"]["writeQueries"]
    for text in (f"TERMINATE {writer['id']};", "DROP TABLE VERSIONS DELETE TOPIC;", "DROP STREAM MIGRATION_EVENTS DELETE TOPIC;"):
        assert run(url, text)[0]["commandStatus"]["status"] == "SUCCESS"
    assert post(url, "/ksql", "DESCRIBE VERSIONS;").status_code == 400


def test_inserted_rows_are_acknowledged_while_their_request_stays_open(url):
    run(url, "CREATE STREAM taps (text STRING) WITH (kafka_topic='taps', value_format='JSON', partitions=1);")
    connection = http.client.HTTPConnection(urlsplit(url).netloc, timeout=120)
    connection.putrequest("POST", "/inserts-stream")
    connection.putheader("Transfer-Encoding", "chunked")
    connection.endheaders()

    def send(text):
        connection.send(f"{len(text):x}\r\n{text}\r\n".encode())

    send('{"target": "taps"}\n')
    answer = connection.getresponse()
    # Together they are larger than any other request may be.
    for number in range(6):
        send('{"text": "')
        send("x" * 900_000 + '"}\r\n')
        assert json.loads(answer.readline()) == {"status": "ok", "seq": number}
    assert rows(url, "SELECT LEN(text) FROM taps;") == [[900_000]] * 6
    send("")
    assert answer.read() == b""


def test_inserted_rows_have_the_names_and_values_of_insert(url):
    run(url, "CREATE STREAM `Pay` (`payerId` STRING, n INT, day DATE, s STRUCT<`x` INT>) WITH (kafka_topic='pay', value_format='JSON', partitions=1);")
    good = [{"`payerId`": "ann", "n": 1, "DAY": "2021-11-06", "s": {'"x"': 2}, "rowtime": 5}, {"payerId": "bob", "rowtime": 6}]
    bad = [{"payer": "eve"}, {"n": 1.5}, {"n": 1, "N": 2}, {"day": "soon"}, {"s": {"y": 1}}, [1]]
    answers = insert(url, '"Pay"', good[0], *bad, good[1])
    assert [(one["seq"], one.get("error_code")) for one in answers] == list(enumerate([None, *[40000] * len(bad), None]))
    assert answers[1]["message"] == "Column name `PAYER` does not exist."
    assert rows(url, "SELECT *, ROWTIME AS t FROM `Pay`;") == [["ann", 1, "2021-11-06", {"x": 2}, 5], ["bob", None, None, None, 6]]


def test_patterns_give_the_results_of_java_or_are_refused(url):
    run(url, "CREATE STREAM one (n INT) WITH (kafka_topic='one', value_format='JSON', partitions=1); INSERT INTO one VALUES (1);")
    results = {
        r"REGEXP_REPLACE('4111111111111111', '\d(?=\d{4})', '*')": "************1111",
        r"REGEXP_EXTRACT('(?<=user=)\w+', 'user=joé;')": "jo",
        r"REGEXP_EXTRACT('\<a\>(.*)\<\/a\>', '<a>7</a>', 1)": "7",
        r"REGEXP_REPLACE('a-b c', '[\w-.]', 'x')": "xxx x",
        r"REGEXP_REPLACE('aab', '(?x) (?<one>a) \k<one> # twice', '\$$' + '{one}')": "$ab",
        "REGEXP_REPLACE('ab', 'a*', '-')": "--b-",
        "REGEXP_SPLIT_TO_ARRAY('OneTwo', '(?=[A-Z])')": ["One", "Two"],
        "REGEXP_SPLIT_TO_ARRAY(',a,,', ',')": ["", "a", "", ""],
        "REGEXP_SPLIT_TO_ARRAY(',ab,,', ',*')": ["", "", "a", "b"],
    }
    assert rows(url, f"SELECT {', '.join(results)} FROM one;") == [list(results.values())]
    for call, reason in {
        "REGEXP_EXTRACT('(a', 'a')": "Unclosed group",
        r"REGEXP_EXTRACT('\p{InGreek}', 'a')": "not supported",
        "REGEXP_REPLACE('a', 'a', '$1')": "No group 1",
        "FORMAT_DATE(FROM_DAYS(n), 'ddd')": "Invalid number",
        "PARSE_DATE('2021', 'YYYY')": "counts in weeks",
    }.items():
        assert reason in post(url, "/ksql", f"CREATE STREAM never AS SELECT {call} AS c FROM one;").json()["message"]


def test_with_the_cache_an_aggregate_gives_the_last_row_of_each_key(broker, url):
    run(url, "CREATE STREAM sales (item STRING) WITH (kafka_topic='sales', value_format='JSON', partitions=1);")
    klamm(broker, "produce", "sales", "--bootstrap", broker.bootstrap, given="".join(f'{{"item": "{item}"}}\n' for item in "abbcbc"))
    no_cache, query = {"ksql.streams.cache.max.bytes.buffering": "0"}, "SELECT item, COUNT(*) AS n FROM sales GROUP BY item EMIT CHANGES"
    assert rows(url, f"{query} LIMIT 3;") == [["a", 1], ["b", 3], ["c", 2]]
    assert rows(url, f"{query} LIMIT 3;", no_cache) == [["a", 1], ["b", 1], ["b", 2]]
    run(url, f"CREATE TABLE sold AS {query};")
    eventually(lambda: rows(url, "SELECT * FROM sold;") == [["a", 1], ["b", 3], ["c", 2]], "the cache is flushed")


def test_a_pull_query_has_only_the_windows_of_the_retention(url):
    run(url, """
        CREATE STREAM clicks (page STRING KEY, ms BIGINT) WITH (kafka_topic='clicks', value_format='JSON', partitions=1, timestamp='ms', retention_ms=-1);
        CREATE TABLE recent AS SELECT page, COUNT(*) AS n FROM clicks
            WINDOW TUMBLING (SIZE 1 MINUTE, RETENTION 3 MINUTES, GRACE PERIOD 0 SECONDS) GROUP BY page;""")
    insert(url, "clicks", *({"page": "home", "ms": minute * 60_000} for minute in range(10)))
    eventually(lambda: rows(url, "SELECT WINDOWSTART / 60000 FROM recent;") == [[7], [8], [9]], "three windows are left")


def test_a_pull_query_says_that_keys_cannot_be_read(broker, url, tmp_path):
    klamm(broker, "produce", "people", "--key-separator", " ", "--bootstrap", broker.bootstrap, given='17 {"name": "ann"}\n18 {}\n')
    script = tmp_path / "people.sql"
    script.write_text("CREATE SOURCE TABLE people (id INT PRIMARY KEY, name STRING) WITH (kafka_topic='people', value_format='JSON');\nSELECT * FROM people;")
    assert "their keys cannot be read: 2" in klamm(broker, "sql", "--server", url, "--file", script).stderr
    assert "their keys cannot be read: 2" in post(url, "/query", "SELECT * FROM people;").json()[-1]["finalMessage"]


def test_a_pull_query_says_that_timestamps_cannot_be_read(broker, url):
    run(url, "CREATE STREAM timed (n INT, ms BIGINT) WITH (kafka_topic='timed', value_format='JSON', partitions=1, timestamp='ms');")
    insert(url, "timed", {"n": 1, "ms": 5}, {"n": 2}, {"n": 3, "ms": -1})
    assert "their timestamps cannot be read: 2" in klamm(broker, "sql", "--server", url, "SELECT * FROM timed;").stderr


@pytest.mark.parametrize("skips", [False, True])
def test_a_result_may_be_as_large_as_its_topic_allows(broker, url, skips):
    name = f"large_{skips}".lower()

    def limit(topic, size):
        klamm(broker, "config", "set", "--topic", topic, f"max.message.bytes={size}", "--bootstrap", broker.bootstrap)

    run(url, f"CREATE STREAM {name} (k STRING, text STRING) WITH (kafka_topic='{name}', value_format='JSON', partitions=1);")
    limit(name, 4_000_000)
    eventually(lambda: insert(url, name, {"k": "a", "text": "x" * 2_500_000})[0]["status"] == "ok", "the topic takes the row")
    insert(url, name, {"k": "b", "text": "last"})
    # The row goes through an internal topic, and into the state.
    create = f"CREATE TABLE {name}_last WITH (kafka_topic='{name}_last') AS SELECT k, LATEST_BY_OFFSET(text) AS text FROM {name} GROUP BY k;"
    query = run(url, create, {"ksql.fail.on.production.error": not skips})[0]["commandStatus"]["queryId"]
    if not skips:
        eventually(lambda: "raise max.message.bytes" in str(run(url, f"EXPLAIN {query};")), "the query stops")
        limit(f"{name}_last", 4_000_000)
    wanted = [["b", 4]] if skips else [["a", 2_500_000], ["b", 4]]
    eventually(lambda: rows(url, f"SELECT k, LEN(text) FROM {name}_last;") == wanted, "the rows are written")


def test_a_map_in_avro_has_the_mark_of_connect(url, registry):
    run(url, "CREATE STREAM tagged (tags MAP<STRING, INT>) WITH (kafka_topic='tagged', value_format='AVRO', partitions=1);")
    schema = requests.get(f"{registry}/subjects/tagged-value/versions/latest/schema", timeout=60).json()
    assert schema["fields"][0]["type"][1]["items"]["connect.internal.type"] == "MapEntry"
