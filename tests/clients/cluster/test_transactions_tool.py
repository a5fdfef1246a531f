"""`klamm transaction` and `kafka-transactions` list, describe and abort transactions, also those that hang."""

import json
import socket
import struct
import subprocess
import time
import urllib.error
import urllib.request

import pytest
from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    KafkaException,
    Producer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, NewTopic
from nodes import Cluster, needs_kafka, tool

import broker as brokers
from client import eventually

DEADLINE = 60
TOPIC = "ledger"
# A producer id that no coordinator has given out.
STRAY = 424242


@pytest.fixture
def cluster():
    # With verification (KIP-890), no client can leave a transaction hanging.
    made = Cluster(**{"transaction.partition.verification.enable": "false", "transaction.state.log.num.partitions": 3})
    yield made
    made.remove()


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def write_stray(node, producer_id=STRAY, partition=0):
    """Begins a transaction behind the coordinators' backs, an hour ago. Returns the error code."""
    def text(value):
        return struct.pack(">h", len(value)) + value.encode()

    then_ms, transactional, record = int(time.time() - 3600) * 1000, 0x10, b"\x0e\0\0\0\x01\x02x\0"
    checked = struct.pack(">hiqqqhii", transactional, 0, then_ms, then_ms, producer_id, 0, 0, 1) + record
    batch = struct.pack(">qiibI", 0, 9 + len(checked), -1, 2, crc32c(checked)) + checked
    produce = struct.pack(">hhi", 0, 3, 1) + text("test") + text("stray") + struct.pack(">hii", -1, 30_000, 1)
    produce += text(TOPIC) + struct.pack(">iii", 1, partition, len(batch)) + batch
    with socket.create_connection(("127.0.0.1", node.port), DEADLINE) as connection:
        connection.sendall(struct.pack(">i", len(produce)) + produce)
        with connection.makefile("rb") as answers:
            answer = answers.read(int.from_bytes(answers.read(4), "big"))
    return struct.unpack_from(">h", answer, 18 + len(TOPIC))[0]


def begin(cluster, name, partitions=range(3)):
    """A transaction with a record in each partition."""
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": name, "transaction.timeout.ms": 600_000})
    producer.init_transactions(DEADLINE)
    producer.begin_transaction()
    for partition in partitions:
        producer.produce(TOPIC, name, partition=partition)
    assert producer.flush(DEADLINE) == 0
    return producer


def klamm(node, words, *more, code=0):
    command = [brokers.klamm_binary(), *words.split(), *more, "--bootstrap", node.bootstrap]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode == code, ended
    return ended


def transactions(node, words, *more, code=0):
    return json.loads(klamm(node, f"transaction {words} --format json", *more, code=code).stdout)


def states(rows):
    return [(row["id"], row["state"]) for row in rows]


