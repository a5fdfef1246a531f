"""The HTTP ports of the manual's three brokers outlive the node that has them."""

import json
import socket

import pytest
from reader import Reader, Terminal

from client import eventually

JSON = "-H 'Content-Type: application/json'"
PARTS = ("admin", "registry", "SQL", "connect")


@pytest.fixture
def reader(tmp_path):
    if [name for _, name in socket.if_nameindex()] != ["lo"]:
        pytest.skip("the manual's ports need a network namespace: run tests/suites.py manual as root")
    reader = Reader("operate/cluster.md", tmp_path)
    yield reader
    reader.close()


def waits(node):
    for part in PARTS:
        node.shows(f"{part}: another node of this cluster serves")
    return node


def all_parts_work(reader):
    reader.wait("curl localhost:9644/api/v1/topics", "users")
    reader.wait("curl localhost:8081/subjects/names-value/versions/1", "string")
    reader.wait("curl localhost:8083/connectors/users/status", "RUNNING")
    # Only a running connector writes a record with a later time, and only a running query passes it on.
    now = reader.do("date +%s%3N").strip()
    reader.wait(f"""klamm sql "SELECT 'later' AS word FROM latest WHERE seen > {now} LIMIT 1" """, "later")


def test_the_ports_pass_to_a_node_of_the_same_cluster(reader):
    command = reader.take("--node 1")
    reader.run("export KLAMM_BOOTSTRAP")
    first = Terminal(reader, command).shows("connect: listening on")
    addresses = "localhost:9492,localhost:9592,localhost:9692"
    stranger = Terminal(reader, f"mkdir other; cd other; klamm --cluster {addresses} --node 1")
    stranger.shows("connect: not started")
    second, _ = (waits(Terminal(reader, command.replace("--node 1", f"--node {node}"))) for node in (2, 3))

    # A topic gets no replica on a broker that has never registered.
    for port in (9092, 9192, 9292):
        reader.wait("klamm cluster", f"localhost:{port}")

    schema = json.dumps({"schema": '"string"'})
    reader.wait(f"curl {JSON} localhost:8081/subjects/names-value/versions -d '{schema}'")
    reader.wait("klamm topic create users --partitions 3 || klamm topic describe users")
    connector = {
        "connector.class": "DatagenConnector",
        "kafka.topic": "users",
        "quickstart": "users",
        "max.interval": 500,
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": False,
    }
    reader.wait(f"curl {JSON} -X PUT localhost:8083/connectors/users/config -d '{json.dumps(connector)}'")
    for statement in (
        "CREATE STREAM IF NOT EXISTS users (userid VARCHAR) WITH (kafka_topic='users', value_format='JSON')",
        "CREATE TABLE IF NOT EXISTS latest AS SELECT userid, MAX(ROWTIME) AS seen FROM users GROUP BY userid",
    ):
        reader.wait(f'klamm sql "{statement}"')
    all_parts_work(reader)

    def are_replicated():
        topics = json.loads(reader.do("klamm topic list --internal --format json"))
        print({topic["topic"]: topic["replicas"] for topic in topics})
        return len(topics) > 8 and {topic["replicas"] for topic in topics} == {3}

    # An internal topic that is created while a broker is still fenced gets its third replica later.
    eventually(are_replicated, "every topic has three replicas")

    first.kill()
    all_parts_work(reader)

    again = waits(Terminal(reader, command))
    second.stop()
    all_parts_work(reader)
    assert "not started" not in again.text()
    assert "listening on http" not in stranger.text()
