"""A deleted topic comes back with its groups and its table, and what stays behind is named before anything is changed."""

import contextlib
import json
import os
import subprocess

import pytest
from confluent_kafka import Consumer, ShareConsumer, TopicPartition
from test_backup import klamm, read
from test_restore import Site, numbered
from test_tier import Directory

from broker import klamm_binary
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

SETTINGS = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "klamm.table.listeners": "",
    "group.initial.rebalance.delay.ms": 0,
    "offsets.topic.num.partitions": 2,
    "share.coordinator.state.topic.num.partitions": 2,
    "group.share.heartbeat.interval.ms": 500,
    "group.share.min.heartbeat.interval.ms": 500,
}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    made = Site(folder, Directory(folder), **SETTINGS)
    yield made
    for node in made.nodes:
        node.kill9()
        node.remove()


def run(site: Site, *words: object, fails: bool = False) -> str:
    return klamm(*words, "--bootstrap", site.original.bootstrap, fails=fails)


def restore(site: Site, *words: object, fails: bool = False) -> str:
    return site.restore(*words, "--bootstrap", site.original.bootstrap, fails=fails)


def delete(site: Site, *topics: str) -> None:
    run(site, "topic", "delete", *topics, "--execute")


def has_topic(site: Site, topic: str) -> bool:
    return topic in run(site, "topic", "list").split()


def consumer(site: Site, group: str) -> contextlib.closing[Consumer]:
    return contextlib.closing(Consumer({"bootstrap.servers": site.original.bootstrap, "group.id": group}))


def commit(site: Site, group: str, topic: str, offset: int) -> None:
    with consumer(site, group) as client:
        client.commit(offsets=[TopicPartition(topic, 0, offset, metadata="mine")], asynchronous=False)


def committed(site: Site, group: str, topic: str) -> tuple[int, str | None]:
    with consumer(site, group) as client:
        [found] = client.committed([TopicPartition(topic, 0)], 60)
        return found.offset, found.metadata


def finish_jobs(site: Site) -> list[bytes]:
    """The values of the first delivery to the share group."""
    worker = ShareConsumer({"bootstrap.servers": site.original.bootstrap, "group.id": "workers"})
    worker.subscribe(["orders"])
    values = [message.value() for message in eventually(lambda: list(worker.poll(1)), "a delivery")]
    worker.commit_sync()
    worker.close()
    return values


def table_of(site: Site, topic: str) -> dict:
    command = [klamm_binary(), "table", "list", "--format", "json", "--bootstrap", site.original.bootstrap]
    [table] = [table for table in json.loads(subprocess.check_output(command)) if table["topic"] == topic]
    return table


def test_groups_and_share_groups_go_on_where_they_were(site):
    run(site, "config", "set", "--group", "workers", "share.auto.offset.reset=earliest")
    site.write("orders", range(3))
    assert finish_jobs(site) == [b"0", b"1", b"2"]
    site.write("orders", [3])
    commit(site, "billing", "orders", 2)
    site.sync()
    delete(site, "orders")

    assert "billing, workers" in restore(site, "--topic", "orders", "--dry-run")
    assert not has_topic(site, "orders")
    restore(site, "--topic", "orders")
    assert committed(site, "billing", "orders") == (2, "mine")
    assert finish_jobs(site) == [b"3"]


def test_a_group_with_members_stops_the_restore_unless_that_is_accepted(site):
    site.write("payments", range(3))
    site.write("refunds", [0])
    commit(site, "audit", "payments", 1)
    commit(site, "ledger", "payments", 2)
    site.sync()
    delete(site, "payments")
    with consumer(site, "ledger") as member:
        member.subscribe(["refunds"])
        eventually(lambda: member.poll(0.1) is None and member.assignment(), "the member has joined")
        for options in [], ["--dry-run"]:
            said = restore(site, "--topic", "payments", *options, fails=True)
            assert "groups: ledger does not get its offsets in payments (partition:offset 0:2)" in said
            assert "--accept-missing groups" in said and not has_topic(site, "payments")
        assert "note: ledger" in restore(site, "--topic", "payments", "--as", "payments-copy")
        assert "groups (accepted): ledger" in restore(site, "--topic", "payments", "--accept-missing", "GROUPS")
    assert committed(site, "audit", "payments") == committed(site, "audit", "payments-copy") == (1, "mine")


