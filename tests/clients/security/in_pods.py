"""The part of test_deployments.py for the chart and the operator: in_pods.py BINARY.

A real Kubernetes API gets their objects, and packaging/kubernetes/node.py runs each pod as a process with a network of its own.
It enforces no NetworkPolicy, so the ports have to protect themselves.
"""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import node
from probes import ADMIN, EVERYTHING, HERE, PORTS, ask, basic, furnish, gains

LOCKED = {
    "listener.security.protocol.map": "CLIENTS:SASL_PLAINTEXT",
    "sasl.enabled.mechanisms": "SCRAM-SHA-512",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:admin",
}
RELEASES = {"chart-open": {"nodes": 1}, "chart-locked": {"nodes": 3, "settings": LOCKED}}

DECLARED = """
apiVersion: v1
kind: Secret
metadata: {name: chart-locked}
stringData: {KAFKA_KLAMM_USERS: "SCRAM-SHA-512=[name=admin,password=pw]"}
---
apiVersion: v1
kind: Secret
metadata: {name: given}
stringData: {password: pw}
---
apiVersion: kafka.strimzi.io/v1beta2
kind: Kafka
metadata: {name: open}
spec:
  kafka:
    replicas: 1
    storage: {type: persistent-claim, size: 1Gi}
    listeners: [{name: plain, port: 9092, type: internal, tls: false}]
---
apiVersion: kafka.strimzi.io/v1beta2
kind: Kafka
metadata: {name: locked}
spec:
  kafka:
    replicas: 1
    storage: {type: persistent-claim, size: 1Gi}
    listeners: [{name: plain, port: 9092, type: internal, tls: false, authentication: {type: scram-sha-512}}]
    authorization: {type: simple, superUsers: [admin]}
---
apiVersion: kafka.strimzi.io/v1beta2
kind: KafkaUser
metadata: {name: admin, labels: {strimzi.io/cluster: locked}}
spec:
  authentication: {type: scram-sha-512, password: {valueFrom: {secretKeyRef: {name: given, key: password}}}}
"""

CLIENT = """
---
apiVersion: kafka.strimzi.io/v1beta2
kind: KIND
metadata: {name: shared}
spec:
  replicas: 1
  bootstrapServers: locked-kafka-bootstrap:9092
  authentication: {type: scram-sha-512, username: admin, passwordSecret: {secretName: given, password: password}}
"""

# The pods of each cluster, and whether it has logins.
CLUSTERS = [
    (["chart-open-0"], False),
    (["open-kafka-0"], False),
    (["locked-kafka-0"], True),
    (["chart-locked-0", "chart-locked-1", "chart-locked-2"], True),
]


def ready(cluster, name):
    return node.eventually(name, lambda: (pod := cluster.pod(name)) and pod.ready and pod)


def within(pod, function, *arguments):
    """Calls a function in the network of a pod. Only its thread enters that."""

    def enter():
        with open(f"/run/netns/{pod.address}") as network:
            os.setns(network, os.CLONE_NEWNET)
        return function(*arguments)

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(enter).result()


def check_brokers(cluster, pods, has_logins):
    login = cluster.root / "login"
    login.write_text("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\nsasl.username=admin\nsasl.password=pw\n")

    def klamm(words, given=""):
        command = [cluster.klamm, *words.split(), "--bootstrap", f"{pods[0].address}:9092", *["--command-config", login] * has_logins]
        return subprocess.run(command, input=given, text=True, capture_output=True, timeout=60, check=False)

    def send(part, *request):
        return within(pods[0], lambda: ask(HERE, PORTS[part], *request, headers=ADMIN if has_logins else ()))

    furnish(klamm, send, has_table=False)
    if has_logins:
        assert klamm("user set eve", "pw\n").returncode == 0
    for pod in pods:
        here, elsewhere = (within(pod, gains, address) for address in (HERE, pod.address))
        if has_logins:
            assert here == elsewhere == set(), (pod.address, here, elsewhere)
        else:
            assert here == EVERYTHING and "Kafka" in elsewhere, (pod.address, here, elsewhere)
    if has_logins:
        assert (found := within(pods[0], gains, pods[0].address, basic("eve:pw"))) == set(), found
        assert (found := within(pods[0], gains, pods[0].address, ADMIN)) == EVERYTHING - {"Kafka"}, found


def check_shared_login(pod, expected):
    """A KafkaBridge or a KafkaConnect opens its user's rights to its clients, and its pod says so."""
    assert {"name": "KLAMM_SHARE_LOGIN", "value": "true"} in pod.object["spec"]["containers"][0]["env"]
    for address in (HERE, pod.address):
        assert (found := within(pod, gains, address)) == {expected}, found


def main():
    with node.running(sys.argv[1]) as cluster:
        cluster.install_operator()
        cluster.kubectl("apply", "-f", "-", said=DECLARED + "".join(CLIENT.replace("KIND", kind) for kind in ("KafkaBridge", "KafkaConnect")))
        for name, values in RELEASES.items():
            command = [cluster.programs / "helm", "template", name, node.HERE / "chart", "--values", "-"]
            cluster.kubectl("apply", "-f", "-", said=subprocess.check_output(command, input=json.dumps(values), text=True))
        for names, has_logins in CLUSTERS:
            check_brokers(cluster, [ready(cluster, name) for name in names], has_logins)
        check_shared_login(ready(cluster, "shared-bridge-0"), "proxy")
        check_shared_login(ready(cluster, "shared-connect-0"), "Connect")


main()
