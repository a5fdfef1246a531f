"""Every network sink gets the same faults. All read one topic, and leave out what they take for a bad record.

Silence takes a minute, so it is in long_faults.py.
"""

import contextlib
import json
import threading
from collections.abc import Callable
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from confluent_kafka.admin import AdminClient
from databases import ClickHouse, Postgres, Redis
from faulty_link import MARK, FaultyLink
from mysql_server import MySql
from repeats import with_repeats
from search_servers import Mock
from test_connect import PLAIN, beside_connect, eventually, produce
from test_once import s3
from unanswered import serve, wait_for_offset

SCHEMA = {"type": "struct", "fields": [{"field": "id", "type": "int32"}, {"field": "note", "type": "string"}]}
COMMON = {**PLAIN, "value.converter.schemas.enable": True, "topics": "notes", "errors.tolerance": "all", "errors.retry.delay.max.ms": 200}


@dataclass
class Sink:
    link: FaultyLink
    settings: dict
    notes: Callable
    # A database is made read-only or full. For a server with HTTP, the link sends the response of a full one.
    set_full: Callable = lambda _is_full: None
    full_response: bytes = b""
    # A sink that writes each record once must not split a batch after a closed connection.
    is_divisible: bool = True


def http(status, body=""):
    return f"HTTP/1.1 {status} Refused\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


def database_sink(server, scheme, table, read_only, settings):
    server.sql(f"CREATE TABLE {table} (id int PRIMARY KEY, note text)")
    link = FaultyLink(server.port)
    login = {"connection.url": f"jdbc:{scheme}://127.0.0.1:{link.port}/{server.database}", "connection.password": server.password}
    return Sink(link, {**login, "table.name.format": table, "insert.mode": "upsert", **settings},
                lambda: [note for [note] in server.sql(f"SELECT note FROM {table}")], lambda is_full: server.sql(f"{read_only} = {is_full}"))


def redis_sink(server, settings, read):
    link = FaultyLink(server.port)
    script = f"local notes = {{}} for at, key in ipairs(redis.call('KEYS', '*')) do notes[at] = {read} end return notes"
    return Sink(link, settings(link.port), lambda: server.ask("EVAL", script, "0").split(),
                lambda is_full: server.ask("CONFIG", "SET", "maxmemory", str(int(is_full))))


def stream_sink(server):
    link = FaultyLink(server.port)
    settings = {"connector.class": "com.redis.kafka.connect.RedisSinkConnector", "redis.uri": f"redis://127.0.0.1:{link.port}",
                "redis.exactly.once": True}
    return Sink(link, settings, lambda: [word for word in server.ask("XRANGE", "notes", "-", "+").split() if MARK in word],
                lambda is_full: server.ask("CONFIG", "SET", "maxmemory", str(int(is_full))), is_divisible=False)


def clickhouse_sink(server):
    server.ask("CREATE TABLE notes (id Int32, note String) ENGINE = MergeTree ORDER BY id")
    link = FaultyLink(server.port)
    # This table does not deduplicate. long_clickhouse_faults.py counts the rows of those that do.
    return Sink(link, {"connector.class": "ClickHouseSink", "hostname": "127.0.0.1", "port": link.port},
                lambda: server.ask("SELECT DISTINCT note FROM notes").split(),
                full_response=http(500, "Code: 243. DB::Exception: Cannot reserve 1.00 MiB, not enough space"))


def search_sink():
    server = Mock()
    link = FaultyLink(serve(server.send))
    return Sink(link, {"connector.class": "ElasticsearchSinkConnector", "connection.url": f"http://127.0.0.1:{link.port}"},
                lambda: [document["note"] for document in server.documents("notes").values()],
                full_response=http(403, '{"error": {"type": "cluster_block_exception"}}'))


