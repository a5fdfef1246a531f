"""Runs ksqlDB's public REST validation cases, each on a new broker. They are not part of this project.

    KLAMM_KSQLDB_REST_CASES=FOLDER tests/clients/run sql -- -o python_files=rest_cases.py

The folder is `rest-query-validation-tests` of ksqlDB's functional tests. As there, rows may come in any order. A case
that expects an error has to be refused with its status; the words and the ids of queries are not compared.
"""

import base64
import json
import os
import re
import struct
import subprocess
import time
from itertools import groupby
from pathlib import Path

import pytest
import requests
from rest_differences import DIFFERENCES

import broker as brokers

# What ksqlDB's runner gives a topic for which a case names no number.
PARTITIONS = 4
WAIT_SECONDS = 10
KAFKA_TYPES = {"INTEGER": ">i", "BIGINT": ">q", "DOUBLE": ">d"}
WITH_SCHEMAS = ("AVRO", "PROTOBUF", "JSON_SR")


def cases():
    """Each case once for each of its formats."""
    for file in sorted(Path(os.environ["KLAMM_KSQLDB_REST_CASES"]).glob("*.json")):
        text = re.sub(r'("(?:[^"\\]|\\.)*")|//[^\n]*|/\*.*?\*/', lambda found: found[1] or "", file.read_text(), flags=re.DOTALL)
        for case in json.loads(text)["tests"]:
            title = f"{file.stem} - {case['name']}"
            marks = [pytest.mark.xfail(reason=DIFFERENCES[title], strict=True)] if title in DIFFERENCES else []
            for format in case.get("format", [""]):
                filled = json.loads(json.dumps(case).replace("{FORMAT}", format))
                yield pytest.param(filled, id=f"{title} {format}".strip(), marks=marks)


def until_true(check):
    """Repeats a check until it raises no AssertionError, as queries work behind the answers to their statements."""
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        try:
            return check()
        except AssertionError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.5)


def for_schema(value, schema):
    """A value as the schemas of SQL have it: with the declared names, and a map as a list of entries."""
    if value is None:
        return None
    if schema["type"] == "STRUCT":
        given = {name.upper(): inner for name, inner in value.items()}
        return {one["name"]: for_schema(given.get(one["name"].upper()), one["schema"]) for one in schema["fields"]}
    if schema["type"] == "ARRAY":
        return [for_schema(inner, schema["memberSchema"]) for inner in value]
    if schema["type"] == "MAP":
        return [{"key": key, "value": for_schema(inner, schema["memberSchema"])} for key, inner in value.items()]
    return int(value) if schema["type"] in ("INTEGER", "BIGINT") else value


def as_written(found, wanted):
    """A decoded value in the shape of an expected one, which has maps as objects and may leave out NULL fields."""
    if isinstance(wanted, dict) and isinstance(found, list):
        found = {entry["key"]: entry["value"] for entry in found}
    if isinstance(wanted, dict) and isinstance(found, dict):
        return {name: as_written(inner, wanted.get(name)) for name, inner in found.items() if name in wanted or inner is not None}
    if isinstance(wanted, list) and isinstance(found, list) and len(wanted) == len(found):
        return [as_written(*pair) for pair in zip(found, wanted, strict=True)]
    return found


def leaves(value, schema, name=""):
    """The simple fields of a message that Protobuf's text format shows, as its lines."""
    if isinstance(value, dict):
        return [line for field, inner in value.items() for line in leaves(inner, schema, field)]
    if isinstance(value, list):
        return [line for inner in value for line in leaves(inner, schema, name)]
    if value and f"bytes {name} =" in schema:
        value = base64.b64decode(value).decode()
    return [f"{name}: {json.dumps(value)}"] if value else []


def assert_same_rows(found, wanted):
    left = list(found)
    for row in wanted:
        assert row in left, f"{row} is not in {found}"
        left.remove(row)
    assert not left, f"{left} are too many"


