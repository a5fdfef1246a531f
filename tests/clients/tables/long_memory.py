"""All services at once in a small cgroup, on a backlog that is compressed 300 to 1: `tests/release tables`.

It needs the right to create a cgroup. KLAMM_SEED chooses the records and the order of the work.
"""

import json
import os
import sys
import time
import urllib.error
import urllib.request
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from confluent_kafka import Consumer, TopicPartition
from confluent_kafka.admin import NewTopic
from lake import ANYWHERE, SETTINGS, Lake
from random_records import seeded

import broker as brokers
from client import eventually

sys.path.insert(0, str(Path(__file__).parent.parent / "proxy"))

import rest

TABLES, TABLE_RECORDS, LOG_RECORDS, INSTANCES, SINKS = 200, 300, 30_000, 40, 3
RECORD_BYTES = 10_000
SPARSE_RECORDS, SPARSE_COLUMNS = 30_000, 300
SECONDS, SURVIVAL_SECONDS = 900, 180
SETTING = "klamm.memory.bytes"


class Cgroup:
    def __init__(self, limit_bytes):
        name, root = f"klamm-test-{uuid.uuid4().hex}", Path("/sys/fs/cgroup")
        groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
        is_v1 = "memory" in groups
        self.path = root / "memory" / groups["memory"].lstrip("/") / name if is_v1 else root / name
        try:
            self.path.mkdir()
        except OSError as error:
            pytest.skip(f"it cannot create a cgroup: {error}")
        (self.path / ("memory.limit_in_bytes" if is_v1 else "memory.max")).write_text(str(limit_bytes))
        swap, none = ("memory.swappiness" if is_v1 else "memory.swap.max"), "0"
        if (self.path / swap).exists():
            (self.path / swap).write_text(none)
        self.enter = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', self.path / "cgroup.procs"]


@pytest.fixture
def lake(request, tmp_path, monkeypatch):
    monkeypatch.setenv("CONNECT_FILE_DIRECTORIES", str(tmp_path))
    group = Cgroup(request.param << 20)
    try:
        settings = SETTINGS | {"klamm.sql.listeners": ANYWHERE, "klamm.proxy.listeners": ANYWHERE, "klamm.table.commit.interval.ms": 5000}
        broker = brokers.Klamm(enter=group.enter, **settings)
        try:
            yield Lake(broker)
            assert "panicked" not in broker.log.read_text(errors="replace")
        finally:
            print("exit status", broker.process.poll(), broker.said_since_start()[-2000:])
            broker.remove()
    finally:
        group.path.rmdir()


