"""Kafka Connect with the connectors that ours replace, to compare the records of both.

KLAMM_KAFKA names the launcher of a real Kafka, whose tools include `connect-standalone`. Maven fetches Debezium.
Confluent's JDBC connector is not in Maven Central: KLAMM_CONNECT_PLUGINS names a folder as in `plugin.path`, which has a
folder with its jars.
"""

import json
import os
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path

import pytest
from broker import kafka_launcher, quiet_port
from environment import cached, maven
from worker import Connect, Refused

START_SECONDS = 300
JSON = "org.apache.kafka.connect.json.JsonConverter"


def debezium(name="debezium"):
    """A folder as in `plugin.path` with Debezium's connector for PostgreSQL, or those of another POM beside this file."""
    if not kafka_launcher():
        pytest.skip("KLAMM_KAFKA names no launcher, so there is no Kafka Connect to compare with")
    if not shutil.which("mvn"):
        pytest.skip("there is no mvn to fetch Debezium")
    pom = Path(__file__).with_name(f"{name}.xml")

    def make(home):
        maven(home, "-f", pom, f"-DoutputDirectory={home}/debezium")

    return cached(name, pom.read_bytes(), make)


def jdbc():
    """The same with Confluent's JDBC connector."""
    folder = os.environ.get("KLAMM_CONNECT_PLUGINS")
    if not kafka_launcher() or not folder or not list(Path(folder).glob("*/kafka-connect-jdbc*.jar")):
        pytest.skip("KLAMM_KAFKA and KLAMM_CONNECT_PLUGINS name no Kafka Connect with Confluent's JDBC connector")
    return folder


class Original:
    """A worker of Kafka Connect, with the same REST interface as ours."""

    def __init__(self, bootstrap, folder):
        self.dir = Path(tempfile.mkdtemp(prefix="klamm-original-"))
        port = quiet_port()
        settings = {
            "bootstrap.servers": bootstrap, "key.converter": JSON, "value.converter": JSON, "plugin.path": folder,
            "plugin.discovery": "service_load", "offset.storage.file.filename": self.dir / "offsets",
            "listeners": f"http://127.0.0.1:{port}",
        }
        path = self.dir / "worker.properties"
        path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        environment = {"KAFKA_HEAP_OPTS": "-Xmx256M", **os.environ}
        with open(self.dir / "log", "wb") as log:
            self.process = subprocess.Popen(
                [kafka_launcher(), "tool", "connect-standalone", path], stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                env=environment, start_new_session=True,
            )
        self.connect = Connect(f"http://127.0.0.1:{port}", START_SECONDS)
        try:
            self._wait()
        except BaseException:
            self.remove()
            raise

    def _wait(self):
        """Until the interface is complete: before that, it answers with pages in HTML."""
        deadline = time.monotonic() + START_SECONDS
        while True:
            try:
                return self.connect.ask("GET", "/connectors")
            except (json.JSONDecodeError, OSError, Refused):
                said = (self.dir / "log").read_text()[-4000:]
                assert self.process.poll() is None and time.monotonic() < deadline, said
                time.sleep(0.2)

    def remove(self):
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        shutil.rmtree(self.dir, ignore_errors=True)
