"""A worker's own settings, its return after a pause, and Java's workers beside it."""

import contextlib
import http.server
import json
import os
import re
import signal
import subprocess
import threading
from pathlib import Path

import https
import pytest
from confluent_kafka import Producer
from databases import Postgres
from test_connect import beside_connect, eventually
from worker import Connect, Refused, read

import broker as brokers

ADMIN = {"klamm.admin.listeners": "http://127.0.0.1:0"}
USERS = {"connector.class": "DatagenConnector", "kafka.topic": "users", "quickstart": "users", "max.interval": 100}
LOGIN = {"CONNECT_REST_EXTENSION_CLASSES": "org.apache.kafka.connect.rest.basic.auth.extension.BasicAuthSecurityRestExtension"}

needs_java = pytest.mark.skipif(not brokers.kafka_launcher(), reason="KLAMM_KAFKA names no launcher, so there is no Kafka Connect")


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def spawn(stack, command, log, variables):
    """A process that ends with the test."""
    out = stack.enter_context(log.open("ab"))
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, env=os.environ | variables)
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process


def worker(klamm):
    """`klamm connect` with the variables of an image of Kafka Connect."""
    port = brokers.quiet_port()
    variables = [f"CONNECT_BOOTSTRAP_SERVERS={klamm.bootstrap}", f"CONNECT_LISTENERS=http://127.0.0.1:{port}", f"CONNECT_REST_ADVERTISED_PORT={port}"]
    return Connect(f"http://127.0.0.1:{port}"), klamm.beside("connect", enter=["env", *variables]).process


def test_a_worker_that_would_answer_strangers_does_not_start(stack):
    command = [brokers.klamm_binary(), "connect", "--listen", "http://127.0.0.1:0"]
    alone = subprocess.run(command, env=os.environ | LOGIN, capture_output=True, text=True, timeout=60, check=False)
    assert alone.returncode != 0 and "CONNECT_REST_EXTENSION_CLASSES" in alone.stderr
    klamm, connect = beside_connect(enter=["env", *(f"{name}={text}" for name, text in LOGIN.items()), "CONNECT_GRUOP_ID=a"])
    stack.callback(klamm.remove)
    with pytest.raises(Refused, match=r"500.*CONNECT_REST_EXTENSION_CLASSES"):
        connect.ask("GET", "/connectors")
    eventually(lambda: "the nearest known name is group.id" in klamm.log.read_text(), True)


def test_a_source_goes_on_when_its_worker_returns_after_a_pause(stack):
    klamm = brokers.Klamm(**{"klamm.connect.listeners": ""})
    stack.callback(klamm.remove)
    (first, paused), (second, _) = worker(klamm), worker(klamm)
    second.ask("GET", "/health")
    first.ask("PUT", "/connectors/users/config", USERS | {"tasks.max": 2})
    eventually(lambda: second.ask("GET", "/connectors"), ["users"])

    def running():
        """The number of running tasks, and of their workers."""
        tasks = [task for task in second.ask("GET", "/connectors/users/status")["tasks"] if task["state"] == "RUNNING"]
        return len(tasks), len({task["worker_id"] for task in tasks})

    eventually(running, (2, 2))
    paused.send_signal(signal.SIGSTOP)
    eventually(running, (2, 1))
    paused.send_signal(signal.SIGCONT)
    eventually(running, (2, 2))
    assert not any("the task has failed" in each.said_since_start() for each in klamm.companions)


