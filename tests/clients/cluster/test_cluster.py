"""A cluster of three brokers under real clients, which lose one of them after the other."""

import itertools
import json
import os
import shutil
import subprocess
import sys
import time
import uuid

import pytest
import broker as brokers
from client import eventually
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewPartitions, NewTopic
from nodes import Cluster, needs_kafka, tool
from numbered import Writer, audit, read_all
from seen import watermarks

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)


@pytest.fixture(scope="module")
def cluster(request):
    made = Cluster()
    failed_before = request.session.testsfailed
    try:
        yield made
        said = made.said()
        assert not any("panicked" in text for text in said.values()), said
    finally:
        if request.session.testsfailed > failed_before:
            for node, text in made.said().items():
                print(f"broker {node} ends with\n{text[-3000:]}", file=sys.stderr)
        made.remove()


@pytest.fixture
def admin(cluster):
    made = cluster.admin()
    eventually(lambda: len(made.list_topics().brokers) == 3, "three brokers")
    return made


def move(cluster, folder, topic, replicas, *options):
    """Has the topic's first partition move to other replicas; gives the options that name this plan."""
    plan = folder / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, "replicas": replicas}]}))
    tool(cluster, "kafka-reassign-partitions", "--reassignment-json-file", str(plan), "--execute", *options)
    return ["--reassignment-json-file", str(plan)]


def leaders(admin, topic):
    partitions = admin.list_topics(topic).topics[topic].partitions
    return {index: partition.leader for index, partition in partitions.items()}


def in_sync(admin, topic):
    partitions = admin.list_topics(topic).topics[topic].partitions.values()
    return min(len(partition.isrs) for partition in partitions) if partitions else 0


@pytest.fixture
def topic(admin):
    name = f"events-{uuid.uuid4().hex[:8]}"
    new = NewTopic(name, num_partitions=3, replication_factor=3, config={"min.insync.replicas": "2"})
    admin.create_topics([new], operation_timeout=20)[name].result(30)
    eventually(lambda: name in admin.list_topics().topics and in_sync(admin, name) == 3, "three replicas in sync")
    return name


def test_the_lag_of_a_group_counts_what_any_broker_leads(cluster, admin):
    eventually(lambda: cluster.metrics(1)["klamm_brokers_active"] == 3, "three brokers that take part")
    topic = f"spread-{uuid.uuid4().hex[:8]}"
    new = NewTopic(topic, num_partitions=3, replica_assignment=[[1], [2], [3]])
    admin.create_topics([new], operation_timeout=20)[topic].result(30)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    for partition in range(3):
        producer.produce(topic, b"late", partition=partition)
    assert producer.flush(30) == 0
    group = f"readers-{uuid.uuid4().hex[:8]}"
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": group})
    offsets = [TopicPartition(topic, partition, 0) for partition in range(3)]
    eventually(lambda: consumer.commit(offsets=offsets, asynchronous=False), "the commit")
    consumer.close()
    of_group = f'{{group="{group}",topic="{topic}"}}'

    def told(what):
        all_told = (cluster.metrics(node).get(f"klamm_group_lag_{what}{of_group}") for node in cluster.nodes)
        return [value for value in all_told if value is not None]

    eventually(lambda: told("records") == [3], "its coordinator alone tells it, and all of it")
    (late,) = eventually(lambda: told("seconds"), "the lag in seconds")
    assert 0 <= late < 60


