"""Ports, logins, catalogs, and the bad day."""

import json
import shutil
import socket
import subprocess
from pathlib import Path

import pytest
from confluent_kafka import TopicPartition
from lake import in_order
from outside import Catalog
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.exceptions import (
    NoSuchTableError,
    OAuthError,
    ServiceUnavailableError,
    UnauthorizedError,
)
from pyiceberg.table import StaticTable

import broker as brokers
from client import eventually

A, B, C = (None, b"a"), (None, b"b"), (None, b"c")


def files(folder):
    return sorted(path for path in Path(folder).rglob("*") if path.is_file())


def test_the_port_is_open_only_while_there_is_a_table_and_a_deleted_topic_keeps_its_table(start):
    port = brokers.quiet_port()
    lake = start(**{"klamm.table.listeners": f"http://127.0.0.1:{port}", "klamm.table.commit.interval.ms": 3_600_000})

    def is_open():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0
    assert (lake.list(), is_open()) == ({}, False)
    lake.create("t")
    for expected in ([b"a"], [b"a", b"a"]):
        lake.produce("t", [A])
        assert lake.values("t") == expected
    old = lake.list()["t"]["location"]
    lake.delete("t")
    eventually(lambda: lake.list()["t"]["state"] == "kept", "the kept table")
    assert len(lake.rows("t")) == 2
    lake.create("t")
    lake.produce("t", [B])
    assert lake.values("t") == [b"b"]
    assert StaticTable.from_metadata(old).scan().to_arrow()["value"].to_pylist() == [b"a", b"a"]
    lake.delete("t")
    eventually(lambda: lake.list()["t"]["state"] == "kept", "the kept table")
    lake.command("table", "forget", "t")
    eventually(lambda: not is_open(), "the closed port")


def test_a_taken_port_and_a_store_that_is_down_delay_nothing_else_and_health_tells_of_retention(start, tmp_path):
    store, away = tmp_path / "store", tmp_path / "away"
    store.mkdir()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        lake = start(**{"klamm.table.url": f"file://{store}", "klamm.table.listeners": f"http://127.0.0.1:{taken.getsockname()[1]}"})
        lake.create("t")
        lake.produce("t", [A])
        location = lake.sync("t")["location"]
        eventually(lambda: "klamm.table.listeners chooses where" in lake.broker.said_since_start(), "the warning")
    store.rename(away)
    lake.produce("t", [B, C])
    eventually(lambda: "there is no directory" in lake.problems().get("KlammTableFailing", ""), "the problem")
    admin = lake.admin()
    for deleted in admin.delete_records([TopicPartition("t", 0, 2)]).values():
        deleted.result()
    eventually(lambda: "KlammTableDiverged" in lake.problems(), "the problem of retention")
    away.rename(store)
    assert lake.sync("t")["missed"] == 1
    assert [row["value"] for row in in_order(StaticTable.from_metadata(location).scan().to_arrow())] == [b"a", b"c"]


def test_a_table_that_was_off_while_retention_removed_records_goes_on(start):
    lake = start()
    lake.create("t")
    lake.produce("t", [A])
    lake.sync("t")
    lake.set("t", "klamm.table=off")
    eventually(lambda: '"tables":[]' in lake.ask("admin", "/health/tables"), "the end of the writer")
    lake.produce("t", [B, C])
    admin = lake.admin()
    for deleted in admin.delete_records([TopicPartition("t", 0, 2)]).values():
        deleted.result()
    lake.set("t", "klamm.table=append")
    assert lake.values("t") == [b"a", b"c"]
    eventually(lambda: "deleted 1 offsets of t" in lake.problems().get("KlammTableDiverged", ""), "the problem")


