"""A mirror that differs from its source says so, and a switch succeeds only if everything has arrived."""

import json
import os
import shutil
import socket
import threading
import urllib.request
from contextlib import closing, suppress

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AclBinding, AdminClient, NewTopic
from mirroring import Follower, effective_settings, end
from seen import done, klamm, records

from broker import Klamm, quiet_port
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

NO_PARTS = {f"klamm.{part}.listeners": "" for part in ("admin", "registry", "sql", "connect", "proxy")}
PROMPT = {"log.cleaner.backoff.ms": 100, "log.initial.task.delay.ms": 0}
COMPACTED = {"cleanup.policy": "compact", "segment.ms": "50", "delete.retention.ms": "50", "min.cleanable.dirty.ratio": "0"}


class Pair:
    """An old and a new cluster."""

    def __init__(self):
        self.old, self.new, self.followers = None, None, []

    def start(self, new=None, **old):
        self.old, self.new = Klamm(quiet_port(), **{**NO_PARTS, **old}), Klamm(quiet_port(), **{**NO_PARTS, **(new or {})})

    def follow(self):
        self.followers.append(follower := Follower(self.old, self.new))
        return follower

    def copy(self):
        """Copies what there is."""
        follower = self.follow()
        eventually(lambda: "have caught up" in follower.said_since_start(), "the copy")
        follower.kill9()

    def switch(self, *more, quiet_period=0):
        clusters = ["--from", self.old.bootstrap, "--bootstrap", self.new.bootstrap]
        return klamm("mirror", *clusters, "--switch", "--quiet-period", str(quiet_period), *more)

    def refuses(self, words, *more, **options):
        well, said = self.switch(*more, **options)
        assert not well and "nothing was switched" in said and words in said, said

    def switches(self, *more):
        well, said = self.switch(*more)
        assert well, said
        return said


@pytest.fixture
def pair():
    made = Pair()
    yield made
    for process in (*made.followers, made.new, made.old):
        if process:
            process.remove()


def create(broker, topic, partitions=1, **config):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    done(lambda: admin.create_topics([NewTopic(topic, partitions, 1, config=config)]))


def write(broker, topic, values, partitions=1, key=None):
    producer = Producer({"bootstrap.servers": broker.bootstrap, "log_level": 2})
    for number, value in enumerate(values):
        producer.produce(topic, value, key, partition=number % partitions)
    assert producer.flush(60) == 0


def read(broker, topic):
    """The keys and values of partition 0."""
    found, _, _ = records(broker.bootstrap, {topic: (None, 1)}, "read_committed")
    return [value[:2] for _, (_, _, value) in sorted(found.items())]


def run(broker, words):
    well, said = klamm(*words.split(), "--bootstrap", broker.bootstrap)
    assert well, said
    return said


@pytest.mark.parametrize("later", [0, 1, 3], ids=["shorter", "as-long", "longer"])
def test_a_source_that_goes_back_to_a_snapshot_stops_its_mirror(pair, tmp_path, later):
    pair.start()
    for topic in "orders", "other":
        create(pair.old, topic)
        write(pair.old, topic, [b"early"])
    pair.old.stop()
    shutil.copytree(pair.old.log_dir, tmp_path / "snapshot")
    pair.old.start()
    write(pair.old, "orders", [b"lost"])
    pair.copy()
    pair.old.stop()
    shutil.rmtree(pair.old.log_dir)
    shutil.copytree(tmp_path / "snapshot", pair.old.log_dir)
    pair.old.start()
    write(pair.old, "orders", [b"late"] * later)
    pair.refuses("has lost records")
    if later == 3:
        follower = pair.follow()
        write(pair.old, "other", [b"more"])
        eventually(lambda: "topic orders is no longer copied" in follower.said(), "the message")
        eventually(lambda: end(pair.new.bootstrap, "other", 0) == 2, "other topics go on")
        follower.process.terminate()
        assert follower.process.wait(60) == 1
    assert read(pair.new, "orders") == [(None, b"early"), (None, b"lost")]


