"""The link keeps its last cut from a primary that has gone back, and from the clients of a drill. A primary that starts waits."""

import contextlib
import json
import os
import shutil
import time

import pytest
from confluent_kafka import Consumer, KafkaException, TopicPartition
from standbys import losses, problems
from test_standby import SETTINGS, http, plain_sites, records, said
from test_standby_cuts import status_code
from two_sites import as_in_manual

from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

SECURED = {name: SETTINGS[name] for name in ("authorizer.class.name", "super.users")}


def unread_orders(site):
    """Reads as the group, which commits its new offset."""
    return site.klamm("consume", "orders", "--group", "billing", "--until-end").split()


def write_orders(site):
    site.klamm("produce", "orders", given="lamp\ndesk\n")
    site.klamm("group", "reset-offsets", "billing", "--topic", "orders", "--to-offset", "1", "--execute")


def test_a_standby_follows_removals_but_no_primary_that_is_restored_or_empty(tmp_path):
    with plain_sites(SECURED, SECURED) as (first, second):
        node = first.nodes[1]
        unset = ("retention.ms", "flush.messages")
        first.klamm("topic", "create", "orders", "--partitions", "1", "--config", "retention.ms=-1", "--config", "flush.messages=1")
        write_orders(first)
        for site in first, second:
            site.klamm("user", "set", "leaver", given="the same")
        as_in_manual("create", second, other=first)
        as_in_manual("sync", second)
        first.kill()
        shutil.copytree(node.log_dir, tmp_path / "snapshot")
        first.start()

        # A primary that has kept its history can get its link back.
        as_in_manual("remove", first)
        as_in_manual("create", second, other=first)
        second.klamm("config", "set", "--topic", "orders", "flush.ms=77")
        first.klamm("config", "unset", "--topic", "orders", *unset)
        first.klamm("user", "delete", "leaver")
        first.klamm("acl", "allow", "joiner", "read", "--topic", "orders")
        as_in_manual("sync", second)
        assert "leaver" not in second.klamm("user", "list") and "joiner" in second.klamm("acl", "list")
        settings = ("config", "get", "--own", "--topic", "orders")
        assert not any(name in second.klamm(*settings) for name in unset)
        assert "flush.ms" in second.klamm(*settings)

        first.kill()
        shutil.rmtree(node.log_dir)
        shutil.copytree(tmp_path / "snapshot", node.log_dir)
        first.start()
        eventually(lambda: "the primary has gone back" in said(second, "standby"), "the restored primary is rejected")

        first.kill()
        shutil.rmtree(node.log_dir)
        node.enter = ["env", f"KLAMM_NEW_CLUSTER_ID={second.status()['other_cluster']}"]
        first.start()
        first.klamm("produce", "orders", given="other\n")
        eventually(lambda: "it has lost its data" in said(second, "standby"), "the empty primary is rejected")
        assert "`klamm standby failover`" in said(second, "standby", "create", "--from", first.bootstrap)

        as_in_manual("failover.*--execute", second)
        assert "leaver" not in second.klamm("user", "list") and "joiner" in second.klamm("acl", "list")
        assert (records(second, "orders"), unread_orders(second)) == (["lamp", "desk"], ["desk"])


def is_held(site):
    is_reported = "KlammPrimaryUnconfirmed" in http(f"{site.url('admin')}/health")[1]
    return is_reported and "is confirmed as the primary" in http(f"{site.url('connect')}/connectors")[1]


def runs_connect(site):
    is_clean = "KlammPrimaryUnconfirmed" not in http(f"{site.url('admin')}/health")[1]
    return is_clean and http(f"{site.url('connect')}/connectors")[0] == 200