def test_busy_partitions_do_not_hide_a_stuck_one(cluster, admin):
    """Each broker leads 40 partitions. The stuck one comes last at its leader, and its committed record is deleted."""
    topic, group = f"busy-{uuid.uuid4().hex[:8]}", f"billing-{uuid.uuid4().hex[:8]}"
    new = NewTopic(topic, num_partitions=120, replica_assignment=[[1 + partition % 3] for partition in range(120)])
    admin.create_topics([new], operation_timeout=20)[topic].result(30)
    eventually(lambda: topic in admin.list_topics().topics, "each broker knows the topic")
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": group})
    eventually(lambda: consumer.commit(offsets=[TopicPartition(topic, 0, 0)], asynchronous=False), "the first commit")
    coordinator = admin.describe_consumer_groups([group])[group].result(30).coordinator.id
    stuck = max(partition for partition in range(120) if 1 + partition % 3 != coordinator)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    for _ in range(2):
        producer.produce(topic, b"old", partition=stuck, timestamp=int(time.time() - 3600) * 1000)
        assert producer.flush(30) == 0
    for deleted in admin.delete_records([TopicPartition(topic, stuck, 1)]).values():
        deleted.result(30)
    offsets = itertools.count()

    def lag_after_all_others_have_moved():
        offset = next(offsets)
        for partition in range(120):
            producer.produce(topic, b"new", partition=partition)
        assert producer.flush(30) == 0
        commits = [TopicPartition(topic, partition, 0 if partition == stuck else offset) for partition in range(120)]
        consumer.commit(offsets=commits, asynchronous=False)
        series = f'klamm_group_lag_seconds{{group="{group}",topic="{topic}"}}'
        return max(cluster.metrics(node).get(series, 0) for node in cluster.nodes)

    try:
        eventually(lambda: lag_after_all_others_have_moved() >= 3600, "a lag of an hour", seconds=120)
        command = [cluster.nodes[1].binary, "group", "lag", "--format", "json", "--bootstrap", cluster.bootstrap]
        rows = json.loads(subprocess.run(command, capture_output=True, timeout=60, check=True).stdout)
        assert next(row["lag_seconds"] for row in rows if row["group"] == group) >= 3600
    finally:
        consumer.close()
        admin.delete_topics([topic], operation_timeout=20)[topic].result(30)


def test_what_is_acknowledged_survives_every_leader(cluster, admin, topic):
    writer = Writer(cluster.bootstrap, topic)
    gaps = []
    eventually(lambda: len(writer.acked) > 500, "records before the first death")
    for node in (1, 2, 3):
        writer.longest_gap()
        cluster.nodes[node].kill9()
        died = time.monotonic()
        eventually(lambda: min(writer.last.values()) > died + 0.2, f"records of every partition without broker {node}")
        gaps.append(writer.longest_gap())
        cluster.nodes[node].start()
        eventually(lambda: in_sync(admin, topic) == 3, f"broker {node} in sync again")
    acked = writer.end()
    assert not writer.refused, writer.refused[:3]
    found = read_all(cluster.bootstrap, topic)
    where = dict(found)
    assert len(where) == len(found), "a record is there twice"
    assert where == acked
    for partition in range(3):
        values = [value for value, (index, _) in found if index == partition]
        assert values == sorted(values), "records keep their order"
    print(f"longest pause of the producer at each death: {[round(gap, 2) for gap in gaps]} s, {len(acked)} records")


def test_a_rolling_restart_loses_nothing(cluster, admin, topic):
    writer = Writer(cluster.bootstrap, topic)
    gaps = []
    for node in (1, 2, 3):
        eventually(lambda: in_sync(admin, topic) == 3, "three replicas in sync")
        writer.longest_gap()
        cluster.nodes[node].stop()
        cluster.nodes[node].start()
        gaps.append(writer.longest_gap())
    eventually(lambda: in_sync(admin, topic) == 3, "three replicas in sync")
    audit(cluster.bootstrap, writer)
    print(f"longest pause of the producer at each restart: {[round(gap, 2) for gap in gaps]} s")


def test_a_broker_that_stands_still_is_replaced(cluster, admin, topic):
    writer = Writer(cluster.bootstrap, topic)
    eventually(lambda: len(writer.acked) > 500, "records before the pause")
    node = leaders(admin, topic)[0]
    others = ",".join(each.bootstrap for other, each in cluster.nodes.items() if other != node)
    writer.longest_gap()
    cluster.pause(node)
    try:
        began = time.monotonic()
        fresh = Producer({"bootstrap.servers": others, "message.timeout.ms": 90_000})
        said = []
        fresh.produce(topic, b"-1", partition=0, on_delivery=lambda error, _: said.append(error))
        assert fresh.flush(90) == 0 and said == [None]
        took = time.monotonic() - began
    finally:
        cluster.resume(node)
    eventually(lambda: in_sync(admin, topic) == 3, "three replicas in sync")
    acked = writer.end()
    where = dict(read_all(cluster.bootstrap, topic))
    assert where.pop(-1) and where == acked
    print(f"a fresh producer was through after {took:.2f} s")


