"""Compares each destination with PostgreSQL's answer, and checks that `/health` names those that stand still."""

import re
import time
from collections import Counter
from dataclasses import dataclass, field
from decimal import Decimal

# Two minutes, and some time for a node to collect its figures.
STALL_SECONDS = 130
POLL_SECONDS = 1.5
ROWS_SHOWN = 4
ROW_CHARS_SHOWN = 300
# The problems in `/health` that say that work stands still. Others may name a part for another reason.
STALLED_WORK = {
    "KlammConnectorFailed",
    "KlammQueryFailed",
    "KlammQueryStalled",
    "KlammTableDiverged",
    "KlammTableFailing",
    "KlammTableInconsistent",
    "KlammTransactionStuck",
}


def typed(value, kind):
    """Redis has only text. Any other value stays as it is, so a rounded number differs from the exact one."""
    try:
        return kind(value) if isinstance(value, str) else value
    except (ValueError, ArithmeticError):
        return value


@dataclass
class Destination:
    name: str
    store: object
    # A query of the source database.
    oracle: str
    # Patterns for the parts that feed it. `/health` may name one of them in its place.
    upstream: list[str]
    # Only where the manual says so.
    at_least_once: bool = False
    # A sink that appends its rows. The manual lets it repeat those that it has written after a failover's cut.
    repeats_after_cut: bool = False

    columns: list[str] = field(default_factory=list)
    expected: Counter = field(default_factory=Counter)
    found: Counter = field(default_factory=Counter)
    # The rows between such a cut and the primary's end. Each may come once more.
    repeatable: Counter = field(default_factory=Counter)
    read_error: str | None = None
    changed_at: float = 0
    # When the source first changed without this destination.
    stalled_since: float | None = None

    def refresh(self, connection):
        cursor = connection.execute(self.oracle)
        self.columns = [column.name for column in cursor.description]
        expected = Counter(cursor)
        assert expected, f"the workload has no row for {self.name}"
        found = self._read(kinds=[type(value) for value in next(iter(expected))])
        has_progressed = found != self.found
        has_new_work = expected != self.expected
        self.expected = expected
        self.found = found
        if has_progressed:
            self.changed_at = time.monotonic()
        if has_progressed or not self.missing():
            self.stalled_since = None
        elif has_new_work and self.stalled_since is None:
            self.stalled_since = time.monotonic()

    def fingerprint(self):
        """`None` while the store cannot be read."""
        try:
            return self.store.fingerprint()
        except Exception:  # noqa: BLE001 (`refresh` reports one that lasts)
            return None

    def allow_repeats_since_refresh(self, connection):
        assert not self.read_error, self.describe()
        self.repeatable += Counter(connection.execute(self.oracle)) - self.found

    def missing(self):
        return self.expected - self.found

    def surplus(self):
        surplus = self.found - self.expected - self.repeatable
        return Counter({row: count for row, count in surplus.items() if not (self.at_least_once and row in self.expected)})

    def is_right(self):
        return not (self.read_error or self.missing() or self.surplus())

    def is_overdue(self):
        return self.stalled_since is not None and time.monotonic() - self.stalled_since > STALL_SECONDS

    def describe(self, rows_shown=ROWS_SHOWN):
        if self.read_error:
            return f"{self.name} cannot be read: {self.read_error}"
        counts = f"lacks {self.missing().total()} of {self.expected.total()} rows, and has {self.surplus().total()} too many"
        lines = [f"{self.name} ({', '.join(self.columns)}) {counts}"]
        # In this order, a changed row stands beside its original.
        for row in sorted(self.missing() + self.surplus(), key=repr)[:rows_shown]:
            lines.append(f"    expected {self.expected[row]}, found {self.found[row]}: {row!r:.{ROW_CHARS_SHOWN}}")
        return "\n".join(lines)

    def _read(self, kinds):
        try:
            rows = self.store.read()
        except Exception as error:  # noqa: BLE001 (each client has its own, and one that lasts fails the audit)
            self.read_error = repr(error)
            return self.found
        self.read_error = None
        return Counter(self._row(row, kinds) for row in rows)

    def _row(self, row, kinds):
        return tuple(map(typed, map(row.get, self.columns), kinds))