def test_a_primary_that_starts_holds_its_connectors_and_tables_until_it_is_confirmed():
    settings = {f"klamm.{part}.listeners": "http://127.0.0.1:0" for part in ("admin", "connect")}
    settings |= {"klamm.table.listeners": "", "klamm.standby.short.outage.ms": 0}
    with plain_sites(settings, settings) as (first, second):
        first.klamm("topic", "create", "orders", "--partitions", "1", "--config", "klamm.table=append")
        as_in_manual("create", second, other=first)
        as_in_manual("sync", second)

        # The standby is merely down.
        second.kill()
        first.kill()
        first.start()
        eventually(lambda: "klamm.standby.confirmed=true" in said(first, "standby"), "the status names the command")
        assert is_held(first)
        write_orders(first)
        assert "not confirmed as the primary" in said(first, "table", "sync", "orders", "--timeout", "2")
        worker = Consumer({"bootstrap.servers": first.bootstrap, "group.id": "sink", "client.id": "klamm-connect", "log_level": 2})
        with contextlib.closing(worker), pytest.raises(KafkaException):
            worker.committed([TopicPartition("orders", 0)], 1)
        first.klamm("config", "set", "--all-brokers", "klamm.standby.confirmed=true")
        eventually(lambda: runs_connect(first), "the command ends the wait")
        first.klamm("table", "sync", "orders")

        # A standby in a drill takes no cuts, and confirms the primary all the same.
        second.start()
        as_in_manual("sync", second)
        second.klamm("standby", "drill", "start", "--execute")
        first.kill()
        first.start()
        eventually(lambda: runs_connect(first), "the standby ends the wait")

        first.kill()
        as_in_manual("failover.*--execute", second)
        second.kill()
        second.start()
        eventually(lambda: runs_connect(second), "a new primary does not wait for the lost one")
        second.kill()
        first.start()
        eventually(lambda: "klamm.standby.confirmed=true" in said(first, "standby"), "the old primary asks for a confirmation")
        assert is_held(first)
        for command in ["status"], ["switch"], ["failover"], ["sync", "--timeout", "1"]:
            advice = said(first, "standby", *command)
            assert "`klamm standby sync` waits" in advice and "remove" not in advice
        second.start()
        assert "remove" not in said(first, "standby", "create", "--from", second.bootstrap)
        as_in_manual("sync", first)
        assert first.status()["role"] == "standby"
        eventually(lambda: runs_connect(second), "the new primary runs its connectors")


def test_a_primary_that_stops_waiting_says_so_until_it_is_confirmed():
    settings = {f"klamm.{part}.listeners": "http://127.0.0.1:0" for part in ("admin", "connect")}
    with plain_sites(settings | {"klamm.standby.short.outage.ms": 12_000}, {}) as (first, second):
        as_in_manual("create", second, other=first)
        as_in_manual("sync", second)
        second.kill()
        first.kill()
        # The broker notes its last time only every ten seconds.
        (first.nodes[1].log_dir / "klamm.standby.confirmed").write_text(f"{time.time_ns() // 1_000_000:020}\n")
        first.start()
        eventually(lambda: "connectors and tables run, although" in said(first, "standby"), "the wait ends")
        eventually(lambda: http(f"{first.url('connect')}/connectors")[0] == 200, "Connect runs")
        worker = Consumer({"bootstrap.servers": first.bootstrap, "group.id": "sink", "client.id": "klamm-connect"})
        with contextlib.closing(worker):
            worker.committed([TopicPartition("orders", 0)], 60)
        assert "has not confirmed this primary" in problems(first)["KlammPrimaryUnconfirmed"]
        second.start()
        eventually(lambda: runs_connect(first), "the standby confirms the primary")
        eventually(lambda: "assumed" not in first.klamm("config", "get", "--all-brokers"), "the setting is removed")


