"""The one place where the Python tests start brokers. It needs only Python's library.

    Klamm(**settings)           one broker, in a temporary folder
    Cluster(size, **settings)   several that are one cluster; cluster/nodes.py adds an admin client
    broker.beside(*words)       another process of the binary, such as `klamm connect`
    Kafka, KafkaNode, External  Apache Kafka, or a broker that somebody else runs

A broker has `bootstrap`, and `log` (a file), `log_dir` and `pid`, None where they cannot be known. Those we start can be stopped,
killed and started again on the same storage and the same port. `remove`, or the end of a `with` block, deletes their files.
KLAMM_KEEP=FOLDER keeps these files instead, with a subfolder for each test. A relative path begins at the project's root.
"""

import os
import random
import re
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from binary import refuse_another_release  # noqa: F401 (for the scripts)
from client import WAIT_SECONDS, eventually

ROOT = Path(__file__).resolve().parents[2]
START_SECONDS = 60
STOP_SECONDS = 60
KEEP = os.environ.get("KLAMM_KEEP")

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
# The default ports of these parts are fixed, so only one node on a machine would get them.
NO_PARTS = {f"klamm.{part}.listeners": "" for part in ("admin", "registry", "sql", "connect", "proxy")}
THREE_REPLICAS = {"offsets.topic.replication.factor": 3, "transaction.state.log.replication.factor": 3, "transaction.state.log.min.isr": 2}
CLUSTER_SETTINGS = {**SETTINGS, **THREE_REPLICAS, **NO_PARTS, "klamm.admin.listeners": "http://127.0.0.1:0"}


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


def new_folder(prefix):
    """A temporary folder. With KLAMM_KEEP it is made where it stays, so it also outlasts a test that is killed."""
    if not KEEP:
        return Path(tempfile.mkdtemp(prefix=prefix))
    test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0] or "other"
    parent = ROOT / KEEP / re.sub(r"[^\w.]+", "-", test)[:200]
    parent.mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
    print(f"KLAMM_KEEP keeps {folder}", file=sys.stderr, flush=True)
    return folder


def remove_folder(folder):
    if not KEEP:
        shutil.rmtree(folder, ignore_errors=True)


class Removable:
    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.remove()


class External:
    """A broker that runs already (KLAMM_BOOTSTRAP): nothing about it can be changed."""

    def __init__(self, bootstrap):
        self.bootstrap = bootstrap
        self.log = self.log_dir = self.pid = None

    def stop(self):
        pass

    remove = stop


