"""Three brokers follow another cluster, and each of them is killed once meanwhile."""

import os

import pytest
from broker import Klamm, quiet_port
from client import eventually
from mirroring import RECORDS, SOURCE, Follower, Steady, compare, end, fill
from nodes import Cluster

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)


def test_replicas_of_a_mirror_have_the_same_records():
    source, mirror, follower = Klamm(quiet_port(), **SOURCE), None, None
    try:
        mirror = Cluster(**{"default.replication.factor": 3, "min.insync.replicas": 2})
        transactional = fill(source.bootstrap)
        follower, steady = Follower(source, mirror), Steady(source.bootstrap)
        admin = mirror.admin()

        def partitions():
            topics = admin.list_topics().topics
            every = [partition for topic in topics.values() for partition in topic.partitions.values()]
            return every if "steady" in topics else []

        def is_whole():
            return partitions() and all(len(one.isrs) == 3 for one in partitions())

        reached = 0
        for node in mirror.nodes.values():
            reached += RECORDS // 8
            eventually(lambda: end(mirror.bootstrap, "steady", 0) >= reached, f"{reached} records are copied", 180)
            node.kill9()
            eventually(lambda: end(mirror.bootstrap, "steady", 0) > reached, "two brokers are enough", 180)
            node.start()
            eventually(is_whole, "all replicas are in sync", 180)
        steady.arrive()
        follower.switch()
        # Those that lead now have copied what the others were given.
        mirror.nodes[1].kill9()
        eventually(lambda: all(one.leader in (2, 3) for one in partitions()), "others lead")
        compare(source, mirror)
        del transactional
    finally:
        if follower:
            follower.kill9()
        if mirror:
            mirror.remove()
        source.remove()
