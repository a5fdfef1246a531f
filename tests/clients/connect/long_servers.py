"""PostgreSQL as it is run: behind PgBouncer, as a standby, and in versions that KLAMM_POSTGRES names."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import json
import os
import signal
import subprocess
import time
from pathlib import Path

import pytest
from databases import Postgres, Server, Standby, program
from test_capture import capture, changes
from test_connect import connect, eventually, klamm, pair, seed  # noqa: F401 (fixtures)
from test_debezium import running
from test_sinks import jdbc
from worker import PATIENCE, read


@pytest.fixture
def postgres():
    with running(Postgres()) as server:
        yield server


class Pooler(Server):
    """All clients share one session, a transaction at a time."""

    user = "postgres"

    def __init__(self, postgres):
        self.postgres, self.program = postgres, program("pgbouncer")
        super().__init__()

    def prepare(self):
        (self.dir / "users").write_text(f'"{self.postgres.role}" "{self.postgres.password}"\n')
        (self.dir / "pgbouncer.ini").write_text("\n".join([
            "[databases]", f"* = host=127.0.0.1 port={self.postgres.port}", "[pgbouncer]", "listen_addr = 127.0.0.1",
            f"listen_port = {self.port}", "unix_socket_dir =", "auth_type = scram-sha-256", "auth_file = users",
            "pool_mode = transaction", "default_pool_size = 1", "",
        ]))

    def command(self):
        return [self.program, "pgbouncer.ini"]

    def answers(self):
        return "process up" in (self.dir / "log").read_text()


def test_a_source_and_a_sink_share_one_session_of_pgbouncer(connect, postgres):
    postgres.sql("""
        ALTER DATABASE monapp SET bytea_output = escape; ALTER DATABASE monapp SET extra_float_digits = 0;
        CREATE TABLE pooled (id int PRIMARY KEY, raw bytea, third float8);
        INSERT INTO pooled SELECT n, '\\xff00', n / 3.0 FROM generate_series(1, 500) n;
    """)
    with running(Pooler(postgres)) as pooler:
        url = {"connection.url": f"jdbc:postgresql://127.0.0.1:{pooler.port}/monapp"}
        connect.ask("PUT", "/connectors/from/config", seed(postgres) | url | {"table.whitelist": "pooled", "batch.max.rows": 50})
        connect.ask("PUT", "/connectors/to/config", jdbc(postgres) | url | {"topics": "postgres-pooled", "auto.create": True})
        eventually(lambda: postgres.sql("SELECT count(*) FROM pg_tables WHERE tablename = 'postgres-pooled'"), [["1"]])
        eventually(lambda: postgres.sql('SELECT count(*) FROM pooled NATURAL JOIN "postgres-pooled"'), [["500"]])
        for name in ("from", "to"):
            connect.ask("DELETE", f"/connectors/{name}")


@pytest.mark.parametrize("name", ["resting", "busy"])
def test_a_standby_gives_each_row_and_only_once_if_its_replay_rests(klamm, connect, postgres, tmp_path, name):
    if postgres.version() < 16:
        pytest.skip("a standby has logical slots from PostgreSQL 16 on")
    postgres.sql(f"CREATE TABLE {name} (id serial PRIMARY KEY)")
    with running(Standby(postgres)) as standby:
        capture(connect, standby, name)
        connect.wait_for(name, "FAILED", trace="On the primary: CREATE PUBLICATION")
        connect.ask("DELETE", f"/connectors/{name}")
        postgres.sql(f"CREATE PUBLICATION {name} FOR TABLE {name}")
        # A new slot would wait for the open transaction.
        with subprocess.Popen(["psql", "-Xqc", f"SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')"], env=standby.environment()) as slot:
            eventually(lambda: postgres.sql("SELECT pg_log_standby_snapshot()") and slot.poll(), 0)
        (tmp_path / "load").write_text(f"INSERT INTO {name} DEFAULT VALUES")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "env": postgres.environment()}
        with subprocess.Popen(["psql", "-XqAt"], **pipes) as slow:
            print(f"BEGIN; INSERT INTO {name} DEFAULT VALUES RETURNING id;", file=slow.stdin, flush=True)
            assert slow.stdout.readline() == "1\n"
            with subprocess.Popen(["pgbench", "-n", "-c", "2", "-R", "200", "-t", "400", "-f", tmp_path / "load"], **pipes):
                eventually(lambda: standby.sql(f"SELECT count(*) >= {800 if name == 'resting' else 1} FROM {name}"), [["t"]])
                capture(connect, standby, name)
                changes(klamm, name, 1)
            slow.communicate("COMMIT;")
        found = changes(klamm, name, 801)
        while found[-1] != ("c", {"id": 1}):
            found = changes(klamm, name, len(found) + 1)
        assert {row["id"] for _, row in found} == set(range(1, 802))
        assert len(found) == 801 or name == "busy"
        connect.ask("POST", f"/connectors/{name}/signal", {"type": "execute-snapshot", "data": {"data-collections": [f"public.{name}"]}})
        assert changes(klamm, name, len(found) + 801)[len(found):] == [("r", {"id": n}) for n in range(1, 802)]
        connect.ask("DELETE", f"/connectors/{name}")


def test_capture_goes_on_after_its_server_was_a_standby_for_a_moment(klamm, connect, postgres):
    postgres.sql("CREATE TABLE moment (id int PRIMARY KEY); INSERT INTO moment VALUES (1)")
    capture(connect, postgres, "moment")
    changes(klamm, "moment", 1)
    postgres.sql("INSERT INTO moment VALUES (2)")
    changes(klamm, "moment", 2)
    postgres.kill9()
    (postgres.dir / "data" / "standby.signal").touch()
    postgres.start()
    if postgres.version() < 16:
        connect.wait_for("moment", "FAILED", trace="recovery")
    postgres.sql("SELECT pg_promote(); INSERT INTO moment VALUES (3)")
    assert [row["id"] for _, row in changes(klamm, "moment", 3)] == [1, 2, 3]
    connect.ask("DELETE", "/connectors/moment")


def test_a_slot_that_was_idle_for_too_long_is_named(klamm, connect, postgres):
    if postgres.version() < 18:
        pytest.skip("idle slots end from PostgreSQL 18 on")
    postgres.sql("CREATE TABLE idle (id int PRIMARY KEY); INSERT INTO idle VALUES (1)")
    capture(connect, postgres, "idle")
    changes(klamm, "idle", 1)
    connect.ask("PUT", "/connectors/idle/pause")
    postgres.sql("ALTER SYSTEM SET idle_replication_slot_timeout = '1s'; SELECT pg_reload_conf()")
    eventually(lambda: postgres.sql("CHECKPOINT; SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'idle'"), [["lost"]])
    postgres.sql("ALTER SYSTEM RESET idle_replication_slot_timeout; SELECT pg_reload_conf()")
    connect.ask("PUT", "/connectors/idle/resume")
    connect.wait_for("idle", "FAILED", trace="not in use for longer than idle_replication_slot_timeout")
    connect.ask("DELETE", "/connectors/idle")


def test_published_generated_columns_are_in_changes_chunks_and_keys(klamm, connect, postgres):
    if postgres.version() < 18:
        pytest.skip("generated columns can be published from PostgreSQL 18 on")
    postgres.sql("""
        CREATE TABLE made (id int, twice int GENERATED ALWAYS AS (id * 2) STORED PRIMARY KEY, more int GENERATED ALWAYS AS (id + 5) VIRTUAL);
        CREATE PUBLICATION made FOR TABLE made WITH (publish_generated_columns = stored); INSERT INTO made VALUES (1);
    """)
    capture(connect, postgres, "made")
    changes(klamm, "made", 1)
    postgres.sql("UPDATE made SET id = id")
    changes(klamm, "made", 2)
    connect.ask("POST", "/connectors/made/signal", {"type": "execute-snapshot", "data": {"data-collections": ["public.made"]}})
    row = {"id": 1, "twice": 2}
    assert changes(klamm, "made", 3) == [("r", row), ("u", row), ("r", row)]
    assert [json.loads(message.key()) for message in read(klamm.bootstrap, "made.public.made", 3)] == [{"twice": 2}] * 3
    connect.ask("DELETE", "/connectors/made")


def test_generated_columns_never_make_the_applications_updates_fail(klamm, connect, postgres):
    if postgres.version() < 18:
        pytest.skip("PostgreSQL checks replica identities for generated columns from version 18 on")
    postgres.sql("""
        CREATE TABLE stored (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (id * 2) STORED);
        CREATE TABLE virtual (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (id * 2) VIRTUAL);
        ALTER TABLE stored REPLICA IDENTITY FULL; ALTER TABLE virtual REPLICA IDENTITY FULL;
        INSERT INTO stored VALUES (1); INSERT INTO virtual VALUES (1);
    """)
    capture(connect, postgres, "stored", **{"table.include.list": "", "publication.autocreate.mode": "all_tables"})
    connect.wait_for("stored", trace="public.virtual has the virtual column twice")
    changes(klamm, "stored", 1)
    postgres.sql("UPDATE virtual SET id = id; UPDATE stored SET id = id")
    assert changes(klamm, "stored", 2)[1] == ("u", {"id": 1, "twice": 2})
    connect.ask("DELETE", "/connectors/stored")


def test_a_constraint_that_is_not_valid_hides_no_null(klamm, connect, postgres):
    if postgres.version() < 18:
        pytest.skip("NOT NULL can be NOT VALID from PostgreSQL 18 on")
    postgres.sql("CREATE TABLE lax (id int PRIMARY KEY, n int); INSERT INTO lax VALUES (1); ALTER TABLE lax ADD NOT NULL n NOT VALID")
    capture(connect, postgres, "lax")
    assert changes(klamm, "lax", 1) == [("r", {"id": 1, "n": None})]
    connect.ask("DELETE", "/connectors/lax")


def test_capture_goes_on_after_pg_upgrade(klamm, connect, postgres):
    if postgres.version() < 17:
        pytest.skip("pg_upgrade keeps the slots of PostgreSQL 17 and newer")
    postgres.sql("CREATE TABLE upgraded (id int PRIMARY KEY); INSERT INTO upgraded VALUES (1)")
    capture(connect, postgres, "upgraded")
    changes(klamm, "upgraded", 1)
    [[end]] = postgres.sql("SELECT pg_current_wal_lsn()")
    eventually(lambda: postgres.sql(f"SELECT active AND confirmed_flush_lsn >= '{end}' FROM pg_replication_slots"), [["t"]])
    postgres.process.send_signal(signal.SIGINT)
    postgres.process.wait(PATIENCE)
    connect.ask("PUT", "/connectors/upgraded/pause")
    (postgres.dir / "data").rename(postgres.dir / "old")
    postgres.prepare()
    programs = Path(program("pg_upgrade")).parent
    logical = "-c wal_level=logical"
    subprocess.run([programs / "pg_upgrade", "-b", programs, "-d", "old", "-D", "data", "-U", postgres.role, "-o", logical, "-O", logical, "--no-sync"],
                   check=True, cwd=postgres.dir, env=postgres.environment(), user="postgres" if os.getuid() == 0 else None)
    postgres.start()
    postgres.sql("DELETE FROM upgraded")
    connect.ask("PUT", "/connectors/upgraded/resume")
    assert [message.value() and json.loads(message.value())["op"] for message in read(klamm.bootstrap, "upgraded.public.upgraded", 3)] == ["r", "d", None]
    connect.ask("DELETE", "/connectors/upgraded")


def test_a_slot_that_cannot_be_read_is_named_with_the_cause(connect, postgres):
    postgres.sql("""CREATE TABLE prepared (id int PRIMARY KEY); CREATE TABLE older (id int PRIMARY KEY);
        SELECT pg_create_logical_replication_slot('older', 'pgoutput'); INSERT INTO older VALUES (1)""")
    if postgres.version() >= 14:
        postgres.sql("SELECT pg_create_logical_replication_slot('prepared', 'pgoutput', false, true)")
        capture(connect, postgres, "prepared")
        connect.wait_for("prepared", "FAILED", trace="was created with two_phase")
        connect.ask("DELETE", "/connectors/prepared")
    # Later versions skip such changes.
    if postgres.version() < 18:
        capture(connect, postgres, "older")
        connect.wait_for("older", "FAILED", trace="has changes from before the publication older was created")
        connect.ask("DELETE", "/connectors/older")


def test_a_frozen_walsender_and_a_frozen_server_are_noticed_within_a_minute(klamm, connect, postgres):
    with running(Postgres()) as polled:
        for server in (postgres, polled):
            server.sql("CREATE TABLE frozen (id serial PRIMARY KEY); INSERT INTO frozen DEFAULT VALUES")
        capture(connect, postgres, "frozen")
        connect.ask("PUT", "/connectors/polled/config", seed(polled) | {"table.whitelist": "frozen"})
        read(klamm.bootstrap, "postgres-frozen", 1)
        eventually(lambda: postgres.sql("SELECT state FROM pg_stat_replication"), [["streaming"]])
        processes = postgres.sql("SELECT pid FROM pg_stat_replication") + polled.sql("SELECT pid FROM pg_stat_activity WHERE application_name = 'klamm'")
        processes = [polled.process.pid, *(int(pid) for [pid] in processes)]
        for pid in processes:
            os.kill(pid, signal.SIGSTOP)
        began = time.monotonic()
        connect.wait_for("frozen", "FAILED", trace="replication slot frozen")
        connect.wait_for("polled", "FAILED", trace="PostgreSQL at")
        assert time.monotonic() - began < 60
        for pid in processes:
            os.kill(pid, signal.SIGCONT)
        postgres.sql("INSERT INTO frozen DEFAULT VALUES")
        assert changes(klamm, "frozen", 2)[1] == ("c", {"id": 2})
        for name in ("frozen", "polled"):
            connect.ask("DELETE", f"/connectors/{name}")
