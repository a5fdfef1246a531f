"""`klamm doctor --bundle` collects the state of all nodes, without secrets and records, and names the nodes that it lacks."""

import base64
import json
import os
import subprocess
import tarfile

import pytest
from nodes import Cluster, agree

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

# Every secret and every record has this in it.
PLANTED = "pl4nted"
FILES = ["health.json", "leaders.txt", "metadata.txt", "metrics.txt", "node.json"]
LOGIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule required"


def klamm(*words, given="", code=0, **variables):
    command = [brokers.klamm_binary(), *words]
    ended = subprocess.run(command, input=given, capture_output=True, text=True, timeout=120, check=False, env=os.environ | variables)
    assert ended.returncode == code, ended
    return ended


def read(file):
    with tarfile.open(file) as archive:
        return {member.name.removeprefix("klamm-bundle/"): archive.extractfile(member).read().decode() for member in archive}


class ClusterWithPeers(Cluster):
    """Its nodes know each other's admin ports."""

    def __init__(self, **settings):
        self.urls = {node: f"http://127.0.0.1:{brokers.quiet_port()}" for node in (1, 2, 3)}
        super().__init__(**settings)

    def node_options(self, node, port):
        own = {"klamm.admin.listeners": self.urls[node], "klamm.admin.peers": ",".join(self.urls.values())}
        return super().node_options(node, port) | own


def test_a_bundle_has_every_node_that_responds_and_no_secret_or_record(tmp_path):
    settings = {
        "klamm.admin.users": f"ops:{PLANTED}-admin",
        "klamm.metrics.users": f"eye:{PLANTED}-metrics",
        "delegation.token.secret.key": f"{PLANTED}-tokens",
        "listener.name.plaintext.plain.sasl.jaas.config": f'{LOGIN_MODULE} user_a="{PLANTED}-jaas";',
        "sasl.oauthbearer.token.endpoint.url": f"https://client:{PLANTED}-url@127.0.0.1:1/token",
        "plugin.licence": f"{PLANTED}-unknown",
        "log.retention.hours": 77,
    }
    with ClusterWithPeers(**settings) as cluster:
        first = cluster.nodes[1]
        place = ("--bootstrap", first.bootstrap)
        klamm("user", "set", "alice", *place, given=f"{PLANTED}-scram\n")
        klamm("config", "set", "--broker", "1", f"listener.name.plaintext.ssl.key.password={PLANTED}-dynamic", *place)
        klamm("topic", "create", "orders", "--partitions", "3", "--replication-factor", "3", "--config", "retention.ms=77000000", *place)
        klamm("produce", "orders", "--key-separator", ":", "--header", f"h={PLANTED}-header", *place, given=f"{PLANTED}-key:{PLANTED}-value\n")
        klamm("consume", "orders", "--group", "billing", "--from-beginning", "--until-end", *place)
        agree(cluster.nodes.values())

        def is_whole():
            file = tmp_path / "whole.tar.gz"
            file.unlink(missing_ok=True)
            # The node's settings have its admin port and a login. A busy node may miss its peer's request.
            command = [brokers.klamm_binary(), "doctor", first.config, "--bundle", file]
            return subprocess.run(command, timeout=120, check=False).returncode == 0 and read(file)

        whole = eventually(is_whole, "a complete bundle")
        assert "File exists" in klamm("doctor", first.config, "--bundle", first.config, code=1).stderr
        assert "log.retention.hours=77" in first.config.read_text()
        limited = klamm("doctor", "--bundle", tmp_path / "limited", "--admin", cluster.urls[1], code=1, KLAMM_ADMIN_USER=f"eye:{PLANTED}-metrics")
        assert "/debug/node of node 1" in limited.stderr and "403" in limited.stderr

        cluster.nodes[3].kill9()
        url = cluster.urls[2]

        def after_failover():
            file = tmp_path / "rest.tar.gz"
            file.unlink(missing_ok=True)
            command = [brokers.klamm_binary(), "doctor", "--bundle", file, "--admin", url]
            variables = os.environ | {"KLAMM_ADMIN_USER": f"ops:{PLANTED}-admin"}
            ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, env=variables)
            files = read(file)
            lacks_one = [one["name"] for one in json.loads(files["bundle.json"])["unseen"]] == ["node 3"]
            return lacks_one and " leader=3->" in files["node-1/leaders.txt"] and (ended, files)

        ended, rest = eventually(after_failover, "the change of leaders in a bundle", 90)

    assert sorted(whole) == ["bundle.json", "cluster-health.json", *(f"node-{node}/{name}" for node in (1, 2, 3) for name in FILES)]
    assert json.loads(whole["bundle.json"])["is_complete"]
    node = json.loads(whole["node-1/node.json"])
    assert f"klamm {node['version']}\n" == klamm("version").stdout
    assert node["settings"]["log.retention.hours"] == {"value": "77", "source": "static"}
    assert node["settings"]["listener.name.plaintext.ssl.key.password"] == {"value": "[hidden]", "source": "dynamic, for this broker"}
    for line in "partition orders-2 leader=", "setting topic orders retention.ms=77000000", "user alice mechanism=SCRAM-SHA-512", "voter 3 ":
        assert line in whole["node-2/metadata.txt"]
    assert "problems" in json.loads(whole["node-3/health.json"])
    assert "klamm_brokers " in whole["node-3/metrics.txt"]

    assert ended.returncode == 1 and "not seen: node 3" in ended.stderr
    assert not json.loads(rest["bundle.json"])["is_complete"]
    assert {name.split("/")[0] for name in rest if "/" in name} == {"node-1", "node-2"}
    assert " broker 3 fenced " in rest["node-1/leaders.txt"]
    for name, text in [*whole.items(), *rest.items(), *read(tmp_path / "limited").items()]:
        for form in PLANTED, PLANTED.encode().hex(), base64.b64encode(PLANTED[:6].encode()).decode():
            assert form not in text, name

    assert "no bundle was written" in klamm("doctor", "--bundle", tmp_path / "none", "--admin", url, code=1).stderr
    assert not (tmp_path / "none").exists()
