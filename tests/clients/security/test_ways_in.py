"""Seven client libraries over every way in, and the errors that their users see. `--against kafka` shows the same.

Each library has a program beside this file. It takes lines of these words, with `-` for none:

    ADDRESS AUTHORITY CERTIFICATE MECHANISM SECRET TOPIC VALUE

For each line it connects as alice, writes the value to partition 0, and prints what it reads at that offset and `ok`;
or it prints `error TEXT`.
"""

import re
import sys
import time
import uuid
from pathlib import Path
from types import SimpleNamespace

import pytest

import broker as brokers
from peers import peers
from repeats import with_repeats

HERE = Path(__file__).parent


def python():
    return [sys.executable, "-B", HERE / "visitor.py"]


PROGRAMS = {
    "aiokafka": python,
    "kafka-python": python,
    "confluent-kafka": python,
    "kafkajs": peers.node(HERE / "visitor.js"),
    "franz-go": peers.go(HERE / "go"),
    "sarama": peers.go(HERE / "go"),
    "java": peers.java(peers.JAVA_VERSIONS[-1], HERE / "Visitor.java"),
}
WITH_PASSWORD = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]


@pytest.fixture(scope="module", params=with_repeats(PROGRAMS, "kafkajs", "franz-go", "sarama"))
def visit(request, locked):
    """Has one library write and read a record; raises Refused with the library's error."""
    try:
        command = [*PROGRAMS[request.param](), request.param]
    except peers.Missing as missing:
        pytest.skip(str(missing))
    with peers.Running(SimpleNamespace(name=request.param), command) as program:

        def visit(listener, mechanism="-", secret="-", certificate=None, topic="open"):
            value, files = uuid.uuid4().hex, (locked.authority.certificate, locked.certificates.get(certificate, "-"))
            assert program.command(locked.addresses[listener], *files, mechanism, secret, topic, value) == [value]

        visit.library = request.param
        yield visit


def refused(pattern):
    return pytest.raises(peers.Refused, match=re.compile(pattern, re.IGNORECASE))


def test_tls(visit):
    visit("TLS")


def test_a_certificate_is_a_login_with_the_rights_of_its_name(visit):
    visit("MUTUAL", certificate="alice")
    with refused("topic.?authorization|not authorized to access"):
        visit("MUTUAL", certificate="alice", topic="closed")


@pytest.mark.parametrize("mechanism", WITH_PASSWORD)
def test_a_password_is_a_login(visit, locked, mechanism):
    visit("LOGIN", mechanism, locked.password)


def test_a_token_is_a_login(visit, provider):
    visit("LOGIN", "OAUTHBEARER", provider.token())


@pytest.mark.skipif(brokers.under_test() is brokers.Kafka, reason="Kafka has no groups")
def test_a_scope_has_the_rights_of_its_group(visit, provider):
    visit("LOGIN", "OAUTHBEARER", provider.token(sub="bob", scope="email ops"))


@pytest.mark.parametrize("mechanism", WITH_PASSWORD)
def test_a_wrong_password_gets_kafkas_error(visit, mechanism):
    told = "Invalid username or password" if mechanism == "PLAIN" else f"invalid credentials with SASL mechanism {mechanism}"
    # Over TLS, kafka-python loses an answer that arrives together with the end of its connection.
    with refused(told + ("|socket disconnected" if visit.library == "kafka-python" else "")):
        visit("LOGIN", mechanism, "guessed")


def test_an_expired_token_is_refused(visit, provider):
    # The reason comes in a successful answer (RFC 7628). These two take that for a login, and fail at their next request.
    told = {"aiokafka": "closed|UnknownTopic", "kafkajs": "Closed connection|SASL state"}
    told |= {"kafka-python": "invalid_token|socket disconnected", "sarama": "SASL Authentication failed"}
    with refused(told.get(visit.library, "invalid_token")):
        visit("LOGIN", "OAUTHBEARER", provider.token(exp=int(time.time()) - 3600))


@pytest.mark.parametrize("certificate", ["expired", None])
def test_a_client_without_a_valid_certificate_is_refused(visit, certificate):
    # In TLS 1.3 the client is done first, so it may see the end of the connection before the alert with the reason.
    with refused("certificate|closed|reset|broken pipe|disconnect"):
        visit("MUTUAL", certificate=certificate)


def test_a_broker_with_an_expired_certificate_is_refused(visit):
    with refused("expired|certificate verify failed"):
        visit("OUTDATED")
