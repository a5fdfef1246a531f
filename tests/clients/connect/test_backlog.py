"""Over a backlog, the polls of a file's source share transactions, and each record still comes once."""

# ruff: noqa: F811 (fixtures are imported, and named as arguments)

import json

from test_connect import PLAIN
from test_tutorials import allowed, pair  # noqa: F401 (fixtures)
from worker import read, transaction_sizes

ROWS = 20_000


def follow_file(connect, allowed, name, count, **more):
    (allowed / name).write_text("".join(f"{n}\n" for n in range(count)))
    settings = {"connector.class": "FileStreamSource", "file": name, "topic": name}
    connect.ask("PUT", f"/connectors/{name}/config", settings | PLAIN | more)


def numbers(messages):
    return [int(json.loads(message.value())) for message in messages]


def test_the_polls_of_a_file_share_transactions_and_come_once_through_a_kill(pair, allowed):
    klamm, connect = pair
    count = 10 * ROWS
    follow_file(connect, allowed, "killed", count)
    read(klamm.bootstrap, "killed", ROWS, more=0, committed=False)
    klamm.kill9()
    klamm.start()
    messages = read(klamm.bootstrap, "killed", count)
    assert numbers(messages) == list(range(count))
    sizes = transaction_sizes(messages)
    assert sizes[0] == 2000 < max(sizes)


def test_a_batch_size_that_is_set_limits_each_transaction(pair, allowed):
    klamm, connect = pair
    follow_file(connect, allowed, "sized", 6000, **{"batch.size": 1000})
    assert transaction_sizes(read(klamm.bootstrap, "sized", 6000)) == [1000] * 6