def test_health_tells_when_compaction_may_have_removed_a_tombstone_that_the_table_has_not_read(start):
    lake = start(**{"log.cleaner.backoff.ms": 100, "klamm.table.commit.interval.ms": 600})
    lake.create("t", "upsert")
    lake.command("config", "set", "--topic", "t", "cleanup.policy=compact", "delete.retention.ms=1", "segment.ms=100", "min.cleanable.dirty.ratio=0")
    lake.produce("t", [(b"gone", b"1")])
    assert lake.sync("t")["missed"] == 0
    lake.set("t", "klamm.table=off")
    eventually(lambda: '"tables":[]' in lake.ask("admin", "/health/tables"), "the end of the writer")
    lake.produce("t", [(b"gone", None)])

    def is_compacted():
        lake.produce("t", [(b"other", b"1")])
        try:
            return not any(b"gone" in log.read_bytes() for log in lake.broker.log_dir.glob("t-0/*.log"))
        except FileNotFoundError:
            return False
    eventually(is_compacted, "compaction", 120)
    lake.broker.stop()
    lake.broker.start()
    lake.set("t", "klamm.table=upsert")
    # A writer notes the gap only after two seconds of absence, which the takeover exceeds with this interval.
    assert lake.sync("t")["missed"] > 0
    eventually(lambda: "may have deleted rows" in lake.problems().get("KlammTableDiverged", ""), "the problem")
    lake.set("t", "klamm.table.version=2")
    eventually(lambda: "upsert-2" in lake.list()["t"]["location"], "the second table")
    assert lake.values("t") == [b"1"]


def test_sync_and_health_tell_of_a_lost_file_and_of_a_removed_folder(start):
    lake = start()
    lake.create("t")
    lake.produce("t", [A])
    rows = Path(lake.sync("t")["location"].removeprefix("file://"))

    def problem():
        assert lake.command("table", "sync", "t", "--timeout", "1", check=False).returncode != 0
        return lake.problems().get("KlammTableFailing", "")
    next(rows.glob("data/*.parquet")).unlink()
    eventually(lambda: "parquet is missing" in problem(), "the lost file")
    shutil.rmtree(rows.parent)
    eventually(lambda: "there is no table in" in problem(), "the removed folder")


def test_another_url_does_not_begin_a_table_again_until_its_version_is_raised(start, tmp_path):
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    old = start(**{"klamm.table.url": f"file://{tmp_path}/old"})
    for topic in ("t", "deleted"):
        old.create(topic)
        old.produce(topic, [A])
        old.sync(topic)
    old.delete("deleted")
    old.broker.stop()
    lake = start(**{"klamm.table.url": f"file://{tmp_path}/new", "log.dirs": old.broker.log_dir})
    assert lake.command("table", "sync", "t", "--timeout", "1", check=False).returncode != 0
    eventually(lambda: "Put klamm.table.url or the folder back" in lake.problems().get("KlammTableFailing", ""), "the refusal")
    assert files(tmp_path / "new") == []
    lake.set("t", "klamm.table.version=2")
    eventually(lambda: not lake.list()["t"]["error"], "the second table")
    assert lake.values("t") == [b"a"]
    assert lake.catalog().list_tables("klamm") == [("klamm", "t")]
    with pytest.raises(NoSuchTableError, match=r"outside klamm\.table\.url"):
        lake.rows("deleted")


def test_a_table_begins_with_the_records_in_the_tier_across_leader_epochs(start, tmp_path):
    lake = start(**{"klamm.storage.url": f"file://{tmp_path}", "remote.log.manager.task.interval.ms": 100, "log.retention.check.interval.ms": 100,
                    "log.initial.task.delay.ms": 0})
    lake.create("t", "off")
    lake.command("config", "set", "--topic", "t", "remote.storage.enable=true", "segment.bytes=1048576", "local.retention.ms=1")
    values = [bytes([number]) * 600_000 for number in range(6)]
    lake.produce("t", [(None, value) for value in values[:3]])
    lake.broker.stop()
    lake.broker.start()
    lake.produce("t", [(None, value) for value in values[3:]])
    eventually(lambda: min(int(log.stem) for log in lake.broker.log_dir.glob("t-0/*.log")) >= 4, "local retention")
    lake.set("t", "klamm.table=append")
    assert lake.values("t") == values


