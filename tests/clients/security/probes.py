"""Tries every port that listens in the network of the calling thread. A raw Fetch is the oracle for what the Kafka listeners give."""

import base64
import functools
import http.client
import json
import socket
import struct
from contextlib import closing, suppress
from pathlib import Path

from https import statement

from client import eventually

HERE = "127.0.0.1"
SECRET = "pay-of-4711"
PORTS = {"bridge": 8080, "registry": 8081, "proxy": 8082, "connect": 8083, "sql": 8088, "table": 8181, "admin": 9644}
# All that a caller can gain from a broker without a table.
EVERYTHING = frozenset({"Kafka", "SQL", "console", "registry", "proxy", "Connect"})


def basic(login):
    return {"Authorization": "Basic " + base64.b64encode(login.encode()).decode()}


ADMIN = basic("admin:pw")


def listening_ports():
    rows = (line.split() for name in ("tcp", "tcp6") if (file := Path("/proc/thread-self/net", name)).exists() for line in file.read_text().splitlines()[1:])
    return sorted({int(row[1].rpartition(":")[2], 16) for row in rows if row[3] == "0A"})


def ask(address, port, method, path, body=None, headers=(), tls=None):
    """The status and the body; 0 if the port is closed, or speaks another protocol."""
    kind = functools.partial(http.client.HTTPSConnection, context=tls) if tls else http.client.HTTPConnection
    with suppress(OSError, http.client.HTTPException), closing(kind(address, port, timeout=60, source_address=(address, 0))) as connection:
        connection.request(method, path, None if body is None else json.dumps(body), {"Content-Type": "application/json", **dict(headers)})
        response = connection.getresponse()
        return response.status, response.read().decode()
    return 0, ""


def is_fetched(address, port):
    """Whether Fetch 4 for the topic `pay` returns the record."""
    request = struct.pack(">hhih iiiib ih3s iiqi", 1, 4, 0, -1, -1, 0, 0, 1 << 20, 0, 1, 3, b"pay", 1, 0, 0, 1 << 20)
    with suppress(OSError), socket.create_connection((address, port), 60, (address, 0)) as stream, stream.makefile("rb") as responses:
        stream.sendall(struct.pack(">i", len(request)) + request)
        return SECRET.encode() in responses.read(min(int.from_bytes(responses.read(4)), 1 << 20))
    return False


def read_through_proxy(send):
    v2 = {"Content-Type": "application/vnd.kafka.v2+json", "Accept": "*/*"}
    instance = "/consumers/readers/instances/one"
    send("POST", "/consumers/readers", {"name": "one", "format": "json", "auto.offset.reset": "earliest", "auto.commit.enable": "false"}, v2)
    if send("POST", f"{instance}/assignments", {"partitions": [{"topic": "pay", "partition": 0}]}, v2)[0] != 204:
        return ""
    response = eventually(lambda: (got := send("GET", f"{instance}/records", None, v2))[1] != "[]" and got, "the proxy has records or a refusal")
    send("DELETE", instance, None, v2)
    return response[1]


def gains(address, login=(), tls=None, ports=PORTS):
    """What a caller at this address gets, through any port. `ports` has the HTTP ports by their parts."""
    found = set()
    for port in listening_ports():

        def send(method, path, body=None, headers=(), port=port):
            return ask(address, port, method, path, body, {**dict(headers), **dict(login)}, tls)

        if port not in ports.values():
            assert not send("GET", "/")[0], f"{port} is an unknown HTTP port"
            found |= {"Kafka"} if is_fetched(address, port) else set()
            continue
        reads = {
            "SQL": send("POST", "/query", statement("PRINT pay FROM BEGINNING LIMIT 1;"))[1],
            "console": send("GET", "/api/v1/topics/pay/records?from=start")[1],
            "registry": send("GET", "/subjects/pay-value/versions/1")[1] + send("GET", "/api/v1/schemas/pay-value")[1],
            "proxy": read_through_proxy(send),
        }
        found |= {name for name, text in reads.items() if SECRET in text}
        # A connector can copy any topic. Connect looks at the settings only after it has checked the caller.
        found |= {"Connect"} if port == ports["connect"] and send("POST", "/connectors", {})[0] == 400 else set()
        found |= {"catalog"} if '"pay"' in send("GET", "/v1/namespaces/klamm/tables")[1] else set()
    return found


def furnish(klamm, send, has_table):
    """Creates a record and a schema that hold the secret. `klamm` runs a command, and `send` sends a request to a part."""
    table = "--config klamm.table=append" * has_table
    eventually(lambda: klamm(f"topic create pay --if-not-exists --partitions 1 {table}").returncode == 0, "the topic is created")
    assert klamm("produce pay", json.dumps({"pay": SECRET}) + "\n").returncode == 0
    schema = {"schema": json.dumps({"type": "record", "name": "Pay", "doc": SECRET, "fields": []})}
    eventually(lambda: send("registry", "POST", "/subjects/pay-value/versions", schema)[0] == 200, "the schema is registered")
    if has_table:
        eventually(lambda: '"pay"' in send("table", "GET", "/v1/namespaces/klamm/tables")[1], "the catalog has the table")
