"""A separate process with a login of its own: its callers have their own rights at the brokers, and not those of the process."""

import base64
import json
import subprocess

import pytest
from credentials import SECURITY, Authority, Provider
from https import statement
from probes import HERE, ask, basic

import broker as brokers
from client import eventually

ANN, BOB, ROOT, SERVICE = (basic(f"{name}:pw") for name in ("ann", "bob", "root", "service"))
V2 = {"Content-Type": "application/vnd.kafka.v2+json", "Accept": "*/*"}
ORDER = {"type": "record", "name": "Order", "fields": [{"name": "item", "type": "string"}]}
RULES = [
    "ann read,write --topic orders",
    "ann write --topic shop.Money",
    "ann read --group *",
    "bob read --topic orders",
    "root all --cluster",
    "service all --topic *",
    "service all --group *",
    "service all --transactional-id *",
    *(f"service all --topic {topic}" for topic in ("_schemas", "connect-configs", "connect-offsets", "connect-status")),
]


def klamm(broker, words, given=""):
    command = [broker.binary, *words.split()]
    if "--bootstrap" not in words:
        command += ["--bootstrap", broker.bootstrap]
    return subprocess.run(command, input=given, text=True, capture_output=True, timeout=60, check=False)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    """Its listener without a login is for the test's own commands."""
    folder = tmp_path_factory.mktemp("separate")
    authority, provider = Authority(folder), Provider(folder)
    settings = {
        **brokers.NO_PARTS,
        **authority.broker_settings(),
        "listener.name.mutual.ssl.client.auth": "required",
        "sasl.enabled.mechanisms": "SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
        "listener.name.login.oauthbearer.sasl.jaas.config": f"{SECURITY}.oauthbearer.OAuthBearerLoginModule required;",
        "listener.name.login.oauthbearer.sasl.server.callback.handler.class": f"{SECURITY}.oauthbearer.OAuthBearerValidatorCallbackHandler",
        "sasl.oauthbearer.jwks.endpoint.url": f"file://{provider.keys}",
        "sasl.oauthbearer.expected.issuer": "provider",
        "sasl.oauthbearer.expected.audience": "klamm",
        "klamm.users": "SCRAM-SHA-256=[name=bob,password=pw]",
        "connection.failed.authentication.delay.ms": 0,
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS;User:CN=service",
    }
    allowed = ["env", f"KAFKA_OPTS=-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls=file://{provider.keys}"]
    with brokers.with_listeners(brokers.Klamm, {"LOGIN": "SASL_SSL", "MUTUAL": "SSL"}, enter=allowed, **settings) as broker:
        for name in ("ann", "root", "service"):
            assert klamm(broker, f"user set {name}", "pw\n").returncode == 0
        for words in ["topic create orders", "topic create pay", *(f"acl allow {rule}" for rule in [*RULES, "Group:shop write --topic orders"])]:
            assert (done := klamm(broker, words)).returncode == 0, done.stderr
        broker.authority, broker.provider = authority, provider
        yield broker


def client_file(broker, name):
    file = broker.dir / f"{name}.properties"
    login = f"security.protocol=SASL_SSL\nsasl.mechanism=SCRAM-SHA-512\nsasl.username={name}\nsasl.password=pw\n"
    file.write_text(f"{login}ssl.truststore.location={broker.authority.certificate}\n")
    return file


def with_login(broker, name="service"):
    return ["--bootstrap", broker.addresses["LOGIN"], "--command-config", str(client_file(broker, name))]


def start(broker, *words, connection=None):
    """A function that sends a request to this separate process."""
    process = broker.beside(*words, *(connection or with_login(broker)), "--listen", "http://127.0.0.1:0")
    port = int(process.url().rpartition(":")[2])
    return lambda login, method, path, body=None, headers=(): ask(HERE, port, method, path, body, {**login, **dict(headers)})


@pytest.fixture(scope="module")
def registry(broker):
    return start(broker, "registry", "--metrics-users", "eye:pw")


