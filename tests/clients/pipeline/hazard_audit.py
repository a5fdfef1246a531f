"""Runs the tables of hazards.py beside the faults. No hidden value may appear, and each copy is right or has stopped with the reason."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from urllib.parse import quote

import psycopg
from audit import POLL_SECONDS
from confluent_kafka import Producer
from hazard_copies import MESSAGE_CHARS_SHOWN, HazardCopies, failures
from hazards import HazardTable
from hidden_columns import places
from relay import Relay

from client import eventually

PAUSE_SECONDS = 2
START_SECONDS = 120


class HazardAudit:
    def __init__(self, pipeline):
        self.pipeline = pipeline
        self.tables = [HazardTable(pipeline.plan, number, kind) for number, kind in enumerate(pipeline.plan.hazards, 1)]
        # The responses that the other sinks' relay loses are meant for those sinks.
        relay = pipeline.own(Relay(lambda: pipeline.postgres.primary.port))
        self.all_copies = [HazardCopies(pipeline, table, relay.port) for table in self.tables]
        # Their captures start while the audit waits for the other destinations.
        self.starting = [*self.all_copies]
        # Keeps the load from writing to a table under the names that a hazard has just changed.
        self.lock = threading.Lock()
        self.stopping = threading.Event()
        self.load = None

    def start(self):
        for table in self.tables:
            self.pipeline.postgres.primary.sql(f"CREATE DATABASE {table.database}")
            self._execute(table, table.create())
        for copies in self.all_copies:
            copies.start()
        self.load = ThreadPoolExecutor(1).submit(self._work)

    def stop(self):
        self.stopping.set()
        if self.load:
            self.load.result(60)

    remove = stop

    def strike(self, moment):
        """Lets the hazards happen that are due before the fault with this index."""
        while self.starting:
            self._await_start(self.starting.pop())
        for copies in self.all_copies:
            if not copies.table.is_struck and copies.table.moment <= moment:
                self._strike(copies)

    def finish(self):
        self.strike(len(self.pipeline.plan.faults))
        self.stop()
        for table in self.tables:
            self._execute(table, table.writes())

    def give_up_slots(self):
        """The slots of the captures that have stopped with a reason. They stand still, so a new standby of PostgreSQL cannot copy them."""
        statuses = self.pipeline.site.statuses()
        for copies in self.all_copies:
            copies.earlier_stop = copies.stops(statuses).get(copies.capture)
        return {copies.table.database for copies in self.all_copies if copies.earlier_stop}

    def findings(self):
        """Waits for the copies of tables that have come to rest, and says what is wrong."""
        if not self.tables:
            return []
        deadline = time.monotonic() + self.pipeline.plan.patience_seconds
        while (differences := self._differences(self.all_copies)) and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        site = self.pipeline.site
        statuses, iceberg_tables = site.statuses(), site.iceberg_tables()
        for copies in self.all_copies:
            right = [copy.name for copy in copies.copies if copy.is_right()]
            self.pipeline.note(f"{copies.table}: equal are {', '.join(right) or 'none'}")
            for name, message in copies.stops(statuses, iceberg_tables).items():
                self.pipeline.note(f"  {name} has stopped: {message:.{MESSAGE_CHARS_SHOWN}}")
        leaks = [f"{table}: a hidden value is in {place}" for table, place in self._leaks()]
        return leaks + differences

    def unexplained(self, problems):
        """The problems in `/health` that no hazard justifies."""
        statuses = self.pipeline.site.statuses()
        return [problem for problem in problems if not any(copies.explains(problem, statuses) for copies in self.all_copies)]

    def check_planted_faults(self):
        """The audit has to find a hidden value in each kind of place, and stale copies behind a stop that no hazard justifies."""
        site = self.pipeline.site
        statuses, iceberg_tables = site.statuses(), site.iceberg_tables()
        copies = next((each for each in self.all_copies if not each.stops(statuses, iceberg_tables)), None)
        if not copies:
            return
        table, sink = copies.table, copies.sinks["postgres"]
        secret = table.hidden.values[0].forms[0]
        producer = Producer({"bootstrap.servers": site.bootstrap, "log_level": 0, "transactional.id": "planter", "compression.type": "gzip"})
        producer.init_transactions(60)
        producer.begin_transaction()
        producer.produce("copies", b"0" * 1000, headers={"planted": secret})
        assert producer.flush(60) == 0
        producer.abort_transaction(60)
        # The sink fails, and quotes the name of the database that it does not find.
        copies.create_sink("postgres", database=quote(secret))
        self._pause(copies)
        self._execute(table, f"UPDATE {table.name} SET visits = visits + 1")
        eventually(lambda: failures(site.statuses()[sink]), f"{sink} fails", START_SECONDS)

        found = [place for _, place in self._leaks()]
        for place in ("the topic copies ", "connect-status ", "the log of ", f"the status of {sink}"):
            assert any(place in each for each in found), f"a hidden value was planted in {place}, and is found only in {found}"
        differences = self._differences([copies])
        for text in [f"{sink} has stopped without", *(f"{copy.name} (" for copy in copies.copies)]:
            assert any(text in each for each in differences), f"no finding has '{text}': {differences}"

    def _work(self):
        while self.tables and not self.stopping.wait(0.5):
            with suppress(psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction), ExitStack() as stack:
                connections = [stack.enter_context(self.pipeline.postgres.connect(table.database)) for table in self.tables]
                while not self.stopping.wait(PAUSE_SECONDS):
                    for table, connection in zip(self.tables, connections, strict=True):
                        with self.lock:
                            if sql := table.writes():
                                connection.execute(sql)

    def _await_start(self, copies):
        """A hazard before the first snapshot would prove nothing, and a failover needs the slot."""
        table, site = copies.table, self.pipeline.site
        streams = f"SELECT 1 FROM pg_replication_slots JOIN pg_stat_replication ON pid = active_pid WHERE slot_name = '{table.database}'"

        def has_started():
            if self.pipeline.postgres.query(streams):
                return site.connect("GET", f"/connectors/{copies.capture}/offsets")["offsets"]
            return copies.capture in copies.stops(site.statuses())

        eventually(has_started, f"{copies.capture} streams", START_SECONDS)

    def _strike(self, copies):
        table, site = copies.table, self.pipeline.site
        self.pipeline.note(str(table))
        # Every update is a hazard for a long value.
        if table.statement and not table.hazard.has_long_values:
            stops = copies.stops(site.statuses(), site.iceberg_tables())
            assert not stops, f"these have stopped before the hazard: {stops}"
        pauses = table.is_behind and not copies.refusal
        if pauses:
            self._pause(copies)
        with self.lock:
            for statements in (table.writes, table.strike, table.writes):
                self._execute(table, statements())
        if pauses:
            site.connect("PUT", f"/connectors/{copies.capture}/resume")

    def _pause(self, copies):
        site = self.pipeline.site
        site.connect("PUT", f"/connectors/{copies.capture}/pause")
        tasks = lambda: site.connect("GET", f"/connectors/{copies.capture}/status")["tasks"]
        is_paused = lambda: all(task["state"] in ("PAUSED", "FAILED") for task in tasks())
        eventually(is_paused, f"{copies.capture} is paused", START_SECONDS)

    def _execute(self, table, sql):
        if sql:
            with self.pipeline.postgres.connect(table.database) as connection:
                connection.execute(sql)

    def _differences(self, all_copies):
        site = self.pipeline.site
        statuses, iceberg_tables = site.statuses(), site.iceberg_tables()
        return [finding for copies in all_copies for finding in copies.findings(statuses, iceberg_tables)]

    def _leaks(self):
        return [(table, place) for place, data in places(self.pipeline.sites) for table in self.tables if table.hidden.is_in(data)]
