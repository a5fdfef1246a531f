"""Seeded chains of queries, each with the same question to DuckDB.

Every stream and table has the columns k (its key), g and v, so that any step can follow any other. DuckDB has a further
column ts. In a stream, that is the row's time. A table has all its rows once for each time of the run, as they were then.
"""

import random
from collections import Counter
from dataclasses import dataclass, field
from enum import Enum, auto

import duckdb
from random_inputs import STREAMS, TABLES, Record, Setup, Trouble

OTHER = {"k": "g", "g": "k"}


class Shape(Enum):
    STREAM = auto()
    TABLE = auto()
    WINDOWS = auto()


@dataclass(eq=False)
class Relation:
    """A source, or the result of a query."""

    name: str
    shape: Shape
    # DuckDB's query for its rows.
    batch: str
    statements: list[str] = field(default_factory=list)
    sources: list[Relation] = field(default_factory=list)
    # Whether some rows appear only after later ones have closed their window.
    holds_rows: bool = False
    joins: bool = False

    def __str__(self) -> str:
        return self.name

    def lineage(self) -> list[Relation]:
        """All that it depends on, and then itself."""
        return list(dict.fromkeys([*(earlier for source in self.sources for earlier in source.lineage()), self]))

    def is_delayed(self) -> bool:
        return any(relation.holds_rows for relation in self.lineage())


@dataclass
class Answer:
    relation: Relation
    # The pull query that has to return the rows.
    pull: str
    rows: Counter


def batch_answers(relations: list[Relation], records: list[Record], start_ms: int, span_ms: int) -> list[Answer]:
    """Each relation has to follow its sources in `relations`. The rows after `span_ms` only close windows."""
    end_ms = start_ms + span_ms
    rows = [(record.to.topic, record.key, record.g, record.v, start_ms + record.time_ms) for record in records]
    values = ", ".join(map(repr, rows)).replace("None", "NULL")
    answers = []
    with duckdb.connect(config={"threads": 1}) as db:
        db.execute(f"CREATE TABLE records (topic VARCHAR, k VARCHAR, g VARCHAR, v BIGINT, ts BIGINT); INSERT INTO records VALUES {values}")
        db.execute("CREATE TABLE times AS SELECT DISTINCT ts FROM records")
        for relation in relations:
            columns = "k, WINDOWSTART, WINDOWEND, n, v" if relation.shape == Shape.WINDOWS else "k, g, v, ts"
            db.execute(f"CREATE TABLE {relation} AS SELECT * FROM ({relation.batch}) named ({columns})")
            if relation.shape == Shape.WINDOWS:
                pull = batch = f"SELECT * FROM {relation} WHERE WINDOWSTART < {end_ms}"
            elif relation.shape == Shape.TABLE:
                pull = f"SELECT k, g, v FROM {relation}"
                batch = f"{pull} WHERE ts = (SELECT MAX(ts) FROM times)"
            else:
                pull = f"SELECT k, g, v, ROWTIME AS ts FROM {relation}"
                batch = f"SELECT * FROM {relation}"
                # Nothing closes the join windows of the last rows.
                if any(earlier.joins for earlier in relation.lineage()):
                    pull += f" WHERE ROWTIME < {end_ms}"
                    batch += f" WHERE ts < {end_ms}"
            answers.append(Answer(relation, pull, Counter(db.execute(batch).fetchall())))
    return answers


def source(topic: str) -> Relation:
    if topic in STREAMS:
        return Relation(topic, Shape.STREAM, f"SELECT k, g, v, ts FROM records WHERE topic = '{topic}'")
    latest = "ROW_NUMBER() OVER (PARTITION BY k, times.ts ORDER BY r.ts DESC) = 1"
    versions = f"SELECT k, g, v, times.ts FROM records r JOIN times ON r.ts <= times.ts WHERE topic = '{topic}' QUALIFY {latest}"
    return Relation(topic, Shape.TABLE, f"SELECT * FROM ({versions}) WHERE v IS NOT NULL")


