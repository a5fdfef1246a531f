"""A seeded application: its tables, the changes and migrations that it makes, and the locale and zone of its database. Pure.

The columns have the types and values of the other capture tests. A step that can keep a copy from equalling its table
comes with a `Doubt`, which says where the two may differ. Nothing else may.
"""

import random
import re
from dataclasses import dataclass, field

import binlog
from known import UNKNOWN
from random_tables import KEYS, arrays, literal, types_of

FIRST_ROWS = 5
# No change picks the rows below this number. They show what a migration does to old rows.
UNTOUCHED_ROWS = 2
# The zone that a MySQL server calls SYSTEM.
SYSTEM_ZONE = "Europe/Zurich"
# Decimal commas, and a currency without cents.
MONEY_LOCALES = ["de_DE", "is_IS", "en_GB"]
# Near midnight, so that another zone has another day.
INSTANTS = ["'2026-03-01 23:30:00'", "'2026-07-01 00:30:00'", "NULL"]


@dataclass(frozen=True)
class Doubt:
    """A reason for a status to name a table."""

    why: str
    # These may differ, once a status has named the table.
    columns: tuple = ()
    # Whether the table's rows may stay under their former keys.
    leaves_stale_rows: bool = False
    # The JDBC sinks need no excuse: their tables compute the value, or keep it.
    spares_jdbc: bool = False
    may_stop_jdbc: bool = False
    # The word by which to know its warning. A migration's warning has no fixed one.
    keyword: str | None = None


@dataclass
class Column:
    name: str
    definition: str
    # In SQL. The rows take them in turn, and none if the database fills the column.
    values: list = field(default_factory=list)


@dataclass
class Round:
    """Statements, after which the copies are compared."""

    statements: list
    # By table, with those of earlier rounds.
    doubts: dict
    # The number of the row that each table gets last.
    last_rows: dict
    # Whether the capture is stopped while the statements run.
    is_backlog: bool


def table_count(seed):
    return 3 + seed % 2


def taking_turns(values, n):
    return values[n % len(values)]


