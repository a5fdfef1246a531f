"""After a failover to a standby cluster, capture goes on without a gap, and a sink replaces no row of a record that was set aside."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import contextlib
import json
import os
import re
import signal
import subprocess

import pytest
from test_connect import PLAIN, change_capture, eventually, postgres, produce  # noqa: F401 (a fixture)
from test_sinks import copier, jdbc
from two_sites import Site, as_in_manual
from worker import Connect, Refused, read

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)


@pytest.fixture
def sites():
    with contextlib.ExitStack() as stack:
        both = []
        for _ in range(2):
            both.append(Site(**{"klamm.connect.listeners": "http://127.0.0.1:0", "klamm.table.listeners": ""}))
            stack.callback(both[-1].remove)
        yield both


def offset_sink(postgres, topic):
    return {
        "connector.class": "JdbcSinkConnector", "topics": topic, "pk.mode": "kafka", "insert.mode": "upsert", **PLAIN,
        "connection.url": f"jdbc:postgresql://127.0.0.1:{postgres.port}/{postgres.database}",
        "connection.user": postgres.role, "connection.password": postgres.password}


def is_accepted(connect, method, path):
    """Connect refuses while it starts, and a reset while the connector stops."""
    try:
        connect.ask(method, path)
    except Refused:
        return False
    return True


def test_connectors_lose_and_overwrite_nothing_in_a_failover(sites, postgres):
    first, second = sites

    def insert_row():
        return postgres.sql("INSERT INTO orders DEFAULT VALUES; SELECT pg_current_wal_lsn()")[-1][0]

    def slots_beyond(lsn):
        return sorted(row[0] for row in postgres.sql(f"SELECT slot_name FROM pg_replication_slots WHERE confirmed_flush_lsn >= '{lsn}'"))

    def clicks():
        return [" ".join(row) for row in postgres.sql("SELECT __connect_topic, __connect_offset, n FROM clicks ORDER BY n")]

    postgres.sql("""
        CREATE TABLE orders (id serial PRIMARY KEY);
        CREATE TABLE clicks (n int, __connect_topic text, __connect_partition int, __connect_offset bigint,
            PRIMARY KEY (__connect_topic, __connect_partition, __connect_offset));
    """)
    connect = Connect(first.url("connect"))
    as_in_manual("create", second, other=first)
    produce(first.bootstrap, "clicks", [(None, {"n": 1})])
    connect.ask("PUT", "/connectors/sink/config", offset_sink(postgres, "clicks"))
    common = {"table.include.list": "public.orders", "status.update.interval.ms": 100, "errors.retry.delay.max.ms": 500}
    for name, own in (("patient", {}), ("hasty", {"klamm.standby.wait.ms": 4000})):
        connect.ask("PUT", f"/connectors/{name}/config", change_capture(postgres, name, **common, **own))
        connect.wait_for(name)
    as_in_manual("sync", second)
    copied = insert_row()
    eventually(lambda: slots_beyond(copied), ["hasty", "patient"])

    second.kill()
    uncopied = insert_row()
    produce(first.bootstrap, "clicks", [(None, {"n": 2})])
    eventually(lambda: slots_beyond(uncopied), ["hasty"])
    connect.wait_for("hasty", trace="may leave a gap")
    eventually(clicks, ["clicks 0 1", "clicks 1 2"])
    # The database shuts down without the standby, and a task that starts again confirms no more than before.
    postgres.process.send_signal(signal.SIGINT)
    postgres.process.wait(30)
    postgres.start()
    insert_row()
    read(first.bootstrap, "patient.public.orders", 3)
    assert "patient" not in slots_beyond(uncopied)

    first.kill()
    second.start()
    as_in_manual("failover.*--execute", second)
    produce(second.bootstrap, "clicks", [(None, {"n": 3})])
    assert [json.loads(message.key())["id"] for message in read(second.bootstrap, "patient.public.orders", 3)] == [1, 2, 3]
    eventually(clicks, ["clicks 0 1", "clicks 1 2", "clicks@1 1 3"])


def test_a_record_keeps_its_key_through_a_drill_a_switch_and_a_failover(sites, postgres):
    first, second = sites

    def write_and_replay(site, number):
        connect = Connect(site.url("connect"))
        for method, path in ("PUT", "stop"), ("DELETE", "offsets"), ("PUT", "resume"):
            eventually(lambda method=method, path=path: is_accepted(connect, method, f"/connectors/sink/{path}"), True)
        produce(site.bootstrap, "views", [(None, {"n": number})])
        eventually(lambda: bool(postgres.sql(f"SELECT 1 FROM views WHERE n = {number}")), True)
        return [" ".join(row) for row in postgres.sql("SELECT __connect_topic, n FROM views ORDER BY n, 1")]

    postgres.sql("""CREATE TABLE views (n int, __connect_topic text, __connect_partition int, __connect_offset bigint,
        PRIMARY KEY (__connect_topic, __connect_partition, __connect_offset))""")
    produce(first.bootstrap, "views", [(None, {"n": 0})])
    Connect(first.url("connect")).ask("PUT", "/connectors/sink/config", offset_sink(postgres, "views"))
    eventually(lambda: postgres.sql("SELECT n FROM views"), [["0"]])
    as_in_manual("create", second, other=first)
    for words in "sync", "drill start", "drill end", "switch":
        as_in_manual(words, second)
    assert write_and_replay(second, 1) == ["views 0", "views 1"]
    as_in_manual("sync", first)
    second.kill()
    as_in_manual("failover.*--execute", first)
    assert write_and_replay(first, 2) == ["views 0", "views 1", "views@5 2"]


def test_a_sink_and_a_later_table_stop_at_a_truncation_in_both_clusters(sites, postgres):
    first, second = sites
    topic = "stock.public.stock"

    def ids():
        return [int(number) for [number] in postgres.sql("SELECT id FROM stock_copy ORDER BY id")]

    def stopped_at(site):
        eventually(lambda: site.klamm("table", "list", check=False).count(" stopped "), 1)
        task = Connect(site.url("connect")).wait_for("copy", "FAILED", trace="klamm.stale.rows.accepted")
        return re.search(r"add (\S+) to", task["trace"])[1]

    postgres.sql("CREATE TABLE stock (id int PRIMARY KEY); CREATE TABLE stock_copy (LIKE stock INCLUDING ALL); INSERT INTO stock VALUES (1), (2)")
    first.klamm("topic", "create", topic, "--partitions", "2")
    connect = Connect(first.url("connect"))
    connect.ask("PUT", "/connectors/stock/config", change_capture(postgres, "stock", **{"table.include.list": "public.stock"}))
    sink = PLAIN | copier("debezium", jdbc(postgres)) | {"topics": topic, "table.name.format": "stock_copy"}
    connect.ask("PUT", "/connectors/copy/config", sink)
    eventually(ids, [1, 2])
    postgres.sql("TRUNCATE stock; INSERT INTO stock VALUES (3)")
    connect.wait_for("copy", "FAILED", trace="klamm.stale.rows.accepted")
    first.klamm("config", "set", "--topic", topic, "klamm.table=upsert")
    entry = stopped_at(first)

    as_in_manual("create", second, other=first)
    as_in_manual("sync", second)
    first.kill()
    as_in_manual("failover.*--execute", second)
    # The copied status says FAILED anyway, so a second sink shows that tasks stop here.
    connect = Connect(second.url("connect"))
    eventually(lambda: is_accepted(connect, "GET", "/connectors/copy"), True)
    connect.ask("PUT", "/connectors/later/config", sink)
    connect.wait_for("later", "FAILED", trace=f"add {entry} to")
    assert (stopped_at(second), ids()) == (entry, [1, 2])
    postgres.sql("TRUNCATE stock_copy")
    connect.ask("PUT", "/connectors/copy/config", sink | {"klamm.stale.rows.accepted": entry})
    eventually(ids, [3])


def test_a_failover_to_the_first_cut_leaves_no_gap(sites, postgres):
    first, second = sites
    postgres.sql("CREATE TABLE ticks (id serial PRIMARY KEY)")
    settings = {"table.include.list": "public.ticks", "status.update.interval.ms": 20}
    Connect(first.url("connect")).ask("PUT", "/connectors/early/config", change_capture(postgres, "early", **settings))
    with subprocess.Popen(["psql", "-Xq"], stdin=subprocess.PIPE, text=True, env=postgres.environment()) as load:
        try:
            print(r"INSERT INTO ticks DEFAULT VALUES \watch 0.02", file=load.stdin, flush=True)
            eventually(lambda: postgres.sql("SELECT active FROM pg_replication_slots WHERE slot_name = 'early'"), [["t"]])
            as_in_manual("create", second, other=first)
            # `sync` may wait for the second cut.
            eventually(lambda: second.status().get("cut_age_seconds") is not None, True)
            first.kill()
        finally:
            load.kill()
    as_in_manual("failover.*--execute", second)
    ids = [int(row[0]) for row in postgres.sql("SELECT id FROM ticks ORDER BY id")]
    assert [json.loads(message.key())["id"] for message in read(second.bootstrap, "early.public.ticks", len(ids))] == ids