def write_backlog(lake, dice):
    """Returns the topics for tables. The topic `logs` has batches of 10 MB, and the others of 1 MB."""
    topics = [f"table-{number}" for number in range(TABLES)]
    admin = lake.admin()
    created = admin.create_topics([NewTopic("logs", 3, 1), NewTopic("plain", 1, 1), *(NewTopic(topic, 1, 1) for topic in topics)])
    for result in created.values():
        result.result()
    text = dice.randbytes(10).hex() * (RECORD_BYTES // 20)
    for names, count, batch_bytes in [(["logs"], LOG_RECORDS, 10_000_000), (topics, TABLE_RECORDS, 1_000_000)]:
        producer = lake.producer(**{"compression.type": "zstd", "linger.ms": 1000, "batch.size": batch_bytes, "message.max.bytes": batch_bytes})
        producer.list_topics(timeout=60)
        for topic in names:
            for number in range(count):
                producer.produce(topic, b'{"n":%d,"text":"%s"}' % (number, text.encode()), partition=number % 3 if topic == "logs" else 0)
                if number % 3000 == 2999:
                    assert producer.flush(120) == 0
            assert producer.flush(120) == 0
    stored = sum(file.stat().st_size for file in lake.broker.log_dir.glob("logs-*/*.log"))
    assert LOG_RECORDS * RECORD_BYTES >= 300 * stored
    return topics


def sparse_row():
    """The Avro schema of a row whose columns are optional. A null takes one byte, and 40 once it is decoded."""
    return {"type": "record", "name": "Row", "fields": [{"name": f"c{at}", "type": ["null", "int"]} for at in range(SPARSE_COLUMNS)]}


def avro_int(number):
    rest, encoded = 2 * number, bytearray()
    while rest > 0x7F:
        encoded.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([*encoded, rest])


def write_sparse_rows(lake, topic, counts):
    """Each record has its number, and a list with so many rows of nulls. The topic gets a stream."""
    fields = [{"name": "n", "type": "int"}, {"name": "items", "type": {"type": "array", "items": sparse_row()}}]
    prefix = lake.register(f"{topic}-value", json.dumps({"type": "record", "name": "Rows", "fields": fields}))
    admin = lake.admin()
    admin.create_topics([NewTopic(topic, 1, 1)])[topic].result()
    lake.produce(topic, [(None, prefix + avro_int(n) + avro_int(count) + bytes(count * SPARSE_COLUMNS + 1)) for n, count in enumerate(counts)])
    lake.ask("SQL", "/ksql", {"ksql": f"CREATE STREAM {topic} (n INT) WITH (kafka_topic='{topic}', value_format='AVRO');"})


def query(lake, text):
    """The rows of a query, or its error."""
    body = json.dumps({"sql": text, "properties": {"auto.offset.reset": "earliest"}}).encode()
    request = urllib.request.Request(lake.url("SQL") + "/query-stream", body, {"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=SECONDS) as response:
            _, *rows = map(json.loads, response)
    except urllib.error.HTTPError as refusal:
        rows = [json.load(refusal)]
    return rows[-1]["message"] if rows and isinstance(rows[-1], dict) else rows


def sorted_rows(lake, text):
    rows = query(lake, text)
    assert isinstance(rows, list), rows
    return sorted(rows)


@pytest.mark.parametrize(("lake", "must_finish"), [(256, True), (128, False)], indirect=["lake"])
def test_the_broker_outlives_all_services_on_a_compressed_backlog(lake, must_finish, tmp_path):
    """With 128 MiB, work may also stall, or fail with an error that names the limit."""
    dice = seeded()
    tables = write_backlog(lake, dice)
    write_sparse_rows(lake, "sparse", [dice.randint(1, 2) for _ in range(SPARSE_RECORDS)])
    lake.ask("SQL", "/ksql", {"ksql": "CREATE STREAM logs (n INT, text VARCHAR) WITH (kafka_topic='logs', value_format='JSON');"})
    proxy = rest.Proxy(rest.address(lake.broker, "REST proxy"))
    expected = list(range(0, LOG_RECORDS, 1000))

    def until(check, what):
        return eventually(lambda: lake.broker.process.poll() is not None or check(), what, SECONDS)

    def switch_tables_on():
        for topic in dice.sample([*tables, "sparse"], TABLES + 1):
            lake.set(topic, "klamm.table=append")
        for topic in [*tables, "sparse"]:
            until(lambda topic=topic: lake.command("table", "sync", topic, "--timeout", "10", check=False).returncode == 0, f"the table of {topic}")
        assert {topic: table["rows"] for topic, table in lake.list().items()} == dict.fromkeys(tables, TABLE_RECORDS) | {"sparse": SPARSE_RECORDS}

    def filter_in_a_client():
        assert sorted_rows(lake, "SELECT n FROM logs WHERE n % 1000 = 0;") == [[number] for number in expected]

    def filter_into_a_topic():
        statement = "CREATE STREAM few AS SELECT n FROM logs WHERE n % 1000 = 0;"
        lake.ask("SQL", "/ksql", {"ksql": statement, "streamsProperties": {"auto.offset.reset": "earliest"}})
        assert sorted_rows(lake, f"SELECT n FROM few EMIT CHANGES LIMIT {len(expected)};") == [[number] for number in expected]

    def keep_too_much():
        error = query(lake, f"SELECT n, LEN(LATEST_BY_OFFSET(text)) FROM logs GROUP BY n EMIT CHANGES LIMIT {LOG_RECORDS};")
        assert SETTING in error

    def copy_to_a_file(name):
        file = tmp_path / name
        config = {"connector.class": "FileStreamSink", "file": str(file), "topics": "logs", "value.converter": "JsonConverter"}
        config |= {"value.converter.schemas.enable": "false", "transforms": "n", "transforms.n.type": "ExtractField$Value", "transforms.n.field": "n"}
        lake.ask("connect", "/connectors", {"name": name, "config": config})
        until(lambda: file.exists() and file.read_text().count("\n") >= LOG_RECORDS, name)
        assert sorted(map(int, file.read_text().split())) == list(range(LOG_RECORDS))

    def filter_sparse_rows():
        assert sorted_rows(lake, "SELECT n FROM sparse WHERE n % 1000 = 0;") == [[number] for number in range(0, SPARSE_RECORDS, 1000)]

    def copy_sparse_rows():
        file = tmp_path / "sparse"
        config = {"connector.class": "FileStreamSink", "file": str(file), "topics": "sparse"}
        config |= {"value.converter": "io.confluent.connect.avro.AvroConverter", "value.converter.schema.registry.url": lake.url("registry")}
        lake.ask("connect", "/connectors", {"name": "sparse", "config": config})
        until(lambda: file.exists() and file.read_bytes().count(b"\n") >= SPARSE_RECORDS, "the file of sparse rows")
        assert file.read_bytes().count(b"\n") == SPARSE_RECORDS

    def read_sparse_rows():
        instance = proxy.instance("sparse", embedded="avro")
        records = until(instance.read, "sparse rows of an instance")
        assert [record["value"]["n"] for record in records] == list(range(len(records)))

    def read_over_http():
        instance, offsets = proxy.instance("logs"), {}
        for _ in range(3):
            for record in until(lambda: instance.read("timeout=20000&max_bytes=100000"), "records of an instance"):
                assert record["offset"] == offsets.get(record["partition"], 0)
                offsets[record["partition"]] = record["offset"] + 1

    work = [switch_tables_on, keep_too_much, filter_into_a_topic, *[filter_in_a_client] * 2, *[read_over_http] * INSTANCES]
    work += [lambda number=number: copy_to_a_file(f"sink-{number}") for number in range(SINKS)]
    work += [filter_sparse_rows, copy_sparse_rows, read_sparse_rows]
    dice.shuffle(work)
    producer, sent, peak_kib = lake.producer(), [], 0
    deadline = time.monotonic() + (SECONDS if must_finish else SURVIVAL_SECONDS)
    with ThreadPoolExecutor(len(work)) as threads:
        running = [threads.submit(step) for step in work]
        try:
            while not all(step.done() for step in running) and time.monotonic() < deadline:
                sent.append(os.urandom(100))
                producer.produce("plain", sent[-1])
                until(lambda: producer.flush(1) == 0, "a plain record is written")
                assert lake.broker.process.poll() is None, f"the broker was killed after it had {peak_kib >> 10} MiB"
                status = Path(f"/proc/{lake.broker.pid}/status").read_text()
                peak_kib = max(peak_kib, int(status.partition("RssAnon:")[2].split()[0]))
                producer.poll(0.2)
            ended = [step for step in running if step.done()]
            print(f"the broker had at most {peak_kib >> 10} MiB of its own, and {len(ended)} of {len(work)} steps have ended")
            assert len(ended) == len(work) or not must_finish
            for step in ended:
                if must_finish or SETTING not in str(step.exception()):
                    step.result()
            consumer, received = Consumer({"bootstrap.servers": lake.broker.bootstrap, "group.id": "plain"}), []
            consumer.assign([TopicPartition("plain", 0, 0)])
            until(lambda: received.extend(record.value() for record in consumer.consume(1000, 0.2)) or len(received) >= len(sent), "the plain records")
            consumer.close()
            assert (received, lake.broker.process.poll()) == (sent, None)
        finally:
            # This ends the steps that still run.
            lake.broker.kill9()


def fill(lake, topic, values, partitions=1):
    """Writes values to a new topic, to its partitions in turn, and declares a stream for it."""
    admin = lake.admin()
    admin.create_topics([NewTopic(topic, partitions, 1)])[topic].result()
    producer = lake.producer(**{"compression.type": "zstd", "linger.ms": 1000, "message.max.bytes": 99_000_000})
    producer.list_topics(timeout=60)
    for number, text in enumerate(values):
        producer.produce(topic, b'{"n":%d,"text":"%s"}' % (number, text), partition=number % partitions)
    assert producer.flush(120) == 0
    lake.ask("SQL", "/ksql", {"ksql": f"CREATE STREAM {topic} (n INT, text VARCHAR) WITH (kafka_topic='{topic}', value_format='JSON');"})


@pytest.mark.parametrize("lake", [128], indirect=True)
def test_work_that_is_too_large_fails_and_names_the_limit(lake):
    fill(lake, "large", [b"a" * 90_000_000])
    assert SETTING in query(lake, "SELECT n FROM large;")
    lake.set("large", "klamm.table=append")
    eventually(lambda: SETTING in (lake.list().get("large", {}).get("error") or ""), "the table's error")
    fill(lake, "small", [b"a" * 10_000])
    assert SETTING in query(lake, "SELECT EXPLODE(GENERATE_SERIES(1, 20000)), UCASE(text) FROM small EMIT CHANGES LIMIT 1;")
    for part, path in (("SQL", "/ksql"), ("registry", "/subjects/s/versions")):
        with pytest.raises(urllib.error.HTTPError) as refusal:
            lake.ask(part, path, {"ksql": "a" * 300_000})
        assert refusal.value.code == 413 and SETTING in refusal.value.read().decode()


@pytest.mark.parametrize("lake", [128], indirect=True)
def test_a_small_record_with_too_many_values_fails_by_name_in_each_service(lake):
    def names_it(error):
        return "-0 at offset 0" in error and "once it is decoded" in error and SETTING in error

    write_sparse_rows(lake, "sparse", [3000])
    assert names_it(query(lake, "SELECT n FROM sparse;"))
    lake.produce("zeros", [(None, b'{"items":[%s0]}' % (b"0," * 400_000))])
    lake.ask("SQL", "/ksql", {"ksql": "CREATE STREAM zeros (items ARRAY<INT>) WITH (kafka_topic='zeros', value_format='JSON');"})
    assert names_it(query(lake, "SELECT ARRAY_LENGTH(items) FROM zeros;"))
    instance = rest.Proxy(rest.address(lake.broker, "REST proxy")).instance("sparse", embedded="avro")
    assert names_it(instance.ask("GET", "/records?timeout=20000").json["message"])
    assert SETTING in lake.ask("admin", "/api/v1/topics/sparse/records")
    lake.set("sparse", "klamm.table=append")
    eventually(lambda: names_it(lake.list().get("sparse", {}).get("error") or ""), "the table's error")


@pytest.mark.parametrize("lake", [128], indirect=True)
def test_a_query_merges_more_partitions_than_fit_into_memory(lake):
    fill(lake, "wide", [b"a" * 5000] * 30_000, partitions=300)
    assert sorted_rows(lake, "SELECT n FROM wide WHERE n % 7 = 0;") == [[number] for number in range(0, 30_000, 7)]


@pytest.mark.parametrize("lake", [128], indirect=True)
def test_tables_without_memory_say_so_also_after_a_restart_and_start_once_there_is_room(lake):
    admin, topics = lake.admin(), [f"table-{number}" for number in range(600)]
    for result in admin.create_topics([NewTopic(topic, 1, 1, config={"klamm.table": "append"}) for topic in topics]).values():
        result.result()

    def settled():
        # The command fails while the broker is still opening the logs.
        tables = lake.list(check=False)
        return len(tables) == len(topics) and all(table["location"] or table["error"] for table in tables.values()) and tables

    waiting = {topic for topic, table in eventually(settled, "all tables", SECONDS).items() if SETTING in (table["error"] or "")}
    assert 0 < len(waiting) <= len(topics) - TABLES
    lake.broker.kill9()
    lake.broker.start()
    eventually(settled, "all tables after the restart", SECONDS)
    eventually(lambda: "KlammTableFailing" in lake.problems(), "the problem")
    last, admin = waiting.pop(), lake.admin()
    for result in admin.delete_topics([topic for topic in topics if topic != last]).values():
        result.result()
    lake.produce(last, [(None, b"a")])
    eventually(lambda: lake.list()[last]["rows"] == 1, "the table that has waited", SECONDS)
