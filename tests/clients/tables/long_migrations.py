"""Random migrations of types and keys in PostgreSQL and MariaDB, with kills of the broker. After each, DuckDB and pyiceberg
read the source's rows, or health names the table: `tests/clients/run tables-long:long_migrations.py -- -s`.

`KLAMM_SEED=N` repeats a run. Each test prints the share of its tables that end in an alarm.
"""

import datetime
import decimal
import json
import sys
from pathlib import Path

import pytest
from databases import Postgres
from random_records import seeded

from client import eventually

sys.path.insert(0, str(Path(__file__).parent.parent / "connect"))

from mysql_server import MySql

TABLES, ROUNDS = 6, 4

# Each column goes through some of its types, in this order, which changes no value. PostgreSQL's name comes first.
TYPES = {
    "amount": [("int", "int"), ("bigint", "bigint"), ("numeric(20, 2)", "decimal(20, 2)"), ("double precision", "double"), ("text", "text")],
    "seen": [("date", "date"), ("timestamp(3)", "datetime(3)"), ("timestamp(6)", "datetime(6)"), ("timestamptz", "timestamp(6) NULL")],
    "id": [("int", "int"), ("bigint", "bigint"), ("varchar(20)", "varchar(20)")],
    "day": [("timestamp(3)", "datetime(3)"), ("timestamp(6)", "datetime(6)")],
}


class Source:
    """A database that a connector captures."""

    def __init__(self, server, is_postgres):
        self.server, self.is_postgres, self.sql = server, is_postgres, server.sql
        self.prefix = f"db.{'public' if is_postgres else server.database}"

    def connector(self):
        own = {"hostname": "127.0.0.1", "port": self.server.port, "user": self.server.role, "password": self.server.password}
        own |= {"dbname": self.server.database} if self.is_postgres else {"server.id": 99, "include.list": self.server.database}
        kind = "postgresql.Postgres" if self.is_postgres else "mariadb.MariaDb"
        config = {f"database.{name}": str(value) for name, value in own.items()} | ({"plugin.name": "pgoutput"} if self.is_postgres else {})
        return config | {"connector.class": f"io.debezium.connector.{kind}Connector", "topic.prefix": "db", "skipped.operations": "none"}


class MigratedTable:
    def __init__(self, source, name, dice):
        self.source, self.name, self.dice, self.topic = source, name, dice, f"{source.prefix}.{name}"
        self.steps, self.next_id, self.marker = dict.fromkeys(TYPES, 0), 0, 0
        self.partitions = dice.choice([1, 1, 3])
        # Whether a migration has happened that the table may report instead of following it.
        self.may_alarm = False
        columns = ", ".join(f"{column} {self.type_of(column)}" for column in TYPES)
        source.sql(f"CREATE TABLE {name} ({columns}, n int NOT NULL, marker int, PRIMARY KEY (id, day))")
        self.change_rows()

    def type_of(self, column):
        return TYPES[column][self.steps[column]][not self.source.is_postgres]

    def migrate(self):
        choice = self.dice.choice([*TYPES, *TYPES, "key", "truncate"])
        if choice == "truncate":
            self.may_alarm |= self.partitions > 1
            self.source.sql(f"TRUNCATE {self.name}")
        elif choice == "key":
            self.may_alarm = True
            drop = f"CONSTRAINT {self.name}_pkey" if self.source.is_postgres else "PRIMARY KEY"
            self.source.sql(f"ALTER TABLE {self.name} DROP {drop}, ADD PRIMARY KEY ({self.dice.choice(['n', 'n, id', 'id'])})")
        elif self.steps[choice] + 1 < len(TYPES[choice]):
            self.steps[choice] += 1
            self.may_alarm |= "varchar" in self.type_of(choice)
            # MySQL's connector sends a truncate event and a snapshot when the keys get another form.
            self.may_alarm |= choice == "day" and self.partitions > 1 and not self.source.is_postgres
            # PostgreSQL's does so if it cannot tell that a rewrite has only widened the key.
            self.may_alarm |= choice in ("id", "day") and self.partitions > 1 and self.source.is_postgres
            self.source.sql(f"ALTER TABLE {self.name} {f'ALTER {choice} TYPE' if self.source.is_postgres else f'MODIFY {choice}'} {self.type_of(choice)}")

    def change_rows(self):
        """The last change sets a new marker, which shows that the table has all of them."""
        some = lambda: f"n % 4 = {self.dice.randrange(4)}"
        amount = lambda: self.dice.choice(["NULL", *(f"'{number}'" for number in range(5))])
        ids, self.next_id, self.marker = range(self.next_id, self.next_id + 6), self.next_id + 6, self.marker + 1
        rows = ", ".join(f"({amount()}, '2026-01-{1 + n % 28:02}', '{n}', '2026-02-03 04:05:06', {n}, NULL)" for n in ids)
        self.source.sql(f"""DELETE FROM {self.name} WHERE {some()}; UPDATE {self.name} SET amount = {amount()} WHERE {some()};
                            INSERT INTO {self.name} VALUES {rows}; UPDATE {self.name} SET marker = {self.marker} WHERE n = {ids[-1]}""")

    def expected(self):
        rows = self.source.sql(f"SELECT n, coalesce(concat(amount), ''), seen FROM {self.name}")
        return sorted((int(n), float(amount) if amount else None, str(seen)[:10]) for n, amount, seen in rows)


def value_of(row, field):
    """A field's value, from whichever of its columns has it."""
    found = [part for name, part in row.items() if name.split("_")[0] == field and part is not None]
    assert len(found) <= 1, row
    return found[0] if found else None


