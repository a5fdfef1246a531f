"""Clients that reach one broker of three, at its loopback address, as they do through `kubectl port-forward`."""

import os
import shutil
import socket
import struct
import subprocess

import pytest
from client import eventually
from confluent_kafka import Consumer, KafkaError, Producer, ShareConsumer, TopicPartition
from confluent_kafka.admin import (
    AclBinding, AclOperation, AclPermissionType, AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic,
    ResourcePatternType, ResourceType,
)
from nodes import Cluster

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

PATIENCE = 60
PARTITIONS = [0, 1, 2]
# Names that differ in this letter have three different coordinators.
LETTERS = "abc"
USERS = 'username="node" password="node" user_node="node" user_admin="admin" user_alice="alice"'


@pytest.fixture(scope="module")
def cluster():
    made = Cluster(between="BROKERS", more=["CLIENTS"], **{
        "klamm.relay.listener.names": "CLIENTS",
        "advertised.listeners": "CLIENTS://pod-NODE.invalid:9092",
        "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,CLIENTS:SASL_PLAINTEXT,BROKERS:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "sasl.mechanism.inter.broker.protocol": "PLAIN",
        **{f"listener.name.{name}.plain.sasl.jaas.config": f"org.apache.kafka.common.security.plain.PlainLoginModule required {USERS};"
           for name in ("clients", "brokers")},
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS;User:node;User:admin",
        "offsets.topic.num.partitions": 3,
        "transaction.state.log.num.partitions": 3,
        "share.coordinator.state.topic.num.partitions": 3,
        "group.initial.rebalance.delay.ms": 0,
        "group.share.min.heartbeat.interval.ms": 500,
        "group.share.heartbeat.interval.ms": 500,
    })
    yield made
    made.remove()


def port(cluster, listener):
    return int(cluster.nodes[1].settings["listeners"].split(f"{listener}://127.0.0.1:")[1].split(",")[0])


def login(cluster, user="admin"):
    return {
        "bootstrap.servers": f"localhost:{port(cluster, 'CLIENTS')}", "broker.address.family": "v4",
        "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": user, "sasl.password": user,
    }


def done(futures):
    return [future.result(PATIENCE) for future in futures.values()]


def spread(cluster, topic):
    """Makes a topic with a partition on each broker, and waits until all of them know it and every earlier change."""
    admin = AdminClient(login(cluster))
    done(admin.create_topics([NewTopic(topic, 3, replica_assignment=[[1], [2], [3]])]))
    for node in cluster.nodes.values():
        # Metadata v0 for all topics.
        eventually(lambda: topic.encode() in ask(node.port, frame(3, 0, bytes(4))), "the topic on every broker")
    return topic


def produce(settings, topic, partitions=PARTITIONS):
    """Writes its number to each partition, and gives the error codes."""
    producer, errors = Producer(settings), []
    for partition in partitions:
        producer.produce(topic, str(partition), partition=partition, on_delivery=lambda error, _: errors.append(error and error.code()))
    assert producer.flush(PATIENCE) == 0
    return errors


def frame(key, version, body):
    return struct.pack(">ihhih", 10 + len(body), key, version, 0, -1) + body


def ask(at, *requests):
    """The answer to the last of these requests; empty if the broker closes the connection."""
    with socket.create_connection(("127.0.0.1", at), PATIENCE) as stream, stream.makefile("rb") as answers:
        try:
            for request in requests:
                stream.sendall(request)
                answer = answers.read(int.from_bytes(answers.read(4)))
        except ConnectionError:
            return b""
        return answer


@pytest.mark.parametrize("protocol, acks", [("classic", "all"), ("consumer", "0")])
def test_groups_of_every_coordinator_read_the_partitions_of_every_leader(cluster, protocol, acks):
    topic = spread(cluster, f"read-{protocol}")
    assert produce({**login(cluster), "acks": acks}, topic) == [None] * 3
    groups = [f"{protocol}-{letter}" for letter in LETTERS]
    settings = {**login(cluster), "group.protocol": protocol, "auto.offset.reset": "earliest"}
    consumers = [Consumer({**settings, "group.id": group, "enable.auto.commit": False}) for group in groups]
    for consumer in consumers:
        consumer.subscribe([topic])
    for consumer in consumers:
        assert sorted(int(message.value()) for message in consumer.consume(3, PATIENCE)) == PARTITIONS
        consumer.commit(asynchronous=False)
        assert [each.offset for each in consumer.committed([TopicPartition(topic, each) for each in PARTITIONS], PATIENCE)] == [1] * 3
        consumer.close()
    admin = AdminClient(login(cluster))
    assert {group.coordinator.id for group in done(admin.describe_consumer_groups(groups))} == {1, 2, 3}
    assert {group.group_id for group in admin.list_consumer_groups().result(PATIENCE).valid} >= set(groups)


