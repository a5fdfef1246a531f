"""Change data capture under load, and through failures of PostgreSQL: `tests/clients/run connect-long`."""

import contextlib
import json
import os
import random
import shutil
import signal
import subprocess

import broker as brokers
import pytest
from databases import Postgres
from originals import Original, debezium
from test_capture import capture, changes, pause
from test_connect import change_capture, connect, eventually, klamm, pair  # noqa: F401 (fixtures)
from test_originals import differences, told
from worker import PATIENCE, Connect, read


@pytest.fixture
def postgres():
    server = Postgres()
    yield server
    server.remove()


def test_an_incremental_snapshot_under_load_has_each_row_once_through_kills(klamm, connect, postgres, tmp_path):
    seed = int(os.environ.get("KLAMM_SEED") or random.randrange(1 << 30))
    print(f"KLAMM_SEED={seed}")
    postgres.sql("CREATE TABLE load (id int PRIMARY KEY, n int); INSERT INTO load SELECT generate_series(1, 3000), 0")
    capture(connect, postgres, "load", **{"snapshot.mode": "no_data", "incremental.snapshot.chunk.size": 20})
    connect.wait_for("load")
    # Each transaction changes a row in nearly half of all chunks. The filter makes a chunk take some time.
    (tmp_path / "load").write_text("\\set r random(0, 49)\nUPDATE load SET n = n + 1 WHERE id % 50 = :r;")
    slow = {"data-collection": "public.load", "filter": "pg_sleep(0.002) IS NOT NULL"}
    data = {"data-collections": ["public.load"], "additional-conditions": [slow]}
    connect.ask("POST", "/connectors/load/signal", {"type": "execute-snapshot", "data": data})
    offsets = lambda: json.dumps(connect.ask("GET", "/connectors/load/offsets"))
    eventually(lambda: "incremental" in offsets(), True)
    load = ["pgbench", "-n", "-c", "2", "-R", "30", "-t", "30", f"--random-seed={seed}", "-f", tmp_path / "load"]
    for server in (postgres, klamm):
        subprocess.run(load, check=True, env=postgres.environment(), capture_output=True)
        assert "incremental" in offsets()
        server.kill9()
        server.start()
    rows = {int(id): int(n) for id, n in postgres.sql("SELECT * FROM load")}
    last, copied = dict.fromkeys(rows, 0), []
    for message in read(klamm.bootstrap, "load.public.load", len(rows) + sum(rows.values())):
        value = json.loads(message.value())
        id, n = value["after"]["id"], value["after"]["n"]
        if value["op"] == "r":
            assert n >= last[id], "a copied row follows a newer change"
            copied.append(id)
        else:
            assert n == last[id] + 1
            last[id] = n
    assert (last, copied) == (rows, sorted(rows))
    connect.ask("DELETE", "/connectors/load")


