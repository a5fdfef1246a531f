"""Restores on a bad day: lost objects, a store that fails, an interruption, and a target that differs from the original."""

import json
import os
import re
import shutil
import subprocess
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import ConfigResource, NewTopic
from nodes import Admin, overview
from test_backup import ALONE, klamm, read
from test_tier import S3, Directory, Served

from broker import Klamm, klamm_binary, quiet_port, quorum_settings
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

LARGE = 500_000


class Site:
    """A broker that makes backups, and the brokers that are restored from them."""

    def __init__(self, folder, store, **settings):
        self.folder, self.store, self.nodes = folder, store, []
        only_when_asked = {"klamm.storage.backup": "true", "klamm.storage.upload.interval.ms": 3_600_000}
        self.original = self.start(**store.settings, **only_when_asked, **settings)
        self.bucket = overrides(store.settings)

    def start(self, **settings):
        self.nodes.append(node := Klamm(**{**ALONE, **settings}))
        return node

    def write(self, topic, values, size=0, config=None, **record):
        admin = Admin([self.original])
        if topic not in admin.list_topics().topics:
            admin.create_topics([NewTopic(topic, 1, 1, config=config or {})])[topic].result(60)
        producer = Producer({"bootstrap.servers": self.original.bootstrap, "enable.idempotence": True})
        for value in values:
            producer.produce(topic, str(value).ljust(size), **record)
        assert producer.flush(60) == 0

    def sync(self):
        klamm("storage", "sync", "--bootstrap", self.original.bootstrap)

    def restore(self, *arguments, fails=False):
        return klamm("restore", *self.bucket, *arguments, fails=fails, cwd=self.folder)

    def copy(self, **settings):
        return self.start(**{"log.dirs": self.folder / "klamm-data"}, **settings)


def overrides(settings):
    return [f"--override={name}={value}" for name, value in settings.items()]


def numbered(numbers):
    return [(number, str(number)) for number in numbers]


@pytest.fixture
def sites(tmp_path):
    made = []

    def make(store=None, **settings):
        made.append(Site(tmp_path, store or Directory(tmp_path), **settings))
        return made[-1]

    yield make
    for node in (node for site in made for node in site.nodes):
        node.kill9()
        node.remove()


def test_each_lost_object_is_named_and_the_rest_keeps_its_offsets(sites):
    site = sites()
    site.write("big", range(56), LARGE)
    site.sync()
    site.write("small", [0, "lost-word"])
    site.sync()
    site.write("small", [2])
    site.sync()
    site.original.kill9()
    middle = sorted(site.store.real.glob("*/backup/*/0/*"))[1]
    start, end = map(int, middle.name.split("-")[:2])
    middle.unlink()
    [pack] = [pack for pack in site.store.real.glob("*/backup/packs/*") if b"lost-word" in pack.read_bytes()]
    pack.write_bytes(b"")

    for options in [], ["--download"]:
        said = site.restore(*options, fails=True)
        assert re.search(rf"big-0, offsets {start} to {end - 1}: \S+/{middle.name} is missing", said), said
        assert re.search(rf"small-0, offsets 0 to 1: \S+/{pack.name} is cut short", said) and "--skip-damaged" in said
    assert "is not finished: run `klamm restore` again" in klamm(cwd=site.folder, fails=True)
    assert "small-0, offsets 0 to 1" in site.restore("--download", "--skip-damaged")
    copy, rest = site.copy(), numbered([*range(start), *range(end, 56)])
    assert read(copy.bootstrap, "big") == rest
    assert read(copy.bootstrap, "small") == [(2, "2")]

    one = ["--topic", "big", "--bootstrap", copy.bootstrap, "--as"]
    assert f"offsets {start} to {end - 1}" in site.restore(*one, "refused", fails=True)
    assert "refused" not in Admin([copy]).list_topics().topics
    site.restore(*one, "again", "--skip-damaged")
    assert read(copy.bootstrap, "again") == rest


class Moody(S3):
    """Throttles the first reads, and holds those after `server.holds_after` bytes until `server.goes_on` is set."""

    def do_GET(self):
        if "Range" in self.headers:
            first, last = map(int, re.findall(r"\d+", self.headers["Range"]))
            if self.server.refusals:
                self.server.refusals -= 1
                return self.refuse(503, "SlowDown")
            if self.server.sent > self.server.holds_after:
                self.server.holds.set()
                self.server.goes_on.wait(120)
            self.server.sent += last + 1 - first
        return self.serve()


