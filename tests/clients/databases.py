"""PostgreSQL, Redis and ClickHouse as Debian packages them, each a process of its own on a free port.

KLAMM_POSTGRES may name a folder with the programs of another PostgreSQL.
"""

import contextlib
import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from broker import quiet_port
from client import eventually

START_SECONDS = 60


def program(name):
    """The path of a server's program. A test whose server is not installed is skipped."""
    versions = [*sorted(Path("/usr/lib/postgresql").glob("*/bin")), *filter(None, [os.environ.get("KLAMM_POSTGRES")])]
    path = os.pathsep.join([*map(str, reversed(versions)), os.environ["PATH"], "/usr/sbin"])
    return shutil.which(name, path=path) or pytest.skip(f"{name} is not installed")


def state_and_parent(pid):
    """A process that is gone has the state of one that has ended."""
    try:
        state, parent = Path(f"/proc/{pid}/stat").read_text(errors="replace").rsplit(")", 1)[1].split()[:2]
    except OSError:
        return "Z", None
    return state, int(parent)


class Server:
    """A server in a temporary folder. It can be killed and started again on the same storage and port."""

    user = None  # whoever runs the tests, unless the server refuses that
    start_seconds = START_SECONDS

    def __init__(self, tls=None):
        """`tls` is a folder of `klamm tls new`: the server takes encrypted connections alone then."""
        self.port = quiet_port()
        self.dir = Path(tempfile.mkdtemp(prefix="klamm-database-"))
        self.process = None
        self.tls = tls
        if tls:
            shutil.copy(tls / "broker.pem", self.dir / "server.pem")
        if self.user and os.getuid() == 0:
            for path in (self.dir, *self.dir.iterdir()):
                shutil.chown(path, self.user)
        self.prepare()
        self.start()

    def prepare(self):
        pass

    def _as_user(self):
        if not self.user or os.getuid() != 0:
            return {}
        entry = pwd.getpwnam(self.user)
        return {"user": entry.pw_uid, "group": entry.pw_gid, "extra_groups": []}

    def start(self):
        with open(self.dir / "log", "ab") as log:
            self.process = subprocess.Popen(
                self.command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.dir,
                start_new_session=True, **self._as_user(),
            )
        deadline = time.monotonic() + self.start_seconds
        while not self.answers():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"{self.command()[0]} did not start:\n{(self.dir / 'log').read_text()[-2000:]}")
            time.sleep(0.05)

    def kill9(self):
        """Kills the server with all its processes."""
        # PostgreSQL's children have sessions of their own, and it does not start while one has its shared memory.
        server = self.process.pid
        os.kill(server, signal.SIGSTOP)
        eventually(lambda: state_and_parent(server)[0] in "TZ", "the server starts no further process")
        children = [int(pid) for pid in os.listdir("/proc") if pid.isdigit() and state_and_parent(pid)[1] == server]
        for child in children:
            with contextlib.suppress(ProcessLookupError):
                os.kill(child, signal.SIGKILL)
        os.killpg(server, signal.SIGKILL)
        self.process.wait()
        eventually(lambda: all(state_and_parent(child)[0] == "Z" for child in children), "the server's children have ended")

    def remove(self):
        if self.process and self.process.poll() is None:
            self.kill9()
        shutil.rmtree(self.dir, ignore_errors=True)