class Table:
    """Follows a table through its statements. `n` numbers its rows, and never changes. Odd rows have large values."""

    def __init__(self, chance, name, is_ordinary):
        """An ordinary table gives no reason to differ from its copies."""
        self.chance, self.name, self.is_ordinary = chance, name, is_ordinary
        self.rows, self.rekeyed_rows, self.next_row, self.doubts = [], set(), 0, []
        self.has_counter, self.key = chance.random() < 0.5, ["id"]
        self.columns = [
            Column("n", "int NOT NULL"),
            Column("hits", "int NOT NULL DEFAULT 0", ["0"]),
            Column("gone", "int"),
            Column("left_", "int", ["1", "2", "NULL"]),
            Column("right_", "int", ["10", "20"]),
            Column("price", "decimal(10,2)", ["1.25", "-7.99"]),
            Column("note", "varchar(20)", ["'é'", "'x'", "NULL"]),
            Column("legacy", "int NOT NULL", ["5"]),
        ]
        self.typed, self.large = [], []

    def add_random_columns(self, types, key_types):
        for at, name in enumerate(self.chance.sample(sorted(types), 8)):
            self.typed.append(Column(f"c{at}", f"{name} NULL", [*types[name], "NULL"]))
        self.columns += [*self.typed, *self.large]
        if self.chance.random() < 0.4:
            name = self.chance.choice(key_types)
            self.columns.append(Column("k", f"{name} NOT NULL", types[name]))
            self.key.append("k")

    def create(self):
        """The DDL, for the source and for its copies. It leaves a dropped column among the others."""
        columns = ", ".join(
            f"{column.name} {column.definition}" for column in self.columns
        )
        created = f"CREATE TABLE {self.name} (id {self.id_definition()}, {columns}, PRIMARY KEY ({', '.join(self.key)}))"
        return [created, self.drop("gone")]

    def alter(self, *parts):
        return f"ALTER TABLE {self.name} {', '.join(parts)}"

    def add(self, name, definition, values=()):
        self.columns.append(Column(name, definition, list(values)))
        return self.alter(f"ADD COLUMN {name} {definition}")

    def drop(self, name):
        for columns in (self.columns, self.typed, self.large):
            columns[:] = [column for column in columns if column.name != name]
        return self.alter(f"DROP COLUMN {name}")

    def rename(self, old, new):
        next(column for column in self.columns if column.name == old).name = new
        return self.alter(f"RENAME COLUMN {old} TO {new}")

    def insert(self, n=None, **given):
        if n is None:
            n = self.next_row
            self.next_row += 1
        self.rows.append(n)
        values = {
            column.name: taking_turns(column.values, n)
            for column in self.columns
            if column.values
        }
        values |= {
            "n": str(n),
            **({} if self.has_counter else {"id": str(n + 1)}),
            **given,
        }
        return f"INSERT INTO {self.name} ({', '.join(values)}) VALUES ({', '.join(values.values())})"

    def update(self, n, assignments):
        return f"UPDATE {self.name} SET {assignments} WHERE n = {n}"

    def pick(self, is_wanted=lambda _: True):
        """Statements that make sure of a row to change, and its number."""
        statements = []
        while not (
            rows := [
                n
                for n in self.rows
                if n >= UNTOUCHED_ROWS and n not in self.rekeyed_rows and is_wanted(n)
            ]
        ):
            statements.append(self.insert())
        return statements, self.chance.choice(rows)

    def steps(self, migrations):
        """These migrations and each kind of change, in a random order. A last row has the columns that result."""
        changes = [
            self.count_hit,
            self.set_values,
            self.set_large_value,
            self.change_key,
            self.delete,
            self.replace,
        ]
        statements = []
        for step in self.chance.sample(
            [*changes, *migrations], len(changes) + len(migrations)
        ):
            statements += self.migration(step()) if step in migrations else step()
        return [*statements, self.insert()]

    def count_hit(self):
        statements, n = self.pick(lambda n: n % 2)
        return [*statements, self.update(n, "hits = hits + 1")]

    def set_values(self):
        statements, n = self.pick()
        assignments = (
            f"{column.name} = {self.chance.choice(column.values)}"
            for column in self.typed
        )
        return [*statements, self.update(n, ", ".join(assignments))]

    def set_large_value(self):
        statements, n = self.pick(lambda n: n % 2)
        column = self.chance.choice(self.large)
        return [
            *statements,
            self.update(n, f"{column.name} = {self.chance.choice(column.values)}"),
        ]

    def change_key(self):
        statements, n = self.pick(lambda n: n % 2)
        self.rekeyed_rows.add(n)
        return [*statements, self.update(n, f"id = {self.next_id()}")]

    def delete(self):
        statements, n = self.pick()
        self.rows.remove(n)
        return [*statements, f"DELETE FROM {self.name} WHERE n = {n}"]

    def replace(self):
        statements, n = self.pick()
        self.rows.remove(n)
        return [
            *statements,
            f"BEGIN; DELETE FROM {self.name} WHERE n = {n}; {self.insert(n, hits='9')}; COMMIT",
        ]

    def special_rows(self):
        return []

    def next_id(self):
        return "id + 1000"

    def migration(self, statements):
        return statements

    def doubt(self, why, *columns, **more):
        self.doubts.append(Doubt(why, columns, **more))

    # The migrations that change no old row, or only in ways that the records tell.

    def harmless_migrations(self):
        return [
            self.add_with_default,
            self.add_fill_and_require,
            self.drop_optional,
            self.tune,
        ]

    def add_with_default(self):
        return [
            self.add("rank_", "int NOT NULL DEFAULT 7", ["1", "DEFAULT"]),
            self.add("remark", "varchar(9)", ["'r'"]),
        ]

    def add_fill_and_require(self):
        added = self.add("filled", "int", ["4"])
        return [
            added,
            f"UPDATE {self.name} SET filled = n",
            self.require("filled", "int"),
        ]

    def drop_optional(self):
        return [
            self.drop(self.chance.choice(self.typed).name),
            self.drop(self.large[-1].name),
        ]

    def tune(self):
        index = f"CREATE INDEX {self.name}_hits ON {self.name} (hits)"
        return [
            index,
            self.alter("ALTER COLUMN hits SET DEFAULT 1"),
            self.retype("note", "varchar(40)"),
        ]

    # The migrations that change old rows or keys, and log no rows for that.

    def doubtful_migrations(self):
        return [
            self.add_as_django_does,
            self.add_and_change_default,
            self.add_computed,
            self.add_generated,
            self.rename_column,
            self.swap_names,
            self.drop_and_add_again,
            self.expand_and_contract,
            self.round_prices,
            self.widen_key,
            self.drop_required,
        ]

    def add_as_django_does(self):
        self.doubt("a default fills old rows, and is dropped", "priority")
        return [
            self.add("priority", "int DEFAULT 3 NOT NULL", ["5"]),
            self.alter("ALTER COLUMN priority DROP DEFAULT"),
        ]

    def add_and_change_default(self):
        self.doubt("a default fills old rows, and is changed", "priority")
        return [
            self.add("priority", "int DEFAULT 3", ["5", "DEFAULT"]),
            self.alter("ALTER COLUMN priority SET DEFAULT 4"),
        ]

    def add_computed(self):
        self.doubt("an expression fills old rows", "computed")
        return [self.add("computed", self.chance.choice(self.COMPUTED))]

    def add_generated(self):
        self.doubt("a generated column is added", "thrice")
        return [self.add("thrice", "int GENERATED ALWAYS AS (n * 3) STORED")]

    def rename_column(self):
        self.doubt("a column is renamed", "renamed")
        # MySQL refuses that for the first large column, which a generated one may use.
        old = self.chance.choice(["note", *(column.name for column in self.large[1:])])
        return [self.rename(old, "renamed")]

    def swap_names(self):
        self.doubt("two columns swap their names", "left_", "right_")
        return [
            self.rename("left_", "spare"),
            self.rename("right_", "left_"),
            self.rename("spare", "right_"),
        ]

    def drop_and_add_again(self):
        self.doubt("a new column has the name of a dropped one", "right_")
        return [self.drop("right_"), self.add("right_", "int", ["30"])]

    def expand_and_contract(self):
        self.doubt("a filled column takes the name of a dropped one", "right_")
        added = self.add("right_new", "bigint", ["30"])
        return [
            added,
            f"UPDATE {self.name} SET right_new = right_ + 1",
            self.drop("right_"),
            self.rename("right_new", "right_"),
        ]

    def round_prices(self):
        self.doubt("a column's values are rounded", "price")
        return [self.retype("price", "decimal(10,1)")]

    def widen_key(self):
        self.doubt("the key gets another type", leaves_stale_rows=True)
        return [self.retype("id", self.wide_id())]

    def drop_required(self):
        self.doubt("the copies still require a dropped column", may_stop_jdbc=True)
        return [self.drop("legacy")]