def test_transactions_of_every_coordinator_commit(cluster):
    topic = spread(cluster, "transacted")
    for letter in LETTERS:
        producer = Producer({**login(cluster), "transactional.id": letter})
        producer.init_transactions(PATIENCE)
        producer.begin_transaction()
        for partition in PARTITIONS:
            producer.produce(topic, letter, partition=partition)
        producer.commit_transaction(PATIENCE)
    consumer = Consumer({**login(cluster), "group.id": topic, "isolation.level": "read_committed"})
    consumer.assign([TopicPartition(topic, partition, 0) for partition in PARTITIONS])
    assert sorted(message.value().decode() for message in consumer.consume(9, PATIENCE)) == sorted(LETTERS * 3)
    consumer.close()


def test_a_share_group_has_a_session_at_every_leader(cluster):
    admin = AdminClient(login(cluster))
    earliest = ConfigEntry("share.auto.offset.reset", "earliest", incremental_operation=AlterConfigOpType.SET)
    done(admin.incremental_alter_configs([ConfigResource(ResourceType.GROUP, "queue", incremental_configs=[earliest])]))
    topic = spread(cluster, "queued")
    member, seen = ShareConsumer({**login(cluster), "group.id": "queue"}), set()
    member.subscribe([topic])
    # The second round is read in sessions that exist.
    for count in (3, 6):
        produce(login(cluster), topic)
        eventually(lambda: seen.update((each.partition(), each.offset()) for each in member.poll(0.2)) or len(seen) == count, "all records")
    member.close()


def test_each_broker_describes_its_own_settings(cluster):
    admin = AdminClient(login(cluster))
    for node in "123":
        assert done(admin.describe_configs([ConfigResource(ResourceType.BROKER, node)]))[0]["node.id"].value == node


def test_other_brokers_apply_the_rights_of_the_client_and_not_those_of_the_relay(cluster):
    admin = AdminClient(login(cluster))
    done(admin.create_acls([
        AclBinding(ResourceType.TOPIC, topic, ResourcePatternType.LITERAL, "User:alice", "*", operation, AclPermissionType.ALLOW)
        for topic, operation in [("hers", AclOperation.WRITE), ("visible", AclOperation.DESCRIBE)]
    ]))
    assert produce(login(cluster, "alice"), spread(cluster, "hers")) == [None] * 3
    topic = spread(cluster, "visible")
    # A producer for each leader: after one refusal, librdkafka fails the topic's other records without asking.
    for partition in PARTITIONS:
        assert produce(login(cluster, "alice"), topic, [partition]) == [KafkaError.TOPIC_AUTHORIZATION_FAILED]


def test_only_a_broker_on_the_listener_of_brokers_may_act_for_a_client(cluster):
    def compact(text):
        return bytes([len(text) + 1]) + text

    def is_believed(listener, user, of=b"CLIENTS"):
        introduction = frame(20003, 0, b"\0\1\2" + compact(b"User:admin") + b"\0" + compact(b"127.0.0.1") + compact(of) + b"\0")
        token = f"\0{user}\0{user}".encode()
        logging_in = [frame(17, 1, b"\0\5PLAIN"), frame(36, 0, struct.pack(">i", len(token)) + token)] if user else []
        assert ask(port(cluster, listener), *logging_in, frame(3, 0, bytes(4)))
        return bool(ask(port(cluster, listener), *logging_in, introduction + frame(3, 0, bytes(4))))

    assert is_believed("BROKERS", "node")
    assert not is_believed("BROKERS", "node", of=b"PLAINTEXT")
    assert not is_believed("BROKERS", "alice")
    assert not is_believed("CLIENTS", "node")
    assert not is_believed("PLAINTEXT", None)


@pytest.mark.skipif(not shutil.which("kcat"), reason="there is no kcat")
def test_a_client_that_tells_brokers_apart_by_their_addresses_finds_all(cluster):
    topic = spread(cluster, "for-kcat")
    produce(login(cluster), topic)
    settings = [f"-X{name}={value}" for name, value in login(cluster).items()]
    read = subprocess.run(["kcat", *settings, "-C", "-t", topic, "-o", "beginning", "-c", "3"], capture_output=True, timeout=PATIENCE)
    assert sorted(map(int, read.stdout.split())) == PARTITIONS, read.stderr


# The last test: the cluster lacks a broker afterwards.
def test_a_producer_follows_its_partition_when_the_broker_behind_the_relay_is_killed(cluster):
    admin = AdminClient(login(cluster))
    done(admin.create_topics([NewTopic("moving", 1, replica_assignment=[[2, 3, 1]])]))
    producer, errors = Producer({**login(cluster), "enable.idempotence": True}), []
    for _ in range(2):
        if errors:
            cluster.nodes[2].kill9()
        producer.produce("moving", "x", on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(PATIENCE) == 0
    assert errors == [None, None]
