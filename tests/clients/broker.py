"""Brokers to test against: Klamm's binary, a real Apache Kafka, or one that somebody else runs.

All three have `bootstrap`, and `log` (a file), `log_dir` and `pid`, None where they cannot be known. Those we start
live in a temporary folder, and can be stopped, killed and started again on the same storage and the same port.
"""

import os
import random
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
START_SECONDS = 60

# What one node on a busy machine needs, for Klamm and for Kafka alike.
SETTINGS = {
    "offsets.topic.replication.factor": 1,
    "transaction.state.log.replication.factor": 1,
    "transaction.state.log.min.isr": 1,
    "group.initial.rebalance.delay.ms": 0,
    "offsets.topic.num.partitions": 4,
    "group.consumer.session.timeout.ms": 6000,
    "group.consumer.min.session.timeout.ms": 6000,
    "group.consumer.heartbeat.interval.ms": 1000,
    "group.consumer.min.heartbeat.interval.ms": 1000,
}


def klamm_binary():
    return Path(os.environ.get("KLAMM_BIN") or ROOT / "target/release/klamm")


def kafka_launcher():
    """The script that starts a real Kafka and runs its tools, or None."""
    path = os.environ.get("KLAMM_KAFKA")
    return Path(path).resolve() if path and Path(path).exists() else None


# A port stays free until its broker starts, and is free again while that broker is down.
_given_ports = set()


def quiet_port():
    """A free port below the range the kernel gives to outgoing connections.

    A client that tries again and again to reach a broker which is down must not be given the broker's own port
    as its local one: it would connect to itself, and the broker could not come back.
    """
    for _ in range(1000):
        port = random.randrange(12_000, 32_000)
        if port in _given_ports:
            continue
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
                _given_ports.add(port)
                return port
            except OSError:
                continue
    raise AssertionError("no free port between 12000 and 32000")


class External:
    """A broker that runs already (KLAMM_BOOTSTRAP): nothing about it can be changed."""

    def __init__(self, bootstrap):
        self.bootstrap = bootstrap
        self.log = self.log_dir = self.pid = None

    def stop(self):
        pass

    remove = stop


