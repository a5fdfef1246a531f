"""A cluster under load goes from open to locked, and gets new certificates, by the steps of docs/operate/security.md."""

import os
import socket
import ssl
import subprocess
import threading
from contextlib import contextmanager

import https
import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from credentials import Authority
from nodes import Cluster

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)


def steps():
    """The settings of each round of restarts, as the manual has them for node 1."""
    manual = (brokers.ROOT / "docs/operate/security.md").read_text()
    section = manual.split("## From open to locked")[1].split("\n## ")[0]
    blocks = [block.split("```")[0] for block in section.split("```properties\n")[1:]]
    return [dict(line.split("=", 1) for line in block.splitlines() if not line.startswith("#")) for block in blocks]


class Site:
    """Puts this machine's ports and files into the manual's settings."""

    def __init__(self, folder):
        self.folder, self.authority = folder, Authority(folder)
        self.trusted = folder / "trusted.pem"
        self.trusted.write_bytes(self.authority.certificate.read_bytes())
        self.ports = {(node, port): brokers.quiet_port() for node in (1, 2, 3) for port in range(9091, 9096)}
        for node in (1, 2, 3):
            self.authority.issue(f"node{node}")

    def settings(self, step, node):
        def settle(name, value):
            if name == "controller.quorum.voters":
                return ",".join(f"{voter}@{self.address(voter, int(value[-4:]))}" for voter in (1, 2, 3))
            if name in ("listeners", "advertised.listeners"):
                return ",".join(f"{one.split(':')[0]}://{self.address(node, int(one[-4:]))}" for one in value.split(","))
            return {"node1.pem": self.folder / f"node{node}.pem", "ca.pem": self.trusted}.get(value, value)

        return {name: settle(name, value) for name, value in step.items()}

    def address(self, node, port):
        return f"127.0.0.1:{self.ports[node, port]}"

    def client(self, trusted=None):
        return {
            "bootstrap.servers": ",".join(self.address(node, 9094) for node in (1, 2, 3)),
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": "SCRAM-SHA-256",
            "sasl.username": "admin",
            "sasl.password": "change-me",
            "ssl.ca.location": str(trusted or self.trusted),
        }


@contextmanager
def load(settings, acked, more=lambda: None):
    """Writes numbers until the block ends, and calls `more` in between. Yields the errors of connections."""
    failed, errors, ending = [], [], threading.Event()
    producer = Producer({**settings, "enable.idempotence": True, "error_cb": errors.append})

    def write():
        try:
            for number in range(max(acked, default=0) + 1, 1 << 60):
                told = lambda error, _, number=number: failed.append(error) if error else acked.append(number)
                producer.produce("events", str(number), partition=number % 3, on_delivery=told)
                producer.poll(0)
                more()
                if ending.wait(0.1):
                    return
        except (AssertionError, OSError, BufferError, KafkaException) as error:
            failed.append(error)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        yield errors
    finally:
        is_writing = writer.is_alive()
        ending.set()
        writer.join()
    assert (producer.flush(60), failed, is_writing) == (0, [], True)


def is_in_sync(cluster, node):
    try:
        return "admin: listening" in cluster.nodes[node].said_since_start() and cluster.get(node, "/health/in-sync")
    except OSError:
        return False


def roll(cluster, site, step, acked):
    for node, each in cluster.nodes.items():
        each.stop()
        each.settings.update(site.settings(step, node))
        # The listener whose line it waits for goes away.
        each.waits = False
        each.start()
        eventually(lambda: all(is_in_sync(cluster, other) for other in cluster.nodes), f"node {node} is back")
        written = len(acked)
        eventually(lambda written=written: len(acked) > written + 3, "records are written")


def shows(address, authority, certificate):
    """The serial number of a port's certificate, if the port and a client of this authority accept each other."""
    context = ssl.create_default_context(cafile=authority)
    context.load_cert_chain(certificate)
    # From TLS 1.3 on, a client learns of its refusal only after the handshake.
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    host, port = address.split(":")
    try:
        with socket.create_connection((host, port), 30) as plain, context.wrap_socket(plain, server_hostname=host) as secured:
            return secured.getpeercert()["serialNumber"]
    except OSError:
        return None


def replace(file, *others):
    new = file.with_suffix(".new")
    new.write_bytes(b"".join(other.read_bytes() for other in others))
    new.replace(file)


@pytest.fixture(scope="module")
def locked(tmp_path_factory):
    site, acked = Site(tmp_path_factory.mktemp("site")), []
    cluster = Cluster(**{"transaction.state.log.num.partitions": 3, "klamm.sql.listeners": "http://127.0.0.1:0"})
    try:
        for node, each in cluster.nodes.items():
            site.ports[node, 9092] = each.port
            site.ports[node, 9093] = int(each.settings["listeners"].rsplit(":", 1)[1])
        admin = cluster.admin()
        admin.create_topics([NewTopic("events", 3, 3)], operation_timeout=20)["events"].result(30)
        eventually(lambda: "events" in cluster.admin().list_topics().topics, "all brokers know the topic")
        del admin
        add, switch, close = steps()
        with load({"bootstrap.servers": cluster.bootstrap}, acked):
            roll(cluster, site, add, acked)
            roll(cluster, site, switch, acked)
        for node, each in cluster.nodes.items():
            each.settings["klamm.sql.listeners"] = "https://127.0.0.1:0"
            each.settings["klamm.http.keystore.location"] = site.folder / f"node{node}.pem"
        with load(site.client(), acked):
            roll(cluster, site, close, acked)
        yield cluster, site, acked
    finally:
        cluster.remove()


