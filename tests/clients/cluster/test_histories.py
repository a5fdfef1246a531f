"""Producers, transactions, readers and an exactly-once copy run on three brokers while these are killed, paused and lose files.
What the clients were told has to fit the logs in the end.

The gate runs one short seed. `KLAMM_HISTORIES=1..31` runs these seeds, each with 40 seconds of faults. A seed repeats the faults,
not their timing. A run that fails names the folder with its history, and the logs of clients and brokers.
`KLAMM_CLIENT_DEBUG=cgrp,eos` adds librdkafka's debug output to those.
"""

import json
import os
import random
import shutil
import socket
import subprocess
import sys
import threading
import time
from pathlib import Path

import anomalies
import history_clients
import pytest
from confluent_kafka import Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import NewTopic
from hangs import timed_out_requests
from history_clients import LOGS, PARTITIONS, PATIENCE, RESPONSE_SECONDS, TOPICS
from nodes import SHORT_SESSION, Cluster
from test_voters import voters_of

from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

SEEDS = range(*map(int, os.environ.get("KLAMM_HISTORIES", "0..1").split("..")))
FAULT_SECONDS = 40 if "KLAMM_HISTORIES" in os.environ else 6
SETTINGS = {
    "min.insync.replicas": 2,
    "offsets.topic.num.partitions": 2,
    "transaction.state.log.num.partitions": 2,
    "group.initial.rebalance.delay.ms": 0,
    "group.consumer.min.session.timeout.ms": 6000,
    "group.consumer.session.timeout.ms": 6000,
    "group.consumer.min.heartbeat.interval.ms": 500,
    "group.consumer.heartbeat.interval.ms": 500,
    "leader.imbalance.check.interval.seconds": 5,
    "replica.lag.time.max.ms": 3000,
    "broker.rack": "rack-NODE",
    "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
}