def test_a_tombstone_that_was_never_copied_fails_the_switch_and_other_compactions_do_not(pair):
    pair.start(**PROMPT)
    for topic in "deleted", "replaced":
        create(pair.old, topic, **COMPACTED)
        write(pair.old, topic, [b"address"], key=b"ann")
    pair.copy()
    write(pair.old, "deleted", [None], key=b"ann")
    write(pair.old, "replaced", [b"second", b"third"], key=b"ann")

    def is_compacted():
        for topic in "deleted", "replaced":
            write(pair.old, topic, [b"address"], key=b"bob")
        keys = [[key for key, _ in read(pair.old, topic)].count(b"ann") for topic in ("deleted", "replaced")]
        return keys == [0, 1]

    eventually(is_compacted, "the compaction")
    pair.refuses("topic deleted is no longer copied")
    pair.switches("--exclude-topic", "deleted")
    assert dict(read(pair.new, "replaced"))[b"ann"] == b"third"


def test_an_abort_marker_that_was_never_copied_fails_the_switch(pair):
    pair.start(**PROMPT, **{"transaction.state.log.num.partitions": 1})
    create(pair.old, "state", **COMPACTED)
    producer = Producer({"bootstrap.servers": pair.old.bootstrap, "transactional.id": "writer", "log_level": 2})
    producer.init_transactions(60)

    def begin(key):
        producer.begin_transaction()
        producer.produce("state", b"value", key)
        assert producer.flush(60) == 0

    begin(b"aborted")
    pair.copy()
    producer.abort_transaction(60)

    def has_lost_its_marker():
        begin(b"committed")
        producer.commit_transaction(60)
        with suppress(FileNotFoundError):  # a compaction replaces it
            first = min(path for path in pair.old.log_dir.glob("state-0/*.log") if path.stat().st_size)
            return int.from_bytes(first.read_bytes()[:8], "big") > 1

    eventually(has_lost_its_marker, "the compaction")
    pair.refuses("topic state is no longer copied")


def test_a_user_without_rights_on_the_notes_is_warned_and_moves_everything(pair):
    pair.start(new={"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"})
    run(pair.new, "acl allow ann read --topic __klamm_mirror")
    create(pair.old, "orders", **{"cleanup.policy": "compact"})
    write(pair.old, "orders", [b"order"], key=b"key")
    run(pair.old, "group reset-offsets billing --topic orders --to-latest --execute")
    pair.copy()
    assert "cannot store its state" in pair.switches()
    assert run(pair.new, "group lag billing --format json") == run(pair.old, "group lag billing --format json")


def test_records_that_the_source_has_deleted_before_their_copy_are_named(pair):
    pair.start()
    create(pair.old, "audit")
    write(pair.old, "audit", [b"event"] * 2)
    pair.copy()
    write(pair.old, "audit", [b"event"] * 8)
    run(pair.old, "topic trim audit --partition 0 --before-offset 7 --execute")
    assert "has deleted offsets 2 to 6 of audit-0 before they were copied" in pair.switches()
    assert len(read(pair.new, "audit")) == 3


def test_a_switch_fails_for_a_producer_a_missing_topic_and_deleted_records(pair):
    pair.start()
    for topic in "orders", "taken", "empty":
        create(pair.old, topic, 2, **{"retention.bytes": "1000000000"})
        write(pair.old, topic, [b"one", b"two"])
    create(pair.new, "empty")
    create(pair.new, "taken")
    write(pair.new, "taken", [b"own", b"records"])
    pair.refuses("topic taken is here already")
    pair.refuses("topic typo is not in the other cluster", "--topic", "typo", "--topic", "orders")

    stops = threading.Event()

    def forgotten():
        while not stops.wait(0.1):
            write(pair.old, "orders", [b"late"])

    producer = threading.Thread(target=forgotten)
    producer.start()
    try:
        pair.refuses("producers still write to the source: orders.", "--exclude-topic", "taken", quiet_period=2)
    finally:
        stops.set()
        producer.join()
    pair.switches("--topic", "orders")
    assert read(pair.new, "orders") == read(pair.old, "orders")

    run(pair.new, "topic trim empty --partition 0 --before-offset 1 --execute")
    pair.refuses("the mirror empty-0 has deleted offsets 0 to 0", "--exclude-topic", "taken")
    run(pair.new, "topic delete empty --execute")
    create(pair.new, "empty")
    write(pair.new, "orders", [b"after the switch"])
    assert "empty, and is a mirror now" in pair.switches("--exclude-topic", "taken")
    assert read(pair.new, "empty") == read(pair.old, "empty")