class Postgres(Server):
    user = "postgres"
    database, role, password = "monapp", "admin", "mon-mot-de-passe-securise"

    def prepare(self):
        secret = self.dir / "secret"
        secret.write_text(self.password)
        secret.chmod(0o644)
        command = [program("initdb"), "-D", self.dir / "data", "-U", self.role, "--auth=scram-sha-256",
                   f"--pwfile={secret}", "--encoding=UTF8", "--locale=C", "--no-sync"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, cwd=self.dir, **self._as_user())
        if self.tls:
            (self.dir / "data" / "pg_hba.conf").write_text("hostssl all all 127.0.0.1/32 scram-sha-256\n")

    def command(self):
        settings = {
            "port": self.port, "listen_addresses": "127.0.0.1", "unix_socket_directories": "", "fsync": "off",
            "wal_level": "logical", "shared_buffers": "32MB", "max_wal_senders": 16, "max_replication_slots": 24,
            # A killed server would leave its files in /dev/shm.
            "dynamic_shared_memory_type": "mmap",
        }
        if self.tls:
            settings |= {"ssl": "on", "ssl_cert_file": self.dir / "server.pem", "ssl_key_file": self.dir / "server.pem"}
        postgres = Path(program("initdb")).parent / "postgres"
        return [postgres, "-D", self.dir / "data", *(f"--{name}={value}" for name, value in settings.items())]

    def start(self):
        (self.dir / "data" / "postmaster.pid").unlink(missing_ok=True)
        super().start()
        if not self.sql(f"SELECT 1 FROM pg_database WHERE datname = '{self.database}'", "postgres"):
            self.sql(f"CREATE DATABASE {self.database}", "postgres")

    def kill9(self):
        super().kill9()
        # The seventh line has the key and the id of the server's System V segment, which would outlive it.
        with contextlib.suppress(FileNotFoundError):
            for line in (self.dir / "data" / "postmaster.pid").read_text().splitlines()[6:7]:
                subprocess.run(["ipcrm", "--shmem-id", line.split()[1]], stderr=subprocess.DEVNULL)

    def version(self):
        return int(self.sql("SHOW server_version_num")[0][0]) // 10_000

    def answers(self):
        return self._psql("SELECT 1", "postgres").returncode == 0

    def environment(self):
        return {**os.environ, "PGPASSWORD": self.password, "PGHOST": "127.0.0.1", "PGPORT": str(self.port),
                "PGUSER": self.role, "PGDATABASE": self.database}

    def _psql(self, sql, database):
        # The psql on Debian's PATH is a Perl script, which costs four times as much as the query.
        command = [program("psql"), "-X", "-q", "-A", "-t", "-F", "\t", "-v", "ON_ERROR_STOP=1", "-d", database]
        return subprocess.run(command, input=sql, capture_output=True, text=True, env=self.environment())

    def sql(self, sql, database=None):
        """Runs statements, and gives the rows of the last one as lists of text."""
        done = self._psql(sql, database or self.database)
        assert done.returncode == 0, done.stderr
        return [line.split("\t") for line in done.stdout.splitlines()]


class Standby(Postgres):
    def __init__(self, primary):
        self.primary = primary
        super().__init__()

    def prepare(self):
        command = [program("pg_basebackup"), "-D", self.dir / "data", "--write-recovery-conf", "--checkpoint=fast", "--no-sync"]
        subprocess.run(command, check=True, cwd=self.dir, env=self.primary.environment(), **self._as_user())

    def command(self):
        return [*super().command(), "--hot_standby_feedback=on"]


class Redis(Server):
    def command(self):
        port = ["--port", str(self.port)]
        if self.tls:
            certificate = self.dir / "server.pem"
            port = ["--port", "0", "--tls-port", str(self.port), "--tls-cert-file", certificate, "--tls-key-file", certificate,
                    "--tls-ca-cert-file", self.tls / "ca.pem", "--tls-auth-clients", "no"]
        return [program("redis-server"), *port, "--bind", "127.0.0.1", "--save", "", "--dir", self.dir]

    def answers(self):
        return self.ask("PING") == "PONG"

    def ask(self, *words):
        tls = ["--tls", "--cacert", self.tls / "ca.pem"] if self.tls else []
        done = subprocess.run(["redis-cli", "-p", str(self.port), *tls, *words], capture_output=True, text=True)
        return done.stdout.strip()


class ClickHouse(Server):
    def prepare(self):
        (self.dir / "config.xml").write_text(f"""<yandex>
            <logger><console>1</console><level>warning</level></logger>
            <http_port>{self.port}</http_port><listen_host>127.0.0.1</listen_host>
            <path>{self.dir}/data/</path><tmp_path>{self.dir}/tmp/</tmp_path>
            <users_config>{self.dir}/users.xml</users_config>
            <mark_cache_size>67108864</mark_cache_size><default_profile>default</default_profile>
            <default_database>default</default_database></yandex>""")
        (self.dir / "users.xml").write_text("""<yandex>
            <profiles><default><max_memory_usage>1000000000</max_memory_usage></default></profiles>
            <quotas><default></default></quotas>
            <users><default><password></password><networks><ip>::/0</ip></networks>
            <profile>default</profile><quota>default</quota></default></users></yandex>""")

    def command(self):
        return [program("clickhouse-server"), f"--config-file={self.dir}/config.xml"]

    def answers(self):
        try:
            return self.ask("SELECT 1") == "1"
        except (urllib.error.URLError, ConnectionError):
            return False

    def ask(self, query, options=""):
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/{options}", query.encode(), timeout=60) as answer:
            return answer.read().decode(errors="surrogateescape").strip()
