"""The steps of `compare --secured`: access rules, users and delegation tokens. alice is a super user, bob is not."""

import broker as brokers
from credentials import SECURITY, sasl_settings
from steps import tool


def start(kind, **settings):
    """A broker whose tools have to log in."""
    settings |= sasl_settings("LOGIN", "secret") | {
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS;User:alice",
        "delegation.token.secret.key": "for-this-test-alone",
    }
    broker = brokers.with_listeners(kind, {"LOGIN": "SASL_PLAINTEXT"}, **settings)
    broker.bootstrap = broker.addresses["LOGIN"]
    return broker


LOGINS = {"alice": ("PLAIN", "plain.PlainLoginModule"), "bob": ("SCRAM-SHA-512", "scram.ScramLoginModule")}


def step(program, name, line, user="alice", **more):
    mechanism, module = LOGINS[user]
    login = (
        f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism={mechanism}\n"
        f"sasl.jaas.config={SECURITY}.{module} required username={user} password=secret;\n"
    )
    line = "--command-config {folder}/login " + line
    return tool(f"secured {program} {name}", line, program, files={"login": login}, unordered=True, **more)


def users(name, line, **more):
    return step("configs", name, f"--entity-type users {line}", **more)


def tokens(name, line, **more):
    normal = [(r"(?m)^\S+ +\S{88}", "ID HMAC"), (r"\S{86}==", "HMAC"), (r"(tokenId : )\S+", r"\1ID"), (r"T\d\d:\d\d", "")]
    return step("delegation-tokens", name, line, normal=normal, **more)


STEPS = [
    users("add", "--alter --entity-name bob --add-config SCRAM-SHA-512=[iterations=8192,password=secret]", needed=True),
    users("too weak", "--alter --entity-name eve --add-config SCRAM-SHA-256=[iterations=100,password=secret]"),
    users("describe", "--describe"),
    users("delete what is not there", "--alter --entity-name bob --delete-config SCRAM-SHA-256"),
    step("acls", "producer", "--add --allow-principal User:bob --producer --topic pay --resource-pattern-type prefixed"),
    step("acls", "consumer", "--add --allow-principal User:bob --consumer --topic * --group readers"),
    step("acls", "deny", "--add --deny-principal User:* --deny-host 10.0.0.0/8 --operation All --topic payroll"),
    step("acls", "list what covers a topic", "--list --topic payroll --resource-pattern-type match"),
    step("acls", "remove", "--remove --force --topic *"),
    step("acls", "list", "--list"),
    # Kafka's message is a dump of its request object.
    step("acls", "list without the right", "--list", user="bob", normal=[(r"(ClusterAuthorizationException): .*", r"\1")]),
    step("topics", "create", "--create --topic payments", user="bob"),
    step("topics", "create without the right", "--create --topic other", user="bob"),
    tokens("create", "--create --max-life-time-period -1 --renewer-principal User:carol",
           learns=r"(?P<hmac>\S{86}==)", needed=True),
    tokens("describe", "--describe --owner-principal User:alice"),
    tokens("describe as a stranger", "--describe --owner-principal User:alice", user="bob"),
    tokens("renew as a stranger", "--renew --renew-time-period -1 --hmac {hmac}", user="bob"),
    tokens("renew", "--renew --renew-time-period -1 --hmac {hmac}"),
    tokens("expire", "--expire --expiry-time-period -1 --hmac {hmac}"),
    tokens("renew what is gone", "--renew --renew-time-period -1 --hmac {hmac}"),
    users("delete", "--alter --entity-name bob --delete-config SCRAM-SHA-512"),
]
