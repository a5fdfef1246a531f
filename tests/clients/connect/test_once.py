"""Sinks and programs that write each record once."""

import gzip
import json
import shutil
import sqlite3
import subprocess
from pathlib import Path
from urllib.parse import unquote

import broker as brokers
import pytest
from databases import Redis
from test_connect import PLAIN, beside_connect, produce
from unanswered import Proxy, check_once, serve, wait_for_offset
from worker import Refused, read

PROGRAMS = Path(__file__).resolve().parents[3] / "platform/connect/examples/programs"


@pytest.fixture(scope="module")
def programs(tmp_path_factory):
    return shutil.copytree(PROGRAMS, tmp_path_factory.mktemp("programs"), dirs_exist_ok=True)


@pytest.fixture(scope="module")
def pair(programs):
    klamm, connect = beside_connect(enter=["env", f"CONNECT_PROGRAM_PATH={programs}"])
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


def test_a_batch_that_redis_refuses_halfway_goes_on_where_it_stopped(pair):
    klamm, connect = pair
    redis = Redis()
    try:
        # A batch of one record has two commands. Redis runs the first, and refuses the second.
        redis.ask("ACL", "SETUSER", "default", "-expire")
        produce(klamm.bootstrap, "halfway", [(None, {"n": 1})])
        settings = {"connector.class": "com.redis.kafka.connect.RedisSinkConnector", "redis.host": "127.0.0.1", "topics": "halfway",
                    "redis.port": redis.port, "redis.exactly.once": True, "redis.key.ttl": 3600, **PLAIN}
        connect.ask("PUT", "/connectors/halfway/config", settings)
        connect.wait_for("halfway", "FAILED", trace="run this command")
        assert (redis.ask("XLEN", "halfway"), redis.ask("TTL", "halfway")) == ("1", "-1")
        redis.ask("ACL", "SETUSER", "default", "+expire")
        connect.ask("POST", "/connectors/halfway/tasks/0/restart")
        wait_for_offset(connect, "halfway", 1)
        assert redis.ask("XLEN", "halfway") == "1" and int(redis.ask("TTL", "halfway")) > 0
    finally:
        redis.remove()


def test_the_workers_keys_go_only_to_its_own_store_whose_certificate_is_checked(tmp_path):
    subprocess.run([brokers.klamm_binary(), "tls", "new", "--dir", tmp_path], check=True, capture_output=True)
    own, foreign = [], []
    store = lambda requests: lambda *request: (requests.append(request), (200, b""))[1]
    url = f"https://127.0.0.1:{serve(store(own), tmp_path / 'broker.pem')}"
    klamm, connect = beside_connect(enter=["env", "AWS_ACCESS_KEY_ID=key", "AWS_SECRET_ACCESS_KEY=secret", f"AWS_ENDPOINT_URL={url}"])
    try:
        produce(klamm.bootstrap, "secret", [(None, {"n": 1})])
        keyless = {name: value for name, value in s3(serve(store(foreign))).items() if not name.startswith("aws.")}
        settings = {**keyless, **PLAIN, "topics": "secret", "errors.retry.timeout": 0}
        for name, change, words in [
            ("foreign", {}, "AWS_ENDPOINT_URL to the same address"),
            ("region", {"store.url": "", "s3.region": "x.compute-1"}, "s3.region: a name"),
            ("untrusted", {"store.url": url}, "certificate"),
        ]:
            connect.ask("PUT", f"/connectors/{name}/config", {**settings, **change})
            connect.wait_for(name, "FAILED", trace=words)
        assert own == foreign == []
        trusting = {**settings, "store.url": url, "s3.ssl.truststore.location": str(tmp_path / "ca.pem")}
        connect.ask("PUT", "/connectors/trusting/config", trusting)
        wait_for_offset(connect, "trusting", 1)
        assert [(method, body) for method, _, body in own] == [("GET", b""), ("PUT", b'{"n":1}\n')]
    finally:
        klamm.remove()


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


def test_a_silent_program_is_reported_after_its_first_timeout(pair, programs, tmp_path):
    klamm, connect = pair
    awake = tmp_path / "awake"
    for name, script in [("mute", "cat > /dev/null"), ("deaf", f"read a; echo {{}}; while read a; do [ -e {awake} ] && echo {{}}; done")]:
        (programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (programs / name).chmod(0o755)
    produce(klamm.bootstrap, "deaf", [(None, {"n": 1})])
    mute = {"connector.class": "ProgramSource", "program": "mute"}
    deaf = {"connector.class": "ProgramSink", "program": "deaf", "topics": "deaf", "program.timeout.ms": 10000, **PLAIN}
    connect.ask("PUT", "/connectors/mute/config", mute)
    connect.ask("PUT", "/connectors/deaf/config", deaf)
    connect.wait_for("mute", "FAILED", trace="no answer within 10s (program.start.timeout.ms)")
    connect.wait_for("deaf", "FAILED", trace="no answer within 10s (program.timeout.ms)")
    awake.touch()
    connect.wait_for("deaf")
    wait_for_offset(connect, "deaf", 1)
    with pytest.raises(Refused, match="400.*tasks.max: Value must be no more than 32"):
        connect.ask("PUT", "/connectors/mute/config", {**mute, "tasks.max": 1000})
