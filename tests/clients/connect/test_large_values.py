"""PostgreSQL does not send a large value again if an update leaves it as it is."""

from contextlib import ExitStack

import pytest
from databases import Postgres
from test_connect import PLAIN, beside_connect, change_capture
from test_sinks import jdbc

from client import eventually

UNWRAPPED_UPSERTS = {
    **PLAIN,
    "topics": "shop.public.staff",
    "key.converter": "org.apache.kafka.connect.json.JsonConverter",
    "key.converter.schemas.enable": False,
    "insert.mode": "upsert",
    "transforms": "unwrap",
    "transforms.unwrap.type": "io.debezium.transforms.ExtractNewRecordState",
    "transforms.unwrap.delete.tombstone.handling.mode": "drop",
}


@pytest.fixture
def servers():
    with ExitStack() as stack:
        postgres = Postgres()
        stack.callback(postgres.remove)
        klamm, connect = beside_connect()
        stack.callback(klamm.remove)
        yield postgres, connect


def test_both_jdbc_sinks_keep_a_large_value_through_an_unwrapped_update(servers):
    postgres, connect = servers
    postgres.sql("""
        CREATE TABLE staff (id int PRIMARY KEY, city text, notes text);
        ALTER TABLE staff ALTER notes SET STORAGE EXTERNAL;
        CREATE TABLE confluent (LIKE staff INCLUDING ALL);
        CREATE TABLE debezium (LIKE staff INCLUDING ALL);
        INSERT INTO staff VALUES (1, 'Lyon', repeat('x', 10000));
    """)
    sinks = {
        "confluent": jdbc(postgres) | {"pk.mode": "record_key"},
        "debezium": {
            "connector.class": "io.debezium.connector.jdbc.JdbcSinkConnector",
            "connection.url": jdbc(postgres)["connection.url"],
            "connection.username": postgres.role,
            "connection.password": postgres.password,
            "primary.key.mode": "record_key",
        },
    }
    connect.ask("PUT", "/connectors/shop/config", change_capture(postgres, "shop", **{"table.include.list": "public.staff"}))
    for name, settings in sinks.items():
        connect.ask("PUT", f"/connectors/{name}/config", UNWRAPPED_UPSERTS | settings | {"table.name.format": name})

    def check_copies(city):
        eventually(lambda: all(postgres.sql(f"SELECT city FROM {name}") == [[city]] for name in sinks), f"both copies have {city}")
        for name in sinks:
            assert postgres.sql(f"TABLE {name} EXCEPT TABLE staff") == [], name

    check_copies("Lyon")
    postgres.sql("UPDATE staff SET city = 'Graz'")
    check_copies("Graz")
    connect.wait_for("shop", trace="public.staff has a placeholder for the unchanged large value in notes")

    postgres.sql("UPDATE staff SET id = 2")
    connect.wait_for("debezium", "FAILED", trace="the key of a row has changed")
