"""Nodes leave a cluster: what is refused, what is reported, and whether the rest goes on."""

import json
import os
import shutil
import subprocess
import urllib.error
import urllib.request
from contextlib import ExitStack

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from nodes import Admin

from broker import NO_PARTS, Klamm, klamm_binary, quiet_port, quorum_settings
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

SETTINGS = {**NO_PARTS, "klamm.admin.listeners": "http://127.0.0.1:0"}


class Nodes(ExitStack):
    """Brokers from 1 on, and dedicated controllers from 11 on."""

    def __init__(self):
        super().__init__()
        self.ports = {node: quiet_port() for node in range(11, 17)}
        self.all = {}

    def add(self, node, voters, **options):
        port = 0 if node in voters else quiet_port()
        settings = quorum_settings(node, port, {voter: self.ports[voter] for voter in voters})
        self.all[node] = Klamm(port, base=SETTINGS, **settings | options)
        self.callback(self.all[node].remove)
        self.callback(self.all[node].kill9)
        return self.all[node]

    def klamm(self, words):
        command = [klamm_binary(), *words.split(), "--bootstrap", self.all[1].bootstrap]
        return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)

    def succeeds(self, words):
        eventually(lambda: self.klamm(words).returncode == 0, words, 120)

    def overview(self):
        return json.loads(self.klamm("cluster --format json").stdout or "{}")

    def get(self, node, path, **headers):
        try:
            with urllib.request.urlopen(urllib.request.Request(self.all[node].url("admin") + path, headers=headers), timeout=60) as response:
                return response.status, json.load(response)
        except urllib.error.HTTPError as refusal:
            return refusal.status, json.load(refusal)

    def problems(self, node):
        return {problem["name"]: problem["problem"] for problem in self.get(node, "/health")[1]["problems"]}


def test_controllers_are_watched_protected_and_found_after_all_were_replaced():
    with Nodes() as nodes:
        voters = [11, 12, 13]
        for node in [*voters, 1]:
            nodes.add(node, voters)
        eventually(lambda: all(nodes.get(node, "/health/in-sync")[0] == 200 for node in nodes.all), "a node to spare", 120)

        for old, new in (11, 14), (12, 15), (13, 16):
            nodes.add(new, [*voters, new])
            nodes.succeeds(f"cluster add-voter {new}")
            nodes.succeeds(f"cluster remove-voter {old}")
            nodes.all[old].kill9()
            voters = [*voters[1:], new]
        nodes.all[1].stop()
        nodes.all[1].start()
        nodes.succeeds("topic create after-a-restart --replication-factor 1 --if-not-exists")

        dead = eventually(lambda: nodes.overview().get("controller"), "the controller")
        nodes.all[dead].kill9()
        nodes.succeeds("topic create after-a-crash --replication-factor 1 --if-not-exists")
        alive = [voter for voter in voters if voter != dead]
        for node in 1, *alive:
            expected = f"The voter {dead} does not respond to the active controller."
            eventually(lambda node=node, expected=expected: nodes.problems(node).get("KlammVoterGone") == expected, expected)
            eventually(lambda node=node: f"voter {dead} is down" in nodes.get(node, "/health/in-sync")[1].get("reason", ""), "a refusal")
        assert nodes.get(1, "/health/in-sync")[0] == 503
        assert nodes.get(1, "/health/in-sync", **{"User-Agent": "kube-probe/1.34"})[0] == 200
        assert [node["id"] for node in nodes.get(1, "/health/cluster")[1]["nodes"]] == [1, *voters]
        states = {dead: "down", **dict.fromkeys(alive, "up")}
        eventually(lambda: {each["voter"]: each["state"] for each in nodes.overview().get("voters", [])} == states, "the voters' states")

        follower = eventually(lambda: next((each["voter"] for each in nodes.overview()["voters"] if each["voter"] != dead and not each["leads"]), 0), "a follower")
        refused = nodes.klamm(f"cluster remove-voter {follower}")
        assert refused.returncode == 1 and f"could lose its majority: voter {dead} is down" in refused.stderr, refused
        nodes.succeeds(f"cluster remove-voter {follower} --force")
        without_quorum = eventually(lambda: "not seen: the " in (ended := nodes.klamm("cluster")).stderr and ended, "the end of the quorum", 120)
        assert without_quorum.returncode == 1 and "broker 1" not in without_quorum.stderr
        assert str(nodes.all[1].log_dir) in without_quorum.stdout


def test_a_drain_uses_all_disks_and_what_brokers_leave_behind_is_named(tmp_path):
    disks = [tmp_path / f"disk-{number}" for number in range(3)]
    mounts = "".join(f"mkdir -p {disk} && mount -t tmpfs -o size=32m disk {disk} && " for disk in disks)
    on_small_disks = ["unshare", "--map-root-user", "--mount", "sh", "-c", f'{mounts}exec "$@"', "sh"]
    with Nodes() as nodes:
        nodes.add(11, [11])
        first, second = nodes.add(1, [11]), nodes.add(2, [11])
        third = nodes.add(3, [11], enter=on_small_disks, **{"log.dirs": ",".join(f"{disk}/data" for disk in disks), "klamm.reserve.bytes": 1 << 20})
        admin = Admin([first, second, third])
        eventually(lambda: len(admin.list_topics().brokers) == 3, "three brokers")
        topics = [NewTopic("large", 6, replica_assignment=[[1]] * 6), NewTopic("shared", 1, replica_assignment=[[2, 1]])]
        for created in admin.create_topics([*topics, NewTopic("single", 1, replica_assignment=[[2]])]).values():
            created.result(60)
        producer = Producer({"bootstrap.servers": first.bootstrap})
        for number in range(6 * 14):
            producer.produce("large", bytes(500_000), partition=number % 6)
        assert producer.flush(60) == 0

        first.stop()
        topic_id = "0123456789abcdef" * 2
        stray = shutil.copytree(first.log_dir / "large-0", first.log_dir / f"old-0.{topic_id}-stray")
        first.start()
        eventually(lambda: "take 7 MiB" in nodes.problems(1).get("KlammStrayLogs", ""), "the stray's size", 120)
        strays = eventually(lambda: nodes.overview().get("strays"), "the strays")
        assert [(each["broker"], each["stray_folders"], each["bytes"]) for each in strays] == [(1, 1, sum(file.stat().st_size for file in stray.iterdir()))]
        shutil.rmtree(stray)
        eventually(lambda: "KlammStrayLogs" not in nodes.problems(1), "no stray", 120)

        second.kill9()
        eventually(lambda: "delete the topic, or start an empty broker" in nodes.klamm("cluster remove 2").stderr, "a way out")
        nodes.succeeds("cluster remove 2 --force")
        nodes.succeeds("topic delete single shared --execute")

        # The 42 MB fit on no single disk of broker 3.
        nodes.succeeds("cluster drain 1 --execute")
        used = [each["partitions"] for each in nodes.overview()["log_dirs"] if each["broker"] == 3]
        assert used == [2, 2, 2]
