"""The manual's recipe from PostgreSQL to ClickHouse's present engine, through everyday migrations."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import json
import time

import pytest
from long_stores import Engine
from test_connect import connect, eventually, pair, postgres  # noqa: F401 (fixtures)
from worker import example

RECIPE = "docs/use/connect-clickhouse.md"
# Each runs on a table of its name, and is followed by an insert, an update and a deletion.
MIGRATIONS = {
    "constant": r"ALTER TABLE @ ADD state text NOT NULL DEFAULT 'it''s \ é', ADD price numeric(6, 2) DEFAULT 19.99, ADD ok bool DEFAULT true",
    "dated": "ALTER TABLE @ ADD day date DEFAULT '2024-02-29', ADD at timestamp(0) DEFAULT '2024-02-29 12:00:00', ADD tags text[] DEFAULT '{x}'",
    "late_default": "ALTER TABLE @ ADD state text; ALTER TABLE @ ALTER state SET DEFAULT 'paid'; INSERT INTO @ VALUES (9, 'i', 9)",
    "computed": "ALTER TABLE @ ADD token uuid NOT NULL DEFAULT gen_random_uuid()",
    "nulled": "ALTER TABLE @ ADD n int DEFAULT 7; UPDATE @ SET n = NULL WHERE id = 2",
    "optional": "ALTER TABLE @ ALTER name DROP NOT NULL; UPDATE @ SET name = NULL WHERE id = 2",
    "renamed": "ALTER TABLE @ RENAME name TO title",
    "dropped": "ALTER TABLE @ DROP name",
    "wider": "ALTER TABLE @ ALTER views TYPE bigint, ALTER id TYPE bigint; INSERT INTO @ VALUES (5000000000, 'big', 5000000000)",
    "fraction": "ALTER TABLE @ ALTER views TYPE numeric(12, 2); UPDATE @ SET views = 0.25 WHERE id = 1",
    "moved": "UPDATE @ SET id = 8 WHERE id = 1",
    "large": "ALTER TABLE @ ALTER name SET STORAGE EXTERNAL; UPDATE @ SET name = repeat('x', 9000) WHERE id = 2",
    "emptied": "TRUNCATE @; INSERT INTO @ VALUES (2, 'again', 2)",
}


@pytest.fixture(scope="module")
def engine(connect, postgres, tmp_path_factory):
    engine = Engine(tmp_path_factory.mktemp("engine"))
    postgres.sql("CREATE DATABASE shop")
    postgres.sql(";".join(map(filled, [*MIGRATIONS, "rekeyed"])), "shop")
    login = {"database.hostname": "127.0.0.1", "database.port": postgres.port, "database.password": postgres.password}
    connect.ask("PUT", "/connectors/capture/config", example(RECIPE, 2) | login)
    connect.ask("PUT", "/connectors/copy/config", example(RECIPE, 3) | {"hostname": "127.0.0.1", "port": engine.port, "database": "shop"})
    yield engine
    # A process can have only one.
    engine.session.close()


def filled(table):
    return f"CREATE TABLE {table} (id int PRIMARY KEY, name text NOT NULL, views int NOT NULL); INSERT INTO {table} VALUES (1, 'a', 1), (2, 'b', 2), (3, 'c', 3)"


def differences(postgres, engine, tables):
    """The tables whose copies differ from them, with the rows of both."""
    # Each look costs a query for every table.
    time.sleep(1)
    found = {}
    for table in tables:
        [[rows]] = postgres.sql(f"SELECT to_jsonb(array_agg(t ORDER BY id)) FROM {table} t", "shop")
        rows = json.loads(rows.replace("T12:00:00", " 12:00:00.000"))
        try:
            copy = list(map(json.loads, engine.ask(f"SELECT {', '.join(rows[0])} FROM {table} FINAL ORDER BY id FORMAT JSONEachRow").splitlines()))
        except RuntimeError as error:
            copy = str(error)
        if copy != rows:
            found[table] = rows, copy
    return found


def test_each_copy_has_the_rows_of_its_table_once_after_a_migration(postgres, engine):
    eventually(lambda: differences(postgres, engine, MIGRATIONS), {})
    for table, migration in MIGRATIONS.items():
        writes = "UPDATE @ SET views = 20 WHERE id = 2; DELETE FROM @ WHERE id = 3"
        postgres.sql(f"{migration}; {writes}".replace("@", table), "shop")
    postgres.sql(f"{filled('later')}; DELETE FROM later WHERE id = 1", "shop")
    eventually(lambda: differences(postgres, engine, [*MIGRATIONS, "later"]), {})


def test_another_primary_key_stops_the_sink_before_a_row_is_lost_and_its_remedy_works(connect, postgres, engine):
    # The sink has to find that out by itself if the source's notice does not reach it.
    settings = connect.ask("GET", "/connectors/copy/config")
    connect.ask("PUT", "/connectors/copy/config", settings | {"klamm.stale.rows.accepted": "*"})
    eventually(lambda: differences(postgres, engine, ["rekeyed"]), {})
    postgres.sql("""BEGIN; UPDATE rekeyed SET views = 9; ALTER TABLE rekeyed DROP CONSTRAINT rekeyed_pkey, ADD PRIMARY KEY (id, name);
        INSERT INTO rekeyed VALUES (3, 'd', 4); COMMIT""", "shop")
    connect.wait_for("copy", "FAILED", trace="the column name of rekeyed cannot follow its source")
    assert engine.ask("SELECT name, views FROM rekeyed FINAL WHERE id = 3") == "c\t9"
    engine.ask("DROP TABLE rekeyed")
    connect.ask("POST", "/connectors/copy/tasks/0/restart")
    connect.ask("POST", "/connectors/capture/signal", {"type": "execute-snapshot", "data": {"data-collections": ["public.rekeyed"]}})
    eventually(lambda: engine.ask("EXISTS rekeyed") == "1" and engine.ask("SELECT name FROM rekeyed FINAL ORDER BY name").split(), list("abcd"))
    postgres.sql("DELETE FROM rekeyed WHERE name = 'd'; ALTER TABLE rekeyed DROP CONSTRAINT rekeyed_pkey, ADD PRIMARY KEY (id)", "shop")
    postgres.sql("UPDATE rekeyed SET name = 'z' WHERE id = 1", "shop")
    connect.wait_for("copy", "FAILED", trace="is not the table's sorting key [id, name]")
