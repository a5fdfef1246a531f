"""pyiceberg reads what was produced."""

import datetime
import decimal
import json
from pathlib import Path
from urllib.error import HTTPError

import pyarrow.parquet
import pytest
from databases import Postgres
from pyiceberg.exceptions import NoSuchTableError
from pyiceberg.table import StaticTable
from random_records import EPOCH, by_offset, fill, seeded

from client import eventually


@pytest.mark.parametrize("form, mode, commits", [("avro", "upsert", 10), ("protobuf", "append", 3), ("json", "upsert", 3), ("envelope", "append", 3)])
def test_a_table_has_the_rows_of_random_schemas_and_their_changes(lake, form, mode, commits):
    topic, expected = fill(lake, seeded(), form, mode, commits)
    assert by_offset(lake.rows(topic)) == expected


def test_without_a_schema_a_record_is_kept_as_it_is_from_the_topic_s_first(lake):
    lake.create("Web.clicks", "off")
    lake.produce("Web.clicks", [(b"\0\0\0\0\1k", b"\xff")], headers=[("h", b"1"), ("h", None)], timestamp=1500)
    assert "has no table: set klamm.table=" in lake.command("table", "sync", "Web.clicks", check=False).stderr
    lake.set("Web.clicks", "klamm.table=append")
    lake.produce("Web.clicks", [(None, None), (None, b"")])
    assert lake.values("Web.clicks") == [b"\xff", None, b""]
    headers, time = [{"key": "h", "value": b"1"}, {"key": "h"}], EPOCH + datetime.timedelta(seconds=1.5)
    assert lake.rows("Web_clicks")[0]["_kafka"] == {"partition": 0, "offset": 0, "timestamp": time, "headers": headers, "key": b"\0\0\0\0\1k"}
    assert ("klamm", "Web_clicks") in lake.catalog().list_tables("klamm")
    without_catalog = StaticTable.from_metadata(lake.list()["Web.clicks"]["location"])
    assert without_catalog.scan(row_filter="_kafka.offset >= 2").to_arrow().num_rows == 1
    with pytest.raises(NoSuchTableError):
        lake.rows("web_clicks")
    with pytest.raises(HTTPError, match="403"):
        lake.ask("catalog", "/v1/namespaces", {"namespace": ["other"]})


def test_only_committed_records_are_rows_and_sync_waits_for_an_open_transaction(lake):
    lake.create("paid", partitions=2)
    producer = lake.producer(**{"transactional.id": "payer"})
    producer.init_transactions(60)
    for value, end in [(b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)]:
        producer.begin_transaction()
        producer.produce("paid", value, partition=1)
        producer.flush()
        assert "A transaction may be open" in lake.command("table", "sync", "paid", "--timeout", "0", check=False).stderr or value == b"aborted"
        end()
        lake.sync("paid")
    assert lake.values("paid") == [b"committed"]


def test_a_record_that_does_not_fit_is_a_reject_with_its_reason_and_is_counted(lake):
    lake.create("typed")
    prefix = lake.register("typed-value", '"long"')
    lake.produce("typed", [(None, b"no schema"), (None, prefix + b"\x04"), (None, prefix), (None, b"\0\0\0\7\0")])
    assert (lake.values("typed"), lake.list()["typed"]["rejects"]) == ([2], 3)
    rejects = [(row["value"], row["reason"].split(":")[0]) for row in lake.rows("typed", "klamm_rejects")]
    assert rejects == [(b"no schema", "the value has no schema"), (prefix, f"the value does not fit schema {prefix[-1]}"),
                       (b"\0\0\0\7\0", "the registry has no usable schema 1792")]
    eventually(lambda: 'klamm_table_rejects{topic="typed"} 3' in lake.ask("admin", "/metrics"), "the metric")
    eventually(lambda: "klamm_rejects.typed has all 3" in lake.problems().get("KlammTableRejects", ""), "the problem")
    assert "has rejected records" in lake.sync("typed")["warning"]
    assert [lake.command("table", "sync", "typed", "--max-rejects", limit, check=False).returncode for limit in "23"] == [1, 0]
    shown = json.loads(lake.ask("admin", "/health/tables"))
    assert [one["rows"] for one in shown["tables"] if one["name"] == "typed"] == [1]


