"""Streams groups (KIP-1071) with a real Kafka Streams application, `streams/WordCount.java`."""

import json
import subprocess
import time

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic, ResourceType

from broker import kafka_launcher, klamm_binary, start
from repeats import repeat, with_repeats
from word_count import CAN_BUILD, DEADLINE, Application, Counts, compiled, wait, write

if not CAN_BUILD:
    pytest.skip("there is no javac and mvn", allow_module_level=True)


@pytest.fixture(scope="module")
def classes():
    return compiled()


@pytest.fixture
def broker():
    under_test = start(restartable=True, **{
        "group.streams.min.session.timeout.ms": 6000,
        "group.streams.session.timeout.ms": 6000,
        "group.streams.min.heartbeat.interval.ms": 500,
        "group.streams.heartbeat.interval.ms": 500,
        "group.streams.initial.rebalance.delay.ms": 0,
    })
    admin = AdminClient({"bootstrap.servers": under_test.bootstrap})
    for created in admin.create_topics([NewTopic("lines", 3, 1), NewTopic("counts", 1, 1)]).values():
        created.result(DEADLINE)
    yield under_test
    under_test.remove()


@pytest.fixture
def run(classes, broker):
    started = []

    def one(**settings):
        started.append(Application(classes, broker, **settings))
        return started[-1]

    yield one
    for application in started:
        application.kill()


def described(broker):
    """What `klamm group describe` says, with the tasks' partitions by member."""
    return klamm_group(broker, "describe", "counter")


def klamm_group(broker, *words):
    said = subprocess.run([klamm_binary(), "group", *words, "--format", "json",
                           "--bootstrap-server", broker.bootstrap], capture_output=True, text=True, check=True)
    return json.loads(said.stdout)


def shares(broker):
    return sorted(len(member["partitions"]) for member in described(broker)["members"])


def has_committed(broker):
    """Without transactions, a crash repeats the counts of records whose offsets are not committed yet."""
    return not any(row["lag"] for row in klamm_group(broker, "lag", "counter"))


@repeat
def test_an_application_counts_through_failures_of_itself_and_of_the_broker(broker, run):
    first = run()
    counts = Counts(broker)
    write(broker, "a b a", "b c", "a")
    wait("the first counts", lambda: counts.are(a=3, b=2, c=1), first)
    # The internal topics are as the application wants them.
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    topics = admin.list_topics(timeout=DEADLINE).topics
    for name, policy in (("counter-words-repartition", "delete"), ("counter-table-changelog", "compact")):
        assert len(topics[name].partitions) == 3
        resource = ConfigResource(ResourceType.TOPIC, name)
        settings = admin.describe_configs([resource])[resource].result(DEADLINE)
        assert settings["cleanup.policy"].value == policy
    # A second process takes half of the six tasks, which read a partition each.
    second = run()
    wait("an even share", lambda: shares(broker) == [3, 3], first, second)
    write(broker, "a", "b", "c")
    wait("counts of both", lambda: counts.are(a=4, b=3, c=2), first, second)
    wait("their offsets", lambda: has_committed(broker), first, second)
    # The group survives a crash of the broker.
    broker.kill9()
    broker.start()
    write(broker, "a", "b", "c")
    wait("counts after the crash", lambda: counts.are(a=5, b=4, c=3), first, second)
    wait("the even share", lambda: shares(broker) == [3, 3], first, second)
    wait("the offsets after the crash", lambda: has_committed(broker), first, second)
    # When a process is killed, the other one has all tasks again, with the counts so far.
    first.kill()
    wait("all tasks in one process", lambda: shares(broker) == [6], second)
    write(broker, "a", "b", "c")
    wait("counts of the other process", lambda: counts.are(a=6, b=5, c=4), second)


def test_an_application_in_transactions_has_copies_of_its_state(broker, run):
    command = [klamm_binary(), "config", "set", "--group", "counter", "streams.num.standby.replicas=1",
               "--bootstrap-server", broker.bootstrap]
    subprocess.run(command, check=True, capture_output=True)
    both = [run(processing_guarantee="exactly_once_v2") for _ in range(2)]
    counts = Counts(broker)
    write(broker, "a b", "b", "c")
    wait("the first counts", lambda: counts.are(a=1, b=2, c=1), *both)
    wait("an even share", lambda: shares(broker) == [3, 3], *both)
    both[0].kill()
    write(broker, "a b", "b", "c")
    wait("counts of the other process", lambda: counts.are(a=2, b=4, c=2), *both)


