"""Nodes that know each other by certificate and login, and let no others in."""

import json
import os
import subprocess
from urllib.request import Request, urlopen

import broker as brokers
import pytest
from client import eventually
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import NewTopic
from credentials import OAUTH_MODULE, ProviderServer
from nodes import Cluster

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"


def certificates(folder):
    subprocess.run([brokers.klamm_binary(), "tls", "new", "--dir", folder], check=True, capture_output=True)
    return {"ssl.keystore.location": f"{folder}/broker.pem", "ssl.truststore.location": f"{folder}/ca.pem"}


def test_nodes_replicate_over_tls_with_a_login_and_a_stranger_stays_outside(tmp_path):
    settings = {
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:SSL,BROKERS:SASL_SSL",
        "listener.name.controller.ssl.client.auth": "required",
        "listener.name.brokers.sasl.enabled.mechanisms": "PLAIN",
        "sasl.mechanism.inter.broker.protocol": "PLAIN",
        "listener.name.brokers.plain.sasl.jaas.config": f'{PLAIN} username="node" password="tunnel" user_node="tunnel";',
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS;User:CN=broker;User:node",
    }
    cluster = Cluster(between="BROKERS", **settings, **certificates(tmp_path / "ours"))
    stranger = None
    try:
        admin = cluster.admin()
        admin.create_topics([NewTopic("events", 1, 3)], operation_timeout=20)["events"].result(30)

        def partition():
            return admin.list_topics("events").topics["events"].partitions[0]

        eventually(lambda: len(partition().isrs) == 3, "three replicas in sync")
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
        for number in range(100):
            producer.produce("events", str(number))
        assert producer.flush(30) == 0

        voters = next(iter(cluster.nodes.values())).settings["controller.quorum.voters"]
        theirs = {
            **settings,
            **certificates(tmp_path / "theirs"),
            "node.id": 9,
            "process.roles": "broker",
            "controller.quorum.voters": voters,
            "listeners": "PLAINTEXT://127.0.0.1:0,BROKERS://127.0.0.1:0",
            "inter.broker.listener.name": "BROKERS",
            **{f"klamm.{part}.listeners": "" for part in ("admin", "registry", "sql", "connect")},
        }
        stranger = brokers.Klamm(base={}, waits=False, **theirs)
        eventually(lambda: "is not reached at" in stranger.said_since_start(), "the stranger says that it stays outside")
        eventually(lambda: "certificate" in stranger.said_since_start(), "the stranger says why")
        assert len(admin.list_topics().brokers) == 3

        leader = partition().leader
        cluster.nodes[leader].kill9()
        eventually(lambda: partition().leader not in (-1, leader), "another leader")
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "secured"})
        consumer.assign([TopicPartition("events", 0, 0)])
        assert [int(message.value()) for message in consumer.consume(100, 30)] == [*range(100)]
        consumer.close()
        assert "tunnel" not in "".join(cluster.said().values())
    finally:
        cluster.remove()
        if stranger:
            stranger.kill9()
            stranger.remove()


def test_a_killed_leader_is_replaced_while_the_identity_provider_is_down(tmp_path):
    with ProviderServer(tmp_path) as server:
        login = f'oauth.token.endpoint.uri="{server.url}/token" oauth.client.id="nodeNODE" oauth.client.secret="tunnel"'
        jaas = f'{OAUTH_MODULE} {server.strimzi_options()} {login} oauth.jwks.refresh.seconds="2";'
        settings = {
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT,BROKERS:SASL_PLAINTEXT",
            "sasl.enabled.mechanisms": "OAUTHBEARER",
            "sasl.mechanism.inter.broker.protocol": "OAUTHBEARER",
            "sasl.mechanism.controller.protocol": "OAUTHBEARER",
            "sasl.login.callback.handler.class": "io.strimzi.kafka.oauth.client.JaasClientOauthLoginCallbackHandler",
            **{f"listener.name.{name}.oauthbearer.sasl.jaas.config": jaas for name in ("brokers", "controller")},
        }
        cluster = Cluster(between="BROKERS", **settings)
        try:
            # No broker has had a reason to connect to another one yet.
            server.is_down = True
            admin = cluster.admin()
            admin.create_topics([NewTopic("events", 1, 3)], operation_timeout=20)["events"].result(30)
            leader = admin.list_topics("events").topics["events"].partitions[0].leader
            producer = Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all", "log_level": 0})
            errors = []

            def write():
                producer.produce("events", "x", on_delivery=lambda error, _: errors.append(error))
                assert producer.flush(60) == 0

            write()
            cluster.nodes[leader].kill9()
            write()
            assert errors == [None, None]
            assert sorted(server.clients) == ["node1", "node2", "node3"]
            survivor = leader % 3 + 1
            eventually(lambda: cluster.metrics(survivor)["klamm_identity_providers_down"] == 1, "the outage in the metrics")
            assert "tunnel" not in "".join(cluster.said().values())
        finally:
            cluster.remove()


def test_the_console_of_one_broker_reads_what_others_lead_over_tls(tmp_path):
    settings = {
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:SSL,BROKERS:SSL,LOGINS:SASL_SSL",
        "listener.name.controller.ssl.client.auth": "required",
        "listener.name.brokers.ssl.client.auth": "required",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "klamm.users": "SCRAM-SHA-256=[name=alice,password=wonderland]",
    }
    cluster = Cluster(between="BROKERS", more=["LOGINS"], **settings, **certificates(tmp_path))
    try:
        admin = cluster.admin()
        admin.create_topics([NewTopic("events", 3, 1)], operation_timeout=20)["events"].result(30)
        partitions = admin.list_topics("events").topics["events"].partitions.values()
        assert {partition.leader for partition in partitions} == {1, 2, 3}
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "enable.idempotence": True})
        for partition in range(3):
            producer.produce("events", "x", partition=partition)
        assert producer.flush(30) == 0

        console = cluster.admin_url(1)
        credentials = json.dumps({"user": "alice", "password": "wonderland"}).encode()
        signing_in = Request(f"{console}/api/v1/session", credentials, {"content-type": "application/json"})
        with urlopen(signing_in, timeout=30) as session:
            cookie = session.headers["set-cookie"].split(";")[0]
        with urlopen(Request(f"{console}/api/v1/topics/events/records", headers={"cookie": cookie}), timeout=30) as answer:
            records = json.load(answer)["records"]
        assert sorted(record["partition"] for record in records) == [0, 1, 2]
    finally:
        cluster.remove()


def test_brokers_that_are_not_the_controller_get_their_first_users_too():
    cluster = Cluster(**{"klamm.users": "SCRAM-SHA-256=[name=userNODE,password=secret]"})
    try:
        admin = cluster.admin()
        wanted = {"user1", "user2", "user3"}
        eventually(lambda: set(admin.describe_user_scram_credentials().result(30)) == wanted, "the first users")
    finally:
        cluster.remove()
