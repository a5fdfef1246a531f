"""Power cuts with default settings: an ext4 image is shut down, and loses what it has not written. That needs root."""

import fcntl
import json
import os
import signal
import struct
import subprocess
import urllib.request
from pathlib import Path

import pytest
from confluent_kafka import Producer
from conftest import create
from databases import Postgres

import broker as brokers
from client import Record, eventually, load

EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2
LOOP_MAJOR = 7

pytestmark = pytest.mark.skipif(bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="a power cut needs our own broker")


class Machine:
    """A broker on the image in `folder`, which is mounted in the namespace of the process `keeper`."""

    def __init__(self, folder, keeper):
        self.folder = folder
        self.enter = ["nsenter", f"--target={keeper}", "--mount"]
        self.disk = Path(f"/proc/{keeper}/root{folder}/disk")
        self.urls = {part: f"http://127.0.0.1:{brokers.quiet_port()}" for part in ("admin", "registry", "connect")}
        settings = {f"klamm.{part}.listeners": url for part, url in self.urls.items()}
        settings |= {"log.dirs": folder / "disk/data", "klamm.sql.listeners": "", "transaction.state.log.num.partitions": 2}
        self.broker = brokers.Klamm(brokers.quiet_port(), self.enter, **settings)
        self.client = load("confluent").Client(self.broker.bootstrap)

    def http(self, part, path, body=None):
        request = urllib.request.Request(self.urls[part] + path, body and json.dumps(body).encode(), {"Content-Type": "application/json"})
        with eventually(lambda: urllib.request.urlopen(request, timeout=60), path) as response:
            return response.read().decode()

    def write_back(self, pattern):
        """The kernel may do this for any file at any time."""
        files = list(self.disk.glob(f"data/{pattern}"))
        assert files
        subprocess.run(["sync", *files], check=True)

    def cut_power_and_start(self):
        self.broker.process.send_signal(signal.SIGSTOP)
        disk = os.open(self.disk, os.O_RDONLY)
        try:
            device = os.fstat(disk).st_dev
            assert os.major(device) == LOOP_MAJOR
            assert device != self.folder.stat().st_dev, "the image is not mounted"
            fcntl.ioctl(disk, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(disk)
            self.broker.kill9()
        subprocess.run([*self.enter, "sh", "-c", 'cd "$0" && umount disk && mount -o loop image disk', self.folder], check=True)
        self.broker.start()

    def values(self, topic, count):
        return [record.value for record in self.client.read(topic, {0: 0}, count, committed=True)]


@pytest.fixture
def machine(tmp_path):
    script = "mkdir disk && truncate -s 2G image && mkfs.ext4 -qF image && mount -o loop image disk && echo mounted && cat"
    with subprocess.Popen(["unshare", "--mount", "sh", "-c", script], cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as keeper:
        if keeper.stdout.readline() != b"mounted\n":
            pytest.skip("no file system can be mounted here")
        started = Machine(tmp_path, keeper.pid)
        yield started
        print(started.broker.log.read_text(errors="replace")[-6000:])
        started.client.close()
        started.broker.remove()
    (tmp_path / "image").unlink()


@pytest.fixture
def postgres():
    server = Postgres()
    yield server
    server.remove()


def test_acknowledged_and_read_records_survive(machine):
    for topic, acks in ("acknowledged", "all"), ("read", 1):
        create(machine.client, topic, 1)
        producer = Producer({"bootstrap.servers": machine.broker.bootstrap, "acks": acks})
        for _ in range(100):
            producer.produce(topic, b"x")
        assert producer.flush(60) == 0
    assert len(machine.values("read", 100)) == 100
    machine.cut_power_and_start()
    assert [machine.values(topic, 100) for topic in ("acknowledged", "read")] == [[b"x"] * 100] * 2


def test_a_running_producer_and_our_consumer_go_on_and_health_reports_no_loss(machine, tmp_path):
    topic, output = create(machine.client, "jobs", 1), tmp_path / "consumed"
    producer = Producer({"bootstrap.servers": machine.broker.bootstrap, "enable.idempotence": True, "reconnect.backoff.max.ms": 500})

    def send(value, count):
        for _ in range(count):
            producer.produce(topic, value)
        assert producer.flush(60) == 0

    command = [brokers.klamm_binary(), "consume", topic, "--from-beginning", "--bootstrap-server", machine.broker.bootstrap]
    with output.open("w") as file, subprocess.Popen(command, stdout=file) as consumer:
        try:
            send("old", 10)
            eventually(lambda: output.read_text().count("old") == 10, "the first records")
            consumer.send_signal(signal.SIGSTOP)
            machine.cut_power_and_start()
            send("new", 60)
            consumer.send_signal(signal.SIGCONT)
            eventually(lambda: output.read_text().count("new") == 60, "all new records")
        finally:
            consumer.kill()
    assert machine.values(topic, 70) == [b"old"] * 10 + [b"new"] * 60
    assert "KlammConsumersMayHaveSkipped" not in machine.http("admin", "/health")


def test_a_committed_transaction_survives_whole(machine):
    topics = [create(machine.client, name, 1) for name in ("debit", "credit")]
    bank = machine.client.transactions("bank")
    bank.begin()
    for topic in topics:
        bank.send(topic, [Record(partition=0, value=b"5")])
    bank.commit()
    machine.write_back("debit-0/*.log")
    machine.cut_power_and_start()
    bank.close()
    assert [machine.values(topic, 1) for topic in topics] == [[b"5"], [b"5"]]


def test_no_schema_id_is_given_twice(machine):
    def register(kind):
        return json.loads(machine.http("registry", f"/subjects/{kind}/versions", {"schema": json.dumps(kind)}))["id"]

    first = register("long")
    machine.cut_power_and_start()
    assert register("string") != first
    assert "long" in machine.http("registry", f"/schemas/ids/{first}")


def test_rows_that_capture_has_confirmed_survive(postgres, machine):
    postgres.sql("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (0)")
    topic = create(machine.client, "shop.public.orders", 1)
    config = {
        "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
        "database.hostname": "127.0.0.1",
        "database.port": postgres.port,
        "database.user": postgres.role,
        "database.password": postgres.password,
        "database.dbname": postgres.database,
        "topic.prefix": "shop",
        "plugin.name": "pgoutput",
        "status.update.interval.ms": "100",
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": "false",
    }
    machine.http("connect", "/connectors", {"name": "shop", "config": config})
    machine.values(topic, 1)
    [[position]] = postgres.sql("BEGIN; INSERT INTO orders SELECT generate_series(1, 99); SELECT pg_current_wal_insert_lsn(); COMMIT")
    eventually(lambda: postgres.sql(f"SELECT 1 FROM pg_replication_slots WHERE confirmed_flush_lsn > '{position}'"), "the confirmation")
    machine.cut_power_and_start()
    postgres.sql("INSERT INTO orders VALUES (100)")
    assert [json.loads(value)["after"]["id"] for value in machine.values(topic, 101)] == list(range(101))
