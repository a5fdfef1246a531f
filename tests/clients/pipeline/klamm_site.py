"""One cluster of Klamm with all its parts, in the shape of a plan."""

import json
import re
import subprocess
import urllib.error
import urllib.request

from confluent_kafka.admin import AlterConfigOpType, ConfigEntry, ConfigResource
from nodes import Cluster, is_running
from worker import Connect

from broker import klamm_binary, quiet_port
from client import eventually


def get(url):
    """The JSON at a URL, whatever the status."""
    try:
        with urllib.request.urlopen(url, timeout=30) as response:
            return json.load(response)
    except urllib.error.HTTPError as response:
        return json.load(response)


def settings_of(plan):
    settings = {f"klamm.{part}.listeners": "http://127.0.0.1:0" for part in ("registry", "sql", "connect", "table")}
    for topic in ("offsets.topic", "transaction.state.log", "share.coordinator.state.topic"):
        settings |= {f"{topic}.replication.factor": plan.nodes, f"{topic}.num.partitions": 3}
    for name in ("min.insync.replicas", "transaction.state.log.min.isr", "share.coordinator.state.topic.min.isr"):
        settings[name] = min(plan.nodes, 2)
    if plan.synced:
        settings["log.flush.interval.messages"] = 1
    return settings | {
        "default.replication.factor": plan.nodes,
        "group.share.min.session.timeout.ms": 15000,
        "group.share.session.timeout.ms": 15000,
        "group.share.record.lock.duration.ms": 15000,
        "log.cleaner.backoff.ms": 1000,
        "klamm.shards": plan.shards,
        "klamm.memory.bytes": plan.memory_mib << 20,
        "klamm.table.commit.interval.ms": 3000,
    }


class KlammSite(Cluster):
    def __init__(self, name, plan, disks, store_url):
        self.name = name
        tables = {
            "klamm.table.url": f"s3://lake/tables-{name}",
            "klamm.storage.endpoint": store_url,
            "klamm.storage.access.key.id": "key",
            "klamm.storage.secret.access.key": "secret",
        }
        self.admin_urls = {number: f"http://127.0.0.1:{quiet_port()}" for number in range(1, plan.nodes + 1)}
        super().__init__(plan.nodes, disks=disks, **settings_of(plan), **tables)

    def node_options(self, node, port):
        admin = {"klamm.admin.listeners": self.admin_urls[node], "klamm.admin.peers": ",".join(self.admin_urls.values())}
        return super().node_options(node, port) | admin

    def klamm(self, *words, check=True):
        command = [klamm_binary(), *map(str, words), "--bootstrap", self.bootstrap]
        ended = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
        assert ended.returncode == 0 or not check, f"klamm {' '.join(command[1:])}: {ended.stdout}{ended.stderr}"
        return ended.stdout

    def port(self, part):
        """The port of a part on the first node that runs. The catalog gets another one after a failover."""
        for node in filter(is_running, self.nodes.values()):
            if found := re.findall(rf"(?i){part}: listening on http://\S+:(\d+)\s", node.said_since_start()):
                return int(found[-1])
        raise ConnectionRefusedError(f"no node serves the {part}")

    def url(self, part):
        return f"http://127.0.0.1:{self.port(part)}"

    def connect(self, method, path, body=None):
        return Connect(self.url("connect")).ask(method, path, body)

    def statuses(self):
        """By the connector's name."""
        return {name: each["status"] for name, each in self.connect("GET", "/connectors?expand=status").items()}

    def sink_offsets(self, name):
        """Each partition with its committed offset, as a text."""
        return [json.dumps(entry, sort_keys=True) for entry in self.connect("GET", f"/connectors/{name}/offsets")["offsets"]]

    def sql(self, statements, properties=None):
        return Connect(self.url("sql")).ask("POST", "/ksql", {"ksql": statements, "streamsProperties": properties or {}})

    def query_ids(self):
        return sorted(query["id"] for query in self.sql("SHOW QUERIES;")[0]["queries"])

    def alter_compacted_topics(self, settings):
        admin = self.admin()
        described = admin.describe_configs([ConfigResource("topic", name) for name in admin.list_topics().topics])
        names = [topic.name for topic, present in described.items() if "compact" in present.result()["cleanup.policy"].value]
        entries = [ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET) for name, value in settings.items()]
        for change in admin.incremental_alter_configs([ConfigResource("topic", name, incremental_configs=entries) for name in names]).values():
            change.result()

    def problems(self):
        """What `/health` says on the nodes that run."""
        running = [number for number, node in self.nodes.items() if is_running(node)]
        return [problem for number in running for problem in get(f"{self.admin_url(number)}/health")["problems"]]

    def iceberg_tables(self):
        return get(f"{self.admin_url(1)}/health/tables")["tables"]

    def accounts(self):
        """The account of each part, by its kind and name."""
        return {(one["part"], one["name"]): one["account"] for one in get(f"{self.admin_url(1)}/health/accounts")["parts"]}

    def standby_status(self):
        return json.loads(self.klamm("standby", "--format", "json", check=False) or "{}")

    def wait_until_in_sync(self):
        def is_in_sync():
            self.assert_alive()
            try:
                parts = [self.port(part) for part in ("registry", "sql", "connect")]
                return parts, [self.get(number, "/health/in-sync") for number in self.nodes]
            except OSError:
                return None

        eventually(is_in_sync, f"all parts of {self.name} listen, and its replicas are in sync", 120)

    def assert_alive(self):
        for number, node in self.nodes.items():
            assert node.process.poll() is None, f"node {number} of {self.name} has ended with {node.process.returncode}"
