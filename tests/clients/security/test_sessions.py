"""A session of the single sign-on lasts only while the identity provider renews its short-lived tokens."""

import http.server
import json
import os
import threading
import time
import uuid
from urllib.parse import parse_qs, parse_qsl, urlsplit

import pytest
from https import User

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs a Klamm of its own"
)

LIFETIME_SECONDS = 5


class IssuerHandler(http.server.BaseHTTPRequestHandler):
    """A code is `NAME.NONCE`. A refresh token works once, and the user `once` gets none."""

    def do_GET(self):
        url = self.server.url
        self.respond(200, {"issuer": url, "authorization_endpoint": url, "token_endpoint": url, "jwks_uri": self.server.provider.url})

    def do_POST(self):
        issuer, form = self.server, dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        if issuer.is_down:
            return self.respond(503, {})
        name, nonce = form["code"].split(".") if "code" in form else (issuer.refresh_tokens.pop(form["refresh_token"], None), None)
        if name not in issuer.groups:
            return self.respond(400, {"error": "invalid_grant"})
        claims = {"iss": issuer.url, "aud": "console", "sub": name, "groups": issuer.groups[name], "nonce": nonce}
        tokens = {"id_token": issuer.provider.token(**claims, exp=time.time() + LIFETIME_SECONDS)}
        if name != "once":
            tokens["refresh_token"] = uuid.uuid4().hex
            issuer.refresh_tokens[tokens["refresh_token"]] = name
        return self.respond(200, tokens)

    def respond(self, status, document):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(json.dumps(document).encode())


@pytest.fixture(scope="module")
def issuer(provider):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), IssuerHandler) as server:
        server.url, server.provider = f"http://127.0.0.1:{server.server_port}", provider
        server.groups, server.refresh_tokens, server.is_down = {}, {}, False
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server
        server.shutdown()


def settings(issuer):
    return {
        **brokers.NO_PARTS,
        "klamm.admin.listeners": "http://127.0.0.1:0",
        "klamm.console.url": "http://console.invalid",
        "klamm.console.oidc.issuer": issuer.url,
        "klamm.console.oidc.client.id": "console",
        "klamm.console.session.key": "k" * 32,
    }


@pytest.fixture(scope="module")
def broker(issuer):
    locks = {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS;User:ops;Group:admins",
        "klamm.admin.users": "ops:pw",
    }
    with brokers.Klamm(**settings(issuer), **locks) as broker:
        yield broker


def cookies(response):
    return {"Cookie": "; ".join(line.split(";")[0] for line in response.headers.get_all("Set-Cookie"))}


def sign_in(broker, issuer, name):
    issuer.groups[name] = ["admins"]
    with User(broker).open("admin", "GET", "/sign-on/start") as start:
        sent, browser = parse_qs(urlsplit(start.headers["Location"]).query), User(broker, headers=cookies(start))
    with browser.open("admin", "GET", f"/sign-on/callback?state={sent['state'][0]}&code={name}.{sent['nonce'][0]}") as callback:
        return User(broker, headers=cookies(callback))


def status(user):
    return user.ask("admin", "GET", "/api/v1/users")[0]


def test_a_session_follows_the_provider_until_the_user_is_disabled_there(broker, issuer):
    ann = sign_in(broker, issuer, "ann")
    assert status(ann) == 200
    issuer.groups["ann"] = []
    eventually(lambda: status(ann) == 403, "the loss of a group")
    issuer.is_down = True
    try:
        eventually(lambda: status(ann) == 401, "the token expires")
    finally:
        issuer.is_down = False
    eventually(lambda: status(ann) == 403, "the session goes on after the outage")
    del issuer.groups["ann"]
    eventually(lambda: status(ann) == 401, "the refused renewal")
    ops = User(broker, "ops:pw")
    eventually(lambda: "ann" not in ops.ask("admin", "GET", "/api/v1/sessions")[1], "the session ends")


def test_a_session_without_a_refresh_token_ends_with_its_token(broker, issuer):
    user = sign_in(broker, issuer, "once")
    assert status(user) == 200
    eventually(lambda: status(user) == 401, "the token expires")


def test_nobody_signs_in_with_the_name_of_a_super_user_who_has_a_password(broker, issuer):
    assert status(sign_in(broker, issuer, "ops")) == 401
    eventually(lambda: '"ops" is a super user' in broker.said_since_start(), "the reason")


def test_a_broker_does_not_open_its_console_to_every_user_of_a_provider(issuer):
    with pytest.raises(RuntimeError, match=r"klamm\.console\.oidc\.claim\.check"):
        brokers.Klamm(**settings(issuer)).remove()
