"""A second workload, which begins with an empty database, and creates and migrates its tables amid traffic.

A trigger logs each change in the schema `journal`, so the audit knows every event that was committed.
"""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field

import psycopg
from transfers import TEXTS

DATABASE = "shop"
TABLES_MAX = 6
PAUSE_SECONDS = 0.4
WRITES_PER_MIGRATION = 6
# No write deletes this row, or goes below it.
LOWEST_ID = -1
# After a migration with this statement, the topic may get the table's rows again.
SNAPSHOT = "INSERT INTO journal.snapshots (relation) VALUES ('{}')"
JOURNAL = """
CREATE SCHEMA journal;
CREATE TABLE journal.events (position bigserial PRIMARY KEY, relation text, op text, id bigint, version int);
CREATE TABLE journal.snapshots (position bigserial PRIMARY KEY, relation text);
CREATE FUNCTION journal.log() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    -- By way of JSON, since a plan would keep the type that `id` had before a migration.
    INSERT INTO journal.events (relation, op, id, version)
    VALUES (TG_TABLE_NAME, CASE TG_OP WHEN 'INSERT' THEN 'c' WHEN 'UPDATE' THEN 'u' ELSE 'd' END,
            (coalesce(to_jsonb(NEW), to_jsonb(OLD)) ->> 'id')::bigint, NEW.version);
    RETURN NULL;
END $$
"""


def literal(text):
    return "'" + text.replace("'", "''") + "'"


@dataclass
class Table:
    name: str
    # The values in SQL that each column takes, apart from `id` and `version`.
    values: dict = field(default_factory=dict)
    # The lowest of its twenty ids.
    first_id: int = 1


def tables_in(connection):
    """Asks the catalog, since a migration may have committed although its connection broke."""
    tables = {}
    columns = """SELECT table_name, column_name, data_type, is_nullable = 'YES' FROM information_schema.columns
                 WHERE table_schema = 'public' ORDER BY table_name, ordinal_position"""
    for name, column, kind, is_nullable in connection.execute(columns):
        table = tables.setdefault(name, Table(name))
        values = {"integer": ["7", "-1"], "bigint": ["5000000000", "3"], "numeric": ["19.99", "0.05"], "text": list(map(literal, TEXTS))}[kind]
        if column == "id" and kind == "bigint":
            table.first_id = 1 << 40
        elif column not in ("id", "version"):
            table.values[column] = values + ["NULL"] * is_nullable
    return list(tables.values())


class Shop:
    def __init__(self, postgres, plan):
        self.postgres = postgres
        self.dice = plan.dice("shop")
        self.migrations_left = plan.migrations
        self.numbers = itertools.count(1)
        self.stopping = threading.Event()
        self.load = None
        postgres.primary.sql(f"CREATE DATABASE {DATABASE}")

    def create(self):
        """Only this first table gets a wider key. A capture can tell that from shifted keys only by a lowest key that it has seen."""
        with self.connect() as connection:
            connection.execute(JOURNAL)
            connection.execute(self._create(LOWEST_ID))

    def start(self):
        self.load = ThreadPoolExecutor(1).submit(self._work)

    def connect(self):
        return self.postgres.connect(DATABASE)

    def stop(self):
        self.stopping.set()
        if self.load:
            self.load.result(60)

    remove = stop

    def finish(self):
        """Runs the remaining migrations. A copy learns of a new column only with a later row, so each table gets one."""
        self.stop()
        with self.connect() as connection:
            while self.migrations_left:
                self._migrate(connection)
            for table in tables_in(connection):
                connection.execute(self._insert(table, 0))

    def _work(self):
        while not self.stopping.wait(0.5):
            with suppress(psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction), self.connect() as connection:
                while not self.stopping.wait(PAUSE_SECONDS):
                    if self.migrations_left and self.dice.randrange(WRITES_PER_MIGRATION) == 0:
                        self._migrate(connection)
                    else:
                        connection.execute(self._writes(self.dice.choice(tables_in(connection))))

    def _insert(self, table, id_):
        values = [str(id_), str(next(self.numbers)), *map(self.dice.choice, table.values.values())]
        return f"INSERT INTO {table.name} ({', '.join(['id', 'version', *table.values])}) VALUES ({', '.join(values)}) ON CONFLICT DO NOTHING"

    def _writes(self, table):
        inserted, updated, deleted = (table.first_id + self.dice.randrange(20) for _ in range(3))
        changes = [f"{column} = {self.dice.choice(values)}" for column, values in table.values.items() if self.dice.random() < 0.5]
        return f"""{self._insert(table, inserted)};
            UPDATE {table.name} SET {", ".join([f"version = {next(self.numbers)}", *changes])} WHERE id IN ({inserted}, {updated});
            DELETE FROM {table.name} WHERE id = {deleted}"""

    def _create(self, *more_ids):
        """The table's first changes are in the transaction that creates it."""
        table = Table(f"t{next(self.numbers)}", {"name": ["'first'"], "views": ["1"]})
        return f"""CREATE TABLE {table.name} (id int PRIMARY KEY, version int NOT NULL, name text NOT NULL, views int NOT NULL);
            CREATE TRIGGER log AFTER INSERT OR UPDATE OR DELETE ON {table.name} FOR EACH ROW EXECUTE FUNCTION journal.log();
            {";".join(self._insert(table, id_) for id_ in (*more_ids, 1, 2, 3))};
            UPDATE {table.name} SET version = {next(self.numbers)} WHERE id = 2; DELETE FROM {table.name} WHERE id = 3"""

    def _migrate(self, connection):
        tables = tables_in(connection)
        table = self.dice.choice(tables)
        alter, new = f"ALTER TABLE {table.name}", f"c{next(self.numbers)}"
        snapshot, first = SNAPSHOT.format(table.name), tables[0]
        migrations = [
            f"{alter} ADD {new} text NOT NULL DEFAULT {literal(self.dice.choice(TEXTS))}; {snapshot}",
            f"{alter} ADD {new} int DEFAULT 7; {snapshot}",
            f"{alter} ADD {new} text; {alter} ALTER {new} SET DEFAULT 'late'; {snapshot}",
            f"{alter} ADD {new} int NOT NULL DEFAULT 3; {alter} ALTER {new} DROP DEFAULT; {snapshot}",
            f"{alter} ADD {new} int NOT NULL DEFAULT random() * 100; {snapshot}",
            *[f"ALTER TABLE {first.name} ALTER id TYPE bigint; {SNAPSHOT.format(first.name)}"] * (first.first_id == 1),
            *[self._create()] * 3 * (len(tables) < TABLES_MAX),
        ]
        if table.values:
            column = self.dice.choice(list(table.values))
            migrations += [f"{alter} ALTER {column} DROP NOT NULL", f"{alter} RENAME {column} TO {new}; {snapshot}"]
            # To a connector that is behind, a dropped column and a later new one look like a renamed one.
            migrations.append(f"{alter} DROP {column}; {snapshot}")
            if "7" in table.values[column]:
                migrations += [f"{alter} ALTER {column} TYPE {wider}; {snapshot}" for wider in ("bigint", "numeric(12, 2)")]
        self.migrations_left -= 1
        connection.execute(self.dice.choice(migrations))
        connection.execute(self._writes(next(each for each in tables_in(connection) if each.name == table.name)))
