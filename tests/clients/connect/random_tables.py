"""Random tables over PostgreSQL's types, their changes, and the settings of a connector that captures them."""

import random
import re
from dataclasses import dataclass, field

EXTENSIONS = """
    CREATE EXTENSION hstore; CREATE EXTENSION citext; CREATE EXTENSION ltree;
    CREATE TYPE mood AS ENUM ('good', 'é "bad"'); CREATE TYPE couple AS (a int, b text);
    CREATE DOMAIN code AS varchar(8); CREATE DOMAIN mail AS code; CREATE DOMAIN cents AS numeric(10, 2);
"""
TEXTS = ["a", "", " b ", "NULL", "é😀\t\r\n", "'\"\\{,}"]
FLOATS = ["0.1", "0", "-0", "-1.5", "NaN", "Infinity", "-Infinity"]
TIMES = ["12:34:56.789012", "00:00:00", "23:59:59.999", "24:00:00"]
DAYS = ["2024-02-29", "1970-01-01", "1969-12-31", "1582-10-10", "0001-01-01", "0044-03-15 BC", "9999-12-31", "10000-01-01"]
INSTANTS = [*(f"{day} 23:59:58.999001" for day in DAYS), "1970-01-01 00:00:00", "4713-01-01 BC 00:00:00",
            "294246-12-31 00:00:00", "294276-12-31 23:59:59", "infinity", "-infinity"]
DOCUMENTS = ['{"b": [1, 2.50], "a": "é\\n"}', "{}", "null", '""', "123456789012345678901234567890"]

LONG = "l" * 50

