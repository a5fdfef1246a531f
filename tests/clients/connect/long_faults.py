"""Faults that a task notices only by the clock."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import subprocess
import time

from test_connect import JDBC, pair, postgres, seed  # noqa: F401 (fixtures)
from test_sinks_faults import pipeline  # noqa: F401 (fixture)
from worker import read


def within(seconds, condition):
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(1)


def test_a_silent_server_is_reported_and_costs_no_record(pipeline):
    connect = pipeline.connect
    login = {name: value for name, value in pipeline.sinks["postgres"].settings.items() if name.startswith("connection.")}
    connect.ask("PUT", "/connectors/source/config", {**login, "connector.class": JDBC, "mode": "incrementing", "incrementing.column.name": "id",
                                                     "table.whitelist": "notes", "topic.prefix": "polled-"})
    connect.wait_for("source")
    for sink in pipeline.sinks.values():
        sink.link.is_silent = True
    pipeline.produce()
    within(90, lambda: set(pipeline.states().values()) == {"FAILED"})
    within(120, lambda: "It is tried again" in connect.ask("GET", "/connectors/source/tasks/0/status").get("trace", ""))
    pipeline.heal()
    pipeline.check_complete()
    connect.wait_for("source")
    assert len(read(pipeline.klamm.bootstrap, "polled-notes", len(pipeline.notes))) == len(pipeline.notes)


def test_a_query_that_hangs_is_reported_and_may_still_end(pair, postgres):
    klamm, connect = pair
    postgres.sql("CREATE TABLE locked (id int PRIMARY KEY); INSERT INTO locked VALUES (1)")
    connect.ask("PUT", "/connectors/locked/config", seed(postgres) | {"table.whitelist": "locked"})
    read(klamm.bootstrap, "postgres-locked", 1)
    with subprocess.Popen(["psql", "-XqAt"], stdin=subprocess.PIPE, text=True, env=postgres.environment()) as holder:
        print("BEGIN; LOCK locked; INSERT INTO locked VALUES (2);", file=holder.stdin, flush=True)
        within(180, lambda: "no progress" in connect.ask("GET", "/connectors/locked/tasks/0/status").get("trace", ""))
        print("COMMIT;", file=holder.stdin, flush=True)
    assert len(read(klamm.bootstrap, "postgres-locked", 2)) == 2
    connect.wait_for("locked")
