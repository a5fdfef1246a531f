"""Over a backlog, the polls of a database's source share transactions, and each record still comes once."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import json

from binlog import Capture
from test_binlog import server  # noqa: F401 (fixtures)
from test_connect import PLAIN, change_capture, pair, postgres, seed  # noqa: F401 (fixtures)
from worker import read, transaction_sizes, value

ROWS = 20_000


def test_the_polls_of_a_table_a_snapshot_and_the_wal_share_transactions(pair, postgres):
    klamm, connect = pair
    postgres.sql(f"CREATE TABLE many (id int PRIMARY KEY); INSERT INTO many SELECT generate_series(1, {ROWS})")
    connect.ask("PUT", "/connectors/polled/config", seed(postgres) | PLAIN | {"table.whitelist": "many"})
    messages = read(klamm.bootstrap, "postgres-many", ROWS)
    assert [json.loads(message.value())["id"] for message in messages] == list(range(1, ROWS + 1))
    assert max(transaction_sizes(messages)) > 1000
    connect.ask("DELETE", "/connectors/polled")

    connect.ask("PUT", "/connectors/wal/config", change_capture(postgres, "wal"))
    assert max(transaction_sizes(read(klamm.bootstrap, "wal.public.many", ROWS))) > 2048
    postgres.sql(f"INSERT INTO many SELECT generate_series({ROWS + 1}, {2 * ROWS})")
    messages = read(klamm.bootstrap, "wal.public.many", 2 * ROWS)
    assert [json.loads(message.key())["id"] for message in messages] == list(range(1, 2 * ROWS + 1))
    assert max(transaction_sizes(messages[ROWS:])) > 2048


def test_the_polls_of_a_binlog_and_of_an_incremental_snapshot_share_transactions(pair, server):
    db = Capture(pair, server)
    db.sql("CREATE TABLE t (id int PRIMARY KEY)")
    db.start()
    db.stop()
    for first in range(0, ROWS, 1000):
        db.sql("INSERT INTO t VALUES " + ", ".join(f"({n})" for n in range(first, first + 1000)))
    db.resume()
    messages = read(db.klamm.bootstrap, f"{db.name}.{db.name}.t", ROWS)
    assert [value(message)["after"]["id"] for message in messages] == list(range(ROWS))
    # A poll ends with a whole event, and so may exceed its 2,048 changes.
    assert max(transaction_sizes(messages)) > 3048
    db.ask("POST", "/signal", {"type": "execute-snapshot", "data": {"data-collections": [f"{db.name}.t"]}})
    messages = read(db.klamm.bootstrap, f"{db.name}.{db.name}.t", 2 * ROWS)[ROWS:]
    assert [value(message)["after"]["id"] for message in messages] == list(range(ROWS))
    assert max(transaction_sizes(messages)) > 1024