def test_a_topic_does_not_move_without_its_schemas(pair):
    pair.start()
    for topic, value in ("orders", b"x"), ("events", b"\0\0\0\0\x02x"), ("plain", b"x"), ("evolved", bytes([1]) * 100_000):
        create(pair.old, topic)
        write(pair.old, topic, [value])
    write(pair.old, "evolved", [b"x"] * 20 + [b"\0\0\0\0\x02x"])
    for broker in pair.old, pair.new:
        create(broker, "_schemas")
    for number, subject in enumerate(["orders-value", "shop.Event"], 1):
        version = {"subject": subject, "version": 1}
        value = json.dumps({**version, "id": number, "schema": '"string"'})
        write(pair.old, "_schemas", [value], key=json.dumps({"keytype": "SCHEMA", **version, "magic": 1}))
    pair.refuses("under their ids: orders (id 1)", "--topic", "orders")
    pair.refuses("under their ids: events (id 2)", "--topic", "events")
    pair.refuses("under their ids: evolved (id 2)", "--topic", "evolved")
    pair.switches("--topic", "plain")
    pair.switches()
    assert read(pair.new, "_schemas") == read(pair.old, "_schemas")


def test_a_group_follows_a_reset_in_the_source_but_is_not_set_back_once_it_has_moved(pair):
    pair.start()
    create(pair.old, "orders")
    write(pair.old, "orders", [b"order"] * 10)

    def reset(broker, group, offset):
        run(broker, f"group reset-offsets {group} --topic orders --to-offset {offset} --execute")

    def committed(group):
        consumer = Consumer({"bootstrap.servers": pair.new.bootstrap, "group.id": group})
        try:
            return consumer.committed([TopicPartition("orders", 0)], 30)[0].offset
        finally:
            consumer.close()

    for group in "moved", "reset", "the-last":
        reset(pair.old, group, 5)
    follower = pair.follow()
    eventually(lambda: committed("the-last") == 5, "the offsets")
    follower.kill9()
    reset(pair.new, "moved", 9)
    reset(pair.old, "reset", 2)
    assert "group moved has offsets of its own" in pair.switches()
    assert (committed("moved"), committed("reset")) == (9, 2)


def member(broker, group, topic):
    """A consumer that has joined its group, and has committed the first record that it got."""
    options = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer = Consumer({"bootstrap.servers": broker.bootstrap, **options})
    consumer.subscribe([topic])
    eventually(lambda: consumer.poll(0.1) is not None, "a record")
    consumer.commit(asynchronous=False)
    return closing(consumer)


def test_a_switch_fails_if_members_keep_the_offsets_of_their_group_from_arriving(pair):
    pair.start()
    for topic in "orders", "refunds":
        create(pair.old, topic)
        write(pair.old, topic, [b"record"] * 10)
        run(pair.old, f"group reset-offsets billing --topic {topic} --to-offset 3 --execute")
    pair.switches("--topic", "orders")
    with member(pair.new, "billing", "orders"):
        pair.refuses("offsets of group billing in refunds: the group has members in the destination")
    follower = pair.follow()
    eventually(lambda: "refunds" in run(pair.new, "group lag billing"), "the offsets")
    follower.kill9()
    with member(pair.new, "billing", "refunds"):
        run(pair.old, "group reset-offsets billing --topic refunds --to-offset 9 --execute")
        assert "group billing has offsets of its own" in pair.switches()


