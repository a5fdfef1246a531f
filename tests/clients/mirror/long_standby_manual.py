"""Follows the manual's page about standbys from a drill to a failback, with three nodes in each cluster, under load.

It needs a network namespace, as a firewall cuts the line between the clusters.
"""

import contextlib
import json
import shutil
import subprocess

from bank import audit, create_topics
from databases import Postgres
from sinks import PATIENCE, TOPIC, Sinks
from standbys import losses, problems, switch, working
from test_standby import http
from two_sites import Site, as_in_manual, use_own_network

from client import eventually

# The firewall tells the clusters from each other, and from their clients, by the groups of their processes.
GROUPS = 4721, 4722
SETTINGS = {
    **{f"klamm.{part}.listeners": "http://127.0.0.1:0" for part in ("admin", "connect")},
    # However slow this machine is, an old primary waits for its standby.
    "klamm.standby.short.outage.ms": 0,
}


@contextlib.contextmanager
def line_cut(first, second):
    rules = ""
    for group, other in zip(GROUPS, (second, first)):
        ports = ", ".join(str(node.port) for node in other.nodes.values())
        rules += f"meta skgid {group} tcp dport {{ {ports} }} reject with tcp reset;"
    table = f"table inet line {{ chain out {{ type filter hook output priority 0; {rules} }}; }}\n"
    subprocess.run(["nft", "-f", "-"], input=table, text=True, check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", "delete", "table", "inet", "line"], check=True)


def assert_clean(*sites):
    for site in sites:
        assert losses(site) == []
        with contextlib.suppress(AssertionError):
            eventually(lambda site=site: not problems(site), "health is clean", PATIENCE)
        assert problems(site) == {}


def drill(first, second, sinks):
    with sinks.load(first), working(first):
        as_in_manual("sync", second)
        as_in_manual("drill start", second)
        orders, _ = audit(second)
        with working(second) as trial:
            sinks.write(second)
        assert "KlammRecordsLost" not in problems(second) and losses(second) == []
        as_in_manual("drill end", second)
    as_in_manual("sync", second)
    kept, _ = audit(first)
    assert kept >= orders and not kept & trial.ordered


def lose_primary(first, second, sinks, cut_line):
    """Fails over. The old primary's sinks have written records after the cut, and have others still to write."""
    with sinks.load(first), working(first) as bank:
        ordered, processed = set(bank.ordered), set(bank.processed)
        as_in_manual("sync", second)
        cut_line()
        uncopied = next(sinks.numbers)
        eventually(lambda: sinks.history()[-1][0] > uncopied, "the sink writes records that the standby lacks", PATIENCE)
        sinks.postgres.kill9()
        sinks.write(first)
        first.kill()
    sinks.postgres.start()
    assert "nothing was changed" in as_in_manual("failover.*#", second)
    as_in_manual("failover.*--execute", second)
    kept = audit(second)
    assert kept[0] >= ordered and kept[1] >= processed


def test_a_sink_s_table_equals_its_topic_from_a_drill_to_a_failback():
    use_own_network()
    with contextlib.ExitStack() as stack:
        postgres = Postgres()
        stack.callback(postgres.remove)
        sites = []
        for group in GROUPS:
            sites.append(Site(3, enter=["setpriv", f"--regid={group}", "--clear-groups"], **SETTINGS))
            stack.callback(sites[-1].remove)
        first, second = sites
        create_topics(first)
        sinks = Sinks(first, postgres)
        as_in_manual("create", second, other=first)

        drill(first, second, sinks)
        assert_clean(first, second)
        for primary, standby in (first, second), (second, first):
            with sinks.load(primary):
                switch(primary, standby)
            sinks.write(standby)
            records = sinks.await_topic(standby)
            assert sinks.history() == [(n, TOPIC, partition, offset) for n, partition, offset in records]
            assert_clean(first, second)

        with contextlib.ExitStack() as line:
            lose_primary(first, second, sinks, lambda: line.enter_context(line_cut(first, second)))
            ends = json.loads(as_in_manual("ends", second))
            cut = {end["partition"]: end["end_offset"] for end in ends if end["topic"] == TOPIC}
            sinks.write(second)
            sinks.await_topic(second)
            rows = sinks.latest(), sinks.history()

            first.start()
            eventually(lambda: "KlammPrimaryUnconfirmed" in problems(first), "the old primary waits", PATIENCE)
            with working(second):
                assert http(f"{first.url('connect')}/connectors")[0] == 503
            assert (sinks.latest(), sinks.history()) == rows
        as_in_manual("sync --bootstrap primary", first)
        assert (sinks.latest(), sinks.history()) == rows

        with sinks.load(second):
            switch(second, first)
        sinks.assert_replay_adds_no_row(first)
        records = sinks.await_topic(first)
        as_in_manual("sync", second)
        # A drill takes three generations, and each switch one.
        expected = {(n, TOPIC if offset < cut[partition] else f"{TOPIC}@6", partition, offset) for n, partition, offset in records}
        lost = first.klamm("lost", "--dir", ",".join(str(node.log_dir) for node in first.nodes.values()), "read", TOPIC).splitlines()
        lost = {(json.loads(one["value"])["payload"]["n"], TOPIC, one["partition"], one["offset"]) for one in map(json.loads, lost)}
        assert lost and not {row[0] for row in lost} & {row[0] for row in expected}
        assert expected < set(sinks.history()) <= expected | lost

        # The failover has really lost records, and the operator acknowledges that.
        assert "KlammRecordsLost" in problems(first)
        for node in (*first.nodes.values(), *second.nodes.values()):
            shutil.rmtree(node.log_dir / "klamm-lost", ignore_errors=True)
        assert_clean(first, second)
