"""Writes captured rows into each sink, and reads them back."""

import base64
import datetime
import json
import re
import socket
import struct
from decimal import Decimal
from urllib.parse import unquote

from differential import wait
from random_tables import LARGE
from test_connect import change_capture
from test_once import s3
from test_sinks import jdbc
from unanswered import serve

DAY_US = 86_400_000_000
UNITS_US = {"Date": DAY_US, "Time": 1000, "MicroTime": 1, "Timestamp": 1000, "MicroTimestamp": 1}
INFINITIES = {2**31 - 1: "infinity", -2**31: "-infinity", 9223372036825200000: "infinity", -9223372036832400000: "-infinity"}


def loads(text):
    return json.loads(text, parse_float=Decimal, parse_int=lambda digits: Decimal(digits) if digits == "-0" else int(digits))


def kind_of(schema):
    return schema.get("name", schema["type"]).rsplit(".", 1)[-1]


def microseconds(text):
    """A date, a time or both, as ISO 8601 or a database writes them in UTC."""
    if text.endswith("infinity"):
        return text
    # MySQL's TIME has a sign, and up to 838 hours.
    if re.match(r"-\d+:", text):
        return -microseconds(text[1:])
    found = re.fullmatch(r"(?:([-+]?\d+)-(\d\d)-(\d\d))?[ T]?(?:(\d+):(\d\d):([\d.]+))?(?:Z|\+00:00)?( BC)?", text)
    year, month, day, hour, minute, second, era = found.groups()
    us = int((int(hour or 0) * 3600 + int(minute or 0) * 60 + Decimal(second or 0)) * 1_000_000)
    if year is None:
        return us
    # The calendar repeats itself every 400 years.
    cycles, year = divmod((1 - int(year) if era else int(year)) - 2000, 400)
    return us + (cycles * 146_097 + (datetime.date(2000 + year, int(month), int(day)) - datetime.date(1970, 1, 1)).days) * DAY_US


def shallow(schema, value):
    """The meaning of a value that is written in the same way everywhere."""
    match kind_of(schema):
        case "float":
            return struct.pack("f", float(value))
        case "double":
            return struct.pack("d", float(value))
        case "ZonedTimestamp":
            return microseconds(value)
        case "int16" | "int32" | "int64" | "MicroDuration":
            return int(value)
    return value


def given(schema, value):
    """The meaning of a value in a record."""
    kind = kind_of(schema)
    if value is None:
        return None
    if kind == "array":
        return [given(schema["items"], item) for item in value]
    if kind in ("Decimal", "VariableScaleDecimal"):
        unscaled, scale = (value, schema["parameters"]["scale"]) if kind == "Decimal" else (value["value"], value["scale"])
        return Decimal(f"{int.from_bytes(base64.b64decode(unscaled), signed=True)}e{-int(scale)}")
    if kind in UNITS_US:
        return INFINITIES.get(value, value * UNITS_US[kind])
    if kind == "Json":
        return loads(value)
    if schema["type"] in ("struct", "map"):
        return loads(json.dumps(value))
    return base64.b64decode(value) if schema["type"] == "bytes" else shallow(schema, value)


def in_database(schema, value):
    """The meaning of a value as PostgreSQL's to_json writes it."""
    kind = kind_of(schema)
    if value is None:
        return None
    if kind == "array":
        return [in_database(schema["items"], item) for item in value]
    if kind in UNITS_US:
        return microseconds(value)
    if kind == "boolean":
        return bool(int(value))
    return bytes.fromhex(value[2:]) if schema["type"] == "bytes" and kind != "Decimal" else shallow(schema, value)


class Sink:
    """`rows` gives the rows of a table, and `stored` the meaning of a value in them."""

    def expected(self, schema, value):
        return given(schema, value)

    def refuses(self, _schema, _value):
        return False


class Jdbc(Sink):
    def __init__(self, postgres):
        self.postgres = postgres
        self.settings = {**jdbc(postgres), "auto.create": True, "auto.evolve": True, "table.name.format": "made_${topic}"}

    def rows(self, table):
        return [loads(row) for [row] in self.postgres.sql(f"SET TimeZone = UTC; SELECT to_json(t) FROM made_{table} t")]

    def stored(self, schema, value):
        return in_database(schema, value)