def test_a_switch_names_open_transactions_and_consumers_that_stay_behind(pair):
    pair.start(**{"transaction.state.log.num.partitions": 1})
    for topic in "orders", "other":
        create(pair.old, topic)
        write(pair.old, topic, [b"record"])
    producer = Producer({"bootstrap.servers": pair.old.bootstrap, "transactional.id": "writer", "log_level": 2})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce("orders", b"open")
    assert producer.flush(60) == 0
    with member(pair.old, "billing", "orders"):
        other = pair.switches("--topic", "other")
        pair.refuses("Stop them: billing", "--topic", "orders")
        orders = pair.switches("--topic", "orders", "--accept-missing", "groups")
    assert other.splitlines() == ["producers can write to 1 topic now", "klamm: the mirrors have caught up"]
    assert "in the source, those records are missing: orders\n" in orders
    assert "groups (accepted): these groups still have members in the source" in orders


def test_a_switch_refuses_for_what_its_user_may_not_see(pair):
    authorizer = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
    pair.start(new={**authorizer, "super.users": "User:ANONYMOUS"}, **authorizer, **{"allow.everyone.if.no.acl.found": "true"})
    create(pair.old, "orders")
    write(pair.old, "orders", [b"\0\0\0\0\x07x"])
    admin = AdminClient({"bootstrap.servers": pair.old.bootstrap})
    rules = [("TOPIC", "orders", "ANONYMOUS"), ("TOPIC", "*", "ann"), ("GROUP", "*", "ann")]
    done(lambda: admin.create_acls([AclBinding(kind, name, "LITERAL", f"User:{user}", "*", "ALL", "ALLOW") for kind, name, user in rules]))
    follower = pair.follow()
    follower.wait_for_log("groups: the user may not describe all groups", 60)
    follower.kill9()
    well, said = pair.switch()
    for words in "may not describe all groups", "may not describe all topics", "orders (id 7)", "--accept-missing topics,groups,schemas,acls\n":
        assert not well and words in said, said
    pair.switches("--accept-missing", "topics,groups,schemas,acls")


def test_a_mirror_gets_the_defaults_of_its_source_but_no_shorter_retention_later(pair):
    defaults = {"log.retention.hours": 2160, "message.max.bytes": 5_000_000, "log.message.timestamp.type": "LogAppendTime"}
    pair.start(new={"log.cleaner.max.compaction.lag.ms": 1000}, **defaults, **{"log.flush.interval.messages": 7})
    # The new cluster refuses this one until the mirror has the source's max.compaction.lag.ms.
    create(pair.old, "ledger", **{"min.compaction.lag.ms": "2000"})
    write(pair.old, "ledger", [b"entry"])
    pair.copy()
    old, new = (effective_settings(broker.bootstrap, "ledger") for broker in (pair.old, pair.new))
    assert {name for name in old if old[name] != new[name]} == {"flush.messages"}
    run(pair.old, "config set --all-brokers log.retention.ms=3600000")
    assert "klamm config set --topic ledger retention.ms=3600000" in pair.switches()
    assert effective_settings(pair.new.bootstrap, "ledger")["retention.ms"] == str(2160 * 3_600_000)


def test_a_copied_connector_starts_after_the_switch_without_a_request(pair):
    ports = [quiet_port(), quiet_port()]
    old, new = ({"klamm.connect.listeners": f"http://127.0.0.1:{port}"} for port in ports)
    pair.start(new=new, **old)
    settings = {"connector.class": "DatagenConnector", "kafka.topic": "users", "quickstart": "users", "max.interval": 1000}
    request = urllib.request.Request(
        f"http://127.0.0.1:{ports[0]}/connectors/users/config", json.dumps(settings).encode(), {"Content-Type": "application/json"}, method="PUT"
    )
    eventually(lambda: urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60).read(), "the connector")
    eventually(lambda: end(pair.old.bootstrap, "users", 0) > 0, "its first record")
    pair.copy()
    pair.old.kill9()
    copied = end(pair.new.bootstrap, "users", 0)
    run(pair.new, "mirror --switch")
    eventually(lambda: end(pair.new.bootstrap, "users", 0) > copied + 1, "its records in the new cluster", 90)


MARKED = b"marked-record"


