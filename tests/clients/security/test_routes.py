"""Every HTTP route against every kind of login. `routes.txt` has the expected outcomes."""

import base64
import http.client
import http.server
import json
import os
import re
import ssl
import subprocess
import threading
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from urllib.parse import parse_qs, urlencode, urlsplit

import https
import pytest
import routes
from credentials import SECURITY, Authority

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs a Klamm of its own"
)

PORTS = {**https.NAMES, "proxy": "REST proxy", "bridge": "HTTP bridge", "catalog": "Iceberg catalog"}
LISTENERS = {"bridge": "klamm.proxy.strimzi.listeners", "catalog": "klamm.table.listeners"}
SINK = {"connector.class": "ProgramSink", "program": "sqlite.py", "database": ":memory:", "topics": "idle"}
SCHEMA = {"schema": '"int"'}
PARTITIONS = {"partitions": [{"topic": "pay", "partition": 0}]}
QUOTA = {"cluster": "CLUSTER", "entity": {"user": "bob"}, "quota": "producer_byte_rate"}
RULE = {"principal": "User:bob", "operation": "READ", "resource": "TOPIC", "name": "pay", "permission": "allow", "pattern": "literal", "host": "*"}
STREAM = "CREATE STREAM IF NOT EXISTS pay (id INT) WITH (KAFKA_TOPIC='pay', FORMAT='JSON');"
# The body of a request, by the end of its method and path. It is valid, so that the request gets as far as the check of rights.
BODIES = {
    "/operations/quotas": {**QUOTA, "value": 1000000},
    "DELETE /api/v1/operations/quotas": QUOTA,
    "POST /api/v1/operations/reassignments": {"cluster": "CLUSTER", "topic": "pay", "replicas": {"0": [1]}},
    "DELETE /api/v1/operations/reassignments": {"cluster": "CLUSTER", "topic": "pay", "partition": 0},
    "/operations/backup": {"cluster": "CLUSTER", "action": "verify"},
    "/transactions/abort": {"cluster": "CLUSTER", "id": "payments"},
    "POST /api/v1/topics": {"name": "new"},
    "/settings": {"retention.ms": "86400000"},
    "POST /api/v1/topics/{topic}/records": {"value": "{}"},
    "POST /api/v1/topics/{topic}/partitions": {"count": 2},
    "{group}/reset": {"to": "start", "topic": "pay"},
    "POST /api/v1/schemas/{subject}": SCHEMA,
    "PATCH /api/v1/schemas/{subject}": {"compatibility": "NONE"},
    "POST /api/v1/session": {"user": "nobody", "password": "pw"},
    "/users/{user}": {"password": "pw"},
    "/rules": RULE,
    "/api/v1/connectors": {"name": "export", "settings": SINK},
    "PUT /api/v1/connectors/{connector}": SINK,
    "POST /api/v1/connectors/{connector}": {"act": "stop"},
    "/api/v1/sql": {"sql": STREAM},
    "/sql/rows": {"sql": "SELECT * FROM pay LIMIT 1;"},
    "POST /connectors": {"name": "export", "config": SINK},
    "{name}/config": SINK,
    "/validate": SINK,
    "POST /subjects/{subject}": SCHEMA,
    "/versions": SCHEMA,
    "/versions/{version}": SCHEMA,
    " /config": {"compatibility": "NONE"},
    " /config/{subject}": {"compatibility": "NONE"},
    " /mode": {"mode": "READWRITE"},
    " /mode/{subject}": {"mode": "READWRITE"},
    "/ksql": https.statement(STREAM),
    "/query": https.statement("SELECT * FROM pay LIMIT 1;"),
    "/query-stream": https.statement("SELECT * FROM pay LIMIT 1;"),
    "/close-query": {"queryId": "none"},
    "/inserts-stream": '{"target": "pay"}\n{"id": 1}',
    "POST /topics/{topic}": {"records": [{"value": "e30="}]},
    "POST /topics/{topic}/partitions/{partition}": {"records": [{"value": "e30="}]},
    "{cluster}/topics/{topic}/records": {"value": {"type": "JSON", "data": {}}},
    "POST /admin/topics": {"topic_name": "new"},
    "POST /v3/clusters/{cluster}/topics": {"topic_name": "new"},
    "PATCH /v3/clusters/{cluster}/topics/{topic}": {"partitions_count": 2},
    "configs/{config}": {"value": "producer"},
    "configs:alter": {"data": [{"name": "compression.type", "value": "producer"}]},
    "POST /consumers/{group}": {"name": "one"},
    "/subscription": {"topics": ["idle"]},
    **dict.fromkeys(("/assignments", "/beginning", "/end", "{instance}/offsets"), PARTITIONS),
    "/positions": {"offsets": [{"topic": "pay", "partition": 0, "offset": 0}]},
    "POST /consumers/{group}/instances/{instance}/offsets": {"offsets": [{"topic": "pay", "partition": 0, "offset": 0}]},
    "/oauth/tokens": "grant_type=client_credentials&client_id=nobody&client_secret=pw",
}
QUERIES = {"{instance}/records": "timeout=0", "GET /api/v1/groups/{group}/reset": "to=start", "DELETE /api/v1/rules": urlencode(RULE)}
NAMES = {
    "topic": "pay", "table": "pay", "subject": "pay-value", "name": "export", "connector": "export", "group": "readers", "user": "bob",
    "class": "ProgramSink", "task": "0", "partition": "0", "*command": "stream/PAY/create", "namespace": "klamm", "instance": "one",
    "config": "compression.type", "context": ".other", "version": "1", "id": "1", "consumer": "none",
}  # fmt: skip


