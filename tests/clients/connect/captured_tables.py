"""Captures tables of PostgreSQL or MariaDB through one interface, so that a test holds for both."""

import itertools
import json
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from binlog import settings_for
from databases import Postgres
from mysql_server import MySql
from test_connect import change_capture
from worker import Connect, read

from broker import Klamm
from client import eventually

NUMBERS = itertools.count()
WITHOUT_SCHEMAS = {
    "key.converter": "org.apache.kafka.connect.json.JsonConverter",
    "key.converter.schemas.enable": False,
    "value.converter": "org.apache.kafka.connect.json.JsonConverter",
    "value.converter.schemas.enable": False,
}

type Json = dict[str, Any]


class Source:
    """A schema or database with a connector of the same name. In settings, `@` stands for that name."""

    def __init__(self, pair: tuple[Klamm, Connect], server: Postgres | MySql) -> None:
        self.klamm, self.connect = pair
        self.server = server
        self.name = f"s{next(NUMBERS)}"
        self.is_postgres = isinstance(server, Postgres)
        server.sql(f"CREATE SCHEMA {self.name}")

    def sql(self, sql: str) -> list[list[str]]:
        sql = sql.replace("@", self.name)
        if self.is_postgres:
            return self.server.sql(f"SET search_path = {self.name}; {sql}")
        return self.server.sql(sql, self.name)

    def ask(self, method: str, path: str, body: Json | None = None) -> Json:
        return self.connect.ask(method, f"/connectors/{self.name}{path}", body)

    def start(self, more: Json | None = None) -> None:
        if self.is_postgres:
            own = {"schema.include.list": "@", "status.update.interval.ms": 200}
            settings = change_capture(self.server, self.name, **own)
        else:
            settings = settings_for(self.server, self.name, **WITHOUT_SCHEMAS)
        text = json.dumps(settings | {"tombstones.on.delete": False} | (more or {}))
        self.ask("PUT", "/config", json.loads(text.replace("@", self.name)))

    def stop(self) -> None:
        self.ask("PUT", "/stop")
        eventually(lambda: not self.ask("GET", "/status")["tasks"], "it has stopped")

    def resume(self) -> None:
        self.ask("PUT", "/resume")

    def remove(self) -> None:
        self.ask("DELETE", "")
        if self.is_postgres:
            slot = "FROM pg_replication_slots WHERE slot_name = '@'"
            eventually(
                lambda: not self.sql(f"SELECT 1 {slot} AND active"), "the slot is free"
            )
            self.sql(
                f"SELECT pg_drop_replication_slot(slot_name) {slot}; DROP SCHEMA @ CASCADE"
            )

    def signal(self, *tables: str) -> None:
        names = [f"{self.name}.{table}" for table in tables]
        body = {"type": "execute-snapshot", "data": {"data-collections": names}}
        self.ask("POST", "/signal", body)

    def offsets(self) -> list[Json]:
        return self.ask("GET", "/offsets")["offsets"]

    def fails(self, words: str) -> None:
        self.connect.wait_for(self.name, "FAILED", trace=words.replace("@", self.name))

    def warns(self, words: str) -> None:
        self.connect.wait_for(self.name, trace=words.replace("@", self.name))

    def topic(self, table: str) -> str:
        return f"{self.name}.{self.name}.{table}"

    def events(self, count: int, table: str = "t") -> list[tuple[str, Json]]:
        """The operation and the new row of the first records."""
        messages = read(self.klamm.bootstrap, self.topic(table), count, more=0)
        values = [json.loads(message.value()) for message in messages]
        return [(value["op"], value["after"]) for value in values]

    def await_row(
        self, is_meant: Callable[[str, Json], bool], table: str = "t"
    ) -> Json:
        """The first row for whose operation and values the condition holds."""
        for count in itertools.count(1):
            operation, row = self.events(count, table)[-1]
            if row and is_meant(operation, row):
                break
        return row

    def published(self) -> str:
        """All that the connector has written: its topics, offsets and status, and the worker's log."""
        texts = [
            json.dumps([self.offsets(), self.ask("GET", "/status")]),
            self.klamm.log.read_text(),
        ]
        for topic in self.ask("GET", "/topics")[self.name]["topics"]:
            for message in read(self.klamm.bootstrap, topic, 1, more=0.2):
                texts.append(repr((message.key(), message.value(), message.headers())))
        return "".join(texts)


@pytest.fixture(scope="module")
def mariadb() -> Iterator[MySql]:
    server = MySql()
    yield server
    server.remove()


@pytest.fixture(params=["postgres", "mariadb"])
def source(
    request: pytest.FixtureRequest, pair: tuple[Klamm, Connect]
) -> Iterator[Source]:
    made = Source(pair, request.getfixturevalue(request.param))
    yield made
    made.remove()


only_postgres = pytest.mark.parametrize("source", ["postgres"], indirect=True)
only_mariadb = pytest.mark.parametrize("source", ["mariadb"], indirect=True)