def test_a_group_goes_on_where_it_was_when_its_coordinator_dies(cluster, admin, topic):
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    for number in range(300):
        producer.produce(topic, str(number), partition=number % 3)
    assert producer.flush(30) == 0
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": f"group-{topic}", "auto.offset.reset": "earliest"}
    seen = []

    def read(consumer, count):
        deadline = time.monotonic() + 120
        while len(seen) < count:
            assert time.monotonic() < deadline, f"{len(seen)} of {count}"
            message = consumer.poll(0.5)
            if message is not None and message.error() is None:
                seen.append(int(message.value()))

    consumer = Consumer({**settings, "enable.auto.commit": False})
    consumer.subscribe([topic])
    read(consumer, 120)
    consumer.commit(asynchronous=False)
    consumer.close()
    partition = admin.list_topics("__consumer_offsets").topics["__consumer_offsets"].partitions
    assert min(len(each.replicas) for each in partition.values()) == 3
    for node in {each.leader for each in partition.values()} - {-1}:
        cluster.nodes[node].kill9()
        cluster.nodes[node].start()
    consumer = Consumer({**settings, "enable.auto.commit": False})
    consumer.subscribe([topic])
    read(consumer, 300)
    consumer.close()
    assert sorted(seen) == list(range(300)), "each record once"


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_running_group_reads_partitions_that_are_added(cluster, admin, topic, protocol):
    at = {"bootstrap.servers": cluster.bootstrap, "topic.metadata.refresh.interval.ms": 500}
    group = {"group.id": f"group-{topic}", "group.protocol": protocol, "auto.offset.reset": "earliest"}
    beats = {"heartbeat.interval.ms": 500} if protocol == "classic" else {}
    # Kafka's defaults. librdkafka drops a response that takes longer than the interval, and with it an assignment.
    times = {"consumer.heartbeat.interval.ms": "5000", "consumer.session.timeout.ms": "45000"}
    entries = [ConfigEntry(name, value, incremental_operation=AlterConfigOpType.SET) for name, value in times.items()]
    resource = ConfigResource("group", group["group.id"], incremental_configs=entries)
    admin.incremental_alter_configs([resource])[resource].result(30)
    members, seen = [Consumer(at | group | beats) for _ in range(2)], []

    def has_read(count):
        messages = [message for member in members for message in member.consume(100, 0.05) if not message.error()]
        seen.extend(message.partition() for message in messages)
        return len(seen) >= count and [len(member.assignment()) for member in members].count(0) == 0

    try:
        for member in members:
            member.subscribe([topic])
        eventually(lambda: has_read(0), "both members have partitions", 60)
        admin.create_partitions([NewPartitions(topic, 6)], operation_timeout=20)[topic].result(30)
        eventually(lambda: len(leaders(admin, topic)) == 6, "six partitions")
        producer = Producer(at)
        for partition in range(6):
            producer.produce(topic, b"", partition=partition)
        assert producer.flush(30) == 0
        eventually(lambda: has_read(6) and len(set(seen)) == 6, "a record of each partition", 60)
        owned = lambda: sorted(each.partition for member in members for each in member.assignment())
        eventually(lambda: has_read(6) and owned() == [*range(6)], "one owner for each partition", 60)
    finally:
        for member in members:
            member.close()


def test_a_transaction_spans_partitions_of_several_brokers(cluster, admin, topic):
    assert len(set(leaders(admin, topic).values())) > 1
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": f"tx-{topic}"})
    producer.init_transactions(60)
    for commits in (True, False, True):
        producer.begin_transaction()
        for partition in range(3):
            producer.produce(topic, b"1" if commits else b"0", partition=partition)
        producer.flush(30)
        producer.commit_transaction(60) if commits else producer.abort_transaction(60)
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "tx", "isolation.level": "read_committed"}
    consumer = Consumer(settings)
    consumer.assign([TopicPartition(topic, index, 0) for index in range(3)])
    seen = []
    deadline = time.monotonic() + 30
    while len(seen) < 6 and time.monotonic() < deadline:
        seen += [message.value() for message in consumer.consume(10, 0.5)]
    seen += [message.value() for message in consumer.consume(10, 1.0)]
    consumer.close()
    assert seen == [b"1"] * 6


