"""A broker with tables, as a user reaches it: a producer, the command line, and pyiceberg."""

import importlib
import json
import subprocess
import urllib.request
from pathlib import Path

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from pyiceberg.catalog.rest import RestCatalog

import broker as brokers

ANYWHERE = "http://127.0.0.1:0"
SETTINGS = {
    "klamm.table.listeners": ANYWHERE,
    "klamm.registry.listeners": ANYWHERE,
    "klamm.admin.listeners": ANYWHERE,
    "klamm.connect.listeners": ANYWHERE,
    "klamm.sql.listeners": "",
    "klamm.proxy.listeners": "",
    "klamm.table.commit.interval.ms": 200,
}


def plain(value):
    """A value without the fields that are null, so that rows of different schemas can be compared. Empty lists go too, as
    pyiceberg shows a null list of structs as an empty one."""
    if isinstance(value, dict):
        return {name: plain(part) for name, part in value.items() if part not in (None, [])}
    return [plain(part) for part in value] if isinstance(value, list) else value


def in_order(arrow):
    """The rows of an Arrow table, by partition and offset."""
    rows = plain(arrow.to_pylist(maps_as_pydicts="strict"))
    return sorted(rows, key=lambda row: (row["_kafka"]["partition"], row["_kafka"]["offset"]))


class Lake:
    def __init__(self, broker, **reader):
        """`reader` has pyiceberg's settings."""
        self.broker, self.reader = broker, reader

    def url(self, part):
        return self.broker.url(part)

    def ask(self, part, path, body=None):
        request = urllib.request.Request(self.url(part) + path, body and json.dumps(body).encode(), {"Content-Type": "application/json"})
        with urllib.request.urlopen(request, timeout=60) as answer:
            return answer.read().decode()

    def problems(self):
        return {one["name"]: one["problem"] for one in json.loads(self.ask("admin", "/health/ready"))["problems"]}

    def command(self, *words, check=True):
        command = [brokers.klamm_binary(), *words, "--bootstrap", self.broker.bootstrap, "--format", "json"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        assert done.returncode == 0 or not check, done.stderr
        return done

    def admin(self):
        return AdminClient({"bootstrap.servers": self.broker.bootstrap})

    def create(self, topic, mode="append", partitions=1, replicas=1):
        admin = self.admin()
        admin.create_topics([NewTopic(topic, partitions, replicas, config={"klamm.table": mode})])[topic].result()

    def set(self, topic, setting):
        self.command("config", "set", "--topic", topic, setting)

    def delete(self, topic):
        admin = self.admin()
        admin.delete_topics([topic])[topic].result()

    def register(self, subject, schema, language="AVRO"):
        """Returns the beginning of keys or values with that schema."""
        answer = self.ask("registry", f"/subjects/{subject}/versions", {"schema": schema, "schemaType": language})
        return b"\0" + json.loads(answer)["id"].to_bytes(4, "big")

    def producer(self, **settings):
        return Producer({"bootstrap.servers": self.broker.bootstrap, "enable.idempotence": True, **settings})

    def produce(self, topic, records, **more):
        """`records` has pairs of key and value."""
        producer = self.producer()
        producer.list_topics(topic, timeout=60)
        for key, value in records:
            producer.produce(topic, value, key, **more)
        assert producer.flush(120) == 0

    def sync(self, topic):
        return json.loads(self.command("table", "sync", topic, "--timeout", "120").stdout)[0]

    def list(self, check=True):
        return {one["topic"]: one for one in json.loads(self.command("table", "list", check=check).stdout)}

    def catalog(self, **more):
        return RestCatalog("klamm", uri=self.url("catalog"), **self.reader, **more)

    def duckdb(self, login="AUTHORIZATION_TYPE 'none'"):
        """A connection that has the catalog as `lake`. Only the long suite has DuckDB."""
        db = importlib.import_module("duckdb").connect(config={"autoinstall_known_extensions": False, "autoload_known_extensions": False})
        for name in ("avro", "httpfs", "iceberg"):
            folder = Path(importlib.import_module(f"duckdb_extension_{name}").__file__).parent
            db.load_extension(str(next(folder.rglob(f"{name}.duckdb_extension"))))
        db.execute(f"ATTACH '' AS lake (TYPE iceberg, ENDPOINT '{self.url('catalog')}', {login})")
        return db

    def rows(self, table, namespace="klamm"):
        return in_order(self.catalog().load_table((namespace, table)).scan().to_arrow())

    def values(self, topic):
        """The values of a table without a schema, once it is up to date."""
        self.sync(topic)
        return [row.get("value") for row in self.rows(topic)]
