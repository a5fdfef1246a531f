"""Each way of deploying, with and without logins: no port gives a caller what the Kafka listeners deny it.

Each test has a network of its own, in which the ports are the default ones. It tries every port that listens there, without a login,
from loopback and from another address.
"""

import functools
import json
import os
import re
import socket
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from credentials import SECURITY, Authority
from https import statement
from probes import (
    ADMIN,
    EVERYTHING,
    HERE,
    PORTS,
    SECRET,
    ask,
    basic,
    furnish,
    gains,
    is_fetched,
    listening_ports,
)
from released.network import enter_own_network

import broker as brokers
from client import eventually

ELSEWHERE = "192.0.2.1"
IMAGE = ["KLAMM_ADVERTISED_HOST=localhost"]
ACLS = {"authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}


def with_passwords(protocol, *names):
    jaas = f'{SECURITY}.plain.PlainLoginModule required username="admin" password="pw" user_admin="pw" user_eve="pw";'
    return {
        "listener.security.protocol.map": ",".join(f"{name}:{protocol}" for name in names),
        **dict.fromkeys(("sasl.enabled.mechanisms", "sasl.mechanism.inter.broker.protocol", "sasl.mechanism.controller.protocol"), "PLAIN"),
        **{f"listener.name.{name.lower()}.plain.sasl.jaas.config": jaas for name in names},
        "connection.failed.authentication.delay.ms": 0,
    }


PASSWORDS = with_passwords("SASL_PLAINTEXT", "PLAINTEXT", "PLAINTEXT_HOST", "CONTROLLER")
LOGINS = {
    "none": {},
    "passwords": PASSWORDS,
    "passwords and ACLs": {**PASSWORDS, **ACLS, "super.users": "User:admin"},
    "ACLs alone": {**ACLS, "allow.everyone.if.no.acl.found": "true"},
}


def variables_of_compose():
    text = (brokers.ROOT / "packaging/image/compose.yaml").read_text().replace("broker:", "localhost:")
    return [f"{name}={value}" for name, value in re.findall(r'^ +(KAFKA_\w+): "?(.*?)"?$', text, re.MULTILINE)]


# The variables and the arguments of each node, and whether its listeners are open to other machines.
WAYS = {
    "no settings": ([], [[]], False),
    "Debian's file": ([], [[brokers.ROOT / "packaging/debian/server.properties"]], False),
    "only the HTTP ports opened": ([], [[f"--override=klamm.{name}.listeners=http://:{port}" for name, port in PORTS.items() if name != "bridge"]], False),
    "a listener for the network": ([], [["--override=listeners=PLAINTEXT://:9092"]], True),
    "--cluster": ([], [["--cluster=localhost:9092,localhost:9192,localhost:9292", f"--node={node}"] for node in (1, 2, 3)], False),
    "the image": (IMAGE, [[]], True),
    "Compose": ([*IMAGE, *variables_of_compose()], [[]], True),
}


def in_own_network(test):
    """Runs a test in a thread, since only that thread enters the namespace."""

    def enter(**arguments):
        if not enter_own_network():
            pytest.skip("it needs a network namespace")
        subprocess.run(["ip", "address", "add", f"{ELSEWHERE}/32", "dev", "lo"], check=True)
        test(**arguments)

    @functools.wraps(test)
    def run(**arguments):
        with ThreadPoolExecutor(1) as thread:
            thread.submit(enter, **arguments).result()

    return run


class Deployment(ExitStack):
    """Running nodes, with a record and a schema that hold the secret."""

    def start(self, folder, variables, nodes, settings):
        self.nodes = []
        for number, words in enumerate(nodes):
            own = {"log.dirs": folder / f"data-{number}", **brokers.SETTINGS, **settings}
            words = [*words, *(f"--override={name}={value}" for name, value in own.items())]
            self.nodes.append(self.enter_context(brokers.KlammProcess(words, folder / f"{number}.log", ["env", *variables])))
        for node in self.nodes:
            node.wait_for_log("data: ", brokers.START_SECONDS)

    def klamm(self, words, given=""):
        return subprocess.run([self.nodes[0].binary, *words.split(), *self.login], input=given, text=True, capture_output=True, timeout=60, check=False)

    def log_in(self, folder, has_passwords):
        (folder / "login").write_text("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=admin\nsasl.password=pw\n")
        self.login = ["--command-config", folder / "login"] * has_passwords

    def furnish(self, folder, has_passwords, tls=None):
        self.log_in(folder, has_passwords)
        send = lambda port, *request: ask(HERE, PORTS[port], *request, headers=ADMIN if has_passwords else (), tls=tls)
        # The table of a cluster would need a bucket.
        furnish(self.klamm, send, has_table=len(self.nodes) == 1)


@pytest.mark.parametrize("logins", LOGINS)
@pytest.mark.parametrize("way", WAYS)
@in_own_network
def test_no_port_gives_what_the_listeners_deny(way, logins, tmp_path):
    variables, nodes, is_open = WAYS[way]
    with Deployment() as deployment:
        deployment.start(tmp_path, variables, nodes, LOGINS[logins])
        deployment.furnish(tmp_path, "passwords" in logins)
        if logins == "ACLs alone":
            assert deployment.klamm("acl deny ANONYMOUS all --topic pay").returncode == 0
            eventually(lambda: not any(is_fetched(HERE, port) for port in (9092, 9192, 9292)), "the leader has the ACL")
            eventually(lambda: ask(HERE, 8081, "GET", "/subjects/pay-value/versions")[0] == 403, "the node with the ports has it")
        everything = {*EVERYTHING, *["catalog"] * (len(nodes) == 1)}
        assert gains(HERE) == (everything if logins == "none" else set())
        from_elsewhere = gains(ELSEWHERE)
        assert "Kafka" in from_elsewhere if is_open and logins == "none" else from_elsewhere == set()
        if "passwords" in logins:
            assert gains(HERE, ADMIN) == everything - {"Kafka"}
            status, refusal = ask(HERE, PORTS["sql"], "POST", "/ksql", statement("SHOW TOPICS;"))
            assert status == 401 and "--user NAME:PASSWORD" in refusal
        if not is_open:
            for port in set(listening_ports()) - set(PORTS.values()):
                with socket.socket() as stream:
                    assert stream.connect_ex((ELSEWHERE, port)) != 0, port


@pytest.mark.parametrize("logins", ["none", "ACLs alone"])
@in_own_network
def test_klamm_dev_serves_only_its_own_machine(logins, tmp_path):
    """Its only listener has no login, so it has no passwords."""
    overrides = [f"--override={name}={value}" for name, value in LOGINS[logins].items()]
    with brokers.KlammProcess(["dev", "--format=json", *overrides], tmp_path / "dev.log", ["env", f"TMPDIR={tmp_path}"]) as dev:
        addresses = json.loads(dev.wait_for_log(r'(\{.*"bootstrap".*\})\n', brokers.START_SECONDS))
        names = {"registry": "registry", "proxy": "proxy", "connect": "connect", "sql": "sql", "table": "catalog", "admin": "console"}
        ports = {part: int(addresses[name].rpartition(":")[2]) for part, name in names.items()}

        def klamm(words, given=""):
            command = [dev.binary, *words.split(), "--bootstrap", addresses["bootstrap"]]
            return subprocess.run(command, input=given, text=True, capture_output=True, timeout=60, check=False)

        furnish(klamm, lambda part, *request: ask(HERE, ports[part], *request), has_table=True)
        if logins == "ACLs alone":
            assert klamm("acl deny ANONYMOUS all --topic pay").returncode == 0
            eventually(lambda: ask(HERE, ports["registry"], "GET", "/subjects/pay-value/versions")[0] == 403, "the broker has the ACL")
        assert gains(HERE, ports=ports) == ({*EVERYTHING, "catalog"} if logins == "none" else set())
        assert gains(ELSEWHERE, ports=ports) == set()
        dev.stop()


@pytest.mark.parametrize(("host", "logins"), [(HERE, "none"), (ELSEWHERE, "none"), (ELSEWHERE, "passwords"), (HERE, "passwords and ACLs")])
@in_own_network
def test_a_separate_part_gives_no_caller_what_the_listeners_deny(host, logins, tmp_path):
    """The broker listens at `host`, the parts on all addresses. With passwords, they log in as admin."""
    has_passwords = "passwords" in logins
    listener = {"listeners": f"PLAINTEXT://{host}:9092", "advertised.listeners": f"PLAINTEXT://{host}:9092"}
    with Deployment() as deployment:
        deployment.start(tmp_path, [], [[]], {**LOGINS[logins], **brokers.NO_PARTS, **listener})
        deployment.log_in(tmp_path, has_passwords)
        deployment.login += ["--bootstrap", f"{host}:9092"]
        commands = {"registry": ["registry"], "proxy": ["proxy"], "connect": ["connect"], "sql": ["sql-server", "--state-dir", tmp_path / "state"]}
        commands["bridge"] = ["proxy", "--strimzi"]
        parts = [
            deployment.enter_context(brokers.KlammProcess([*words, *deployment.login, f"--listen=http://:{PORTS[part]}"], tmp_path / f"{part}.log"))
            for part, words in commands.items()
        ]
        for part in parts:
            part.url()
        furnish(deployment.klamm, lambda part, *request: ask(HERE, PORTS[part], *request, headers=ADMIN), has_table=False)
        of_parts = EVERYTHING - {"Kafka", "console"}
        if not has_passwords:
            assert gains(HERE) - {"Kafka"} == of_parts
            assert gains(ELSEWHERE) == ({*of_parts, "Kafka"} if host == ELSEWHERE else set())
            return
        for address in (HERE, ELSEWHERE):
            assert gains(address) == gains(address, basic("admin:guess")) == set()
            assert gains(address, basic("eve:pw")) == (set() if "ACLs" in logins else of_parts)
            assert gains(address, ADMIN) == of_parts
        for part in commands:
            status, refusal = ask(HERE, PORTS[part], "GET", "/")
            assert status == 401 and "--user NAME:PASSWORD" in refusal and "--share-login" in refusal, part


def test_no_pod_of_the_chart_or_the_operator_gives_what_the_listeners_deny():
    if os.geteuid() != 0:
        pytest.skip("it needs root")
    # It enters namespaces as a whole process.
    command = [sys.executable, Path(__file__).with_name("in_pods.py"), brokers.klamm_binary()]
    paths = os.pathsep.join(str(brokers.ROOT / folder) for folder in ("tests/clients", "packaging/kubernetes"))
    done = subprocess.run(command, env=os.environ | {"PYTHONPATH": paths}, text=True, capture_output=True, check=False)
    assert done.returncode == 0, done.stderr


@in_own_network
def test_a_broker_without_settings_says_how_to_open_it_and_has_both_loopback_addresses(tmp_path):
    with Deployment() as deployment:
        deployment.start(tmp_path, [], [[]], {})
        assert "to admit other machines: set listeners=PLAINTEXT://:9092" in deployment.nodes[0].said_since_start()
        deployment.furnish(tmp_path, has_passwords=False)
        has_ipv6 = (file := Path("/proc/thread-self/net/if_inet6")).exists() and "lo" in file.read_text()
        assert all(is_fetched(address, 9092) for address in [HERE, *["::1"] * has_ipv6])


@in_own_network
def test_the_listener_between_brokers_opens_no_http_port(tmp_path):
    settings = with_passwords("SASL_PLAINTEXT", "PLAINTEXT_HOST")
    settings["listener.security.protocol.map"] += ",PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT"
    with Deployment() as deployment:
        deployment.start(tmp_path, WAYS["Compose"][0], [[]], settings)
        deployment.furnish(tmp_path, has_passwords=True)
        assert gains(ELSEWHERE) == {"Kafka"}, "only through the port that Compose does not publish"


@pytest.mark.parametrize("protocol", ["SASL_PLAINTEXT", "SASL_SSL"])
@in_own_network
def test_a_listener_for_scripts_opens_a_container_only_to_itself(protocol, tmp_path):
    authority = Authority(tmp_path)
    settings = with_passwords(protocol, "CLIENTS") | {"listeners": "PLAINTEXT://127.0.0.1:9092,CLIENTS://:9094", **authority.broker_settings()}
    settings["listener.security.protocol.map"] += ",PLAINTEXT:PLAINTEXT"
    tls = ssl.create_default_context(cafile=authority.certificate) if protocol == "SASL_SSL" else None
    if tls:
        tls.check_hostname = False
    with Deployment() as deployment:
        deployment.start(tmp_path, IMAGE, [[]], settings)
        deployment.furnish(tmp_path, has_passwords=False, tls=tls)
        parts = {"SQL", "registry", "proxy", "Connect", "catalog"}
        assert parts <= gains(HERE, tls=tls) and parts <= gains(ELSEWHERE, ADMIN, tls)
        assert gains(ELSEWHERE, tls=tls) == set()
        # The ports take no password in plain text if the listeners take none.
        assert (ask(ELSEWHERE, PORTS["registry"], "GET", "/subjects", headers=ADMIN)[0] == 200) == (tls is None)


@in_own_network
def test_work_from_before_the_acls_is_anonymous_until_it_gets_an_owner(tmp_path):
    def send(port, method, path, body=None):
        return ask(HERE, PORTS[port], method, path, body, ADMIN)

    def copied():
        return deployment.klamm("consume copy --from-beginning --until-end").stdout

    query = "STREAM copy WITH (KAFKA_TOPIC='copy') AS SELECT * FROM pay;"
    text = {f"{side}.converter": "org.apache.kafka.connect.storage.StringConverter" for side in ("key", "value")}
    sink = {"connector.class": "ProgramSink", "program": "sqlite.py", "database": str(tmp_path / "pay.db"), "topics": "pay", **text}
    variables = [f"CONNECT_PROGRAM_PATH={brokers.ROOT / 'platform/connect/examples/programs'}"]
    with Deployment() as deployment:
        deployment.start(tmp_path, variables, [[]], {})
        deployment.furnish(tmp_path, has_passwords=False)
        declaration = "CREATE STREAM pay (pay STRING) WITH (KAFKA_TOPIC='pay', VALUE_FORMAT='JSON');"
        assert send("sql", "POST", "/ksql", statement(f"{declaration} CREATE {query}"))[0] == 200
        assert send("connect", "PUT", "/connectors/export/config", sink)[0] == 201
        eventually(lambda: SECRET in copied(), "the query runs")
        deployment.nodes[0].stop()
    with Deployment() as deployment:
        deployment.start(tmp_path, variables, [[]], LOGINS["passwords and ACLs"])
        deployment.login = ["--command-config", tmp_path / "login"]
        status = lambda: send("connect", "GET", "/connectors/export/status")[1]
        eventually(lambda: "User:ANONYMOUS lacks the right READ on TOPIC pay. It was created without an owner" in status(), "the connector fails")
        eventually(lambda: "without an owner" in send("sql", "POST", "/ksql", statement("SHOW QUERIES EXTENDED;"))[1], "the query fails")
        assert deployment.klamm("produce pay", '{"pay": "later"}\n').returncode == 0
        assert "later" not in copied() and json.loads(status())["needs_owner"]
        assert send("sql", "POST", "/ksql", statement(f"CREATE OR REPLACE {query}"))[0] == 200
        assert send("connect", "PUT", "/connectors/export/config", sink)[0] == 200
        eventually(lambda: "later" in copied(), "the query goes on")
        eventually(lambda: [task["state"] for task in json.loads(status())["tasks"]] == ["RUNNING"], "the connector goes on")
        assert "needs_owner" not in status()


@in_own_network
def test_doctor_names_whom_a_file_keeps_out_and_data_that_it_would_expose(tmp_path):
    def doctor(settings, *variables):
        file = tmp_path / "server.properties"
        file.write_text("".join(f"{name}={value}\n" for name, value in {"log.dirs": tmp_path / "data-0", **settings}.items()))
        return subprocess.run(["env", *variables, brokers.klamm_binary(), "doctor", file], text=True, capture_output=True, timeout=60, check=False)

    locked = LOGINS["passwords and ACLs"]
    assert "Only clients on this machine" in (fresh := doctor({})).stdout and fresh.returncode == 0
    assert "have only the ACLs of their names: ops." in doctor({**locked, "klamm.http.users": "ops:pw,admin:pw"}).stdout
    with Deployment() as deployment:
        deployment.start(tmp_path, [], [[]], locked)
        deployment.furnish(tmp_path, has_passwords=True)
        assert "also from programs on this machine" in (blind := doctor(locked)).stdout and "KlammNamesHidden" in blind.stdout
        assert "KlammNamesHidden" not in doctor(locked, "KLAMM_ADMIN_USER=admin:pw").stdout
        assert "klamm.acls.ignore=true" in (exposing := doctor({})).stdout and exposing.returncode == 1
        assert doctor({"klamm.acls.ignore": "true"}).returncode == 0