@dataclass
class Caller:
    """A client with one kind of login. It keeps a connection to each port."""

    broker: brokers.Klamm
    headers: dict[str, str] = field(default_factory=dict)
    tls: ssl.SSLContext | None = None
    connections: dict[str, http.client.HTTPConnection] = field(default_factory=dict)

    def send(self, port, method, path, body=None, kind="application/json"):
        if port not in self.connections:
            address = urlsplit(self.broker.url(PORTS[port], "https" if self.tls else "http")).netloc
            secure = lambda: http.client.HTTPSConnection(address, timeout=60, context=self.tls)
            self.connections[port] = secure() if self.tls else http.client.HTTPConnection(address, timeout=60)
        self.connections[port].request(method, path, body and body.encode(), {"Content-Type": kind, **self.headers})
        response = self.connections[port].getresponse()
        response.text = response.read().decode()
        return response

    def done(self, port, method, path, body=None):
        response = self.send(port, method, path, body and json.dumps(body))
        assert response.status < 300, (path, response.text)
        return json.loads(response.text or "null")

    def outcome(self, route):
        fill = lambda text: re.sub(r"\{([*\w]+)\}", lambda name: self.broker.names[name[1]], text)
        ends = [end for end in BODIES if f"{route.method} {route.path}".endswith(end)]
        body = BODIES[max(ends, key=len)] if ends else {}
        body = body if isinstance(body, str) else json.dumps(body).replace("CLUSTER", self.broker.names["cluster"])
        path = fill(route.path) + "".join(f"?{query}" for end, query in QUERIES.items() if f"{route.method} {route.path}".endswith(end))
        is_v2 = route.port == "proxy" and route.path.startswith(("/topics/", "/consumers/"))
        kind = "application/vnd.kafka.binary.v2+json" if is_v2 else "application/json"
        has_body = route.method != "GET" or route.path.endswith("{instance}/offsets")
        response = self.send(route.port, route.method, path, body if has_body else None, kind)
        assert response.status < 500, (route, response.text)
        return str(response.status) if response.status in (401, 403) else "ok"

    def close(self):
        for connection in self.connections.values():
            connection.close()


def basic(login):
    return {"Authorization": "Basic " + base64.b64encode(login.encode()).decode()}


def cookies(response):
    return {"Cookie": "; ".join(line.split(";")[0] for line in response.headers.get_all("Set-Cookie"))}