@pytest.mark.parametrize("mode", ["append", "upsert"])
def test_a_table_goes_on_with_its_history_and_with_offsets_that_are_used_again(site, mode):
    topic = f"lake-{mode}"

    def add_rows(*keys: str) -> int:
        for key in keys:
            site.write(topic, [key], config={"klamm.table": mode}, key=key)
        run(site, "table", "sync", topic)
        return table_of(site, topic)["rows"]

    assert add_rows("a", "b", "c") == 3
    run(site, "topic", "trim", topic, "--partition", 0, "--before-offset", 2, "--execute")
    site.sync()
    assert add_rows("after-the-backup") == 4
    location = table_of(site, topic)["location"]
    delete(site, topic)
    assert "It has 1 offsets from after the backup" in restore(site, "--topic", topic)
    assert add_rows("at-the-same-offset") == 5

    site.sync()
    assert "is switched off, as the topic may no longer have" in restore(site, "--topic", topic, "--as", f"copy-{mode}", "--at", "0s")
    delete(site, topic)
    assert "goes on, with all its rows." in restore(site, "--topic", topic, "--at", "0s")
    assert add_rows("d") == 6
    assert table_of(site, topic)["location"] == location


def test_patterns_choose_the_deleted_topics_and_one_without_a_match_changes_nothing(site):
    for topic in "shop.eu", "shop.us", "shop.test", "shop.live":
        site.write(topic, range(2))
    site.sync()
    delete(site, "shop.eu", "shop.us", "shop.test")
    assert "no topic matches `shops-*`" in restore(site, "--topic", "shop.eu,shops-*", fails=True)
    assert "--as takes one topic" in restore(site, "--topic", "shop*", "--as", "one", fails=True)
    assert not has_topic(site, "shop.eu")
    said = restore(site, "--topic", r"shop\..*", "--exclude-topic", r".*\.test", "--exclude-topic", "tmp-*")
    assert "`tmp-*` excludes nothing" in said and "exist, and stay as they are: shop.live" in said
    assert read(site.original.bootstrap, "shop.eu") == read(site.original.bootstrap, "shop.us") == numbered(range(2))
    assert not has_topic(site, "shop.test")


def test_another_cluster_is_told_what_stays_behind(site):
    site.write("cards", range(2))
    key = json.dumps({"keytype": "SCHEMA", "subject": "cards-value", "version": 1})
    site.write("_schemas", ['{"id": 1}'], key=key)
    run(site, "acl", "allow", "ann", "read", "--topic", "cards")
    run(site, "config", "set", "--all-brokers", "log.retention.ms=999999999")
    site.sync()
    said = site.restore("--topic", "cards", "--dry-run", "--accept-missing", "acls", "--bootstrap", site.start().bootstrap)
    named = [line.split(": ")[-1] for line in said.splitlines() if line.startswith("klamm: note: ")]
    assert named == ["cards-value", "User:ann", "log.retention.ms=999999999"]

    # In the same cluster, a schema is named once it is gone. This backup is the newest that has the topic.
    delete(site, "cards")
    site.sync()
    assert "cards-value" not in restore(site, "--topic", "cards", "--dry-run")
    site.write("_schemas", ["null"], key=key)
    assert "cards-value" in restore(site, "--topic", "cards", "--dry-run")

    said = site.restore("--dry-run")
    assert "authorizer.class.name is not set" in said and "Nothing was changed" in said
    assert not (site.folder / "klamm-data").exists()


def test_missing_rights_are_found_before_the_topic_is_created(site):
    site.write("salaries", range(2))
    commit(site, "payroll", "salaries", 1)
    site.sync()
    target = site.start(**{"authorizer.class.name": SETTINGS["authorizer.class.name"], "allow.everyone.if.no.acl.found": "true"})
    at = ["--bootstrap", target.bootstrap]
    klamm("acl", "deny", "ANONYMOUS", "read", "--group", "payroll", *at)
    assert "the user lacks READ on the group" in site.restore("--topic", "salaries", *at, fails=True)
    klamm("acl", "allow", "ANONYMOUS", "read", "--topic", "salaries", *at)
    said = site.restore("--topic", "salaries", "--accept-missing", "groups", *at, fails=True)
    assert "needs DESCRIBE_CONFIGS and ALTER_CONFIGS on the topic salaries" in said
    assert "salaries" not in klamm("topic", "list", *at)