def postgres_types(version):
    """Values in SQL by type, without those that Debezium's schemas have no place for: test_debezium.py has these."""
    types = {}
    for name, values in types_of(version).items():
        if re.match(f"{UNKNOWN}|varbit|timetz|money", name):
            continue
        # Debian's old ClickHouse reads the smallest double as zero.
        lost = "^2942|5e-324" + "|NaN|Infinity" * name.startswith("numeric")
        kept = [value for value in values if not re.search(lost, value)]
        lists = [
            value
            for value in arrays(name, kept)
            if not re.match(r"\[" + "|{NULL" * (name == "mood"), value)
        ]
        types |= {
            name: list(map(literal, kept)),
            f"{name}[]": list(map(literal, lists)),
        }
    return types


class PostgresTable(Table):
    COMPUTED = ("timestamptz DEFAULT now()", "int GENERATED BY DEFAULT AS IDENTITY")

    def __init__(self, chance, name, is_ordinary, version):
        super().__init__(chance, name, is_ordinary)
        self.is_full = chance.random() < 0.3
        # Hashes do not compress, so PostgreSQL stores these values of over 2 kB out of line.
        texts = [
            f"(SELECT string_agg(md5('{salt}' || g), '') FROM generate_series(1, 66) g)"
            for salt in "xy"
        ]
        for column, definition, template in [
            ("body", "text", "{}"),
            ("doc", "jsonb", "jsonb_build_object('text', {})"),
            ("bytes", "bytea", "convert_to({}, 'UTF8')"),
            (
                "numbers",
                "int[]",
                "ARRAY(SELECT hashtext(left({}, 9) || g) FROM generate_series(1, 520) g)",
            ),
        ]:
            if column == "body" or chance.random() < 0.6:
                first, second = map(template.format, texts)
                self.large.append(
                    Column(column, definition, ["NULL", first, "NULL", second])
                )
        self.large.append(Column("extra", "text", ["'small'", texts[0]]))
        self.columns += [
            Column("placed", "timestamptz", INSTANTS),
            Column(
                "fee",
                "money",
                ["1234.5::money", "(-7)::money", "1234567::money", "NULL"],
            ),
            Column("fees", "money[]", ["ARRAY[1234.5::money, NULL]", "NULL"]),
        ]
        self.add_random_columns(postgres_types(version), KEYS)
        self.add_special_columns(version)
        if not self.is_full:
            self.doubts.append(
                Doubt(
                    "a row may be gone before its large values are read again",
                    keyword="placeholder",
                )
            )

    def add_special_columns(self, version):
        self.maybe_add(Column("ticket", "bigint GENERATED ALWAYS AS IDENTITY"))
        generated = {
            "doubled": "int GENERATED ALWAYS AS (hits * 2 + n) STORED",
            "words": "tsvector GENERATED ALWAYS AS (to_tsvector('simple', left(body, 40))) STORED",
        }
        # No publication can have a table whose identity includes a virtual column.
        if version >= 18 and not self.is_full:
            generated["half"] = "int GENERATED ALWAYS AS (n / 2 + hits) VIRTUAL"
        for name, definition in generated.items():
            is_published = version >= 18 and definition.endswith("STORED")
            doubt = Doubt(
                "the server does not publish a generated column",
                (name,),
                spares_jdbc=True,
                keyword=name,
            )
            self.maybe_add(Column(name, definition), None if is_published else doubt)
        if self.chance.random() < 0.3:
            # Debezium has no mapping for this type, so it arrives as its text.
            self.maybe_add(Column("position_", "pg_lsn", ["'0/1'"]))

    def maybe_add(self, column, doubt=None):
        if self.chance.random() < 0.5 and not (doubt and self.is_ordinary):
            self.columns.insert(self.chance.randrange(len(self.columns)), column)
            self.doubts += filter(None, [doubt])

    def create(self):
        return super().create() + [self.alter("REPLICA IDENTITY FULL")] * self.is_full

    def id_definition(self):
        return "int GENERATED ALWAYS AS IDENTITY" if self.has_counter else "int"

    def wide_id(self):
        return "bigint"

    def next_id(self):
        return "DEFAULT" if self.has_counter else super().next_id()

    def require(self, name, _type):
        return self.alter(f"ALTER COLUMN {name} SET NOT NULL")

    def retype(self, name, new_type):
        return self.alter(f"ALTER COLUMN {name} TYPE {new_type}")

    def migration(self, statements):
        return (
            [f"BEGIN; {'; '.join(statements)}; COMMIT"]
            if self.chance.random() < 0.5
            else statements
        )

    def doubtful_migrations(self):
        return [*super().doubtful_migrations(), self.change_key_twice]

    def change_key_twice(self):
        """No later read finds the row under its second key."""
        statements, n = self.pick(lambda n: n % 2)
        if not self.is_full:
            self.doubts.append(
                Doubt(
                    "a changed key comes without the large values",
                    may_stop_jdbc=True,
                    keyword="placeholder",
                )
            )
        return statements + [self.update(n, f"id = {self.next_id()}")] * 2


