"""Brokers with a console, each with the shell beside it."""

import subprocess
from contextlib import contextmanager

import broker as brokers

SETTINGS = {
    "klamm.admin.listeners": "http://127.0.0.1:0",
    "klamm.sql.listeners": "http://127.0.0.1:0",
    "klamm.connect.listeners": "http://127.0.0.1:0",
    "klamm.http.users": "ops:secret",
}


class Console:
    """A broker, where its console listens, and the shell beside it."""

    def __init__(self, broker):
        self.broker = broker

    @property
    def url(self):
        return self.broker.url("admin", "http")

    def klamm(self, *words, given=""):
        command = [self.broker.binary, *words, "--bootstrap-server", self.broker.bootstrap]
        subprocess.run(command, input=given, text=True, check=True, stdout=subprocess.DEVNULL, timeout=60)


@contextmanager
def started(port=0, **settings):
    given = {name: value for name, value in {**SETTINGS, **settings}.items() if value is not None}
    broker = brokers.Klamm(port, **given)
    try:
        yield Console(broker)
        said = broker.log.read_text(errors="replace")
        assert "panicked" not in said, said[-4000:]
    finally:
        broker.remove()