class Application:
    """A client's process, and a successor for each one that ends."""

    def __init__(self, kind, name, arguments, folder):
        self.kind, self.name, self.arguments = kind, name, arguments
        self.history, self.log = folder / f"{name}.jsonl", folder / f"{name}.log"
        self.history.touch()
        self.ends = threading.Event()
        self.thread = threading.Thread(target=self.supervise, daemon=True)
        self.start(0)
        self.thread.start()

    def start(self, life):
        command = [sys.executable, "-B", history_clients.__file__, self.kind, f"{self.name}.{life}", *self.arguments]
        with self.history.open("ab") as history, self.log.open("ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=history, stderr=log)

    def supervise(self):
        life = 0
        while not self.ends.wait(0.3):
            if self.process.poll() is not None:
                life += 1
                self.start(life)

    def finish(self):
        """Ends it after its present work. Returns whether that work has succeeded."""
        self.ends.set()
        self.thread.join()
        self.process.terminate()
        return self.process.wait(6 * PATIENCE) == 0

    def kill(self):
        self.ends.set()
        self.thread.join()
        self.process.kill()
        self.process.wait()

    def events(self):
        """The last line may be unfinished."""
        return [json.loads(line) for line in self.history.read_text().split("\n")[:-1]]


def wait_until_whole(cluster):
    admin = cluster.admin()

    def is_whole():
        metadata = admin.list_topics()
        partitions = [partition for topic in metadata.topics.values() for partition in topic.partitions.values()]
        return len(metadata.brokers) == 3 and all(len(partition.isrs) == 3 for partition in partitions)

    eventually(is_whole, "all replicas in sync", 90)
    # A node with a new disk may be in sync before it votes. The loss of another disk would cost the majority then.
    eventually(lambda: all(voters_of(node) == [1, 2, 3] for node in cluster.nodes.values()), "three voters", 90)


def logs_of(node):
    return sorted(folder for folder in node.log_dir.glob("*-[0-9]") if "metadata" not in folder.name)


def lose_folder(node, chance):
    shutil.rmtree(chance.choice(logs_of(node)))


def lose_ends(node, chance):
    """As after a power cut, or worse: synced records go too."""
    (node.log_dir / "klamm.run").unlink(missing_ok=True)
    for folder in logs_of(node):
        last = max(folder.glob("*.log"))
        sizes, content = [0], last.read_bytes()
        while sizes[-1] + 12 <= len(content):
            sizes.append(sizes[-1] + 12 + int.from_bytes(content[sizes[-1] + 8 : sizes[-1] + 12]))
        os.truncate(last, chance.choice(sizes[:-1] or [0]))


def lose_disk(node, _):
    shutil.rmtree(node.log_dir)


LOSSES = {"lose a folder": lose_folder, "lose the ends of logs": lose_ends, "lose the disk": lose_disk}
FAULTS = ["kill 1", "kill 1", "kill 2", "kill 3", "stop 1", "pause 1", "pause 2", *LOSSES]


def strike(cluster, fault, chance):
    verb, count = ("kill", 1) if fault in LOSSES else (fault.split()[0], int(fault.split()[1]))
    victims = chance.sample(sorted(cluster.nodes), count)
    print(f"{time.strftime('%T')} {fault}: {victims}", flush=True)
    # Records may be lost on one node at a time.
    if fault in LOSSES:
        wait_until_whole(cluster)
    for victim in victims:
        node = cluster.nodes[victim]
        {"kill": node.kill9, "stop": node.stop, "pause": lambda victim=victim: cluster.pause(victim)}[verb]()
        if fault in LOSSES:
            LOSSES[fault](node, chance)
    time.sleep(chance.choice([0, 0.5, 2, 3]))
    for victim in victims:
        if verb == "pause":
            cluster.resume(victim)
        else:
            cluster.nodes[victim].start()
    if fault in LOSSES:
        wait_until_whole(cluster)


def read_logs(cluster):
    """The committed records of all logs."""
    settings = {"group.id": "auditor", "isolation.level": "read_committed", "enable.partition.eof": True, "log_level": 0}
    consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "fetch.wait.max.ms": 50, **settings})
    logs, unfinished = {f"{topic}-{partition}": [] for topic, partition in LOGS}, set(LOGS)

    def is_read():
        for record in consumer.consume(10_000, 0.1):
            if not record.error():
                logs[f"{record.topic()}-{record.partition()}"].append((record.offset(), record.value().decode()))
            elif record.error().code() == KafkaError._PARTITION_EOF:
                unfinished.discard((record.topic(), record.partition()))
        return not unfinished

    try:
        consumer.assign([TopicPartition(*log, 0) for log in LOGS])
        eventually(is_read, "the ends of all logs", 60)
    finally:
        consumer.close()
    return logs


def differing_replicas(cluster):
    def stored(node, log):
        return b"".join(segment.read_bytes() for segment in sorted((node.log_dir / log).glob("*.log")))

    logs = (f"{topic}-{partition}" for topic, partition in LOGS)
    return [log for log in logs if len({stored(node, log) for node in cluster.nodes.values()}) > 1]


def run(cluster, seed, applications, folder):
    chance = random.Random(seed)
    topics = [NewTopic(topic, PARTITIONS, 3, config={"segment.ms": "4000"}) for topic in TOPICS]
    admin = cluster.admin()
    for created in admin.create_topics(topics, operation_timeout=30).values():
        created.result(60)
    arguments = [cluster.bootstrap, ("classic", "consumer")[seed % 2]]
    kinds = ["writer", "transactions", "reader", "offsets", "copier", "copier"]
    applications += [Application(kind, f"{kind}-{number}", arguments, folder) for number, kind in enumerate(kinds)]
    writer, transactions, reader, *_ = applications
    eventually(lambda: any(event.get("log", "").startswith("copy") for event in reader.events()), "the first copy", 90)

    deadline = time.monotonic() + FAULT_SECONDS
    while time.monotonic() < deadline:
        strike(cluster, chance.choice(FAULTS), chance)
        time.sleep(chance.uniform(0.2, 2))
    wait_until_whole(cluster)

    # Once it has committed again, it has no transaction left that an earlier life has begun.
    before = len(transactions.events())
    eventually(lambda: any(event["kind"] == "committed" for event in transactions.events()[before:]), "a commit", 120)
    assert writer.finish()
    if not transactions.finish():
        history_clients.Client(transactions.name, *arguments).transactional()

    # A reader's view ends at the first open transaction, and markers and copies take a moment.
    found, deadline = {"not checked": []}, time.monotonic() + 120
    while found and time.monotonic() < deadline:
        events = [event for application in applications for event in application.events()]
        logs = read_logs(cluster)
        found = anomalies.find(events, logs)
    assert {name: examples[:3] for name, examples in found.items()} == {}
    eventually(lambda: not differing_replicas(cluster), "the same bytes in all replicas", 60)
    assert [node for node, said in cluster.said().items() if "panicked" in said] == []
    hangs = [event for event in events if event["kind"] == "hung"]
    assert [hang for hang in hangs if hang["unanswered"]] == [], "a client has hung while a broker owed it a response"
    assert [hang for hang in hangs if "send_offsets_to_transaction" not in hang["call"]] == [], "not the known hang of librdkafka"
    said = "".join(application.log.read_text(errors="replace") for application in applications)
    assert timed_out_requests(said, RESPONSE_SECONDS - 1) == [], "a broker has left a request without a response"
    print(f"seed {seed}: {sum(map(len, logs.values()))} records fit {len(events)} events; {len(hangs)} clients have hung")


