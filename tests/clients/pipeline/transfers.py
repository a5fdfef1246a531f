"""The workload: a bank in PostgreSQL. The audit asks the database what was committed, so a failed transaction needs no care."""

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from decimal import Decimal

import psycopg

TABLES = {
    "owners": "id bigint PRIMARY KEY, name text, at_ms bigint",
    "accounts": "id bigint PRIMARY KEY, name text, balance numeric(30, 4)",
    "transfers": "id bigint PRIMARY KEY, payer bigint, payee bigint, amount numeric(30, 4), memo text, at_ms bigint",
    "receipts": "id bigint PRIMARY KEY, transfer bigint, at_ms bigint",
    # No key, and the same rows again and again.
    "doors": "branch text, state text",
}
TEXTS = ["Zoë", "São Paulo", "crème brûlée", "Łódź", "東京", "🥐", "l'été", 'say "à"', "a\\b", "two\nlines", "tab\there", "007"]
DAY_MS = 86_400_000
# Event time runs ahead of the clock, so that a short backlog spans many windows.
STEP_MS = 10_000
TRANSFERS_PER_SECOND = 4
# A burst has this many transfers in a transaction, each behind a savepoint.
BURST_TRANSACTION_SIZE = 10


class Bank:
    def __init__(self, postgres, plan):
        self.postgres = postgres
        self.dice = plan.dice("rows")
        self.digits = plan.digits
        # Each arrival costs a chain of transactions on every replica.
        self.transfers_at_once = plan.nodes
        self.steps = itertools.count(1)
        # Within the default retention, and far enough back never to reach the present.
        self.start_ms = (int(time.time() * 1000) // DAY_MS - 3) * DAY_MS
        self.customers = [self._new_id() for _ in range(24)]
        self.savings_accounts = []
        self.without_receipt = []
        # One transaction at a time keeps each partition in the order of event time.
        self.lock = threading.RLock()
        self.stopping = threading.Event()
        self.load = None
        with postgres.connect() as connection:
            for table, columns in TABLES.items():
                connection.execute(f"CREATE TABLE {table} ({columns})")
            for customer in self.customers:
                name = self.dice.choice(TEXTS)
                connection.execute("INSERT INTO owners VALUES (%s, %s, %s)", [customer, name, self.start_ms])
                connection.execute("INSERT INTO accounts VALUES (%s, %s, 0)", [customer, name])

    def start(self):
        self.load = ThreadPoolExecutor(1).submit(self._work)

    def burst(self, count):
        with self.postgres.connect() as connection:
            for remaining in range(count, 0, -BURST_TRANSACTION_SIZE):
                with self.lock, connection.transaction():
                    for _ in range(min(remaining, BURST_TRANSACTION_SIZE)):
                        self._transact(connection)

    def stop(self):
        self.stopping.set()
        if self.load:
            self.load.result(60)

    remove = stop

    def _work(self):
        while not self.stopping.wait(0.5):
            with suppress(psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction), self.postgres.connect() as connection:
                while not self.stopping.wait(self.transfers_at_once / TRANSFERS_PER_SECOND):
                    for _ in range(self.transfers_at_once):
                        self._transact(connection)

    def _transact(self, connection):
        with self.lock, connection.transaction(force_rollback=self.dice.random() < 0.05):
            step = next(self.steps)
            at_ms = self.start_ms + step * STEP_MS
            self._transfer(connection, at_ms)
            # Some receipts come too late for the join.
            if len(self.without_receipt) > 5:
                connection.execute("INSERT INTO receipts VALUES (%s, %s, %s)", [self._new_id(), self._take(self.without_receipt), at_ms])
            # Unlike a customer's, these rows get no later update that would hide a lost one.
            if step % 3 == 0:
                self.savings_accounts.append(self._new_id())
                connection.execute("INSERT INTO accounts VALUES (%s, 'épargne', 0)", [self.savings_accounts[-1]])
            if step % 7 == 0 and self.savings_accounts:
                connection.execute("DELETE FROM accounts WHERE id = %s", [self._take(self.savings_accounts)])
            # Seldom enough for a sink's batches to be equal too.
            if step % 8 == 0:
                connection.execute("INSERT INTO doors VALUES ('Genève', %s)", ["ouvert" if step % 16 else "fermé"])

    def _transfer(self, connection, at_ms):
        transfer = self._new_id()
        payer, payee = self.dice.sample(self.customers, 2)
        amount = Decimal(self.dice.randrange(10 ** self.dice.randint(1, self.digits))).scaleb(-4)
        row = [transfer, payer, payee, amount, self.dice.choice(TEXTS), at_ms]
        connection.execute("INSERT INTO transfers VALUES (%s, %s, %s, %s, %s, %s)", row)
        connection.execute("UPDATE accounts SET balance = balance - %s WHERE id = %s", [amount, payer])
        connection.execute("UPDATE accounts SET balance = balance + %s WHERE id = %s", [amount, payee])
        self.without_receipt.append(transfer)

    def _new_id(self):
        return self.dice.randrange(-(1 << 63), 1 << 63)

    def _take(self, ids):
        return ids.pop(self.dice.randrange(len(ids)))
