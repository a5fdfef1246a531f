"""A Kafka Streams application with `group.protocol=streams`: `groups/streams/WordCount.java`."""

import shutil
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from confluent_kafka import Consumer, Producer

from environment import cached, maven

DEADLINE = 120
VERSION = "4.4.0"
SOURCE = Path(__file__).resolve().parent / "groups/streams/WordCount.java"
POM = f"""<project><modelVersion>4.0.0</modelVersion><groupId>klamm</groupId><artifactId>word-count</artifactId>
<version>1</version><dependencies><dependency><groupId>org.apache.kafka</groupId>
<artifactId>kafka-streams</artifactId><version>{VERSION}</version></dependency></dependencies></project>
"""

CAN_BUILD = bool(shutil.which("javac") and shutil.which("mvn"))


def build(home):
    (home / "pom.xml").write_text(POM)
    maven(home, "-DoutputDirectory=jars")
    subprocess.run(["javac", "-nowarn", "-cp", "jars/*", "-d", "classes", SOURCE], cwd=home, check=True, stdout=sys.stderr)


def compiled():
    """The class path of the application."""
    home = cached(f"streams-{VERSION}", SOURCE.read_bytes() + POM.encode(), build)
    return f"{home}/classes:{home}/jars/*"


class Application:
    """A process of the application, with one thread."""

    def __init__(self, classes, broker, name="counter", **settings):
        self.folder = tempfile.mkdtemp(prefix="streams-")
        settings = [f"{key.replace('_', '.')}={value}" for key, value in settings.items()]
        self.process = subprocess.Popen(
            ["java", "-Xmx256m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classes, "WordCount",
             name, broker.bootstrap, self.folder, *settings],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        self.states, self.errors = [], []
        for stream, lines in ((self.process.stdout, self.states), (self.process.stderr, self.errors)):
            threading.Thread(target=lambda s=stream, l=lines: l.extend(map(str.strip, s)), daemon=True).start()

    def is_in(self, state):
        return bool(self.states) and self.states[-1] == state

    def kill(self):
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)


def wait(what, condition, *applications):
    deadline = time.monotonic() + DEADLINE
    while not condition():
        errors = "\n".join("\n".join(each.errors[-30:]) for each in applications)
        assert time.monotonic() < deadline, f"{what}: not within {DEADLINE} s\n{errors}"
        time.sleep(0.2)


def write(broker, *lines):
    producer = Producer({"bootstrap.servers": broker.bootstrap, "enable.idempotence": True})
    for number, line in enumerate(lines):
        producer.produce("lines", line, key=str(number), partition=number % 3)
    assert producer.flush(DEADLINE) == 0


class Counts:
    """The latest count of each word."""

    def __init__(self, broker):
        self.latest = {}
        self.consumer = Consumer({"bootstrap.servers": broker.bootstrap, "group.id": "reader",
                                  "auto.offset.reset": "earliest"})
        self.consumer.subscribe(["counts"])

    def are(self, **expected):
        message = self.consumer.poll(0.2)
        while message is not None:
            if message.error() is None:
                self.latest[message.key().decode()] = int(message.value())
            message = self.consumer.poll(0.2)
        return self.latest == expected
