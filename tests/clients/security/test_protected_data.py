"""Protection stays with the data, and the topics of the platform's parts are not among "all topics"."""

import contextlib
import os
import stat
import subprocess

import pytest

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs a Klamm of its own"
)

NO_PARTS = {f"klamm.{part}.listeners": "" for part in ("admin", "registry", "sql", "connect", "proxy", "table")}
AUTHORIZER = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}
LOCKED = {**AUTHORIZER, "super.users": "User:ANONYMOUS"}
REFUSAL = "set klamm.acls.ignore=true"


@pytest.fixture
def start():
    with contextlib.ExitStack() as stack:

        def start_one(*arguments, **settings):
            node = brokers.Klamm(*arguments, **NO_PARTS | settings)
            stack.callback(node.remove)
            stack.callback(node.kill9)
            return node

        yield start_one


def run(node, words, given=""):
    command = [brokers.klamm_binary(), *words.split(), "--bootstrap", node.bootstrap]
    return subprocess.run(command, input=given, capture_output=True, text=True, timeout=120, check=False)


def klamm(node, words, given=""):
    done = run(node, words, given)
    assert done.returncode == 0, (words, done.stderr)
    return done.stdout


def refusal(node, words, given=""):
    done = run(node, words, given)
    assert done.returncode == 1, (words, done.stdout, done.stderr)
    return done.stderr


def assert_refuses_to_serve(node):
    assert node.process.wait(60) == 1
    assert REFUSAL in node.said_since_start()


def test_data_of_a_broker_with_an_authorizer_is_not_served_without_one(start, tmp_path):
    data = {"log.dirs": tmp_path / "data"}
    locked = start(**LOCKED, **data)
    klamm(locked, "produce salaries", "4711\n")
    locked.stop()

    # It has no ACL, which makes it as closed as it can be.
    assert_refuses_to_serve(start(waits=False, **data))
    quorum = brokers.quorum_settings(1, brokers.quiet_port(), {node: brokers.quiet_port() for node in (1, 2, 3)})
    assert_refuses_to_serve(start(waits=False, **data, **quorum, **{"klamm.cluster.grow": "true"}))

    opened = start(**data, **{"klamm.acls.ignore": "true"})
    assert klamm(opened, "consume salaries --from-beginning --until-end") == "4711\n"


def test_a_restore_keeps_the_protection_of_its_backup(start, tmp_path):
    bucket = tmp_path / "bucket"
    bucket.mkdir()
    locked = start(**LOCKED, **{"klamm.storage.url": f"file://{bucket}", "klamm.storage.backup": "true"})
    klamm(locked, "produce salaries", "4711\n")
    klamm(locked, "storage sync")

    restore = [brokers.klamm_binary(), "restore", f"--from=file://{bucket}", "--download", f"--override=log.dirs={tmp_path}/restored"]
    assert "klamm.acls.ignore=true" in subprocess.check_output(restore, text=True, timeout=120)
    assert_refuses_to_serve(start(waits=False, **{"log.dirs": tmp_path / "restored"}))

    plain, one_topic = start(), f"restore --from file://{bucket} --topic salaries"
    assert "--accept-missing acls" in refusal(plain, one_topic)
    assert "salaries" not in klamm(plain, "topic list")
    klamm(plain, f"{one_topic} --accept-missing acls")
    assert klamm(plain, "consume salaries --from-beginning --until-end") == "4711\n"

    made = [locked.log_dir, locked.log_dir / "salaries-0", tmp_path / "restored", *filter(os.path.isdir, bucket.iterdir())]
    assert len(made) > 3 and {stat.S_IMODE(folder.stat().st_mode) for folder in made} == {0o700}


def test_a_setgid_directory_stays_open_to_its_group(start, tmp_path):
    tmp_path.chmod(0o2770)
    start(enter=["sh", "-c", 'umask 022; exec "$@"', "sh"], **{"log.dirs": tmp_path / "data"})
    assert (tmp_path / "data").stat().st_mode & 0o777 == 0o750