def test_a_restore_outlasts_throttling_and_goes_on_after_a_kill(sites):
    store = Served()
    try:
        site, server = sites(store), store.server
        site.write("t", range(40), LARGE)
        site.sync()
        site.original.kill9()
        # More refusals than one request outlasts by its own retries.
        server.refusals, server.sent, server.holds_after = 7, 0, 30 * LARGE
        server.holds, server.goes_on, server.RequestHandlerClass = threading.Event(), threading.Event(), Moody
        command = [klamm_binary(), "restore", *site.bucket, "--download"]
        with subprocess.Popen(command, cwd=site.folder, stderr=subprocess.PIPE, text=True) as first:
            is_held = server.holds.wait(120)
            first.kill()
            assert is_held and "Trying again" in first.stderr.read()
        server.sent = 0
        server.goes_on.set()
        site.restore("--download")
        assert server.sent < 30 * LARGE
        assert read(site.copy().bootstrap, "t") == numbered(range(40))
    finally:
        store.remove()


@pytest.mark.parametrize("runs", [False, True])
def test_the_connectors_of_any_worker_are_paused_unless_they_are_to_run(sites, runs):
    site, settings = sites(), json.dumps({"properties": {"connector.class": "Sink"}})
    site.write("workers", [settings], config={"cleanup.policy": "compact"}, key="connector-to the shop")
    site.sync()
    said = site.restore("--download", *["--run-connectors"] * runs)
    assert ("klamm connector resume 'to the shop'" in said) != runs
    pause = [] if runs else [(1, '{"state":"PAUSED","state.v2":"PAUSED"}')]
    assert read(site.copy().bootstrap, "workers") == [(0, settings), *pause]


def test_missing_settings_are_named_at_the_restore_and_at_the_start(sites):
    authorizer = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
    site = sites(**{"authorizer.class.name": authorizer, "super.users": "User:ANONYMOUS"})
    at = ["--bootstrap", site.original.bootstrap]
    klamm("acl", "allow", "ann", "read", "--topic", "t", *at)
    subprocess.run([klamm_binary(), "user", "set", "ann", *at], input=b"secret\n", check=True)
    for topic in "t", "_state":
        site.write(topic, range(20), LARGE)
    site.sync()
    said = klamm("restore", "--from", site.store.settings["klamm.storage.url"], cwd=site.folder)
    assert "1 topics are tiered" in said
    assert "authorizer.class.name is not set" in said
    copy = site.copy(**{"klamm.acls.ignore": "true"})
    for text in said, copy.said_since_start():
        assert all(words in text for words in ("SASL login", "klamm.storage.url is not set")), text
    assert read(copy.bootstrap, "_state") == numbered(range(20))


def three(site, **more):
    """The settings of three nodes."""
    controllers = {node: quiet_port() for node in (1, 2, 3)}
    return [{**quorum_settings(node, quiet_port(), controllers), "log.dirs": site.folder / f"node-{node}", **more} for node in controllers]


def start_all(site, settings):
    with ThreadPoolExecutor() as pool:
        return [*pool.map(lambda own: site.start(**own), settings)]


def test_one_node_restored_to_three_has_three_replicas_of_old_and_new_topics(sites):
    site = sites()
    site.write("t", range(3))
    site.sync()
    site.original.kill9()
    settings = three(site)
    ticket = re.search(r"--ticket (\S+)", site.restore(*overrides(settings[0]), fails=True))[1]
    assert all("three replicas" in site.restore(*overrides(own), "--ticket", ticket) for own in settings)
    nodes = start_all(site, settings)
    admin = Admin(nodes)
    eventually(lambda: len(admin.list_topics().topics["t"].partitions[0].isrs) == 3, "three replicas in sync")
    admin.create_topics([NewTopic("new", 1, -1)])["new"].result(60)
    assert len(admin.list_topics().topics["new"].partitions[0].replicas) == 3
    nodes[0].kill9()
    assert read(nodes[1].bootstrap, "t") == numbered(range(3))


