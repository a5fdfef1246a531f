"""Topics whose schemas another application has registered, and what statements do to topics and subjects."""

import json
import subprocess

import pytest
import requests
from ksql import KSQLAPI
from ksql.errors import KSQLError
from ksqldb import KSQLdbClient

from client import eventually


def register(registry, subject, schema, language="AVRO"):
    text = schema if isinstance(schema, str) else json.dumps(schema)
    answer = requests.post(f"{registry}/subjects/{subject}/versions", json={"schema": text, "schemaType": language})
    return answer.json()["id"]


def record(title, **fields):
    return {"type": "record", "name": title, "fields": [{"name": name, "type": kind} for name, kind in fields.items()]}


def klamm(broker, *words, **more):
    return subprocess.run([broker.binary, *words], capture_output=True, timeout=60, check=False, **more)


def test_a_row_is_inserted_with_the_schemas_of_its_topic_which_go_with_it(url, registry):
    client, rows = KSQLAPI(url), KSQLdbClient(url).query_sync
    register(registry, "users-key", record("db.Key", id="int"))
    register(registry, "users-value", record("db.Value", id="int", v=["null", "string", "double"]))
    client.ksql("CREATE TABLE users WITH (kafka_topic='users', format='AVRO', partitions=1);"
                "INSERT INTO users VALUES (STRUCT(id := 1), 1, STRUCT(string := 'off', double := CAST(NULL AS DOUBLE)));")
    header, *found = rows("SELECT * FROM users WHERE rowkey->id = 1;")
    assert header["columnNames"] == ["ROWKEY", "ID", "V"]
    assert found == [[{"ID": 1}, 1, {"STRING": "off", "DOUBLE": None}]]
    with pytest.raises(KSQLError, match="does not fit the latest schema of users-value"):
        client.ksql("INSERT INTO users (rowkey) VALUES (STRUCT(id := 2));")
    for side in ("key", "value"):
        assert requests.get(f"{registry}/subjects/users-{side}/versions").json() == [1]

    client.ksql("CREATE TABLE other (k STRING PRIMARY KEY, id INT) WITH (kafka_topic='users', format='AVRO');")
    with pytest.raises(KSQLError, match="does not fit the existing key schema"):
        client.ksql("INSERT INTO other VALUES ('a', 1);")
    with pytest.raises(KSQLError, match=r"Found other data sources \(USERS\)"):
        client.ksql("DROP TABLE other DELETE TOPIC;")
    client.ksql("DROP TABLE other; DROP TABLE users DELETE TOPIC;")
    # The registry learns of the deletions from its topic.
    subjects = {"users-key", "users-value"}
    eventually(lambda: subjects.isdisjoint(requests.get(f"{registry}/subjects").json()), "the subjects are gone")


@pytest.mark.parametrize("format, language, schema", [
    ("AVRO", "AVRO", record("shop.Item", itemId="int")),
    ("JSON_SR", "JSON", {"type": "object", "properties": {"itemId": {"type": "integer"}}}),
    ("PROTOBUF", "PROTOBUF", 'syntax = "proto3"; message Item { sint32 itemId = 7; }'),
])
def test_a_schema_is_chosen_by_its_id(url, registry, format, language, schema):
    client, name = KSQLAPI(url), f"by_id_{format.lower()}"
    id = register(registry, f"{name}_model", schema, language)
    chosen = f"value_format='{format}', value_schema_id={id}"
    client.ksql(f"CREATE STREAM {name} WITH (kafka_topic='{name}', partitions=1, {chosen}); INSERT INTO {name} VALUES (-3);")
    assert KSQLdbClient(url).query_sync(f"SELECT `itemId` FROM {name};")[1:] == [[-3]]
    assert requests.get(f"{registry}/subjects/{name}-value/versions/latest").json()["id"] == id
    with pytest.raises(KSQLError, match="changed or missing"):
        client.ksql(f"CREATE STREAM {name}_other WITH ({chosen}) AS SELECT `itemId` AS n FROM {name};")
    with pytest.raises(KSQLError, match="cannot both exist"):
        client.ksql(f"CREATE STREAM {name}_declared (n INT) WITH (kafka_topic='{name}', {chosen});")


def test_a_result_keeps_its_records_as_long_as_its_source(broker, url):
    client = KSQLAPI(url)
    client.ksql("CREATE STREAM sales (v INT) WITH (kafka_topic='sales', value_format='JSON', partitions=1, retention_ms=31536000000);"
                "CREATE STREAM sold AS SELECT * FROM sales;")
    assert b"31536000000" in klamm(broker, "topic", "describe", "SOLD", "--bootstrap-server", broker.bootstrap).stdout
    with pytest.raises(KSQLError, match=r"1000 retention \(topic has 31536000000\)"):
        client.ksql("CREATE STREAM brief (v INT) WITH (kafka_topic='sales', value_format='JSON', retention_ms=1000);")


def test_a_script_runs_as_people_write_it_and_a_mistake_has_its_line(broker, url):
    def run(script):
        return klamm(broker, "sql", "--server", url, input=script.encode("utf-8-sig"))

    done = run("-- it's a script\r\nSET 'auto.offset.reset' = 'earliest';\r\nDEFINE Name = 'scripted';\r\n"
               "CREATE STREAM ${NAME} (pr\u00e9nom STRING) WITH (kafka_topic='${name}', value_format='JSON', partitions=1);\r\n"
               "INSERT INTO scripted VALUES ('Zo\u00e9'); /* all */ SELECT * FROM scripted EMIT CHANGES LIMIT 1 -- end")
    assert (done.returncode, done.stdout.decode().split()[-2:]) == (0, ["PR\u00c9NOM", "Zo\u00e9"]), done.stderr
    for mistake in ("SELECT 'O'Brien';", "SET 'auto.offset.reset' = 'earlyest';", "SET 'a' 'b';", "SELECT FROM;"):
        failed = run(f"SET 'auto.offset.reset' = 'earliest';\n\n{mistake}\n")
        assert failed.returncode != 0 and b"line 3:" in failed.stderr, failed.stderr


def test_a_message_is_chosen_by_its_name(url, registry):
    register(registry, "second-value", 'syntax = "proto3"; package shop; message A { string id = 1; } message B { sint32 n = 1; }', "PROTOBUF")
    client, named = KSQLAPI(url), "kafka_topic='second', partitions=1, value_format='PROTOBUF', value_schema_full_name"
    client.ksql(f"CREATE STREAM second WITH ({named}='shop.B'); INSERT INTO second VALUES (-3);")
    assert KSQLdbClient(url).query_sync("SELECT n FROM second;")[1:] == [[-3]]
    assert requests.get(f"{registry}/subjects/second-value/versions").json() == [1]
    with pytest.raises(KSQLError, match="no message shop.C"):
        client.ksql(f"CREATE STREAM third WITH ({named}='shop.C');")