# Each type with its values; the first is an ordinary one. `refcursor` is missing, since Debezium tries to fetch it.
TYPES = {
    "bool": ["t", "f"],
    "int2": ["1", "0", "-32768", "32767"],
    "int4": ["1", "0", "-2147483648", "2147483647"],
    "int8": ["9007199254740993", "0", "-9223372036854775808", "9223372036854775807"],
    "float4": [*FLOATS, "3.4028235e38", "1e-45", "16777216"],
    "float8": [*FLOATS, "1.7976931348623157e308", "5e-324", "1e7"],
    "numeric": ["123.4560", "0", "-1000", "0.0000001", "9" * 200 + "." + "9" * 200, "NaN"],
    "numeric(10,2)": ["1.5", "0", "-0.01", "99999999.99", "-99999999.99", "NaN"],
    "numeric(40,0)": ["128", "0", "-128", "9" * 40],
    "numeric(12,12)": ["0.5", "0", "-0.000000000001"],
    "money": ["1234.5", "0", "-0.01", "92233720368547758.07", "-92233720368547758.08"],
    "text": [*TEXTS, LONG], "varchar": [*TEXTS, LONG], "varchar(7)": TEXTS, "char(7)": TEXTS, "name": TEXTS, '"char"': ["a", "", "\\"],
    "bytea": ["\\xfbff00", "", "\\x00", "\\x225c", LONG],
    "date": [*DAYS, "4713-01-01 BC", "5874897-12-31", "infinity", "-infinity"],
    "time": TIMES, "time(0)": TIMES, "time(3)": TIMES,
    "timetz": ["12:34:56.789012+02", "00:00:00+15:59", "23:59:59.9-15:59", "24:00:00+00", "00:00:10+00"],
    "timestamp": INSTANTS, "timestamp(0)": INSTANTS, "timestamp(3)": INSTANTS, "timestamp(4)": INSTANTS,
    "timestamptz": ["2024-02-29 12:00:00.5+05:45", *INSTANTS], "timestamptz(0)": INSTANTS, "timestamptz(3)": INSTANTS,
    "interval": ["1 year 2 mons -3 days 04:05:06.7", "0", "-00:00:00.000001", "100000:00:00", "178000000 years", "-178000000 years"],
    "interval day to second(1)": ["1 day 00:00:01.5", "-1 day"],
    "bit(1)": ["1", "0"], "bit(10)": ["1010101011", "0000000000", "0000000001", "1111111111"],
    "varbit": ["101", "", "0", "000000001", "1" * 300], "varbit(1)": ["1", "0"], "varbit(9)": ["101", "0", "100000000"],
    "uuid": ["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11", "00000000-0000-0000-0000-000000000000", "f" * 32],
    "json": DOCUMENTS, "jsonb": DOCUMENTS, "jsonpath": ["$.a[*]"], "xml": ["<a b='é'>&amp;</a>", "", LONG],
    "inet": ["10.0.0.1", "0.0.0.0/0", "::ffff:1.2.3.4/100"], "cidr": ["10.0.0.0/8", "::/0"],
    "macaddr": ["08:00:2b:01:02:03"], "macaddr8": ["ff:ff:ff:ff:ff:ff:ff:ff"],
    "int4range": ["[1,5)", "empty", "(,)"], "int8range": ["[-9223372036854775808,0]", "empty"], "numrange": ["(1.50,2]", "(,0)"],
    "daterange": ["[2024-01-01,2024-02-01)", "[-infinity,infinity]"], "tsrange": ["[2024-01-01 12:00:00.5,)", "empty"],
    "tstzrange": ["[2024-01-01 12:00:00+02,infinity)", "(,)"],
    "point": ["(1,-2.5)", "(0,0)", "(1e308,-1e-308)", "(NaN,Infinity)"], "line": ["{1,-1,0.5}", "{0,1e300,0}"],
    "lseg": ["[(0,0),(1,-2.5)]", "[(1,1),(1,1)]"], "box": ["(2,3.5),(-1,0)", "(0,0),(0,0)"],
    "path": ["[(0,0),(1,1),(2,0.5)]", "((0,0),(1,1))", "[(1,1)]"], "polygon": ["((0,0),(1,1),(2,0.5))", "((1,1))"],
    "circle": ["<(1,-2),3.5>", "<(0,0),0>"],
    "tsvector": ["a:1A fat:2 'it''s'", "", LONG], "tsquery": ["a & !b"],
    "oid": ["12", "0", "4294967295"], "regclass": ["pg_class"], "regtype": ["int4"], "pg_lsn": ["0/1", "FFFFFFFF/FFFFFFFF"],
    "xid": ["7"], "xid8": ["7"], "cid": ["7"], "tid": ["(1,2)"], "pg_snapshot": ["10:20:10,14"],
    "mood": ["good", 'é "bad"'], "couple": ['(1,"a b")', "(,)"], "code": TEXTS, "mail": TEXTS, "cents": ["1.5", "-99999999.99"],
    "hstore": ['b=>"é \\"c\\"", aa=>NULL, ""=>""', ""], "citext": ["Ab", "", LONG], "ltree": ["a.b", "", LONG],
}
# What later versions add.
SINCE = {
    14: {"int4multirange": ["{[1,3),[5,7)}", "{}"], "numeric": ["Infinity", "-Infinity"]},
    15: {"numeric(3,-2)": ["1200", "0", "-99900"], "numeric(2,4)": ["0.0012", "0"]},
    17: {"interval": ["infinity", "-infinity"]},
}
# Types whose values keep rows apart in every mode.
KEYS = ["bool", "int2", "int8", "numeric(40,0)", "text", "char(7)", "bytea", "date", "timestamp(3)", "timestamptz", "uuid", "mood",
        "code", "inet"]
