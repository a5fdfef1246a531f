"""Many idle queries, sinks, tables and consumer instances share their connections: `tests/release tables`."""

import os
import sys
from pathlib import Path

from lake import ANYWHERE, SETTINGS, Lake

import broker as brokers
from client import eventually

sys.path.insert(0, str(Path(__file__).parent.parent / "proxy"))

import rest

COUNT = 100


def test_idle_services_need_few_descriptors_and_still_get_the_next_record(tmp_path, monkeypatch):
    monkeypatch.setenv("CONNECT_FILE_DIRECTORIES", str(tmp_path))
    listeners = {"klamm.sql.listeners": ANYWHERE, "klamm.proxy.listeners": ANYWHERE}
    timeouts = {"klamm.table.commit.interval.ms": 5000, "klamm.proxy.instance.timeout.ms": 1_800_000}
    broker = brokers.Klamm(**SETTINGS | listeners | timeouts)
    try:
        lake = Lake(broker)
        proxy = rest.Proxy(rest.address(broker, "REST proxy"))
        topics = [f"t{number}" for number in range(COUNT)]
        for topic in topics:
            lake.create(topic)
            source = f"CREATE STREAM {topic} (n INT) WITH (kafka_topic='{topic}', value_format='JSON');"
            lake.ask("SQL", "/ksql", {"ksql": f"{source} CREATE STREAM copy_{topic} AS SELECT n FROM {topic};"})
            config = {"connector.class": "FileStreamSink", "file": str(tmp_path / topic), "topics": topic, "value.converter": "StringConverter"}
            lake.ask("connect", "/connectors", {"name": topic, "config": config})
        instances = [proxy.instance(topic) for topic in topics]
        producer = lake.producer()

        def sinks_have(count):
            return all((tmp_path / topic).exists() and (tmp_path / topic).read_text().count("\n") == count for topic in topics)

        for number in (1, 2):
            for topic in topics:
                producer.produce(topic, b'{"n":%d}' % number)
            assert producer.flush(120) == 0
            assert [instance.values(1) for instance in instances] == [[{"n": number}]] * COUNT
            eventually(lambda count=number: sinks_have(count), "the sinks have the record", 120)
            eventually(lambda count=number: [table["rows"] for table in lake.list().values()] == [count] * COUNT, "the tables have it", 120)
            eventually(lambda: len(os.listdir(f"/proc/{broker.pid}/fd")) < 2000, "unused connections are closed", 120)
    finally:
        broker.remove()