def klamm(site, words, given=""):
    settings = site.client()
    (site.folder / "admin.properties").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    variables = {"KLAMM_BOOTSTRAP": settings["bootstrap.servers"], "KLAMM_COMMAND_CONFIG": str(site.folder / "admin.properties")}
    subprocess.run([brokers.klamm_binary(), *words.split()], input=given, text=True, env=variables, check=True, timeout=60)


def test_a_cluster_is_locked_without_a_stop_or_a_lost_record(locked):
    _, site, acked = locked
    consumer, read = Consumer({**site.client(), "group.id": "check"}), []
    consumer.assign([TopicPartition("events", partition, 0) for partition in range(3)])
    eventually(lambda: read.extend(int(one.value()) for one in consumer.consume(1000, 1)) or set(acked) <= set(read), "all records")
    consumer.close()
    assert len(read) == len(set(read))
    for node in (1, 2, 3):
        for port in (9092, 9093):
            with pytest.raises(ConnectionRefusedError):
                socket.create_connection(("127.0.0.1", site.ports[node, port]), 30)


def test_a_query_acts_as_its_owner_on_all_nodes(locked):
    cluster, site, _ = locked
    klamm(site, "user set alice", "wonderland")
    klamm(site, "acl allow alice all --topic hers --prefix")
    users = [https.User(node, "alice:wonderland", authority=site.trusted) for node in cluster.nodes.values()]
    eventually(lambda: all(user.ask("sql", "GET", "/info")[0] == 200 for user in users), "all nodes know the user")
    create = "CREATE STREAM IF NOT EXISTS a (k INT KEY, n INT) WITH (KAFKA_TOPIC='hers', FORMAT='JSON', PARTITIONS=3);"
    for user in users:
        eventually(lambda user=user: user.ask("sql", "POST", "/ksql", https.statement(create))[0] == 200, "the rule has arrived")
    last = users[0].sql("CREATE TABLE b WITH (KAFKA_TOPIC='hers-sums') AS SELECT n, COUNT(*) AS c FROM a GROUP BY n;")[0]
    users[0].sql("".join(f"INSERT INTO a VALUES ({key}, 7);" for key in range(12)))
    query = last["commandStatus"]["queryId"]

    def explain(user):
        asked = {"ksql": f"EXPLAIN {query};", "commandSequenceNumber": last["commandSequenceNumber"]}
        return user.done("sql", "POST", "/ksql", asked)[0]["queryDescription"]

    for user in users:
        eventually(lambda user=user: explain(user)["tasks"], "each node has tasks")
        eventually(lambda user=user: user.select("SELECT * FROM b;") == (200, [[7, 12]]), "each node has the result")
    variables = {"KLAMM_CA_FILE": str(site.trusted), "KLAMM_HTTP_USER": "alice:wonderland"}
    command = [brokers.klamm_binary(), "sql", "--server", https.url(cluster.nodes[2], "sql", "https"), "SHOW TOPICS;"]
    shown = subprocess.run(command, env=variables, text=True, capture_output=True, timeout=60, check=False)
    assert "hers-sums" in shown.stdout and "events" not in shown.stdout, shown.stderr
    klamm(site, "acl deny alice read --topic hers")
    eventually(lambda: all(explain(user)["state"] == "ERROR" for user in users), "the query stops on all nodes")
    users[0].sql(f"TERMINATE {query};")


def test_certificates_and_then_the_authority_are_replaced_and_no_client_sees_an_error(locked):
    cluster, site, acked = locked
    folder = site.folder / "next"
    folder.mkdir()
    old, new = site.authority, Authority(folder, "next")
    probes = {authority: authority.issue("probe", "node1") for authority in (old, new)}
    both = folder / "both.pem"
    replace(both, old.certificate, new.certificate)
    admin = https.User(cluster.nodes[1], "admin:change-me", authority=both)
    admin.sql("CREATE STREAM c (k INT KEY, n INT) WITH (KAFKA_TOPIC='inserted', FORMAT='JSON', PARTITIONS=3);")
    of_nodes = [site.address(node, port) for node in (1, 2, 3) for port in (9091, 9095)]
    ports = of_nodes + [site.address(node, 9094) for node in (1, 2, 3)]
    ports += [https.url(node, "sql", "https").split("://")[1] for node in cluster.nodes.values()]

    def renew(authority):
        before = {shows(port, both, probes[old]) for port in ports}
        for node in (1, 2, 3):
            replace(site.folder / f"node{node}.pem", authority.issue("renewed", f"node{node}"))
        is_new = lambda port: shows(port, authority.certificate, probes[authority]) not in {None, *before}
        eventually(lambda: all(map(is_new, ports)), "all ports show the new certificates")

    # Each request opens new connections to the port, and from there to the other brokers.
    insert = lambda: admin.sql(f"INSERT INTO c VALUES ({len(acked)}, 1);")
    with load(site.client(both), acked, insert) as errors:
        renew(old)
        replace(site.trusted, both)
        eventually(lambda: all(shows(port, both, probes[new]) for port in of_nodes), "all nodes trust both authorities")
        renew(new)
        replace(site.trusted, new.certificate)
        eventually(lambda: not any(shows(port, both, probes[old]) for port in of_nodes), "the old authority is gone")
        written = len(acked)
        eventually(lambda: len(acked) > written + 6, "records are written")
    assert errors == []