# Debezium reads some values of these as null, and ends its task if the column is NOT NULL.
FRAGILE = ["name", "path", "polygon", "pg_snapshot", "couple", "jsonpath", "tsquery", "int4multirange"]
SHAPES = ["primary", "composite", "unique", "identity", "named", "none"]
MODES = {
    "decimal.handling.mode": ["precise", "double", "string"],
    "time.precision.mode": ["adaptive", "adaptive_time_microseconds", "connect"],
    "binary.handling.mode": ["bytes", "base64", "base64-url-safe", "hex"],
    "hstore.handling.mode": ["json", "map"],
    "interval.handling.mode": ["numeric", "string"],
    "include.unknown.datatypes": [False, True],
    "tombstones.on.delete": [True, False],
    "skipped.operations": ["t", "none", "u,t", "d"],
    "unavailable.value.placeholder": ["__debezium_unavailable_value", "hex:3f21"],
    "schema.name.adjustment.mode": ["none", "avro"],
    "field.name.adjustment.mode": ["none", "avro"],
    "topic.delimiter": [".", "_"],
    "skip.messages.without.change": [False, True],
    "provide.transaction.metadata": [False, True],
    "value.converter.replace.null.with.default": [False, True],
}
# The number of the row with a large value.
LARGE = 99
MASKS = ["column.mask.with.3.chars", "column.truncate.to.1.chars", "column.mask.hash.SHA-256.with.salt.pepper",
         "column.mask.hash.v2.MD5.with.salt.pepper"]


def literal(text):
    return "NULL" if text is None else "'" + text.replace("'", "''") + "'"


@dataclass
class Column:
    name: str
    type: str
    # As PostgreSQL reads them. The rows take them in turn.
    values: list
    required: bool = False
    default: str | None = None
    mask: str | None = None

    def definition(self):
        default = "" if self.default is None else f" DEFAULT {literal(self.default)}"
        return f'"{self.name}" {self.type}{" NOT NULL" * self.required}{default}'

    def value(self, n):
        """The row with a large value gets the longest."""
        return max(self.values, key=lambda value: len(value or "")) if n == LARGE else self.values[n % len(self.values)]


@dataclass
class Table:
    """Each has the columns `n`, which numbers its rows, `k` for keys of two columns, `large`, `step` and `twice`."""

    schema: str
    name: str
    columns: list
    shape: str
    is_full: bool
    # Whether its arrays have two dimensions. Debezium takes these for changed in every update.
    is_nested: bool = False

    def __str__(self):
        return f"{self.schema}.{self.name}"

    def count(self):
        return max(4, *(len(column.values) for column in self.columns))

    def create(self):
        key = {"primary": ", PRIMARY KEY (n)", "composite": ", PRIMARY KEY (k, n)", "none": "", "named": ", PRIMARY KEY (n, k)"}
        key = key.get(self.shape, f", CONSTRAINT {self.name}_key UNIQUE (k, n)")
        identity = "FULL" if self.is_full else f"USING INDEX {self.name}_key" if self.shape == "identity" else "DEFAULT"
        # In a row with a large value, PostgreSQL moves all values of some size out of line.
        return f"""
            CREATE TABLE {self} (n int NOT NULL, step int, twice int GENERATED ALWAYS AS (n * 2) STORED, large text,
                {", ".join(column.definition() for column in self.columns)}{key}) WITH (toast_tuple_target = 128);
            ALTER TABLE {self} ALTER large SET STORAGE EXTERNAL, REPLICA IDENTITY {identity};
            {self.insert(range(self.count()))}"""

    def insert(self, numbers, large="NULL"):
        names = ", ".join(f'"{column.name}"' for column in self.columns)
        rows = (f"({n}, {large}, {', '.join(literal(column.value(n)) for column in self.columns)})" for n in numbers)
        return f"INSERT INTO {self} (n, large, {names}) VALUES {', '.join(rows)};"

    def changes(self):
        """Every value comes once more as a change, and some in rows that are updated, renumbered and deleted."""
        count = self.count()
        return f"""
            BEGIN; {self.insert(range(count, 2 * count))} COMMIT;
            BEGIN; {self.insert([LARGE], "repeat('large', 500)")}
            UPDATE {self} SET step = 1 WHERE n IN (0, {LARGE});
            UPDATE {self} SET step = step WHERE n IN (1, 4) AND {not self.is_nested};
            UPDATE {self} SET n = -1 WHERE n = 2;
            DELETE FROM {self} WHERE n = 3; COMMIT;
            ALTER TABLE {self} ADD late int; {self.insert([2 * count])}"""


