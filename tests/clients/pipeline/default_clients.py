"""A producer and a consumer of each Python library, with their default settings. They catch no error."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from confluent_kafka import Consumer, KafkaException, Producer
from kafka import KafkaConsumer, KafkaProducer

from client import eventually

PAUSE_SECONDS = 0.05
PATIENCE_SECONDS = 120


class DefaultClients:
    """Subclasses have `topic`, `produce` and `consume`. Each record is a number."""

    # Whether the producer's defaults include idempotence.
    is_idempotent = False

    def __init__(self, site):
        site.klamm("topic", "create", self.topic, "--partitions", 3)
        self.bootstrap = site.bootstrap
        self.sent = 0
        self.received = []
        self.stop_producing = threading.Event()
        self.stop_consuming = threading.Event()
        threads = ThreadPoolExecutor(2)
        self.producing = threads.submit(self.produce)
        self.consuming = threads.submit(self.consume)

    def values(self):
        while not self.stop_producing.wait(PAUSE_SECONDS):
            self.sent += 1
            yield b"%d" % self.sent

    def wait_for_progress(self):
        """Until the consumer has a record that is not sent yet. It raises the error that has ended a client."""
        awaited = self.sent + 1
        self._wait_for(lambda: awaited in self.received, "a new record")

    def finish(self):
        self.stop_producing.set()
        self.producing.result(PATIENCE_SECONDS)
        expected = list(range(1, self.sent + 1))
        self._wait_for(lambda: set(self.received) == set(expected), "all records")
        self.stop_consuming.set()
        self.consuming.result(PATIENCE_SECONDS)
        if self.is_idempotent:
            assert sorted(self.received) == expected, f"{self.topic} has duplicates"

    def remove(self):
        self.stop_producing.set()
        self.stop_consuming.set()

    def _wait_for(self, condition, what):
        def holds():
            for client in (self.producing, self.consuming):
                if client.done():
                    client.result()
            return condition()

        eventually(holds, f"{what} of {self.topic}", PATIENCE_SECONDS)


class KafkaPythonClients(DefaultClients):
    topic = "kafka-python"
    is_idempotent = True

    def produce(self):
        with closing(KafkaProducer(bootstrap_servers=self.bootstrap.split(","))) as producer:
            for value in self.values():
                producer.send(self.topic, value).get(PATIENCE_SECONDS)

    def consume(self):
        consumer = KafkaConsumer(self.topic, bootstrap_servers=self.bootstrap.split(","), group_id=self.topic, auto_offset_reset="earliest")
        with closing(consumer):
            while not self.stop_consuming.is_set():
                self.received += [int(record.value) for records in consumer.poll(1000).values() for record in records]


class ConfluentClients(DefaultClients):
    topic = "confluent-kafka"

    def produce(self):
        def raise_error(error, _record):
            if error:
                raise KafkaException(error)

        producer = Producer({"bootstrap.servers": self.bootstrap, "log_level": 0})
        for value in self.values():
            producer.produce(self.topic, value, on_delivery=raise_error)
            assert producer.flush(PATIENCE_SECONDS) == 0

    def consume(self):
        settings = {"bootstrap.servers": self.bootstrap, "group.id": self.topic, "auto.offset.reset": "earliest", "log_level": 0}
        with closing(Consumer(settings)) as consumer:
            consumer.subscribe([self.topic])
            while not self.stop_consuming.is_set():
                for record in consumer.consume(100, 1):
                    if record.error():
                        raise KafkaException(record.error())
                    self.received.append(int(record.value()))
