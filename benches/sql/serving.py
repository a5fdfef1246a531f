"""The parts of `run` that measure a broker with SQL in its process: look-ups by key, and idle queries."""

import contextlib
import json
import os
import random
import re
import selectors
import socket
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

PATIENCE = 300
CLIENTS = 32
SOURCES = 10
# A query writes its first checkpoint 30 s after a change.
SETTLING_SECONDS = 40


@dataclass
class Server:
    binary: str
    pid: int
    kafka: str
    http: str

    def sql(self, text: str) -> Any:
        body = json.dumps({"ksql": text, "streamsProperties": {"auto.offset.reset": "earliest"}})
        with urllib.request.urlopen(f"{self.http}/ksql", body.encode(), PATIENCE) as answer:
            return json.load(answer)

    def connect(self) -> socket.socket:
        host, port = self.http.removeprefix("http://").rsplit(":", 1)
        return socket.create_connection((host, int(port)), PATIENCE)

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().split()
        return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")

    def status(self, name: str) -> int:
        return int(re.findall(rf"{name}:\s+(\d+)", Path(f"/proc/{self.pid}/status").read_text())[0])


class Client:
    """Asks for random keys, one at a time. It speaks HTTP itself, as a library would take longer than the server."""

    def __init__(self, connection: socket.socket, keys: int) -> None:
        self.connection, self.keys = connection, keys
        self.key, self.answer = 0, b""

    def ask(self) -> None:
        self.key, self.answer = random.randrange(self.keys), b""
        body = b'{"sql":"SELECT n, name FROM t%d WHERE id = \'user%d\';"}' % (self.keys, self.key)
        head = b"POST /query-stream HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n\r\n" % len(body)
        self.connection.sendall(head + body)

    def has_answer(self) -> bool:
        more = self.connection.recv(4096)
        self.answer += more
        assert more and b"error" not in self.answer, self.answer
        is_whole = self.answer.endswith(b"\r\n0\r\n\r\n")
        assert not is_whole or b"[%d," % self.key in self.answer, self.answer
        return is_whole

    def seconds_for_one(self) -> float:
        began = time.perf_counter()
        self.ask()
        while not self.has_answer():
            pass
        return time.perf_counter() - began


def answers_within(server: Server, keys: int, seconds: float) -> int:
    with contextlib.ExitStack() as stack, selectors.DefaultSelector() as selector:
        for _ in range(CLIENTS):
            client = Client(stack.enter_context(server.connect()), keys)
            selector.register(client.connection, selectors.EVENT_READ, client)
            client.ask()
        answers, end = 0, time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            for ready, _ in selector.select(left):
                if ready.data.has_answer():
                    answers += 1
                    ready.data.ask()
        return answers


def look_ups(server: Server, keys: int, seconds: float) -> dict[str, object]:
    server.sql(f"CREATE TABLE t{keys} (id VARCHAR PRIMARY KEY, n INT, name VARCHAR) "
               f"WITH (KAFKA_TOPIC='t{keys}', VALUE_FORMAT='JSON', PARTITIONS=4);")
    records = "".join(f'user{n} {{"n":{n},"name":"the user with number {n}"}}\n' for n in range(keys))
    command = [server.binary, "produce", f"t{keys}", "--key-separator", " ", "--bootstrap-server", server.kafka]
    subprocess.run(command, input=records, text=True, stdout=subprocess.DEVNULL, check=True)
    with server.connect() as connection:
        client = Client(connection, keys)
        first, times = client.seconds_for_one(), []
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            times.append(client.seconds_for_one())
    times.sort()
    before = server.cpu_seconds()
    answers = answers_within(server, keys, seconds)
    return {
        "query": "look-up", "keys": keys, "first_seconds": round(first, 2),
        "median_ms": round(times[len(times) // 2] * 1000, 3), "p99_ms": round(times[len(times) * 99 // 100] * 1000, 3),
        "per_second": round(answers / seconds), "cpu_us_each": round((server.cpu_seconds() - before) / answers * 1e6),
    }


def statements(queries: int) -> Iterator[str]:
    for n in range(SOURCES):
        yield f"CREATE STREAM s{n} (id INT KEY, n INT) WITH (KAFKA_TOPIC='s{n}', VALUE_FORMAT='JSON', PARTITIONS=1);"
    for n in range(queries):
        source = f"s{n // 2 % SOURCES}"
        if n % 2:
            # `seconds_for_records` counts the changes.
            yield f"SET 'cache.max.bytes.buffering'='0'; CREATE TABLE q{n} AS SELECT id, COUNT(*) AS n FROM {source} GROUP BY id;"
        else:
            yield f"CREATE STREAM q{n} AS SELECT * FROM {source} WHERE n > 0;"


def seconds_for_records(server: Server, number: int) -> float:
    """Gives each query this many records, and waits for their results. A query that begins again counts from 0."""
    began = time.monotonic()
    server.sql("".join(f"INSERT INTO s{n} VALUES (1, 1);" for n in range(SOURCES)) * number)
    while True:
        all_told = server.sql("SHOW QUERIES EXTENDED;")[0]["queryDescriptions"]
        if not (late := [told for told in all_told if told["records"]["written"] < number]):
            return time.monotonic() - began
        assert time.monotonic() < began + PATIENCE, late[0]
        time.sleep(0.5)


def idle(server: Server, queries: int, seconds: float) -> dict[str, object]:
    began = time.monotonic()
    for statement in statements(queries):
        server.sql(statement)
    seconds_for_records(server, 1)
    created = time.monotonic() - began
    time.sleep(SETTLING_SECONDS)
    before, threads = server.cpu_seconds(), 0
    began = time.monotonic()
    while (passed := time.monotonic() - began) < seconds:
        threads = max(threads, server.status("Threads"))
        time.sleep(0.5)
    return {
        "query": "idle", "queries": queries, "threads": threads, "descriptors": len(os.listdir(f"/proc/{server.pid}/fd")),
        "cpu_percent": round((server.cpu_seconds() - before) / passed * 100, 2), "memory_mib": server.status("RssAnon") >> 10,
        "create_seconds": round(created, 1), "wake_seconds": round(seconds_for_records(server, 2), 1),
    }
