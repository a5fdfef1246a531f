"""Single sign-on against a real provider, `provider/provider.js`, which also has a proxy for two brokers. It needs node and npm."""

import base64
import json
import os
import shutil
import ssl
import subprocess
import time
import uuid
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from email.message import Message
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path
from urllib.parse import parse_qs, urlencode, urljoin, urlsplit

import pytest
from consoles import Console, started
from credentials import Authority
from environment import cached
from playwright.sync_api import expect

from broker import quiet_port, quorum_settings
from client import eventually

HERE = Path(__file__).parent / "provider"
pytestmark = pytest.mark.skipif(not (shutil.which("node") and shutil.which("npm")), reason="there is no node and npm")

# Its signs have to be encoded for basic authentication.
SECRET = "a secret: with+signs/%"
OPS = {"Authorization": "Basic " + base64.b64encode(b"ops:secret").decode()}
MANY = [str(uuid.UUID(int=number)) for number in range(200)]
USERS = {"ann": ["shop"], "bob": ["shop", "interns"], "many": MANY, "root": ["admins"]}


@contextmanager
def provider(authority, port, client, proxy=None):
    def install(home):
        for name in ("package.json", "package-lock.json"):
            shutil.copy(HERE / name, home)
        subprocess.run(["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", "--silent"], cwd=home, check=True)

    modules = cached("console-provider", (HERE / "package-lock.json").read_bytes(), install) / "node_modules"
    options = {"port": port, "pem": str(authority.issue("provider")), "clients": [client], "users": USERS, "proxy": proxy}
    command = ["node", HERE / "provider.js", json.dumps(options)]
    with subprocess.Popen(command, env={**os.environ, "NODE_PATH": str(modules)}, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert "ready\n" in process.stdout
            yield
        finally:
            process.kill()


def settings(authority, provider_port, url):
    return {
        "klamm.console.url": url,
        # Another host than the console's, so that browsers treat the provider as another site.
        "klamm.console.oidc.issuer": f"https://localhost:{provider_port}",
        "klamm.console.oidc.client.id": "console",
        "klamm.console.oidc.truststore.location": authority.certificate,
        "klamm.http.users": None,
        "klamm.registry.listeners": "",
        "klamm.proxy.listeners": "",
        "klamm.connect.listeners": "",
    }


@dataclass
class Response:
    status: int
    headers: Message
    body: bytes

    def json(self):
        return json.loads(self.body)


class Visitor:
    """A client that keeps cookies by host, and follows a redirect only when it is told to."""

    def __init__(self, authority, url):
        self.tls, self.url, self.cookies = ssl.create_default_context(cafile=authority.certificate), url, {}

    def send(self, url, method="GET", body=None, headers=()):
        parts = urlsplit(urljoin(self.url, url))
        assert parts.hostname in ("127.0.0.1", "localhost"), url
        cookies = self.cookies.setdefault(parts.hostname, {})
        headers = {"Cookie": "; ".join(map("=".join, cookies.items())), **dict(headers)}
        if isinstance(body, dict):
            body, headers["Content-Type"] = json.dumps(body), "application/json"
        connection = HTTPSConnection(parts.netloc, context=self.tls, timeout=60) if parts.scheme == "https" else HTTPConnection(parts.netloc, timeout=60)
        try:
            connection.request(method, parts._replace(scheme="", netloc="").geturl(), body, headers)
            received = connection.getresponse()
            response = Response(received.status, received.headers, received.read())
        finally:
            connection.close()
        # Cookies are kept beyond their age, so that the tests see what the brokers enforce.
        for line in response.headers.get_all("Set-Cookie", []):
            name, _, value = line.split(";")[0].partition("=")
            cookies[name] = value
            if not value:
                del cookies[name]
        return response

    def redirect(self, url, method="GET", body=None):
        response = self.send(url, method, body)
        assert response.status == 303, response
        return urljoin(urljoin(self.url, url), response.headers["Location"])

    def callback(self, account, return_path="/"):
        """Signs in at the provider, and returns the URL to which it sends the browser back."""
        self.cookies.pop("localhost", None)
        form = self.redirect(self.redirect("/sign-on/start?" + urlencode({"return": return_path})))
        return self.redirect(self.redirect(form, "POST", urlencode({"account": account})))

    def sign_in(self, account):
        assert self.redirect(self.callback(account)) == f"{self.url}/"
        return self

    def user(self, url=""):
        return self.send(f"{url}/api/v1/session").json()["user"]

    def read(self, topic, url=""):
        return self.send(f"{url}/api/v1/topics/{topic}/records?from=start&limit=1").status


def problem(url):
    assert urlsplit(url).path == "/sign-in", url
    return parse_qs(urlsplit(url).query)["problem"][0]


@dataclass
class Site:
    """Two brokers with ACLs behind a proxy."""

    authority: Authority
    url: str
    nodes: list[Console]

    def visitor(self):
        return Visitor(self.authority, self.url)

    def log(self):
        return "".join(node.broker.log.read_text() for node in self.nodes)


@pytest.fixture(scope="module")
def authority(tmp_path_factory):
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def site(authority):
    provider_port, proxy_port, controller_port, *admin_ports = (quiet_port() for _ in range(5))
    url = f"https://127.0.0.1:{proxy_port}"
    client = {"client_id": "console", "client_secret": SECRET, "redirect_uris": [f"{url}/sign-on/callback"]}
    client["grant_types"] = ["authorization_code", "refresh_token"]
    with ExitStack() as stack:
        stack.enter_context(provider(authority, provider_port, client, {"port": proxy_port, "targets": admin_ports}))
        nodes = []
        for node, admin_port in enumerate(admin_ports, 1):
            port = quiet_port()
            own = {
                **settings(authority, provider_port, url),
                "klamm.console.oidc.client.secret": SECRET,
                "klamm.admin.listeners": f"http://127.0.0.1:{admin_port}",
                "klamm.admin.users": "ops:secret",
                "klamm.sql.listeners": "",
                "klamm.audit.file": authority.folder / f"audit-{node}.log",
                "process.roles": "broker,controller",
                **quorum_settings(node, port, {1: controller_port}),
                "controller.listener.names": "CONTROLLER",
                "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                "super.users": "User:ANONYMOUS;User:ops",
            }
            nodes.append(stack.enter_context(started(port, **own)))
        site = Site(authority, url, nodes)
        for node in nodes:
            eventually(lambda node=node: site.visitor().send(f"{node.url}/health/ready", headers=OPS).status == 200, "the broker is ready")
        for topic in ("orders", "wages"):
            nodes[0].klamm("topic", "create", topic, "--partitions", "2", "--replication-factor", "1")
        nodes[0].klamm("produce", "orders", given="lamp\n")
        for rule in (
            "allow Group:shop read --topic orders",
            "deny Group:interns read --topic orders",
            f"allow Group:{MANY[-1]} read --topic wages",
            "allow Group:admins alter --cluster",
        ):
            nodes[0].klamm("acl", *rule.split())
        for node in nodes:
            eventually(lambda node=node: len(site.visitor().send(f"{node.url}/api/v1/rules", headers=OPS).json()["rules"]) == 4, "all ACLs")
        yield site


def test_a_browser_signs_in_through_a_proxy_reads_and_signs_out(site, chromium, picture):
    with chromium.new_context(ignore_https_errors=True, locale="fr-FR") as context:
        page, errors = context.new_page(), []
        page.on("pageerror", errors.append)
        page.goto(f"{site.url}/topics/orders?from=start")
        page.get_by_role("link", name="Se connecter par authentification unique").click()
        page.get_by_label("Account").fill("ann")
        page.get_by_role("button", name="Continue").click()
        expect(page.get_by_text("lamp").first).to_be_visible()
        assert page.url == f"{site.url}/topics/orders?from=start"
        [cookie] = context.cookies(site.url)
        assert cookie["name"].startswith("__Host-")
        assert (cookie["secure"], cookie["httpOnly"], cookie["sameSite"]) == (True, True, "Strict")

        page.get_by_role("link", name="Accès").click()
        expect(page.get_by_role("button", name="Révoquer les sessions de ann").first).to_be_visible()
        picture(page, "sign-on-sessions")
        page.get_by_role("button", name="Se déconnecter").click()
        expect(page.get_by_role("link", name="Se déconnecter aussi du fournisseur")).to_be_visible()
        at_provider = page.get_by_role("link", name="Se déconnecter aussi du fournisseur").get_attribute("href")
        assert "id_token_hint=ey" in at_provider and site.visitor().send(at_provider).status == 200
        picture(page, "sign-on-signed-out")
        assert context.cookies(site.url) == []

        page.goto(f"{site.url}/sign-on/callback?state=old&code=old")
        expect(page.get_by_role("alert")).to_contain_text("a pris trop de temps")
        assert errors == []


def test_the_acls_of_a_user_s_groups_apply_on_every_broker(site):
    ann, bob, root = (site.visitor().sign_in(name) for name in ("ann", "bob", "root"))
    for node in site.nodes:
        assert [ann.user(node.url), ann.read("orders", node.url), ann.read("wages", node.url)] == ["ann", 200, 403]
        assert bob.read("orders", node.url) == 403
        assert ann.send(f"{node.url}/api/v1/topics", "POST", {"name": "mine"}).status == 403
    # The metrics name topics only to users who may describe the cluster.
    for visitor, sees_names in [(ann, False), (root, True)]:
        assert (b'topic="wages"' in visitor.send(f"{site.nodes[0].url}/metrics").body) == sees_names


@pytest.mark.parametrize("account", ["many", "groups-in-token"])
def test_200_groups_all_count_and_the_cookie_stays_small(site, account):
    visitor = site.visitor().sign_in(account)
    assert [visitor.read("wages", node.url) for node in site.nodes] == [200, 200]
    assert [session["groups"] for session in visitor.send("/api/v1/sessions").json()["sessions"]] == [200]
    assert len(str(visitor.cookies["127.0.0.1"])) < 200


@pytest.mark.parametrize(
    ("account", "code", "reason"),
    [
        ("wrong-nonce", "token", "nonce is not that of this sign-in"),
        ("wrong-audience", "token", "another audience"),
        ("wrong-issuer", "token", "issuer is not the expected one"),
        ("wrong-signature", "token", "signature is not that of the identity provider"),
        ("expired", "token", "has expired"),
        ("overage", "groups", "too many groups"),
        ("no-user-info", "refused", "UserInfo endpoint, it answers 403"),
        ("locked", "refused", "access_denied"),
    ],
)
def test_a_faulty_token_gives_no_session_and_the_log_says_why(site, account, code, reason):
    visitor = site.visitor()
    assert problem(visitor.redirect(visitor.callback(account))) == code
    assert visitor.cookies["127.0.0.1"] == {}
    eventually(lambda: reason in site.log(), reason)


def test_a_session_outlasts_its_first_token_on_every_broker(site):
    visitor, expired_by = site.visitor().sign_in("brief"), time.time() + 5

    def has_outlasted():
        is_late = time.time() > expired_by
        assert [visitor.user(node.url) for node in site.nodes] == ["brief", "brief"]
        return is_late

    eventually(has_outlasted, "the first token expires")
    assert visitor.send("/api/v1/session", "DELETE").status == 200


def test_a_code_needs_its_own_state_browser_and_verifier_and_works_once(site):
    ann, other = site.visitor(), site.visitor()
    callback, of_other = ann.callback("ann"), other.callback("bob")
    code, state = (parse_qs(urlsplit(callback).query)[name][0] for name in ("code", "state"))
    for wrong in [callback.replace(state, state[::-1]), f"/sign-on/callback?code={code}", of_other]:
        assert problem(ann.redirect(wrong)) == "state"
    assert problem(ann.redirect(callback.replace(code, parse_qs(urlsplit(of_other).query)["code"][0]))) == "refused"
    assert ann.user() is None

    first_tab, second_tab = ann.callback("ann", "/groups"), ann.callback("ann", "/sql")
    before = dict(ann.cookies["127.0.0.1"])
    assert [ann.redirect(first_tab), ann.redirect(second_tab)] == [f"{site.url}/groups", f"{site.url}/sql"]
    ann.cookies["127.0.0.1"] = before
    assert problem(ann.redirect(first_tab)) == "refused"


@pytest.mark.parametrize("foreign", ["https://other.invalid/", "//other.invalid", "/\\other.invalid", "@other.invalid"])
def test_a_foreign_return_address_leads_to_the_overview(site, foreign):
    visitor = site.visitor()
    assert visitor.redirect(visitor.callback("ann", foreign)) == f"{site.url}/"


def test_no_header_changes_the_redirect_uri_and_only_the_sign_in_needs_no_login(site):
    visitor, node = site.visitor(), site.nodes[0].url
    headers = {"Host": "other.invalid", "X-Forwarded-Host": "other.invalid", "X-Forwarded-Proto": "http"}
    location = visitor.send(f"{node}/sign-on/start", headers=headers).headers["Location"]
    assert parse_qs(urlsplit(location).query)["redirect_uri"] == [f"{site.url}/sign-on/callback"]
    assert [visitor.send(path).status for path in ("/", "/topics/orders", "/page/main.js", "/api/v1/session")] == [200] * 4
    for path in ("/api/v1/topics", "/api/v1/sessions", "/metrics", "/password"):
        response = visitor.send(path)
        assert (response.status, response.headers["WWW-Authenticate"]) == (401, 'Basic realm="klamm"'), path


def test_a_sign_out_and_an_administrator_end_sessions_on_every_broker_and_for_good(site):
    kept, left, removed, root = (site.visitor().sign_in(name) for name in ("ann", "ann", "bob", "root"))
    first, second = (node.url for node in site.nodes)
    assert [visitor.user(second) for visitor in (left, removed)] == ["ann", "bob"]
    copy = dict(left.cookies["127.0.0.1"])
    assert left.send(f"{first}/api/v1/session", "DELETE").status == 200
    left.cookies["127.0.0.1"] = copy
    eventually(lambda: left.read("orders", second) == 401, "the sign-out counts on the other broker")

    assert kept.send("/api/v1/sessions/bob", "DELETE").status == 403
    assert {session["user"] for session in kept.send("/api/v1/sessions").json()["sessions"]} == {"ann"}
    assert "bob" in {session["user"] for session in root.send("/api/v1/sessions").json()["sessions"]}
    assert root.send(f"{first}/api/v1/sessions/bob", "DELETE").status == 200
    eventually(lambda: removed.user(second) is None, "the end counts on the other broker")

    site.nodes[1].broker.stop()
    site.nodes[1].broker.start()
    eventually(lambda: kept.user(site.nodes[1].url) == "ann", "the session after a restart")
    assert [left.user(second), removed.user(second)] == [None, None]
    assert site.visitor().sign_in("bob").user() == "bob"
    audit = "".join(file.read_text() for file in site.authority.folder.glob("audit-*.log")).splitlines()
    assert any("User:root" in line and "bob" in line for line in audit)
    assert any("User:ann" in line and "OpenID Connect" in line for line in audit)
    assert SECRET not in site.log()


def test_users_sign_in_and_out_while_the_sessions_topic_is_offline(site):
    kept, left, root = (site.visitor().sign_in(name) for name in ("ann", "ann", "root"))
    first, second = (node.url for node in site.nodes)
    topic = f"{first}/api/v1/topics/__klamm_sessions"
    move = {"cluster": root.send("/api/v1/cluster").json()["id"], "topic": "__klamm_sessions", "replicas": {"0": [2]}}
    assert root.send("/api/v1/operations/reassignments", "POST", {**move, "may_change_replication_factor": True}).status == 200
    eventually(lambda: site.visitor().send(topic, headers=OPS).json()["partitions"][0]["replicas"] == [2], "the only replica")
    copy = dict(left.cookies["127.0.0.1"])
    new = site.visitor()
    callback = new.callback("bob").replace(site.url, first)

    site.nodes[1].broker.stop()
    try:
        assert new.redirect(callback) == f"{site.url}/"
        assert left.send(f"{first}/api/v1/session", "DELETE").status == 200
        left.cookies["127.0.0.1"] = copy
        assert [visitor.user(first) for visitor in (kept, left, new)] == ["ann", None, "bob"]
    finally:
        site.nodes[1].broker.start()
    assert site.nodes[1].url == second
    eventually(lambda: [visitor.user(second) for visitor in (kept, left, new)] == ["ann", None, "bob"], "the other broker catches up")


def test_a_broker_starts_while_its_provider_is_down_and_a_session_ends_with_its_age(authority):
    """A public client, on a broker that has neither logins nor ACLs."""
    provider_port, admin_port = quiet_port(), quiet_port()
    url = f"http://127.0.0.1:{admin_port}"
    own = {
        **settings(authority, provider_port, url),
        "klamm.admin.listeners": url,
        "klamm.metrics.users": "ops:secret",
        "klamm.console.session.key": "0123456789abcdef" * 2,
        "klamm.console.oidc.name.claim": "email",
        "klamm.console.oidc.claim.check": "'shop' in @.groups",
        "klamm.oauthbearer.addresses.verified": "true",
    }
    client = {"client_id": "console", "token_endpoint_auth_method": "none", "redirect_uris": [f"{url}/sign-on/callback"]}
    with started(**own) as console:
        visitor = Visitor(authority, console.url)

        def is_down():
            return b"KlammIdentityProviderDown" in visitor.send("/health", headers=OPS).body

        eventually(is_down, "the provider shows in health")
        assert problem(visitor.redirect("/sign-on/start")) == "unavailable"
        # A proxy on this machine must not get the rights of this machine.
        assert visitor.send("/api/v1/topics").status == 401
        with provider(authority, provider_port, client):
            # A standby refuses the console's new topics, but stores its sessions.
            console.klamm("config", "set", "--all-brokers", "klamm.standby=true")
            visitor.sign_in("ann")
            [session] = visitor.send("/api/v1/sessions").json()["sessions"]
            signed_in = session["began_ms"] / 1000
            console.klamm("topic", "describe", "__klamm_sessions")
            console.klamm("config", "unset", "--all-brokers", "klamm.standby")
            eventually(lambda: not is_down(), "health is good again")
            other = Visitor(authority, url).sign_in("bob")
        assert visitor.user() == "ann@example.com"

        # A stream ends with its session.
        create = {"sql": "CREATE STREAM clicks (id INT) WITH (kafka_topic='clicks', value_format='JSON', partitions=1);"}
        eventually(lambda: other.send("/api/v1/sql", "POST", create).status == 200, "SQL runs, as the cluster is no standby")
        stream = HTTPConnection("127.0.0.1", admin_port, timeout=60)
        headers = {"Cookie": "=".join(*other.cookies["127.0.0.1"].items()), "Content-Type": "application/json"}
        stream.request("POST", "/api/v1/sql/rows", json.dumps({"sql": "SELECT * FROM clicks EMIT CHANGES;"}), headers)
        rows = stream.getresponse()
        assert rows.status == 200
        assert other.send("/api/v1/session", "DELETE").status == 200
        assert b"has ended" in rows.read()
        stream.close()

        # A lower longest age applies to the sessions that exist.
        age_seconds = int(time.time() - signed_in) + 3
        console.broker.stop()
        console.broker.settings["klamm.console.session.max.age.ms"] = age_seconds * 1000
        console.broker.start()
        eventually(lambda: visitor.send("/health/ready", headers=OPS).status == 200, "the broker is ready")
        eventually(lambda: visitor.user() is None, "the session expires")
        assert time.time() - signed_in > age_seconds - 2
