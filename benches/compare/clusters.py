"""One broker or several, Klamm's or Kafka's, with the same settings."""

import contextlib
import os
import random
import socket
import subprocess
import time
from collections import namedtuple
from unittest import mock

import broker as brokers
import link


# The address without TLS, the one that is measured, the brokers, and how long they took to start.
class Cluster(namedtuple("Cluster", "plain bootstrap brokers start_seconds")):
    @property
    def pids(self):
        return [pid for broker in self.brokers for pid in getattr(broker, "pids", [broker.pid])]


def port_stem(nodes):
    """A number that makes a free port with each node's id as a further digit: all nodes get one text as settings."""
    while True:
        stem = random.randrange(1_200, 3_200)
        with contextlib.suppress(OSError):
            for node in range(1, nodes + 1):
                socket.create_server(("127.0.0.1", stem * 10 + node)).close()
            return stem


@contextlib.contextmanager
def started(kind, nodes, authority, binary=None, is_distant=False, has_upkeep=True):
    """With a certificate authority, both clients and replicas use TLS. `binary` takes the place of $KLAMM_BIN.
    Distant brokers reach each other through `link`."""
    listeners, stem = "PLAINTEXT://127.0.0.1:{port}", port_stem(nodes)
    settings = {"min.insync.replicas": nodes // 2 + 1}
    if has_upkeep:
        # Retention and compaction have to run within the seconds of a measurement.
        settings |= {"log.retention.check.interval.ms": 1000, "log.cleaner.backoff.ms": 1000}
    # The default, except in 0.5.0, where a node could be fenced while the other cluster takes all processors.
    settings["broker.session.timeout.ms"] = 9000
    if kind == "kafka":
        # The files of a round's topics have to be gone before the next round.
        settings |= {"log.segment.delete.delay.ms": 500, "log.initial.task.delay.ms": 500}
    else:
        settings |= {f"klamm.{part}.listeners": "http://127.0.0.1:0" for part in ("admin", "registry", "sql", "connect", "proxy")}
    if authority:
        listeners += f",SSL://127.0.0.1:{stem}{{node}}"
        settings |= {**authority.broker_settings(), "inter.broker.listener.name": "SSL"}
    advertised = listeners
    if is_distant:
        listeners += f",DISTANT://{link.NEAR}:{stem}{{node}}"
        advertised += f",DISTANT://{link.FAR}:{stem}{{node}}"
        settings["inter.broker.listener.name"] = "DISTANT"
        if kind == "kafka":
            # Its fixed buffers would allow about 100 KB in a round trip. Klamm leaves their size to the kernel too.
            settings |= {"socket.send.buffer.bytes": -1, "replica.socket.receive.buffer.bytes": -1}
    settings |= {
        "listeners": listeners + ",CONTROLLER://127.0.0.1:{controller_port}",
        "advertised.listeners": advertised,
        "controller.listener.names": "CONTROLLER",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SSL:SSL,DISTANT:PLAINTEXT,CONTROLLER:PLAINTEXT",
    }
    with contextlib.ExitStack() as ends:
        begun = time.monotonic()
        with mock.patch.dict(os.environ, {"KLAMM_BIN": str(binary)} if binary else {}):
            plain, running = (start_kafka if kind == "kafka" else start_klamm)(nodes, settings, ends)
        yield Cluster(plain, f"127.0.0.1:{stem}1" if authority else plain, running, time.monotonic() - begun)


def get_kafka() -> None:
    subprocess.run([brokers.kafka_launcher(), "classpath", "broker"], check=True, stdout=subprocess.DEVNULL)


def start_kafka(nodes, settings, ends):
    kafka = brokers.Kafka(nodes=nodes, **settings)
    ends.callback(kafka.remove)
    ends.callback(kafka.kill9)
    return kafka.bootstrap.split(",")[0], [kafka]


def start_klamm(nodes, settings, ends):
    controllers = {node: brokers.quiet_port() for node in range(1, nodes + 1)}
    voters = ",".join(f"{node}@127.0.0.1:{port}" for node, port in controllers.items())
    settings = {**settings, "node.id": "{node}", "controller.quorum.voters": voters}
    running = []
    for node, controller_port in controllers.items():
        own = {"node": node, "port": brokers.quiet_port(), "controller_port": controller_port}
        klamm = brokers.Klamm(own["port"], **{name: str(value).format(**own) for name, value in settings.items()})
        ends.callback(klamm.remove)
        # In a clean stop, the last node would wait for others to take over.
        ends.callback(klamm.kill9)
        running.append(klamm)
    return running[0].bootstrap, running