def test_nodes_restore_at_their_first_start_and_not_after_the_loss_of_a_disk(sites, monkeypatch):
    site = sites()
    site.write("t", range(3))
    site.sync()
    site.original.kill9()
    monkeypatch.setenv("KLAMM_RESTORE", f"--ticket {site.restore('--new-ticket')}")
    assert "klamm.storage.backup=true" in klamm(cwd=site.folder, fails=True)
    nodes = start_all(site, three(site, **site.store.settings, **{"klamm.storage.backup": "true"}))
    admin = Admin(nodes)
    is_in_sync = lambda: len(admin.list_topics().topics["t"].partitions[0].isrs) == 3
    eventually(is_in_sync, "three replicas in sync")
    klamm("storage", "sync", "--bootstrap", nodes[0].bootstrap)
    for words in "KLAMM_RESTORE is ignored", "this node starts empty":
        nodes[2].stop()
        if "empty" in words:
            shutil.rmtree(nodes[2].settings["log.dirs"])
        nodes[2].start()
        assert words in nodes[2].said_since_start()
    eventually(is_in_sync, "three replicas in sync again")
    assert read(nodes[2].bootstrap, "t") == numbered(range(3))


def test_a_node_that_starts_late_restores_the_partitions_that_only_it_has(sites, monkeypatch):
    site = sites()
    # Only the backup of three brokers keeps a topic's one replica.
    site.original.kill9()
    old = three(site, **site.store.settings, **{"klamm.storage.backup": "true"})
    old = start_all(site, [{**own, "log.dirs": site.folder / f"old-{node}"} for node, own in enumerate(old)])
    site.original = old[0]
    topics = [NewTopic("t", 1, replica_assignment=[[1]]), NewTopic("spread", 1, 3)]
    admin = Admin(old)
    eventually(lambda: len(admin.list_topics().brokers) == 3, "three brokers that are not fenced")
    for created in admin.create_topics(topics).values():
        created.result(60)
    site.write("t", range(3))
    site.sync()
    cluster_id = admin.list_topics().cluster_id
    for node in old:
        node.kill9()
    monkeypatch.setenv("KLAMM_RESTORE", f"--ticket {site.restore('--backup', cluster_id, '--new-ticket')}")
    late, *others = three(site, **site.store.settings, **{"klamm.storage.backup": "true"})
    bootstrap = start_all(site, others)[0].bootstrap

    def lacks_it():
        shown = subprocess.run([klamm_binary(), "storage", "--bootstrap", bootstrap], capture_output=True, text=True, timeout=120, check=False)
        return "partition 0 of t: it is left out" in shown.stdout and shown.returncode == 1 and "KlammBackupFailing" in shown.stderr

    eventually(lacks_it, "a backup without it", 120)
    assert read(site.start(**late).bootstrap, "t") == numbered(range(3))


def test_a_restored_broker_grows_with_nodes_that_have_elected_a_leader_before_it_starts(sites):
    site = sites()
    site.write("t", range(3))
    site.sync()
    site.original.kill9()
    first, *others = three(site)
    site.restore("--download", "--override", f"log.dirs={first['log.dirs']}")
    # They listen for clients only when they have the metadata.
    with ThreadPoolExecutor() as pool:
        starting = pool.submit(start_all, site, others)
        logs = [own["log.dirs"] / "klamm-metadata" for own in others]
        eventually(lambda: all(any(file.stat().st_size for file in log.glob("*.log")) for log in logs), "their first entry")
        nodes = [site.start(**first, **{"klamm.cluster.grow": "true"}), *starting.result()]
    voters = lambda: overview(nodes[0].bootstrap).get("voters", [])
    eventually(lambda: len(voters()) == 3, "three voters")
    for node in nodes:
        eventually(lambda node=node: "t" in Admin([node]).list_topics().topics, "the restored topic")
        assert node.process.poll() is None


def test_two_topics_of_one_name_are_told_apart_by_backup_or_time(sites):
    site = sites()
    site.write("t", range(3))
    site.sync()
    before_ms = time.time_ns() // 1_000_000
    klamm("topic", "delete", "t", "--execute", "--bootstrap", site.original.bootstrap)
    site.write("t", ["again"])
    site.sync()
    one = ["--topic", "t", "--bootstrap", site.original.bootstrap, "--as"]
    said = site.restore(*one, "none", fails=True)
    site.restore(*one, "by-name", "--backup", re.search(r"--backup (\S+) \(\S+ 3 offsets", said)[1])
    site.restore(*one, "by-time", "--at", before_ms)
    assert read(site.original.bootstrap, "by-name") == read(site.original.bootstrap, "by-time") == numbered(range(3))
    assert "no backup of 2001-01-01T00:00:00.000Z or earlier" in site.restore("--at", "2001-01-01", fails=True)


