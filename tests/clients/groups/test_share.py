"""Share groups (KIP-932) with real clients: librdkafka's share consumer, and Kafka's own tools where KLAMM_KAFKA names them."""

import json
import os
import subprocess
import time
import urllib.request
import uuid

import confluent_kafka
import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, ResourceType

from broker import kafka_launcher, klamm_binary, quiet_port, start
from client import eventually

if not hasattr(confluent_kafka, "ShareConsumer"):
    pytest.skip("this confluent-kafka has no share consumer", allow_module_level=True)

DEADLINE = 60


@pytest.fixture(scope="module")
def broker():
    under_test = start(restartable=True, **{
        "klamm.admin.listeners": f"http://127.0.0.1:{quiet_port()}",
        "share.coordinator.state.topic.num.partitions": 3,
        "group.share.min.session.timeout.ms": 6000,
        "group.share.session.timeout.ms": 6000,
        "group.share.min.heartbeat.interval.ms": 500,
        "group.share.heartbeat.interval.ms": 500,
    })
    yield under_test
    under_test.remove()


@pytest.fixture
def topic(broker):
    name = f"share-{uuid.uuid4().hex[:8]}"
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic(name, 2, 1)])[name].result(DEADLINE)
    return name


def configure(broker, group, **settings):
    """Settings of a group; most tests want to read what is there already."""
    settings = {"share.auto.offset.reset": "earliest", **{name.replace("_", "."): value for name, value in settings.items()}}
    entries = [
        ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET) for name, value in settings.items()
    ]
    resource = ConfigResource(ResourceType.GROUP, group, incremental_configs=entries)
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    for altered in admin.incremental_alter_configs([resource]).values():
        altered.result(DEADLINE)


def produce(broker, topic, values, **fields):
    producer = Producer({"bootstrap.servers": broker.bootstrap})
    for value in values:
        producer.produce(topic, str(value).encode(), **fields)
    assert producer.flush(DEADLINE) == 0


def consumer(broker, group, topic, **settings):
    member = confluent_kafka.ShareConsumer({"bootstrap.servers": broker.bootstrap, "group.id": group, **settings})
    member.subscribe([topic])
    return member


def read(members, wanted, seconds=DEADLINE):
    """Values that members get, until all that are wanted have come."""
    got, deadline = [], time.monotonic() + seconds
    while set(got) < set(wanted) and time.monotonic() < deadline:
        for member in members:
            for message in member.poll(0.2) or []:
                assert message.error() is None
                got.append(int(message.value()))
    return got


def test_members_share_what_comes_and_each_record_goes_to_one_of_them(broker, topic):
    group = f"g-{topic}"
    configure(broker, group)
    members = [consumer(broker, group, topic) for _ in range(3)]
    produce(broker, topic, range(300))
    try:
        assert sorted(read(members, range(300))) == list(range(300))
    finally:
        for member in members:
            member.close()


def test_what_is_acknowledged_stays_so_through_kill_9(broker, topic):
    group = f"g-{topic}"
    configure(broker, group)
    produce(broker, topic, range(100))
    member = consumer(broker, group, topic)
    got = read([member], range(100))
    assert sorted(got) == list(range(100))
    assert not [error for error in member.commit_sync().values() if error]
    member.close()
    broker.kill9()
    broker.start()
    produce(broker, topic, range(100, 110))
    member = consumer(broker, group, topic)
    try:
        assert sorted(read([member], range(100, 110))) == list(range(100, 110))
    finally:
        member.close()


@pytest.mark.skipif(os.environ.get("KLAMM_AGAINST") == "kafka", reason="Kafka has no console")
def test_the_console_tells_how_many_records_are_not_processed(broker, topic):
    group = f"g-{topic}"
    configure(broker, group)
    produce(broker, topic, range(10))
    member = consumer(broker, group, topic)
    read([member], range(10))
    member.commit_sync()
    member.close()
    produce(broker, topic, range(10, 17))

    def told():
        url = f"{broker.settings['klamm.admin.listeners']}/api/v1/groups/{group}"
        with urllib.request.urlopen(url, timeout=DEADLINE) as answer:
            shown = json.load(answer)
        return (shown["kind"], shown["lag"]) == ("share", 7)

    eventually(told, "seven records are left")


