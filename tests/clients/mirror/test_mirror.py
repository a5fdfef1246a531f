"""A mirror follows a running cluster through kills of every side, and has the same records at the same offsets."""

import os

import pytest
from broker import Kafka, Klamm, kafka_launcher, quiet_port
from client import eventually
from confluent_kafka import Producer
from mirroring import RECORDS, SOURCE, Follower, Steady, compare, end, fill
from repeats import with_repeats

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

KINDS = {
    "klamm": lambda: Klamm(quiet_port(), **SOURCE),
    "kafka-3.9.2": lambda: Kafka(quiet_port(), "3.9.2", **SOURCE),
    "kafka-4.4.0": lambda: Kafka(quiet_port(), "4.4.0", **SOURCE),
}


@pytest.mark.parametrize("kind", with_repeats(KINDS, "kafka-3.9.2"))
def test_a_mirror_has_the_same_records_at_the_same_offsets(kind):
    if kind.startswith("kafka") and kafka_launcher() is None:
        pytest.skip("KLAMM_KAFKA names no Apache Kafka")
    source, mirror, follower = KINDS[kind](), Klamm(quiet_port()), None
    try:
        transactional = fill(source.bootstrap)
        # A clean stop, since a kill may bring deleted records back.
        source.stop()
        source.start()
        follower, steady = Follower(source, mirror), Steady(source.bootstrap)
        reached = 0
        for side in [follower, mirror, source]:
            reached += RECORDS // 8
            eventually(lambda: end(mirror.bootstrap, "steady", 0) >= reached, f"{reached} records are copied", 180)
            side.kill9()
            side.start()
        steady.arrive()
        refused = []
        producer = Producer({"bootstrap.servers": mirror.bootstrap})
        producer.produce("orders", b"too early", partition=0, on_delivery=lambda error, _: refused.append(error))
        producer.flush(60)
        assert refused[0] is not None, "a mirror takes no records from producers"

        follower.switch()
        before = compare(source, mirror)
        producer.produce("orders", b"now", partition=0)
        assert producer.flush(60) == 0
        assert end(mirror.bootstrap, "orders", 0) == before["ends"][("orders", 0)][1] + 1
        del transactional
    finally:
        if follower:
            follower.remove()
        mirror.remove()
        source.remove()


def test_a_mirror_waits_for_clusters_that_start_later():
    source, mirror = KINDS["klamm"](), Klamm(quiet_port())
    producer = Producer({"bootstrap.servers": source.bootstrap, "log_level": 2})
    producer.produce("steady", b"first")
    assert producer.flush(60) == 0
    source.stop()
    mirror.stop()
    follower = Follower(source, mirror)
    try:
        for side, option in [(mirror, "--bootstrap"), (source, "--from")]:
            eventually(lambda: f"{option}: no broker answers" in follower.said(), f"{option} is waited for")
            side.start()
        eventually(lambda: end(mirror.bootstrap, "steady", 0) == 1, "the record is copied")
    finally:
        follower.remove()
        mirror.remove()
        source.remove()
