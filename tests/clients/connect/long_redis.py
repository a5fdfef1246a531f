"""The Redis sink during the failovers of Sentinel and Cluster, and while slots move. All connections have TLS."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import contextlib
import re
import signal

import pytest
from test_connect import eventually
from test_sinks import Configured, certificates, redis_sink, servers, start  # noqa: F401 (fixtures)

from broker import quiet_port


@pytest.fixture
def redis(servers, certificates):
    return lambda *lines: servers(Configured(*lines, "tls-replication yes", "repl-diskless-sync-delay 0", tls=certificates))


def records(numbers):
    return [(f"k{n}", str(n)) for n in numbers]


def values(*nodes):
    return sorted(int(node.ask("GET", key)) for node in nodes for key in node.ask("KEYS", "k*").split())


def wait_for_sync(replica):
    eventually(lambda: "master_link_status:up" in replica.ask("INFO", "replication"), True)


def test_a_planned_failover_by_another_sentinel_loses_no_record(start, redis, certificates):
    master = redis()
    replica = redis(f"replicaof 127.0.0.1 {master.port}")
    wait_for_sync(replica)
    named, other = (redis(f"sentinel monitor main 127.0.0.1 {master.port} 2") for _ in range(2))
    eventually(lambda: str(other.port) in named.ask("SENTINEL", "sentinels", "main"), True)
    start("planned", {**redis_sink(f"rediss-sentinel://127.0.0.1:{named.port}#main"), "redis.cacert": str(certificates / "ca.pem")}, records([0]))
    start.wait("planned", 1)
    eventually(lambda: other.ask("SENTINEL", "FAILOVER", "main"), "OK")
    eventually(lambda: replica.ask("ROLE").split()[:1], ["master"])
    start.produce("planned", records(range(1, 20)))
    start.wait("planned", 20)
    named.kill9()
    start.produce("planned", records([20]))
    start.wait("planned", 21)
    assert values(replica) == list(range(21))


@contextlib.contextmanager
def frozen(server):
    server.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        server.process.send_signal(signal.SIGCONT)


def sentinel_sink(sentinel, certificates):
    return {**redis_sink(f"rediss-sentinel://127.0.0.1:{sentinel.port}#main"), "redis.cacert": str(certificates / "ca.pem"),
            "errors.retry.delay.max.ms": 100}


def test_offsets_wait_for_each_replica_that_may_be_promoted(start, redis, certificates):
    master = redis()
    replicas = [redis(f"replicaof 127.0.0.1 {master.port}", f"replica-priority {priority}") for priority in (0, 100)]
    eventually(lambda: master.ask("INFO", "replication").count("state=online"), 2)
    sentinel = redis(f"sentinel monitor main 127.0.0.1 {master.port} 1")
    with frozen(replicas[1]):
        start("lagging", sentinel_sink(sentinel, certificates), records([0]))
        eventually(lambda: sum(map(int, re.findall(r"cmdstat_wait:calls=(\d+)", master.ask("INFO", "commandstats")))) > 2, True)
        start.wait("lagging", 0)
    start.wait("lagging", 1)
    assert values(replicas[1]) == [0]


def test_a_master_in_a_minority_of_sentinels_gets_no_offset_committed(start, redis, certificates):
    master = redis()
    replica = redis(f"replicaof 127.0.0.1 {master.port}")
    wait_for_sync(replica)
    near, *far = (redis(f"sentinel monitor main 127.0.0.1 {master.port} 2") for _ in range(3))
    peers = lambda: near.ask("SENTINEL", "sentinels", "main")
    eventually(lambda: peers().count("runid"), 2)
    for server in (replica, *far):
        server.kill9()
    near.ask("SENTINEL", "SET", "main", "down-after-milliseconds", "2000")
    eventually(lambda: peers().count("s_down"), 2)
    start("minority", sentinel_sink(near, certificates), records([0]))
    start.connect.wait_for("minority", "FAILED", trace="SENTINEL RESET")
    start.wait("minority", 0)
    near.ask("SENTINEL", "RESET", "main")
    start.wait("minority", 1)


@pytest.fixture
def cluster(redis):
    """Two nodes that announce a host name. The first has all slots."""
    buses = [quiet_port(), quiet_port()]
    nodes = [redis("cluster-enabled yes", f"cluster-port {bus}", "tls-cluster yes", "cluster-announce-hostname localhost",
                   "cluster-preferred-endpoint-type hostname") for bus in buses]
    nodes[0].ask("CLUSTER", "ADDSLOTSRANGE", "0", "16383")
    nodes[0].ask("CLUSTER", "MEET", "127.0.0.1", str(nodes[1].port), str(buses[1]))
    eventually(lambda: all("cluster_state:ok" in node.ask("CLUSTER", "INFO") for node in nodes), True)
    return nodes


def cluster_sink(node, certificates):
    return {**redis_sink(f"rediss://127.0.0.1:{node.port}"), "redis.cluster": True, "redis.cacert": str(certificates / "ca.pem")}


def test_a_task_that_starts_again_finds_the_cluster_without_its_configured_node(start, cluster, certificates):
    master, replica = cluster
    assert replica.ask("CLUSTER", "REPLICATE", master.ask("CLUSTER", "MYID")) == "OK"
    wait_for_sync(replica)
    start("orphan", {**cluster_sink(master, certificates), "errors.retry.delay.max.ms": 100}, records(range(10)))
    start.wait("orphan", 10)
    master.kill9()
    start.produce("orphan", records(range(10, 20)))
    start.connect.wait_for("orphan", "FAILED")
    assert replica.ask("CLUSTER", "FAILOVER", "TAKEOVER") == "OK"
    start.wait("orphan", 20)
    assert values(replica) == list(range(20))


def test_a_node_that_loses_its_cluster_after_a_write_gets_no_offset_committed(start, cluster, certificates):
    master, replica = cluster
    assert replica.ask("CLUSTER", "REPLICATE", master.ask("CLUSTER", "MYID")) == "OK"
    eventually(lambda: "state=online" in master.ask("INFO", "replication"), True)
    with frozen(replica):
        start("down", {**cluster_sink(master, certificates), "errors.retry.delay.max.ms": 100}, records([0]))
        eventually(lambda: values(master), [0])
        master.ask("CLUSTER", "DELSLOTS", "0")
        master.ask("CLIENT", "KILL", "TYPE", "replica")
        start.connect.wait_for("down", "FAILED")
        start.wait("down", 0)
    master.ask("CLUSTER", "ADDSLOTS", "0")
    start.wait("down", 1)


@pytest.mark.parametrize("kind", ["HASH", "STREAM"])
def test_writes_follow_a_slot_while_it_migrates_and_afterwards(start, cluster, certificates, kind):
    source, target = cluster
    slot = source.ask("CLUSTER", "KEYSLOT", "tag")
    assert target.ask("CLUSTER", "SETSLOT", slot, "IMPORTING", source.ask("CLUSTER", "MYID")) == "OK"
    assert source.ask("CLUSTER", "SETSLOT", slot, "MIGRATING", target.ask("CLUSTER", "MYID")) == "OK"
    settings = {**cluster_sink(source, certificates), "redis.type": kind, "redis.keyspace": "{tag}", "redis.key.ttl": 3600}
    start(kind, settings, [("a", {"n": 1}), ("b", {"n": 2}), ("a", {"n": 3})])
    start.wait(kind, 3)
    for node in (target, source):
        node.ask("CLUSTER", "SETSLOT", slot, "NODE", target.ask("CLUSTER", "MYID"))
    start.produce(kind, [("b", {"n": 4})])
    start.wait(kind, 4)
    if kind == "HASH":
        assert [target.ask("HGET", f"{{tag}}:{key}", "n") for key in "ab"] == ["3", "4"]
    else:
        assert target.ask("XRANGE", "{tag}", "-", "+").split()[2::3] == list("1234")