def test_a_transaction_ends_where_its_partition_was_away(cluster, admin):
    topic = f"single-{uuid.uuid4().hex[:8]}"
    admin.create_topics([NewTopic(topic, 3, 1)])[topic].result(20)
    eventually(lambda: set(leaders(admin, topic).values()) == {1, 2, 3}, "one leader on each broker")
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": f"tx-{topic}"})
    producer.init_transactions(60)
    producer.begin_transaction()
    for partition in range(3):
        producer.produce(topic, b"1", partition=partition)
    producer.flush(30)
    away = leaders(admin, topic)[0]
    cluster.nodes[away].kill9()
    eventually(lambda: leaders(admin, topic)[0] == -1, "the partition has no leader")
    producer.commit_transaction(60)
    cluster.nodes[away].start()
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "tx", "isolation.level": "read_committed"})
    consumer.assign([TopicPartition(topic, 0, 0)])
    seen = consumer.consume(1, 60)
    consumer.close()
    assert [message.value() for message in seen] == [b"1"]


@needs_kafka
def test_an_idle_topic_is_whole_where_it_has_moved_to(cluster, admin, tmp_path):
    topic = f"moved-{uuid.uuid4().hex[:8]}"
    admin.create_topics([NewTopic(topic, 1, replica_assignment=[[1]])])[topic].result(20)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    for number in range(100):
        producer.produce(topic, str(number), partition=0)
    assert producer.flush(30) == 0
    move(cluster, tmp_path, topic, [2])
    eventually(lambda: leaders(admin, topic)[0] == 2, "the new leader")
    assert watermarks(cluster.bootstrap, topic, 1) == [(0, 100)]


def test_any_broker_takes_what_the_controller_decides(cluster, admin):
    for node in cluster.nodes.values():
        name = f"by-{uuid.uuid4().hex[:8]}"
        asked = AdminClient({"bootstrap.servers": node.bootstrap})
        asked.create_topics([NewTopic(name, 1, 1)])[name].result(20)
        eventually(lambda: name in asked.list_topics(timeout=10).topics, "the topic in the metadata")
        asked.delete_topics([name])[name].result(20)


@needs_kafka
def test_kafkas_own_tools_move_partitions_and_leaders(cluster, admin, topic, tmp_path):
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    for number in range(300):
        producer.produce(topic, str(number), partition=0)
    assert producer.flush(30) == 0
    before = admin.list_topics(topic).topics[topic].partitions[0].replicas
    goal = [before[2], before[0]]
    asked = move(cluster, tmp_path, topic, goal)
    eventually(lambda: admin.list_topics(topic).topics[topic].partitions[0].replicas == goal, "the new replicas")
    assert f"Reassignment of partition {topic}-0 is completed" in tool(cluster, "kafka-reassign-partitions", *asked, "--verify")
    tool(cluster, "kafka-leader-election", "--election-type", "preferred", "--topic", topic, "--partition", "0")
    eventually(lambda: leaders(admin, topic)[0] == goal[0], "the preferred leader")
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "tools"})
    consumer.assign([TopicPartition(topic, 0, 0)])
    seen = [int(message.value()) for message in consumer.consume(300, 30)]
    consumer.close()
    assert seen == list(range(300)), "the new leader has every record, in order"
    assert "CurrentVoters" in tool(cluster, "kafka-metadata-quorum", "describe", "--status")


@needs_kafka
def test_a_move_is_as_slow_as_its_throttle(cluster, admin, tmp_path):
    topic = f"slow-{uuid.uuid4().hex[:8]}"
    admin.create_topics([NewTopic(topic, 1, replica_assignment=[[1]])])[topic].result(20)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
    for _ in range(100):
        producer.produce(topic, os.urandom(100_000), partition=0)
        producer.poll(0)
    assert producer.flush(30) == 0
    began = time.monotonic()
    asked = move(cluster, tmp_path, topic, [2], "--throttle", "2000000")
    eventually(lambda: leaders(admin, topic)[0] == 2, "the new leader", 60)
    took = time.monotonic() - began
    assert took > 3, f"10 MB at 2 MB/s took {took:.1f} s"
    assert "Clearing topic-level throttles" in tool(cluster, "kafka-reassign-partitions", *asked, "--verify")


