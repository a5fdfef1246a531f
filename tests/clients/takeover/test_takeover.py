"""The data of a real Kafka is taken over, used, and given back, and clients that stay connected see two restarts."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from broker import Kafka, Klamm, kafka_launcher, quiet_port
from client import eventually
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import (
    AclBinding,
    AclBindingFilter,
    AclOperation,
    AclPermissionType,
    AdminClient,
    NewTopic,
    ResourcePatternType,
    ResourceType,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialUpsertion,
)
from seen import done, klamm, patiently, records, settings, topics

pytestmark = [
    pytest.mark.skipif(kafka_launcher() is None, reason="KLAMM_KAFKA names no Apache Kafka"),
    pytest.mark.skipif(
        bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
    ),
]

SETTINGS = {
    "transaction.state.log.num.partitions": 4,
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}
PATTERN = (ResourcePatternType.LITERAL, "User:reader", "*", AclOperation.READ, AclPermissionType.ALLOW)


@patiently
def everything(bootstrap):
    admin = AdminClient({"bootstrap.servers": bootstrap})
    named = topics(admin)
    anything = AclBindingFilter(
        ResourceType.ANY, None, ResourcePatternType.ANY, None, None, AclOperation.ANY, AclPermissionType.ANY
    )
    users = admin.describe_user_scram_credentials().result(30)
    return {
        "topics": named,
        "settings": settings(admin, named),
        "all": records(bootstrap, named, "read_uncommitted"),
        "committed": records(bootstrap, named, "read_committed"),
        "rules": sorted(str(rule) for rule in admin.describe_acls(anything).result(30)),
        "users": sorted((name, len(user.scram_credential_infos)) for name, user in users.items()),
    }


class Steady:
    """An idempotent producer that lives as long as the test, and numbers what it writes."""

    def __init__(self, bootstrap):
        options = {"enable.idempotence": True, "message.timeout.ms": 600_000, "log_level": 2}
        self.producer, self.written = Producer({"bootstrap.servers": bootstrap, **options}), 0

    def write(self, count):
        for _ in range(count):
            self.producer.produce("steady", str(self.written).encode(), partition=0)
            self.written += 1

    def arrive(self):
        assert self.producer.flush(60) == 0


def commit(bootstrap, offset):
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "reader"})

    def is_committed():
        try:
            return consumer.commit(offsets=[TopicPartition("orders", 0, offset)], asynchronous=False)
        except KafkaException:  # the coordinator is not there yet
            return False

    eventually(is_committed, "the offset is committed")
    consumer.close()


def fill(bootstrap):
    """Returns a producer whose transaction is open."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    compacted = {"cleanup.policy": "compact", "segment.bytes": "1048576"}
    new = [NewTopic("steady", 1, 1), NewTopic("orders", 3, 1), NewTopic("gone", 1, 1)]
    new.append(NewTopic("latest.of_each", 1, 1, config=compacted))
    done(lambda: admin.create_topics(new))
    user = UserScramCredentialUpsertion("reader", ScramCredentialInfo(ScramMechanism.SCRAM_SHA_256, 4096), b"secret")
    done(lambda: admin.alter_user_scram_credentials([user]))
    done(lambda: admin.create_acls([AclBinding(ResourceType.TOPIC, "orders", *PATTERN)]))
    options = {"bootstrap.servers": bootstrap, "log_level": 2}
    plain = Producer({**options, "compression.type": "lz4"})
    for number in range(3000):
        plain.produce("orders", b"order %d" % number, str(number), headers=[("n", b"%d" % number)])
        plain.produce("latest.of_each", b"%d" % number, str(number % 7))
    assert plain.flush(60) == 0
    transactional = Producer({**options, "transactional.id": "payments", "transaction.timeout.ms": 900_000})
    transactional.init_transactions(60)
    for end in [transactional.commit_transaction, transactional.abort_transaction, None]:
        transactional.begin_transaction()
        transactional.produce("orders", b"payment", partition=1)
        assert transactional.flush(60) == 0
        if end:
            end(60)
    commit(bootstrap, 700)
    return transactional


def test_what_a_kafka_has_is_taken_over_and_given_back():
    """Both at a time, as much of it is waiting for Kafka to start. The newer one has several log directories."""
    with ThreadPoolExecutor() as pool:
        for ended in [pool.submit(there_and_back, "3.9.2", 1), pool.submit(there_and_back, "4.4.0", 3)]:
            ended.result()


def there_and_back(version, disks):
    kafka = Kafka(quiet_port(), version, disks=disks, **SETTINGS)
    file, taken = kafka.dir / "1/server.properties", None
    try:
        transactional, steady = fill(kafka.bootstrap), Steady(kafka.bootstrap)
        steady.write(500)
        steady.arrive()
        at_kafka = everything(kafka.bootstrap)
        assert len(at_kafka["all"][0]) == 500 + 6000 + 3
        well, said = klamm("take-over", file, "--yes")
        assert not well and "a Kafka runs on" in said
        kafka.stop()

        steady.write(500)
        found = [sorted(path.iterdir()) for path in kafka.log_dirs]
        assert all(any(entry.is_dir() for entry in entries) for entries in found), "each has logs"
        well, said = klamm("take-over", file)
        assert well and "1 transaction open" in said and "Nothing was changed" in said, said
        assert found == [sorted(path.iterdir()) for path in kafka.log_dirs]
        well, said = klamm("take-over", file, "--yes")
        assert well, said
        port = int(kafka.bootstrap.rsplit(":", 1)[1])
        taken = Klamm(port, **{**SETTINGS, "log.dirs": ",".join(map(str, kafka.log_dirs)), "node.id": 1})
        transactional.commit_transaction(60)
        steady.arrive()
        at_klamm = everything(taken.bootstrap)
        for what in ["topics", "settings", "rules", "users"]:
            assert at_klamm[what] == at_kafka[what], what
        assert at_kafka["all"][0].items() <= at_klamm["all"][0].items()
        assert at_klamm["all"][2] == at_kafka["all"][2], "committed offsets"
        eventually(
            lambda: len(records(taken.bootstrap, at_klamm["topics"], "read_committed")[0]) == 1000 + 6000 + 2,
            "the marker of the open transaction, which may come after the answer to the commit; one was aborted",
        )

        admin = AdminClient({"bootstrap.servers": taken.bootstrap})
        done(lambda: admin.delete_topics(["gone"]))
        later = NewTopic("later", 2, 1, config={"retention.ms": "7200000"})
        done(lambda: admin.create_topics([later]))
        eventually(lambda: "later" in topics(admin), "the topic is there")
        commit(taken.bootstrap, 800)
        at_klamm = everything(taken.bootstrap)
        taken.stop()
        steady.write(500)
        well, said = klamm("give-back", file, "--yes")
        assert well, said

        kafka.start()
        steady.arrive()
        again = everything(kafka.bootstrap)
        for what in ["topics", "settings", "rules", "users"]:
            assert again[what] == at_klamm[what], what
        assert at_klamm["all"][0].items() <= again["all"][0].items()
        assert again["all"][2] == at_klamm["all"][2], "committed offsets"
        numbers = [value[1] for (topic, *_), (_, _, value) in sorted(again["all"][0].items()) if topic == "steady"]
        assert numbers == [str(number).encode() for number in range(1500)], "once, and in order"
    finally:
        if taken:
            taken.remove()
        kafka.remove()