def test_what_is_released_comes_again_and_what_is_rejected_does_not(broker, topic):
    group = f"g-{topic}"
    configure(broker, group)
    produce(broker, topic, range(30))
    member = consumer(broker, group, topic, **{"share.acknowledgement.mode": "explicit"})
    seen, deadline = {}, time.monotonic() + DEADLINE
    wanted = {value: 3 if value % 3 == 1 else 1 for value in range(30)}
    try:
        while seen != wanted and time.monotonic() < deadline:
            for message in member.poll(0.2) or []:
                value = int(message.value())
                seen[value] = seen.get(value, 0) + 1
                kind = confluent_kafka.AcknowledgeType
                again = kind.ACCEPT if seen[value] == 3 else kind.RELEASE
                member.acknowledge(message, [kind.ACCEPT, again, kind.REJECT][value % 3])
        assert seen == wanted
        assert not [error for error in member.commit_sync().values() if error]
    finally:
        member.close()


def test_records_come_at_their_time_and_in_the_order_of_their_keys(broker, topic):
    group = f"g-{topic}"
    configure(broker, group, klamm_share_delays_enable="true", klamm_share_order="key")
    due = int(time.time()) + 5
    at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(due))
    producer = Producer({"bootstrap.servers": broker.bootstrap, "compression.type": "zstd"})
    producer.produce(topic, "-1", headers={"klamm.deliver.after.ms": "3600000"})
    for value in range(30):
        producer.produce(topic, str(value), key=str(value % 5), headers={"klamm.deliver.at": at} if value == 7 else {})
    assert producer.flush(DEADLINE) == 0
    members = [consumer(broker, group, topic) for _ in range(2)]
    got = read(members, range(30))
    assert time.time() >= due
    for member in members:
        member.close()
    for key in range(5):
        assert [value for value in got if value % 5 == key] == list(range(key, 30, 5))


def test_klamm_group_tells_of_a_share_group_and_moves_it(broker, topic):
    group = f"g-{topic}"

    def klamm(verb, *arguments):
        where = ["--bootstrap-server", broker.bootstrap, "--format", "json"]
        command = [klamm_binary(), "group", *where, verb, *arguments]
        return subprocess.run(command, check=True, capture_output=True, text=True, timeout=DEADLINE).stdout

    def lag():
        return sum(row["lag"] for row in json.loads(klamm("lag", group)))

    configure(broker, group)
    produce(broker, topic, range(10), timestamp=int(time.time() - 3600) * 1000)
    member = consumer(broker, group, topic)
    read([member], range(10))
    member.commit_sync()
    assert '"share"' in klamm("describe", group)
    member.close()
    assert lag() == 0
    klamm("reset-offsets", group, "--all-topics", "--to-earliest", "--execute")
    assert lag() == 10
    assert max(row["lag_seconds"] for row in json.loads(klamm("lag", group))) >= 3600
    klamm("delete", group, "--execute")
    assert group not in klamm("list")


# ---- Kafka's own

kafka = pytest.mark.skipif(kafka_launcher() is None, reason="KLAMM_KAFKA names no Kafka")


def tool(name, broker, *arguments):
    command = [kafka_launcher(), "tool", name, "--bootstrap-server", broker.bootstrap, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=2 * DEADLINE)
    return done.stdout + done.stderr


@kafka
def test_the_java_consumer_reads_and_the_tools_tell_how_far_the_group_is(broker, topic):
    group = f"g-{topic}"
    configure(broker, group)
    produce(broker, topic, range(20))
    out = tool("kafka-console-share-consumer", broker, "--topic", topic, "--group", group, "--max-messages", "20",
               "--timeout-ms", "40000")
    assert sorted(int(line) for line in out.splitlines() if line.isdigit()) == list(range(20)), out
    described = tool("kafka-share-groups", broker, "--describe", "--group", group)
    rows = [line.split() for line in described.splitlines() if topic in line]
    assert [row[4] for row in rows] and {row[4] for row in rows} == {"0"}, described
    out = tool("kafka-share-groups", broker, "--reset-offsets", "--to-earliest", "--topic", topic, "--group", group,
               "--execute")
    described = tool("kafka-share-groups", broker, "--describe", "--group", group)
    rows = [line.split() for line in described.splitlines() if topic in line]
    assert sum(int(row[4]) for row in rows) == 20, out + described
    out = tool("kafka-share-groups", broker, "--delete", "--group", group)
    assert "successful" in out.lower(), out


@kafka
def test_the_java_consumer_hears_that_its_acknowledgements_are_stored(broker, topic):
    group = f"g-{topic}"
    configure(broker, group)
    produce(broker, topic, range(50))
    out = tool("kafka-verifiable-share-consumer", broker, "--topic", topic, "--group-id", group, "--max-messages", "50",
               "--acknowledgement-mode", "sync")
    events = [json.loads(line) for line in out.splitlines() if line.startswith("{")]
    acknowledged = [event for event in events if event["name"] == "offsets_acknowledged"]
    assert sum(event["count"] for event in acknowledged) == 50, out
    assert all(event["success"] for event in acknowledged), out