@needs_kafka
def test_a_broker_stays_ready_while_a_partition_moves_to_it(tmp_path):
    made = Cluster(**{"log.dirs": f"{tmp_path}/NODE"})
    try:
        admin = made.admin()
        admin.create_topics([NewTopic("events", 1, replica_assignment=[[1]])])["events"].result(20)
        producer = Producer({"bootstrap.servers": made.bootstrap})
        for _ in range(50):
            producer.produce("events", bytes(100_000))
        assert producer.flush(30) == 0
        move(made, tmp_path, "events", [2], "--throttle", "1000")
        eventually((tmp_path / "2/events-0").exists, "the new replica")
        assert '"partitions_behind":0' in made.get(2, "/health/in-sync")
        # The replica that is being added does not count for min.insync.replicas=2.
        errors = []
        producer.produce("events", b"1", on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(60) == 0 and errors == [None]
    finally:
        made.remove()


def test_internal_topics_grow_when_brokers_join():
    made = Cluster(**{"offsets.topic.num.partitions": 3})
    try:
        admin = made.admin()
        eventually(lambda: len(admin.list_topics().brokers) == 3, "the cluster has begun")
        made.nodes[3].kill9()

        def offsets():
            return admin.list_topics().topics["__consumer_offsets"].partitions.values()

        eventually(lambda: all(made.metrics(node)["klamm_brokers_active"] == 2 for node in (1, 2)), "the third broker is fenced")
        consumer = Consumer({"bootstrap.servers": made.bootstrap, "group.id": "early"})
        eventually(lambda: not consumer.committed([TopicPartition("t", 0)], 20)[0].error, "a coordinator")
        consumer.close()
        assert {len(partition.replicas) for partition in offsets()} == {2}
        made.nodes[3].start()
        eventually(lambda: {len(partition.isrs) for partition in offsets()} == {3}, "three replicas in sync", 60)
        eventually(lambda: len({partition.replicas[0] for partition in offsets()}) == 3, "each broker is to lead its part")
    finally:
        made.remove()


def test_a_leader_whose_directory_fails_is_replaced_without_a_restart(tmp_path):
    made = Cluster(**{"log.dirs": f"{tmp_path}/NODE-a,{tmp_path}/NODE-b"})
    try:
        admin = made.admin()
        admin.create_topics([NewTopic("events", 4, replica_assignment=[[1, 2, 3]] * 4)])["events"].result(20)
        producer = Producer({"bootstrap.servers": made.bootstrap, "enable.idempotence": True})

        def produce():
            for partition in range(4):
                producer.produce("events", b"1", partition=partition)
            assert producer.flush(60) == 0

        produce()
        lost = {int(found.name.rsplit("-", 1)[1]) for found in (tmp_path / "1-b").glob("events-*")}
        assert 0 < len(lost) < 4, "partitions are spread over the directories"
        # The running broker creates and renames files meanwhile.
        eventually(lambda: shutil.rmtree(tmp_path / "1-b", ignore_errors=True) or not (tmp_path / "1-b").exists(), "the removal")
        eventually(lambda: {at for at, leader in leaders(admin, "events").items() if leader != 1} == lost, "new leaders")
        produce()
        assert watermarks(made.bootstrap, "events", 4) == [(0, 2)] * 4
    finally:
        made.remove()


def test_logs_of_a_missing_directory_are_made_anew_only_where_others_have_them(tmp_path):
    made = Cluster()
    other = broker = None
    try:
        broker = brokers.Klamm(
            brokers.quiet_port(),
            **{
                "node.id": 9,
                "process.roles": "broker",
                "controller.quorum.voters": made.nodes[1].settings["controller.quorum.voters"],
                "log.dirs": f"{tmp_path}/a,{tmp_path}/b",
                **{f"klamm.{part}.listeners": "" for part in ("admin", "registry", "sql", "connect")},
            },
        )
        admin = made.admin()
        eventually(lambda: len(admin.list_topics().brokers) == 4, "the broker is registered")
        topics = [NewTopic("alone", 4, replica_assignment=[[9]] * 4), NewTopic("copied", 4, replica_assignment=[[9, 1]] * 4)]
        for made_topic in admin.create_topics(topics, operation_timeout=20).values():
            made_topic.result(20)
        producer = Producer({"bootstrap.servers": made.bootstrap, "enable.idempotence": True})
        for partition in range(8):
            producer.produce(["alone", "copied"][partition % 2], b"1", partition=partition // 2)
        assert producer.flush(60) == 0
        broker.kill9()
        away = {int(found.name.rsplit("-", 1)[1]) for found in (tmp_path / "b").glob("alone-*")}
        assert 0 < len(away) < 4, "partitions are spread over the directories"
        (tmp_path / "b").rename(tmp_path / "elsewhere")
        broker.start()
        eventually(lambda: in_sync(admin, "copied") == 2, "copied again", 60)
        here = {int(found.name.rsplit("-", 1)[1]) for found in tmp_path.glob("[ab]/alone-*")}
        assert here == {0, 1, 2, 3} - away

        broker.stop()
        shutil.rmtree(tmp_path / "b")
        (tmp_path / "elsewhere").rename(tmp_path / "b")
        broker.start()

        def ends():
            # A consumer keeps what it has heard of partitions without a leader.
            consumer = Consumer({"bootstrap.servers": made.bootstrap, "group.id": "all"})
            try:
                return [consumer.get_watermark_offsets(TopicPartition("alone", at), 5) for at in range(4)]
            except KafkaException as error:
                print(error)
                return None
            finally:
                consumer.close()

        assert eventually(ends, "the directory is there again") == [(0, 1)] * 4

        # Controllers of another cluster: the broker ends, and its logs stay where they are.
        broker.stop()
        other = Cluster()
        broker.settings["controller.quorum.voters"] = other.nodes[1].settings["controller.quorum.voters"]
        broker.start()
        assert broker.process.wait(60) != 0
        assert "the controllers belong to another cluster than log.dirs" in broker.log.read_text()
        assert len([*tmp_path.glob("[ab]/alone-?")]) == 4
    finally:
        for each in filter(None, (made, other, broker)):
            each.remove()


def test_followers_copy_though_their_leader_keeps_no_fetch_sessions():
    made = Cluster(**{"max.incremental.fetch.session.cache.slots": 0, "min.insync.replicas": 3})
    try:
        admin = made.admin()
        admin.create_topics([NewTopic("events", 3, 3)])["events"].result(20)
        producer = Producer({"bootstrap.servers": made.bootstrap, "enable.idempotence": True})
        for number in range(300):
            producer.produce("events", str(number), partition=number % 3)
            producer.poll(0)
        assert producer.flush(60) == 0
    finally:
        made.remove()


def test_a_produce_that_waits_for_a_follower_holds_no_memory_of_requests():
    """Its batch is long enough to be checked by a job."""
    cluster = Cluster(**{"broker.session.timeout.ms": 600_000, "replica.lag.time.max.ms": 600_000})
    try:
        admin = cluster.admin()
        admin.create_topics([NewTopic("slow", 1, 3)])["slow"].result(20)
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all", "compression.type": "lz4"})
        producer.produce("slow", b"first")
        assert producer.flush(30) == 0
        leader = producer.list_topics("slow", timeout=10).topics["slow"].partitions[0].leader
        # An active controller that stands still would be fenced at once.
        followers = (node for node in cluster.nodes if node != leader)
        cluster.pause(next(node for node in followers if not cluster.metrics(node)["klamm_controller_active"]))
        producer.produce("slow", os.urandom(200_000) + bytes(200_000))
        (log,) = cluster.nodes[leader].log_dir.glob("slow-0/*.log")
        eventually(lambda: log.stat().st_size > 200_000, "the batch in the leader's log")
        held = lambda: cluster.metrics(leader)['klamm_memory_bytes{purpose="requests"}']
        eventually(lambda: held() < 100_000, "free memory")
        assert producer.flush(0) == 1
        producer.purge()
    finally:
        cluster.remove()