class House(Sink):
    def __init__(self, server):
        self.server = server
        self.settings = {"connector.class": "ClickHouseSink", "hostname": "127.0.0.1", "port": server.port, "auto.create": True,
                         "auto.evolve": True}

    def rows(self, table):
        lines = self.server.ask(f"SELECT * FROM {table} FORMAT JSONEachRow", "?output_format_json_quote_denormals=1")
        return [loads(line) for line in lines.split("\n")]

    def expected(self, schema, value):
        # ClickHouse has no array that is null, and Debian's old one reads the smallest double as zero.
        if schema["type"] == "array":
            return [self.expected(schema["items"], item) for item in value or []]
        return given(schema, 0 if value == 5e-324 else value)

    def stored(self, schema, value):
        kind = kind_of(schema)
        if kind == "array":
            return [None if item is None else self.stored(schema["items"], item) for item in value]
        if kind in UNITS_US:
            return microseconds(value)
        if kind in ("Decimal", "VariableScaleDecimal"):
            return Decimal(value)
        if kind == "Json" or schema["type"] in ("struct", "map"):
            return loads(value)
        return value.encode(errors="surrogateescape") if schema["type"] == "bytes" else shallow(schema, value)


def by_name(words):
    return dict(zip(map(bytes.decode, words[::2]), words[1::2], strict=True))


class Streams(Sink):
    def __init__(self, redis):
        self.port = redis.port
        self.settings = {"connector.class": "com.redis.kafka.connect.RedisSinkConnector", "redis.host": "127.0.0.1", "redis.port": redis.port}

    def ask(self, *words):
        def answer():
            line = lines.readline()
            return [answer() for _ in range(int(line[1:]))] if line[:1] == b"*" else lines.read(int(line[1:]) + 2)[:-2]

        with socket.create_connection(("127.0.0.1", self.port)) as connection, connection.makefile("rb") as lines:
            connection.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words))
            return answer()

    def rows(self, table):
        return [by_name(words) for _, words in self.ask(b"XRANGE", table.encode(), b"-", b"+")]

    def stored(self, schema, value, is_json=False):
        kind = kind_of(schema)
        if value is None:
            return None
        if not is_json and schema["type"] == "bytes" and kind != "Decimal":
            return value
        if not is_json:
            value = value.decode() if schema["type"] in ("string", "float", "double") else loads(value)
        if kind == "array":
            return [self.stored(schema["items"], item, True) for item in value]
        return value if not isinstance(value, dict | str) and "Decimal" in kind else given(schema, json.loads(json.dumps(value, default=float)))


class Objects(Sink):
    def __init__(self):
        self.objects = {}
        self.settings = s3(serve(self._store))

    def _store(self, method, path, body):
        if method == "PUT":
            self.objects[unquote(path)] = body
        return 200, b""

    def rows(self, table):
        return [json.loads(line) for path, lines in self.objects.copy().items() if f"/{table}/" in path for line in lines.splitlines()]

    def stored(self, schema, value):
        return given(schema, value)


def unwrapped(topics, left_out):
    """The settings that turn the changes in PREFIX.SCHEMA.TABLE into rows for TABLE, each with its offset."""
    transforms = {
        "row": {"type": "io.debezium.transforms.ExtractNewRecordState", "delete.tombstone.handling.mode": "drop"},
        "offset": {"type": "InsertField$Value", "offset.field": "at"},
        "fields": {"type": "ReplaceField$Value", "exclude": ",".join(["none", *left_out])},
        "table": {"type": "RegexRouter", "regex": r".*[._](t\d+)", "replacement": "$1"},
    }
    options = {f"transforms.{name}.{option}": value for name, options in transforms.items() for option, value in options.items()}
    return {"topics": ",".join(topics), "transforms": ",".join(transforms), **options, "errors.tolerance": "all", "errors.log.enable": True}