def test_plain_json_gets_columns_with_the_setting_that_the_list_suggests(lake):
    lake.create("clicks")
    lake.produce("clicks", [(None, b'{"page": "/", "ms": 3}'), (None, b'{"page": "/cart", "ms": 4.5, "user": {"tags": ["new"]}, "mixed": [1, "a"]}')])
    assert "set klamm.table.infer.columns=true" in lake.sync("clicks")["warning"]
    lake.command("config", "set", "--topic", "clicks", "klamm.table.infer.columns=true", "klamm.table.version=2")
    eventually(lambda: "append-2" in lake.sync("clicks")["location"], "the second table")
    expected = [{"page": "/", "ms": 3.0}, {"page": "/cart", "ms": 4.5, "user": {"tags": ["new"]}, "_rest": '{"mixed":[1,"a"]}'}]
    assert [row for _, row in by_offset(lake.rows("clicks"))] == expected
    assert lake.list()["clicks"]["warning"] is None


def test_readers_find_counts_bounds_removed_files_and_a_numbered_metadata_file(lake):
    lake.create("sales")
    schema = {"type": "object", "properties": {"weight": {"type": "number"}, "note": {"type": "string"}}}
    lake.register("sales-value", json.dumps(schema), "JSON")
    load = lambda: lake.catalog().load_table("klamm.sales")
    for number in range(8):
        lake.produce("sales", [(None, json.dumps({"weight": number, "note": "odd" if number % 2 else None}))])
        location = Path(lake.sync("sales")["location"].removeprefix("file://"))
        if number == 3:
            assert [len(list(load().scan(row_filter=wanted).plan_files())) for wanted in ("weight = 2.0", "note IS NULL")] == [1, 2]
    merge = eventually(lambda: next((one for one in load().snapshots() if one.summary.operation.value == "replace"), None), "the merge")
    assert sum(manifest.deleted_files_count for manifest in merge.manifests(load().io)) == 8
    assert [load().scan(snapshot_id=one.snapshot_id).to_arrow().num_rows for one in load().snapshots()] == [*range(1, 9), 8, 8]
    assert (location / f"metadata/v{(location / 'metadata/version-hint.text').read_text()}.metadata.json").exists()


def test_erase_leaves_a_deleted_row_in_no_file_and_names_the_earlier_table(lake):
    lake.create("people")
    lake.produce("people", [(b"%d" % number, b"person %d" % number) for number in range(9)])
    earlier = lake.sync("people")["location"]
    lake.set("people", "klamm.table=upsert")
    location = eventually(lambda: (found := lake.sync("people")["location"]) != earlier and found, "the second table")

    def holders(value):
        files = Path(location.removeprefix("file://")).glob("data/*.parquet")
        return sum(value in pyarrow.parquet.read_table(file).to_pydict().get("value", []) for file in files)
    lake.produce("people", [(b"3", None)])
    places = json.loads(lake.command("table", "erase", "people").stdout)
    assert [(one["place"], one["erased"], one["location"]) for one in places] == [
        ("table", True, location), ("earlier table", False, earlier), ("topic", False, "people")]
    assert (holders(b"person 3"), holders(b"person 4"), len(lake.rows("people"))) == (0, 1, 8)


def test_a_deleted_row_leaves_the_current_files_within_the_topic_s_compaction_lag(lake):
    lake.create("lagged", "upsert")
    lake.set("lagged", "max.compaction.lag.ms=200")
    lake.produce("lagged", [(b"%d" % number, b"v") for number in range(9)] + [(b"3", None)])
    lake.sync("lagged")
    eventually(lambda: lake.catalog().load_table("klamm.lagged").current_snapshot().summary["total-records"] == "8", "the rewrite")


@pytest.fixture
def postgres():
    server = Postgres()
    yield server
    server.remove()


def capture(lake, postgres, prefix, **more):
    settings = {"hostname": "127.0.0.1", "port": postgres.port, "user": postgres.role, "password": postgres.password, "dbname": postgres.database}
    config = {f"database.{name}": str(value) for name, value in settings.items()}
    config |= {"connector.class": "io.debezium.connector.postgresql.PostgresConnector", "topic.prefix": prefix, "plugin.name": "pgoutput"}
    lake.ask("connect", "/connectors", {"name": prefix, "config": config | more})