def test_a_tiered_topic_with_old_records_stays_whole_in_a_cluster_without_a_bucket(sites):
    site = sites(**{"log.retention.ms": -1})
    config = {"remote.storage.enable": "true", "local.retention.bytes": "100000000", "retention.bytes": "200000000"}
    site.write("t", range(3), config=config, timestamp=1_000_000_000_000)
    site.sync()
    target = site.start(**{"log.retention.check.interval.ms": 50})
    said = site.restore("--topic", "t", "--bootstrap", target.bootstrap)
    assert "cannot tier t" in said and "klamm config unset --topic t retention.ms" in said
    admin = Admin([target])
    [settings] = admin.describe_configs([ConfigResource("topic", "t")]).values()
    assert [settings.result(60)[name].value for name in ("retention.ms", "retention.bytes")] == ["-1", "200000000"]
    assert read(target.bootstrap, "t") == numbered(range(3))


def test_a_restore_names_the_records_that_retention_would_delete_and_can_keep_them(sites):
    site = sites(**{"log.initial.task.delay.ms": 3_600_000})
    site.write("t", range(3), config={"retention.ms": "60000"})
    site.sync()
    site.original.kill9()
    # The backup is a day old.
    for manifest in site.store.real.glob("backups/*"):
        name, _, cut_ms = manifest.name.rpartition(".")
        manifest.rename(manifest.with_name(f"{name}.{int(cut_ms) - 86_400_000}"))
    said = site.restore("--override", "log.dirs=first")
    assert "Warning: retention will delete all records of t" in said and "--keep-expired" in said
    assert "klamm.proxy.listeners" in said
    assert "klamm config set --topic t retention.ms=60000" in site.restore("--keep-expired")
    admin = Admin([site.copy()])
    [settings] = admin.describe_configs([ConfigResource("topic", "t")]).values()
    assert settings.result(60)["retention.ms"].value == "-1"


def test_a_restore_names_the_topics_that_the_old_settings_file_kept_longer(sites):
    site = sites(**{"log.retention.hours": 2160})
    days_ago = lambda days: int((time.time() - days * 86_400) * 1000)
    site.write("quiet", range(3), timestamp=days_ago(10))
    site.write("large", range(24), size=500_000, timestamp=days_ago(30))
    # A week's retention keeps this record too, as its segment has a newer one.
    site.write("usual", range(3), timestamp=days_ago(10))
    for topic in "large", "usual":
        site.write(topic, range(3))
    site.sync()
    warned = re.findall(r"retention can delete records of (\w+) .* it keeps 7 days, and some are (\d+) days old", site.restore())
    assert sorted(warned) == [("large", "30"), ("quiet", "10")]


def test_a_restored_registry_gives_no_id_twice(sites):
    def register(port, subject):
        schema = json.dumps({"type": "fixed", "name": subject.split(":")[-1], "size": 1})
        request = urllib.request.Request(f"http://127.0.0.1:{port}/subjects/{subject}/versions", json.dumps({"schema": schema}).encode(),
                                         {"Content-Type": "application/json"})
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

        def respond():
            with suppress(OSError), opener.open(request, timeout=60) as response:
                return json.load(response)["id"]

        return eventually(respond, "the registry")

    ports = [quiet_port(), quiet_port()]
    old, new = ({"klamm.registry.listeners": f"http://127.0.0.1:{port}"} for port in ports)
    site = sites(**old)
    first = register(ports[0], "first")
    site.sync()
    lost, lost_in_context = register(ports[0], "lost"), register(ports[0], ":.new:lost")
    said = site.restore()
    site.copy(**new)
    later = register(ports[1], "later")
    assert later > lost and f"get ids from {later} on" in said
    assert register(ports[1], "first") == first
    assert register(ports[1], ":.new:later") > lost_in_context


def test_a_table_that_would_lack_its_history_is_switched_off(sites):
    site = sites(**{"klamm.table.listeners": ""})
    for topic in "trimmed", "whole":
        site.write(topic, range(3), config={"klamm.table": "append"})
    site.write("compacted", range(3), config={"klamm.table": "append", "cleanup.policy": "compact"}, key="k")
    klamm("topic", "trim", "trimmed", "--partition", 0, "--before-offset", 2, "--execute", "--bootstrap", site.original.bootstrap)
    site.sync()
    site.original.kill9()
    said = site.restore()
    assert "table of whole is written again" in said and "klamm config set --topic trimmed klamm.table=append" in said
    assert "table of compacted is switched off" in said
    admin = Admin([site.copy(**{"klamm.table.listeners": ""})])
    described = admin.describe_configs([ConfigResource("topic", name) for name in ("trimmed", "whole")])
    assert {topic.name: one.result(60)["klamm.table"].value for topic, one in described.items()} == {"trimmed": "off", "whole": "append"}
