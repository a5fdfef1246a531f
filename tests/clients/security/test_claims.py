"""Claims that leave doubt about a user, at the listeners and at an HTTP port. alice may describe `pay`, unless she is a guest."""

import os
import subprocess

import pytest
from credentials import OAUTH_MODULE
from https import User

import broker as brokers

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs a Klamm of its own"
)

ALICE = {"email": "alice@shop", "email_verified": True, "hd": "shop", "groups": ["staff"]}


@pytest.fixture(scope="module")
def broker(provider):
    settings = {
        **brokers.NO_PARTS,
        "klamm.admin.listeners": "http://127.0.0.1:0",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": provider.url,
        "sasl.oauthbearer.expected.issuer": "provider",
        "sasl.oauthbearer.expected.audience": "klamm",
        "sasl.oauthbearer.sub.claim.name": "email",
        "klamm.oauthbearer.claim.check": "@.hd == 'shop'",
        "listener.name.lenient.klamm.oauthbearer.groups.optional": "true",
        "klamm.metrics.users": "eye:pw",
        "connection.failed.authentication.delay.ms": 0,
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
    }
    with brokers.with_listeners(brokers.Klamm, {"LOGIN": "SASL_PLAINTEXT", "LENIENT": "SASL_PLAINTEXT"}, **settings) as broker:
        for words in ("topic create pay", "acl allow alice@shop describe --topic pay", "acl deny Group:guests describe --topic pay"):
            subprocess.run([broker.binary, *words.split(), "--bootstrap", broker.bootstrap], check=True, capture_output=True)
        yield broker


def at_listener(broker, listener, token):
    (broker.dir / "token").write_text(token)
    options = f'sasl.jaas.config={OAUTH_MODULE} oauth.access.token.location="{broker.dir}/token";'
    (broker.dir / "client").write_text(f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n{options}")
    command = [broker.binary, "topic", "list", "--bootstrap", broker.addresses[listener], "--command-config", broker.dir / "client"]
    done = subprocess.run(command, text=True, capture_output=True, timeout=60, check=False)
    return "refused" if "refuses the login" in done.stderr else "allowed" if "pay" in done.stdout else "denied"


@pytest.mark.parametrize(
    ("change", "outcome"),
    [
        ({}, "allowed"),
        ({"groups": []}, "allowed"),
        ({"groups": ["guests"]}, "denied"),
        ({"groups": None}, "denied"),
        ({"groups": "staff,guests"}, "denied"),
        ({"groups": None, "_claim_names": {"groups": "src1"}}, "refused"),
        ({"email_verified": False}, "refused"),
        ({"email_verified": None}, "refused"),
        ({"email_verified": None, "xms_edov": True}, "allowed"),
        ({"xms_edov": False}, "refused"),
        ({"hd": "other"}, "refused"),
    ],
)
def test_a_listener_and_an_http_port_agree_about_a_token(broker, provider, change, outcome):
    token = provider.token(**{name: value for name, value in {**ALICE, **change}.items() if value is not None})
    status = User(broker, token=token).ask("admin", "GET", "/api/v1/topics/pay")[0]
    assert [at_listener(broker, "LOGIN", token), {200: "allowed", 403: "denied", 401: "refused"}[status]] == [outcome] * 2


def test_a_listener_can_take_missing_groups_for_none_but_not_if_there_were_too_many(broker, provider):
    claims = {"email": "alice@shop", "email_verified": True, "hd": "shop"}
    assert at_listener(broker, "LENIENT", provider.token(**claims)) == "allowed"
    assert at_listener(broker, "LENIENT", provider.token(**claims, hasgroups=True)) == "refused"


def test_a_provider_that_verifies_all_addresses_need_not_say_so(provider):
    settings = {
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": provider.url,
        "sasl.oauthbearer.expected.issuer": "provider",
        "sasl.oauthbearer.expected.audience": "klamm",
        "sasl.oauthbearer.sub.claim.name": "email",
        "klamm.oauthbearer.addresses.verified": "true",
    }
    with brokers.with_listeners(brokers.Klamm, {"LOGIN": "SASL_PLAINTEXT"}, **brokers.NO_PARTS, **settings) as broker:
        assert at_listener(broker, "LOGIN", provider.token(email="a@shop")) != "refused"
        assert at_listener(broker, "LOGIN", provider.token(email="a@shop", email_verified=False)) == "refused"


def test_no_check_is_dropped_where_kafkas_settings_and_strimzis_options_meet(provider):
    options = (
        f'oauth.jwks.endpoint.uri="{provider.url}" oauth.valid.issuer.uri="provider" oauth.check.access.token.type="false" '
        "oauth.custom.claim.check=\"@.role != 'guest'\""
    )
    handler = "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler"
    listeners = {"KAFKA": "SASL_PLAINTEXT", "STRIMZI": "SASL_PLAINTEXT"}
    settings = {
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": provider.url,
        "sasl.oauthbearer.expected.issuer": "provider",
        "sasl.oauthbearer.expected.audience": "klamm",
        "listener.name.strimzi.oauthbearer.sasl.server.callback.handler.class": handler,
        **{f"listener.name.{name.lower()}.oauthbearer.sasl.jaas.config": f"{OAUTH_MODULE} {options};" for name in listeners},
    }
    with brokers.with_listeners(brokers.Klamm, listeners, **brokers.NO_PARTS, **settings) as broker:
        for listener in listeners:
            assert at_listener(broker, listener, provider.token(role="staff")) != "refused"
            for claims in ({"role": "staff", "aud": "other"}, {"role": "guest"}, {}):
                assert at_listener(broker, listener, provider.token(**claims)) == "refused", (listener, claims)


def test_a_misspelt_check_among_strimzis_options_stops_the_start(provider):
    options = f'oauth.jwks.endpoint.uri="{provider.url}" oauth.valid.issuer.uri="provider" oauth.check.audiance="true"'
    settings = {"sasl.enabled.mechanisms": "OAUTHBEARER", "listener.name.login.oauthbearer.sasl.jaas.config": f"{OAUTH_MODULE} {options};"}
    with pytest.raises(RuntimeError, match=r"did you mean oauth\.check\.audience"):
        brokers.with_listeners(brokers.Klamm, {"LOGIN": "SASL_PLAINTEXT"}, **brokers.NO_PARTS, **settings).remove()