@pytest.fixture(scope="module")
def issuer(provider):
    """The URL of a provider that signs `nobody` in. The authorization code is the nonce."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.respond({"issuer": url, "authorization_endpoint": url, "token_endpoint": url, "jwks_uri": provider.url})

        def do_POST(self):
            [nonce] = parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode())["code"]
            self.respond({"id_token": provider.token(iss=url, aud="console", sub="nobody", groups=[], nonce=nonce)})

        def respond(self, document):
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield url
        server.shutdown()


@contextmanager
def started(provider, folder, **more):
    """A broker with ACLs, on which only `admin` and the operator have any right. Every password is `pw`."""
    settings = {
        **{LISTENERS.get(port, f"klamm.{port}.listeners"): "http://127.0.0.1:0,https://127.0.0.1:0" for port in PORTS},
        **Authority(folder).broker_settings(),
        "klamm.http.keystore.location": folder / "broker.pem",
        "klamm.http.truststore.location": folder / "ca.pem",
        "listener.name.mutual.ssl.client.auth": "required",
        "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
        "listener.name.login.plain.sasl.jaas.config": f'{SECURITY}.plain.PlainLoginModule required user_admin="pw" user_nobody="pw";',
        "sasl.oauthbearer.jwks.endpoint.url": provider.url,
        "sasl.oauthbearer.expected.issuer": "provider",
        "sasl.oauthbearer.expected.audience": "klamm",
        "connection.failed.authentication.delay.ms": 0,
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:admin;User:CN=klamm-operator",
        "transaction.state.log.num.partitions": 1,
        **more,
    }
    (folder / "password").write_text("pw")
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("CONNECT_PROGRAM_PATH", str(brokers.ROOT / "platform/connect/examples/programs"))
        patch.setenv("CONNECT_OFFSET_STORAGE_PARTITIONS", "1")
        for program in ("OPERATOR", "METRICS"):
            patch.setenv(f"KLAMM_{program}_PASSWORD_FILE", str(folder / "password"))
        with brokers.with_listeners(brokers.Klamm, {"LOGIN": "SASL_PLAINTEXT", "MUTUAL": "SSL"}, **settings) as broker:
            broker.admin = Caller(broker, basic("admin:pw"))
            eventually(lambda: broker.admin.send("admin", "GET", "/health/ready").status == 200, "the broker is ready")
            broker.admin.done("admin", "POST", "/api/v1/topics", {"name": "idle", "settings": {"klamm.table": "append"}})
            broker.names = {**NAMES, "cluster": broker.admin.done("proxy", "GET", "/v3/clusters")["data"][0]["cluster_id"]}
            eventually(lambda: broker.admin.send("catalog", "GET", "/v1/namespaces").status == 200, "the catalog has its table")
            yield broker
            broker.admin.close()


def furnish(broker):
    """Creates whatever the routes name, unless it exists."""
    admin = broker.admin
    assert admin.send("admin", "POST", "/api/v1/topics", '{"name": "pay"}').status in (201, 409)
    admin.done("admin", "POST", "/api/v1/topics/pay/records", {"value": '{"id": 1}'})
    admin.done("registry", "POST", "/subjects/pay-value/versions", SCHEMA)
    admin.done("sql", "POST", "/ksql", https.statement(STREAM))
    admin.done("connect", "PUT", "/connectors/export/config", SINK)
    admin.done("connect", "PUT", "/connectors/export/stop")
    admin.headers["Confluent-Accept-Unknown-Properties"] = "true"
    broker.names["guid"] = admin.done("registry", "GET", "/schemas/ids/1")["guid"]


def state(broker):
    """Everything that the routes can change."""
    of_console = ("topics/pay/settings", "topics/pay/records?from=start", "brokers/1/settings", "rules", "users")
    found = [broker.admin.done("admin", "GET", f"/api/v1/{path}") for path in of_console]
    found += [broker.admin.done("registry", "GET", path) for path in ("/schemas", "/config", "/mode")]
    found += [broker.admin.done("connect", "GET", "/connectors?expand=info")["export"]["info"]["config"]]
    found += [broker.admin.done("connect", "GET", "/connectors"), broker.admin.done("proxy", "GET", "/topics/pay/partitions")]
    return [*found, [name for name in broker.admin.done("proxy", "GET", "/topics") if not name.startswith(("_", "connect-"))]]


def compare(broker, powerless, powerful):
    """Sends every route as each caller. Those in `powerless` must change nothing."""
    table = routes.read_table()
    # Deletions come late, and the requests that end a session come last.
    order = sorted(table, key=lambda route: (route.path == "/api/v1/session", route.method == "DELETE", route.method == "GET"))
    seen = {route: {} for route in table}
    furnish(broker)
    before = state(broker)
    with ExitStack() as stack:
        for kind, caller in {**powerless, **powerful}.items():
            stack.callback(caller.close)
            if kind in powerful:
                furnish(broker)
            for route in order:
                seen[route][kind] = caller.outcome(route)
            assert kind in powerful or state(broker) == before, kind
    wrong = [(route, kind, got) for route in table for kind, got in seen[route].items() if table[route][kind] != got]
    assert not wrong, "\n".join(f"{route.port} {route.method} {route.path}: {kind} gets {got}" for route, kind, got in wrong)


def test_every_route_has_a_row():
    rows = list(routes.read_table())
    assert routes.routers() - set(rows) == set()
    assert routes.patterns_without_row(rows) == []
    assert {row for row in rows if row.port not in (*routes.MATCHERS, "bridge")} <= routes.routers()


def test_a_broker_with_users_of_the_ports(provider, tmp_path):
    users = {"klamm.metrics.users": "eye:pw", "klamm.admin.users": "ui:pw", "klamm.http.users": "ops:pw"}
    with started(provider, tmp_path, **users) as broker:
        powerless = {"none": {}, "wrong": basic("admin:guess"), "metrics": basic("eye:pw"), "scraper": basic("klamm-metrics:pw")}
        powerless |= {"admin": basic("ui:pw"), "http": basic("ops:pw")}
        powerful = {"operator": basic("klamm-operator:pw"), "super": basic("admin:pw")}
        compare(broker, *({kind: Caller(broker, headers) for kind, headers in each.items()} for each in (powerless, powerful)))


def test_a_broker_whose_acls_apply_to_every_login(provider, issuer, tmp_path):
    settings = {
        "klamm.http.acls": "true",
        "klamm.console.url": "http://console.invalid",
        "klamm.console.oidc.issuer": issuer,
        "klamm.console.oidc.client.id": "console",
        "klamm.console.session.key": "k" * 32,
    }
    with started(provider, tmp_path, **settings) as broker:
        browser = Caller(broker)
        session = cookies(browser.send("admin", "POST", "/api/v1/session", '{"user": "nobody", "password": "pw"}'))
        attempt = browser.send("admin", "GET", "/sign-on/start")
        sent, browser.headers = parse_qs(urlsplit(attempt.headers["Location"]).query), cookies(attempt)
        signed_on = cookies(browser.send("admin", "GET", f"/sign-on/callback?state={sent['state'][0]}&code={sent['nonce'][0]}"))
        browser.close()
        tls = ssl.create_default_context(cafile=tmp_path / "ca.pem")
        tls.load_cert_chain(tmp_path / "broker.pem")
        token = {"Authorization": f"Bearer {provider.token(sub='nobody', groups=[])}"}
        logins = {"strict": {}, "password": basic("nobody:pw"), "token": token, "session": session, "sign-on": signed_on}
        compare(broker, {"cert": Caller(broker, tls=tls), **{kind: Caller(broker, headers) for kind, headers in logins.items()}}, {})


def test_a_broker_without_users_of_the_ports(provider, tmp_path):
    with started(provider, tmp_path) as broker:
        compare(broker, {"remote": Caller(broker, {"X-Forwarded-For": "192.0.2.1"}), "local": Caller(broker)}, {})


def test_a_part_that_runs_alone_has_a_login_for_its_metrics():
    with brokers.Klamm(**brokers.NO_PARTS) as broker:
        logins = ("--users", "ops:pw", "--metrics-users", "eye:pw")
        registry = broker.beside("registry", "--bootstrap", broker.bootstrap, "--listen", "http://127.0.0.1:0", *logins)
        for login, expected in [("ops:pw", [200, 200]), ("eye:pw", [200, 403]), ("eye:guess", [401, 401])]:
            assert [https.User(registry, login).ask("registry", "GET", path)[0] for path in ("/metrics", "/subjects")] == expected
        refused = subprocess.run([broker.binary, "registry", "--metrics-users", "eye:pw"], capture_output=True, text=True, timeout=60, check=False)
        assert "--users" in refused.stderr