class KlammProcess(Removable):
    """A command of the binary that runs until it is ended. A change of `enter` or `binary` holds from the next start."""

    def __init__(self, words, log, enter=(), binary=None):
        """`enter` is the beginning of a command line that starts the rest of it somewhere else, or with other variables."""
        self.words, self.log, self.enter = words, log, [*enter]
        self.binary = Path(binary or klamm_binary())
        self.process = None
        self.start()

    @property
    def pid(self):
        return self.process.pid

    def command(self):
        if not self.binary.exists():
            raise FileNotFoundError(f"{self.binary} is not there: cargo build --release -p klamm, or set KLAMM_BIN")
        return [*self.enter, self.binary, *self.words]

    def start(self):
        with open(self.log, "ab") as log:
            self.log_start = log.tell()
            self.process = subprocess.Popen(self.command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def said_since_start(self):
        """The log of this process alone: an earlier one has listened on other ports."""
        with open(self.log, "rb") as log:
            log.seek(self.log_start)
            return log.read().decode(errors="replace")

    def wait_for_log(self, pattern, seconds):
        """The last match of the pattern in the log of this process, as soon as there is one."""
        deadline = time.monotonic() + seconds
        while True:
            has_ended = self.process.poll() is not None
            text = self.said_since_start()
            if found := re.findall(pattern, text):
                return found[-1]
            if has_ended:
                raise RuntimeError(f"the process ended with {self.process.returncode}:\n{text[-4000:]}")
            if time.monotonic() > deadline:
                raise RuntimeError(f"the process did not log {pattern} within {seconds} s:\n{text[-4000:]}")
            time.sleep(0.02)

    def url(self, part="", scheme="https?", seconds=WAIT_SECONDS):
        """Where a part such as "admin" or "schema registry" listens. The parts open their ports after the broker's listeners."""
        return self.wait_for_log(rf"(?i:{part}): listening on ({scheme}://\S+)\s", seconds)

    def stop(self, seconds=STOP_SECONDS):
        """A clean shutdown, as by a service manager."""
        self._end(signal.SIGTERM, seconds)

    def kill9(self):
        self._end(signal.SIGKILL, STOP_SECONDS)

    def _end(self, how, seconds):
        self.process.send_signal(how)
        try:
            self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
            raise RuntimeError(f"the process did not end within {seconds} s of {how.name}")

    def remove(self):
        self.kill9()


class Klamm(KlammProcess):
    """A broker or a controller. Each start writes `settings` to a `server.properties` of its own."""

    def __init__(self, port=0, enter=(), *, binary=None, base=SETTINGS, waits=True, **settings):
        """`settings` are added to `base`, so `base={}` leaves Klamm's defaults. If it `waits`, a start returns when the node listens."""
        self.dir = new_folder("klamm-suite-")
        self.config, self.log_dir = self.dir / "server.properties", self.dir / "data"
        self.port, self.bootstrap = port, f"127.0.0.1:{port}"
        self.settings, self.waits = {**base, **settings}, waits
        self.companions = []
        try:
            super().__init__([self.config], self.dir / "broker.log", enter, binary)
        except BaseException:
            if getattr(self, "process", None):
                self.kill9()
            remove_folder(self.dir)
            raise

    def start(self):
        address = f"PLAINTEXT://127.0.0.1:{self.port}"
        own = {"listeners": address, "log.dirs": self.log_dir}
        if self.port:
            own["advertised.listeners"] = address
        self.config.write_text("".join(f"{key}={value}\n" for key, value in {**own, **self.settings}.items()))
        super().start()
        if self.waits:
            listener = "CONTROLLER" if self.settings.get("process.roles") == "controller" else "PLAINTEXT"
            self.bootstrap = self.wait_for_log(rf"listening on {listener}://([\d.]+:\d+)\D", START_SECONDS)

    def beside(self, *words, enter=(), binary=None):
        """Starts `klamm WORDS`. The process has its log in this broker's folder, and ends with this broker's removal at the latest."""
        log = self.dir / f"{words[0]}-{len(self.companions)}.log"
        self.companions.append(KlammProcess(words, log, enter, binary))
        return self.companions[-1]

    def metadata(self):
        """The response to Metadata 0 for all topics. That version does not name the controller, which each broker calls itself."""
        host, port = self.bootstrap.split(":")
        with socket.create_connection((host, int(port)), 5) as stream, stream.makefile("rb") as responses:
            stream.sendall(struct.pack(">ihhihi", 14, 3, 0, 0, -1, 0))
            return responses.read(int.from_bytes(responses.read(4)))

    def remove(self):
        try:
            for companion in self.companions:
                companion.kill9()
            self.stop()
        finally:
            remove_folder(self.dir)


def quorum_settings(node, port, controllers, controller_address="127.0.0.1:{}".format):
    """A node's place in a cluster. `controllers` has the port of each voter, by id. A node without a `port` is only a controller."""
    ports = {"PLAINTEXT": port, "CONTROLLER": controllers.get(node)}
    settings = {
        "node.id": node,
        "listeners": ",".join(f"{name}://127.0.0.1:{number}" for name, number in ports.items() if number),
        "controller.quorum.voters": ",".join(f"{voter}@{controller_address(number)}" for voter, number in controllers.items()),
    }
    return settings if all(ports.values()) else settings | {"process.roles": "broker" if port else "controller"}


class Cluster(Removable):
    """Nodes on loopback, of which each is a broker and a controller. `nodes` has them by id, from 1."""

    def __init__(self, size=3, between=None, more=(), disks=None, controller_address="127.0.0.1:{}".format, *, base=CLUSTER_SETTINGS, **options):
        """`options` are those of `Klamm`; in their texts, NODE stands for the id. `between` names a listener of each node that only
        the other brokers use, `more` names further ones. `disks` has small disks for some nodes. `controller_address` gives the
        address at which the others reach a controller's port."""
        self.size, self.between, self.more, self.disks = size, between, more, disks or {}
        self.controllers, self.controller_address = self.controller_ports(), controller_address
        self.nodes = {}
        try:
            for node in range(1, size + 1):
                given = {key: value.replace("NODE", str(node)) if isinstance(value, str) else value for key, value in options.items()}
                self.nodes[node] = Klamm(base=base, **self.node_options(node, quiet_port()) | given)
            self.wait_for_brokers()
        except BaseException:
            self.remove()
            raise

    def controller_ports(self):
        return {node: quiet_port() for node in range(1, self.size + 1)}

    def node_options(self, node, port):
        """The options of `Klamm` in which the nodes differ. Without any controller's port, the only node runs outside a quorum."""
        own = {"port": port, "listeners": f"PLAINTEXT://127.0.0.1:{port}"}
        if self.controllers:
            own |= quorum_settings(node, port, self.controllers, self.controller_address)
        for name in [self.between, *self.more] if self.between else self.more:
            own["listeners"] += f",{name}://127.0.0.1:{quiet_port()}"
        if self.between:
            own["inter.broker.listener.name"] = self.between
        if disk := self.disks.get(node):
            own |= {"enter": disk.enter(), "log.dirs": str(disk.path / "data")}
        return own

    @property
    def bootstrap(self):
        return ",".join(node.bootstrap for node in self.nodes.values())

    def wait_for_brokers(self, seconds=WAIT_SECONDS):
        """Until each broker lists them all. Topics that are made sooner have no replicas on the missing ones."""

        def lists_all(node):
            try:
                # The length of the array of brokers follows the correlation id.
                return int.from_bytes(node.metadata()[4:8]) == len(self.nodes)
            except OSError:
                return False

        eventually(lambda: all(map(lists_all, self.nodes.values())), "all brokers", seconds)

    def said(self):
        return {node: each.log.read_text(errors="replace") for node, each in self.nodes.items()}

    def start(self):
        for node in self.nodes.values():
            node.start()
        self.wait_for_brokers()

    def end(self, how, seconds=STOP_SECONDS):
        """Signals all nodes at once: the last one would wait for the others to take over."""
        for node in self.nodes.values():
            node.process.send_signal(how)
        for node in self.nodes.values():
            node.process.wait(seconds)

    def kill(self):
        self.end(signal.SIGKILL)

    def remove(self):
        self.kill()
        for node in self.nodes.values():
            node.remove()


class KafkaNode(Klamm):
    """One node of Apache Kafka, for a test that gives both kinds the same settings and treats each node on its own. It needs a port."""

    def __init__(self, port, enter=(), **options):
        super().__init__(port, enter, **options | {"binary": kafka_launcher() or ROOT / "tests/kafka/kafka", "waits": False})

    def command(self):
        tool = [*self.enter, self.binary, "tool"]
        if self.process is None:
            users = [f"--add-scram={user}" for user in self.settings.get("klamm.users", "").split(";") if user]
            subprocess.run([*tool, "kafka-storage", "format", "-t", "K" * 21 + "A", "-c", self.config, *users], check=True, stdout=subprocess.DEVNULL)
        return [*tool, "kafka-server-start", self.config]


class Kafka(Removable):
    """A real Apache Kafka through the launcher that KLAMM_KAFKA names: to prove the suites themselves."""

    def __init__(self, port=0, version=None, nodes=1, disks=1, **settings):
        """Each of the nodes has so many log directories."""
        self.launcher = kafka_launcher()
        self.version = version or os.environ.get("KLAMM_KAFKA_VERSION")
        self.dir = new_folder("kafka-suite-")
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
        remove_folder(self.dir)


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
