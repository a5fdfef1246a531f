"""Statements about connectors, beside a broker and from `klamm sql-server`."""

import re
import subprocess

import pytest
import requests
from ksqldb import KSQLdbClient

import broker as brokers
from client import eventually

SECRET = "hush-hush"
REMOTE = {"X-Forwarded-For": "192.0.2.1"}


@pytest.fixture(scope="module")
def broker():
    # Connect's host is not SQL's by name, as if SQL's port were open to more machines.
    ports = {"klamm.sql.listeners": "http://127.0.0.1:0", "klamm.connect.listeners": "http://localhost:0"}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CONNECT_PROGRAM_PATH", str(brokers.ROOT / "platform/connect/examples/programs"))
        patch.setenv("CONNECT_OFFSET_STORAGE_PARTITIONS", "1")
        started = brokers.Klamm(**ports)
    yield started
    started.kill9()
    started.remove()


def create(name, file, more=""):
    return f"""CREATE SOURCE CONNECTOR {name} WITH ('connector.class'='ProgramSource', "program"='lines.py', 'tasks.max'=1,
        'file'='{file}', 'topic'='lines', 'value.converter'='org.apache.kafka.connect.storage.StringConverter'{more});"""


def ask(url, text, **more):
    return requests.post(f"{url}/ksql", json={"ksql": text}, timeout=60, **more)


def test_a_script_makes_a_connector_whose_settings_stay_with_connect(broker, url, tmp_path):
    def shell(text):
        done = subprocess.run([broker.binary, "sql", "--server", url], input=text, capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == 0, done.stderr
        return [" ".join(line.split()) for line in done.stdout.splitlines()]

    file = tmp_path / SECRET
    file.write_text("first\n")
    stream = "CREATE STREAM lines (line STRING) WITH (kafka_topic='lines', value_format='KAFKA', partitions=1);"
    assert shell(create("reader", file).replace("CREATE", f"{stream} CREATE")) == ["Stream created", "Created connector READER"]
    eventually(lambda: KSQLdbClient(url).query_sync("SELECT * FROM lines;")[1:] == [["first"]], "the line is in the stream")
    listed = ["Connector Name Type Class Status", "READER SOURCE ProgramSource RUNNING (1/1 tasks RUNNING)"]
    eventually(lambda: shell("SHOW CONNECTORS; LIST SOURCE CONNECTORS; SHOW SINK CONNECTORS;") == listed * 2 + listed[:1], listed)
    described = {"Name : READER", "Type : source", "State : RUNNING", "0 RUNNING -", "LINES lines STREAM", "lines"}
    eventually(lambda: described <= set(shell("DESCRIBE CONNECTOR reader;")), described)
    assert any(re.fullmatch(r"\S*ProgramSink\S* SINK \S+", line) for line in shell("SHOW CONNECTOR PLUGINS;"))

    again = ask(url, create("`Reader`", file))
    assert (again.status_code, again.json()["message"]) == (409, "Connector Reader already exists")
    [kept] = ask(url, create("IF NOT EXISTS reader", file)).json()
    assert (kept["@type"], kept["message"]) == ("warning_entity", "Connector READER already exists")
    assert "'file'='[string]'" in kept["statementText"]
    for wrong, why in [
        (create("other", file).replace("=1", "='many'"), "Validation error: tasks.max - "),
        (create("other", file).replace("ProgramSource", "no/such.Class"), "Unknown connector plugin no/such.Class"),
        (f"CREATE SINK CONNECTOR other WITH ('password'='{SECRET}');", "no connector type"),
        (create("other", file).replace("'file'=", "'file' "), "line 2:16: Syntax Error"),
        (create("other", file).replace("CONNECTOR", "CONECTOR"), "Syntax Error"),
        (create("other", file, ", 'file'='again'"), "is given twice"),
        (f"CREATE SINK CONNECTOR other WITH ('password'='{SECRET});", "line 1:"),
    ]:
        refused = ask(url, wrong)
        assert refused.status_code == 400 and why in refused.json()["message"] and SECRET not in refused.text, refused.text
    refused = requests.post(f"{url}/query", json={"ksql": create("other", file)}, timeout=60)
    assert "Expected exactly one" in refused.text and SECRET not in refused.text

    assert shell("DROP CONNECTOR reader; DROP CONNECTOR IF EXISTS reader; DROP CONNECTOR IF EXISTS `a/b?`;") == [
        'Dropped connector "READER"', "Connector 'READER' does not exist.", "Connector 'a/b?' does not exist."]
    assert [ask(url, f"{verb} CONNECTOR reader;").status_code for verb in ("DROP", "DESCRIBE")] == [404, 404]
    commands = b"".join(log.read_bytes() for log in broker.log_dir.glob("_confluent-ksql-*/*.log"))
    assert b"STREAM lines" in commands and SECRET.encode() not in commands + broker.log.read_bytes()


def test_sql_is_no_way_around_a_port_of_connect_that_is_less_open(url):
    assert ask(url, "SHOW STREAMS;", headers=REMOTE).ok
    refused = ask(url, "SHOW CONNECTORS;", headers=REMOTE)
    assert refused.status_code == 403 and "need a login" in refused.text


def test_a_password_for_the_http_ports_opens_connect_only_where_its_port_is_reached():
    ports = {f"klamm.{port}.listeners": "http://127.0.0.1:0" for port in ("sql", "admin")}
    ports["klamm.connect.listeners"] = "http://localhost:0"
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CONNECT_OFFSET_STORAGE_PARTITIONS", "1")
        broker = brokers.Klamm(**ports, **{"klamm.http.users": "ann:pw"})
    try:
        url, here = broker.url("SQL"), {"auth": ("ann", "pw")}
        remote = {**here, "headers": REMOTE}
        assert ask(url, "SHOW STREAMS;", **remote).ok
        assert [ask(url, "SHOW CONNECTORS;", **sender).status_code for sender in (here, remote)] == [200, 403]
        assert requests.post(f"{broker.url('admin')}/api/v1/sql", json={"sql": "SHOW CONNECTORS;"}, timeout=60, **remote).ok
    finally:
        broker.kill9()
        broker.remove()


@pytest.mark.parametrize("has_connect", [True, False])
def test_a_server_alone_asks_only_the_connect_that_it_is_given(broker, tmp_path, has_connect):
    words = ["sql-server", "--bootstrap", broker.bootstrap, "--listen", "http://127.0.0.1:0", "--state-dir", tmp_path / "state"]
    words += ["--connect-url", broker.url("connect")] * has_connect
    with broker.beside(*words) as server:
        url = server.url()
        answer = ask(url, create("alone", server.log) + "DROP CONNECTOR alone;")
        remote = ask(url, "SHOW CONNECTORS;", headers=REMOTE)
    if has_connect:
        assert [one["@type"] for one in answer.json()] == ["connector_info", "drop_connector"], answer.text
        assert remote.status_code == 403 and "loopback" in remote.text
    else:
        assert answer.status_code == 400 and "--connect-url" in answer.text