def group_columns(key: str, value: str) -> str:
    """The new g begins as the key does, so that rows from the future keep to themselves."""
    return f"{key} AS k, CONCAT(SUBSTRING({key}, 1, 1), CAST(COUNT(*) % 6 AS VARCHAR)) AS g, {value} + COUNT(*) * 1400 AS v"


class QueryChains:
    """At least `query_count` queries. `relations` has the sources, and then the results in the order of their creation."""

    def __init__(self, setup: Setup, query_count: int) -> None:
        self.setup = setup
        self.random = random.Random(f"queries {setup.seed}")
        self.sources = {topic: source(topic) for topic in STREAMS + TABLES}
        self.queries: list[Relation] = []
        # A row that is out of order, or comes in a burst, sees a table as it is when the row arrives.
        self.punctual_stream = None if setup.disorder else self.sources["c" if setup.follows_clock else "a"]
        # The first queries are those that each trouble is most likely to affect.
        if Trouble.FOREIGN_KEYS in setup.troubles and self.punctual_stream:
            self.windows(self.lookup(self.punctual_stream, self.table_step(self.table_join(self.sources["t"], "g"))))
        if Trouble.PARTITIONERS in setup.troubles:
            self.stream_totals("k")
            self.random.choice([self.filtered_table, self.table_totals])(self.sources["u"])
        if Trouble.BURSTS in setup.troubles:
            self.windows(self.sources["a"], "g")
        while len(self.queries) < query_count:
            self.add_chain()
        self.relations = [*self.sources.values(), *self.queries]

    def add_chain(self) -> None:
        if self.random.random() < 0.15:
            self.table_step(self.table_join(self.table(), self.random.choice("kg")))
            return
        steps = [self.filtered, self.rekeyed, self.rekeyed, self.merged, self.stream_join, self.stream_join, self.three_way_join]
        stream = self.sources["a"]
        if self.punctual_stream is stream:
            steps += [lambda stream: self.lookup(stream, self.table())] * 3
        elif self.punctual_stream and self.random.random() < 0.3:
            stream = self.lookup(self.punctual_stream, self.table())
        for _ in range(self.random.randint(0, 2)):
            stream = self.random.choice(steps)(stream)
        self.windows(stream)

    def create(self, shape: Shape, select: str, batch: str, sources: list[Relation], **traits: bool) -> Relation:
        name = f"q{len(self.queries)}"
        statement = f"CREATE {'STREAM' if shape == Shape.STREAM else 'TABLE'} {name} AS {select};"
        self.queries.append(Relation(name, shape, batch, [statement], sources, **traits))
        return self.queries[-1]

    def span(self, units: int) -> str:
        return f"{units * self.setup.unit_ms} MILLISECONDS"

    def grace(self) -> str:
        return f"GRACE PERIOD {self.span(self.setup.disorder + self.random.choice([0, 0, 5]))}"

    def filtered(self, stream: Relation) -> Relation:
        rest = f"FROM {stream} WHERE v % {self.random.choice([2, 7])} = 0"
        return self.create(Shape.STREAM, f"SELECT k, g, v {rest}", f"SELECT * {rest}", [stream])

    def rekeyed(self, stream: Relation) -> Relation:
        return self.create(Shape.STREAM, f"SELECT g AS k, k AS g, v FROM {stream} PARTITION BY g", f"SELECT g, k, v, ts FROM {stream}", [stream])

    def merged(self, stream: Relation) -> Relation:
        batch = f"SELECT * FROM {stream} UNION ALL SELECT * FROM c"
        merged = self.create(Shape.STREAM, f"SELECT k, g, v FROM {stream}", batch, [stream, self.sources["c"]])
        merged.statements.append(f"INSERT INTO {merged} SELECT k, g, v FROM c;")
        return merged

    def stream_join(self, stream: Relation) -> Relation:
        kind = self.random.choice(["INNER", "LEFT", "RIGHT", "FULL OUTER"])
        left, right = self.random.choices("kg", k=2)
        before, after = self.random.choices([0, 4, 15], k=2)
        unit_ms = self.setup.unit_ms
        key = {"RIGHT": f"r.{right}", "FULL OUTER": "ROWKEY"}.get(kind, f"l.{left}")
        columns = f"COALESCE(l.{OTHER[left]}, r.{OTHER[right]}) AS g, COALESCE(l.v, 1) * 3 + COALESCE(r.v, 1000) AS v"
        return self.create(
            Shape.STREAM,
            f"SELECT {key} AS k, {columns} FROM {stream} l {kind} JOIN b r"
            f" WITHIN ({self.span(before)}, {self.span(after)}) {self.grace()} ON l.{left} = r.{right}",
            f"SELECT COALESCE(l.{left}, r.{right}), {columns}, GREATEST(l.ts, r.ts) FROM {stream} l {kind} JOIN b r"
            f" ON l.{left} = r.{right} AND r.ts BETWEEN l.ts - {before * unit_ms} AND l.ts + {after * unit_ms}",
            [stream, self.sources["b"]],
            holds_rows=kind != "INNER",
            joins=True,
        )

    def three_way_join(self, stream: Relation) -> Relation:
        first, second = self.random.choices(["INNER", "LEFT"], k=2)
        key = self.random.choice("kg")
        unit_ms = self.setup.unit_ms
        columns = f"l.{key} AS k, l.{OTHER[key]} AS g, l.v + COALESCE(b.v, 1000) + COALESCE(c.v, 5000) AS v"
        return self.create(
            Shape.STREAM,
            f"SELECT {columns} FROM {stream} l {first} JOIN b WITHIN {self.span(9)} {self.grace()} ON l.k = b.k"
            f" {second} JOIN c WITHIN {self.span(5)} {self.grace()} ON l.{key} = c.k",
            f"SELECT {columns}, GREATEST(l.ts, b.ts, c.ts) FROM {stream} l {first} JOIN b ON l.k = b.k AND ABS(l.ts - b.ts) <= {9 * unit_ms}"
            f" {second} JOIN c ON l.{key} = c.k AND ABS(GREATEST(l.ts, b.ts) - c.ts) <= {5 * unit_ms}",
            [stream, self.sources["b"], self.sources["c"]],
            holds_rows="LEFT" in (first, second),
            joins=True,
        )

    def lookup(self, stream: Relation, table: Relation) -> Relation:
        kind = self.random.choice(["INNER", "LEFT"])
        key = self.random.choice("kg")
        columns = f"l.{key} AS k, l.{OTHER[key]} AS g, l.v + COALESCE(r.v, 1000) * 14 AS v"
        join = f"FROM {stream} l {kind} JOIN {table} r ON l.{key} = r.k"
        return self.create(Shape.STREAM, f"SELECT {columns} {join}", f"SELECT {columns}, l.ts {join} AND l.ts = r.ts", [stream, table], joins=True)

    def table(self) -> Relation:
        """A table whose changes are written before the stream rows of their time."""
        # A burst would change an aggregate after other rows have looked it up.
        if not self.setup.follows_clock and self.random.random() < 0.3:
            table = self.stream_totals(self.random.choice("kg"))
        else:
            table = self.sources[self.random.choice(TABLES)]
        for _ in range(self.random.choice([0, 0, 1, 2])):
            table = self.table_step(table)
        return table

    def table_step(self, table: Relation) -> Relation:
        steps = [self.filtered_table, self.table_totals, lambda left: self.table_join(left, "k")]
        if Trouble.FOREIGN_KEYS in self.setup.troubles:
            steps += [lambda left: self.table_join(left, "g"), self.referred_to, self.three_way_table_join]
        return self.random.choice(steps)(table)

    def other_table(self, table: Relation) -> Relation:
        """ksqlDB does not join a source with itself."""
        return self.sources[self.random.choice([topic for topic in TABLES if topic != table.name])]

    def filtered_table(self, table: Relation) -> Relation:
        rest = f"FROM {table}{self.random.choice(['', ' WHERE v % 5 <> 1'])}"
        return self.create(Shape.TABLE, f"SELECT k, g, v {rest}", f"SELECT * {rest}", [table])

    def table_totals(self, table: Relation) -> Relation:
        columns = group_columns("g", "SUM(v)")
        select = f"SELECT {columns} FROM {table} GROUP BY g HAVING COUNT(*) > 0"
        return self.create(Shape.TABLE, select, f"SELECT {columns}, ts FROM {table} GROUP BY {table}.g, ts", [table])

    def stream_totals(self, key: str) -> Relation:
        """A lookup by stream a gets each change with the very row that causes it."""
        is_in_order = not self.setup.disorder and not self.setup.follows_clock
        value, batch_value = self.random.choice([("SUM(v)", "SUM(v)"), *[("LATEST_BY_OFFSET(v)", "ARG_MAX(v, a.ts)")] * is_in_order])
        return self.create(
            Shape.TABLE,
            f"SELECT {group_columns(key, value)} FROM a GROUP BY {key}",
            f"SELECT {group_columns(f'a.{key}', batch_value)}, times.ts FROM a JOIN times ON a.ts <= times.ts GROUP BY a.{key}, times.ts",
            [self.sources["a"]],
        )

    def table_join(self, left: Relation, key: str, right: Relation | None = None) -> Relation:
        """With the key g, it is a join by a foreign key."""
        right = right or self.other_table(left)
        columns = "l.k AS k, COALESCE(r.g, l.g) AS g, l.v * 3 + COALESCE(r.v, 1000) AS v"
        join = f"FROM {left} l {self.random.choice(['INNER', 'LEFT'])} JOIN {right} r ON l.{key} = r.k"
        return self.create(Shape.TABLE, f"SELECT {columns} {join}", f"SELECT {columns}, l.ts {join} AND l.ts = r.ts", [left, right])

    def referred_to(self, table: Relation) -> Relation:
        return self.table_join(self.other_table(table), "g", table)

    def three_way_table_join(self, table: Relation) -> Relation:
        """ksqlDB allows a foreign key only in the first of several joins."""
        left = self.filtered_table(table) if table.name in TABLES else table
        first, second = self.random.choices(["INNER", "LEFT"], k=2)
        columns = "l.k AS k, COALESCE(u.g, l.g) AS g, l.v + COALESCE(u.v, 1000) * 3 + COALESCE(t.v, 5000) AS v"
        return self.create(
            Shape.TABLE,
            f"SELECT {columns} FROM {left} l {first} JOIN u ON l.g = u.k {second} JOIN t ON l.k = t.k",
            f"SELECT {columns}, l.ts FROM {left} l {first} JOIN u ON l.g = u.k AND l.ts = u.ts {second} JOIN t ON l.k = t.k AND l.ts = t.ts",
            [left, self.sources["t"], self.sources["u"]],
        )

    def windows(self, stream: Relation, key: str | None = None) -> Relation:
        key = key or self.random.choice("kg")
        units = self.random.choice([4, 10, 30])
        size = units * self.setup.unit_ms
        shape = self.random.choice(["TUMBLING", "HOPPING", "SESSION"])
        if shape == "SESSION":
            window = self.span(units)
            by_time = f"OVER (PARTITION BY {key} ORDER BY ts)"
            starts = f"SELECT *, COALESCE(ts - LAG(ts) {by_time} > {size}, true)::INT AS is_start FROM {stream}"
            batch = (
                f"SELECT {key}, MIN(ts), MAX(ts), COUNT(*), SUM(v) FROM (SELECT *, SUM(is_start) {by_time} AS s FROM ({starts})) GROUP BY {key}, s"
            )
        else:
            hop = size if shape == "TUMBLING" else size // 2
            window = f"SIZE {self.span(units)}" + (f", ADVANCE BY {hop} MILLISECONDS" if hop < size else "")
            rows = " UNION ALL ".join(f"SELECT *, ts // {hop} * {hop} - {back} AS s FROM {stream}" for back in range(0, size, hop))
            batch = f"SELECT {key}, s, s + {size}, COUNT(*), SUM(v) FROM ({rows}) GROUP BY {key}, s"
        emit = self.random.choice(["CHANGES", "FINAL"])
        select = f"SELECT {key} AS k, COUNT(*) AS n, SUM(v) AS v FROM {stream} WINDOW {shape} ({window}, {self.grace()}) GROUP BY {key} EMIT {emit}"
        return self.create(Shape.WINDOWS, select, batch, [stream], holds_rows=emit == "FINAL")