def test_all_tables_of_pgbench_are_equal_row_by_row_after_kills_of_worker_broker_and_database(postgres):
    quiet = {"env": postgres.environment(), "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
    subprocess.run(["pgbench", "-i", "-q", "-I", "dtGp"], check=True, **quiet)
    postgres.sql("DELETE FROM pgbench_accounts WHERE aid > 2000; ALTER TABLE pgbench_history ADD id serial PRIMARY KEY")
    columns = {"accounts": ["aid", "abalance"], "tellers": ["tid", "tbalance"], "branches": ["bid", "bbalance"],
               "history": ["id", "aid", "tid", "delta"]}
    with contextlib.ExitStack() as stack:
        klamm = brokers.Klamm(brokers.quiet_port(), **{"klamm.connect.listeners": ""})
        stack.callback(klamm.remove)
        worker = klamm.beside("connect", "--bootstrap-server", klamm.bootstrap, "--listen", f"http://127.0.0.1:{brokers.quiet_port()}")
        connect = Connect(worker.url("connect"))
        settings = change_capture(postgres, "all", **{"table.include.list": "public.pgbench_.*"})
        connect.ask("PUT", "/connectors/all/config", settings)
        # An unfinished first copy would be repeated. The history is empty, so its first record comes after that copy.
        connect.wait_for("all")
        subprocess.run(["pgbench", "-n", "-t", "1"], check=True, **quiet)
        read(klamm.bootstrap, "all.public.pgbench_history", 1)
        count = lambda: int(postgres.sql("SELECT count(*) FROM pgbench_history")[0][0])
        for server in (worker, klamm, postgres):
            before, load = count(), subprocess.Popen(["pgbench", "-n", "-c", "2", "-R", "200", "-T", "600"], **quiet)
            stack.callback(load.kill)
            read(klamm.bootstrap, "all.public.pgbench_history", before + 100, more=0)
            server.kill9()
            server.start()
            load.kill()
            load.wait()
        eventually(lambda: postgres.sql("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'pgbench'"), [["0"]])
        [[accounts]] = postgres.sql("SELECT count(*) FROM pgbench_history WHERE aid <= 2000")
        records = {"accounts": 2000 + int(accounts), "tellers": 10 + count(), "branches": 1 + count(), "history": count()}
        for table, names in columns.items():
            messages = read(klamm.bootstrap, f"all.public.pgbench_{table}", records[table], more=1)
            assert len(messages) == records[table], table
            rows = [json.loads(message.value())["after"] for message in messages]
            last = {row[names[0]]: [str(row[name]) for name in names] for row in rows}
            assert sorted(last.values()) == sorted(postgres.sql(f"SELECT {', '.join(names)} FROM pgbench_{table}")), table


def test_an_incremental_snapshot_is_recorded_as_by_debezium(klamm, connect, postgres):
    folder = debezium()
    postgres.sql("""
        CREATE TABLE signals (id text PRIMARY KEY, type text, data text);
        CREATE TABLE same (id int PRIMARY KEY, name text);
        INSERT INTO same VALUES (1, 'a'), (2, NULL);
    """)
    theirs = brokers.Klamm(brokers.quiet_port())
    original = Original(theirs.bootstrap, folder)
    try:
        for worker, slot in ((connect, "ours"), (original.connect, "theirs")):
            more = {"slot.name": slot, "publication.name": slot, "plugin.name": "pgoutput", "snapshot.mode": "no_data",
                    "signal.data.collection": "public.signals", "value.converter.schemas.enable": True}
            worker.ask("PUT", "/connectors/same/config", change_capture(postgres, "same", **more))
        eventually(lambda: postgres.sql("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'"), [["2"]])
        postgres.sql("""INSERT INTO signals VALUES ('a', 'execute-snapshot', '{"data-collections": ["public.same"]}')""")
        found, expected = (read(broker.bootstrap, "same.public.same", 2) for broker in (klamm, theirs))
        assert not differences([*map(told, found)], [*map(told, expected)])
        nulls = lambda message: [name for name, value in json.loads(message.value())["payload"]["source"].items() if value is None]
        # A destination that orders by lsn needs one in these rows too.
        assert nulls(found[0]) == [name for name in nulls(expected[0]) if name != "lsn"]
        connect.ask("DELETE", "/connectors/same")
    finally:
        original.remove()
        theirs.remove()


def shut_down(postgres):
    postgres.process.send_signal(signal.SIGINT)
    postgres.process.wait(PATIENCE)


def promote(postgres, without_slots):
    """Starts the stopped server as a standby, and makes it the primary of a new timeline."""
    if without_slots:
        for slot in (postgres.dir / "data/pg_replslot").iterdir():
            shutil.rmtree(slot)
    (postgres.dir / "data/standby.signal").touch()
    postgres.start()
    postgres.sql("SELECT pg_promote()")


def dropped(postgres):
    postgres.sql("SELECT pg_drop_replication_slot('dropped')")


def deleted(postgres):
    postgres.sql("ALTER SYSTEM SET max_slot_wal_keep_size = 1; SELECT pg_reload_conf()")
    more = "SELECT txid_current(); SELECT pg_switch_wal(); CHECKPOINT; SELECT wal_status FROM pg_replication_slots"
    eventually(lambda: postgres.sql(more)[-1], ["lost"])


def unpublished(postgres):
    postgres.sql("DROP PUBLICATION unpublished")


def failover(postgres):
    shut_down(postgres)
    promote(postgres, without_slots=True)


@pytest.mark.parametrize("fault, words", [(dropped, "it was dropped"), (deleted, "max_slot_wal_keep_size"),
                                          (unpublished, "was dropped or replaced"), (failover, "there was a failover")])
def test_a_gap_is_told_and_mended_by_one_request(klamm, connect, postgres, fault, words):
    name = fault.__name__
    postgres.sql(f"CREATE TABLE {name} (id int PRIMARY KEY); INSERT INTO {name} VALUES (1)")
    capture(connect, postgres, name)
    changes(klamm, name, 1)
    pause(connect, postgres, name)
    fault(postgres)
    postgres.sql(f"INSERT INTO {name} VALUES (2)")
    connect.ask("PUT", f"/connectors/{name}/resume")
    connect.wait_for(name, "FAILED", trace=words)
    connect.ask("POST", f"/connectors/{name}/mend")
    changes(klamm, name, 3)
    postgres.sql(f"INSERT INTO {name} VALUES (3)")
    assert [(op, row["id"]) for op, row in changes(klamm, name, 4)] == [("r", 1), ("r", 1), ("r", 2), ("c", 3)]
    connect.ask("DELETE", f"/connectors/{name}")


def test_a_failover_that_keeps_the_slot_goes_unnoticed_unless_it_loses_transactions(klamm, connect, postgres):
    postgres.sql("CREATE TABLE kept (id int PRIMARY KEY); INSERT INTO kept VALUES (1)")
    capture(connect, postgres, "kept")
    changes(klamm, "kept", 1)
    shut_down(postgres)
    promote(postgres, without_slots=False)
    postgres.sql("INSERT INTO kept VALUES (2)")
    assert changes(klamm, "kept", 2)[1:] == [("c", {"id": 2})]
    shut_down(postgres)
    subprocess.run(["cp", "-a", "data", "behind"], check=True, cwd=postgres.dir)
    postgres.start()
    postgres.sql("INSERT INTO kept VALUES (3)")
    changes(klamm, "kept", 3)
    shut_down(postgres)
    shutil.rmtree(postgres.dir / "data")
    (postgres.dir / "behind").rename(postgres.dir / "data")
    promote(postgres, without_slots=False)
    connect.wait_for("kept", "FAILED", trace="has lost transactions that are in the topics")
