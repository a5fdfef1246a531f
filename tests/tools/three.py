"""The steps of `compare --three`: three nodes on each side, of which one is killed on the way.

Replicas are assigned by hand, since each side would choose other ones.
"""

import json
import re
import subprocess

import broker as brokers
from steps import Step, tool

# No leader may move by itself.
SETTINGS = {"auto.leader.rebalance.enable": "false"}


class Kafkas(brokers.Kafka):
    def __init__(self):
        super().__init__(nodes=3, **SETTINGS)
        self.bootstrap = self.bootstrap.split(",")[0]
        self.controller = re.search(r"CONTROLLER://(\S+)", (self.dir / "1/server.properties").read_text())[1]

    def kill_third(self):
        subprocess.run([self.launcher, "kill9", self.dir, "3"], check=True)

    def start_third(self):
        self.start()
        self.bootstrap = self.bootstrap.split(",")[0]


class Klamms(brokers.Cluster):
    def __init__(self):
        parts = {f"klamm.{part}.listeners": "" for part in ("admin", "connect", "registry", "sql")}
        # Kafka's defaults, so that both sides describe the same settings.
        super().__init__(base=brokers.SETTINGS, **parts, **SETTINGS, **{"default.replication.factor": 1, "min.insync.replicas": 1})
        self.controller = f"127.0.0.1:{self.controllers[1]}"
        self.kill_third, self.start_third = self.nodes[3].kill9, self.nodes[3].start

    @property
    def bootstrap(self):
        return self.nodes[1].bootstrap


def start(kind):
    cluster = Kafkas() if kind is brokers.Kafka else Klamms()
    cluster.learnt = {"controller": cluster.controller}
    return cluster


# The order of an ISR tells who joined first. Kafka's tools also print some lists in the order of a hash table.
def in_order(found):
    return found[1] + ",".join(sorted(found[2].split(",")))


ADDRESS = (r"127\.0\.0\.1\s+\d+", "ADDRESS")
QUORUM = [
    (r"(LeaderId|Epoch|Watermark|Lag|LagTimeMs): +\d+", r"\1: N"),
    (r"ClusterId: .*", "ClusterId: ID"),
    # With a static list of voters, Kafka does not know their directories.
    (r'"directoryId": ("\S{22}"|null), ', ""),
]
REPLICATION = [(r"(?m)^\d\s+\S{22}\s+\d+\s+\d+", "NODE ID END LAG"), (r"\d{10,}", "TIME")]


def step(program, name, line, normal=(), **more):
    normal = [(r"(Isr: |Elr: )([\d,]+)", in_order), *normal]
    return tool(f"three {program} {name}", line, program, normal=normal, **more)


def at_controller(program, name, line, first=(), **more):
    command = [f"kafka-{program}", *first, "--bootstrap-controller", "{controller}", *line.split()]
    return Step(f"three {program} {name} at a controller", command, **more)


def endpoints(name, line="", **more):
    command = ["kafka-cluster", "list-endpoints", "--bootstrap-server", "{bootstrap}", *line.split()]
    return Step(f"three endpoints {name}", command, normal=[ADDRESS], unordered=True, **more)


def plan(*replicas):
    moves = [{"topic": "pairs", "partition": index, "replicas": ids} for index, ids in enumerate(replicas)]
    return {"plan.json": json.dumps({"version": 1, "partitions": moves})}


def reassign(name, line, files, **more):
    line += " --reassignment-json-file {folder}/plan.json"
    return step("reassign-partitions", name, line, files=files, unordered=True, **more)


def log_dirs(found):
    """One line for each replica: the JSON has them in any order."""
    dirs = [(broker["broker"], folder) for broker in json.loads(found[0])["brokers"] for folder in broker["logDirs"]]
    return "\n".join(f"{node} {folder['error']} {replica}" for node, folder in dirs for replica in folder["partitions"])


MOVED, SLOW = plan([2, 3], [2, 1, 3]), plan([2, 3], [2, 1, 3], [1, 3])

STEPS = [
    endpoints("of all", until=r"(?s)(127\.0\.0\.1.*){3}", needed=True),
    step("topics", "create", "--create --topic events --replica-assignment 1:2:3,2:3:1,3:1:2 "
         "--config min.insync.replicas=3", needed=True),
    step("topics", "create pairs", "--create --topic pairs --replica-assignment 1:2,2:1,1:2", needed=True),
    step("topics", "create with four replicas", "--create --topic bad --replication-factor 4"),
    step("topics", "add a partition", "--alter --topic events --partitions 4 "
         "--replica-assignment 1:2:3,2:3:1,3:1:2,1:3:2", needed=True),
    step("topics", "describe", "--describe", unordered=True),
    step("metadata-quorum", "status", "describe --status", normal=QUORUM),
    # With fixed voters, Kafka has kraft.version 0.
    step("features", "describe", "describe", normal=[(r"Epoch: \d+", "Epoch: N")], ignore=["kraft"]),
    step("features", "upgrade too far", "upgrade --feature group.version=9"),
    # A controller's listener.
    at_controller("cluster", "endpoints", "", first=["list-endpoints"], normal=[ADDRESS], unordered=True),
    at_controller("metadata-quorum", "replication", "describe --replication", normal=REPLICATION, unordered=True),
    at_controller("features", "upgrade", "upgrade --feature group.version=1"),
    at_controller("configs", "alter", "--alter --entity-type brokers --entity-default --add-config log.retention.ms=86400000"),
    at_controller("configs", "describe", "--describe --entity-type brokers --entity-default"),
    # Moves.
    reassign("execute", "--execute --throttle 1000000", MOVED, needed=True),
    step("configs", "of the throttled topic", "--describe --entity-type topics --entity-name pairs", unordered=True,
         normal=[(r"(replicas=)([\d:,]+\d)", in_order)]),
    reassign("verify", "--verify", MOVED, until="Clearing", needed=True),
    step("log-dirs", "describe", "--describe --topic-list pairs", normal=[(r'(?m)^\{"brokers.*', log_dirs)], unordered=True),
    step("producer-perf-test", "fill", "--topic pairs --num-records 300 --record-size 100000 --throughput -1", ignore=[""]),
    reassign("execute slowly", "--execute --throttle 1", SLOW),
    at_controller("reassign-partitions", "list", "--list"),
    reassign("cancel", "--cancel", SLOW),
    # Without the third node. Both sides list it for some seconds more, and a tool that tries it then prints a warning.
    endpoints("without a dead one", before="kill_third", until=r"(?ms)\A(?!.*(^3\s|WARN))", needed=True),
    endpoints("with a fenced one", "--include-fenced-brokers", until=r"\sfenced", needed=True),
    step("topics", "under-replicated", "--describe --under-replicated-partitions", unordered=True),
    step("leader-election", "of a dead broker", "--election-type preferred --topic events --partition 2",
         ignore=[r"^(at |\.\.\. \d+ more)"]),
    # With it again.
    step("topics", "in sync again", "--describe --under-replicated-partitions", before="start_third", until=r"\A\s*\Z",
         needed=True),
    step("leader-election", "of all", "--election-type preferred --all-topic-partitions"),
    step("topics", "describe at the end", "--describe", unordered=True),
]
