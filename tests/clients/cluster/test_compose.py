"""The compose file for three nodes: its settings make one cluster. No container engine is needed, the nodes run here."""

import os
import re
import subprocess
from pathlib import Path

import broker as brokers
import pytest
from client import eventually
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

FILE = Path(__file__).parents[3] / "packaging/image/three-nodes.yaml"


def variables(text):
    return dict(re.findall(r'^ +(KAFKA_\w+): "?(.+?)"?$', text, re.MULTILINE))


@pytest.mark.parametrize("name", ["compose.yaml", "three-nodes.yaml"])
def test_a_compose_file_publishes_its_ports_only_on_loopback(name):
    addresses = re.findall(r'"([\d.]+:)?\d+:\d+"', FILE.with_name(name).read_text())
    assert set(addresses) == {"127.0.0.1:"}


def test_the_compose_file_makes_a_cluster(tmp_path):
    shared, services = FILE.read_text().split("\nservices:\n")
    nodes = re.split(r"^  node-\d:$", services, flags=re.MULTILINE)[1:]
    assert len(nodes) == 3
    # Names and ports of the file, and where they are here.
    places, outside = {}, []
    for node in (1, 2, 3):
        inside, host, controller = (brokers.quiet_port() for _ in range(3))
        places |= {f"node-{node}:19092": inside, f"node-{node}:29093": controller, f"localhost:9{node - 1}92": host}
        outside.append((inside, host, controller))
    processes = []
    try:
        for node, (own, ports) in enumerate(zip(nodes, outside), 1):
            settings = {**variables(shared), **variables(own)}
            assert settings["KAFKA_NODE_ID"] == str(node)
            for port, here in zip(("19092", "9092", "29093"), ports):
                listeners = settings["KAFKA_LISTENERS"].replace(f"://:{port}", f"://127.0.0.1:{here}")
                settings["KAFKA_LISTENERS"] = listeners
            for place, port in places.items():
                settings = {name: value.replace(place, f"127.0.0.1:{port}") for name, value in settings.items()}
            settings["KAFKA_LOG_DIRS"] = str(tmp_path / str(node))
            command = [brokers.klamm_binary()]
            for part in ("admin", "registry", "sql", "connect"):
                command += ["--override", f"klamm.{part}.listeners="]
            with open(tmp_path / f"{node}.log", "wb") as log:
                processes.append(subprocess.Popen(command, env={**os.environ, **settings}, stdout=log, stderr=log))
        bootstrap = ",".join(f"127.0.0.1:{host}" for _, host, _ in outside)
        admin = AdminClient({"bootstrap.servers": bootstrap, "log_level": 2})

        def brokers_there():
            try:
                return len(admin.list_topics(timeout=5).brokers) == 3
            except Exception:  # nobody listens yet
                return False

        eventually(brokers_there, "three brokers", 60)
        admin.create_topics([NewTopic("events", 3)], operation_timeout=20)["events"].result(30)
        partitions = eventually(lambda: admin.list_topics(timeout=10).topics.get("events"), "the topic").partitions.values()
        assert {len(partition.replicas) for partition in partitions} == {3}
        producer = Producer({"bootstrap.servers": bootstrap, "acks": "all"})
        producer.produce("events", b"1")
        assert producer.flush(30) == 0
    finally:
        for process in processes:
            process.kill()
            process.wait()
