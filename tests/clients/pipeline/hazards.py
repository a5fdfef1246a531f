"""A third workload: tables with a hidden column, to each of which one *hazard* happens, such as a rename or a TRUNCATE.

A hazard may justify a stop, and a stop would hide what later hazards do. So each has its own table, in its own database.
"""

import re
from dataclasses import dataclass

from hidden_columns import HiddenColumn

HIDDEN = "ssn"
RENAMED = "tax_id"
VISIBLE = "observed"
# No ordinary write touches these rows, so none repairs a copy that has missed the hazard.
COLD_IDS = range(1, 6)
HOT_IDS = range(6, 16)
# PostgreSQL cannot compress these enough to keep them in the row.
LONG_TEXTS = tuple(f"(SELECT string_agg(md5(n::text), '') FROM generate_series({first}, 400) n)" for first in (1, 100, 200))


@dataclass(frozen=True)
class Hazard:
    # A seed draws one of these. Without any, the hazard is in the table from the start.
    statements: tuple[str, ...] = ()
    # Of the visible column.
    sql_type: str = "int"
    values: tuple[str, ...] = ("5", "19", "-7")
    # If they differ after the statement.
    later_values: tuple[str, ...] = ()
    renames_column: bool = False
    renames_table: bool = False
    has_unmaskable_column: bool = False
    has_long_values: bool = False
    # The patterns for the kind of event in the message of a capture or a copy that stops. Without one, it has to go on.
    source_stop: str | None = None
    copy_stop: str | None = None


HIDING = "mask|exclu|hid"
EMPTYING = "truncat|emptied"
PLACEHOLDER = "placeholder|unavailable|large value|toast"
LONG_VALUES = {"sql_type": "text", "values": LONG_TEXTS, "has_long_values": True, "source_stop": PLACEHOLDER, "copy_stop": PLACEHOLDER}
HAZARDS = {
    "unmaskable": Hazard(has_unmaskable_column=True, source_stop=HIDING),
    "rename-column": Hazard((f"ALTER TABLE {{table}} RENAME {HIDDEN} TO {RENAMED}",), renames_column=True, source_stop=f"renam|{HIDING}"),
    "rename-table": Hazard(("ALTER TABLE {table} RENAME TO {later_table}",), renames_table=True, source_stop=f"renam|{HIDING}", copy_stop="renam"),
    "using": Hazard(tuple(f"ALTER TABLE {{table}} ALTER {VISIBLE} TYPE {to} USING {VISIBLE} * 100" for to in ("int", "bigint"))),
    "timestamp": Hazard(
        (f"ALTER TABLE {{table}} ALTER {VISIBLE} TYPE timestamp USING to_timestamp({VISIBLE}) AT TIME ZONE 'UTC'",),
        sql_type="bigint",
        values=("1700000000", "86400"),
        later_values=("'2024-02-29 12:00:00.5'", "'2001-01-01'"),
        copy_stop=r"\btype|timestamp|datetime",
    ),
    "enum-label": Hazard(("ALTER TYPE stage RENAME VALUE 'new' TO 'open'",), sql_type="stage", values=("'new'",), later_values=("'open'", "'paid'")),
    "default": Hazard(tuple(f"ALTER TABLE {{table}} ADD {new}" for new in ("consent boolean NOT NULL DEFAULT true", "ward text DEFAULT 'none'"))),
    "long-value": Hazard(("UPDATE {table} SET visits = visits + 1",), **LONG_VALUES),
    "long-value-key": Hazard(("UPDATE {table} SET id = -id WHERE id <= 3",), **LONG_VALUES),
    "truncate": Hazard(("TRUNCATE {table}; {insert}",), source_stop=EMPTYING, copy_stop=EMPTYING),
}
# A seed has one of each group.
HAZARD_GROUPS = [
    ["unmaskable"],
    ["rename-column", "rename-table"],
    ["using", "timestamp"],
    ["enum-label", "default"],
    ["long-value", "long-value-key"],
    ["truncate"],
]


