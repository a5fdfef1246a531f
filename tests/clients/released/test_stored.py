"""What a release has stored opens whole, and its users go on where they were. `write.py` made the archives."""

import json
import shutil
import tarfile
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
from confluent_kafka import Producer
from deployment import NOTHING_EXPIRES, PATIENCE, RULES, Deployment, klamm
from stored import (
    JOBS_LEFT,
    LINES,
    SCHEMAS,
    copied,
    look,
    produce,
    read,
    share_member,
    sql,
    totals,
    transactional,
    values,
)

from broker import remove_folder
from client import eventually

HERE = Path(__file__).parent
ARCHIVES = sorted(str(path.relative_to(HERE)).removesuffix(".tar.xz") for path in HERE.glob("*/*.tar.xz"))
assert ARCHIVES
WITH_BUCKET = ["98556c49/one-node", "83b02f92/one-node", "844a3350/one-node", "f058068b/one-node", "100146ef/one-node", "9a2bd791/one-node"]


def unpack(name, folder):
    with tarfile.open(HERE / f"{name}.tar.xz") as archive:
        archive.extractall(folder, filter="data")


@pytest.fixture(scope="module")
def running():
    """The deployments that have been started, and not yet been tested."""
    deployments = {}
    yield deployments
    with ExitStack() as ends:
        for deployment in deployments.values():
            ends.callback(remove, deployment)


def remove(deployment):
    try:
        deployment.remove()
    finally:
        remove_folder(deployment.folder)


@pytest.fixture(scope="module", params=ARCHIVES)
def nodes(request, running, tmp_path_factory, has_own_network):
    """It is looked at before any test writes to it.

    The next archive starts too, so that the sessions of its former members end meanwhile. If all ran at once, the idle
    nodes would use up this suite's share of a busy machine.
    """
    possible = [name for name in ARCHIVES if name.endswith("one-node") or has_own_network]
    if request.param not in possible:
        pytest.skip("the stored ports of a cluster's controllers need a network namespace, which cannot be made here")
    for name in possible[possible.index(request.param) :][:2]:
        if name not in running:
            folder = tmp_path_factory.mktemp("stored")
            unpack(name, folder)
            running[name] = Deployment(folder, len(list(folder.glob("node-*"))))
    nodes = running.pop(request.param)
    try:
        nodes.wait_until_ready()
        nodes.seen, nodes.written = look(nodes), json.loads((HERE / f"{request.param}.json").read_text())
        yield nodes
    finally:
        remove(nodes)


def test_all_that_was_stored_is_there(nodes):
    assert nodes.seen == nodes.written


def test_healthy_logs_open_without_a_warning_about_their_leader_epochs(nodes):
    assert not [line for text in nodes.said().values() for line in text.splitlines() if "leader epochs" in line]


def test_logs_go_on_at_their_end_on_all_replicas(nodes):
    before = read(nodes, "table")
    produce(nodes, "table", ["later"])
    *old, new = read(nodes, "table")
    assert (len(old), new.offset(), new.value()) == (len(before), before[-1].offset() + 1, b"later")

    def in_sync():
        topics = nodes.admin.list_topics(timeout=PATIENCE).topics.values()
        return all(len(one.isrs) == len(one.replicas) for topic in topics for one in topic.partitions.values())

    eventually(in_sync, "all replicas in sync", PATIENCE)


def test_the_open_transaction_holds_readers_back_until_its_producer_returns(nodes):
    committed = [f"committed {n}" for n in range(5)] * 2
    assert values(nodes, "paid") == committed
    till = transactional(nodes, "till")
    till.begin_transaction()
    till.produce("paid", "later")
    till.commit_transaction(PATIENCE)
    eventually(lambda: "later" in values(nodes, "paid"), "the new transaction", PATIENCE)
    assert values(nodes, "paid") == [*committed, "behind the open one", "later"]


def test_the_share_group_gets_only_what_it_has_not_finished(nodes):
    got = []
    with closing(share_member(nodes)) as member:

        def has_all():
            got.extend(int(job.value()) for job in member.poll(0.2) or [])
            return set(got) >= set(JOBS_LEFT)

        eventually(has_all, "the jobs that were left", PATIENCE)
    assert sorted(set(got)) == JOBS_LEFT


def test_the_user_logs_in_and_her_rules_hold(nodes):
    ann = {
        "bootstrap.servers": f"127.0.0.1:{nodes.ports[0]['SASL_PLAINTEXT']}",
        "security.protocol": "SASL_PLAINTEXT",
        "sasl.mechanism": "SCRAM-SHA-256",
        "sasl.username": "ann",
        "sasl.password": "wonderland",
    }
    assert values(nodes, "plain", **ann) == values(nodes, "plain")
    visible = Producer({**nodes.client, **ann}).list_topics(timeout=PATIENCE).topics
    assert list(visible) == ["plain"]


def test_schemas_keep_their_ids_and_new_ones_get_others(nodes):
    def register(subject, kind, text):
        return nodes.ask("registry", "POST", f"/subjects/{subject}/versions", {"schemaType": kind, "schema": text})

    ids = {subject: schema[0] for subject, schema in nodes.written["schemas"].items()}
    for kind, text in SCHEMAS.items():
        assert register(kind, kind, text)[1]["id"] == ids[kind]
    assert register("later", "AVRO", '"string"')[1]["id"] > max(ids.values())
    # BACKWARD, the default, would allow a version without the field.
    assert register("AVRO", "AVRO", '{"type":"record","name":"A","fields":[]}')[0] == 409


def test_the_query_goes_on_from_its_state(nodes):
    sql(nodes, "INSERT INTO visits VALUES ('a', 5);")
    eventually(lambda: totals(nodes) == [["a", 3, 13, 7], ["b", 1, 2, 2]], "the new totals", PATIENCE)


def test_connectors_go_on_from_their_offsets(nodes):
    with (nodes.folder / "lines.txt").open("a") as file:
        file.write("later\n")
    eventually(lambda: "later" in copied(nodes), "the new line in the database", PATIENCE)
    assert values(nodes, "lines") == copied(nodes) == [*LINES, "later"]


@pytest.mark.parametrize("name", WITH_BUCKET)
def test_a_backup_is_restored_from_the_bucket_alone(name, tmp_path):
    unpack(name, tmp_path)
    shutil.rmtree(tmp_path / "node-1")
    bucket, file = f"file://{tmp_path}/bucket", tmp_path / "restore.properties"
    settings = {**NOTHING_EXPIRES, **RULES, "log.dirs": tmp_path / "node-1", "klamm.storage.url": bucket}
    file.write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    klamm("restore", "--from", bucket, str(file))
    nodes = Deployment(tmp_path, 1)
    try:
        nodes.wait_until_ready()
        # A restore aborts the open transaction, so readers of committed records get further than they did.
        committed = [f"committed {n}" for n in range(5)] * 2
        eventually(lambda: values(nodes, "paid") == [*committed, "behind the open one"], "the abort", PATIENCE)
        seen, written = look(nodes), json.loads((HERE / f"{name}.json").read_text())
        del seen["records of paid"], written["records of paid"]
        assert seen == written
    finally:
        nodes.remove()
