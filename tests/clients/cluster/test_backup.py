"""Backups of real brokers, and clusters that are restored from the bucket alone."""

import json
import os
import queue
import re
import shutil
import subprocess
import threading

import pytest
from confluent_kafka import (
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import ConfigResource, NewTopic
from databases import Server, program
from hangs import RequestWatch
from nodes import Admin, Cluster
from test_tier import Directory, Served

from broker import Klamm, klamm_binary, quiet_port
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

BACKUP = {"klamm.storage.backup": "true", "klamm.storage.upload.interval.ms": 300, "transaction.state.log.num.partitions": 2}
ALONE = {f"klamm.{part}.listeners": "" for part in ("admin", "registry", "sql", "connect")}


class Seaweed(Server):
    """SeaweedFS as S3, if `weed` is installed."""

    def prepare(self):
        identity = {"name": "a", "credentials": [{"accessKey": "key", "secretKey": "secret"}], "actions": ["Admin"]}
        (self.dir / "s3.json").write_text(json.dumps({"identities": [identity]}))
        self.ports = [f"-{part}.port{kind}={quiet_port()}" for part in ("master", "volume", "filer") for kind in ("", ".grpc")]
        self.ports += [f"-s3.port={self.port}", f"-s3.port.grpc={quiet_port()}", "-s3.port.iceberg=0"]
        self.settings = {"klamm.storage.url": "s3://lake/a", "klamm.storage.endpoint": f"http://127.0.0.1:{self.port}",
                         "klamm.storage.access.key.id": "key", "klamm.storage.secret.access.key": "secret"}

    def command(self):
        return [program("weed"), "server", f"-dir={self.dir}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", *self.ports, "-volume.max=100",
                "-master.volumeSizeLimitMB=64", "-s3", "-s3.config=s3.json", "-master.telemetry=false"]

    def answers(self):
        create = ["curl", "-s", "--noproxy", "*", "-m", "5", "-o", "/dev/null", "-w", "%{http_code}", "-X", "PUT", "-u", "key:secret",
                  "--aws-sigv4", "aws:amz:us-east-1:s3", f"http://127.0.0.1:{self.port}/lake"]
        return subprocess.run(create, capture_output=True, text=True, check=False).stdout in ("200", "409")

    def set_down(self, is_down):
        return self.kill9() if is_down else self.start()


@pytest.fixture(params=["s3", "seaweed"])
def store(request):
    made = Served() if request.param == "s3" else program("weed") and Seaweed()
    yield made
    made.remove()


def klamm(*arguments, fails=False, cwd=None):
    ended = subprocess.run([klamm_binary(), *map(str, arguments)], capture_output=True, text=True, timeout=300, check=False, cwd=cwd)
    assert bool(ended.returncode) == fails, ended.stdout + ended.stderr
    return ended.stdout + ended.stderr


def read(bootstrap, topic, partition=0):
    """The offset and the value of each committed record."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "reader", "enable.partition.eof": True,
                         "enable.auto.commit": False, "check.crcs": True})
    consumer.assign([TopicPartition(topic, partition, -2)])
    records = []
    while (message := consumer.poll(60)).error() is None:
        records.append((message.offset(), message.value().decode().rstrip()))
    assert message.error().code() == KafkaError._PARTITION_EOF
    consumer.close()
    return records


def send_offsets(producer, offsets, group, seconds):
    """Raises TimeoutError if librdkafka hangs, as it can when a broker has just gone; docs/reference/client-failures.md has the cause."""
    outcome = queue.SimpleQueue()

    def send():
        try:
            outcome.put(producer.send_offsets_to_transaction(offsets, group, seconds))
        except KafkaException as error:
            outcome.put(error)

    threading.Thread(target=send, daemon=True).start()
    try:
        error = outcome.get(timeout=seconds + 5)
    except queue.Empty:
        error = TimeoutError()
    if error:
        raise error


class Ledger(threading.Thread):
    """Each transaction writes its number to three partitions, and commits it as an offset. Every fifth one is aborted."""

    def __init__(self, bootstrap):
        super().__init__(daemon=True)
        self.bootstrap, self.committed, self.unanswered, self.stops = bootstrap, [], [], False
        self.start()

    def run(self):
        group = Consumer({"bootstrap.servers": self.bootstrap, "group.id": "g"})
        producer, number = None, 0
        while not self.stops:
            number += 1
            try:
                if producer is None:
                    watch = RequestWatch()
                    settings = {"transactional.id": "writer", "linger.ms": 0, **watch.settings}
                    producer = Producer({"bootstrap.servers": self.bootstrap, **settings})
                    producer.init_transactions(10)
                producer.begin_transaction()
                for partition in range(3):
                    producer.produce("t", str(number).ljust(500_000 if partition == 0 and number < 25 else 0), partition=partition)
                send_offsets(producer, [TopicPartition("t", 1, number)], group.consumer_group_metadata(), 10)
                if number % 5:
                    producer.commit_transaction(10)
                    self.committed.append(number)
                else:
                    producer.flush(10)
                    producer.abort_transaction(10)
            except KafkaException:
                producer = None
            except TimeoutError:
                self.unanswered += watch.unanswered(producer)
                producer = None
        group.close()

    def go_on(self, more):
        wanted = len(self.committed) + more
        eventually(lambda: len(self.committed) >= wanted, "more transactions", 90)
        assert self.unanswered == [], "a producer has hung while a broker owed it a response"


def test_a_cluster_under_load_loses_all_disks_and_is_restored_with_whole_transactions(store):
    cluster, ledger = Cluster(**BACKUP, **store.settings), None
    try:
        admin = cluster.admin()
        admin.create_topics([NewTopic("t", 3, 3, config={"retention.ms": "-1"})])["t"].result(60)
        klamm("quota", "set", "--user", "ada", "producer_byte_rate=12345", "--bootstrap", cluster.bootstrap)
        ledger = Ledger(cluster.bootstrap)
        ledger.go_on(25)
        store.set_down(True)
        ledger.go_on(5)
        store.set_down(False)
        cluster.nodes[1].kill9()
        cluster.nodes[1].start()
        ledger.go_on(5)
        synced = {*ledger.committed}
        klamm("storage", "sync", "--bootstrap", cluster.bootstrap)
        ledger.go_on(10)
        for node in cluster.nodes.values():
            node.process.kill()
        ledger.stops = True
        for node in cluster.nodes.values():
            node.kill9()
            shutil.rmtree(node.log_dir)
        ledger.join()

        files = [node.dir / "server.properties" for node in cluster.nodes.values()]
        ticket = re.search(r"--ticket (\S+)", klamm("restore", files[0], fails=True))[1]
        assert all("1 topics are tiered" in klamm("restore", file, "--ticket", ticket) for file in files)
        starting = [threading.Thread(target=node.start) for node in cluster.nodes.values()]
        for thread in starting:
            thread.start()
        for thread in starting:
            thread.join()
        numbers = [[int(value) for _, value in read(cluster.bootstrap, "t", partition)] for partition in range(3)]
        assert numbers[0] == numbers[1] == numbers[2] == sorted({*numbers[0]})
        assert synced <= {*numbers[0]} and all(number % 5 for number in numbers[0])
        group = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "g"})
        assert eventually(lambda: group.committed([TopicPartition("t", 1)], 10), "the offset")[0].offset == numbers[0][-1]
        group.close()
        assert "12345" in klamm("quota", "list", "--bootstrap", cluster.bootstrap)

        ledger = Ledger(cluster.bootstrap)
        ledger.go_on(3)
        assert not json.loads(klamm("storage", "sync", "--bootstrap", cluster.bootstrap, "--format", "json"))["backup"].startswith(
            ticket.split(".")[0])
    finally:
        if ledger:
            ledger.stops = True
            ledger.join()
        cluster.remove()


@pytest.fixture
def alone(tmp_path):
    """A broker with the topic t, whose first 5 records are deleted, and its bucket."""
    store = Directory(tmp_path)
    node = Klamm(**BACKUP, **ALONE, **store.settings)
    try:
        admin = Admin([node])
        admin.create_topics([NewTopic("t", 1, 1, config={"retention.ms": "123456789"})])["t"].result(60)
        producer = Producer({"bootstrap.servers": node.bootstrap, "transactional.id": "writer"})
        producer.init_transactions(60)
        for values, end in ((range(30), producer.commit_transaction), (["aborted"], producer.abort_transaction), (["open"], None)):
            producer.begin_transaction()
            for value in values:
                producer.produce("t", str(value).ljust(400_000))
            assert producer.flush(60) == 0
            if end:
                end(60)
        for deleted in admin.delete_records([TopicPartition("t", 0, 5)]).values():
            deleted.result(60)
        klamm("storage", "sync", "--bootstrap", node.bootstrap)
        yield node, store
    finally:
        node.remove()


RECORDS = [(number, str(number)) for number in range(5, 30)]


def test_a_deleted_topic_comes_back_with_its_offsets_and_settings(alone):
    node, store = alone
    restore = ["restore", "--from", store.settings["klamm.storage.url"], "--bootstrap", node.bootstrap, "--topic"]
    assert "already exists: --as" in klamm(*restore, "t", fails=True)
    assert "no backup has a topic u" in klamm(*restore, "u", fails=True)
    admin = Admin([node])
    admin.delete_topics(["t"])["t"].result(60)
    klamm("storage", "sync", "--bootstrap", node.bootstrap)
    klamm(*restore, "t", "--as", "u")
    producer = Producer({"bootstrap.servers": node.bootstrap})
    producer.produce("u", "new")
    assert producer.flush(60) == 0
    assert read(node.bootstrap, "u") == [*RECORDS, (35, "new")]
    [settings] = admin.describe_configs([ConfigResource("topic", "u")]).values()
    assert settings.result(60)["retention.ms"].value == "123456789"


@pytest.mark.parametrize("downloads", [False, True])
def test_a_node_is_restored_beside_the_original_and_needs_no_bucket_after_a_download(alone, tmp_path, downloads):
    node, store = alone
    restore = ["restore", "--from", store.settings["klamm.storage.url"], *["--download"] * downloads]
    assert ("topics are tiered" in klamm(*restore, cwd=tmp_path)) != downloads
    assert "klamm-data is not empty" in klamm(*restore, cwd=tmp_path, fails=True)
    copy = Klamm(**ALONE, **{} if downloads else store.settings, **{"log.dirs": tmp_path / "klamm-data"})
    try:
        assert read(copy.bootstrap, "t") == RECORDS
        assert Admin([copy]).list_topics().cluster_id != Admin([node]).list_topics().cluster_id
    finally:
        copy.remove()


def test_a_damaged_object_stops_a_restore_and_no_node_starts_on_its_directory(alone, tmp_path):
    node, store = alone
    node.stop()
    for pack in store.real.glob("*/backup/packs/*"):
        pack.write_bytes(bytes(pack.stat().st_size))
    assert "is damaged at position" in klamm("restore", "--from", store.settings["klamm.storage.url"], cwd=tmp_path, fails=True)
    assert "is not finished" in klamm(cwd=tmp_path, fails=True)


@pytest.mark.parametrize("downloads", [False, True])
def test_a_compacted_tier_is_restored_and_compacted_again_without_a_change_to_the_old_objects(tmp_path, downloads):
    store = Directory(tmp_path)
    settings = {**ALONE, **store.settings, "remote.log.manager.task.interval.ms": 100, "log.cleaner.backoff.ms": 100}

    def write(node, keys, value):
        producer = Producer({"bootstrap.servers": node.bootstrap})
        for key in keys:
            producer.produce("t", f"{key}{value}".ljust(400_000), key)
        assert producer.flush(60) == 0

    def compacted(node, values):
        eventually(lambda: [value for _, value in read(node.bootstrap, "t")] == values, "the compaction")

    node = Klamm(**BACKUP, **settings)
    try:
        config = {"cleanup.policy": "compact", "remote.storage.enable": "true", "local.retention.ms": "100",
                  "min.cleanable.dirty.ratio": "0"}
        admin = Admin([node])
        admin.create_topics([NewTopic("t", 1, 1, config=config)])["t"].result(60)
        write(node, "abcd", 1)
        eventually(lambda: any(store.real.rglob("*-r1-*")), "a compaction of the tier")
        write(node, "a", 2)
        compacted(node, ["b1", "c1", "d1", "a2"])
        klamm("storage", "sync", "--bootstrap", node.bootstrap)
    finally:
        node.remove()
    old = {path: path.read_bytes() for path in store.real.rglob("*") if path.is_file()}
    said = klamm("restore", "--from", store.settings["klamm.storage.url"], *["--download"] * downloads, cwd=tmp_path)
    assert ("topics are tiered" in said) != downloads
    copy = Klamm(**settings, **{"log.dirs": tmp_path / "klamm-data"})
    try:
        assert read(copy.bootstrap, "t") == [(1, "b1"), (2, "c1"), (3, "d1"), (4, "a2")]
        write(copy, "b", 3)
        compacted(copy, ["c1", "d1", "a2", "b3"])
    finally:
        copy.remove()
    assert all(path.read_bytes() == content for path, content in old.items())
