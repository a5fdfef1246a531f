"""The rows of random tables arrive whole in ClickHouse's present engine, which has types for times."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

from urllib.parse import quote

from copies import House, check_sinks, given, kind_of, loads, microseconds
from long_stores import Engine
from test_debezium import captured, pair, postgres  # noqa: F401 (fixtures)

YEARS_US = range(microseconds("0000-01-01"), microseconds("10000-01-01"))


class Binary(Engine):
    """Takes rows by way of a file, since a query has to be UTF-8."""

    def __init__(self, folder):
        super().__init__(folder / "engine")
        self.file = folder / "rows"

    def handle(self, method, path, body):
        if "INSERT" not in path:
            return super().handle(method, path, body)
        self.file.write_bytes(body)
        return super().handle(method, path.replace("%20FORMAT%20", quote(f" FROM INFILE '{self.file}' FORMAT ")), b"")


class Present(House):
    def __init__(self, engine):
        super().__init__(engine)
        self.settings["database"] = "shop"

    def rows(self, table):
        settings = "output_format_json_quote_denormals = 1, output_format_json_validate_utf8 = 0"
        with self.server.lock:
            lines = self.server.session.query(f"SELECT * FROM {table} SETTINGS {settings}", "JSONEachRow").bytes()
        return [loads(line.decode(errors="surrogateescape")) for line in lines.splitlines()]

    def expected(self, schema, value):
        return [] if value is None and schema["type"] == "array" else given(schema, value)

    def refuses(self, schema, value):
        if schema["type"] == "array":
            return any(self.refuses(schema["items"], item) for item in value or [])
        if value is None or kind_of(schema) not in ("Date", "Timestamp", "MicroTimestamp", "ZonedTimestamp"):
            return False
        us = given(schema, value)
        return isinstance(us, str) or us not in YEARS_US


def test_clickhouse_holds_the_values_of_the_records_or_refuses_their_years(captured, pair, tmp_path):
    made, records, _ = captured
    engine = Binary(tmp_path)
    try:
        wrong = [text for capture in made for text in check_sinks(pair[1], capture, records, [Present(engine)])]
    finally:
        # A process can have only one.
        engine.session.close()
    assert not wrong, "\n".join(wrong)
