#!/usr/bin/env python3
"""A sink: each record becomes a row in SQLite, exactly once. Setting: `database`."""

import json
import sqlite3
import sys


def answer(**members):
    print(json.dumps(members), flush=True)


database = sqlite3.connect(json.loads(sys.stdin.readline())["settings"]["database"])
database.execute("CREATE TABLE IF NOT EXISTS records (topic TEXT, value TEXT NOT NULL)")
database.execute("CREATE TABLE IF NOT EXISTS batches (id TEXT PRIMARY KEY)")
answer(batches=True)

for put in map(json.loads, sys.stdin):
    rows = [(record["topic"], None if record["value"] is None else json.dumps(record["value"])) for record in put["records"]]
    try:
        # The rows and the id of their batch are one transaction. A repeated batch has the same id.
        with database:
            if database.execute("INSERT OR IGNORE INTO batches VALUES (?)", [put["batch"]]).rowcount:
                database.executemany("INSERT INTO records VALUES (?, ?)", rows)
        answer()
    except sqlite3.IntegrityError as error:
        answer(error={"kind": "record", "message": str(error)})
    except sqlite3.OperationalError as error:
        answer(error={"kind": "unavailable", "message": str(error)})
