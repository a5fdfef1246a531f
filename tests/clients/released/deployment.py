"""Nodes with all platform parts whose data lies in a folder that the caller keeps."""

import json
import random
import subprocess
import urllib.error
import urllib.request

from confluent_kafka.admin import AdminClient

import broker as brokers
from client import eventually

PATIENCE = 120
PARTS = ("admin", "registry", "sql", "connect")
LONGEST = 2**31 - 1

# The data is read years after it was written. A transaction's timeout and the like cannot exceed 25 days, so the
# checks for what has expired are put off instead.
NOTHING_EXPIRES = {
    "log.retention.ms": -1,
    "offsets.retention.minutes": LONGEST,
    "transaction.max.timeout.ms": LONGEST,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": LONGEST,
    "transaction.remove.expired.transaction.cleanup.interval.ms": LONGEST,
}
FEW_PARTITIONS = {
    "offsets.topic.num.partitions": 4,
    "transaction.state.log.num.partitions": 2,
    "share.coordinator.state.topic.num.partitions": 2,
}
RULES = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "sasl.enabled.mechanisms": "SCRAM-SHA-256,SCRAM-SHA-512",
}


def klamm(*words, given=None):
    """What a command of the binary prints."""
    command = [brokers.klamm_binary(), *words]
    done = subprocess.run(command, input=given, capture_output=True, text=True, timeout=PATIENCE, check=False)
    assert done.returncode == 0, f"klamm {' '.join(words)}: {done.stdout}{done.stderr}"
    return done.stdout


class Deployment(brokers.Cluster):
    """Node N has its data in `folder`/node-N. All nodes run in `folder`, so connectors name their files without a path.

    If there is a `folder`/bucket, it holds the tier and the backups.
    """

    def __init__(self, folder, size, **more):
        self.folder, self.ports = folder, []
        base = {**brokers.SETTINGS, **NOTHING_EXPIRES, **FEW_PARTITIONS, **RULES}
        if (folder / "bucket").exists():
            base |= {"klamm.storage.url": f"file://{folder}/bucket", "klamm.storage.backup": "true"}
        if size > 1:
            base |= {**brokers.THREE_REPLICAS, "default.replication.factor": size}
        super().__init__(size, base=base, **more)
        self.client = {"bootstrap.servers": self.bootstrap, "log_level": 0}
        self.admin = AdminClient(self.client)

    def node_options(self, node, port):
        ports = {"PLAINTEXT": port, **{name: brokers.quiet_port() for name in ("SASL_PLAINTEXT", *PARTS)}}
        self.ports.append(ports)
        own, login = super().node_options(node, port), f"SASL_PLAINTEXT://127.0.0.1:{ports['SASL_PLAINTEXT']}"
        return own | {
            **{f"klamm.{part}.listeners": f"http://127.0.0.1:{ports[part]}" for part in PARTS},
            "log.dirs": f"node-{node}",
            "listeners": f"{own['listeners']},{login}",
            "advertised.listeners": f"PLAINTEXT://127.0.0.1:{port},{login}",
            "enter": [
                "env",
                f"--chdir={self.folder}",
                f"CONNECT_PROGRAM_PATH={brokers.ROOT}/platform/connect/examples/programs",
                "CONNECT_REST_ADVERTISED_HOST_NAME=127.0.0.1",
                f"CONNECT_REST_ADVERTISED_PORT={ports['connect']}",
            ],
        }

    def controller_ports(self):
        """They stay with the data, so a cluster needs a network of its own. `quiet_port` gives only higher ones."""
        if self.size == 1:
            return {}
        kept = self.folder / "controller-ports.json"
        if not kept.exists():
            kept.write_text(json.dumps(random.sample(range(10_000, 12_000), self.size)))
        return dict(enumerate(json.loads(kept.read_text()), 1))

    def wait_for_brokers(self):
        """A deployment comes up while the tests of another one run. Its own tests call `wait_until_ready`."""

    def wait_until_ready(self):
        for part, path in (("admin", "/health/ready"), ("registry", "/subjects"), ("connect", "/connectors")):
            self.get(part, path)
        eventually(lambda: len(self.admin.list_topics(timeout=PATIENCE).brokers) == self.size, "all brokers", PATIENCE)
        eventually(lambda: self.ask("sql", "POST", "/ksql", {"ksql": "SHOW STREAMS;"})[0] == 200, "SQL", PATIENCE)

    def ask(self, part, method, path, body=None):
        """The status and the answer of the first node, as JSON if it is JSON. Without an answer, the status is None."""
        data = None if body is None else json.dumps(body).encode()
        url = f"http://127.0.0.1:{self.ports[0][part]}{path}"
        request = urllib.request.Request(url, data, {"Content-Type": "application/json"}, method=method)
        try:
            answer = urllib.request.urlopen(request, timeout=PATIENCE)
        except urllib.error.HTTPError as refusal:
            answer = refusal
        except OSError as error:
            return None, str(error)
        with answer:
            text = answer.read().decode(errors="replace")
        try:
            return answer.status, json.loads(text)
        except ValueError:
            return answer.status, text

    def get(self, part, path):
        """Asks until the part has started and answers."""

        def answered():
            status, answer = self.ask(part, "GET", path)
            return status == 200 and [answer]

        return eventually(answered, f"GET {path} of {part}", PATIENCE)[0]

    def change(self, part, method, path, body=None):
        status, answer = self.ask(part, method, path, body)
        assert status in (200, 201, 202, 204), f"{method} {path}: {status} {answer}"
        return answer

    def klamm(self, *words, given=None):
        return klamm(*words, "--bootstrap-server", self.bootstrap, given=given)

    def remove(self):
        self.kill()
        said = self.said().values()
        super().remove()
        for text in said:
            print(f"a node's log ends with\n{text[-3000:]}")
        assert not any("panicked" in text for text in said)
