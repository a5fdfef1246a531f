"""A change of a user or an ACL is whole, and counts on both brokers."""

import base64
import hashlib
import hmac
import os
import socket
import struct
import subprocess
from contextlib import ExitStack

import pytest
from credentials import SCRAM
from garbage.frames import request
from https import User

import broker as brokers
from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs a Klamm of its own"
)

LIST_GROUPS, SASL_HANDSHAKE, SASL_AUTHENTICATE, CREATE_DELEGATION_TOKEN = 16, 17, 36, 38


@pytest.fixture(scope="module")
def nodes(provider):
    settings = {
        "controller.listener.names": "CONTROLLER",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": ",".join([*SCRAM, "OAUTHBEARER"]),
        "sasl.oauthbearer.jwks.endpoint.url": provider.url,
        "sasl.oauthbearer.expected.issuer": "provider",
        "sasl.oauthbearer.expected.audience": "klamm",
        "delegation.token.secret.key": "for-this-test-alone",
        "connection.failed.authentication.delay.ms": 0,
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS;User:root;User:ops;User:chief",
        "klamm.users": "SCRAM-SHA-256=[name=root,password=pw]",
        "klamm.admin.users": "ops:pw",
    }
    with brokers.Cluster(2, None, ["LOGIN"], **settings) as cluster:
        nodes = list(cluster.nodes.values())
        for words in ("acl allow * alter --cluster", "topic create secret.plan_b"):
            klamm(nodes[0], *words.split())
        yield nodes


def login_address(node):
    return node.settings["listeners"].rpartition("LOGIN://")[2]


def run(node, *words, given="", user=None):
    """A command of the super user, or of a user whose password is `old`."""
    options = ["--bootstrap", node.bootstrap]
    if user:
        file = node.dir / f"{user}.properties"
        file.write_text(f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-256\nsasl.username={user}\nsasl.password=old\n")
        options = ["--bootstrap", login_address(node), "--command-config", file]
    return subprocess.run([node.binary, *words, *options], input=given, text=True, capture_output=True, timeout=60, check=False)


def klamm(node, *words, **more):
    done = run(node, *words, **more)
    assert done.returncode == 0, done.stderr
    return done.stdout


class Connection(ExitStack):
    """One connection, which does not connect again as a client library would."""

    def __init__(self, node):
        super().__init__()
        host, port = login_address(node).split(":")
        self.socket = self.enter_context(socket.create_connection((host, int(port)), 60))
        self.responses = self.enter_context(self.socket.makefile("rb"))

    def call(self, key, version, body=b""):
        """The response after its error code; None if it has an error, or the connection is closed."""
        self.socket.sendall(request(key, version, body))
        response = self.responses.read(int.from_bytes(self.responses.read(4)))
        return response[6:] if response[4:6] == b"\0\0" else None

    def handshake(self, mechanism):
        assert self.call(SASL_HANDSHAKE, 1, struct.pack(">h", len(mechanism)) + mechanism.encode())

    def authenticate(self, message):
        response = self.call(SASL_AUTHENTICATE, 0, struct.pack(">i", len(message)) + message.encode())
        return response and response[6:].decode()

    def scram(self, name, password, mechanism=SCRAM[0], extension=""):
        self.handshake(mechanism)
        digest, first = f"sha{mechanism[-3:]}", f"n={name},r=nonce{extension}"
        challenge = self.authenticate(f"n,,{first}")
        fields = dict(field.split("=", 1) for field in challenge.split(","))
        salted = hashlib.pbkdf2_hmac(digest, password.encode(), base64.b64decode(fields["s"]), int(fields["i"]))
        key, last = hmac.digest(salted, b"Client Key", digest), f"c=biws,r={fields['r']}"
        signature = hmac.digest(hashlib.new(digest, key).digest(), f"{first},{challenge},{last}".encode(), digest)
        proof = base64.b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True))).decode()
        return self.authenticate(f"{last},p={proof}") is not None

    def oauth(self, token):
        self.handshake("OAUTHBEARER")
        return self.authenticate(f"n,,\1auth=Bearer {token}\1\1") == ""

    def create_token(self):
        """The id and the password of a delegation token."""
        rest = self.call(CREATE_DELEGATION_TOKEN, 1, struct.pack(">iq", 0, -1))
        for _ in ("type", "name"):
            rest = rest[2 + int.from_bytes(rest[:2]) :]
        end = 26 + int.from_bytes(rest[24:26])
        return rest[26:end].decode(), base64.b64encode(rest[end + 4 : -4]).decode()

    def is_served(self):
        return self.call(LIST_GROUPS, 0) is not None


def logs_in(node, *login, **options):
    with Connection(node) as connection:
        return connection.scram(*login, **options)


def wait_for_passwords(nodes, name, valid):
    """Until each broker accepts only the `valid` ones of the passwords `old` and `new`, by each mechanism."""

    def accepted():
        return [[word for word in ("old", "new") if logs_in(node, name, word, mechanism)] for node in nodes for mechanism in SCRAM]

    eventually(lambda: accepted() == [valid] * 4, f"the passwords {valid}")


def add_user(nodes, name):
    klamm(nodes[0], "user", "set", name, given="old\n")
    wait_for_passwords(nodes, name, ["old"])


def sign_in(node, name, password):
    with User(node, "ops:pw").open("admin", "POST", "/api/v1/session", {"user": name, "password": password}) as response:
        assert response.status == 200, response.read()
        return User(node, headers={"Cookie": response.headers["Set-Cookie"].split(";")[0]})


