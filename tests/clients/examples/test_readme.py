"""The first examples that the README links to work when they are pasted as printed. Only the broker's address differs."""

import os
import re
import subprocess
import sys

from broker import ROOT, klamm_binary

EVENTS = [f"0 {n} b'user_login' {{'user_id': {n}}}" for n in range(3)]


def blocks(language):
    text = (ROOT / "docs/operate/install.md").read_text()
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.M | re.S)


def paste(code):
    """What Python's prompt prints for code that is pasted there."""
    # kafka-python 2.1 may hang while the interpreter ends (see test_examples.py).
    code += "\nimport os, sys\nsys.stdout.flush()\nos._exit(0)\n"
    done = subprocess.run(
        [sys.executable, "-W", "ignore", "-i", "-q"], input=code, capture_output=True, text=True, timeout=120
    )
    assert "Error" not in done.stderr, done.stderr
    return done.stdout.splitlines()


def test_tour(own_broker, tmp_path):
    (code,) = (block for block in blocks("python") if "KafkaConsumer" in block)
    assert "localhost:9092" in code
    code = code.replace("localhost:9092", own_broker.bootstrap)
    printed = paste(code)
    assert printed[0].startswith("RecordMetadata(topic='events', partition=0,"), printed
    assert printed[1:] == EVENTS
    # Run again, the second half prints nothing, since its group has read everything.
    head, tail = code.split("producer = KafkaProducer(")[0], code[code.index("consumer = KafkaConsumer(") :]
    assert paste(head + tail) == []
    assert paste(head + tail.replace("event-processor", "another-group")) == EVENTS

    # The shell commands name the binary and the data as seen from the project's folder.
    (shell,) = (block for block in blocks("sh") if "klamm produce" in block)
    (tmp_path / "target/debug").mkdir(parents=True)
    (tmp_path / "target/debug/klamm").symlink_to(klamm_binary().resolve())
    (tmp_path / "klamm-data").symlink_to(own_broker.log_dir)
    environment = {"PATH": f"{tmp_path}/target/debug:{os.environ['PATH']}", "KLAMM_BOOTSTRAP": own_broker.bootstrap}
    done = subprocess.run(
        ["bash", "-e"], input=shell, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done.stderr
    assert '{"user_id": 3}' in done.stdout and "00000000000000000000.log" in done.stdout
