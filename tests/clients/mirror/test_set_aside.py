"""After a failback, tables are without the records that were set aside, and `klamm lost` brings those back."""

import json
import shutil

from confluent_kafka import Producer
from test_standby import plain_sites, pytestmark, records, said  # noqa: F401 (the mark applies here too)
from two_sites import as_in_manual, klamm

from client import eventually


def table_rows(site, topic):
    return json.loads(site.klamm("table", "--format", "json", "sync", topic))[0]["rows"]


def contents(lines):
    return [{name: value for name, value in json.loads(line).items() if name not in ("topic", "offset")} for line in lines.splitlines()]


def test_tables_return_to_the_cut_and_lost_records_come_back_as_a_topic(tmp_path):
    tables = {"klamm.table.listeners": ""}
    with plain_sites(tables, tables) as (first, second):
        producer = Producer({"bootstrap.servers": first.bootstrap, "transactional.id": "shop", "log_level": 2})
        producer.init_transactions(60)
        for topic, mode in (("orders", "append"), ("prices", "upsert")):
            first.klamm("topic", "create", topic, "--partitions", "2", "--config", f"klamm.table={mode}")

        def begin(*messages):
            producer.begin_transaction()
            for topic, key, value in messages:
                producer.produce(topic, value, key, partition=1, timestamp=1234, headers=[("by", b"\xff"), ("by", None)])
            assert producer.flush(60) == 0

        begin(("orders", "1", "history"), ("prices", "lamp", "5"), ("prices", "desk", "9"))
        producer.commit_transaction(60)
        for topic, rows in (("orders", 1), ("prices", 2)):
            assert table_rows(first, topic) == rows
            first.klamm("topic", "trim", topic, "--partition", "1", "--before-offset", str(rows), "--execute")
        begin(("orders", "2", "open at the cut"))
        as_in_manual("create", second, other=first)
        as_in_manual("sync", second)
        assert "paused" in second.klamm("table", "list")
        assert "paused until a failover" in said(second, "table", "sync", "orders", "--timeout", "1")
        second.kill()
        producer.commit_transaction(60)
        begin(("orders", "3", "aborted"))
        producer.abort_transaction(60)
        begin(("orders", "4", "lost"), ("orders", "5", None), ("prices", "lamp", None))
        producer.commit_transaction(60)
        assert [table_rows(first, topic) for topic in ("orders", "prices")] == [4, 1]
        lost = contents(first.klamm("consume", "orders", "--from-beginning", "--until-end", "--format", "json"))[-2:]
        begin(("orders", "6", "open"))
        first.kill()
        second.start()
        as_in_manual("failover.*--execute", second)
        # The log gets longer than the table has known it.
        second.klamm("produce", "orders", "--partition", "1", given="desk\n" * 10)
        first.start()
        eventually(lambda: first.status().get("phase") == "following", "the old primary follows")
        as_in_manual("switch", first)
        assert [table_rows(first, topic) for topic in ("orders", "prices")] == [11, 2]

        # The copy stands for another replica.
        copy = shutil.copytree(first.nodes[1].log_dir / "klamm-lost", tmp_path / "copy")
        command = ("lost", "--dir", f"{first.nodes[1].log_dir},{copy}")
        listed = json.loads(first.klamm(*command, "--format", "json"))
        assert {(loss["topic"], loss["partition"], loss["first"]) for loss in listed} == {("orders", 1, 3), ("prices", 1, 3)}
        assert contents(first.klamm(*command, "read", "orders")) == lost
        assert [one["key"] for one in contents(first.klamm(*command, "read", "orders", "--include-open"))] == ["4", "5", "6"]
        assert "--bootstrap PRIMARY" in said(second, *command, "restore", "orders", "--execute")
        assert "orders.lost" not in second.klamm("topic", "list")
        assert "nothing was written" in said(first, *command, "restore", "orders")
        first.klamm(*command, "restore", "orders", "--execute")
        assert "--append" in said(first, *command, "restore", "orders", "--execute")
        assert contents(first.klamm("consume", "orders.lost", "--from-beginning", "--until-end", "--format", "json")) == lost
        first.klamm(*command, "restore", "orders", "--to", "orders", "--append", "--execute")
        assert records(first, "orders").count("lost") == 1

        earlier = shutil.copytree(next(copy.glob("orders-1.*")), copy / "orders-1.3.9.1000.truncated")
        assert "name the folders" in said(first, *command, "restore", "orders", "--append")
        shutil.rmtree(earlier)

        [segment] = copy.glob("orders-1.*/*.log")
        segment.write_bytes(segment.read_bytes().replace(b"aborted", b"damaged"))
        output, messages = klamm("lost", "read", "orders", "--dir", segment.parent, check=False)
        assert contents(output) == lost and "cannot be read" in messages