class Run:
    def __init__(self, broker, case):
        self.broker, self.case = broker, case
        self.url, self.registry = (broker.url(part, seconds=WAIT_SECONDS) for part in ("SQL", "schema registry"))
        self.properties = {"auto.offset.reset": "earliest", "cache.max.bytes.buffering": 0, **case.get("properties", {})}

    def klamm(self, *words, given=""):
        command = [self.broker.binary, *words, "--bootstrap", self.broker.bootstrap]
        done = subprocess.run(command, input=given, text=True, capture_output=True, timeout=60, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def post(self, path, text, **more):
        body = {"ksql": text, "streamsProperties": self.properties}
        return requests.post(self.url + path, json=body, timeout=WAIT_SECONDS, **more)

    def register(self, subject, language, schema, **more):
        body = {"schemaType": language, "schema": schema if isinstance(schema, str) else json.dumps(schema), **more}
        answer = requests.post(f"{self.registry}/subjects/{subject}/versions", json=body)
        assert answer.ok, answer.text
        return answer.json()["id"]

    def create_topics(self):
        topics = {}
        for statement in self.case["statements"]:
            topic = re.search(r"kafka_topic\s*=\s*'(.*?)'", statement, re.IGNORECASE)
            if topic and not re.search(r"\bAS\s+SELECT\b", statement, re.IGNORECASE):
                given = re.search(r"partitions\s*=\s*(\d+)", statement, re.IGNORECASE)
                topics[topic[1]] = given[1] if given else PARTITIONS
        for topic in self.case.get("topics", []):
            topics[topic["name"]] = topic.get("partitions", topics.get(topic["name"], PARTITIONS))
            for side in ("key", "value"):
                if f"{side}Schema" in topic:
                    self.register_of(topic, side)
        for name, partitions in topics.items():
            self.klamm("topic", "create", name, "--partitions", str(partitions))

    def register_of(self, topic, side):
        """The registry chooses the ids, so the statements get these."""
        references = topic.get(f"{side}SchemaReferences", [])
        for one in references:
            self.register(one["name"], one["format"], one["schema"])
        references = [{"name": one["name"], "subject": one["name"], "version": 1} for one in references]
        id = self.register(f"{topic['name']}-{side}", topic[f"{side}Format"], topic[f"{side}Schema"], references=references)
        named = re.compile(rf"({side}_schema_id\s*=\s*){topic.get(f'{side}SchemaId')}\b", re.IGNORECASE)
        self.case["statements"] = [named.sub(rf"\g<1>{id}", statement) for statement in self.case["statements"]]

    def sides(self, topic):
        """The format and the type of a topic's keys, and those of its values."""
        answers = self.post("/ksql", "SHOW STREAMS EXTENDED; SHOW TABLES EXTENDED;").json()
        source = next(one for answer in answers for one in answer["sourceDescriptions"] if one["topic"] == topic)
        key, value = ([one for one in source["fields"] if one.get("type") == kind] for kind in ("KEY", None))
        is_alone = len(key) == 1 and source["keyFormat"] != "PROTOBUF"
        key = key[0]["schema"] if is_alone else {"type": "STRUCT", "fields": key}
        return {"key": (source["keyFormat"], key), "value": (source["valueFormat"], {"type": "STRUCT", "fields": value})}

    def produce(self):
        for topic, records in groupby(self.case.get("inputs", []), lambda record: record["topic"]):
            sides = self.sides(topic)
            lines = [json.dumps(self.line(record, sides)) + "\n" for record in records]
            flags = [flag for side, flag in (("key", "--encode-key"), ("value", "--encode")) if sides[side][0] in WITH_SCHEMAS]
            self.klamm("produce", topic, "--format", "json", *flags, given="".join(lines))

    @staticmethod
    def line(record, sides):
        """A record for `klamm produce`."""
        line = {"timestamp": record.get("timestamp", 0), "value": None, "headers": []}
        for header in record.get("headers", []):
            value = {"value": None} if header["VALUE"] is None else {"value_hex": base64.b64decode(header["VALUE"]).hex()}
            line["headers"].append({"name": header["KEY"], **value})
        for side, (format, schema) in sides.items():
            value = record.get(side)
            if value is None or schema["fields"] == []:
                continue
            if format in WITH_SCHEMAS:
                line[side] = for_schema(value, schema)
                continue
            if format == "KAFKA" and schema["type"] in KAFKA_TYPES:
                content = struct.pack(KAFKA_TYPES[schema["type"]], (float if schema["type"] == "DOUBLE" else int)(value))
            else:
                content = (json.dumps(value, separators=(",", ":")) if format == "JSON" else str(value)).encode()
            if side == "key" and (window := record.get("window")):
                ends = [window["end"]] if window["type"].lower() == "session" else []
                content += b"".join(struct.pack(">q", ms) for ms in (*ends, window["start"]))
            line.pop(side, None)
            line[f"{side}_hex"] = content.hex()
        return line

    def await_queries(self):
        """Waits until the persistent queries have no lag, and read no more."""
        deadline, before = time.monotonic() + 3 * WAIT_SECONDS, None
        while queries := self.post("/ksql", "SHOW QUERIES EXTENDED;").json()[0]["queryDescriptions"]:
            read = [query["records"]["read"] for query in queries]
            is_idle = all(query["tasks"] and all(task["lag"] == 0 for task in query["tasks"]) for query in queries)
            if is_idle and read == before:
                return
            assert time.monotonic() < deadline, queries
            before = read if is_idle else None
            time.sleep(0.3)

    def check_outputs(self):
        outputs = self.case.get("outputs", [])
        for topic in dict.fromkeys(record["topic"] for record in outputs):
            sides, wanted = self.sides(topic), [record for record in outputs if record["topic"] == topic]
            words = ("--from-beginning", "--until-end", "--decode", "--format", "json", "--isolation-level", "read_committed")
            found = [json.loads(line) for line in self.klamm("consume", topic, *words).splitlines()]
            assert len(found) == len(wanted), found
            for record in wanted:
                wanted_sides = {name: record.get(name) for name in ("key", "value", "timestamp") if name in record}
                shaped = [{name: self.part(line, name, sides, value) for name, value in wanted_sides.items()} for line in found]
                assert wanted_sides in shaped, f"{wanted_sides} is not in {shaped}"

    @staticmethod
    def part(line, name, sides, wanted):
        """The key, value or timestamp in a line of `klamm consume`."""
        format, schema = sides.get(name, (None, None))
        found = bytes.fromhex(line[f"{name}_hex"]) if f"{name}_hex" in line else line[name]
        if found is not None and format == "JSON":
            found = json.loads(found)
        elif found is not None and format == "KAFKA" and schema["type"] in KAFKA_TYPES:
            [found] = struct.unpack(KAFKA_TYPES[schema["type"]], found if isinstance(found, bytes) else found.encode())
        return as_written(found, wanted)

    def check_query(self, statement, wanted, meanwhile=None):
        with self.post("/query", statement, stream=True) as answer:
            assert answer.ok, answer.text
            if meanwhile:
                meanwhile()
            found = answer.json()
        if wanted is None:
            return
        assert found[0]["header"]["schema"] == wanted[0]["header"]["schema"]
        assert_same_rows(found[1:], wanted[1:])

    def check_protobuf(self, statement, wanted, number):
        answer = self.post("/query-stream", statement, headers={"Accept": "application/vnd.ksql.v1+protobuf"})
        header, *rows = answer.json()
        schema = header["header"]["protoSchema"]
        assert schema == wanted[0]["header"]["protoSchema"]
        assert [one for one in rows if "row" not in one] == [one for one in wanted[1:] if "row" not in one]
        # Rows are decoded by way of a topic.
        topic = f"decoded-{number}"
        frame = struct.pack(">biB", 0, self.register(f"{topic}-value", "PROTOBUF", schema), 0)
        lines = [(frame + base64.b64decode(one["row"]["protobufBytes"])).hex() + "\n" for one in rows if "row" in one]
        self.klamm("topic", "create", topic)
        self.klamm("produce", topic, "--value-encoding", "hex", given="".join(lines))
        found = self.klamm("consume", topic, "--from-beginning", "--until-end", "--decode").splitlines()
        texts = ([line.strip() for line in one["row"].splitlines() if ": " in line] for one in wanted if "row" in one)
        assert_same_rows([sorted(leaves(json.loads(line), schema)) for line in found], [sorted(text) for text in texts])

    def check(self):
        self.create_topics()
        statements, responses = self.case["statements"], self.case.get("responses", [])
        queries = [statement for statement in statements if statement.startswith("SELECT ")]
        answer = self.post("/ksql", "\n".join(statements[: len(statements) - len(queries)]))
        if error := self.case.get("expectedError"):
            for statement in queries:
                answer = self.post("/query", statement, stream=True) if answer.ok else answer
            assert answer.status_code == error.get("status", 400), error["message"]
            print(f"ksqlDB: {error['message']}\nKlamm: {answer.json()['message']}")
            return
        assert answer.ok, answer.text
        kinds = [one["admin"]["@type"] for one in responses if "admin" in one]
        assert [one["@type"] for one in answer.json()][: len(kinds)] == kinds
        wanted = [one["query"] for one in responses if "query" in one] + [None] * len(queries)
        if self.case.get("inputConditions", {}).get("waitForActivePushQuery"):
            self.await_queries()
            self.check_query(queries[0], wanted[0], meanwhile=self.produce)
        else:
            self.produce()
            self.await_queries()
            for statement, rows in zip(queries, wanted, strict=False):
                self.check_query(statement, rows)
        in_protobuf = [one["queryProto"] for one in responses if "queryProto" in one]
        for number, (statement, rows) in enumerate(zip(queries, in_protobuf, strict=False)):
            self.check_protobuf(statement, rows, number)
        until_true(self.check_outputs)


@pytest.mark.parametrize("case", cases())
def test_a_case_has_the_result_that_it_has_in_ksqldb(case):
    anywhere = "http://127.0.0.1:0"
    few = {f"{topic}.num.partitions": 1 for topic in ("offsets.topic", "transaction.state.log")}
    others = {"klamm.connect.listeners": "", "klamm.admin.listeners": ""}
    broker = brokers.Klamm(**{"klamm.sql.listeners": anywhere, "klamm.registry.listeners": anywhere, **few, **others})
    try:
        Run(broker, case).check()
    finally:
        broker.kill9()
        broker.remove()