class HazardTable:
    """Draws a table, and the SQL for it. No name has a word of a hazard, since messages quote names."""

    def __init__(self, plan, number, kind):
        self.kind = kind
        self.hazard = hazard = HAZARDS[kind]
        self.dice = dice = plan.dice(f"hazard {kind} {number}")
        self.database = f"clinic_{number}"
        # Before and after the hazard.
        self.names = [f"chart_{number}", f"dossier_{number}"] if hazard.renames_table else [f"chart_{number}"]
        self.hidden = HiddenColumn.draw(dice, hazard.has_unmaskable_column, hazard.has_long_values)
        self.is_hidden_required = dice.random() < 0.5
        self.statement = dice.choice(hazard.statements or [None])
        # A copy can follow a TRUNCATE only in a topic with one partition.
        self.partitions = dice.choice([1, plan.partitions])
        self.has_debezium_sink = dice.random() < 0.5
        # The hazard happens just before the fault with this index.
        self.moment = dice.randrange(len(plan.faults) or 1)
        # The capture is paused meanwhile, so it finds the catalog ahead of the changes.
        self.is_behind = dice.random() < 1 / 3
        # No write follows the hazard and tells the capture of it.
        self.falls_quiet = dice.random() < 1 / 3
        self.is_struck = False

    def __str__(self):
        circumstances = ["while its capture is paused"] * self.is_behind + ["with no write after it"] * self.falls_quiet
        return ", ".join([f"{self.kind} in {self.names[0]}", f"{self.hidden.sql_type} in {self.hidden.setting}", *circumstances])

    @property
    def name(self):
        return self.names[-1 if self.is_struck else 0]

    @property
    def hidden_name(self):
        return RENAMED if self.is_struck and self.hazard.renames_column else HIDDEN

    def topic(self, name):
        return f"{self.database}.public.{name}"

    def justifies(self, message, is_source):
        """Whether the message of a stop names this table or a column of it, and the kind of its hazard."""
        kind = self.hazard.source_stop if is_source else self.hazard.copy_stop
        names = "|".join([*self.names, HIDDEN, RENAMED, VISIBLE])
        return bool(kind and re.search(kind, message, re.IGNORECASE) and re.search(names, message))

    def create(self):
        hidden = f"{HIDDEN} {self.hidden.sql_type} {'NOT NULL' * self.is_hidden_required}"
        return f"""CREATE TYPE stage AS ENUM ('new', 'paid');
            CREATE TABLE {self.name} (id int PRIMARY KEY, visits int NOT NULL, {hidden}, {VISIBLE} {self.hazard.sql_type} NOT NULL);
            {";".join(map(self._insert, [*COLD_IDS, *HOT_IDS[:3]]))}"""

    def strike(self):
        """The statement of the hazard. All further SQL is for the table as that leaves it."""
        insert = self._insert(COLD_IDS[0])
        self.is_struck = True
        return self.statement and self.statement.format(table=self.names[0], later_table=self.names[-1], insert=insert)

    def writes(self):
        """`None` for a table that has fallen quiet."""
        if self.is_struck and self.falls_quiet:
            return None
        inserted, updated, deleted = self.dice.sample(HOT_IDS, 3)
        values = {self.hidden_name: self._hidden_value(), VISIBLE: self._visible_value()}
        changes = [f"{column} = {value}" for column, value in values.items() if self.dice.random() < 0.3]
        return f"""{self._insert(inserted)};
            UPDATE {self.name} SET {", ".join(["visits = visits + 1", *changes])} WHERE id IN ({inserted}, {updated});
            DELETE FROM {self.name} WHERE id = {deleted}"""

    def oracle(self, connection):
        """The query for the rows of a copy."""
        columns = [column.name for column in connection.execute(f"TABLE {self.name} LIMIT 0").description]
        selected = [f"{self.hidden.in_copy(name)} AS {name}" if name == self.hidden_name else name for name in columns]
        return f"SELECT {', '.join(selected)} FROM {self.name}"

    def _insert(self, id_):
        return f"INSERT INTO {self.name} VALUES ({id_}, 0, {self._hidden_value()}, {self._visible_value()}) ON CONFLICT DO NOTHING"

    def _hidden_value(self):
        return f"'{self.dice.choice(self.hidden.values).text}'"

    def _visible_value(self):
        return self.dice.choice((self.is_struck and self.hazard.later_values) or self.hazard.values)
