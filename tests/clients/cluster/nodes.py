"""Three brokers that are one cluster, on loopback."""

import os
import signal
import subprocess
import urllib.request

import broker as brokers
import pytest
from client import eventually
from confluent_kafka.admin import AdminClient

needs_kafka = pytest.mark.skipif(brokers.kafka_launcher() is None, reason="KLAMM_KAFKA names no Apache Kafka")


def tool(cluster, name, *arguments):
    """What one of Kafka's own tools says."""
    command = [brokers.kafka_launcher(), "tool", name, "--bootstrap-server", cluster.bootstrap, *arguments]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


class Cluster:
    def __init__(self, size=3, between=None, more=(), disks=None, **settings):
        """`between` names a listener of each node that only the other brokers use, `more` names further ones; in settings,
        NODE stands for the id. `disks` has small disks for some nodes."""
        ports = [(brokers.quiet_port(), brokers.quiet_port()) for _ in range(size)]
        voters = ",".join(f"{node}@127.0.0.1:{ports[node - 1][1]}" for node in range(1, size + 1))
        self.nodes = {}
        try:
            for node in range(1, size + 1):
                port, controller = ports[node - 1]
                own = {
                    "node.id": node,
                    "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}",
                    "controller.quorum.voters": voters,
                    "offsets.topic.replication.factor": 3,
                    "transaction.state.log.replication.factor": 3,
                    "transaction.state.log.min.isr": 2,
                    "klamm.admin.listeners": "http://127.0.0.1:0",
                    "klamm.registry.listeners": "",
                    "klamm.sql.listeners": "",
                    "klamm.connect.listeners": "",
                }
                for name in [between, *more] if between else more:
                    own["listeners"] += f",{name}://127.0.0.1:{brokers.quiet_port()}"
                if between:
                    own["inter.broker.listener.name"] = between
                disk = (disks or {}).get(node)
                if disk:
                    own["log.dirs"] = disk.path / "data"
                settled = {key: str(value).replace("NODE", str(node)) for key, value in {**own, **settings}.items()}
                self.nodes[node] = brokers.Klamm(port, disk.enter() if disk else (), **settled)
            # Topics that are made sooner have no replicas on the missing ones.
            admin = AdminClient({"bootstrap.servers": self.nodes[1].bootstrap})
            eventually(lambda: len(admin.list_topics(timeout=10).brokers) == size, "all brokers")
        except BaseException:
            self.remove()
            raise

    @property
    def bootstrap(self):
        return ",".join(node.bootstrap for node in self.nodes.values())

    def pause(self, node):
        os.kill(self.nodes[node].pid, signal.SIGSTOP)

    def resume(self, node):
        os.kill(self.nodes[node].pid, signal.SIGCONT)

    def get(self, node, path):
        """A page of a broker's admin port."""
        at = self.said()[node].rsplit("admin: listening on ", 1)[1].split()[0]
        with urllib.request.urlopen(f"{at}{path}", timeout=10) as answer:
            return answer.read().decode()

    def metrics(self, node):
        """What a broker tells Prometheus, by series."""
        lines = self.get(node, "/metrics").splitlines()
        series = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
        return {name: float(value) for name, value in series}

    def said(self):
        return {node: each.log.read_text(errors="replace") for node, each in self.nodes.items()}

    def remove(self):
        # All at once: the last one would wait for the others to take over.
        for node in self.nodes.values():
            node.process.kill()
        for node in self.nodes.values():
            node.remove()