def api(node, path, body=None):
    request = urllib.request.Request(f"{node.url('admin')}/api/v1/{path}", body and json.dumps(body).encode(), {"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=DEADLINE) as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as error:
        with error:
            return error.code, json.load(error)


def test_the_command_and_the_console_end_open_and_hanging_transactions(cluster):
    def leave_hanging(producer_id, partition):
        nodes = cluster.nodes.values()
        eventually(lambda: any(write_stray(node, producer_id, partition) == 0 for node in nodes), "a hanging transaction")

    node = cluster.nodes[2]
    klamm(node, f"topic create {TOPIC} --partitions 3 --replication-factor 3")
    klamm(node, "topic create idle")
    # The command fails while a leader still opens its log.
    listing = [brokers.klamm_binary(), "transaction", "list", "--bootstrap", node.bootstrap]
    eventually(lambda: subprocess.run(listing, capture_output=True, timeout=120, check=False).returncode == 0, "all leaders", 120)
    assert transactions(node, "list") == []
    leave_hanging(STRAY, 0)
    producers = {name: begin(cluster, name) for name in "abc"} | {"d": begin(cluster, "d", [0])}
    # The coordinator has this transaction, but without partition 2.
    (torn,) = transactions(node, "describe d")
    leave_hanging(torn["producer_id"], 2)

    ongoing = [(name, "Ongoing") for name in "abcd"]
    assert states(transactions(node, "list")) == [*ongoing, ("d", "Hanging"), (None, "Hanging")]
    assert transactions(node, "list --topic idle") == []
    (described,) = transactions(node, "describe a")
    assert described["timeout_ms"] == 600_000
    assert [(row["partition"], row["first_offset"]) for row in described["partitions"]] == [(0, 1), (1, 0), (2, 0)]
    status, listed = api(node, "transactions")
    assert (status, listed["is_complete"]) == (200, True)
    assert states(listed["transactions"]) == [("d", "Hanging"), (None, "Hanging"), *ongoing]

    assert "dry run" in klamm(node, "transaction abort c").stderr
    producers["c"].commit_transaction(DEADLINE)
    eventually(lambda: ("c", "CompleteCommit") in states(transactions(node, "list --all")), "the markers of the commit")
    assert "CompleteCommit" in klamm(node, "transaction abort c --execute", code=1).stderr
    assert api(node, "transactions/abort", {"cluster": listed["cluster"], "id": "c"})[0] == 409
    # A refused abort does not fence the producer.
    producers["c"].begin_transaction()
    producers["c"].produce("idle", "c")
    producers["c"].commit_transaction(DEADLINE)
    assert "no such transaction" in klamm(node, "transaction abort nobody --execute", code=1).stderr
    klamm(node, "transaction abort --execute", code=2)

    assert states(transactions(node, "abort a --execute")) == [("a", "Ongoing")]
    assert states(transactions(node, "abort d --execute")) == [("d", "Ongoing"), ("d", "Hanging")]
    assert states(transactions(node, f"abort --producer-id {STRAY} --execute")) == [(None, "Hanging")]
    assert api(node, "transactions/abort", {"cluster": "another", "id": "b"})[0] == 409
    status, response = api(node, "transactions/abort", {"cluster": listed["cluster"], "id": "b"})
    assert (status, states(response["aborted"])) == (200, [("b", "Ongoing")])
    for name in "ad":
        with pytest.raises(KafkaException):
            producers[name].commit_transaction(DEADLINE)
    eventually(lambda: transactions(node, "list") == [], "no open transaction")
    consumed = lambda: klamm(node, f"consume {TOPIC} --from-beginning --until-end").stdout.split()
    eventually(lambda: consumed() == ["c"] * 3, "only the committed records")


def test_a_transaction_whose_id_the_user_may_not_see_is_not_taken_for_a_hanging_one(tmp_path):
    settings = {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
        "allow.everyone.if.no.acl.found": "true",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.login.plain.sasl.jaas.config": 'org.apache.kafka.common.security.plain.PlainLoginModule required user_ops="pw";',
        "transaction.state.log.num.partitions": 1,
    }
    login = tmp_path / "ops.properties"
    login.write_text("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=ops\nsasl.password=pw\n")
    with brokers.with_listeners(brokers.Klamm, {"LOGIN": "SASL_PLAINTEXT"}, **brokers.NO_PARTS, **settings) as node:
        klamm(node, f"topic create {TOPIC} --partitions 3")
        klamm(node, "acl allow billing write --transactional-id billing-1")
        producer = begin(node, "billing-1")
        (open_one,) = transactions(node, "list")
        ops, as_ops = brokers.External(node.addresses["LOGIN"]), ("--command-config", login)

        assert states(transactions(ops, "list", *as_ops, code=1)) == [(None, "Unknown")]
        refused = klamm(ops, f"transaction abort --producer-id {open_one['producer_id']} --execute", *as_ops, code=1)
        assert "nothing was aborted" in refused.stderr and "not seen: some transactional ids" in refused.stderr
        assert states(transactions(node, "list")) == [("billing-1", "Ongoing")]
        producer.commit_transaction(DEADLINE)


def test_a_transaction_whose_coordinator_is_down_is_not_taken_for_a_hanging_one():
    settings = {"transaction.state.log.num.partitions": 1, "transaction.state.log.replication.factor": 1, "transaction.state.log.min.isr": 1}
    with Cluster(**settings) as cluster:
        klamm(cluster.nodes[1], f"topic create {TOPIC} --partitions 3 --replication-factor 3")
        producer = begin(cluster, "a")
        (described,) = transactions(cluster.nodes[1], "describe a")
        cluster.nodes[described["coordinator"]].stop()
        node = next(node for id, node in cluster.nodes.items() if id != described["coordinator"])

        assert states(transactions(node, "list", code=1)) == [(None, "Unknown")]
        refused = klamm(node, f"transaction abort --producer-id {described['producer_id']} --execute", code=1)
        assert "nothing was aborted" in refused.stderr and "not seen: some transaction coordinators" in refused.stderr
        del producer


@needs_kafka
def test_an_operator_ends_the_transactions_that_hold_readers_up(cluster):
    def rows(words):
        head, *lines = tool(cluster, "kafka-transactions", *words.split()).splitlines() or [""]
        return [dict(zip(head.split(), line.split())) for line in lines]

    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    admin.create_topics([NewTopic(TOPIC, 3, 3)])[TOPIC].result(DEADLINE)
    eventually(lambda: any(write_stray(node) == 0 for node in cluster.nodes.values()), "a hanging transaction")
    # These ids belong to different partitions of the coordinators' topic.
    producers = {name: begin(cluster, name) for name in "abc"}

    assert {row["TransactionalId"]: row["TransactionState"] for row in rows("list")} == dict.fromkeys("abc", "Ongoing")
    (described,) = rows("describe --transactional-id a")
    assert sorted(described["TopicPartitions"].split(",")) == [f"{TOPIC}-{partition}" for partition in range(3)]
    (hanging,) = rows(f"find-hanging --topic {TOPIC} --max-transaction-timeout 0")
    assert (hanging["Partition"], hanging["ProducerId"], hanging["StartOffset"]) == ("0", str(STRAY), "0")
    (own,) = transactions(cluster.nodes[1], f"describe --producer-id {STRAY}")
    assert [(row["partition"], row["first_offset"]) for row in own["partitions"]] == [(0, 0)]
    (own,) = transactions(cluster.nodes[1], "describe a")
    fields = {"CoordinatorId": "coordinator", "ProducerId": "producer_id", "ProducerEpoch": "producer_epoch", "TransactionState": "state"}
    assert [described[theirs] for theirs in fields] == [str(own[ours]) for ours in fields.values()]
    partition = admin.list_topics(TOPIC, DEADLINE).topics[TOPIC].partitions[0]
    follower = next(node for node in partition.replicas if node != partition.leader)
    at_follower = f"describe-producers --topic {TOPIC} --partition 0 --broker-id {follower}"
    eventually(lambda: str(STRAY) in [row["ProducerId"] for row in rows(at_follower)], "the producer at a follower")

    rows(f"abort --topic {TOPIC} --partition 0 --start-offset 0")
    rows("forceTerminateTransaction --transactionalId a")
    producers["b"].abort_transaction(DEADLINE)
    producers["c"].commit_transaction(DEADLINE)
    reader = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "reader", "enable.auto.commit": False})
    reader.assign([TopicPartition(TOPIC, partition, OFFSET_BEGINNING) for partition in range(3)])
    assert [message.value() for message in reader.consume(3, DEADLINE)] == [b"c"] * 3
    reader.close()
