"""Starts brokers, and reads what their threads have done."""

import contextlib
import importlib
import os
import re
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.insert(1, str(HERE.parents[1] / "tests/clients"))

# By name, since type checkers would take the folder of the crate `broker` for it.
brokers = importlib.import_module("broker")

PATIENCE_SECONDS = 120
# Threads that end take their times with them.
LOOK_SECONDS = 0.25


def wait_until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"waited {PATIENCE_SECONDS} s for {what}")
        time.sleep(LOOK_SECONDS)


class Node:
    """A running broker, and what its threads have done."""

    def __init__(self, broker: Any) -> None:
        self.broker = broker
        self.process = Path(f"/proc/{broker.pid}")

    def metric(self, name: str) -> list[float]:
        """The values of a metric's series."""
        admin = re.search(r"admin: listening on (\S+)\s", self.broker.said_since_start())
        if not admin:
            return []
        with urllib.request.urlopen(f"{admin[1]}/metrics", timeout=PATIENCE_SECONDS) as response:
            return [float(value) for value in re.findall(rf"^{name}(?:{{.*}})? (\S+)$", response.read().decode(), re.MULTILINE)]

    def cpu_seconds(self) -> float:
        fields = (self.process / "stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def threads(self) -> dict[tuple[str, str], tuple[float, int]]:
        """By name and id: each thread's CPU seconds, and how often it was given a processor."""
        found = {}
        for task in (self.process / "task").iterdir():
            with contextlib.suppress(OSError, ValueError):  # it has just ended
                ran_ns, _, turns = map(int, (task / "schedstat").read_text().split())
                found[(task / "comm").read_text().strip(), task.name] = (ran_ns / 1e9, turns)
        return found


def preloading(folder: Path, name: str, **variables: object) -> list[str]:
    """The beginning of a command line that runs a program with the library `NAME.c`, and with these variables."""
    library = folder / f"{name}.so"
    if not library.exists():
        subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, HERE / f"{name}.c"], check=True)
    return ["env", f"LD_PRELOAD={library}", *(f"{variable}={value}" for variable, value in variables.items())]


@contextlib.contextmanager
def cluster(size: int, enter: list[str], more: dict[str, str]) -> Iterator[list[Node]]:
    """`enter` is the beginning of each broker's command line, and `more` has further settings."""
    ports = {node: (brokers.quiet_port(), brokers.quiet_port()) for node in range(1, size + 1)}
    with contextlib.ExitStack() as running:
        nodes = []
        for node, (port, controller) in ports.items():
            settings = {
                "node.id": node,
                "listeners": f"PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}",
                "controller.quorum.voters": ",".join(f"{voter}@127.0.0.1:{at}" for voter, (_, at) in ports.items()),
                # The default, except in 0.5.0, where a load on every processor could get a broker fenced.
                "broker.session.timeout.ms": 9000,
                "klamm.admin.listeners": "http://127.0.0.1:0",
                **{f"klamm.{part}.listeners": "" for part in ("registry", "sql", "connect")},
                **more,
            }
            nodes.append(Node(brokers.Klamm(port, enter, **settings)))
            running.callback(nodes[-1].broker.remove)
        wait_until(lambda: all(node.metric("klamm_brokers_active") == [size] for node in nodes), "all brokers")
        yield nodes