@pytest.fixture(scope="module")
def proxy(broker):
    return start(broker, "proxy")


def write(proxy, login, topic):
    status, text = proxy(login, "POST", f"/topics/{topic}", {"records": [{"value": 1}]}, {"Content-Type": "application/vnd.kafka.json.v2+json"})
    return status == 200 and not json.loads(text)["offsets"][0].get("error")


def test_the_registry_applies_each_callers_acls_also_where_no_topic_exists(registry):
    def register(login, subject, schema, **more):
        return registry(login, "POST", f"/subjects/{subject}/versions", {"schema": json.dumps(schema), **more})

    secret = json.loads(register(SERVICE, "pay-value", {"type": "enum", "name": "Pay", "symbols": ["HIGH"]})[1])["id"]
    money = json.loads(register(ANN, "shop.Money", {"type": "fixed", "name": "Money", "size": 8})[1])["id"]
    priced = {"type": "record", "name": "Priced", "fields": [{"name": "price", "type": "Money"}]}
    assert register(ANN, "orders-key", priced, references=[{"name": "Money", "subject": "shop.Money", "version": 1}])[0] == 200
    assert register(ANN, "orders-key", "Pay", references=[{"name": "Pay", "subject": "pay-value", "version": 1}])[0] == 403
    assert register(ANN, "pay-value", "string")[0] == register(BOB, "orders-key", "string")[0] == 403
    # bob has a password only for another mechanism than the process.
    assert registry(BOB, "GET", "/subjects/orders-key/versions") == (200, "[1]")
    assert [registry(ANN, "GET", f"/schemas/ids/{number}")[0] for number in (money, secret)] == [200, 403]
    assert set(json.loads(registry(ANN, "GET", "/subjects")[1])) - {"orders-value"} == {"orders-key", "shop.Money"}
    assert registry(ANN, "DELETE", "/subjects/orders-key")[0] == 403
    assert [registry(login, "PUT", "/config", {"compatibility": "BACKWARD"})[0] for login in (ANN, SERVICE, ROOT)] == [403, 403, 200]
    assert [registry(basic("eye:pw"), "GET", path)[0] for path in ("/metrics", "/subjects")] == [200, 403]


def test_the_proxy_writes_and_reads_with_schemas_as_its_caller(proxy):
    avro = {"Content-Type": "application/vnd.kafka.avro.v2+json"}
    order = {"value_schema": json.dumps(ORDER), "records": [{"value": {"item": "tea"}}]}
    assert proxy(BOB, "POST", "/topics/orders", order, avro)[0] == proxy(ANN, "POST", "/topics/pay", order, avro)[0] == 403
    status, written = proxy(ANN, "POST", "/topics/orders", order, avro)
    assert status == 200, written
    instance = "/consumers/shop/instances/one"
    assert proxy(ANN, "POST", "/consumers/shop", {"name": "one", "format": "avro"}, V2)[0] == 200
    position = {"topic": "orders", "partition": 0, "offset": json.loads(written)["offsets"][0]["offset"]}
    assert proxy(ANN, "POST", f"{instance}/assignments", {"partitions": [{"topic": "orders", "partition": 0}]}, V2)[0] == 204
    assert proxy(ANN, "POST", f"{instance}/positions", {"offsets": [position]}, V2)[0] == 204
    assert proxy(BOB, "GET", f"{instance}/records", None, V2)[0] == 404
    eventually(lambda: "tea" in proxy(ANN, "GET", f"{instance}/records", None, V2)[1], "ann reads her order")
    assert proxy(ANN, "DELETE", instance, None, V2)[0] == 204


def test_two_tokens_of_one_name_have_their_own_rights(broker, proxy):
    member, other = (broker.provider.token(sub="carl", groups=groups) for groups in (["shop"], []))
    bearer = lambda token: {"Authorization": f"Bearer {token}"}
    assert [write(proxy, bearer(token), "orders") for token in (member, other, member)] == [True, False, True]
    claims = base64.urlsafe_b64encode(json.dumps({"sub": "service"}).encode()).decode().rstrip("=")
    head, _, signature = member.split(".")
    assert proxy(bearer(f"{head}.{claims}.{signature}"), "GET", "/topics")[0] == 401


