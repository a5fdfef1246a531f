"""The steps that the tests of a standby share."""

import contextlib
import json
import time
import urllib.request

from bank import Bank, audit
from two_sites import as_in_manual

from client import eventually


@contextlib.contextmanager
def working(site):
    with contextlib.closing(Bank(site)) as bank:
        eventually(lambda: len(bank.processed) > 100, "the application works", 120)
        yield bank


def fail_over(primary, standby):
    """Loses the primary under load, and lets it return as the standby."""
    with working(primary) as bank:
        ordered, processed = set(bank.ordered), set(bank.processed)
        as_in_manual("sync", standby)
        at_cut = standby.klamm("topic", "describe", "debits")
        eventually(lambda: standby.klamm("topic", "describe", "debits") != at_cut, "records beyond the cut are copied")
        primary.kill()
    assert "nothing was changed" in as_in_manual("failover.*#", standby)
    began = time.monotonic()
    print(as_in_manual("failover.*--execute", standby), f"The failover took {time.monotonic() - began:.1f} s.")
    kept = audit(standby)
    assert kept[0] >= ordered and kept[1] >= processed
    assert standby.status()["phase"] == "announcing"
    primary.start()
    eventually(lambda: primary.status().get("role") == "standby", "the old primary is read-only", 120)


def switch(primary, standby):
    """Swaps the roles under load."""
    with working(primary) as bank:
        as_in_manual("sync", standby)
        began = time.monotonic()
        print(as_in_manual("switch", standby), f"The switch took {time.monotonic() - began:.1f} s.")
    kept = audit(standby)
    assert kept[0] >= bank.ordered and kept[1] >= bank.processed
    as_in_manual("sync", primary)


def problems(site):
    """The problems that the nodes report, by name."""
    found = {}
    for node in site.nodes.values():
        with urllib.request.urlopen(f"{node.url('admin')}/health", timeout=60) as response:
            found |= {problem["name"]: problem["problem"] for problem in json.load(response)["problems"]}
    return found


def losses(site):
    """What `klamm lost` lists on all nodes."""
    return json.loads(site.klamm("lost", "--dir", ",".join(str(node.log_dir) for node in site.nodes.values()), "--format", "json"))