def test_a_captured_table_is_current_and_an_unchanged_large_value_keeps_its_content(lake, postgres):
    postgres.sql("""CREATE TABLE orders (id int PRIMARY KEY, city text, price numeric(9, 2), at timestamptz, day date, note text);
                    ALTER TABLE orders ALTER note SET STORAGE EXTERNAL;
                    INSERT INTO orders SELECT id, 'Graz', 1.5, '1970-01-01 00:00:00.000007Z', '1970-01-02', repeat('n', 9000) FROM generate_series(1, 3) id""")
    lake.create("shop.public.orders", "upsert")
    capture(lake, postgres, "shop")
    eventually(lambda: lake.sync("shop.public.orders")["rows"] == 3, "the snapshot", 120)
    postgres.sql("UPDATE orders SET city = 'Wien' WHERE id = 1; DELETE FROM orders WHERE id < 4 AND id > 1; ALTER TABLE orders ADD n int; UPDATE orders SET n = 7")
    eventually(lambda: lake.sync("shop.public.orders") and "n" in lake.rows("shop_public_orders")[-1], "the changes", 120)
    expected = {"id": 1, "city": "Wien", "price": decimal.Decimal("1.50"), "at": EPOCH + datetime.timedelta(microseconds=7),
                "day": datetime.date(1970, 1, 2), "note": "n" * 9000, "n": 7, "_key": {"id": 1}}
    assert [row for _, row in by_offset(lake.rows("shop_public_orders"))] == [expected]

    postgres.sql("ALTER TABLE orders ALTER id TYPE bigint, ALTER day TYPE timestamp; UPDATE orders SET at = 'infinity'")
    row = eventually(lambda: lake.sync("shop.public.orders") and "at_string" in (last := lake.rows("shop_public_orders")[-1]) and last, "the migration", 120)
    assert (row["at_string"], row["day"].isoformat(), "at" in row) == ("infinity", "1970-01-02T00:00:00", False)
    assert "KlammTableInconsistent" not in lake.problems()
    postgres.sql("ALTER TABLE orders DROP CONSTRAINT orders_pkey, ADD PRIMARY KEY (city, id); UPDATE orders SET n = 8")
    eventually(lambda: "it may keep rows that the source has lost" in lake.problems().get("KlammTableInconsistent", ""), "the problem", 120)
    assert "differs from its source" in lake.command("table", "sync", "shop.public.orders", check=False).stderr


def test_a_change_of_the_source_that_has_no_events_raises_an_alarm_until_it_is_accepted(start, postgres):
    changes = {
        "emptied": ("TRUNCATE emptied", "its table was emptied or replaced"),
        "dropped": ("CREATE TABLE dropped (id int PRIMARY KEY); INSERT INTO dropped VALUES (9)", "its table was emptied or replaced"),
        "shifted": ("UPDATE shifted SET id = id + 1", "DEFERRABLE"),
        "rewritten": ("ALTER TABLE rewritten ALTER id TYPE bigint USING id + 1000; DELETE FROM rewritten WHERE id = 1001", "its table was emptied or replaced"),
        "widened": ("ALTER TABLE widened ALTER id TYPE bigint; DELETE FROM widened WHERE id = 2; INSERT INTO widened VALUES (2), (4)", None),
    }
    lake = start()
    for name in changes:
        postgres.sql(f"""CREATE TABLE {name} (id int PRIMARY KEY {'DEFERRABLE' * (name == 'shifted')});
                         ALTER TABLE {name} REPLICA IDENTITY FULL; INSERT INTO {name} VALUES (1), (2), (3)""")
        lake.create(name, "upsert", partitions=3)
    route = {"type": "org.apache.kafka.connect.transforms.RegexRouter", "regex": "db.public.(.*)", "replacement": "$1"}
    more = {"transforms": "route", "status.update.interval.ms": "200"} | {f"transforms.route.{name}": value for name, value in route.items()}
    capture(lake, postgres, "db", **more)
    eventually(lambda: all(table["rows"] == 3 for table in lake.list().values()), "the snapshot", 120)
    postgres.sql("DROP TABLE dropped")
    eventually(lambda: any(one["offset"].get("gone", "[]") != "[]" for one in json.loads(lake.ask("connect", "/connectors/db/offsets"))["offsets"]), "a check", 120)
    for statements, _ in changes.values():
        postgres.sql(statements)
    eventually(lambda: lake.sync("widened")["rows"] == 4, "the last change", 120)
    for name, (_, cause) in changes.items():
        eventually(lambda name=name, cause=cause: not cause or cause in lake.command("table", "sync", name, check=False).stderr, f"the alarm of {name}", 120)
        assert ("KlammTableInconsistent" in lake.problems()) == bool(cause)
        lake.command("table", "sync", name, "--accept-differences")
