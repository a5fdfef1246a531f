"""The slower tests of a standby. They need a network namespace, as some have a delay or a firewall."""

import contextlib
import json
import re
import shutil
import subprocess
import time

import pytest
from bank import create_topics
from standbys import fail_over, switch
from test_standby import http, plain_sites, records, said
from two_sites import Site, as_in_manual, distant_sites, klamm, use_own_network

from client import eventually

# The group of the process that the firewall cuts off.
ISOLATED_GROUP = 4711


@pytest.fixture(autouse=True)
def network():
    use_own_network()


def test_a_primary_that_has_lost_only_records_does_not_replace_the_cut(tmp_path):
    with plain_sites({}, {}) as (first, second):
        log_dir = first.nodes[1].log_dir
        first.klamm("produce", "orders", given="lamp\n")
        as_in_manual("create", second, other=first)
        as_in_manual("sync", second)
        first.kill()
        shutil.copytree(log_dir, tmp_path / "snapshot")
        first.start()
        first.klamm("produce", "orders", given="desk\n")
        as_in_manual("sync", second)
        first.kill()
        shutil.rmtree(log_dir)
        shutil.copytree(tmp_path / "snapshot", log_dir)
        first.start()
        first.klamm("produce", "orders", given="other\nanother\n")
        eventually(lambda: "`klamm standby failover`" in said(second, "standby"), "the status advises a failover")
        as_in_manual("failover.*--execute", second)
        assert records(second, "orders") == ["lamp", "desk"]


def test_a_restored_primary_sets_aside_what_it_took_at_used_offsets(tmp_path):
    with plain_sites({}, {}) as (first, second):
        log_dir = first.nodes[1].log_dir
        taken = {"below": ["c0"], "across": ["c0", "c1", "c2"], "trimmed": ["c0", "c1", "c2"]}
        for topic in (*taken, "same"):
            first.klamm("produce", topic, given="a\n")
        as_in_manual("create", second, other=first)
        first.kill()
        shutil.copytree(log_dir, tmp_path / "snapshot")
        first.start()
        for topic in taken:
            first.klamm("produce", topic, given="b0\nb1\n")
        as_in_manual("sync", second)
        second.kill()
        first.kill()
        shutil.rmtree(log_dir)
        shutil.copytree(tmp_path / "snapshot", log_dir)
        first.start()
        for topic, values in taken.items():
            first.klamm("produce", topic, given="\n".join(values) + "\n")
        first.kill()
        second.start()
        as_in_manual("failover.*--execute", second)
        # Nothing is left to compare, so this log is rewound inside a batch.
        second.klamm("topic", "trim", "trimmed", "--partition", "0", "--before-offset", "3", "--execute")
        first.start()
        eventually(lambda: first.status().get("phase") == "following", "the old primary follows")
        as_in_manual("sync", first)
        assert records(first, "below") == records(first, "across") == ["a", "b0", "b1"]
        for topic, values in taken.items():
            lines = first.klamm("lost", "--dir", str(log_dir), "read", topic).splitlines()
            assert {json.loads(line)["value"] for line in lines} - {"a"} == set(values), topic
        assert not list(log_dir.glob("klamm-lost/same-*"))


def test_a_drill_returns_an_excluded_topic_and_its_offsets():
    with plain_sites({}, {}) as (first, second):
        read = ("consume", "local", "--group", "billing", "--until-end")
        second.klamm("produce", "local", given="lamp\ndesk\n")
        second.klamm("group", "reset-offsets", "billing", "--topic", "local", "--to-offset", "1", "--execute")
        as_in_manual("create", second, "--exclude-topic", "local", other=first)
        as_in_manual("sync", second)
        second.klamm("standby", "drill", "start", "--execute")
        second.klamm("produce", "local", given="test\n")
        assert second.klamm(*read) == "desk\ntest\n"
        second.klamm("standby", "drill", "end", "--execute")
        as_in_manual("switch", second)
        assert second.klamm(*read) == "desk\n"
        assert first.status()["failovers"] == 1


