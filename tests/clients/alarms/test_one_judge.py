"""Health is green after ordinary events, and every command shows the same problem after a fault."""

import json
import shutil
import subprocess
import time
import urllib.error
from contextlib import ExitStack, closing

import pytest
from cluster.nodes import Cluster
from confluent_kafka import Consumer, Producer, TopicPartition
from credentials import Authority
from small_disk import SmallDisk
from watching import ask, started

import broker as brokers
from client import eventually

TEXT = "org.apache.kafka.connect.storage.StringConverter"
# These tell of the machine that runs the tests.
OF_THE_MACHINE = {"KlammLogDirNearlyFull", "KlammDiskSaturated", "Clock"}


def run(node, words):
    place = {"top": ["--admin", node.url("admin")], "doctor": ["--override", f"klamm.admin.listeners={node.url('admin')}"]}
    command = [node.binary, *words.split(), *place.get(words.split()[0], ["--bootstrap", node.bootstrap])]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


def succeeds(node, words):
    eventually(lambda: run(node, words).returncode == 0, words, 120)


def shown(node, words):
    return json.loads(run(node, f"{words} --format json").stdout or "{}")


def get(node, path):
    return json.loads(ask(node.url("admin") + path))


def in_sync(node):
    try:
        return 200, get(node, "/health/in-sync")
    except urllib.error.HTTPError as refusal:
        return refusal.status, json.load(refusal)


def names(findings, key="name"):
    return {one[key] for one in findings} - OF_THE_MACHINE


def views(node):
    """The problems in each place that shows them."""
    series = [line for line in ask(f"{node.url('admin')}/metrics").splitlines() if line.startswith("klamm_problem{")]
    return {
        "/health": names(get(node, "/health")["problems"]),
        "/health/cluster": names(get(node, "/health/cluster")["problems"]),
        "alerts": {line.split('"')[1] for line in series} - OF_THE_MACHINE,
        "top": names(shown(node, "top --every 1 --iterations 1").get("problems", []), "problem"),
        "cluster": names(shown(node, "cluster").get("problems", []), "problem"),
        "doctor": names(shown(node, "doctor")["problems"]),
    }


def assert_everywhere(node, name):
    eventually(lambda: name in names(get(node, "/health")["problems"]), name, 120)
    eventually(lambda: all(name in seen for seen in views(node).values()), f"{name} in all places", 120)


def assert_green(node):
    def is_green():
        health = get(node, "/health/cluster")
        return not names(health["problems"]) and not any(one["error"] for one in health["nodes"]) and in_sync(node)[0] == 200

    try:
        eventually(is_green, "green health", 120)
    except AssertionError as failure:
        raise AssertionError(get(node, "/health/cluster")) from failure
    succeeds(node, "cluster")


class Site(Cluster):
    """Three nodes that reach each other's admin ports, and that of a fourth."""

    def __init__(self, **options):
        self.admin_ports = {node: f"http://127.0.0.1:{brokers.quiet_port()}" for node in range(1, 5)}
        self.shared = {"klamm.admin.peers": ",".join(self.admin_ports.values()), **options}
        super().__init__(**self.shared)

    def node_options(self, node, port):
        return super().node_options(node, port) | {"klamm.admin.listeners": self.admin_ports[node]}

    def add(self, node):
        self.nodes[node] = brokers.Klamm(base=brokers.CLUSTER_SETTINGS, **self.node_options(node, brokers.quiet_port()) | self.shared)
        self.wait_for_brokers()

    def restart(self, node):
        self.nodes[node].stop()
        self.nodes[node].start()
        self.wait_for_brokers()


def write(node, topic, count, age_s=0, producer=None):
    producer = producer or Producer({"bootstrap.servers": node.bootstrap})
    for _ in range(count):
        producer.produce(topic, b"a", partition=0, timestamp=int(time.time() - age_s) * 1000)
    assert producer.flush(60) == 0


def consumer(node, group):
    return Consumer({"bootstrap.servers": node.bootstrap, "group.id": group, "enable.auto.commit": False, "auto.offset.reset": "earliest"})


