"""A primary and its standby, which are steered by the commands of the manual's page. It needs only Python's library."""

import contextlib
import json
import re
import shlex
import socket
import subprocess
import tempfile
from pathlib import Path

import broker as brokers

PAGE = brokers.ROOT / "docs/operate/standby.md"
# benches/replication/delay.c delays the packets to this address.
FAR = "10.77.0.2"


def klamm(*words, given="", check=True):
    """The output of a command, and then its messages."""
    command = [brokers.klamm_binary(), *words]
    ended = subprocess.run(command, input=given, capture_output=True, text=True, timeout=200, check=False)
    assert ended.returncode == 0 or not check, f"{words}: {ended.stdout}{ended.stderr}"
    return ended.stdout, ended.stderr


class Site(brokers.Cluster):
    """A cluster. With the folder of `klamm tls new`, the other site reaches it with TLS at the far address."""

    def __init__(self, size=1, tls=None, **options):
        self.tls, self.far_addresses = tls, []
        replicas = brokers.THREE_REPLICAS if size > 1 else {}
        super().__init__(size, base={**brokers.SETTINGS, **brokers.NO_PARTS, **replicas, "transaction.state.log.num.partitions": 4}, **options)
        self.far = ",".join(self.far_addresses) or self.bootstrap

    def controller_ports(self):
        return super().controller_ports() if self.size > 1 else {}

    def node_options(self, node, port):
        own = super().node_options(node, port)
        if self.tls:
            far = brokers.quiet_port()
            self.far_addresses.append(f"{FAR}:{far}")
            own["listeners"] += f",SSL://0.0.0.0:{far}"
            own["advertised.listeners"] = f"PLAINTEXT://127.0.0.1:{port},SSL://{FAR}:{far}"
            own |= {"ssl.keystore.location": self.tls / "broker.pem", "inter.broker.listener.name": "PLAINTEXT"}
        return own

    def klamm(self, *words, **options):
        return klamm(*words, "--bootstrap", self.bootstrap, **options)[0]

    def wait_for_brokers(self, seconds=120):
        super().wait_for_brokers(seconds)

    def status(self):
        return json.loads(self.klamm("standby", "--format", "json", check=False) or "{}")

    def url(self, part):
        return self.nodes[1].url(part)

    def remove(self):
        self.kill()
        print(*(line for text in self.said().values() for line in text.splitlines() if " INFO " not in line), sep="\n")
        super().remove()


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
        primary, standby = (stack.enter_context(Site(3, folder / "tls")) for _ in range(2))

        def link():
            as_in_manual("create", standby, "--from-config", login, "--back", standby.far, other=primary)

        yield primary, standby, link