def test_a_link_passes_over_a_broker_that_is_cut_off():
    with contextlib.ExitStack() as stack:
        first = stack.enter_context(Site(3))
        second = stack.enter_context(Site())
        isolated = first.nodes[1]
        isolated.stop()
        isolated.enter = ["setpriv", f"--regid={ISOLATED_GROUP}", "--clear-groups"]
        isolated.start()
        first.wait_for_brokers()
        first.klamm("quota", "set", "--user", "leaver", "producer_byte_rate=1000")
        as_in_manual("create", second, other=first)
        eventually(lambda: "leaver" in second.klamm("quota", "list"), "the quota is copied")

        # The node sends nothing but responses to clients.
        rule = f"type filter hook output priority 0; meta skgid {ISOLATED_GROUP} tcp sport != {isolated.port} drop;"
        subprocess.run(["nft", "-f", "-"], input=f"table inet isolation {{ chain out {{ {rule} }}; }}\n", text=True, check=True)
        stack.callback(subprocess.run, ["nft", "delete", "table", "inet", "isolation"], check=True)
        others = ("--bootstrap", first.nodes[2].bootstrap)
        eventually(lambda: re.search(rf"{isolated.bootstrap} +- +down", klamm("cluster", *others, check=False)[0]), "it is fenced", 120)
        klamm("quota", "set", "--user", "joiner", "producer_byte_rate=1000", *others)
        klamm("topic", "create", "orders", "--replication-factor", "2", *others)
        klamm("produce", "orders", *others, given="lamp\n")
        as_in_manual("sync", second, "--timeout", "120")
        assert second.klamm("consume", "orders", "--from-beginning", "--until-end") == "lamp\n"
        eventually(lambda: "joiner" in second.klamm("quota", "list"), "the new quota is copied")


def test_two_distant_clusters_fail_over_and_back_twice():
    with distant_sites() as (first, second, link):
        create_topics(first)
        link()
        as_in_manual("sync", second)
        # The link runs in this node.
        second.nodes[1].kill9()
        fail_over(first, second)
        second.nodes[1].start()
        switch(second, first)
        fail_over(first, second)
        fail_over(second, first)


def test_only_brokers_that_have_kept_their_controller_confirm_one_that_starts():
    with plain_sites({"size": 3, "klamm.admin.listeners": "http://127.0.0.1:0"}, {}) as (first, second):
        as_in_manual("create", second, other=first)
        as_in_manual("sync", second)
        second.kill()
        first.nodes[1].kill9()
        first.nodes[1].start()
        eventually(lambda: "no longer waits" in first.nodes[1].said_since_start(), "a running broker confirms it")

        for node in first.nodes[2], first.nodes[3]:
            node.kill9()
        # The length of the outage is what is tested.
        time.sleep(15)
        for node in first.nodes[2], first.nodes[3]:
            node.start()
        first.wait_for_brokers()
        eventually(lambda: "KlammPrimaryUnconfirmed" in http(f"{first.url('admin')}/health")[1], "the survivor waits too")
        assert "klamm.standby.confirmed=true" in said(first, "standby")
        second.start()
        eventually(lambda: "KlammPrimaryUnconfirmed" not in http(f"{first.url('admin')}/health")[1], "the standby confirms it")


def test_a_primary_goes_on_without_its_standby_after_a_short_outage():
    with plain_sites({"klamm.standby.short.outage.ms": 25_000}, {}) as (first, second):
        node = first.nodes[1]
        as_in_manual("create", second, other=first)
        eventually((node.log_dir / "klamm.standby.confirmed").exists, "the primary notes that it runs")
        second.kill()
        first.kill()
        first.start()
        eventually(lambda: "klamm.standby.confirmed=true" in said(first, "standby"), "it waits")
        eventually(lambda: "no longer waits" in node.said_since_start(), "the wait ends", 120)
