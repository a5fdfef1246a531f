"""A broker with several `klamm sql-server` processes, and a client of their REST interface."""

import json
import time
from collections import Counter
from pathlib import Path

import requests
from confluent_kafka import IsolationLevel, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec

import broker as brokers
from client import eventually

EARLIEST = {"auto.offset.reset": "earliest"}
PATIENCE = 120


class SqlClient:
    def __init__(self, url: str) -> None:
        self.url = url

    def post(self, path: str, body: dict) -> list:
        response = requests.post(self.url + path, json=body, headers={"Accept": "application/json"}, timeout=PATIENCE)
        assert response.ok, f"{body}\n{response.text}"
        return response.json()

    def run(self, statements: str) -> dict:
        """The response to the last statement."""
        return self.post("/ksql", {"ksql": statements, "streamsProperties": EARLIEST})[-1]

    def create(self, statements: str) -> str:
        """The id of the last statement's query."""
        return self.run(statements)["commandStatus"]["queryId"]

    def explain(self, query: str) -> dict:
        return self.run(f"EXPLAIN {query};")["queryDescription"]

    def rows(self, select: str) -> Counter:
        return Counter(map(tuple, self.post("/query-stream", {"sql": f"{select};", "properties": EARLIEST})[1:]))

    def await_rows(self, select: str, expected: Counter) -> None:
        deadline = time.monotonic() + PATIENCE
        while (found := self.rows(select)) != expected:
            assert time.monotonic() < deadline, f"{select}\nlacks {expected - found}\nhas also {found - expected}"
            time.sleep(0.3)


class SqlNode(SqlClient):
    def __init__(self, broker: brokers.Klamm, number: int, binary: Path | None = None) -> None:
        flags = ["--bootstrap-server", broker.bootstrap, "--listen", "http://127.0.0.1:0", "--state-dir", broker.dir / f"sql-{number}"]
        self.server = broker.beside("sql-server", *flags, binary=binary)
        super().__init__(self.server.url("SQL"))

    def start(self, binary: Path | None = None) -> None:
        self.server.binary = binary or brokers.klamm_binary()
        self.server.start()
        self.url = self.server.url("SQL")

    def kill(self) -> None:
        self.server.kill9()
        assert "panicked" not in self.server.said_since_start(), self.server.said_since_start()


def client_settings(broker: brokers.Klamm) -> dict:
    """A client may outlive its broker, and would then fill a failure's report with its attempts to connect."""
    return {"bootstrap.servers": broker.bootstrap, "log_level": 2}


class JsonProducer:
    def __init__(self, broker: brokers.Klamm, partitioner: str = "consistent_random") -> None:
        """The default is librdkafka's, which hashes by CRC32."""
        self.producer = Producer({**client_settings(broker), "partitioner": partitioner, "enable.idempotence": True})

    def send(self, topic: str, key: str | bytes | None, value: dict | None, timestamp: int = 0, partition: int = -1) -> None:
        """The timestamp 0 stands for now, and the partition -1 for that of the key."""
        self.producer.produce(topic, value and json.dumps(value), key, timestamp=timestamp, partition=partition)

    def flush(self) -> None:
        assert self.producer.flush(PATIENCE) == 0


class TransactionalProducer(JsonProducer):
    """A transaction begins with its first record, which has to name its partition."""

    def __init__(self, broker: brokers.Klamm, transactional_id: str) -> None:
        self.admin = AdminClient(client_settings(broker))
        self.producer = Producer({**client_settings(broker), "transactional.id": transactional_id, "transaction.timeout.ms": 900_000})
        self.producer.init_transactions(PATIENCE)
        self.partitions: set[TopicPartition] = set()

    def send(self, topic: str, key: str | bytes | None, value: dict | None, timestamp: int = 0, partition: int = -1) -> None:
        if not self.partitions:
            self.producer.begin_transaction()
        self.partitions.add(TopicPartition(topic, partition))
        super().send(topic, key, value, timestamp, partition)

    def end_transaction(self, commits: bool) -> None:
        """Returns when the partitions have the markers, which the coordinator writes after its response."""
        (self.producer.commit_transaction if commits else self.producer.abort_transaction)(PATIENCE)
        eventually(
            lambda: self.ends(IsolationLevel.READ_COMMITTED) == self.ends(IsolationLevel.READ_UNCOMMITTED), "the markers are written", PATIENCE
        )
        self.partitions.clear()

    def ends(self, isolation_level: IsolationLevel) -> dict[TopicPartition, int]:
        listed = self.admin.list_offsets(dict.fromkeys(self.partitions, OffsetSpec.latest()), isolation_level=isolation_level)
        return {partition: future.result().offset for partition, future in listed.items()}