@pytest.mark.parametrize("seed", SEEDS)
def test_what_clients_were_told_fits_the_logs(seed, tmp_path: Path):
    print(f"seed {seed}, in {tmp_path}")
    # Only with the short session does a pause end in a failover.
    session = {} if seed % 2 else SHORT_SESSION
    cluster = Cluster(**SETTINGS, **session, **({"log.flush.interval.messages": 1} if seed % 3 == 2 else {}))
    applications: list[Application] = []
    try:
        run(cluster, seed, applications, tmp_path)
    finally:
        for application in applications:
            application.kill()
        for node, said in cluster.said().items():
            (tmp_path / f"broker-{node}.log").write_text(said)
        cluster.remove()


def test_a_request_without_a_response_is_found_in_the_log_of_its_client(capfd):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        settings = {"bootstrap.servers": f"127.0.0.1:{silent.getsockname()[1]}", "api.version.request.timeout.ms": 1000}
        consumer, said = Consumer({**settings, "group.id": "waiting"}), []

        def is_found():
            consumer.poll(0.1)
            said.append(capfd.readouterr().err)
            return timed_out_requests("".join(said), 1)

        eventually(is_found, "the line about the timeout")
        consumer.close()
    assert timed_out_requests("".join(said), RESPONSE_SECONDS) == []


def sent(number, transaction=None):
    return {"kind": "sent", "value": f"a {number}", "log": "source-0", "transaction": transaction}


def read(offset):
    return {"kind": "read", "reader": "r", "log": "source-0", "offset": offset, "value": f"a {offset}"}


RECORDS = [(number, f"a {number}") for number in range(3)]
SENT = [sent(0), sent(1, "t"), sent(2, "t"), {"kind": "committing", "transaction": "t"}]
PLANTED = {
    None: ([*SENT, read(0), read(1)], RECORDS),
    "duplicate": (SENT, [*RECORDS, (3, "a 2")]),
    "reordered writes": (SENT, [(0, "a 1"), (1, "a 0"), (2, "a 2")]),
    "lost write": ([*SENT, {"kind": "acknowledged", "value": "a 0", "offset": 0}], RECORDS[1:]),
    "acknowledged at another offset": ([*SENT, {"kind": "acknowledged", "value": "a 0", "offset": 7}], RECORDS),
    "aborted write": (SENT[:3], RECORDS),
    "torn transaction": (SENT, RECORDS[:2]),
    "never sent": (SENT[1:], RECORDS),
    "read and not there": ([*SENT, read(0)], RECORDS[1:]),
    "reader goes back": ([*SENT, read(0), read(1), read(1)], RECORDS),
    "reader skips": ([*SENT, read(0), read(2)], RECORDS),
    "group's offset goes back": ([{"kind": "offset committed", "offset": 2}, {"kind": "offset fetched", "offset": 1}], []),
}


def test_the_checker_finds_each_planted_anomaly():
    for name, (events, records) in PLANTED.items():
        assert [*anomalies.find(events, {"source-0": records, "copy-0": records})] == ([name] if name else [])
    assert [*anomalies.find(SENT, {"source-0": RECORDS, "copy-0": RECORDS[:2]})] == ["copy differs"]
