#!/usr/bin/env python3
"""A source: each line of a growing file becomes a record, exactly once. Settings: `file`, `topic`."""

import itertools
import json
import sys
import time


def answer(**members):
    print(json.dumps(members), flush=True)


start = json.loads(sys.stdin.readline())
try:
    name, topic = start["settings"]["file"], start["settings"]["topic"]
    file = open(name, "rb")
except (KeyError, OSError) as error:
    answer(error={"kind": "config", "message": repr(error)})
    sys.exit()
partition = {"file": name}
byte = next((known["offset"]["byte"] for known in start["positions"] if known["partition"] == partition), 0)
answer()

for _poll in sys.stdin:
    file.seek(byte)
    # A line without its end is still being written.
    lines = list(itertools.takewhile(lambda line: line.endswith(b"\n"), itertools.islice(file, 1000)))
    if not lines:
        time.sleep(0.2)
        answer()
        continue
    byte += sum(map(len, lines))
    records = [{"topic": topic, "value": line[:-1].decode(errors="replace")} for line in lines]
    # The worker commits the records and the position in one transaction.
    answer(records=records, positions=[{"partition": partition, "offset": {"byte": byte}}])
