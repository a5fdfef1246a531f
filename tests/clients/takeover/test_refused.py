"""Kafkas that cannot be taken over are refused, and can be followed instead, as the refusal says."""

import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest
from broker import SETTINGS, Kafka, Klamm, kafka_launcher, quiet_port
from client import eventually
from confluent_kafka import KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic
from seen import done, klamm, patiently, records, topics

pytestmark = [
    pytest.mark.skipif(kafka_launcher() is None, reason="KLAMM_KAFKA names no Apache Kafka"),
    pytest.mark.skipif(
        bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
    ),
]


class WithZooKeeper:
    """A Kafka 3.9.2 that keeps its metadata in a ZooKeeper."""

    def __init__(self):
        self.dir = Path(tempfile.mkdtemp(prefix="kafka-suite-"))
        self.log_dir = self.dir / "data"
        self.processes = []
        launcher = [kafka_launcher(), "classpath", "broker", "3.9.2"]
        classpath = subprocess.run(launcher, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()
        zookeeper, port = quiet_port(), quiet_port()
        self.bootstrap = f"127.0.0.1:{port}"
        settings = {
            **SETTINGS,
            "broker.id": 1,
            "listeners": f"PLAINTEXT://{self.bootstrap}",
            "log.dirs": self.log_dir,
            "zookeeper.connect": f"127.0.0.1:{zookeeper}",
            "zookeeper.connection.timeout.ms": 120_000,
        }
        properties = self.dir / "server.properties"
        properties.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
        log = open(self.dir / "log", "wb")
        for main in [
            ["org.apache.zookeeper.server.ZooKeeperServerMain", str(zookeeper), self.dir / "zookeeper"],
            ["kafka.Kafka", properties],
        ]:
            command = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classpath, *main]
            self.processes.append(subprocess.Popen(command, stdout=log, stderr=log))

    def stop(self):
        for process in reversed(self.processes):
            process.send_signal(signal.SIGTERM)
            process.wait(60)

    def remove(self):
        for process in self.processes:
            process.kill()
            process.wait(60)
        shutil.rmtree(self.dir, ignore_errors=True)


KINDS = {
    "ZooKeeper": WithZooKeeper,
    "several nodes": lambda: Kafka(quiet_port(), "4.4.0", nodes=2),
}


@patiently
def content(bootstrap):
    named = topics(AdminClient({"bootstrap.servers": bootstrap}))
    found, ends, _ = records(bootstrap, named, "read_uncommitted")
    return {place: (timestamp, value) for place, (timestamp, _, value) in found.items()}, ends


def answers(admin):
    try:
        return admin.list_topics(timeout=5).brokers
    except KafkaException:
        return False


@pytest.mark.parametrize("kind", KINDS)
def test_a_kafka_that_cannot_be_taken_over_can_be_followed(kind):
    kafka, mirror = KINDS[kind](), Klamm()
    try:
        admin = AdminClient({"bootstrap.servers": kafka.bootstrap, "log_level": 2})
        eventually(lambda: answers(admin), "it answers", 120)
        done(lambda: admin.create_topics([NewTopic("orders", 4, 1)]))
        producer = Producer({"bootstrap.servers": kafka.bootstrap})
        for number in range(1000):
            producer.produce("orders", b"order %d" % number, str(number))
        assert producer.flush(60) == 0
        well, said = klamm("mirror", "--from", kafka.bootstrap, "--bootstrap", mirror.bootstrap, "--switch")
        assert well, said
        copied = content(mirror.bootstrap)
        assert len(copied[0]) == 1000 and copied == content(kafka.bootstrap)

        kafka.stop()
        well, said = klamm("take-over", kafka.log_dir, "--yes")
        assert not well and kind in said and "`klamm mirror`" in said, said
    finally:
        mirror.remove()
        kafka.remove()