@pytest.mark.parametrize("protocol", with_repeats(["classic", "streams"], "classic"))
def test_counts_and_a_windowed_join_are_exact_through_crashes_of_broker_and_application(broker, run, protocol):
    where = {"bootstrap.servers": broker.bootstrap}
    admin = AdminClient(where)
    for created in admin.create_topics([NewTopic("marks", 3, 1), NewTopic("marked", 1, 1)]).values():
        created.result(DEADLINE)
    marks = Producer({**where, "partitioner": "murmur2"})
    marks.produce("marks", "?", key="a", timestamp=int(time.time() - 7200) * 1000)  # outside the window
    marks.produce("marks", "!", key="a")
    assert marks.flush(DEADLINE) == 0
    reader = Consumer({**where, "group.id": "joins"})
    reader.assign([TopicPartition("marked", 0, OFFSET_BEGINNING)])
    counts, joined = Counts(broker), []

    def has_all(rounds):
        joined.extend(message.value() for message in reader.consume(100, 0.2) if message.error() is None)
        return counts.are(a=2 * rounds, b=rounds) and joined == [b"a!"] * 2 * rounds

    settings = {"group_protocol": protocol, "processing_guarantee": "exactly_once_v2", "joins": "true"}
    if protocol == "classic":
        settings.update(session_timeout_ms=6000, heartbeat_interval_ms=500)
    application = run(**settings)
    write(broker, "a b", "a")
    wait("the first results", lambda: has_all(1), application)
    # Each crash comes while records are on their way.
    write(broker, "a b", "a")
    broker.kill9()
    broker.start()
    wait("results after the broker's crash", lambda: has_all(2), application)
    write(broker, "a b", "a")
    application.kill()
    application = run(**settings)
    write(broker, "a b", "a")
    wait("results from restored state", lambda: has_all(4), application)

    # `klamm group` treats both kinds alike.
    assert described(broker)["type"] == protocol
    application.kill()
    wait("an empty group", lambda: described(broker)["state"] == "Empty")
    klamm_group(broker, "reset-offsets", "counter", "--topic", "marks", "--to-earliest", "--execute")
    (behind,) = [row for row in klamm_group(broker, "lag", "counter") if row["topic"] == "marks" and row["lag"]]
    assert behind["lag"] == 2 and behind["lag_seconds"] >= 7200
    klamm_group(broker, "delete", "counter", "--execute")


def test_a_missing_topic_ends_the_application_with_the_reason(broker, run):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.delete_topics(["lines"])["lines"].result(DEADLINE)
    application = run(max_poll_interval_ms="2000")
    wait("the end", lambda: application.is_in("ERROR"), application)


@pytest.mark.skipif(kafka_launcher() is None, reason="KLAMM_KAFKA names no launcher with Kafka's tools")
def test_kafkas_own_tool_describes_resets_and_deletes_the_group(broker, run):
    application = run()
    counts = Counts(broker)
    write(broker, "a", "b", "c")
    wait("the first counts", lambda: counts.are(a=1, b=1, c=1), application)

    def tool(*words):
        done = subprocess.run([kafka_launcher(), "tool", "kafka-streams-groups", "--bootstrap-server",
                               broker.bootstrap, *words], capture_output=True, text=True, timeout=DEADLINE)
        return done.stdout + done.stderr

    assert "counter" in tool("--list")
    assert "Stable" in tool("--describe", "--group", "counter", "--state")
    assert "ACTIVE" in tool("--describe", "--group", "counter", "--members", "--verbose")
    assert "lines" in tool("--describe", "--group", "counter", "--offsets")
    application.process.stdin.close()
    application.process.wait(DEADLINE)
    wait("an empty group", lambda: described(broker)["state"] == "Empty")
    reset = ["--reset-offsets", "--group", "counter", "--input-topic", "lines", "--to-earliest", "--execute"]
    assert "lines" in tool(*reset)
    assert "successful" in tool("--delete", "--group", "counter")
    assert "counter" not in tool("--list")