def test_a_switch_is_refused_while_acls_are_not_copied_unless_that_is_accepted():
    with plain_sites(SECURED, {}) as (first, second):
        write_orders(first)
        first.klamm("acl", "deny", "mallory", "read", "--topic", "orders")
        assert "--accept-missing acls" in said(second, "standby", "create", "--from", first.bootstrap)
        assert "acls (accepted): ACLs are not copied" in as_in_manual("create", second, "--accept-missing", "acls", other=first)
        for options in [], ["--execute"], ["--execute", "--accept-missing", "groups"]:
            refusal = said(second, "standby", "switch", *options)
            assert "acls: ACLs are not copied" in refusal and "--accept-missing acls" in refusal
        assert "this cluster is the primary now" in as_in_manual("switch", second, "--accept-missing", "acls")


def test_a_drill_leaves_nothing_behind_and_gives_way_to_a_failover():
    with plain_sites({}, {"klamm.connect.listeners": "http://127.0.0.1:0"}) as (first, second):
        write_orders(first)
        as_in_manual("create", second, other=first)
        as_in_manual("sync", second)
        assert "nothing was changed" in said(second, "standby", "drill", "start")
        second.klamm("standby", "drill", "start", "--execute")
        first.klamm("produce", "orders", given="shelf\n")
        for topic in "orders", "trial":
            second.klamm("produce", topic, given="test\n")
        assert unread_orders(second) == ["desk", "test"]
        status = second.status()
        assert (status["phase"], status["lag_records"]) == ("drill", None)
        assert status_code(second) == 1
        assert "a drill runs" in said(first, "mirror", "--from", second.bootstrap, "--topic", "trial", "--switch")
        assert "trial" not in first.klamm("topic", "list")
        assert http(f"{second.url('connect')}/connectors")[0] == 503
        assert "During a drill" in said(second, "topic", "delete", "orders", "--execute")
        assert all("a drill runs" in said(second, "standby", verb, "--execute") for verb in ("switch", "remove"))

        second.klamm("standby", "drill", "end", "--execute")
        as_in_manual("sync", second)
        assert records(first, "orders") == records(second, "orders") == ["lamp", "desk", "shelf"]
        assert "trial" not in second.klamm("topic", "list")
        assert not list(second.nodes[1].log_dir.glob("klamm-lost/*"))

        second.klamm("standby", "drill", "start", "--execute")
        second.klamm("produce", "orders", given="test\n")
        assert unread_orders(second) == ["desk", "shelf", "test"]
        first.kill()
        assert "ends the drill first" in as_in_manual("failover.*--execute", second)
        assert (unread_orders(second), second.status()["failovers"]) == (["desk", "shelf"], 1)


def test_the_records_that_a_drill_sets_aside_are_lost_only_in_a_failover():
    with plain_sites({}, {}) as (first, second):
        first.klamm("produce", "orders", given="0\n")
        as_in_manual("create", second, other=first)
        as_in_manual("sync", second)

        def lose_primary_after_the_cut():
            """A cut may be completed before the primary is gone, so this takes a few attempts."""
            for _ in range(30):
                count = len(records(first, "orders"))
                first.klamm("produce", "orders", given=f"{count}\n")
                eventually(lambda count=count: len(records(second, "orders")) > count, "the record is copied")
                first.kill()
                if json.loads(second.klamm("standby", "--format", "json", "failover"))["offsets_to_set_aside"]:
                    return [str(number) for number in range(count + 1)]
                first.start()
            raise AssertionError("no record is after the cut")

        lose_primary_after_the_cut()
        as_in_manual("drill start", second)
        assert losses(second) == []
        as_in_manual("drill end", second)
        first.start()
        as_in_manual("sync", second)

        copied = lose_primary_after_the_cut()
        as_in_manual("drill start", second)
        second.klamm("produce", "orders", given="test\n")
        as_in_manual("failover.*--execute", second)
        folder = second.nodes[1].log_dir / "klamm-lost"
        eventually(lambda: not list(folder.glob("*.spare")), "the spare folders are settled")
        lost = second.klamm("lost", "--dir", str(folder), "read", "orders", check=False).splitlines()
        assert records(second, "orders") + [json.loads(line)["value"] for line in lost] == copied