@dataclass
class Capture:
    """A connector with a schema of its own. The table `done` gets the last change."""

    name: str
    settings: dict
    # PostgreSQL's.
    version: int
    tables: list = field(default_factory=list)

    def topic(self, *parts):
        return self.settings["topic.delimiter"].join([self.name, *parts])

    def create(self):
        # Without it, PostgreSQL 18 refuses updates under the identity FULL.
        options = " WITH (publish_generated_columns = stored)" * (self.version >= 18)
        return f"""CREATE SCHEMA {self.name}; CREATE TABLE {self.name}.done (n int PRIMARY KEY); CREATE TABLE {self.name}.emptied (n int);
            INSERT INTO {self.name}.emptied VALUES (0); {"".join(table.create() for table in self.tables)}
            CREATE PUBLICATION {self.name} FOR TABLE {self.name}.done, {self.name}.emptied, {", ".join(map(str, self.tables))}{options};"""

    def changes(self):
        emptied = f"BEGIN; INSERT INTO {self.name}.emptied VALUES (1); TRUNCATE {self.name}.emptied; COMMIT;"
        return "".join(table.changes() for table in self.tables) + emptied + f"INSERT INTO {self.name}.done VALUES (1);"


def types_of(version):
    types = dict(TYPES)
    for since, added in SINCE.items():
        types |= {name: [*types.get(name, []), *values] for name, values in added.items() if version >= since}
    return types


def arrays(name, values):
    first, *others = ('"' + value.replace("\\", "\\\\").replace('"', '\\"') + '"' for value in values)
    return [f"{{{first}}}", f"{{NULL{';' if name == 'box' else ','}{first}}}", "{}", f"[0:0]={{{first}}}", *(f"{{{one}}}" for one in others)]


def plain(values):
    """The values that every schema can hold, and that stay in their row."""
    return [value for value in values if len(value) < 45 and not re.search("NaN|Infinity|^2942|NULL[,;]", value)]


def column_of(chance, number, name, values):
    required = chance.random() < 0.2 and name not in FRAGILE and (name[-1] != "]" or name in ("int4[]", "text[]"))
    default = chance.choice(plain(values)) if plain(values) and chance.random() < 0.3 else None
    values = plain(values) if required else [*values, None]
    return Column(f"{number} é" if chance.random() < 0.1 else f"c{number}", name, values, required, default)


def captures(seed, count, version):
    """Each capture has every type once, and its array. Any four have every value of every mode."""
    chance, types = random.Random(seed), types_of(version)
    kinds = [*types.items(), *((f"{name}[]", arrays(name, values)) for name, values in types.items())]
    for number in range(count):
        if number % 4 == 0:
            modes = {name: chance.sample((values * 4)[:4], 4) for name, values in MODES.items()}
        capture = Capture(f"s{number}", {name: values[number % 4] for name, values in modes.items()}, version)
        columns = [column_of(chance, at, *kind) for at, kind in enumerate(chance.sample(kinds, len(kinds)))]
        for at, shape in enumerate(SHAPES):
            key = chance.choice(KEYS)
            own = [Column("k", key, [value for value in types[key] if "2942" not in value], True), *columns[at::len(SHAPES)]]
            # Without an identity, PostgreSQL refuses updates.
            is_full = shape in ("unique", "none") or (shape != "identity" and chance.random() < 0.3)
            table = Table(capture.name, f"t{number}{at}", own, shape, is_full)
            capture.tables.append(table)
            if shape == "named":
                capture.settings["message.key.columns"] = f"{table}:k,n"
            for column in own[1:]:
                if chance.random() < (0.4 if column.values[0] == "a" else 0.03):
                    column.mask = chance.choice([*MASKS, "column.exclude.list"])
                    known = capture.settings.get(column.mask)
                    capture.settings[column.mask] = f"{known + ',' if known else ''}{table}.{column.name}"
        nested = [Column(f"c{at}", f"{name}[]", [f"{{{arrays(name, types[name])[0]}}}"]) for at, name in enumerate(chance.sample(KEYS, 3))]
        capture.tables.append(Table(capture.name, f"t{number}9", nested, "primary", True, is_nested=True))
        yield capture
