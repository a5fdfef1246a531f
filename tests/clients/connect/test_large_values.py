"""PostgreSQL does not send a large value again if an update leaves it as it is."""

import json
import urllib.request
from contextlib import ExitStack

import pytest
from databases import Postgres
from test_capture import capture, changes, pause
from test_connect import PLAIN, beside_connect, change_capture
from test_sinks import jdbc

from broker import quiet_port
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
WITH_PLACEHOLDERS = {
    "post.processors": "none",
    "none.type": "io.debezium.processors.reselect.ReselectColumnsPostProcessor",
    "none.reselect.columns.exclude.list": ".*",
}


@pytest.fixture(scope="module")
def servers():
    with ExitStack() as stack:
        postgres = Postgres()
        stack.callback(postgres.remove)
        admin = f"http://127.0.0.1:{quiet_port()}"
        klamm, connect = beside_connect(**{"klamm.admin.listeners": admin})
        stack.callback(klamm.remove)
        yield postgres, klamm, connect, admin


def problems(admin, connector):
    """What /health says about a connector."""
    with urllib.request.urlopen(f"{admin}/health") as response:
        return [one for one in json.load(response)["problems"] if f"connector {connector} " in one["problem"] or one.get("loss", {}).get("name") == connector]


def test_both_jdbc_sinks_keep_a_large_value_through_an_unwrapped_update(servers):
    postgres, _, connect, _ = servers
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
    connect.ask("PUT", "/connectors/shop/config", change_capture(postgres, "shop", **{"table.include.list": "public.staff"}, **WITH_PLACEHOLDERS))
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


def test_a_large_value_is_read_again_across_changed_keys_and_a_placeholder_shows_in_health(servers):
    postgres, klamm, connect, admin = servers
    postgres.sql("""
        CREATE TABLE posts (id int PRIMARY KEY, views int, body text, note text);
        ALTER TABLE posts ALTER body SET STORAGE EXTERNAL;
        INSERT INTO posts VALUES (1, 0, repeat('x', 10000));
    """)
    reselect = {
        "post.processors": "again",
        "again.type": "io.debezium.processors.reselect.ReselectColumnsPostProcessor",
        "tombstones.on.delete": False,
        # A batch is full between the two changes of the key.
        "max.batch.size": 2,
    }
    capture(connect, postgres, "posts", **reselect)
    changes(klamm, "posts", 1)
    pause(connect, postgres, "posts")
    postgres.sql("UPDATE posts SET views = 1; UPDATE posts SET id = 2; UPDATE posts SET id = 3; UPDATE posts SET note = 'later'")
    connect.ask("PUT", "/connectors/posts/resume")
    rows = [row for _, row in changes(klamm, "posts", 7) if row]
    assert [(row["id"], row["views"], len(row["body"])) for row in rows] == [(1, 0, 10000), *((id, 1, 10000) for id in (1, 2, 3, 3))]
    assert rows[3]["note"] == "later", "Debezium reads nulls again too"
    status = connect.ask("GET", "/connectors/posts/status")
    assert "trace" not in status["connector"] and "trace" not in status["tasks"][0]

    postgres.sql("""BEGIN; UPDATE posts SET note = NULL; ALTER TABLE posts DROP note;
        ALTER TABLE posts RENAME id TO number; ALTER TABLE posts RENAME body TO content; COMMIT""")
    assert changes(klamm, "posts", 9)[7:] == [("u", {"id": 3, "views": 1, "body": "x" * 10000, "note": None}),
                                              ("r", {"number": 3, "views": 1, "content": "x" * 10000})]

    postgres.sql("BEGIN; UPDATE posts SET views = 2; DELETE FROM posts; COMMIT")
    assert changes(klamm, "posts", 11)[9][1]["content"] == "__debezium_unavailable_value"
    connect.ask("PUT", "/connectors/posts/stop")
    eventually(lambda: not connect.ask("GET", "/connectors/posts/tasks"), "its task is gone")
    capture(connect, postgres, "posts", **WITH_PLACEHOLDERS)
    connect.ask("PUT", "/connectors/posts/resume")
    postgres.sql("INSERT INTO posts VALUES (1, 0, repeat('x', 10000)); UPDATE posts SET views = 1")
    connect.wait_for("posts", trace="public.posts has a placeholder")
    [problem] = problems(admin, "posts")
    assert problem["name"] == "KlammConnectorIncomplete" and "REPLICA IDENTITY FULL" in problem["advice"]


def test_a_skipped_record_and_a_destination_that_rounds_values_show_in_health(servers):
    postgres, klamm, connect, admin = servers
    postgres.sql("""
        CREATE TABLE vast (id int PRIMARY KEY, body text, at timestamptz DEFAULT '2024-02-29 12:00Z');
        CREATE TABLE kept (id int PRIMARY KEY, body text, at date);
        INSERT INTO vast VALUES (1, repeat('x', 1100000)), (2, '');
    """)
    capture(connect, postgres, "vast", **{"errors.tolerance": "all"})
    changes(klamm, "vast", 1)
    sink = {"topics": "vast.public.vast", "table.name.format": "kept", "pk.mode": "record_key"}
    connect.ask("PUT", "/connectors/kept/config", UNWRAPPED_UPSERTS | jdbc(postgres) | sink)
    skipped = ("KlammRecordsSkipped", "The source vast has skipped 1 record: the destination has refused them.")
    differs = ("KlammConnectorIncomplete", "The connector kept has a destination that may differ from its source.")
    for name, expected in {"vast": skipped, "kept": differs}.items():
        eventually(lambda name=name: problems(admin, name), f"/health names {name}")
        assert [(one["name"], one["problem"]) for one in problems(admin, name)] == [expected]
