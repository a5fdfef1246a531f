"""Runs a random application in a database of its own, beside two sets of empty tables from the same DDL.

Rows are read in the form of PostgreSQL's to_json, also from MySQL, and do not depend on the session's settings.
"""

import contextlib
import datetime
import subprocess
from decimal import Decimal

from binlog import settings_for
from copies import loads
from databases import Postgres
from mysql_server import MySql
from pymysql.constants import FIELD_TYPE
from random_applications import (
    MONEY_LOCALES,
    SYSTEM_ZONE,
    MySqlApplication,
    PostgresApplication,
)
from random_tables import EXTENSIONS
from test_connect import change_capture

# The JDBC sinks. Each has a schema of this name.
COPIES = ["confluent", "debezium"]
# A statement that the capture blocks fails after this time.
LOCK_SECONDS = 60


class LocalizedPostgres(Postgres):
    """Has locales for money that the machine may lack."""

    def prepare(self):
        super().prepare()
        for name in MONEY_LOCALES:
            # A whole locale in UTF-8 takes seconds to compile. The status 1 is for the missing categories.
            parts = {"LC_CTYPE": "POSIX", "LC_MONETARY": name, "LC_NUMERIC": name}
            source = "".join(
                f'{part}\ncopy "{origin}"\nEND {part}\n'
                for part, origin in parts.items()
            )
            command = ["localedef", "--force", "--charmap=ISO-8859-15", self.dir / name]
            done = subprocess.run(
                command, input=source, capture_output=True, text=True, check=False
            )
            assert done.returncode <= 1, done.stderr

    def command(self):
        return ["env", f"LOCPATH={self.dir}", *super().command()]


class LocalizedMySql(MySql):
    def command(self):
        return ["env", f"TZ={SYSTEM_ZONE}", *super().command()]


class PostgresSource:
    schema = "public"
    # The field of a change event that ClickHouse's recipe takes as a row's version.
    version_field = "lsn"

    def __init__(self, server, seed):
        self.server, self.name, self.copy_database = server, f"p{seed}", f"p{seed}_copy"
        self.application = PostgresApplication(seed, server.version())
        self.url = f"jdbc:postgresql://127.0.0.1:{server.port}/{self.copy_database}"

    def create(self):
        application, statements = self.application, []
        for database, settings in [
            (self.name, application.source_settings),
            (self.copy_database, application.copy_settings),
        ]:
            statements.append(
                f"CREATE DATABASE {database} TEMPLATE {self.server.database}"
            )
            statements += [
                f"ALTER DATABASE {database} SET {name} = '{value}'"
                for name, value in settings.items()
            ]
        self.server.sql(";".join(statements), "postgres")
        ddl = ";".join(application.ddl)
        self.server.sql(
            "".join(
                f"CREATE SCHEMA {copy}; SET search_path = {copy}, public; {ddl};"
                for copy in COPIES
            ),
            self.copy_database,
        )

    def remove(self):
        drop = f"DROP DATABASE IF EXISTS {self.copy_database} WITH (FORCE)"
        self.forget_capture()
        self.server.sql(
            f"{drop}; DROP DATABASE IF EXISTS {self.name} WITH (FORCE)", "postgres"
        )

    def forget_capture(self):
        """Drops the slots, once their connectors are deleted."""
        slots = f"FROM pg_replication_slots WHERE database = '{self.name}'"
        self.server.sql(
            f"SELECT pg_terminate_backend(active_pid, 60000) {slots}; SELECT pg_drop_replication_slot(slot_name) {slots}"
        )

    def run(self, statements):
        self.server.sql(
            ";\n".join([f"SET lock_timeout = '{LOCK_SECONDS}s'", *statements]),
            self.name,
        )

    def capture_settings(self, name):
        settings = change_capture(self.server, name) | {
            "database.dbname": self.name,
            "publication.autocreate.mode": self.application.publication_mode,
            "table.include.list": r"public\..*",
            "status.update.interval.ms": 1000,
            # A number would lose the months.
            "interval.handling.mode": "string",
        }
        if self.application.has_post_processor:
            settings |= {
                "post.processors": "reselect",
                "reselect.type": "io.debezium.processors.reselect.ReselectColumnsPostProcessor",
            }
        return settings

    def copy_schema(self, copy):
        return copy

    def rows(self, copy=None):
        """The rows of the source or of a copy, by table."""
        settings = "SET TimeZone = UTC; SET DateStyle = ISO; SET IntervalStyle = postgres; SET bytea_output = hex; SET extra_float_digits = 1;"
        # Of two members with one name, the later counts.
        columns = "*, fee::numeric AS fee, fees::numeric[] AS fees"
        rows = {table.name: [] for table in self.application.tables}
        queries = "".join(
            f"SELECT '{name}', to_json(t) FROM (SELECT {columns} FROM {copy or self.schema}.{name}) t;"
            for name in rows
        )
        for name, row in self.server.sql(
            settings + queries, self.copy_database if copy else self.name
        ):
            rows[name].append(loads(row))
        return rows


