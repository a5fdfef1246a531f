"""What the tests of a cluster ask its nodes: through an admin client of librdkafka, their admin ports, and Kafka's tools."""

import json
import os
import signal
import subprocess
import urllib.request
from pathlib import Path

import broker as brokers
import pytest
from client import eventually
from confluent_kafka.admin import AdminClient

needs_kafka = pytest.mark.skipif(brokers.kafka_launcher() is None, reason="KLAMM_KAFKA names no Apache Kafka")

# For tests of what follows a session's end, whose faults last only a few seconds.
SHORT_SESSION = {"broker.session.timeout.ms": 1500}


def tool(cluster, name, *arguments):
    """What one of Kafka's own tools says."""
    command = [brokers.kafka_launcher(), "tool", name, "--bootstrap-server", cluster.bootstrap, *arguments]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


def overview(bootstrap):
    """What `klamm cluster` shows, whatever problems it reports. It is empty while a node that the command asks does not answer."""
    command = [brokers.klamm_binary(), "cluster", "--bootstrap", bootstrap, "--format", "json"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    return {} if "not seen" in ended.stderr else json.loads(ended.stdout or "{}")


def is_running(node):
    """Whether it is a broker that has neither ended nor been paused."""
    if node.settings.get("process.roles") == "controller" or node.process.poll() is not None:
        return False
    return Path(f"/proc/{node.pid}/stat").read_text().rsplit(")", 1)[1].split()[0] != "T"


def agree(nodes):
    """Waits until the running brokers have the same brokers and partitions in their metadata.

    A broker answers a change as soon as it has applied it itself, and one that starts answers once it is registered.
    So no broker is behind such an event afterwards. Leave out a leader whose logs are offline: only it knows that.
    """

    def are_alike():
        try:
            return len({node.metadata() for node in nodes if is_running(node)}) <= 1
        except OSError:  # one is starting or ending
            return False

    eventually(are_alike, "the same metadata on all running brokers")


class Admin(AdminClient):
    """An admin client whose metadata does not depend on the broker that librdkafka picks, which may be behind or dead."""

    def __init__(self, nodes):
        self.nodes = [*nodes]
        super().__init__({"bootstrap.servers": ",".join(node.bootstrap for node in self.nodes)})

    def list_topics(self, topic=None, timeout=3):
        """`timeout` is for each attempt."""
        agree(self.nodes)
        ask = super().list_topics
        return eventually(lambda: ask(topic, timeout=timeout), "an answer with metadata")


class Cluster(brokers.Cluster):
    def admin(self):
        return Admin(self.nodes.values())

    def pause(self, node):
        os.kill(self.nodes[node].pid, signal.SIGSTOP)

    def resume(self, node):
        os.kill(self.nodes[node].pid, signal.SIGCONT)

    def admin_url(self, node):
        return self.nodes[node].url("admin")

    def get(self, node, path):
        """A page of a broker's admin port."""
        with urllib.request.urlopen(f"{self.admin_url(node)}{path}", timeout=60) as answer:
            return answer.read().decode()

    def metrics(self, node):
        """What a broker tells Prometheus, by series."""
        lines = self.get(node, "/metrics").splitlines()
        series = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
        return {name: float(value) for name, value in series}