def test_a_copy_of_the_disks_and_a_restored_cluster_do_not_write_into_the_original_s_table(start, tmp_path):
    for name in ("tables", "backup"):
        (tmp_path / name).mkdir()
    settings = {"klamm.table.url": f"file://{tmp_path}/tables", "klamm.storage.url": f"file://{tmp_path}/backup"}
    original = start(**settings, **{"klamm.storage.backup": "true"})
    original.create("t")
    original.produce("t", [A])
    original.sync("t")
    original.command("storage", "sync")
    original.broker.kill9()
    shutil.copytree(original.broker.log_dir, tmp_path / "copy")
    original.broker.start()
    original.produce("t", [B])
    assert original.values("t") == [b"a", b"b"]
    folder = Path(original.list()["t"]["location"].removeprefix("file://")).parent
    before = files(folder)

    copy = start(**settings, **{"log.dirs": tmp_path / "copy"})
    copy.produce("t", [C, C])
    eventually(lambda: "another cluster with the same id" in copy.problems().get("KlammTableFailing", ""), "the refusal")
    copy.set("t", "klamm.table.version=2")
    eventually(lambda: not copy.list()["t"]["error"], "the second table")
    assert copy.values("t") == [b"a", b"c", b"c"]

    original.command("storage", "sync")
    subprocess.run([brokers.klamm_binary(), "restore", "--from", settings["klamm.storage.url"]], cwd=tmp_path, check=True)
    restored = start(**settings, **{"log.dirs": tmp_path / "klamm-data"})
    restored.produce("t", [C])
    assert restored.values("t") == [b"a", b"b", b"c"]
    assert (files(folder), original.values("t")) == (before, [b"a", b"b"])


def test_records_that_take_the_offsets_of_lost_ones_are_not_skipped(start):
    lake = start()
    lake.create("t")
    lake.produce("t", [A])
    segment = next(lake.broker.log_dir.glob("t-0/*.log"))
    size = segment.stat().st_size
    lake.produce("t", [B])
    lake.sync("t")
    lake.set("t", "klamm.table=off")
    # What a power failure leaves of a log that was not synced.
    lake.broker.kill9()
    with segment.open("r+b") as log:
        log.truncate(size)
    lake.broker.start()
    lake.produce("t", [C, C])
    lake.set("t", "klamm.table=append")
    assert sorted(lake.values("t")) == [b"a", b"b", b"c", b"c"]
    eventually(lambda: "has 1 offsets that the topic has lost" in lake.problems().get("KlammTableDiverged", ""), "the problem")