class Line:
    """Passes connections on to a port. It replaces some bytes in responses, and can hold them once a marked record is sent."""

    def __init__(self, port, to, swap=(b"", b"")):
        self.to, self.swap, self.sent, self.marked = to, swap, 0, 0
        self.counting = threading.Lock()
        self.holds_after_marked, self.goes_on = False, threading.Event()
        self.server = socket.create_server(("127.0.0.1", port))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with suppress(OSError):
            while near := self.server.accept()[0]:
                far = socket.create_connection(("127.0.0.1", self.to))
                for way in (near, far, False), (far, near, True):
                    threading.Thread(target=self.forward, args=way, daemon=True).start()

    def forward(self, source, target, is_response):
        """Reads whole frames, since a read can end inside the bytes that the line looks for."""
        with suppress(OSError), source, source.makefile("rb") as frames:
            while size := frames.read(4):
                frame = frames.read(int.from_bytes(size, "big"))
                if not is_response:
                    with self.counting:
                        self.sent += len(frame)
                        self.marked += frame.count(MARKED)
                elif self.holds_after_marked and self.marked:
                    self.goes_on.wait(60)
                target.sendall(size + (frame.replace(*self.swap) if is_response else frame))


def with_line(**line):
    """The settings of a broker with a listener behind a line, the line's address, and the line."""
    own, inner, outer = quiet_port(), quiet_port(), quiet_port()
    settings = {
        "listeners": f"PLAINTEXT://127.0.0.1:{own},FAR://127.0.0.1:{inner}",
        "advertised.listeners": f"PLAINTEXT://127.0.0.1:{own},FAR://127.0.0.1:{outer}",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,FAR:PLAINTEXT,CONTROLLER:PLAINTEXT",
    }
    return settings, f"127.0.0.1:{outer}", Line(outer, inner, **line)


def test_a_setting_of_another_vendor_is_named_and_can_be_left_behind(pair):
    settings, far, line = with_line(swap=(b"message.timestamp.before.max.ms", b"confluent.placement.constraints"))
    with line.server:
        pair.start(**settings)
        create(pair.old, "orders", **{"message.timestamp.before.max.ms": "86400000", "segment.ms": "123456"})
        write(pair.old, "orders", [b"order"])
        words = ["mirror", "--from", far, "--bootstrap", pair.new.bootstrap, "--switch", "--quiet-period", "0"]
        for more in ["--dry-run"], [], ["--dry-run"], ["--accept-missing", "settings"]:
            well, said = klamm(*words, *more)
            assert well == ("settings" in more) and "without its setting confluent.placement.constraints" in said, said
    assert effective_settings(pair.new.bootstrap, "orders")["segment.ms"] == "123456"


def test_the_records_of_many_partitions_do_not_wait_for_each_other(pair):
    settings, far, line = with_line()
    with line.server:
        pair.start(new=settings)
        create(pair.old, "events", 200)
        pair.copy()  # A mirror that has no leader yet would miss the first round.
        write(pair.old, "events", [MARKED] * 200, partitions=200)
        line.holds_after_marked = True
        pair.followers.append(Follower(pair.old, pair.new, destination=far))
        eventually(lambda: line.marked >= 200, "all records are sent before the first response", 25)
        line.goes_on.set()
        eventually(lambda: end(pair.new.bootstrap, "events", 199) == 1, "the last record")


def test_a_small_topic_does_not_wait_for_the_backlog_of_a_large_one(pair):
    settings, far, line = with_line()
    with line.server:
        pair.start(new=settings)
        create(pair.old, "clicks", 20)
        create(pair.old, "payments")
        pair.copy()  # A mirror that has no leader yet would miss the first round.
        write(pair.old, "clicks", [bytes(900_000)] * 60, partitions=20)
        write(pair.old, "payments", [MARKED + bytes(900_000)])
        line.holds_after_marked = True
        pair.followers.append(Follower(pair.old, pair.new, destination=far))
        eventually(lambda: line.marked, "the payment")
        assert line.sent < 40_000_000, "it is in the second of three fetches"
        line.goes_on.set()
