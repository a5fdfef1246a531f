"""The places where rows end up, through other programs' clients.

`read()` gives all rows as dictionaries. `overwrite(rows)` puts others in their place, to plant a difference.
"""

import json
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal

import pyarrow
from confluent_kafka import (
    OFFSET_BEGINNING,
    OFFSET_END,
    Consumer,
    KafkaError,
    KafkaException,
    Producer,
    TopicPartition,
)
from klamm_site import get
from psycopg.rows import dict_row
from pyiceberg.catalog.memory import InMemoryCatalog
from pyiceberg.table import StaticTable


def from_json_lines(data):
    return [json.loads(line, parse_float=Decimal) for line in data.splitlines()]


def to_json_lines(rows):
    """Decimals are numbers with all their digits."""
    encode = lambda value: str(value) if isinstance(value, Decimal) else json.dumps(value)
    return "".join("{" + ", ".join(f'"{name}": {encode(value)}' for name, value in row.items()) + "}\n" for row in rows)


@dataclass
class Store:
    pipeline: object
    name: str

    def fingerprint(self):
        """A value that changes when rows arrive. Stores that are slow to read have a cheaper one."""
        return sorted(map(repr, self.read()))


class PostgresTable(Store):
    def read(self):
        with self.pipeline.postgres.connect("warehouse") as connection:
            return connection.cursor(row_factory=dict_row).execute(f"TABLE {self.name}").fetchall()

    def overwrite(self, rows):
        with self.pipeline.postgres.connect("warehouse") as connection:
            connection.execute(f"TRUNCATE {self.name}; ALTER TABLE {self.name} DROP CONSTRAINT IF EXISTS {self.name}_pkey")
            insert = f"INSERT INTO {self.name} SELECT * FROM json_populate_recordset(NULL::{self.name}, %s)"
            connection.execute(insert, [json.dumps(rows, default=str)])


class ClickHouseTable(Store):
    def read(self):
        return from_json_lines(self.pipeline.clickhouse.ask(f"SELECT * FROM {self.name} FORMAT JSONEachRow"))

    def overwrite(self, rows):
        self.pipeline.clickhouse.ask(f"TRUNCATE TABLE {self.name}")
        self.pipeline.clickhouse.ask(f"INSERT INTO {self.name} FORMAT JSONEachRow\n{to_json_lines(rows)}")


class RedisHashes(Store):
    def read(self):
        client = self.pipeline.redis.master.client
        batch = client.pipeline()
        for key in client.keys(f"{self.name}:*"):
            batch.hgetall(key)
        # A key may have been deleted since the listing.
        return [row for row in batch.execute() if row]

    def overwrite(self, rows):
        client = self.pipeline.redis.master.client
        batch = client.pipeline().delete(*client.keys(f"{self.name}:*"))
        for number, row in enumerate(rows):
            batch.hset(f"{self.name}:{number}", mapping={name: str(value) for name, value in row.items()})
        batch.execute()


class RedisStream(Store):
    def read(self):
        return [row for _, row in self.pipeline.redis.master.client.xrange(self.name)]

    def fingerprint(self):
        return self.pipeline.redis.master.client.xlen(self.name)

    def overwrite(self, rows):
        batch = self.pipeline.redis.master.client.pipeline().delete(self.name)
        for row in rows:
            batch.xadd(self.name, {name: str(value) for name, value in row.items()})
        batch.execute()


class S3Folder(Store):
    def __init__(self, pipeline, name):
        super().__init__(pipeline, name)
        self.client = pipeline.s3.client
        self.rows_by_etag = {}

    def read(self):
        rows = []
        for entry in self._list():
            if entry["ETag"] not in self.rows_by_etag:
                body = self.client.get_object(Bucket="lake", Key=entry["Key"], IfMatch=entry["ETag"])["Body"].read()
                self.rows_by_etag[entry["ETag"]] = from_json_lines(body)
            rows += self.rows_by_etag[entry["ETag"]]
        return rows

    def fingerprint(self):
        return len(self._list())

    def overwrite(self, rows):
        for entry in self._list():
            self.client.delete_object(Bucket="lake", Key=entry["Key"])
        self.client.put_object(Bucket="lake", Key=f"{self.name}/planted.json", Body=to_json_lines(rows).encode())

    def _list(self):
        pages = self.client.get_paginator("list_objects_v2").paginate(Bucket="lake", Prefix=f"{self.name}/")
        return [entry for page in pages for entry in page.get("Contents", [])]


class IcebergTable(Store):
    def __init__(self, pipeline, name):
        super().__init__(pipeline, name)
        self.access = {
            "s3.endpoint": f"http://127.0.0.1:{pipeline.s3.port}",
            "s3.region": "us-east-1",
            "s3.access-key-id": "key",
            "s3.secret-access-key": "secret",
        }
        self.planted_location = None
        self.read_location = None
        self.rows = []

    def read(self):
        if (location := self._metadata_location()) != self.read_location:
            self.rows = StaticTable.from_metadata(location, self.access).scan().to_arrow().drop_columns("_kafka").to_pylist()
            self.read_location = location
        return self.rows

    def fingerprint(self):
        return json.loads(self._load_table()["metadata"]["properties"]["klamm.progress"])["offsets"]

    def overwrite(self, rows):
        """Klamm's catalog takes no commits, so another catalog continues the table."""
        catalog = InMemoryCatalog("planting", warehouse="s3://lake/planting", **self.access)
        catalog.create_namespace("klamm")
        table = catalog.register_table(("klamm", self.name), self._metadata_location())
        table.overwrite(pyarrow.Table.from_pylist(rows, table.schema().select(*rows[0]).as_arrow()))
        self.planted_location = table.metadata_location

    def _metadata_location(self):
        return self.planted_location or self._load_table()["metadata-location"]

    def _load_table(self):
        response = get(f"{self.pipeline.site.url('catalog')}/v1/namespaces/klamm/tables/{self.name}")
        assert "metadata-location" in response, response
        return response


class Topic(Store):
    def read(self):
        return [json.loads(record.value(), parse_float=Decimal) for record in self.records()]

    def records(self):
        """The committed records."""
        settings = {"group.id": "audit", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 10}
        with closing(Consumer(self._client_settings() | settings)) as consumer:
            consumer.assign(self._partitions(OFFSET_BEGINNING))
            records = []
            ended = set()
            while len(ended) < self.pipeline.plan.partitions:
                record = consumer.poll(60)
                assert record is not None, f"only the partitions {ended} of {self.name} can be read to their end"
                if not record.error():
                    records.append(record)
                elif record.error().code() == KafkaError._PARTITION_EOF:
                    ended.add(record.partition())
                else:
                    raise KafkaException(record.error())
            return records

    def overwrite(self, rows):
        admin = self.pipeline.site.admin()
        for deletion in admin.delete_records(self._partitions(OFFSET_END)).values():
            deletion.result()
        producer = Producer(self._client_settings() | {"enable.idempotence": True})
        for line in to_json_lines(rows).splitlines():
            producer.produce(self.name, line)
        assert producer.flush(60) == 0

    def _client_settings(self):
        return {"bootstrap.servers": self.pipeline.site.bootstrap, "log_level": 0}

    def _partitions(self, offset):
        return [TopicPartition(self.name, index, offset) for index in range(self.pipeline.plan.partitions)]


class Journal(Store):
    @property
    def path(self):
        return self.pipeline.folder / self.name

    def read(self):
        return from_json_lines(self.path.read_bytes())

    def fingerprint(self):
        return self.path.stat().st_size

    def overwrite(self, rows):
        self.path.write_text(to_json_lines(rows))
