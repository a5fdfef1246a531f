"""Decides whether the statuses excuse the differences between a table and a destination. Pure."""

import re
from dataclasses import dataclass


@dataclass(frozen=True)
class Status:
    """Of a connector's task."""

    has_failed: bool = False
    # Its warnings, or its error.
    lines: tuple = ()

    @classmethod
    def from_response(cls, status):
        units = [status["connector"], *status["tasks"]]
        lines = tuple(
            line for unit in units for line in unit.get("trace", "").splitlines()
        )
        # A task that tries again has not given up.
        return cls(
            any(unit["state"] == "FAILED" for unit in units)
            and not any("tried again" in line for line in lines),
            lines,
        )


def has_word(line, word):
    return re.search(rf"\b{word}\b", line) is not None


def naming(table, lines):
    return [line for line in lines if has_word(line, table)]


def doubts_in(line, table, doubts):
    """The doubts that a warning is about. It is about a migration unless it has the keyword of another doubt."""
    if not has_word(line, table):
        return []
    found = [
        doubt for doubt in doubts if doubt.keyword and has_word(line, doubt.keyword)
    ]
    migrations = [doubt for doubt in doubts if not doubt.keyword]
    return found + [
        doubt
        for doubt in migrations
        if not found or any(has_word(line, column) for column in doubt.columns)
    ]


def needless_warnings(table, doubts, lines):
    """A status that names every table would excuse everything."""
    return [line for line in naming(table, lines) if not doubts_in(line, table, doubts)]


def unexcused(table, doubts, differences, *, is_jdbc, sink, capture_lines):
    """The problems of a table in one destination. `sink` is the status of its connector."""
    if sink.has_failed:
        may_stop = is_jdbc and any(doubt.may_stop_jdbc for doubt in doubts)
        # A sink stops rather than keep rows under their former keys.
        is_at_notice = any("klamm.stale.rows.accepted" in line for line in sink.lines)
        may_stop |= is_at_notice and any(doubt.leaves_stale_rows for doubt in doubts)
        if may_stop and naming(table, sink.lines):
            return []
        return [f"its sink has failed: {' '.join(sink.lines):.500}"]
    told = [
        doubt
        for line in [*capture_lines, *sink.lines]
        for doubt in doubts_in(line, table, doubts)
        if not (is_jdbc and doubt.spares_jdbc)
    ]

    def is_excused(difference):
        if difference.column is None:
            is_told = any(doubt.leaves_stale_rows for doubt in told)
            return difference.is_stale and is_told
        return any(difference.column in doubt.columns for doubt in told)

    # One example for each column.
    examples = {one.column: one.text for one in differences if not is_excused(one)}
    return list(examples.values())