def wait_for_ends(connect, name, ends):
    """Until a sink has committed these offsets."""

    def has_reached():
        offsets = connect.ask("GET", f"/connectors/{name}/offsets")["offsets"]
        offsets = {entry["partition"]["kafka_topic"]: entry["offset"]["kafka_offset"] for entry in offsets}
        return all(offsets.get(topic, 0) > end for topic, end in ends.items())

    wait(has_reached, [connect])


def check_sinks(connect, capture, records, sinks):
    """The values that a sink does not hold as they are in the records."""
    topics = {capture.topic(capture.name, table.name): table for table in capture.tables if not table.is_nested}
    rows = {topic: [(record["offset"], record["value"]["schema"]["fields"][1]["fields"], record["value"]["payload"]["after"])
                    for record in records[topic] if record["value"] and record["value"]["payload"]["after"]] for topic in topics}
    # A mask is no value of a type like UUID.
    masked = {field["field"] for found in rows.values() for field in found[0][1]
              if "name" in field and {"masked", "truncateLength"} & set(field.get("parameters", {}))}
    for sink in sinks:
        connect.ask("PUT", f"/connectors/{capture.name}-{type(sink).__name__}/config", {**sink.settings, **unwrapped(topics, masked)})
    for sink in sinks:
        name = f"{capture.name}-{type(sink).__name__}"
        wait_for_ends(connect, name, {topic: records[topic][-1]["offset"] for topic in topics})
        connect.ask("DELETE", f"/connectors/{name}")
        for topic, table in topics.items():
            stored = {int(row["at"]): row for row in sink.rows(table.name)}
            for offset, fields, row in rows[topic]:
                # Neither is the placeholder for an unchanged value.
                if row["n"] == LARGE and row["step"] and not table.is_full:
                    continue
                kept = [field for field in fields if field["field"] not in masked]
                if (offset in stored) == any(sink.refuses(field, row[field["field"]]) for field in kept):
                    yield f"{name}: {table} {'has' if offset in stored else 'lacks'} the row {row['n']}"
                for field in kept if offset in stored else []:
                    found, expected = stored[offset].get(field["field"]), sink.expected(field, row[field["field"]])
                    if (None if found is None else sink.stored(field, found)) != expected:
                        yield f"{name}: {table}, {kind_of(field.get('items', field))} {field['field']}: {found!r:.200} for {row[field['field']]!r:.200}"


def round_trip(connect, postgres, capture):
    """Copies the tables into tables with the same types. Gives column, text and the text of its copy, where they differ."""
    tables = [table for table in capture.tables if not table.is_nested]
    postgres.sql("".join(f"CREATE TABLE same_{table.name} AS SELECT *, 0 AS at FROM {table} LIMIT 0;" for table in tables))
    connect.ask("PUT", "/connectors/exact/config", change_capture(postgres, "exact", **{
        "snapshot.mode": "initial_only", "table.include.list": ",".join(map(str, tables)), "decimal.handling.mode": "string",
        "interval.handling.mode": "string", "key.converter.schemas.enable": True, "value.converter.schemas.enable": True,
        # Some values have no place in Debezium's schemas, and would stop the task.
        "event.converting.failure.handling.mode": "warn",
    }))
    # The sink does not know the text of an hstore.
    left_out = [column.name for table in tables for column in table.columns if column.type.startswith("hstore")]
    settings = {**unwrapped([f"exact.{table}" for table in tables], left_out), "table.name.format": "same_${topic}", "errors.tolerance": "none"}
    connect.ask("PUT", "/connectors/same/config", jdbc(postgres) | settings)
    for table in tables:
        columns = [column for column in table.columns if column.name not in left_out]
        names = ", ".join(f'"{column.name}"::text' for column in columns)
        query = f"SELECT to_json(ARRAY[{names}]) FROM {{}} ORDER BY n"
        rows = postgres.sql(query.format(table))
        wait(lambda count=f"SELECT count(*) FROM same_{table.name}", rows=rows: postgres.sql(count) == [[str(len(rows))]], [connect])
        for [row], [copy] in zip(rows, postgres.sql(query.format(f"same_{table.name}")), strict=True):
            yield from (found for found in zip(columns, json.loads(row), json.loads(copy), strict=True) if found[1] != found[2])