class Audit:
    def __init__(self, pipeline, destinations):
        self.pipeline = pipeline
        self.destinations = destinations
        # The stalled destinations that `/health` has not named, with what it said instead.
        self.unnamed = {}

    def poll(self, destinations):
        self.pipeline.site.assert_alive()
        with self.pipeline.postgres.connect() as connection:
            for destination in destinations:
                destination.refresh(connection)
                if destination.is_overdue():
                    self._check_health(destination)

    def wait_for_progress(self):
        """A fault would prove little while a part is still down. Returns the names of the destinations that get no more rows."""
        began = time.monotonic()
        first_fingerprints = {}

        def has_progressed(destination):
            fingerprint = destination.fingerprint()
            if fingerprint is None or fingerprint == first_fingerprints.setdefault(destination.name, fingerprint):
                return False
            destination.stalled_since = None
            return True

        waiting = self.destinations
        while still_waiting := [destination for destination in waiting if not has_progressed(destination)]:
            waiting = still_waiting
            waited = time.monotonic() - began
            if waited > self.pipeline.plan.patience_seconds:
                return [destination.name for destination in waiting]
            # The load gives each destination new rows within seconds.
            if waited > STALL_SECONDS:
                for destination in waiting:
                    self._check_health(destination)
            self.pipeline.site.assert_alive()
            time.sleep(POLL_SECONDS)
        self.pipeline.note(f"  rows arrive everywhere, last in {waiting[-1].name}")
        return []

    def findings(self):
        """Waits for the destinations of a source that has come to rest, and says what is wrong."""
        if self._wait_until_right():
            # One that was right early may have got duplicates since.
            self._wait_until_right()
        differences = [destination.describe() for destination in self.destinations if not destination.is_right()]
        return differences + [f"{name} stood still for two minutes, and /health had only {said}" for name, said in self.unnamed.items()]

    def _wait_until_right(self):
        """Returns false if some destinations have stopped changing before they were right."""
        began = time.monotonic()
        patience = self.pipeline.plan.patience_seconds
        waiting = self.destinations
        while waiting:
            last_change = max([began, *(destination.changed_at for destination in waiting)])
            # A sink that repeats one batch for ever never stops changing.
            if time.monotonic() > min(last_change + patience, began + 3 * patience):
                return False
            time.sleep(2 * POLL_SECONDS)
            self.poll(waiting)
            waiting = [destination for destination in waiting if not destination.is_right()]
        return True

    def _check_health(self, destination):
        problems = self.pipeline.site.problems()
        names = "|".join([destination.name, *destination.upstream])
        if not any(re.search(names, problem["problem"]) for problem in problems if problem["name"] in STALLED_WORK):
            self.unnamed.setdefault(destination.name, sorted({problem["name"] for problem in problems}))


def slightly_changed(value):
    if isinstance(value, str):
        return value + "\N{COMBINING ACUTE ACCENT}"
    return value + (Decimal("0.0001") if isinstance(value, Decimal) else 1)


def check_planted_differences(destination, connection, dice):
    """Loses, doubles and changes a row in the destination's store. The audit has to find exactly that row."""
    rows = destination.expected
    row = dice.choice(sorted(rows - destination.repeatable))
    column = dice.randrange(len(row))
    original = Counter([row])
    changed = Counter([(*row[:column], slightly_changed(row[column]), *row[column + 1 :])])
    nothing = Counter()

    def check(kind, planted, missing, surplus):
        destination.store.overwrite([dict(zip(destination.columns, each, strict=True)) for each in planted.elements()])
        destination.refresh(connection)
        complaint = f"the row {row} was {kind}, but {destination.describe()}"
        assert destination.found == planted, complaint
        assert destination.missing() == missing and destination.surplus() == surplus, complaint
        assert destination.is_right() == (not missing and not surplus), complaint

    check("lost", rows - original, missing=original, surplus=nothing)
    check("doubled", rows + original, missing=nothing, surplus=nothing if destination.at_least_once else original)
    check("changed", rows - original + changed, missing=original, surplus=changed)