@pytest.mark.parametrize("key", ["status-task-users-0", "status-connector-users"])
def test_the_late_status_of_a_stalled_worker_does_not_last(stack, key):
    klamm, connect = beside_connect()
    stack.callback(klamm.remove)
    connect.ask("PUT", "/connectors/users/config", USERS)

    def states():
        status = connect.ask("GET", "/connectors/users/status")
        return [unit["state"] for unit in (status["connector"], *status["tasks"])]

    def written_states():
        records = read(klamm.bootstrap, "connect-status", 1, partitions=5)
        return [json.loads(record.value())["state"] for record in records if record.key() == key.encode()]

    eventually(states, ["RUNNING", "RUNNING"])
    # Java's partitioner, which the workers have too.
    producer = Producer({"bootstrap.servers": klamm.bootstrap, "partitioner": "murmur2"})
    producer.produce("connect-status", json.dumps({"state": "FAILED", "trace": "fenced", "worker_id": "stalled:8083", "generation": 0}), key)
    assert producer.flush(60) == 0
    eventually(lambda: written_states()[-2:], ["FAILED", "RUNNING"])
    eventually(states, ["RUNNING", "RUNNING"])


def test_a_sink_whose_worker_has_stalled_does_not_overwrite_newer_rows(stack):
    klamm, postgres = brokers.Klamm(**{"klamm.connect.listeners": ""}), Postgres()
    stack.callback(klamm.remove)
    stack.callback(postgres.remove)
    # Only the first statement waits, for the lock that `holder` has.
    postgres.sql("""CREATE TABLE prices (id int PRIMARY KEY, price int); CREATE SEQUENCE statements;
        CREATE FUNCTION hold() RETURNS trigger LANGUAGE plpgsql AS
        $$ BEGIN IF nextval('statements') = 1 THEN PERFORM pg_advisory_xact_lock(1); END IF; RETURN NULL; END $$;
        CREATE TRIGGER hold BEFORE INSERT ON prices EXECUTE FUNCTION hold()""")
    psql = subprocess.Popen(["psql", "-XqAt"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=postgres.environment())
    holder = stack.enter_context(psql)
    print("SELECT 1 FROM pg_advisory_lock(1);", file=holder.stdin, flush=True)
    holder.stdout.readline()

    def produce(price):
        fields = [{"field": name, "type": "int32"} for name in ("id", "price")]
        producer = Producer({"bootstrap.servers": klamm.bootstrap})
        producer.produce("prices", json.dumps({"schema": {"type": "struct", "fields": fields}, "payload": {"id": 1, "price": price}}), partition=0)
        assert producer.flush(60) == 0

    produce(1)
    first, stalled = worker(klamm)
    first.ask("PUT", "/connectors/prices/config", {
        "connector.class": "io.confluent.connect.jdbc.JdbcSinkConnector", "topics": "prices", "insert.mode": "upsert",
        "connection.url": f"jdbc:postgresql://127.0.0.1:{postgres.port}/monapp", "connection.user": postgres.role,
        "connection.password": postgres.password, "pk.mode": "record_value", "pk.fields": "id",
    })
    waiting = "SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND NOT granted"
    eventually(lambda: len(postgres.sql(waiting)), 1)
    [[session]] = postgres.sql(waiting)
    stalled.send_signal(signal.SIGSTOP)
    produce(2)
    second, _ = worker(klamm)
    second.ask("GET", "/health")
    eventually(lambda: [each["offset"] for each in second.ask("GET", "/connectors/prices/offsets")["offsets"]], [{"kafka_offset": 2}])
    holder.stdin.close()
    is_open = f"SELECT state FROM pg_stat_activity WHERE pid = {session} AND xact_start IS NOT NULL"
    eventually(lambda: postgres.sql(is_open), [["idle in transaction"]])
    stalled.send_signal(signal.SIGCONT)
    eventually(lambda: postgres.sql(is_open), [])
    assert postgres.sql("SELECT price FROM prices") == [["2"]]


def command_line(connect, *words):
    command = [brokers.klamm_binary(), "connector", "--server", connect.address, "--format", "json", *words]
    return json.loads(subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout)


def console(klamm, path=""):
    return Connect(https.url(klamm, "admin")).ask("GET", f"/api/v1/connectors{path}")


def check_that_it_is_shown(klamm, built_in, name, kind):
    """Console and command line show a running connector of another worker, and cannot change it."""
    eventually(lambda: [each["running"] for each in command_line(built_in, "list") if each["connector"] == name], [1])
    [listed] = [each for each in console(klamm)["connectors"] if each["name"] == name]
    assert (listed["type"], listed["state"], listed["problem"]) == (kind, "RUNNING", None)
    assert console(klamm, f"/{name}")["settings"]["name"] == name
    for method, path, body in [("DELETE", f"/{name}", None), ("PUT", f"/{name}/config", USERS), ("POST", "", {"name": name, "config": USERS})]:
        with pytest.raises(Refused, match=r"409.*Java's Kafka Connect"):
            built_in.ask(method, f"/connectors{path}", body)


def test_the_connectors_of_a_worker_with_its_own_group_are_shown_beside_the_built_in_ones(stack):
    port = brokers.quiet_port()
    other = Connect(f"http://127.0.0.1:{port}")
    klamm, built_in = beside_connect(enter=["env", f"CONNECT_JAVA_WORKER_URL={other.address}/"], **ADMIN)
    stack.callback(klamm.remove)
    built_in.ask("PUT", "/connectors/ours/config", USERS)
    # Any worker with Kafka Connect's interface will do. This one asks back.
    variables = [f"CONNECT_{part}_STORAGE_TOPIC=java-{part}" for part in ("CONFIG", "OFFSET", "STATUS")]
    variables += ["CONNECT_GROUP_ID=java", f"CONNECT_JAVA_WORKER_URL={built_in.address}"]
    process = klamm.beside("connect", "--bootstrap-server", klamm.bootstrap, "--listen", other.address, enter=["env", *variables])
    other.ask("PUT", "/connectors/theirs/config", USERS)
    check_that_it_is_shown(klamm, built_in, "theirs", "source")
    assert sorted(built_in.ask("GET", "/connectors")) == ["ours", "theirs"]
    with pytest.raises(Refused, match="409"):
        built_in.ask("PUT", "/connectors/theirs/config?klamm.neighbour=true", USERS)
    process.kill9()
    [lost] = [each for each in console(klamm)["connectors"] if each["name"] == "theirs"]
    assert lost["state"] == "UNASSIGNED" and other.address in lost["problem"]
    built_in.ask("DELETE", "/connectors/ours")


def test_the_traces_of_another_worker_are_shown_without_secrets(stack):
    status = {"name": "old", "tasks": [{"id": 0, "state": "FAILED", "trace": "No suitable driver for jdbc:db2://db/app?password=hunter2"}]}

    class Java(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(status if "/status" in self.path else {"old": {"status": status}}).encode())

    server = stack.enter_context(http.server.HTTPServer(("127.0.0.1", 0), Java))
    threading.Thread(target=server.serve_forever).start()
    stack.callback(server.shutdown)
    klamm, built_in = beside_connect(enter=["env", f"CONNECT_JAVA_WORKER_URL=http://127.0.0.1:{server.server_port}"])
    stack.callback(klamm.remove)
    for shown in (built_in.ask("GET", "/connectors/old/status"), built_in.ask("GET", "/connectors?expand=status")["old"]["status"]):
        assert shown["tasks"][0]["trace"].endswith("?password=[hidden]")


def start_java(stack, tmp_path, klamm, port, has_own_group=False):
    """Java's worker with the manual's settings."""
    manual = (Path(__file__).parents[3] / "docs/use/connect-java.md").read_text()
    text = "".join(re.findall(r"```properties\n(.*?)```", manual, re.DOTALL)[: 2 if has_own_group else 1])
    for old, new in [("localhost:9092", klamm.bootstrap), (":8084", f":{port}"), ("/opt/connect-plugins", str(tmp_path / "plugins"))]:
        assert old in text, old
        text = text.replace(old, new)
    (tmp_path / "plugins").mkdir()
    # A scan of the class path would take seconds.
    (tmp_path / "worker.properties").write_text(f"{text}plugin.discovery=service_load\n")
    command = [brokers.kafka_launcher(), "tool", "connect-distributed", tmp_path / "worker.properties"]
    java = spawn(stack, command, tmp_path / "java.log", {"KAFKA_HEAP_OPTS": "-Xmx256M"})

    def is_healthy():
        with contextlib.suppress(ValueError, OSError, Refused):
            return Connect(f"http://127.0.0.1:{port}").ask("GET", "/health")["status"] == "healthy"
        assert java.poll() is None, (tmp_path / "java.log").read_text()[-4000:]
        return False

    eventually(is_healthy, True)
    (tmp_path / "lines").write_text("a\n")
    lines = {"connector.class": "FileStreamSource", "file": str(tmp_path / "lines"), "topic": "lines"}
    Connect(f"http://127.0.0.1:{port}").ask("PUT", "/connectors/lines/config", lines)
    read(klamm.bootstrap, "lines", 1, more=0)
    return java


@needs_java
def test_javas_worker_runs_with_its_own_group_while_the_built_in_one_has_connectors(stack, tmp_path):
    port = brokers.quiet_port()
    klamm, built_in = beside_connect(enter=["env", f"CONNECT_JAVA_WORKER_URL=http://127.0.0.1:{port}"], **ADMIN)
    stack.callback(klamm.remove)
    built_in.ask("PUT", "/connectors/users/config", USERS)
    with pytest.raises(Refused, match=r"400.*docs/use/connect.md#java-plugins"):
        built_in.ask("PUT", "/connectors/mongo/config", {"connector.class": "io.debezium.connector.mongodb.MongoDbConnector"})
    start_java(stack, tmp_path, klamm, port, has_own_group=True)
    assert "FileStreamSinkConnector" in json.dumps(command_line(Connect(f"http://127.0.0.1:{port}"), "plugins"))
    check_that_it_is_shown(klamm, built_in, "lines", "source")
    built_in.wait_for("users")


@needs_java
def test_javas_worker_keeps_its_default_group_and_topics_beside_the_built_in_one(stack, tmp_path):
    klamm, built_in = beside_connect(**ADMIN)
    stack.callback(klamm.remove)
    # A probe has started the built-in worker first.
    built_in.ask("GET", "/health")
    port = brokers.quiet_port()
    java = start_java(stack, tmp_path, klamm, port)
    # Only Java has this class.
    heartbeats = {"connector.class": "org.apache.kafka.connect.mirror.MirrorHeartbeatConnector", "source.cluster.alias": "a",
                  "target.cluster.bootstrap.servers": klamm.bootstrap, "heartbeats.topic.replication.factor": 1}
    Connect(f"http://127.0.0.1:{port}").ask("PUT", "/connectors/heartbeats/config", heartbeats)
    check_that_it_is_shown(klamm, built_in, "heartbeats", "source")
    java.terminate()
    java.wait()
    klamm.stop()
    klamm.start()
    # It shows Java's connector as Java has left it, and changes nothing.
    [task] = built_in.ask("GET", "/connectors/lines/tasks")
    assert task["config"]["task.class"].endswith("FileStreamSourceTask")
    for method, path, body in [("DELETE", "/connectors/lines", None), ("PUT", "/connectors/users/config", USERS)]:
        with pytest.raises(Refused, match=r"409.*CONNECT_TAKE_OVER"):
            built_in.ask(method, path, body)
    assert "connectors and tasks are assigned" not in klamm.log.read_text()
    klamm.stop()
    klamm.enter = ["env", "CONNECT_TAKE_OVER=true", f"CONNECT_FILE_DIRECTORIES={tmp_path}"]
    klamm.start()
    eventually(lambda: "task.class" in built_in.ask("GET", "/connectors/lines/tasks")[0]["config"], False)
    built_in.wait_for("lines")