def test_a_cluster_is_locked_node_by_node_and_then_admits_no_node_without_an_authorizer(start):
    with brokers.Cluster(**NO_PARTS) as cluster:
        first, second, third = cluster.nodes.values()
        first.stop()
        first.settings |= LOCKED
        first.start()
        for node in second, third:
            node.wait_for_log("Until its restart", 60)
            klamm(node, "topic list")
        second.stop()
        second.settings |= LOCKED
        second.start()

        third.stop()
        replacement = {name: value for name, value in third.settings.items() if name != "log.dirs"}
        assert_refuses_to_serve(start(third.port, waits=False, **replacement))
        # A further broker, and a node that is only a controller.
        for node, port in (4, brokers.quiet_port()), (3, 0):
            assert_refuses_to_serve(start(port, waits=False, **brokers.quorum_settings(node, port, cluster.controllers)))


def test_a_mirror_copies_nothing_into_a_cluster_without_an_authorizer(start):
    locked, plain = start(**LOCKED), start()
    klamm(locked, "produce salaries", "4711\n")
    mirror = f"mirror --from {locked.bootstrap}"
    for options in "", "--copy-acls", "--switch --quiet-period 0", "--dry-run":
        assert "--accept-missing acls" in refusal(plain, f"{mirror} {options}")
    assert "salaries" not in klamm(plain, "topic list")
    klamm(plain, f"{mirror} --switch --quiet-period 0 --accept-missing acls")
    assert klamm(plain, "consume salaries --from-beginning --until-end") == "4711\n"


def test_a_standby_without_an_authorizer_stops_when_its_primary_gets_one(start):
    primary, standby = start(brokers.quiet_port()), start(brokers.quiet_port())
    create = f"standby create --from {primary.bootstrap}"
    klamm(primary, "produce salaries", "public\n")
    klamm(standby, create)
    klamm(standby, "standby sync")

    primary.stop()
    primary.settings |= LOCKED
    primary.start()
    standby.wait_for_log("no records are copied", 60)
    klamm(primary, "produce salaries", "4711\n")
    assert "--accept-missing acls" in refusal(standby, create)
    refusal(standby, "standby sync --timeout 3")
    assert klamm(standby, "consume salaries --from-beginning --until-end") == "public\n"

    klamm(standby, f"{create} --accept-missing acls")
    eventually(lambda: "4711" in klamm(standby, "consume salaries --from-beginning --until-end"), "the copy", 60)
    assert "cannot be deleted" in refusal(standby, "topic delete __klamm_standby --execute")


def test_only_an_acl_with_its_name_opens_a_topic_of_a_part(start):
    settings = {"allow.everyone.if.no.acl.found": "true", "klamm.internal.topics.extra": "workers"}
    node = start(enter=["env", "CONNECT_CONFIG_STORAGE_TOPIC=renamed"], **AUTHORIZER, **settings)
    reserved = ["connect-configs", "__klamm_sessions", "_schemas", "workers", "renamed"]
    klamm(node, f"topic create orders {' '.join(reserved)} --partitions 1")
    for rule in None, "--topic *", "--topic _ --prefix":
        if rule:
            klamm(node, f"acl allow ANONYMOUS all {rule}")
        klamm(node, "consume orders --from-beginning --until-end")
        for topic in reserved:
            assert "TOPIC_AUTHORIZATION_FAILED" in refusal(node, f"config set --topic {topic} segment.ms=1000000")
    klamm(node, "acl allow ANONYMOUS write --topic connect-configs")
    klamm(node, "produce connect-configs --key-separator =", "password=secret\n")
    read = "consume connect-configs --from-beginning --until-end"
    assert "TOPIC_AUTHORIZATION_FAILED" in refusal(node, read)
    klamm(node, "acl allow ANONYMOUS read --topic connect-configs")
    assert "secret" in klamm(node, read)
    klamm(node, "acl deny ANONYMOUS read --topic *")
    assert "TOPIC_AUTHORIZATION_FAILED" in refusal(node, read)


def test_a_topic_of_a_part_is_deleted_only_after_the_protection_is_lifted(start):
    node = start()
    topics = "_schemas connect-configs __klamm_sessions"
    klamm(node, f"topic create {topics} --partitions 1")
    for topic in topics.split():
        assert "cannot be deleted" in refusal(node, f"topic delete {topic} --execute")
    klamm(node, "config set --all-brokers klamm.internal.topics.protected=false")
    klamm(node, f"topic delete {topics} --execute")