def test_a_changed_password_and_a_removed_acl_take_effect(broker, registry, proxy):
    for words in ("user set dora", "acl allow dora write --topic memos", "topic create memos"):
        assert klamm(broker, words, "pw\n").returncode == 0
    old, new = basic("dora:pw"), basic("dora:other")
    eventually(lambda: write(proxy, old, "memos"), "dora writes")
    assert registry(old, "GET", "/subjects/memos-value/versions")[0] == 404
    assert klamm(broker, "user set dora", "other\n").returncode == 0
    eventually(lambda: write(proxy, new, "memos"), "dora writes with her other password")
    assert registry(new, "GET", "/subjects/memos-value/versions")[0] == 404
    assert klamm(broker, "acl deny dora all --topic memos").returncode == 0
    eventually(lambda: proxy(old, "GET", "/topics")[0] == 401, "the former password is refused")
    eventually(lambda: registry(new, "GET", "/subjects/memos-value/versions")[0] == 403, "the registry has the ACL")


def test_connect_and_sql_admit_only_callers_who_gain_nothing_by_their_login(broker, tmp_path):
    connect, sql = start(broker, "connect"), start(broker, "sql-server", "--state-dir", tmp_path)
    for send, request in [(connect, ("GET", "/connectors")), (sql, ("GET", "/info"))]:
        assert [send(login, *request)[0] for login in ({}, ANN, SERVICE, ROOT)] == [401, 403, 200, 200]
    status, refusal = sql(ANN, "POST", "/ksql", statement("SHOW TOPICS;"))
    assert status == 403 and "User:ann lacks the right ALTER on CLUSTER" in refusal and "the port of a broker" in refusal
    assert sql({}, "GET", "/healthcheck")[0] == 200
    eventually(lambda: connect({}, "GET", "/health")[0] == 200, "a probe needs no login")


def test_a_process_shares_its_login_or_its_certificate_only_on_request(broker):
    file = broker.dir / "certificate.properties"
    stores = f"ssl.keystore.location={broker.authority.issue('service')}\nssl.truststore.location={broker.authority.certificate}\n"
    file.write_text(f"security.protocol=SSL\n{stores}")
    with_certificate = ["--bootstrap", broker.addresses["MUTUAL"], "--command-config", file]
    closed = start(broker, "proxy", connection=with_certificate)
    for login in ({}, ROOT):
        status, refusal = closed(login, "GET", "/topics")
        assert status == 403 and "listener with SASL" in refusal and "--share-login" in refusal
    assert write(start(broker, "proxy", "--share-login", connection=with_certificate), {}, "pay")
    refused = klamm(broker, f"proxy --users ops:pw --listen http://127.0.0.1:0 {' '.join(with_login(broker))}")
    assert refused.returncode == 1 and "--share-login" in refused.stderr
    guarded = start(broker, "proxy", "--share-login", "--users", "ops:pw")
    assert [write(guarded, login, "pay") for login in ({}, ANN, basic("ops:pw"))] == [False, False, True]


def test_a_login_that_cannot_be_checked_is_not_called_wrong(broker):
    send = start(broker, "registry", connection=["--bootstrap", f"127.0.0.1:{brokers.quiet_port()}", "--command-config", client_file(broker, "service")])
    status, refusal = send(ANN, "GET", "/subjects")
    assert status == 503 and "cannot check the login" in refusal


def test_the_commands_name_the_right_that_a_reader_lacks(broker):
    assert klamm(broker, "user set reader", "pw\n").returncode == klamm(broker, "acl allow reader read --topic orders").returncode == 0
    login = " ".join(with_login(broker, "reader"))
    eventually(lambda: "lacks the right WRITE" in klamm(broker, f"produce orders {login}", "tea\n").stderr, "the refusal of a write")
    assert "ALTER to change them" in klamm(broker, f"user set ann {login}", "other\n").stderr
