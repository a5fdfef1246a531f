"""A source with everything that a mirror has to copy, and the command that follows it."""

import os
import threading
import time

from broker import KlammProcess
from client import eventually
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from seen import done, klamm, patiently, records, settings, topics

# So that the source has gaps to copy before a test begins.
SOURCE = {"log.cleaner.backoff.ms": 100, "transaction.state.log.num.partitions": 4}
RECORDS = int(os.environ.get("KLAMM_RECORDS", 60_000))


class Steady(threading.Thread):
    """An idempotent producer to the source that nobody waits for."""

    def __init__(self, bootstrap):
        super().__init__()
        options = {"enable.idempotence": True, "message.timeout.ms": 300_000, "linger.ms": 5, "log_level": 2}
        self.producer = Producer({"bootstrap.servers": bootstrap, **options})
        self.left = None
        self.start()

    def run(self):
        for number in range(RECORDS):
            while True:
                try:
                    self.producer.produce("steady", b"%d" % number, partition=number % 2)
                    break
                except BufferError:
                    self.producer.poll(0.1)
            self.producer.poll(0)
            if number % 200 == 199:
                time.sleep(0.01)  # the pace: 20,000 records a second
        self.left = self.producer.flush(300)

    def arrive(self):
        """Waits for the last acknowledgement."""
        self.join(300)
        assert self.left == 0


class Follower(KlammProcess):
    """A running `klamm mirror`."""

    def __init__(self, source, mirror, destination=None):
        self.source, self.mirror = source, mirror
        super().__init__(["mirror", "--from", source.bootstrap, "--bootstrap", destination or mirror.bootstrap], source.dir / "mirror.log")

    def remove(self):
        """Ends the command; what it said helps if the test has failed."""
        self.kill9()
        print(self.said()[-8000:])

    def said(self):
        return self.log.read_text(errors="replace")

    def switch(self):
        self.kill9()
        began = time.monotonic()
        well, said = klamm(*self.words, "--switch", "--quiet-period", "1")
        print(f"the switch took {time.monotonic() - began:.1f} s: {said}")
        assert well, said
        # The switch does not wait for the marker that aborts the open transaction of `fill`.
        (stable,) = eventually(lambda: {end(self.source.bootstrap, "orders", 2)} - {-1}, "the source answers")
        eventually(lambda: end(self.mirror.bootstrap, "orders", 2) > stable, "the marker is committed")


def fill(bootstrap):
    """Returns a producer whose transaction is open."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    compacted = {"cleanup.policy": "compact", "segment.bytes": "1048576", "min.cleanable.dirty.ratio": "0.01"}
    new = [NewTopic("steady", 2, 1), NewTopic("orders", 3, 1, config={"retention.ms": "720000000"})]
    done(lambda: admin.create_topics([*new, NewTopic("latest.of_each", 1, 1, config=compacted)]))
    options = {"bootstrap.servers": bootstrap, "log_level": 2}
    plain = Producer({**options, "compression.type": "lz4"})
    for number in range(3000):
        plain.produce("orders", b"order %d" % number, str(number), partition=number % 2, headers=[("n", b"%d" % number)])
        plain.produce("latest.of_each", os.urandom(500), str(number % 7))
        plain.poll(0)
    assert plain.flush(60) == 0
    done(lambda: admin.delete_records([TopicPartition("orders", 0, 700)]))
    transactional = Producer({**options, "transactional.id": "payments", "transaction.timeout.ms": 900_000})
    transactional.init_transactions(60)
    ends = {b"paid": transactional.commit_transaction, b"gone": transactional.abort_transaction, b"open": None}
    for value, end in ends.items():
        transactional.begin_transaction()
        transactional.produce("orders", value, partition=2)
        assert transactional.flush(60) == 0
        if end:
            end(60)
    commit(bootstrap, TopicPartition("orders", 0, 900, "so far"))
    latest = lambda: [place for place in content(bootstrap)["records"] if place[0] == "latest.of_each"]  # noqa: E731
    eventually(lambda: len(latest()) < 3000, "the source has compacted")
    return transactional


def commit(bootstrap, place):
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "reader"})

    def is_committed():
        try:
            return consumer.commit(offsets=[place], asynchronous=False)
        except KafkaException:  # the coordinator is not there yet
            return False

    eventually(is_committed, "the offset is committed")
    consumer.close()


@patiently
def content(bootstrap, isolation="read_uncommitted"):
    """Everything that has to be the same: only leader epochs and ids are of each cluster."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    named = topics(admin)
    found, ends, committed = records(bootstrap, named, isolation)
    found = {place: (timestamp, value) for place, (timestamp, _, value) in found.items()}
    return {"records": found, "ends": ends, "committed": committed, "settings": settings(admin, named)}


@patiently
def effective_settings(bootstrap, topic):
    admin = AdminClient({"bootstrap.servers": bootstrap})
    [described] = admin.describe_configs([ConfigResource("topic", topic)]).values()
    return {name: entry.value for name, entry in described.result(30).items() if not name.startswith("klamm.mirror.")}


def taken(records, topic):
    """Takes the records of a topic out, in the order of their offsets."""
    return [(place, records.pop(place)) for place in sorted(records) if place[0] == topic]


def compare(source, mirror):
    """Checks a mirror after the switch; returns what the source has."""
    before, after = content(source.bootstrap), content(mirror.bootstrap)
    # The switch has aborted the open transaction with a marker.
    first, last = before["ends"][("orders", 2)]
    before["ends"][("orders", 2)] = (first, last + 1)
    # Each cluster compacts when it is due there, and only the last record of each key has to stay.
    latest = [{one[1][0]: place for place, one in taken(each["records"], "latest.of_each")} for each in (before, after)]
    assert latest[0] == latest[1]
    # A mirror has those defaults of its source as its own that differ from its brokers'.
    for topic, own in after["settings"].items():
        defaults = effective_settings(source.bootstrap, topic)
        before["settings"][topic] |= {name: defaults.get(name) for name in own}
    for what in before:
        differing = [key for key in {**before[what], **after[what]} if before[what].get(key) != after[what].get(key)]
        told = [(key, before[what].get(key), after[what].get(key)) for key in sorted(differing)[:3]]
        assert not differing, f"{what}: {len(differing)} differ, such as {told}"
    assert before["ends"][("orders", 0)][0] == 700
    visible = content(mirror.bootstrap, "read_committed")["records"]
    assert [one[1][1] for place, one in visible.items() if place[:2] == ("orders", 2)] == [b"paid"]
    return before


def end(bootstrap, topic, partition):
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "ends", "log_level": 2})
    try:
        return consumer.get_watermark_offsets(TopicPartition(topic, partition), 10)[1]
    except KafkaException:  # the topic or its leader is not there yet
        return -1
    finally:
        consumer.close()