class MySqlTable(Table):
    COMPUTED = ("int DEFAULT (n * 3)",)
    KEYS = (
        "bigint",
        "varchar(300)",
        "binary(4)",
        "decimal(10,2)",
        "date",
        "datetime(6)",
        "timestamp(3)",
    )

    def __init__(self, chance, name, is_ordinary, zone):
        super().__init__(chance, name, is_ordinary)
        self.zone = zone
        # The log gives a length in one to four bytes. Only one row is huge, since tests run an unoptimised Connect.
        texts = ["repeat('large', 60)", "repeat('é😀', 50)"]
        self.large = [
            Column("body", "longtext", ["NULL", texts[0], "''", texts[1]]),
            Column("doc", "json", ["NULL", f"json_object('text', {texts[0]})"]),
            Column("bytes", "longblob", ["''", "repeat(0x00ff, 200)"]),
        ]
        self.columns.append(Column("placed", "timestamp NULL", INSTANTS))
        self.add_random_columns(
            {
                name: values
                for name, values in binlog.TYPES.items()
                if name != "longtext"
            },
            self.KEYS,
        )
        for column, expression in [
            ("doubled", "hits * 2 + n"),
            ("day_", "dayofmonth(placed)"),
            ("size", "length(body)"),
        ]:
            if chance.random() < 0.6:
                storage = chance.choice(["VIRTUAL", "STORED"])
                self.columns.append(
                    Column(column, f"int GENERATED ALWAYS AS ({expression}) {storage}")
                )

    def id_definition(self):
        return "int AUTO_INCREMENT" if self.has_counter else "int"

    def wide_id(self):
        return "bigint NOT NULL" + " AUTO_INCREMENT" * self.has_counter

    def next_id(self):
        # Above the counter, an id would collide with a later row in MariaDB, and move the counter in MySQL.
        return "-id"

    def require(self, name, same_type):
        return self.retype(name, f"{same_type} NOT NULL")

    def retype(self, name, new_type):
        statement = self.alter(f"MODIFY {name} {new_type}")
        if self.zone != "SYSTEM":
            return statement
        # MySQL copies a TIMESTAMP through its local time. That moves a repeated time by an hour, without an event.
        repeated = "placed = '2024-10-27 02:30:00'"
        return f"{statement}; UPDATE {self.name} SET hits = hits + 1 WHERE {repeated}"

    def special_rows(self):
        statements = [self.update(1, "body = repeat('huge', 16500)")] * self.is_ordinary
        # The clocks of the system's zone show this time twice.
        for offset in ["+02:00", "+01:00"] * (self.zone == "SYSTEM"):
            inserted = self.insert(placed="'2024-10-27 02:30:00'")
            statements.append(
                f"SET time_zone = '{offset}'; {inserted}; SET time_zone = DEFAULT"
            )
        return statements


