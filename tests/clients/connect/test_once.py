"""Sinks and programs that write each record once."""

import gzip
import json
import sqlite3
from pathlib import Path
from urllib.parse import unquote

import pytest
from databases import Redis
from test_connect import PLAIN, beside_connect, produce
from unanswered import Proxy, check_once, serve, wait_for_offset
from worker import read

PROGRAMS = Path(__file__).resolve().parents[3] / "connect/examples/programs"


@pytest.fixture(scope="module")
def pair():
    klamm, connect = beside_connect(enter=["env", f"CONNECT_PROGRAM_PATH={PROGRAMS}"])
    yield klamm, connect
    klamm.remove()


def s3(port):
    return {
        "connector.class": "io.confluent.connect.s3.S3SinkConnector", "store.url": f"http://127.0.0.1:{port}",
        "s3.bucket.name": "lake", "aws.access.key.id": "key", "aws.secret.access.key": "secret", "flush.size": 1000,
        "format.class": "io.confluent.connect.s3.format.json.JsonFormat", "rotate.schedule.interval.ms": 100,
    }


def test_a_redis_stream_gets_each_record_once_and_a_refused_batch_is_not_lost(pair):
    klamm, connect = pair
    redis = Redis()
    try:
        proxy = Proxy(redis.port, b"XADD")
        settings = {"connector.class": "com.redis.kafka.connect.RedisSinkConnector", "redis.host": "127.0.0.1",
                    "redis.port": proxy.port, "redis.exactly.once": True}
        numbers = lambda: [int(n) for n in redis.ask("XRANGE", "stream", "-", "+").split()[2::3]]
        check_once(klamm, connect, "stream", settings, proxy, numbers)
        redis.ask("SET", "stream", "no stream")
        produce(klamm.bootstrap, "stream", [(None, {"n": 12}), (None, {"n": 13})])
        connect.wait_for("stream", "FAILED", trace="WRONGTYPE")
        redis.ask("DEL", "stream")
        connect.ask("POST", "/connectors/stream/tasks/0/restart")
        wait_for_offset(connect, "stream", 14)
        assert numbers() == [12, 13]
    finally:
        redis.remove()


def test_objects_have_each_record_once_even_if_the_wall_clock_names_them(pair):
    objects = {}

    def store(method, path, body):
        if method == "PUT":
            objects[unquote(path)] = gzip.decompress(body)
        return 200, b""

    proxy = Proxy(serve(store), b"PUT ")
    settings = {**s3(proxy.port), "s3.compression.type": "gzip", "path.format": "YYYYMMddHHmmssSSS",
                "partitioner.class": "io.confluent.connect.storage.partitioner.TimeBasedPartitioner"}
    numbers = lambda: [json.loads(line)["n"] for lines in objects.values() for line in lines.splitlines()]
    check_once(*pair, "objects", settings, proxy, numbers)
    assert min(objects).startswith("/lake/topics/objects/") and min(objects).endswith("/objects+0+0000000000.json.gz")


def test_the_example_programs_copy_a_file_into_sqlite(pair, tmp_path):
    klamm, connect = pair
    file, database = tmp_path / "text", tmp_path / "database"
    file.write_text("a\nb\nunfin")
    source = {"connector.class": "ProgramSource", "program": "lines.py", "file": str(file), "topic": "lines", **PLAIN}
    connect.ask("PUT", "/connectors/lines/config", source)
    read(klamm.bootstrap, "lines", 2, more=0)
    produce(klamm.bootstrap, "lines", [("tombstone", None)])
    connect.ask("POST", "/connectors/lines/tasks/0/restart")
    with file.open("a") as end:
        end.write("ished\n")
    sink = {"connector.class": "ProgramSink", "program": "sqlite.py", "database": str(database), "topics": "lines",
            "errors.tolerance": "all", **PLAIN}
    # The marker of the last transaction takes an offset too.
    end = read(klamm.bootstrap, "lines", 4, more=0)[-1].offset() + 2
    connect.ask("PUT", "/connectors/sqlite/config", sink)
    wait_for_offset(connect, "sqlite", end)
    values = sqlite3.connect(database).execute("SELECT value FROM records")
    assert [json.loads(value) for value, in values] == ["a", "b", "unfinished"]
    for name, settings, words in [
        ("outside", {**source, "program": "/bin/sh"}, "there is no program /bin/sh"),
        ("missing", {**source, "file": str(tmp_path / "gone")}, "lines.py says: FileNotFoundError"),
        ("crash", {**sink, "database": str(tmp_path), "errors.retry.timeout": 0}, "sqlite.py has ended"),
    ]:
        connect.ask("PUT", f"/connectors/{name}/config", settings)
        connect.wait_for(name, "FAILED", trace=words)
