"""One broker with a listener for each way in. alice may use the topic `open`, and so may the group `ops`."""

import functools
import http.server
import os
import subprocess
import threading
import time

import pytest

import broker as brokers
from client import eventually
from credentials import SECURITY, Authority, Provider, add_scram_user, sasl_settings

PASSWORD = "wonderland"
LISTENERS = {"TLS": "SSL", "MUTUAL": "SSL", "OUTDATED": "SSL", "LOGIN": "SASL_SSL"}
SETUP = [
    "topic create open",
    "topic create closed",
    "acl allow alice read,write --topic open",
    "acl allow alice describe --topic closed",
    "acl allow Group:ops read,write --topic open",
    "acl allow User:* read --group *",
]


@pytest.fixture(scope="session")
def provider(tmp_path_factory):
    """An identity provider that serves its keys by HTTP."""
    folder = tmp_path_factory.mktemp("provider")
    provider = Provider(folder)
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=folder)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server, pytest.MonkeyPatch.context() as patch:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        provider.url = f"http://127.0.0.1:{server.server_port}/{provider.keys.name}"
        patch.setenv("KAFKA_OPTS", f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={provider.url}")
        yield provider
        server.shutdown()


def oauth_settings(provider):
    own, package = "listener.name.login.oauthbearer", f"{SECURITY}.oauthbearer"
    return {
        "listener.name.login.sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
        f"{own}.sasl.jaas.config": f"{package}.OAuthBearerLoginModule required;",
        f"{own}.sasl.server.callback.handler.class": f"{package}.OAuthBearerValidatorCallbackHandler",
        "sasl.oauthbearer.jwks.endpoint.url": provider.url,
        "sasl.oauthbearer.expected.issuer": "provider",
        "sasl.oauthbearer.expected.audience": "klamm",
        "klamm.oauthbearer.groups.claim.name": "scope",
    }


@pytest.fixture(scope="session")
def locked(tmp_path_factory, provider):
    if os.environ.get("KLAMM_BOOTSTRAP"):
        pytest.skip("needs a broker with settings of its own")
    authority = Authority(tmp_path_factory.mktemp("authority"))
    certificates = {"alice": authority.issue("alice"), "expired": authority.issue("expired", "alice", days=0)}
    expired_by = time.time() + 2
    settings = {
        **authority.broker_settings(),
        **sasl_settings("LOGIN", PASSWORD),
        **oauth_settings(provider),
        "listener.name.mutual.ssl.client.auth": "required",
        "listener.name.outdated.ssl.keystore.location": certificates["expired"],
        "ssl.principal.mapping.rules": "RULE:^CN=(.*)$/$1/",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
        # Few enough for a flood to want more.
        "max.connections": 400,
    }
    broker = brokers.with_listeners(brokers.under_test(), LISTENERS, **settings)
    try:
        add_scram_user(broker, PASSWORD)
        for command in SETUP:
            subprocess.run([brokers.klamm_binary(), *command.split(), "--bootstrap", broker.bootstrap], check=True)
        eventually(lambda: time.time() > expired_by, "the end of a certificate")
        broker.authority, broker.certificates, broker.password = authority, certificates, PASSWORD
        yield broker
        said = broker.log.read_text(errors="replace") if broker.log else ""
        assert not any(word in said for word in ("panicked", PASSWORD, "eyJ")), said[-4000:]
    finally:
        broker.remove()
