"""Klamm runs no rules of a data contract, so each of its writers refuses a schema that has a rule for writing."""

import json
import subprocess

import pytest
import rest

import broker as brokers
from client import eventually

CUSTOMER = rest.record(("id", "long"), ("email", "string"), name="Customer")
ROW = {"id": 1, "email": "ada@example.com"}
JSON = "application/json"


def rules(**changes):
    return {"domainRules": [{"name": "hide", "kind": "TRANSFORM", "type": "ENCRYPT", "mode": "WRITEREAD", "tags": ["PII"], **changes}]}


@pytest.fixture(scope="module")
def klamm():
    parts = ("registry", "proxy", "sql", "connect", "admin")
    with brokers.Klamm(**{f"klamm.{part}.listeners": "http://127.0.0.1:0" for part in parts}) as started:
        yield started


def run(klamm, *words, given=""):
    return subprocess.run([klamm.binary, *words, "--bootstrap", klamm.bootstrap], input=given, capture_output=True, text=True, check=False)


def post(klamm, part, path, body, kind=JSON):
    """The whole response, as text."""
    return str(rest.Registry(klamm.url(part)).ask("POST", path, body, accept="*/*", kind=kind))


def sql(klamm, statements):
    return post(klamm, "SQL", "/ksql", {"ksql": statements})


def stored(klamm, topic):
    done = run(klamm, "consume", topic, "--from-beginning", "--until-end", "--decode")
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


def declare(klamm, topic, **more):
    """Creates a topic, and returns the id of its schema."""
    assert run(klamm, "topic", "create", topic).returncode == 0
    status, response = rest.of(klamm).register(f"{topic}-value", CUSTOMER, **more)
    assert status == 200, response
    return response["id"]


def write_with_all(klamm, topic, schema_id):
    """What each writer of single records says."""
    avro = "application/vnd.kafka.avro.v2+json"
    stream = "CREATE STREAM IF NOT EXISTS {0}{1} WITH (KAFKA_TOPIC='{0}', VALUE_FORMAT='AVRO'{2}); INSERT INTO {0}{1} ({3}) VALUES (1, 'ada@example.com');"
    return {
        "produce": run(klamm, "produce", topic, "--encode", given=json.dumps(ROW)).stderr,
        "proxy": post(klamm, "proxy", f"/topics/{topic}", {"value_schema_id": schema_id, "records": [{"value": ROW}]}, avro),
        "console": post(klamm, "admin", f"/api/v1/topics/{topic}/records", {"value": json.dumps(ROW), "value_subject": f"{topic}-value"}),
        "insert": sql(klamm, stream.format(topic, "", "", "id, email")),
        "insert by id": sql(klamm, stream.format(topic, "_by_id", f", VALUE_SCHEMA_ID={schema_id}", "`id`, `email`")),
    }


@pytest.mark.parametrize("place", ["ruleSet", "defaultRuleSet", "overrideRuleSet"])
def test_each_writer_names_the_rule_and_writes_nothing(klamm, place):
    topic = place.lower()
    schema_id = declare(klamm, topic, **({place: rules()} if place == "ruleSet" else {}))
    if place != "ruleSet":
        assert rest.of(klamm).ask("PUT", f"/config/{topic}-value", {place: rules()})[0] == 200
    for writer, said in write_with_all(klamm, topic, schema_id).items():
        assert "hide" in said and "disable the rule" in said, (writer, said)
    assert stored(klamm, topic) == []


@pytest.mark.parametrize(("topic", "changes"), [("disabled", {"disabled": True}), ("reading", {"mode": "READ"})])
def test_a_rule_that_does_not_run_on_writing_refuses_nothing(klamm, topic, changes):
    said = write_with_all(klamm, topic, declare(klamm, topic, ruleSet=rules(**changes)))
    assert len(stored(klamm, topic)) == len(said), said


def test_a_query_writes_no_results_that_skip_a_rule(klamm):
    declare(klamm, "results", ruleSet=rules())
    # The query's own schema would be incompatible, which is another refusal.
    assert rest.of(klamm).ask("PUT", "/config/results-value", {"compatibility": "NONE"})[0] == 200
    sql(klamm, """CREATE STREAM plain (id BIGINT, email STRING) WITH (KAFKA_TOPIC='plain', VALUE_FORMAT='JSON', PARTITIONS=1);
                  CREATE STREAM results WITH (KAFKA_TOPIC='results', VALUE_FORMAT='AVRO');""")
    assert "disable the rule" in sql(klamm, "CREATE STREAM copied WITH (KAFKA_TOPIC='results', VALUE_FORMAT='AVRO') AS SELECT * FROM plain;")
    assert "disable the rule" in sql(klamm, "INSERT INTO results SELECT * FROM plain;")
    assert stored(klamm, "results") == []


def test_a_connector_fails_even_if_it_tolerates_errors(klamm):
    registry = rest.of(klamm)
    assert run(klamm, "topic", "create", "samples").returncode == 0
    assert registry.ask("PUT", "/config/samples-value", {"defaultRuleSet": rules()})[0] == 200
    config = {
        "connector.class": "io.confluent.kafka.connect.datagen.DatagenConnector", "kafka.topic": "samples", "quickstart": "users",
        "value.converter": "io.confluent.connect.avro.AvroConverter", "value.converter.schema.registry.url": registry.url,
        "errors.tolerance": "all",
    }
    connect = rest.Registry(klamm.url("connect"))
    status, response = connect.ask("PUT", "/connectors/samples/config", config, accept=JSON, kind=JSON)
    assert status == 201, response
    eventually(lambda: "disable the rule" in str(connect.ask("GET", "/connectors/samples/status", accept=JSON)), "the task's failure")
    assert stored(klamm, "samples") == []