def merged(row):
    amount, seen = value_of(row, "amount"), value_of(row, "seen")
    assert isinstance(seen, datetime.date), row
    return row["n"], None if amount is None else float(decimal.Decimal(amount)), seen.isoformat()[:10]


def is_equal(lake, table):
    """Whether both readers get the source's rows. Otherwise health must name the table."""
    name = table.topic.replace(".", "_")

    def has_marker():
        lake.command("table", "sync", table.topic, "--timeout", "120", check=False)
        return any(row.get("marker") == table.marker for row in lake.rows(name))

    def has_stopped():
        return lake.list()[table.topic]["state"] == "stopped"
    eventually(lambda: has_marker() or has_stopped(), f"the changes of {table.name}", 300)
    if has_stopped():
        return False
    iceberg, db, expected = lake.catalog().load_table(("klamm", name)), lake.duckdb(), table.expected()
    db.execute("SET TimeZone = 'UTC'")
    readers = [lambda where: iceberg.scan(row_filter=where).to_arrow(), lambda where: db.sql(f"SELECT * FROM lake.klamm.{name} WHERE {where}").to_arrow_table()]
    nulls = " AND ".join(f"{column} IS NULL" for column in iceberg.schema().as_arrow().names if column.startswith("amount"))
    filters = {"n >= 0": lambda row: True, "n >= 9": lambda row: row[0] >= 9, nulls: lambda row: row[1] is None}
    for read in readers:
        for where, matches in filters.items():
            if sorted(map(merged, read(where).to_pylist()), key=lambda row: row[0]) != list(filter(matches, expected)):
                return False
    return True


def has_alarm(lake, table):
    problems = json.loads(lake.ask("admin", "/health/ready"))["problems"]
    return any(one["name"] == "KlammTableInconsistent" and f" {table.topic} " in one["problem"] for one in problems)


def synced_ids(lake, topic):
    """None while `klamm table sync` fails, as it does during an alarm."""
    if lake.command("table", "sync", topic, check=False).returncode:
        return None
    return sorted(float(value_of(row, "id")) for row in lake.rows(topic.replace(".", "_")))


@pytest.fixture(params=[Postgres, MySql])
def source(request):
    server = request.param()
    yield Source(server, request.param is Postgres)
    server.remove()


def test_a_table_equals_its_source_after_each_migration_or_health_names_it(start, source):
    dice, lake = seeded(), start()
    tables = [MigratedTable(source, f"t{number}", dice) for number in range(TABLES)]
    for table in tables:
        lake.create(table.topic, "upsert", table.partitions)
    lake.ask("connect", "/connectors", {"name": "db", "config": source.connector()})
    assert all(is_equal(lake, table) for table in tables)
    for _ in range(ROUNDS):
        for table in tables:
            table.migrate()
            table.change_rows()
        if dice.random() < 0.5:
            lake.broker.kill9()
            lake.broker.start()
        for table in tables:
            # After a kill, the connector may send changes again.
            eventually(lambda table=table: is_equal(lake, table) or has_alarm(lake, table), f"the rows of {table.name}, or its alarm", 120)
            assert table.may_alarm or not has_alarm(lake, table), lake.list()[table.topic]["warning"]
    print(f"{sum(has_alarm(lake, table) for table in tables)} of {TABLES} tables end in an alarm, after {ROUNDS} migrations each")


@pytest.mark.parametrize("skipped", ["t", "none"])
def test_a_table_that_loses_rows_without_delete_events_is_followed_or_named_by_health(start, source, skipped):
    narrow = "ALTER id TYPE" if source.is_postgres else "MODIFY id"
    changes = {
        "emptied": "TRUNCATE emptied; INSERT INTO emptied VALUES (9)",
        "dropped": "CREATE TABLE dropped (id decimal(9, 2) PRIMARY KEY); INSERT INTO dropped VALUES (9)",
        "rounded": f"ALTER TABLE rounded {narrow} decimal(9, 1)" + "; DELETE FROM rounded WHERE id < 2" * source.is_postgres,
    }
    lake = start()
    for name in changes:
        source.sql(f"CREATE TABLE {name} (id decimal(9, 2) PRIMARY KEY); INSERT INTO {name} VALUES (1.11), (2.22)")
        lake.create(f"{source.prefix}.{name}", "upsert")
    more = {"skipped.operations": skipped} | ({"status.update.interval.ms": "200"} if source.is_postgres else {})
    lake.ask("connect", "/connectors", {"name": "db", "config": source.connector() | more})
    eventually(lambda: all(table["rows"] == 2 for table in lake.list().values()), "the snapshot", 120)
    source.sql("DROP TABLE dropped")
    offsets = lambda: [one["offset"] for one in json.loads(lake.ask("connect", "/connectors/db/offsets"))["offsets"]]
    eventually(lambda: not source.is_postgres or any(offset.get("gone", "[]") != "[]" for offset in offsets()), "a check of the publication", 120)
    for name, statements in changes.items():
        source.sql(statements)
        topic = f"{source.prefix}.{name}"
        if skipped == "t":
            eventually(lambda topic=topic: "differs from its source" in lake.command("table", "sync", topic, check=False).stderr, f"the alarm of {name}", 120)
        else:
            expected = sorted(float(value) for (value,) in source.sql(f"SELECT id FROM {name}"))
            eventually(lambda topic=topic, expected=expected: synced_ids(lake, topic) == expected, f"the rows of {name}", 120)
