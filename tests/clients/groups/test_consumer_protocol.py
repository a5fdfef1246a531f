"""Groups of the consumer protocol (KIP-848) beyond what every client line can do: static members, patterns, settings of a
group, Kafka's own tools, and what lies in the log."""

import json
import re
import subprocess
import time

import pytest
from broker import kafka_launcher, klamm_binary
from client import Record, eventually, load
from conftest import create
from confluent_kafka import Consumer

needs_kafka = pytest.mark.skipif(kafka_launcher() is None, reason="KLAMM_KAFKA names no Apache Kafka")


class Member:
    """A consumer that says what it was given and what was taken from it."""

    def __init__(self, bootstrap, group, topics, **options):
        self.lost = []
        self.consumer = Consumer(
            {
                "bootstrap.servers": bootstrap,
                "log_level": 2,
                "group.id": group,
                "group.protocol": "consumer",
                "auto.offset.reset": "earliest",
                "topic.metadata.refresh.interval.ms": 1000,
                **{name.replace("_", "."): value for name, value in options.items()},
            }
        )
        self.consumer.subscribe(topics, on_revoke=lambda _, places: self.lost.extend(places))

    def has(self):
        self.consumer.poll(0.1)
        return {(place.topic, place.partition) for place in self.consumer.assignment()}

    def close(self):
        self.consumer.close()


@pytest.fixture
def join(broker, fresh):
    """Lets members join one group."""
    group, running = fresh("group"), []

    def start(topics, **options):
        running.append(Member(broker.bootstrap, group, topics, **options))
        return running[-1]

    start.group = group
    yield start
    for member in running:
        member.close()


def tool(broker, name, *arguments):
    """What a tool of Kafka says."""
    command = [kafka_launcher(), "tool", name, "--bootstrap-server", broker.bootstrap, *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_a_static_member_finds_its_partitions_again(topic, join):
    one, other = join([topic], group_instance_id="one"), join([topic], group_instance_id="other")
    eventually(lambda: len(one.has()) + len(other.has()) == 3 and one.has() and other.has(), "shared by two")
    had = one.has()
    one.close()
    other.lost.clear()
    again = join([topic], group_instance_id="one")
    eventually(lambda: other.has() and again.has() == had, "the same partitions for the one that is back")
    assert other.lost == [], "the other one kept what it had"


def test_a_pattern_takes_in_topics_that_come_later(client, fresh, join):
    prefix = fresh("many")
    create(client, f"{prefix}-one", 1)
    member = join([f"^{prefix}-.*"])
    eventually(lambda: member.has() == {(f"{prefix}-one", 0)}, "the topic that is there")
    create(client, f"{prefix}-two", 1)
    create(client, fresh("other"), 1)
    eventually(lambda: member.has() == {(f"{prefix}-one", 0), (f"{prefix}-two", 0)}, "the one that came later")


def test_klamm_group_tells_of_such_a_group_and_moves_it(broker, client, topic, join):
    def klamm(*words):
        command = [klamm_binary(), "group", *words, "--bootstrap-server", broker.bootstrap, "--format", "json"]
        return json.loads(subprocess.run(command, check=True, capture_output=True, timeout=60).stdout)

    client.produce(topic, [Record(0, b"old", timestamp=int(time.time() - 3600) * 1000), Record(0, b"new")])
    member = join([topic], client_id="reader", enable_auto_commit=False)
    eventually(lambda: len(member.has()) == 3, "all three")
    described = klamm("describe", join.group)
    assert (described["type"], described["assignor"]) == ("consumer", "uniform")
    assert [(one["client"], len(one["partitions"])) for one in described["members"]] == [("reader", 3)]
    member.close()
    eventually(lambda: klamm("describe", join.group)["state"] == "Empty", "an empty group")
    assert {row["group"]: row["type"] for row in klamm("list")}[join.group] == "consumer"
    klamm("reset-offsets", join.group, "--topic", topic, "--to-earliest", "--execute")
    (behind,) = [row for row in klamm("lag", join.group) if row["lag"]]
    assert behind["lag"] == 2 and behind["lag_seconds"] >= 3600
    klamm("delete", join.group, "--execute")
    assert join.group not in [row["group"] for row in klamm("list")]


@needs_kafka
def test_kafkas_tools_read_and_tell_of_such_a_group(broker, client, topic, fresh, join):
    client.produce(topic, [Record(n % 3, b"%d" % n) for n in range(30)])
    said = tool(
        broker,
        "kafka-console-consumer",
        *("--topic", topic, "--group", fresh("console"), "--from-beginning", "--max-messages", "30"),
        *("--consumer-property", "group.protocol=consumer", "--timeout-ms", "60000"),
    )
    assert sorted(int(line) for line in said.splitlines() if line.isdigit()) == list(range(30)), said

    member = join([topic], client_id="reader")
    eventually(lambda: len(member.has()) == 3, "all three")

    def all_is_committed():
        member.consumer.consume(30, 0.5)
        return set(client.committed(topic, join.group, [0, 1, 2]).values()) == {10}

    eventually(all_is_committed, "the commits")
    rows = [line.split() for line in tool(broker, "kafka-consumer-groups", "--describe", "--group", join.group).splitlines()]
    shown = {tuple(row[2:6]) for row in rows if row and row[0] == join.group}
    assert shown == {(str(partition), "10", "10", "0") for partition in range(3)}, rows
    members = tool(broker, "kafka-consumer-groups", "--describe", "--group", join.group, "--members", "--verbose")
    assert re.search(rf"{join.group}.* reader .*{topic}\(0,1,2\)|{topic}:0,1,2", members), members
    state = tool(broker, "kafka-consumer-groups", "--describe", "--group", join.group, "--state")
    assert re.search(r"uniform +Stable +.*1$", state, re.MULTILINE), state
    assert re.search(rf"{join.group} +Consumer", tool(broker, "kafka-consumer-groups", "--list", "--type")), "its kind"


@needs_kafka
def test_a_group_has_settings_of_its_own(broker, join):
    of_group = ["--entity-type", "groups", "--entity-name", join.group]
    tool(broker, "kafka-configs", "--alter", *of_group, "--add-config", "consumer.heartbeat.interval.ms=2000")
    assert "consumer.heartbeat.interval.ms=2000" in tool(broker, "kafka-configs", "--describe", *of_group)
    tool(broker, "kafka-configs", "--alter", *of_group, "--delete-config", "consumer.heartbeat.interval.ms")
    assert "consumer.heartbeat.interval.ms" not in tool(broker, "kafka-configs", "--describe", *of_group)


@needs_kafka
def test_kafka_reads_the_records_of_such_a_group(own_broker, fresh):
    client = load("confluent").Client(own_broker.bootstrap)
    topic, group = create(client, fresh("events"), 2), fresh("group")
    member = Member(own_broker.bootstrap, group, [topic], group_instance_id="one")
    eventually(lambda: len(member.has()) == 2, "both")
    member.close()
    own_broker.stop()
    logs = own_broker.log_dir.glob("__consumer_offsets-*/*.log")
    files = ",".join(str(path) for path in logs if path.stat().st_size)
    command = [kafka_launcher(), "tool", "kafka-dump-log", "--offsets-decoder", "--files", files]
    said = subprocess.run(command, capture_output=True, text=True, timeout=120).stdout
    # The group, its member, the assignment, what the member is to have, and what it has.
    kinds = set(re.findall(r'key: \{"type":"(\d+)".*?payload: \{"version":"0"', said))
    assert kinds == {"3", "5", "6", "7", "8"}, said
