"""Keys that change while a broker runs, and the audit log of its logins and of its HTTP ports."""

import json
import os
import socket
import ssl
import subprocess

import https
import pytest
from credentials import Authority
from https import User

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs a Klamm of its own"
)

OPS = "ops:hush-ops"
# ApiVersions, version 0.
GREETING = bytes.fromhex("0000000a 0012 0000 00000001 ffff")


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    folder = tmp_path_factory.mktemp("keys")
    ours, removed = Authority(folder), Authority(folder, "removed")
    (folder / "both.pem").write_text(ours.certificate.read_text() + removed.certificate.read_text())
    settings = {
        **https.listeners(),
        "klamm.proxy.listeners": "http://127.0.0.1:0",
        "klamm.registry.listeners": "http://127.0.0.1:0,https://127.0.0.1:0",
        "klamm.http.keystore.location": ours.issue("http", "broker"),
        "klamm.http.truststore.location": ours.certificate,
        "klamm.http.users": OPS,
        "klamm.audit.file": folder / "audit.log",
        "config.providers": "dir",
        "config.providers.dir.class": "DirectoryConfigProvider",
        "ssl.truststore.location": folder / "both.pem",
        "listener.name.mutual.ssl.client.auth": "required",
        "listener.name.mutual.ssl.keystore.location": ours.issue("static", "broker"),
        "listener.name.provided.ssl.keystore.key": f"${{dir:{folder}:{ours.issue('provided', 'broker').name}}}",
        "listener.name.provided.ssl.keystore.certificate.chain": f"${{dir:{folder}:provided.pem}}",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256",
        "klamm.users": "SCRAM-SHA-256=[name=ann,password=hush-ann]",
        "transaction.state.log.num.partitions": 1,
    }
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CONNECT_OFFSET_STORAGE_PARTITIONS", "1")
        patch.setitem(https.NAMES, "proxy", "REST proxy")
        listeners = {"MUTUAL": "SSL", "PROVIDED": "SSL", "LOGIN": "SASL_PLAINTEXT"}
        broker = brokers.with_listeners(brokers.Klamm, listeners, **settings)
        try:
            broker.folder, broker.ours = folder, ours
            broker.alice, broker.eve = ours.issue("alice"), removed.issue("eve")
            yield broker
            assert "hush" not in (folder / "audit.log").read_text()
        finally:
            broker.remove()


def set_keys(broker, listener, **settings):
    """Returns the refusal, if there is one. An underscore in a name stands for a dot."""
    words = [f"listener.name.{listener}.ssl.{name.replace('_', '.')}={value}" for name, value in settings.items()]
    command = [broker.binary, "config", "set", "--broker", "1", *words, "--bootstrap", broker.bootstrap]
    done = subprocess.run(command, text=True, capture_output=True, timeout=60, check=False)
    return done.stderr if done.returncode else None