class ObjectHandler(BaseHTTPRequestHandler):
    """Keeps the body and the metadata of each object."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.respond(200, {})

    def do_HEAD(self):
        self.respond(200 if self.path in self.server.metadata else 404, self.server.metadata.get(self.path, {}))

    def do_PUT(self):
        if body := self.rfile.read(int(self.headers["Content-Length"])):
            self.server.bodies[self.path] = body
            self.server.metadata[self.path] = {name: value for name, value in self.headers.items() if name.startswith("x-amz-meta-")}
        self.respond(200, {})

    def respond(self, status, headers):
        self.send_response(status)
        for name, value in {"Content-Length": "0", **headers}.items():
            self.send_header(name, value)
        self.end_headers()


def s3_sink():
    store = ThreadingHTTPServer(("127.0.0.1", 0), ObjectHandler)
    store.bodies, store.metadata = {}, {}
    threading.Thread(target=store.serve_forever, daemon=True).start()
    link = FaultyLink(store.server_port)
    return Sink(link, s3(link.port), lambda: [json.loads(line)["note"] for body in list(store.bodies.values()) for line in body.splitlines()],
                full_response=http(403, "<Error><Code>QuotaExceeded</Code></Error>"))


def all_sinks(start):
    postgres = start(Postgres())
    mysql = start(MySql())
    confluent = {"connector.class": "JdbcSinkConnector", "connection.user": "admin", "pk.mode": "record_value", "pk.fields": "id"}
    debezium = {"connector.class": "io.debezium.connector.jdbc.JdbcSinkConnector", "connection.username": "admin",
                "primary.key.mode": "record_value", "primary.key.fields": "id"}
    standby = "SET default_transaction_read_only = off; ALTER ROLE admin SET default_transaction_read_only"
    replica = "SET GLOBAL tx_read_only" if mysql.is_mariadb else "SET GLOBAL transaction_read_only"
    hashes = {"connector.class": "com.redis.kafka.connect.RedisSinkConnector", "redis.type": "HASH", "redis.host": "127.0.0.1"}
    cache = {"connector.class": "com.github.jcustenborder.kafka.connect.redis.RedisSinkConnector"}
    return {
        "postgres": database_sink(postgres, "postgresql", "notes", standby, confluent),
        "debezium": database_sink(postgres, "postgresql", "copies", standby, debezium),
        "mysql": database_sink(mysql, "mariadb", "notes", replica, confluent),
        "redis": redis_sink(start(Redis()), lambda port: {**hashes, "redis.port": port}, "redis.call('HGET', key, 'note')"),
        "cache": redis_sink(start(Redis()), lambda port: {**cache, "redis.hosts": f"127.0.0.1:{port}"}, "cjson.decode(redis.call('GET', key)).note"),
        "stream": stream_sink(start(Redis())),
        "clickhouse": clickhouse_sink(start(ClickHouse())),
        "search": search_sink(),
        "s3": s3_sink(),
    }


class Pipeline:
    def __init__(self, klamm, connect, sinks):
        self.klamm, self.connect, self.sinks = klamm, connect, sinks
        self.notes = []

    def produce(self, count=40):
        rows = [{"id": n, "note": f"{MARK}-{n}"} for n in range(len(self.notes), len(self.notes) + count)]
        self.notes += [row["note"] for row in rows]
        produce(self.klamm.bootstrap, "notes", [(str(row["id"]), {"schema": SCHEMA, "payload": row}) for row in rows])

    def states(self):
        return {name: self.connect.ask("GET", f"/connectors/{name}/tasks/0/status")["state"] for name in self.sinks}

    def heal(self):
        for sink in self.sinks.values():
            sink.set_full(False)
            sink.link.heal()

    def check_complete(self):
        for name, sink in self.sinks.items():
            self.connect.wait_for(name)
            wait_for_offset(self.connect, name, len(self.notes))
            assert sorted(sink.notes()) == sorted(self.notes), name
        assert self.states() == dict.fromkeys(self.sinks, "RUNNING")


@pytest.fixture(scope="module")
def pipeline():
    yield from run_pipeline(all_sinks)


def run_pipeline(make_sinks):
    with contextlib.ExitStack() as stack:
        sinks = make_sinks(lambda server: (stack.callback(server.remove), server)[1])
        klamm, connect = beside_connect(**{"group.initial.rebalance.delay.ms": 0})
        stack.callback(klamm.remove)
        pipeline = Pipeline(klamm, connect, sinks)
        pipeline.produce()
        for name, sink in sinks.items():
            stack.callback(sink.link.close)
            connect.ask("PUT", f"/connectors/{name}/config", COMMON | sink.settings)
        pipeline.check_complete()
        yield pipeline
        assert "panicked" not in klamm.log.read_text()


def lost_response(sink):
    sink.link.loses_response = True


def batch_too_large(sink):
    sink.link.records_max = 3
    sink.link.refusal = http(413) if sink.full_response else b""


def refused_connection(sink):
    sink.link.close()


def full_or_read_only(sink):
    sink.set_full(True)
    sink.link.disconnect()
    if sink.full_response:
        sink.link.records_max = 0
        sink.link.refusal = sink.full_response


@pytest.mark.parametrize("fault", [lost_response, batch_too_large])
def test_each_record_arrives_in_spite_of(pipeline, fault):
    affected = {name: sink for name, sink in pipeline.sinks.items() if sink.is_divisible or fault is not batch_too_large}
    for sink in affected.values():
        fault(sink)
    pipeline.produce()
    pipeline.check_complete()
    assert [name for name, sink in affected.items() if not sink.link.faults] == []
    pipeline.heal()


@pytest.mark.parametrize("fault", with_repeats([refused_connection, full_or_read_only], full_or_read_only))
def test_a_task_is_failed_until_it_writes_again(pipeline, fault):
    for sink in pipeline.sinks.values():
        fault(sink)
    pipeline.produce()
    failed = dict.fromkeys(pipeline.sinks, "FAILED")
    eventually(pipeline.states, failed)
    retries = lambda: pipeline.klamm.log.read_text().count("again in")
    # A task starts again after eight failed writes.
    enough = retries() + 10 * len(failed)

    def has_failed_again():
        assert pipeline.states() == failed
        return retries() >= enough

    eventually(has_failed_again, True)
    pipeline.heal()
    pipeline.check_complete()


def test_a_topic_that_is_created_again_is_read_from_its_start(pipeline):
    admin = AdminClient({"bootstrap.servers": pipeline.klamm.bootstrap})
    admin.delete_topics(["notes"])["notes"].result()
    old = len(pipeline.notes)
    pipeline.produce(old + 10)
    for name, sink in pipeline.sinks.items():
        wait_for_offset(pipeline.connect, name, old + 10)
        assert sorted(sink.notes()) == sorted(pipeline.notes), name
