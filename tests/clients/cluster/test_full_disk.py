"""A cluster in which the disk of one broker fills up."""

import os

import pytest
from client import eventually
from confluent_kafka import Producer
from confluent_kafka.admin import NewTopic
from nodes import Cluster
from seen import watermarks
from small_disk import MIB, SmallDisk

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)


def test_a_leader_with_a_full_disk_is_replaced(tmp_path):
    disk = SmallDisk(tmp_path / "small")
    made = None
    try:
        made = Cluster(disks={1: disk}, **{"log.segment.bytes": 4 * MIB})
        admin = made.admin()
        new = NewTopic("events", 1, replica_assignment=[[1, 2, 3]], config={"min.insync.replicas": "2"})
        admin.create_topics([new], operation_timeout=20)["events"].result(30)

        def partition():
            return admin.list_topics("events").topics["events"].partitions[0]

        eventually(lambda: partition().leader == 1 and len(partition().isrs) == 3, "broker 1 leads three in sync")
        producer = Producer({"bootstrap.servers": made.bootstrap, "acks": "all", "enable.idempotence": True})
        offsets, refused = [], []

        def report(error, message):
            refused.append(error) if error else offsets.append(message.offset())

        disk.leave(20 * MIB)
        # Without another leader, the producer would repeat a record until its time is over.
        for _ in range(1_000):
            producer.produce("events", b"." * 65_000, partition=0, on_delivery=report)
            assert producer.flush(60) == 0
        assert not refused and offsets == list(range(1_000))
        assert partition().leader in (2, 3) and 1 not in partition().isrs

        disk.make_room()
        eventually(lambda: len(partition().isrs) == 3, "broker 1 has copied the rest", 60)
        assert watermarks(made.bootstrap, "events", 1) == [(0, 1_000)]
    finally:
        if made:
            made.remove()
        disk.remove()