def served(address, client=None, request=GREETING):
    """The certificate of a port, or None if that refuses the client."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if client:
        context.load_cert_chain(client)
    host, port = address.split(":")
    with socket.create_connection((host, int(port)), timeout=60) as plain:
        try:
            with context.wrap_socket(plain) as secured:
                certificate = secured.getpeercert(binary_form=True)
                secured.sendall(request)
                return certificate if secured.recv(4) else None
        except (ssl.SSLError, ConnectionError):
            return None


def certificate_in(file):
    text = file.read_text()
    return ssl.PEM_cert_to_DER_cert(text[text.index(ssl.PEM_HEADER) :])


def problems(broker, name):
    health = User(broker, OPS).done("admin", "GET", "/health")
    return " ".join(problem["problem"] for problem in health["problems"] if problem["name"] == name)


def audited(broker, *fields):
    lines = (broker.folder / "audit.log").read_text().split("\n")[:-1]
    return {tuple(entry.get(field) for field in fields) for entry in map(json.loads, lines)}


def test_keys_are_checked_when_they_are_set_and_served_from_the_first_connection(broker):
    mutual, ours = broker.addresses["MUTUAL"], broker.ours
    assert served(mutual, broker.eve) == certificate_in(broker.folder / "static.pem")
    for settings, words in [
        ({"keystore_location": broker.folder / "typo.pem"}, "no such file"),
        ({"keystore_location": ours.certificate}, "no private key"),
        ({"keystore_location": broker.alice}, "another name"),
        ({"truststore_location": ours.key}, "no certificate"),
        ({"enabled_protocols": "TLSv1"}, "no version that is safe"),
    ]:
        assert words in set_keys(broker, "mutual", **settings)

    renewed = ours.issue("renewed", "broker")
    assert set_keys(broker, "mutual", keystore_location=renewed, truststore_location=ours.certificate) is None
    assert (served(mutual, broker.eve), served(mutual, broker.alice)) == (None, certificate_in(renewed))
    broker.stop()
    hidden = renewed.rename(renewed.with_suffix(".hidden"))
    broker.start()
    assert served(mutual, broker.alice) is None, "the static key does not stand in"
    eventually(lambda: "renewed.pem" in problems(broker, "KlammCertificateRefused"), "the missing key is a problem")
    hidden.rename(renewed)
    broker.stop()
    broker.start()
    assert (served(mutual, broker.eve), served(mutual, broker.alice)) == (None, certificate_in(renewed))

    rejected = '"CN=eve" (issuer "CN=removed"'
    eventually(lambda: rejected in broker.said_since_start(), "the log names the certificate")
    assert "not in the trust store" in broker.said_since_start()
    wanted = {("User:CN=alice", "logged in", "NONE"), ("User:ANONYMOUS", "login failed", "CERTIFICATE_REJECTED")}
    eventually(lambda: wanted <= audited(broker, "principal", "message", "result"), "the audit log has both logins")


def test_a_providers_key_is_renewed_and_a_refusal_is_a_problem(broker):
    provided, ours = broker.addresses["PROVIDED"], broker.ours
    # Checking any TLS setting reads the files at once, which the broker does only every ten seconds otherwise.
    same_trust = {"truststore_location": broker.folder / "both.pem"}
    renewed = certificate_in(ours.issue("provided", "broker"))
    assert set_keys(broker, "provided", **same_trust) is None
    assert served(provided) == renewed

    ours.issue("provided", "stranger")
    assert "another name" in set_keys(broker, "provided", **same_trust)
    assert served(provided) == renewed
    eventually(lambda: "CN=stranger" in problems(broker, "KlammCertificateRefused"), "the refusal is a problem")

    dynamic = ours.issue("dynamic", "broker")
    placeholder = f"${{dir:{broker.folder}:dynamic.pem}}"
    assert "gone.pem" in set_keys(broker, "provided", keystore_key=placeholder.replace("dynamic", "gone"))
    assert set_keys(broker, "provided", keystore_key=placeholder, keystore_certificate_chain=placeholder) is None
    assert served(provided) == certificate_in(dynamic)
    eventually(lambda: not problems(broker, "KlammCertificateRefused"), "the problem is gone")


def test_an_http_port_reports_its_keys_and_names_a_rejected_certificate(broker):
    address, request = https.url(broker, "registry", "https").split("://")[1], b"GET / HTTP/1.0\r\n\r\n"
    before = certificate_in(broker.folder / "http.pem")
    # It was issued for a day, and is fresh.
    assert not problems(broker, "KlammCertificateEnds")
    assert 'klamm_certificate_end_timestamp_seconds{listener="schema registry"}' in User(broker, OPS).ask("admin", "GET", "/metrics")[1]
    (broker.folder / "http.pem").write_text("no key")
    eventually(lambda: "http.pem" in problems(broker, "KlammCertificateRefused"), "the refusal is a problem")
    assert (served(address, broker.eve, request), served(address, broker.alice, request)) == (None, before)
    logged = lambda: [line for line in broker.said_since_start().splitlines() if "schema registry: closed" in line]
    assert '"CN=eve"' in eventually(logged, "the log names the certificate")[0]
    renewed = broker.ours.issue("http", "broker")
    assert served(address, broker.alice, request) == certificate_in(renewed)
    eventually(lambda: "http.pem" not in problems(broker, "KlammCertificateRefused"), "the problem is gone")


def test_logins_go_to_the_audit_log_and_not_to_the_brokers_own(broker):
    file = broker.folder / "client.properties"
    for password in ("hush-ann", "hush-ann", "hush-typo"):
        login = f"sasl.mechanism=SCRAM-SHA-256\nsasl.username=ann\nsasl.password={password}"
        file.write_text(f"security.protocol=SASL_PLAINTEXT\n{login}")
        command = [broker.binary, "topic", "list", "--command-config", file, "--bootstrap", broker.addresses["LOGIN"]]
        subprocess.run(command, capture_output=True, timeout=60, check=password == "hush-ann")
    fields = ("principal", "message", "mechanism", "what")
    wanted = {("User:ann", message, "SCRAM-SHA-256", "listener LOGIN") for message in ("logged in", "login failed")}
    eventually(lambda: wanted <= audited(broker, *fields), "the audit log has the logins")
    assert "logged in" not in broker.said_since_start()


def test_the_audit_log_names_a_user_of_the_http_ports(broker):
    ops = User(broker, OPS)
    assert User(broker, "mallory:hush-guess").ask("sql", "GET", "/info")[0] == 401
    ops.done("registry", "POST", "/subjects/a-value/versions", {"schema": '"int"'})
    ops.done("admin", "POST", "/api/v1/topics", {"name": "by-console"})
    cluster = ops.done("proxy", "GET", "/v3/clusters")["data"][0]["cluster_id"]
    ops.done("proxy", "POST", f"/v3/clusters/{cluster}/topics", {"topic_name": "by-proxy"})
    statements = "CREATE STREAM s (id INT) WITH (KAFKA_TOPIC='by-proxy', FORMAT='JSON'); DROP STREAM s DELETE TOPIC;"
    ops.done("admin", "POST", "/api/v1/sql", {"sql": statements})
    assert ops.ask("connect", "PUT", "/connectors/broken/config", {"password": "hush-db"})[0] == 400
    wanted = {
        ("User:ops", "Login", "admin", "logged in"),
        ("User:mallory", "Login", "SQL", "login failed"),
        ("User:ops", "SchemaRegistry", "POST /subjects/a-value/versions", "changed"),
        ("User:ops", "Console", 'POST /api/v1/topics name="by-console"', "changed"),
        ("User:ops", "Proxy", f'POST /v3/clusters/{cluster}/topics topic_name="by-proxy"', "changed"),
        ("User:ops", "SQL", "stream/S/drop", "changed"),
        ("User:ops", "SQL", "topic/by-proxy/delete", "changed"),
        ("User:ops", "Connect", "PUT /connectors/broken/config", "not changed"),
    }
    eventually(lambda: wanted <= audited(broker, "principal", "request", "what", "message"), "the audit log names the user")
