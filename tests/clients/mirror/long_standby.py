"""Clusters of three nodes, with a delay or a firewall between them. It needs a network namespace."""

import contextlib
import re
import socket
import subprocess

from bank import create_topics
from standbys import fail_over, switch
from two_sites import Site, as_in_manual, distant_sites, klamm

from client import eventually

# The group of the process that the firewall cuts off.
ISOLATED_GROUP = 4711


def test_a_link_passes_over_a_broker_that_is_cut_off():
    assert [name for _, name in socket.if_nameindex()] == ["lo"], "run this as root, under `unshare --net`"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with contextlib.ExitStack() as stack:
        first = Site(3)
        stack.callback(first.remove)
        second = Site()
        stack.callback(second.remove)
        isolated = first.nodes[0]
        isolated.stop()
        isolated.enter = ["setpriv", f"--regid={ISOLATED_GROUP}", "--clear-groups"]
        isolated.start()
        first.wait_for_brokers()
        first.klamm("quota", "set", "--user", "leaver", "producer_byte_rate=1000")
        as_in_manual("create", second, other=first)
        eventually(lambda: "leaver" in second.klamm("quota", "list"), "the quota is copied")

        # The node sends nothing but responses to clients.
        rule = f"type filter hook output priority 0; meta skgid {ISOLATED_GROUP} tcp sport != {isolated.port} drop;"
        subprocess.run(["nft", "-f", "-"], input=f"table inet isolation {{ chain out {{ {rule} }}; }}\n", text=True, check=True)
        stack.callback(subprocess.run, ["nft", "delete", "table", "inet", "isolation"], check=True)
        others = ("--bootstrap", first.nodes[1].bootstrap)
        eventually(lambda: len(re.findall(r"\bup\b", klamm("cluster", *others, check=False)[0])) == 2, "it is fenced", 120)
        klamm("quota", "set", "--user", "joiner", "producer_byte_rate=1000", *others)
        klamm("topic", "create", "orders", "--replication-factor", "2", *others)
        klamm("produce", "orders", *others, given="lamp\n")
        as_in_manual("sync", second, "--timeout", "120")
        assert second.klamm("consume", "orders", "--from-beginning", "--until-end") == "lamp\n"
        eventually(lambda: "joiner" in second.klamm("quota", "list"), "the new quota is copied")


def test_two_distant_clusters_fail_over_and_back_twice():
    with distant_sites() as (first, second, link):
        create_topics(first)
        link()
        as_in_manual("sync", second)
        # The link runs in this node.
        second.nodes[0].kill9()
        fail_over(first, second)
        second.nodes[0].start()
        switch(second, first)
        fail_over(first, second)
        fail_over(second, first)