def join(member, topic):
    member.subscribe([topic])
    eventually(lambda: (member.poll(0.1), member.assignment())[1], "the assignment", 120)


def commit(member, topic, offset):
    member.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)


def test_a_cluster_is_green_after_restarts_and_growth_and_red_in_all_places_after_faults():
    with Site() as site:
        first, second, third = site.nodes.values()
        succeeds(first, "topic create events --partitions 3 --if-not-exists")
        succeeds(first, "topic create payments --config min.insync.replicas=3 --if-not-exists")
        write(first, "events", 1)
        eventually(lambda: "min.insync.replicas" in in_sync(second)[1].get("reason", ""), "the refusal of a restart", 120)
        status, response = in_sync(second)
        assert status == 503 and "payments" not in json.dumps(response)
        eventually(lambda: "payments" in str(shown(first, "cluster").get("notes")), "the topic's name")
        succeeds(first, "cluster silence KlammNoReplicaToSpare --subject payments --for 1h")

        for node in site.nodes:
            assert_green(site.nodes[node])
            site.restart(node)
        assert_green(third)
        for node in site.nodes.values():
            eventually(lambda node=node: [one["subject"] for one in get(node, "/health")["silenced"]] == ["payments"], "the silence")
        succeeds(first, "topic delete payments --execute")
        site.add(4)
        assert_green(first)

        succeeds(first, "config set --broker 2 message.max.bytes=2000000")
        assert_everywhere(first, "KlammSettingsDiffer")
        succeeds(first, "config unset --broker 2 message.max.bytes")

        third.kill9()
        assert_everywhere(first, "KlammVoterGone")
        eventually(lambda: (failed := run(first, "cluster")).returncode == 1 and "KlammVoterGone" in failed.stderr, "the exit code", 120)
        third.start()
        assert_green(first)


def test_a_follower_that_stays_in_the_isr_without_fetching_is_reported_by_its_leader():
    with Cluster(**{"broker.session.timeout.ms": 600_000, "replica.lag.time.max.ms": 600_000}) as cluster:
        succeeds(cluster.nodes[1], "topic create events --replication-factor 3 --if-not-exists")
        write(cluster.nodes[1], "events", 1)
        leader = cluster.admin().list_topics("events").topics["events"].partitions[0].leader
        follower = leader % 3 + 1
        producer = Producer({"bootstrap.servers": cluster.nodes[leader].bootstrap, "acks": 1})
        write(None, "events", 1, producer=producer)

        def stalling():
            return [one["subject"] for one in get(cluster.nodes[leader], "/health/ready")["problems"] if one["name"] == "KlammFollowerStalls"]

        cluster.pause(follower)
        write(None, "events", 1, producer=producer)
        eventually(lambda: stalling() == [str(follower)], "the follower", 120)
        cluster.resume(follower)
        eventually(lambda: not stalling(), "the end of the stall", 120)