def as_to_json(type_code, value):
    """A value of MySQL. A TIMESTAMP is given in seconds."""
    if value is None:
        return None
    match type_code:
        case FIELD_TYPE.TIMESTAMP:
            return (
                datetime.datetime(1970, 1, 1)
                + datetime.timedelta(microseconds=int(Decimal(value) * 1_000_000))
            ).isoformat()
        case (
            FIELD_TYPE.TINY
            | FIELD_TYPE.SHORT
            | FIELD_TYPE.INT24
            | FIELD_TYPE.LONG
            | FIELD_TYPE.LONGLONG
            | FIELD_TYPE.YEAR
        ):
            return int(value)
        case FIELD_TYPE.NEWDECIMAL:
            return Decimal(value)
        case FIELD_TYPE.BIT:
            return int.from_bytes(value)
        case FIELD_TYPE.JSON:
            return loads(value)
    return f"\\x{value.hex()}" if isinstance(value, bytes) else value


class MySqlSource:
    version_field = None

    def __init__(self, server, seed):
        self.server, self.application = server, MySqlApplication(seed)
        self.name = self.schema = f"m{seed}"
        self.url = server.url("allowPublicKeyRetrieval=true")

    def create(self):
        settings = ", ".join(
            f"GLOBAL {name} = '{value}'"
            for name, value in self.application.settings.items()
        )
        self.server.sql(
            f"SET {settings}; CREATE DATABASE {self.name} CHARACTER SET utf8mb4"
        )
        for copy in COPIES:
            database = self.copy_schema(copy)
            self.server.sql(
                ";".join(
                    [
                        f"CREATE DATABASE {database} CHARACTER SET utf8mb4",
                        f"USE {database}",
                        *self.application.ddl,
                    ]
                )
            )

    def remove(self):
        self.server.sql(
            ";".join(
                f"DROP DATABASE IF EXISTS {name}"
                for name in [self.name, *map(self.copy_schema, COPIES)]
            )
        )

    def run(self, statements):
        timeouts = f"SET lock_wait_timeout = {LOCK_SECONDS}, innodb_lock_wait_timeout = {LOCK_SECONDS}"
        self.server.sql(";\n".join([timeouts, *statements]), self.name)

    def capture_settings(self, name):
        return settings_for(self.server, name)

    def copy_schema(self, copy):
        return f"{self.name}_{copy}"

    def rows(self, copy=None):
        """The session keeps the server's zone, in which the application reads its virtual columns."""
        rows = {}
        with (
            contextlib.closing(
                self.server.connect(self.copy_schema(copy) if copy else self.name)
            ) as session,
            session.cursor() as cursor,
        ):
            for table in self.application.tables:
                cursor.execute(f"SELECT * FROM {table.name} LIMIT 0")
                types = {name: type_code for name, type_code, *_ in cursor.description}
                columns = (
                    f"unix_timestamp({name})" if code == FIELD_TYPE.TIMESTAMP else name
                    for name, code in types.items()
                )
                cursor.execute(f"SELECT {', '.join(columns)} FROM {table.name}")
                rows[table.name] = [
                    dict(zip(types, map(as_to_json, types.values(), row), strict=True))
                    for row in cursor.fetchall()
                ]
        return rows


def start_postgres():
    server = LocalizedPostgres()
    server.sql(EXTENSIONS)
    return server