@pytest.mark.parametrize("node", [0, 1])
def test_a_user_replaces_its_own_password_and_deletes_itself_in_the_console(nodes, node):
    name = f"ann{node}"
    add_user(nodes, name)
    sign_in(nodes[node], name, "old").done("admin", "PUT", f"/api/v1/users/{name}", {"password": "new"})
    wait_for_passwords(nodes, name, ["new"])
    sign_in(nodes[node], name, "new").done("admin", "DELETE", f"/api/v1/users/{name}")
    wait_for_passwords(nodes, name, [])


def test_a_user_replaces_its_own_password_and_deletes_itself_by_command(nodes):
    add_user(nodes, "ben")
    assert klamm(nodes[1], "user", "set", "ben", given="new\n", user="ben").count("ben") == 2
    wait_for_passwords(nodes, "ben", ["new"])
    add_user(nodes, "ben")
    assert "ben" not in klamm(nodes[1], "user", "delete", "ben", user="ben")
    wait_for_passwords(nodes, "ben", [])


def test_a_deletion_ends_the_connections_and_tokens_of_that_user_alone(nodes, provider):
    add_user(nodes, "cat")
    add_user(nodes, "dan")
    with ExitStack() as stack:
        own, by_token, namesakes, others = ([stack.enter_context(Connection(node)) for node in nodes] for _ in range(4))
        assert all(connection.scram("cat", "old") for connection in own)
        assert all(connection.oauth(provider.token(sub="cat", groups=[])) for connection in namesakes)
        assert all(connection.scram("dan", "old") for connection in others)
        token, as_token = own[0].create_token(), {"extension": ",tokenauth=true"}
        eventually(lambda: all(logs_in(node, *token, **as_token) for node in nodes), "the token on both brokers")
        assert all(connection.scram(*token, **as_token) for connection in by_token)

        # A new password lets applications go on until they have it.
        klamm(nodes[0], "user", "set", "cat", given="new\n")
        wait_for_passwords(nodes, "cat", ["new"])
        assert all(connection.is_served() for connection in own + by_token)

        klamm(nodes[0], "user", "delete", "cat")
        assert [connection.responses.read() for connection in own + by_token] == [b""] * 4
        assert all(connection.is_served() for connection in namesakes + others)
        add_user(nodes, "cat")
        assert not any(logs_in(node, *token, **as_token) for node in nodes)


def test_adding_a_user_keeps_the_password_of_an_existing_one(nodes):
    add_user(nodes, "eva")
    root, body = User(nodes[0], "root:pw"), {"password": "new", "only_new": True}
    assert root.ask("admin", "PUT", "/api/v1/users/eva", body)[0] == 409
    root.done("admin", "PUT", "/api/v1/users/fay", body)
    wait_for_passwords(nodes, "fay", ["new"])
    wait_for_passwords(nodes, "eva", ["old"])


def test_a_blank_at_the_edge_is_refused_in_a_name_and_counts_in_a_password(nodes):
    root = User(nodes[0], "root:pw")
    assert root.ask("admin", "PUT", "/api/v1/users/gus%20", {"password": "pw"})[0] == 400
    assert "blank" in run(nodes[0], "user", "set", " gus", given="pw\n").stderr
    root.done("admin", "PUT", "/api/v1/users/gus", {"password": " pw "})
    eventually(lambda: logs_in(nodes[0], "gus", " pw "), "the password")
    assert sign_in(nodes[0], "gus", " pw ").done("admin", "GET", "/api/v1/session")["user"] == "gus"


@pytest.mark.parametrize(("resource", "name", "pattern"), [("topic", "*", "prefixed"), ("group", "*", "prefixed"), ("topic", "shop.*", "literal")])
def test_a_star_that_is_no_wildcard_is_refused(nodes, resource, name, pattern):
    rule = {"permission": "deny", "principal": "hal", "operation": "read", "resource": resource, "name": name, "pattern": pattern}
    status, text = User(nodes[0], "root:pw").ask("admin", "POST", "/api/v1/rules", rule)
    assert status == 400 and "wildcard" in text
    prefix = ["--prefix"] if pattern == "prefixed" else []
    assert "wildcard" in run(nodes[0], "acl", "deny", "hal", "read", f"--{resource}", name, *prefix).stderr
    assert "hal" not in klamm(nodes[0], "acl", "list")


def test_a_collision_names_only_a_topic_that_the_user_may_describe(nodes):
    add_user(nodes, "ida")
    klamm(nodes[0], "acl", "allow", "ida", "create", "--topic", "secret_", "--prefix")

    def refusal():
        return run(nodes[1], "topic", "create", "secret_plan_b", user="ida").stderr

    assert "secret.plan_b" not in eventually(lambda: "collides" in (text := refusal()) and text, "the collision")
    klamm(nodes[0], "acl", "allow", "ida", "describe", "--topic", "secret.plan_b")
    eventually(lambda: "collides with existing topic: secret.plan_b" in refusal(), "Kafka's message")


@pytest.mark.parametrize(("name", "is_admitted"), [("root", False), ("ops", False), ("ANONYMOUS", False), ("chief", True)])
def test_a_token_does_not_name_a_super_user_who_logs_in_without_the_provider(nodes, provider, name, is_admitted):
    eventually(lambda: logs_in(nodes[0], "root", "pw"), "the first user")
    token = provider.token(sub=name, groups=[])
    with Connection(nodes[0]) as connection:
        assert connection.oauth(token) == is_admitted
    assert User(nodes[0], token=token).ask("admin", "GET", "/api/v1/topics")[0] == (200 if is_admitted else 401)
