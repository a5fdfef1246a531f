"""Commands print what they have, name the brokers and partitions that they could not see, and then exit with 1."""

import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka.admin import NewTopic
from nodes import Cluster, agree

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)


def test_commands_show_what_two_brokers_have_and_name_the_silent_one(tmp_path):
    settings = {
        # The paused broker stays in the metadata, like one that only this machine cannot reach.
        "broker.session.timeout.ms": 600_000,
        # The other coordinators do not wait for it as a follower.
        "offsets.topic.replication.factor": 1,
        "klamm.table.url": f"file://{tmp_path}",
    }
    with Cluster(**settings) as cluster:
        second = cluster.nodes[2]
        ports = ",".join(map(cluster.admin_url, cluster.nodes))

        def klamm(words, given=""):
            place = ["--admin", ports] if words.startswith("top ") else ["--bootstrap", second.bootstrap]
            command = [brokers.klamm_binary(), *words.split(), *place]
            return subprocess.run(command, input=given, capture_output=True, text=True, timeout=90, check=False)

        def rows(ended, *columns):
            return [tuple(row[column] for column in columns) for row in json.loads(ended.stdout)]

        admin = cluster.admin()
        topics = [
            NewTopic("_klamm-tables", 1, replica_assignment=[[2]], config={"cleanup.policy": "compact"}),
            NewTopic("t", 3, replica_assignment=[[1], [2], [3]], config={"klamm.table": "append"}),
            NewTopic("whole", 1, replica_assignment=[[3]]),
        ]
        for created in admin.create_topics(topics).values():
            created.result(60)
        agree(cluster.nodes.values())
        for partition in range(3):
            assert klamm(f"produce t --partition {partition}", f"{partition}\n").returncode == 0
        coordinators = {}
        # Each of the four partitions of offsets has one of these groups.
        for group in "abcd":
            eventually(lambda group=group: klamm(f"group reset {group} --topic t --to-earliest --execute").returncode == 0, "a commit")
            coordinators[group] = json.loads(klamm(f"group describe {group} --format json").stdout)["coordinator"]
        visible = [group for group, coordinator in coordinators.items() if coordinator != 1]
        commands = {
            "top": "top --every 1 --iterations 1 --format json",
            "cluster": "cluster --format json",
            "groups": "group list --format json",
            "lags": "group lag --format json",
            "lag": f"group lag {visible[0]} --format json",
            "describe": "topic describe t whole --format json",
            "count": "topic count t whole --format json",
            "delete": "topic delete t whole --format json",
            "tables": "table list --format json",
            "consume": "consume t --from-beginning --until-end",
            "last": "consume t --last 1 --until-end",
        }

        def run_all(**more):
            with ThreadPoolExecutor(len(commands) + len(more)) as pool:
                return dict(zip(commands | more, pool.map(klamm, (commands | more).values())))

        for ended in run_all().values():
            # On a busy machine, a voter may fall behind for a moment.
            assert (ended.returncode == 0 or "problems: Klamm" in ended.stderr) and "not seen" not in ended.stderr, ended

        cluster.pause(1)
        ended = run_all(topics="topic list", whole="topic describe whole")

    assert ended.pop("topics").returncode == ended.pop("whole").returncode == 0
    for name, one in ended.items():
        unseen = {"top": "broker 1", "cluster": "broker 1", "groups": "the groups of broker 1"}.get(name, "t-0: the leader, broker 1,")
        assert one.returncode == 1 and f"not seen: {unseen}" in one.stderr, one
    assert [row["state"] == "no answer" for row in json.loads(ended["top"].stdout)["brokers"]] == [True, False, False]
    overview = json.loads(ended["cluster"].stdout)
    assert [row["state"] for row in overview["brokers"]] == ["not seen", "up", "up"]
    assert [row["broker"] for row in overview["log_dirs"]] == [2, 3]
    # The writers of tables have a group too.
    assert [group for (group,) in rows(ended["groups"], "group") if group in coordinators] == visible
    lags = rows(ended["lags"], "group", "lag", "is_complete")
    assert [row for row in lags if row[0] in coordinators] == [(group, 2, False) for group in visible]
    assert "not seen: the groups of broker 1" in ended["lags"].stderr
    assert rows(ended["lag"], "lag") == [(None,), (1,), (1,)]
    assert [[one["end"] for one in partitions] for (partitions,) in rows(ended["describe"], "partitions")] == [[None, 1, 1], [0]]
    for name in "count", "delete":
        assert rows(ended[name], "records", "is_complete") == [(2, False), (0, True)]
    assert rows(ended["tables"], "topic", "is_complete") == [("t", False)]
    for name in "consume", "last":
        assert sorted(ended[name].stdout.split()) == ["1", "2"]