class Application:
    """`ddl` makes the tables, `setup` precedes the capture, and `rounds` follow its first snapshot."""

    def __init__(self, chance, tables):
        self.tables = tables
        definitions = {table.name: table.create() for table in tables}
        self.ddl = [
            statement for statements in definitions.values() for statement in statements
        ]
        first = {
            table.name: definitions[table.name]
            + [table.insert() for _ in range(FIRST_ROWS)]
            + table.special_rows()
            for table in tables
        }
        # The application may create its last table while the capture runs.
        late = first.pop(tables[-1].name) if chance.random() < 0.5 else []
        self.setup = [
            statement for statements in first.values() for statement in statements
        ]
        harmless = {
            table.name: chance.sample(table.harmless_migrations(), 2)
            for table in tables
        }
        self.rounds = [self.make_round(chance, late, harmless)]
        kinds = chance.sample(range(len(tables[0].doubtful_migrations())), len(tables))
        doubtful = {
            table.name: [table.doubtful_migrations()[kind]] * (not table.is_ordinary)
            for table, kind in zip(tables, kinds, strict=True)
        }
        self.rounds.append(self.make_round(chance, [], doubtful))

    def make_round(self, chance, first, migrations):
        queues = [table.steps(migrations[table.name]) for table in self.tables]
        statements = list(first)
        while queues := [queue for queue in queues if queue]:
            statements.append(chance.choice(queues).pop(0))
        doubts = {table.name: list(table.doubts) for table in self.tables}
        last_rows = {table.name: table.next_row - 1 for table in self.tables}
        return Round(statements, doubts, last_rows, is_backlog=chance.random() < 0.4)


class PostgresApplication(Application):
    def __init__(self, seed, version):
        chance = random.Random(seed)
        self.has_post_processor = chance.random() < 0.6
        self.publication_mode = chance.choice(["filtered", "all_tables"])
        money = chance.choice(MONEY_LOCALES)
        self.source_settings, self.copy_settings = (
            self.database_settings(chance, money) for _ in range(2)
        )
        super().__init__(
            chance,
            [
                PostgresTable(chance, f"t{at}", at == 0, version)
                for at in range(table_count(seed))
            ],
        )
        # PostgreSQL rejects their updates and deletions once a publication has them.
        unpublishable = {"keyless": "CREATE TABLE keyless (n int)"}
        if version >= 18:
            virtual = "CREATE TABLE halved (n int PRIMARY KEY, half int GENERATED ALWAYS AS (n / 2) VIRTUAL)"
            unpublishable["halved"] = (
                f"{virtual}; ALTER TABLE halved REPLICA IDENTITY FULL"
            )
        self.unpublishable_table = chance.choice(sorted(unpublishable))
        self.unpublishable_ddl = unpublishable[self.unpublishable_table]

    @staticmethod
    def database_settings(chance, money):
        return {
            "TimeZone": chance.choice(
                [
                    "Europe/Zurich",
                    "America/Los_Angeles",
                    "Asia/Kathmandu",
                    "Pacific/Kiritimati",
                ]
            ),
            "DateStyle": chance.choice(["ISO, MDY", "SQL, DMY", "German"]),
            "IntervalStyle": chance.choice(["postgres", "iso_8601", "sql_standard"]),
            "bytea_output": chance.choice(["hex", "escape"]),
            "extra_float_digits": chance.choice(["1", "0", "-3"]),
            "lc_monetary": money,
            "lc_numeric": money,
        }


class MySqlApplication(Application):
    def __init__(self, seed):
        chance = random.Random(seed)
        self.settings = {
            "time_zone": chance.choice(["SYSTEM", "SYSTEM", "-08:00", "+05:45"]),
            "lc_time_names": chance.choice(["en_US", "de_DE"]),
            "binlog_row_metadata": chance.choice(["MINIMAL", "FULL"]),
        }
        super().__init__(
            chance,
            [
                MySqlTable(chance, f"t{at}", at == 0, self.settings["time_zone"])
                for at in range(table_count(seed))
            ],
        )
