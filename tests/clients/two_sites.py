"""A primary and its standby, which are steered by the commands of the manual's page. It needs only Python's library."""

import contextlib
import json
import re
import shlex
import socket
import subprocess
import tempfile
import time
from pathlib import Path

import broker as brokers
from client import eventually

PAGE = brokers.ROOT / "docs/operate/standby.md"
# benches/replication/delay.c delays the packets to this address.
FAR = "10.77.0.2"
PORTS = ("admin", "registry", "sql", "connect", "proxy")


def klamm(*words, given="", check=True):
    """The output of a command, and then its messages."""
    command = [brokers.klamm_binary(), *words]
    ended = subprocess.run(command, input=given, capture_output=True, text=True, timeout=200, check=False)
    assert ended.returncode == 0 or not check, f"{words}: {ended.stdout}{ended.stderr}"
    return ended.stdout, ended.stderr


class Site:
    """A cluster. With the folder of `klamm tls new`, the other site reaches it with TLS at the far address."""

    def __init__(self, size=1, tls=None, **settings):
        ports = [[brokers.quiet_port() for _ in range(3)] for _ in range(size)]
        voters = ",".join(f"{node}@127.0.0.1:{own[1]}" for node, own in enumerate(ports, 1))
        self.nodes = []
        self.bootstrap = ",".join(f"127.0.0.1:{own[0]}" for own in ports)
        self.far = ",".join(f"{FAR}:{own[2]}" for own in ports) if tls else self.bootstrap
        try:
            for node, (port, controller, far) in enumerate(ports, 1):
                own = {f"klamm.{part}.listeners": "" for part in PORTS}
                listeners = advertised = f"PLAINTEXT://127.0.0.1:{port}"
                if tls:
                    listeners, advertised = f"{listeners},SSL://0.0.0.0:{far}", f"{advertised},SSL://{FAR}:{far}"
                    own |= {"ssl.keystore.location": tls / "broker.pem", "inter.broker.listener.name": "PLAINTEXT"}
                if size > 1:
                    listeners += f",CONTROLLER://127.0.0.1:{controller}"
                    own |= {"node.id": node, "controller.quorum.voters": voters, "transaction.state.log.min.isr": 2}
                    own |= {"offsets.topic.replication.factor": 3, "transaction.state.log.replication.factor": 3}
                own |= {"listeners": listeners, "advertised.listeners": advertised, "transaction.state.log.num.partitions": 4}
                self.nodes.append(brokers.Klamm(port, **own | settings))
            self.wait_for_brokers()
        except BaseException:
            self.remove()
            raise

    def klamm(self, *words, **options):
        return klamm(*words, "--bootstrap", self.bootstrap, **options)[0]

    def wait_for_brokers(self):
        deadline = time.monotonic() + 120
        while len(re.findall(r"\bup\b", self.klamm("cluster", check=False))) < len(self.nodes):
            assert time.monotonic() < deadline, "the brokers do not start"
            time.sleep(0.2)

    def status(self):
        return json.loads(self.klamm("standby", "--format", "json", check=False) or "{}")

    def url(self, part, node=None):
        """The parts open their ports after the broker has begun to serve."""
        pattern, node = rf"(?i){part}: listening on (http://\S+)\s", node or self.nodes[0]
        return eventually(lambda: re.findall(pattern, node.said_since_start()), f"the port of {part}")[-1]

    def kill(self):
        for node in self.nodes:
            node.kill9()

    def start(self):
        for node in self.nodes:
            node.start()
        self.wait_for_brokers()

    def remove(self):
        for node in self.nodes:
            node.kill9()
            print(*(line for line in node.log.read_text(errors="replace").splitlines() if " INFO " not in line), sep="\n")
            node.remove()


def as_in_manual(words, at, *more, other=None):
    """Runs the page's first command with these words, against the site `at`. Returns its output and its messages."""
    lines = map(str.strip, PAGE.read_text().splitlines())
    line = next(line for line in lines if line.startswith("klamm standby") and re.search(words, line))
    line = re.sub(r"--bootstrap \S+", f"--bootstrap {at.bootstrap}", line)
    line = re.sub(r"--from \S+", f"--from {other.far if other else ''}", line)
    return "".join(klamm(*shlex.split(line, comments=True)[1:], *more))


def use_own_network():
    """Checks that this process has a network namespace of its own, and brings up its loopback."""
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "run this as root, under `unshare --net`"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)


@contextlib.contextmanager
def distant_sites(round_trip_ms=40):
    """Two clusters of three nodes, with TLS and a delay between them. Also gives a function that links them.

    The caller has a network namespace of its own.
    """
    use_own_network()
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        subprocess.run(["cc", "-O2", "-o", folder / "delay", brokers.ROOT / "benches/replication/delay.c"], check=True)
        command = [folder / "delay", str(1000 * round_trip_ms)]
        delay = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        assert delay.stdout.readline() == "ready\n"
        klamm("tls", "new", "--dir", folder / "tls", "--host", FAR)
        login = folder / "link.properties"
        login.write_text("security.protocol=SSL\nssl.truststore.type=PEM\nssl.truststore.location=tls/ca.pem\n")
        sites = []
        for _ in range(2):
            sites.append(Site(3, folder / "tls"))
            stack.callback(sites[-1].remove)
        primary, standby = sites

        def link():
            as_in_manual("create", standby, "--from-config", login, "--back", standby.far, other=primary)

        yield primary, standby, link
