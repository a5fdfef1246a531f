"""Whoever has waited for a broker's readiness finds its HTTP ports open."""

import fcntl
import json
import select
import signal
import socket
from contextlib import contextmanager
from urllib.parse import urlsplit

from credentials import Authority
from watching import ask, started

from client import eventually

PROBES = ("/health/ready", "/health/in-sync?probe=readiness")


@contextmanager
def leased(path):
    """Another process that opens the file waits until the block ends."""
    with path.open("r+") as file:
        # The kernel tells of such a process with SIGIO, which would end this one.
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        yield file


def connect(url):
    address = urlsplit(url)
    return socket.create_connection((address.hostname, address.port), 60)


def test_readiness_waits_for_the_other_ports(tmp_path):
    Authority(tmp_path).issue("broker")
    keystore = tmp_path / "broker.pem"
    settings = {"klamm.sql.listeners": "https://127.0.0.1:0", "klamm.http.keystore.location": keystore}
    with leased(keystore) as lease, started(**settings) as seen, connect(seen.admin) as ready, connect(seen.admin) as in_sync:
        eventually(lambda: json.loads(ask(f"{seen.admin}/health"))["ready"], "the broker serves clients")
        probes = (ready, in_sync)
        for probe, path in zip(probes, PROBES, strict=True):
            probe.sendall(f"GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n".encode())
        for path in ("/health/live", "/metrics"):
            ask(seen.admin + path)
        assert "SQL: listening" not in seen.broker.said_since_start()
        assert select.select(probes, [], [], 0)[0] == []

        lease.close()
        for probe in probes:
            assert probe.recv(12, socket.MSG_WAITALL) == b"HTTP/1.0 200"
        for part in ("SQL", "connect"):
            connect(seen.broker.url(part, seconds=0)).close()
