"""Rows of PostgreSQL's types go through capture, each format, a query and the JDBC sink, and stay the same. The console and
the command line show them alike."""

import decimal
import functools
import json
import subprocess
import urllib.request

import pytest
from test_connect import beside_connect, change_capture, postgres  # noqa: F401 (a fixture)
from test_sinks import jdbc
from worker import read

from client import eventually

# The type in PostgreSQL, a value, and the type in SQL. Connect's times have milliseconds.
COLUMNS = {
    "id": ("int PRIMARY KEY", "1", "INT"),
    "small": ("smallint", "-32768", "INT"),
    "large": ("bigint", "9223372036854775807", "BIGINT"),
    "single": ("real", "0.1", "DOUBLE"),
    "wide": ("double precision", "1.7976931348623157e308", "DOUBLE"),
    "price": ("numeric(30,10)", "-12345678901234567890.0123456789", "DECIMAL(30, 10)"),
    "cash": ("money", "19.99", "DECIMAL(20, 2)"),
    "flag": ("boolean", "false", "BOOLEAN"),
    "words": ("text", 'é€😀 "\\ \n', "STRING"),
    "letters": ("char(3)", "a", "STRING"),
    "short": ("varchar(5)", "", "STRING"),
    "blob": ("bytea", "\\x00ff80", "BYTES"),
    "born": ("date", "0001-01-01", "DATE"),
    "clock": ("time", "23:59:59.999", "TIME"),
    "zoned_clock": ("timetz", "12:00:00.5+00", "STRING"),
    "seen": ("timestamp", "1960-02-29 01:02:03.004", "TIMESTAMP"),
    "zoned": ("timestamptz", "2024-02-29 12:34:56.789012+02", "STRING"),
    "span": ("interval", "1 year 2 mons 3 days 04:05:06.5", "STRING"),
    "guid": ("uuid", "123e4567-e89b-12d3-a456-426614174000", "STRING"),
    "plain": ("json", '{"b": 1,  "a": [1.10]}', "STRING"),
    "document": ("jsonb", '{"a": null}', "STRING"),
    "markup": ("xml", "<a>&amp;</a>", "STRING"),
    "address": ("inet", "2001:db8::1", "STRING"),
    "network": ("cidr", "192.0.2.0/24", "STRING"),
    "card": ("macaddr", "08:00:2b:01:02:03", "STRING"),
    "one_bit": ("bit(1)", "1", "BOOLEAN"),
    "feeling": ("mood", "good", "STRING"),
    "between": ("int4range", "[1,5)", "STRING"),
    "numbers": ("int[]", "{1,-2}", "ARRAY<INT>"),
    "tags": ("text[]", '{"a,b",""}', "ARRAY<STRING>"),
}
CONVERTERS = {
    "AVRO": "io.confluent.connect.avro.AvroConverter",
    "PROTOBUF": "io.confluent.connect.protobuf.ProtobufConverter",
    "JSON_SR": "io.confluent.connect.json.JsonSchemaConverter",
    "JSON": "org.apache.kafka.connect.json.JsonConverter",
}


@pytest.fixture(scope="module")
def platform(postgres):  # noqa: F811
    columns = ", ".join(f'"{name}" {kind}' for name, (kind, *_) in COLUMNS.items())
    values = ", ".join(f"'{value}'" for _, value, _ in COLUMNS.values())
    # Protobuf has no null for an array.
    postgres.sql(f"""CREATE TYPE mood AS ENUM ('good'); CREATE TABLE every ({columns}); INSERT INTO every VALUES ({values});
                     INSERT INTO every (id, numbers, tags) VALUES (2, '{{}}', '{{}}')""")
    broker, connect = beside_connect(**{f"klamm.{part}.listeners": "http://127.0.0.1:0" for part in ("registry", "sql", "admin")})
    yield broker, connect
    broker.remove()


def ask(address, body=None):
    with urllib.request.urlopen(address, body and json.dumps(body).encode(), timeout=120) as answer:
        return json.load(answer)


@pytest.mark.parametrize("kind", CONVERTERS)
def test_rows_are_the_same_after_capture_a_query_and_a_sink(platform, postgres, kind):  # noqa: F811
    (broker, connect), name = platform, kind.lower()
    topic, registry = f"{name}.public.every", broker.url("schema registry")

    def converter(kind):
        more = {"schemas.enable": True} if kind == "JSON" else {"schema.registry.url": registry}
        return {"value.converter": CONVERTERS[kind], **{f"value.converter.{name}": value for name, value in more.items()}}

    unwrapped = {"transforms": "row", "transforms.row.type": "io.debezium.transforms.ExtractNewRecordState"}
    modes = {"table.include.list": "public.every", "time.precision.mode": "connect", "interval.handling.mode": "string"}
    connect.ask("PUT", f"/connectors/{name}/config", change_capture(postgres, name, **modes, **unwrapped, **converter(kind)))
    read(broker.bootstrap, topic, 2, more=0)

    # JSON has no registered schema, and a query writes no envelope.
    declared = "(" + ", ".join(f"`{name}` {kind}" for name, (*_, kind) in COLUMNS.items()) + ")" if kind == "JSON" else ""
    result, chosen = "AVRO" if declared else kind, ", ".join(f"`{name if declared else name.upper()}` AS `{name}`" for name in COLUMNS)
    # A query writes NULL in Protobuf as zero.
    count = 1 if kind == "PROTOBUF" else 2
    key = "`id`" if declared else "ID"
    ask(broker.url("SQL") + "/ksql", {"ksql": f"""SET 'auto.offset.reset'='earliest';
        CREATE STREAM in_{name} {declared} WITH (kafka_topic='{topic}', value_format='{kind}');
        CREATE STREAM out_{name} WITH (kafka_topic='out_{name}', value_format='{result}') AS SELECT {chosen} FROM in_{name}
        WHERE {key} <= {count};"""})
    postgres.sql(f"CREATE TABLE out_{name} (LIKE every)")
    sink = {**jdbc(postgres), "topics": f"out_{name}", "key.converter": "org.apache.kafka.connect.storage.StringConverter"}
    connect.ask("PUT", f"/connectors/out_{name}/config", {**sink, **converter(result)})

    def rows(table):
        assert "FAILED" not in (status := json.dumps(connect.ask("GET", f"/connectors/out_{name}/status"))), status
        return postgres.sql(f"SELECT DISTINCT md5(t::text), t::text FROM {table} t WHERE id <= {count} ORDER BY 1")

    eventually(lambda: len(rows(f"out_{name}")) >= len(rows("every")), "the sink has the rows", 120)
    assert rows(f"out_{name}") == rows("every")

    if not declared:
        command = [broker.binary, "consume", topic, "--bootstrap-server", broker.bootstrap, "--from-beginning", "--decode", "--max-messages", "2"]
        printed = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=120, check=True).stdout
        shown = ask(broker.url("admin") + f"/api/v1/topics/{topic}/records")["records"]
        exact = functools.partial(json.loads, parse_float=decimal.Decimal)
        printed = [exact(line) for line in printed.splitlines()]
        assert sorted((exact(record["value"]["text"]) for record in shown), key=lambda row: row["id"]) == printed
        assert [str(printed[0][name]) for name in ("large", "single", "words")] == [COLUMNS[name][1] for name in ("large", "single", "words")]
