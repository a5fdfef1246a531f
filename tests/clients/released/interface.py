"""What a binary offers to people and programs, an item a line: commands, flags, settings, APIs, metrics, routes."""

import re
import socket
import struct

from deployment import PATIENCE, klamm

# Only the console's API lists its own routes. These others are tried with each method.
PATHS = {
    "admin": """
        / /history /health /health/live /health/ready /health/in-sync /metrics /metrics/kafka /replicas /disks
        /quorum /topics /groups /brokers /schemas /connectors /sql /access /sign-in
    """,
    "registry": """
        / /schemas /schemas/types /schemas/ids/{id} /schemas/ids/{id}/schema /schemas/ids/{id}/subjects
        /schemas/ids/{id}/versions /schemas/guids/{guid} /schemas/guids/{guid}/ids /subjects /subjects/{subject}
        /subjects/{subject}/metadata /subjects/{subject}/versions /subjects/{subject}/versions/{version}
        /subjects/{subject}/versions/{version}/schema /subjects/{subject}/versions/{version}/referencedby
        /compatibility/subjects/{subject}/versions /compatibility/subjects/{subject}/versions/{version} /config
        /config/{subject} /mode /mode/{subject} /contexts /contexts/{context} /v1/metadata/id /v1/metadata/version
    """,
    "sql": """
        / /info /healthcheck /ksql /query /query-stream /close-query /inserts-stream /ws/query /status
        /status/{command}
    """,
    "connect": """
        / /health /connectors /connectors/{name} /connectors/{name}/config /connectors/{name}/status
        /connectors/{name}/tasks /connectors/{name}/tasks/{task}/status /connectors/{name}/tasks/{task}/restart
        /connectors/{name}/topics /connectors/{name}/topics/reset /connectors/{name}/pause /connectors/{name}/resume
        /connectors/{name}/stop /connectors/{name}/restart /connectors/{name}/signal /connectors/{name}/mend
        /connectors/{name}/offsets /connector-plugins /connector-plugins/{class}/config
        /connector-plugins/{class}/config/validate
    """,
}


def offered(nodes):
    """`nodes` is one new node. Trying its routes changes its data."""
    # Some metrics appear with their first use, and telemetry with its first subscription.
    nodes.klamm("config", "set", "--client-metrics", "all", "metrics=*")
    nodes.klamm("produce", "seen", given="1\n")
    return {*commands(), *settings(), *apis(nodes), *metrics(nodes), *connectors(nodes), *routes(nodes)}


def commands(*words):
    text = klamm(*words, "--help")
    for short, long in re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+)", text, re.MULTILINE):
        yield from (" ".join(("flag", *words, flag)) for flag in (short, long) if flag)
    listed = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
    for word in re.findall(r"^  (?!help )([a-z][\w-]*)", listed, re.MULTILINE):
        yield " ".join(("command", *words, word))
        yield from commands(*words, word)


def settings():
    for kind, flags in (("setting", ()), ("topic-setting", ("--topic",))):
        yield from (f"{kind} {name}" for name in re.findall(r"^  ([a-z][\w.-]+)$", klamm("settings", *flags), re.MULTILINE))


def apis(nodes):
    with socket.create_connection(("127.0.0.1", nodes.ports[0]["PLAINTEXT"]), PATIENCE) as connection:
        # ApiVersions 0, with correlation id 1 and an empty client id.
        connection.sendall(struct.pack(">ihhih", 10, 18, 0, 1, 0))
        with connection.makefile("rb") as answer:
            *_, count = struct.unpack(">iihi", answer.read(14))
            for key, lowest, highest in struct.iter_unpack(">hhh", answer.read(6 * count)):
                yield from (f"api {key} version {version}" for version in range(lowest, highest + 1))


def metrics(nodes):
    for path in ("/metrics", "/metrics/kafka"):
        yield from (f"metric {path} {name}" for name in re.findall(r"^# TYPE (\S+)", nodes.get("admin", path), re.MULTILINE))


def connectors(nodes):
    yield from (f"connector {plugin['class']}" for plugin in nodes.get("connect", "/connector-plugins"))


def routes(nodes):
    for path, methods in nodes.get("admin", "/api/v1/openapi.json")["paths"].items():
        yield from (f"route console {method.upper()} {path}" for method in methods if method != "parameters")
    for part, paths in PATHS.items():
        for method in ("GET", "POST", "PUT", "PATCH", "DELETE"):
            yield from (f"route {part} {method} {path}" for path in paths.split() if is_routed(nodes, part, method, path))


def is_routed(nodes, part, method, path):
    """A route may say 404 of a thing that is not there, but in other words than the part has for an unknown path."""

    def answer(path):
        status, body = nodes.ask(part, method, path)
        return status, str(body).replace(path, "")

    status, body = answer(re.sub(r"\{\w+\}", "1", path))
    return status not in (None, 405) and (status, body) != answer("/no/such/route")