class Klamm:
    """The binary under test, with a `server.properties` of its own."""

    def __init__(self, port=0, enter=(), **settings):
        """`enter` is the beginning of a command line that starts the rest of it somewhere else."""
        self.enter = [*enter]
        self.binary = klamm_binary()
        if not self.binary.exists():
            raise FileNotFoundError(f"{self.binary} is not there: cargo build --release -p klamm, or set KLAMM_BIN")
        self.dir = Path(tempfile.mkdtemp(prefix="klamm-suite-"))
        self.log_dir = self.dir / "data"
        self.log = self.dir / "broker.log"
        self.port = port
        self.settings = {**SETTINGS, **settings}
        self.process = None
        self.start()

    @property
    def pid(self):
        return self.process.pid

    def start(self):
        config = self.dir / "server.properties"
        address = f"PLAINTEXT://127.0.0.1:{self.port}"
        listener = {"listeners": address, "log.dirs": self.log_dir}
        if self.port:
            listener["advertised.listeners"] = address
        config.write_text("".join(f"{key}={value}\n" for key, value in {**listener, **self.settings}.items()))
        written = self.log.stat().st_size if self.log.exists() else 0
        with open(self.log, "ab") as log:
            self.process = subprocess.Popen(
                [*self.enter, self.binary, config], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        self.log_start = written
        self.bootstrap = self._bound_address(written)

    def said_since_start(self):
        """The log of this process alone: an earlier one has listened on other ports."""
        return self.log.read_bytes()[self.log_start :].decode(errors="replace")

    def _bound_address(self, written):
        """Waits for the line that tells where the broker listens."""
        deadline = time.monotonic() + START_SECONDS
        listener = "CONTROLLER" if self.settings.get("process.roles") == "controller" else "PLAINTEXT"
        while time.monotonic() < deadline:
            has_ended = self.process.poll() is not None
            with open(self.log, "rb") as log:
                log.seek(written)
                text = log.read().decode(errors="replace")
            found = re.search(rf"listening on {listener}://([\d.]+:\d+)\D", text)
            if found:
                return found[1]
            if has_ended:
                raise RuntimeError(f"the broker ended with {self.process.returncode}:\n{text[-4000:]}")
            time.sleep(0.02)
        self.kill9()
        raise RuntimeError(f"the broker did not say within {START_SECONDS} s that it listens:\n{text[-4000:]}")

    def stop(self):
        """A clean shutdown, as by a service manager."""
        self._end(signal.SIGTERM)

    def kill9(self):
        self._end(signal.SIGKILL)

    def _end(self, how):
        if self.process.poll() is None:
            self.process.send_signal(how)
        try:
            self.process.wait(60)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
            raise RuntimeError(f"the broker did not end within 60 s of {how.name}")

    def remove(self):
        try:
            self.stop()
        finally:
            shutil.rmtree(self.dir, ignore_errors=True)


class Kafka:
    """A real Apache Kafka through the launcher that KLAMM_KAFKA names: to prove the suites themselves."""

    def __init__(self, port=0, version=None, nodes=1, disks=1, **settings):
        """Each of the nodes has so many log directories."""
        self.launcher = kafka_launcher()
        self.version = version or os.environ.get("KLAMM_KAFKA_VERSION")
        self.dir = Path(tempfile.mkdtemp(prefix="kafka-suite-"))
        self.log = None
        self.log_dirs = [self.dir / "1/data", *(self.dir / f"1/data-{number}" for number in range(2, disks + 1))]
        self.log_dir = self.log_dirs[0]
        own = {"log.dirs": ",".join(map(str, self.log_dirs))} if disks > 1 else {}
        self.settings = {**SETTINGS, **own, **settings}
        port_args = ["--port", str(port)] if port else []
        self._start([*port_args, "--nodes", str(nodes), *(f"{key}={value}" for key, value in self.settings.items())])

    def _start(self, args):
        command = [self.launcher, "start", "--dir", self.dir, "--with", str(os.getpid()), *args]
        command += ["--version", self.version] if self.version else []
        said = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
        told = dict(line.split("=", 1) for line in said.split() if "=" in line)
        self.pids = [int(pid) for pid in told["pid"].split(",")]
        self.bootstrap, self.pid = told["bootstrap"], self.pids[0]

    def start(self):
        self._start(["--keep"])

    def stop(self):
        subprocess.run([self.launcher, "stop", self.dir], check=True, stdout=subprocess.DEVNULL)

    def kill9(self):
        subprocess.run([self.launcher, "kill9", self.dir], check=True, stdout=subprocess.DEVNULL)

    def remove(self):
        self.stop()
        shutil.rmtree(self.dir, ignore_errors=True)


def with_listeners(kind, protocols, **settings):
    """A broker of the class `kind` with further listeners, given as {name: protocol}; `addresses` has them by name."""
    ports = [quiet_port() for _ in protocols]
    port, protocols = quiet_port(), {"PLAINTEXT": "PLAINTEXT", **protocols}
    addresses = {name: f"127.0.0.1:{number}" for name, number in zip(protocols, [port, *ports])}
    listeners = ",".join(f"{name}://{address}" for name, address in addresses.items())
    own = {
        "listeners": listeners + (",CONTROLLER://127.0.0.1:{controller_port}" if kind is Kafka else ""),
        "advertised.listeners": listeners,
        "listener.security.protocol.map": ",".join(map(":".join, {**protocols, "CONTROLLER": "PLAINTEXT"}.items())),
    }
    broker = kind(port, **own, **settings)
    broker.addresses = addresses
    return broker


def under_test():
    """Klamm, unless KLAMM_AGAINST=kafka asks to prove the suites on Kafka."""
    return Kafka if os.environ.get("KLAMM_AGAINST") == "kafka" else Klamm


def start(restartable=False, **settings):
    """Starts the broker under test."""
    return under_test()(quiet_port() if restartable else 0, **settings)
