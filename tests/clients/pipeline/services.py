"""The servers around Klamm, replicated as managed services are. Klamm reaches them through relays, and the audit directly."""

import os
import shutil
import signal
import subprocess

import psycopg
import pytest
import redis
from databases import Postgres, Redis, Standby, program
from environment import cached
from relay import Relay

from client import eventually

FAILOVER_SECONDS = 120


def path_with_seaweedfs():
    if shutil.which("weed"):
        return os.environ["PATH"]
    package = "seaweedfs=4.18"

    def install(home):
        subprocess.run([program("micromamba"), "create", "-y", "-q", "-p", home / "conda", "-c", "conda-forge", package], check=True)

    return f"{os.environ['PATH']}:{cached('seaweedfs', package.encode(), install)}/conda/bin"


class SlotSyncingStandby(Standby):
    def prepare(self):
        options = ["--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--create-slot", "--slot=replica"]
        command = [program("pg_basebackup"), "-D", self.dir / "data", "-d", f"dbname={self.database}", *options]
        subprocess.run(command, check=True, cwd=self.dir, env=self.primary.environment(), **self._as_user())

    def command(self):
        return [*super().command(), "--cluster_name=replica", "--sync_replication_slots=on"]


class PostgresService:
    """It has the bank's database and the sinks' `warehouse`, so a failover hits capture and sinks at once."""

    def __init__(self, own, is_replicated):
        self.own = own
        self.primary = own(Postgres())
        self.primary.sql("CREATE DATABASE warehouse")
        self.source_relay = own(Relay(lambda: self.primary.port))
        self.sink_relay = own(Relay(lambda: self.primary.port))
        self.standby = None
        if is_replicated:
            if self.primary.version() < 17:
                pytest.skip("slots fail over from PostgreSQL 17 on: set KLAMM_POSTGRES")
            self._add_standby()

    def connect(self, database=Postgres.database):
        login = {"user": Postgres.role, "password": Postgres.password}
        return psycopg.connect(host="127.0.0.1", port=self.primary.port, dbname=database, autocommit=True, **login)

    def query(self, sql, database=Postgres.database):
        with self.connect(database) as connection:
            return connection.execute(sql).fetchall()

    def end_primary(self, is_planned, needless_slots):
        """Clients then reach the standby, which is read-only until `promote`. It may lack the slots that `needless_slots()` names."""
        with self.connect() as connection:

            def has_slot():
                # A copied slot is temporary until the original has passed such a snapshot.
                connection.execute("SELECT pg_log_standby_snapshot(), pg_sleep(1)")
                # This wakes the process that copies slots, which sleeps for up to 30 seconds.
                self.standby.sql("SELECT pg_reload_conf()")
                copied = {name for [name] in self.standby.sql("SELECT slot_name FROM pg_replication_slots WHERE synced AND NOT temporary")}
                slots = {name for [name] in self.query("SELECT slot_name FROM pg_replication_slots WHERE failover")}
                return slots - copied <= needless_slots()

            eventually(has_slot, "PostgreSQL's standby has the captures' slots", FAILOVER_SECONDS)
        if is_planned:
            self.primary.process.send_signal(signal.SIGINT)
            has_ended = lambda: self.primary.process.poll() is not None
            eventually(has_ended, "PostgreSQL shuts down, for which the capture has to confirm its position", FAILOVER_SECONDS)
        else:
            self.primary.kill9()
        self.primary = self.standby

    def promote(self):
        assert self.query("SELECT pg_promote()") == [(True,)]
        self._add_standby()

    def _add_standby(self):
        self.standby = self.own(SlotSyncingStandby(self.primary))
        # Neither a sink's commit nor the capture may be ahead of the standby.
        self.primary.sql("""
            ALTER SYSTEM SET synchronous_standby_names = replica;
            ALTER SYSTEM SET synchronized_standby_slots = replica;
            SELECT pg_reload_conf();
        """)
        is_synchronous = lambda: self.query("SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'")
        eventually(is_synchronous, "PostgreSQL has a synchronous standby", FAILOVER_SECONDS)


class RedisNode(Redis):
    """Sentinel knows it by the address of its relay."""

    def __init__(self, own, master=None):
        self.master = master
        self.relay = own(Relay(lambda: self.port))
        super().__init__()
        self.client = redis.Redis("127.0.0.1", self.port, decode_responses=True)

    def command(self):
        follows = ["--replicaof", "127.0.0.1", str(self.master.relay.port)] if self.master else []
        return [*super().command(), "--replica-announce-port", str(self.relay.port), "--repl-diskless-sync-delay", "0", *follows]


class Sentinel(Redis):
    def __init__(self, master, down_after_ms):
        self.master = master
        self.down_after_ms = down_after_ms
        super().__init__()
        self.client = redis.Redis("127.0.0.1", self.port, decode_responses=True, protocol=2)

    def prepare(self):
        (self.dir / "sentinel.conf").write_text(f"""
            bind 127.0.0.1
            port {self.port}
            sentinel monitor cache 127.0.0.1 {self.master.relay.port} 1
            sentinel down-after-milliseconds cache {self.down_after_ms}
            sentinel failover-timeout cache 15000
        """)

    def command(self):
        return [program("redis-server"), self.dir / "sentinel.conf", "--sentinel"]


class RedisService:
    def __init__(self, own, may_crash):
        self.master = own(RedisNode(own))
        self.replica = own(RedisNode(own, self.master))
        self._wait_for_replica()
        # A busy machine should not look like a crash.
        self.sentinel = own(Sentinel(self.master, down_after_ms=8000 if may_crash else 120_000))
        self.uri = f"redis-sentinel://127.0.0.1:{self.sentinel.port}#cache"

    def fail_over(self, is_planned):
        sentinel = self.sentinel.client
        has_candidate = lambda: any(each["master-link-status"] == "ok" for each in sentinel.sentinel_slaves("cache"))
        eventually(has_candidate, "Sentinel knows the replica", FAILOVER_SECONDS)
        if is_planned:
            eventually(lambda: self.sentinel.ask("SENTINEL", "FAILOVER", "cache") == "OK", "Sentinel begins a failover")
        else:
            self.master.kill9()
        has_switched = lambda: sentinel.sentinel_master("cache")["port"] == self.replica.relay.port
        eventually(has_switched, "Sentinel names the new master", FAILOVER_SECONDS)
        self.master, self.replica = self.replica, self.master
        if not is_planned:
            self.replica.master = self.master
            self.replica.start()
        self._wait_for_replica()

    def _wait_for_replica(self):
        follows = lambda: self.replica.client.info("replication").get("master_link_status") == "up"
        eventually(follows, "Redis's replica follows its master", FAILOVER_SECONDS)