def test_a_node_is_green_after_a_renewal_and_after_readers_have_gone(tmp_path):
    authority = Authority(tmp_path)
    tls = {"klamm.sql.listeners": "https://127.0.0.1:0", "klamm.http.keystore.location": authority.issue("broker", days=7)}
    with started(["env", f"CONNECT_FILE_DIRECTORIES={tmp_path}"], **tls) as seen, closing(consumer(seen.broker, "billing")) as billing:
        node = seen.broker
        assert_green(node)
        series = 'klamm_certificate_end_timestamp_seconds{listener="SQL"}'
        before = seen.metric(series)
        authority.issue("broker", days=8)
        eventually(lambda: (seen.metric(series) or 0) > before, "the renewed certificate", 120)

        for topic in "old", "current", "marked", "deleted":
            succeeds(node, f"topic create {topic} --if-not-exists")
        write(node, "old", 2, age_s=600)
        write(node, "deleted", 2, age_s=600)
        for group, topic in ("billing", "old"), ("gone", "old"), ("left-over", "deleted"):
            succeeds(node, f"group reset-offsets {group} --topic {topic} --to-earliest --execute")
        join(billing, "current")
        sink = {"connector.class": "FileStreamSink", "topics": "old", "file": str(tmp_path / "out"), "key.converter": TEXT, "value.converter": TEXT}
        connector = f"{seen.url('connect')}/connectors/export"
        ask(f"{connector}/config", sink, "PUT")
        eventually(lambda: [one["offset"] for one in json.loads(ask(f"{connector}/offsets"))["offsets"]] == [{"kafka_offset": 2}], "the commit", 120)
        ask(connector, method="DELETE")
        eventually(lambda: shown(node, "group describe connect-export").get("members") == [], "the end of the sink", 120)
        succeeds(node, "group delete gone --execute")
        succeeds(node, "topic delete deleted --execute")

        payers = [Producer({"bootstrap.servers": node.bootstrap, "transactional.id": name}) for name in "ab"]
        for payer in payers:
            payer.init_transactions(60)
            payer.begin_transaction()
            write(node, "marked", 1, producer=payer)
        for payer in payers:
            payer.commit_transaction(60)
        succeeds(node, "group reset-offsets ledger --topic marked --to-offset 2 --execute")
        # A lag without a cause consists of markers.
        eventually(lambda: [(row["lag"], row["cause"]) for row in shown(node, "group lag ledger")] == [(2, None)], "the markers", 120)

        def has_read_markers():
            lines = ask(f"{node.url('admin')}/metrics").splitlines()
            lags = [float(line.split()[-1]) for line in lines if line.startswith('klamm_group_lag_records{group="ledger",')]
            return lags == [2] and not any(line.startswith('klamm_group_lag_cause{group="ledger",') for line in lines)

        # The command also shows no cause when its request has timed out.
        eventually(has_read_markers, "a scrape that has read the markers", 120)

        write(node, "old", 5, age_s=600)
        succeeds(node, "topic trim old --partition 0 --before-offset 6 --execute")
        succeeds(node, "topic trim marked --partition 0 --before-offset 4 --execute")
        # A scrape is never cached, and a loss that it finds would stay.
        seen.metric("klamm_groups")
        assert_green(node)
        eventually(lambda: [one.get("cause") for one in get(node, "/health")["notes"] if one["subject"] == "billing"] == ["not_subscribed"], "the note")


def test_a_full_disk_and_failing_backups_fail_their_commands_unless_they_are_silenced(tmp_path):
    disk, bucket = SmallDisk(tmp_path / "small"), tmp_path / "bucket"
    bucket.mkdir()
    backup = {"klamm.storage.url": f"file://{bucket}", "klamm.storage.backup": "true", "klamm.storage.upload.interval.ms": 1000}
    with ExitStack() as stack:
        stack.callback(disk.remove)
        node = stack.enter_context(started(disk.enter(), **{"log.dirs": disk.path / "data"}, **backup)).broker
        write(node, "events", 1)
        succeeds(node, "storage sync")
        succeeds(node, "storage")

        def break_bucket():
            shutil.rmtree(bucket, ignore_errors=True)
            return not bucket.exists() and not bucket.touch() and bucket.is_file()

        eventually(break_bucket, "a file in place of the bucket")
        write(node, "events", 1)
        assert_everywhere(node, "KlammBackupFailing")
        failed = run(node, "storage")
        assert failed.returncode == 1 and "KlammBackupFailing" in failed.stderr, failed
        assert run(node, "cluster").returncode == 0

        succeeds(node, "cluster silence KlammBackupFailing --for 1h")
        eventually(lambda: not any("KlammBackupFailing" in seen for seen in views(node).values()), "the silence in all places")
        assert "KlammBackupFailing" in names(shown(node, "storage")["silenced"], "problem")
        # A shorter silence replaces that one, and ends by itself.
        succeeds(node, "cluster silence KlammBackupFailing --for 1s")
        eventually(lambda: "KlammBackupFailing" in names(get(node, "/health")["problems"]), "the end of the silence")

        disk.leave(0)
        producer = Producer({"bootstrap.servers": node.bootstrap, "retries": 0})
        producer.produce("events", b"." * 500_000)
        producer.flush(30)
        assert_everywhere(node, "KlammLogDirFull")
        full = run(node, "cluster --format json")
        assert full.returncode == 1 and json.loads(full.stdout)["brokers"][0]["problem"] == "KlammLogDirFull", full
        disk.make_room()
        succeeds(node, "cluster")