def test_the_catalog_shows_a_user_only_the_topics_that_it_may_read(start):
    lake = start(**{"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                    "super.users": "User:ANONYMOUS", "klamm.http.users": "ann:secret"})
    for topic in ("open", "hidden"):
        lake.create(topic)
        lake.produce(topic, [A])
        lake.sync(topic)
    lake.command("acl", "allow", "ann", "read", "--topic", "open")
    with pytest.raises(UnauthorizedError):
        lake.catalog()
    catalog = lake.catalog(auth={"type": "basic", "basic": {"username": "ann", "password": "secret"}})
    assert eventually(lambda: catalog.list_tables("klamm"), "the rule") == [("klamm", "open")]
    assert catalog.load_table("klamm.open").config == {}
    with pytest.raises(NoSuchTableError):
        catalog.load_table("klamm.hidden")
    assert lake.catalog(credential="ann:secret").list_tables("klamm") == [("klamm", "open")]
    with pytest.raises(OAuthError, match="invalid_client"):
        lake.catalog(credential="ann:wrong")


def test_with_acls_a_table_takes_its_own_schemas_their_references_and_shared_ones(start):
    lake = start(**{"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                    "super.users": "User:ANONYMOUS", "klamm.table.shared.subjects": "other, common.*"})
    schema = lambda name, kind="int": json.dumps({"type": "record", "name": name.title(), "fields": [{"name": name, "type": kind}]})
    subjects = {"secret": "hr-value", "neighbour": "shop-eu-value", "named": "shop-Named", "shared": "common.Shared", "part": "parts-value"}
    prefixes = [lake.register(subject, schema(name)) for name, subject in subjects.items()]
    references = [{"name": "Part", "subject": "parts-value", "version": 1}]
    lake.ask("registry", "/subjects/shop-value/versions", {"schema": schema("whole", "Part"), "references": references})
    # By default, pyiceberg sends a token even if it has none.
    lake.reader = {"auth": {"type": "noop"}}
    lake.create("shop")
    lake.produce("shop", [(None, prefix + b"\x02") for prefix in prefixes])
    assert lake.sync("shop")["rejects"] == 2
    assert lake.catalog().load_table("klamm.shop").schema().as_arrow().names == ["named", "shared", "part", "_kafka"]
    assert "klamm.table.shared.subjects" in lake.rows("shop", "klamm_rejects")[0]["reason"]


def test_readers_get_the_previous_table_until_the_new_one_has_caught_up_and_no_404_after_a_restart(start):
    lake = start()
    lake.create("t")
    lake.produce("t", [A, B])
    first = lake.sync("t")["location"]
    # The new table cannot read past a record whose file it cannot store.
    blocked = Path(first.removeprefix("file://").replace("append-1", "append-2")) / "data"
    lake.set("t", "klamm.table=off")
    lake.broker.stop()
    blocked.parent.mkdir(parents=True)
    blocked.symlink_to("nowhere")
    lake.broker.start()
    lake.command("config", "set", "--topic", "t", "klamm.table=append", "klamm.table.version=2")
    eventually(lambda: "KlammTableFailing" in lake.problems(), "the failure")
    lake.broker.stop()
    lake.broker.start()

    def location():
        try:
            return lake.catalog().load_table("klamm.t").location()
        except ServiceUnavailableError:
            return None
    assert eventually(location, "the table") == first
    blocked.unlink()
    assert lake.values("t") == [b"a", b"b"]
    assert "append-2" in location()


def test_a_node_with_tables_in_its_directory_does_not_grow_and_says_how(start):
    lake = start()
    lake.create("t")
    lake.sync("t")
    lake.broker.stop()
    nodes = ",".join(f"127.0.0.1:{brokers.quiet_port()}" for _ in range(3))
    grow = ["--cluster", nodes, "--node", "1", "--override", f"log.dirs={lake.broker.log_dir}", "--override", "klamm.cluster.grow=true"]
    done = subprocess.run([brokers.klamm_binary(), *grow], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode != 0
    url = f"file://{lake.broker.log_dir}/klamm-tables"
    assert f"set klamm.table.url={url}" in done.stderr
    lake.broker.settings["klamm.table.url"] = url
    lake.broker.start()
    lake.produce("t", [A])
    assert lake.values("t") == [b"a"]


def test_the_table_of_a_topic_that_is_hidden_from_a_user_is_not_forgotten(start):
    lake = start(**{"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"})
    lake.command("acl", "allow", "ANONYMOUS", "all", "--topic", "_klamm-tables")
    lake.create("t")
    lake.sync("t")
    lake.command("acl", "allow", "ann", "read", "--topic", "t")
    admin = lake.admin()
    eventually(lambda: "t" not in admin.list_topics(timeout=60).topics, "the rule")
    assert "TOPIC_AUTHORIZATION_FAILED" in lake.command("table", "forget", "t", check=False).stderr


def test_an_outside_catalog_gets_each_commit_once_and_keeps_a_table_that_is_not_this_one(start):
    with Catalog() as outside:
        lake = start(**{"klamm.table.catalog.url": outside.url, "klamm.table.catalog.credential": "klamm:s&t",
                        "klamm.table.snapshot.retention.ms": 0})
        lake.create("t", "upsert")
        for value in (b"1", b"2", b"3"):
            outside.lost_answers = int(value == b"2")
            lake.produce("t", [(b"k", value), (value, value), A])
            lake.sync("t")
        catalog = RestCatalog("outside", uri=outside.url, token="granted")
        rows = lambda name: [row["value"] for row in in_order(catalog.load_table(name).scan().to_arrow())]
        assert (rows("klamm.t"), rows("klamm_rejects.t")) == ([b"1", b"2", b"3", b"3"], [b"a"] * 3)
        copied = outside.tables["klamm", "t"]
        assert [snapshot.schema_id for snapshot in copied.snapshots] == [copied.current_schema_id]
        lake.set("t", "klamm.table=append")
        eventually(lambda: "another table of that name" in (lake.list()["t"]["error"] or ""), "the refusal")
        assert len(rows("klamm.t")) == 4
        outside.shutdown()
