"""The manual's procedures in a random order. After each, the cluster has all its records, group offsets and ACLs.

KLAMM_SEEDS=A..B runs other seeds, without B, and KLAMM_PROCEDURES=N longer ones. With KLAMM_BIN_BEFORE, clusters begin with that release.
"""

import json
import os
import random
import shutil
import urllib.error
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from nodes import Admin, overview
from test_backup import ALONE, klamm, read
from test_restore import overrides

from broker import Klamm, klamm_binary, quiet_port, quorum_settings
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

SEEDS = range(*map(int, os.environ.get("KLAMM_SEEDS", "1..2").split("..")))
PROCEDURES = int(os.environ.get("KLAMM_PROCEDURES", "3"))
SETTINGS = {**ALONE, "klamm.storage.backup": "true", "remote.log.manager.task.interval.ms": 500,
            "offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1, "super.users": "User:ANONYMOUS",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
TOPICS = {"plain": {}, "compacted": {"cleanup.policy": "compact"}, "tiered": {"remote.storage.enable": "true", "local.retention.ms": "200"}}
IDS = (1, 2, 3, 4)


def is_in_sync(node: Klamm) -> bool:
    try:
        urllib.request.urlopen(f"{node.settings['klamm.admin.listeners']}/health/in-sync", timeout=10).close()
    except (urllib.error.URLError, ConnectionError):
        return False
    return True


class Operator:
    """A cluster of one, three or four nodes, and what it has to contain."""

    def __init__(self, folder: Path, dice: random.Random) -> None:
        self.folder, self.dice = folder, dice
        self.release = Path(os.environ.get("KLAMM_BIN_BEFORE") or klamm_binary())
        self.ports = {node: [quiet_port() for _ in range(3)] for node in IDS}
        self.nodes: dict[int, Klamm] = {}
        self.bucket = folder / "bucket"
        self.bucket.mkdir()
        self.records: dict[str, list[tuple[int, str]]] = {topic: [] for topic in TOPICS if topic != "tiered" or dice.random() < 0.5}
        self.offsets: dict[str, int] = {}
        self.users: set[str] = set()
        # A restore without --download leaves records in the bucket.
        self.needs_bucket = "tiered" in self.records

    def settings(self, node: int, size: int) -> dict[str, Any]:
        port, _, admin = self.ports[node]
        own = {**SETTINGS, "node.id": node, "log.dirs": self.folder / f"node-{node}", "klamm.storage.url": f"file://{self.bucket}",
               "listeners": f"PLAINTEXT://127.0.0.1:{port}", "klamm.admin.listeners": f"http://127.0.0.1:{admin}"}
        return own | quorum_settings(node, port, {voter: self.ports[voter][1] for voter in IDS[:3]}) if size > 1 else own

    def start(self, nodes: tuple[int, ...], size: int, **more: str) -> None:
        def start_one(node: int) -> None:
            self.nodes[node] = Klamm(binary=self.release, **self.settings(node, size) | more)

        with ThreadPoolExecutor() as pool:
            list(pool.map(start_one, nodes))

    def end(self, nodes: tuple[int, ...]) -> None:
        ended = [self.nodes.pop(node) for node in nodes]
        for node in ended:
            node.kill9()
        for node in ended:
            node.remove()

    def restart_in_turn(self) -> None:
        size = len(self.nodes)
        for node in sorted(self.nodes):
            self.nodes[node].stop()
            self.end((node,))
            self.start((node,), size)
            self.settle()

    @property
    def bootstrap(self) -> str:
        return ",".join(node.bootstrap for node in self.nodes.values())

    def run(self, *words: str) -> str:
        return str(klamm(*words, "--bootstrap", self.bootstrap))

    def settle(self) -> None:
        admin = Admin(self.nodes.values())

        def is_whole() -> bool:
            found = admin.list_topics()
            partitions = [one for topic in found.topics.values() for one in topic.partitions.values()]
            return {*found.brokers} == {*self.nodes} and all(len(one.isrs) == len(one.replicas) and one.leader > 0 for one in partitions)

        eventually(lambda: is_whole() and all(map(is_in_sync, self.nodes.values())), "all replicas in sync", 120)
        if len(self.nodes) > 1:
            eventually(lambda: len(overview(self.bootstrap).get("voters", [])) == 3, "three voters", 120)

    def form(self) -> None:
        size = self.dice.choice([1, 3])
        self.start(IDS[:size], size)
        self.settle()
        admin = Admin(self.nodes.values())
        for created in admin.create_topics([NewTopic(topic, 1, size, config=TOPICS[topic]) for topic in self.records]).values():
            created.result(60)
        if size > 1:
            # The suites' settings ask for internal topics with one replica, which no lost disk could spare.
            self.write()
            self.run("cluster", "balance", "--replication-factor", "3", "--execute")

    def write(self) -> None:
        """Adds records, the offsets of a group, and an ACL."""
        name = f"round-{len(self.users)}"
        producer = Producer({"bootstrap.servers": self.bootstrap, "enable.idempotence": True, "message.max.bytes": 2_000_000})
        for topic, records in self.records.items():
            # Over 8 MiB give the backup a tier of its own.
            size = self.dice.choice([0, 0, 900_000]) if topic == "plain" else 0
            for number in range(10):
                records.append((len(records), f"{name}-{number}"))
                producer.produce(topic, records[-1][1].ljust(size), records[-1][1])
        assert producer.flush(120) == 0
        self.offsets[name] = self.dice.randrange(len(self.records["plain"]))
        group = Consumer({"bootstrap.servers": self.bootstrap, "group.id": name})
        eventually(lambda: group.commit(offsets=[TopicPartition("plain", 0, self.offsets[name])], asynchronous=False), "the commit")
        group.close()
        self.run("acl", "allow", name, "describe", "--topic", "plain")
        self.users.add(name)

    def compare(self) -> None:
        with ThreadPoolExecutor() as pool:
            assert dict(zip(self.records, pool.map(lambda topic: read(self.bootstrap, topic), self.records), strict=True)) == self.records
            assert dict(zip(self.offsets, pool.map(self.committed, self.offsets), strict=True)) == self.offsets
        for node in self.nodes.values():
            eventually(lambda node=node: self.users_at(node) == self.users, f"the ACLs of {self.users}")

    def committed(self, name: str) -> int:
        group = Consumer({"bootstrap.servers": self.bootstrap, "group.id": name})
        [found] = eventually(lambda: group.committed([TopicPartition("plain", 0)], 10), "the offset")
        group.close()
        return int(found.offset)

    def users_at(self, node: Klamm) -> set[str]:
        return {word.removeprefix("User:") for word in klamm("acl", "list", "--bootstrap", node.bootstrap).split() if word.startswith("User:")}

    def back_up(self) -> str:
        name = json.loads(self.run("storage", "sync", "--format", "json"))["backup"]
        if self.release == klamm_binary():
            self.run("storage", "verify")
        return str(name)

    def restore(self) -> None:
        options, size = ["--backup", self.back_up()], self.dice.choice([1, 3])
        self.end(tuple(self.nodes))
        for dirs in self.folder.glob("node-*"):
            shutil.rmtree(dirs)
        if size > 1:
            options = ["--ticket", klamm("restore", "--from", f"file://{self.bucket}", "--new-ticket", *options).strip()]
        if self.dice.random() < 0.5:
            options.append("--download")
        else:
            self.needs_bucket = True
        for node in IDS[:size]:
            klamm("restore", *overrides(self.settings(node, size)), *options, cwd=self.folder)
        self.release = klamm_binary()
        self.start(IDS[:size], size)

    def grow(self) -> None:
        if len(self.nodes) == 3:
            self.start((4,), 4)
            self.settle()
            self.run("cluster", "add", "4", "--execute")
            return
        self.nodes[1].stop()
        self.end((1,))
        self.start((1,), 3, **{"klamm.cluster.grow": "true"})
        self.start((2, 3), 3)
        self.settle()
        self.run("cluster", "balance", "--replication-factor", "3", "--execute")

    def shrink(self) -> None:
        self.run("cluster", "drain", "4", "--execute")
        self.nodes[4].stop()
        self.end((4,))
        self.run("cluster", "remove", "4")
        shutil.rmtree(self.folder / "node-4")

    def replace_disk(self) -> None:
        node, size = self.dice.choice(sorted(self.nodes)), len(self.nodes)
        self.end((node,))
        shutil.rmtree(self.folder / f"node-{node}")
        self.start((node,), size)

    def change_bucket(self) -> None:
        old, self.bucket = self.bucket, self.bucket.with_name(f"{self.bucket.name}-next")
        if self.needs_bucket:
            nodes = tuple(self.nodes)
            self.end(nodes)
            shutil.copytree(old, self.bucket)
            self.start(nodes, len(nodes))
        else:
            self.bucket.mkdir()
            self.restart_in_turn()
        shutil.rmtree(old)
        self.settle()
        self.back_up()

    def upgrade(self) -> None:
        self.release = klamm_binary()
        self.restart_in_turn()

    def possible(self) -> list[Callable[[], object]]:
        by_size = {1: [self.grow] * 2, 3: [self.grow, self.replace_disk], 4: [self.shrink, self.shrink, self.replace_disk]}
        # The last release does not notice an empty bucket.
        either = self.change_bucket if self.release == klamm_binary() else self.upgrade
        return [self.back_up, self.restore, self.upgrade, either, *by_size[len(self.nodes)]]


@pytest.mark.parametrize("seed", SEEDS)
def test_nothing_is_lost_while_a_cluster_is_restored_resized_and_upgraded(seed: int, tmp_path: Path) -> None:
    operator = Operator(tmp_path, random.Random(seed))
    try:
        operator.form()
        for _ in range(PROCEDURES):
            operator.write()
            procedure = operator.dice.choice(operator.possible())
            print(f"seed {seed}: {procedure.__name__} with {len(operator.nodes)} nodes", flush=True)
            procedure()
            operator.settle()
            operator.compare()
    finally:
        for number, node in operator.nodes.items():
            print(f"node {number}:", node.log.read_text(errors="replace")[-3000:])
        operator.end(tuple(operator.nodes))