def test_problems_need_the_right_to_describe_the_cluster_and_silences_that_to_change_its_settings():
    acls = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer", "allow.everyone.if.no.acl.found": "true"}
    with started(**acls) as seen:
        node = seen.broker
        succeeds(node, "cluster silence KlammStrayLogs --for 1h")
        succeeds(node, "cluster unsilence KlammStrayLogs")
        assert "has no silence" in run(node, "cluster unsilence KlammStrayLogs").stderr
        succeeds(node, "acl allow ANONYMOUS describe,alter,describe-configs --cluster")
        eventually(lambda: "CLUSTER_AUTHORIZATION_FAILED" in run(node, "cluster silence KlammStrayLogs --for 1h").stderr, "the refusal")
        assert "problems" in shown(node, "cluster")
        succeeds(node, "acl deny ANONYMOUS describe --cluster")
        eventually(lambda: shown(node, "cluster").get("problems_not_reported_by") == [1], "the hidden problems")


@pytest.fixture(scope="module")
def lagging():
    """A broker with groups that are ten minutes behind, each for another cause and in a topic of its name."""
    with started() as seen, ExitStack() as stack:
        node = seen.broker
        members = {}
        for cause in ADVICE:
            succeeds(node, f"topic create {cause} --if-not-exists")
            write(node, cause, 1, age_s=600)
        job = Producer({"bootstrap.servers": node.bootstrap, "transactional.id": "refunds-job", "transaction.timeout.ms": 900_000})
        job.init_transactions(60)
        job.begin_transaction()
        write(node, "open_transaction", 1, age_s=600, producer=job)
        for cause in ADVICE:
            write(node, cause, 5_000, age_s=600)
            members[cause] = stack.enter_context(closing(consumer(node, cause)))
            if cause != "no_members":
                join(members[cause], cause)
            commit(members[cause], cause, 1)
        yield node, members


ADVICE = {
    "no_members": "Start its consumers",
    "open_transaction": "`klamm transaction describe refunds-job` shows it, and `klamm transaction abort refunds-job` ends it",
    "rebalances": "max.poll.interval.ms",
    "slow": "add members",
    "stuck_at_offset": "the record at offset 1 of stuck_at_offset-0",
}


@pytest.mark.parametrize("cause", ADVICE)
def test_a_lag_has_the_same_cause_and_advice_in_all_places(lagging, cause):
    node, members = lagging
    offsets = iter(range(2, 5_000))

    def go_on():
        if cause == "slow":
            commit(members[cause], cause, next(offsets))
        return True

    def finding():
        health = get(node, "/health")
        return next((one for one in health["problems"] + health["notes"] if (one.get("subject"), one.get("cause")) == (cause, cause)), None)

    if cause == "rebalances":
        ask(f"{node.url('admin')}/metrics")
        for _ in range(2):
            members[cause].unsubscribe()
            eventually(lambda: not (members[cause].poll(0.1), members[cause].assignment())[1], "the end of the assignment", 120)
            join(members[cause], cause)
    eventually(lambda: go_on() and (found := finding()) and ADVICE[cause] in found["advice"], f"{cause} in /health", 120)
    eventually(lambda: go_on() and ADVICE[cause] in run(node, f"group lag {cause}").stderr, "the advice of the command", 120)
    for words in "group lag", "top --every 1 --iterations 1":

        def rows(words=words):
            printed = shown(node, words)
            return printed["groups"] if "top" in words else printed

        eventually(lambda rows=rows: go_on() and {row["group"]: row["cause"] for row in rows()}[cause] == cause, words, 120)
    in_console = lambda: get(node, f"/api/v1/groups/{cause}")["partitions"][0]
    eventually(lambda: go_on() and (row := in_console())["cause"] == cause and ADVICE[cause] in row["advice"], "the console", 120)
