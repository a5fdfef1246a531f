"""Loads by kafka-python with its defaults. Like load.c, each prints the line "begin" and then a JSON object.

    python_load.py BOOTSTRAP TOPIC PARTITIONS produce COUNT SIZE        as fast as it goes
    python_load.py BOOTSTRAP TOPIC PARTITIONS paced RATE SECONDS SIZE   latency from due time to consumer

The consumer follows the producer. On a backlog, it would send one Fetch in seconds, and only Python would be measured.
"""

import json
import multiprocessing
import os
import sys
import time
from multiprocessing.synchronize import Event
from typing import Any, NamedTuple

from kafka import KafkaConsumer, KafkaProducer, TopicPartition

STALLED_SECONDS = 30
TIME_BYTES = 8


class Topic(NamedTuple):
    bootstrap: str
    name: str
    partitions: int


def announce_begin() -> None:
    print("begin", flush=True)
    # The reader of that line takes the brokers' processor time, and must not have to compete with the load.
    time.sleep(0.05)


def await_delivery(producer: Any, sent: list[Any]) -> None:
    producer.flush(STALLED_SECONDS)
    for record in sent:
        if not record.succeeded():
            sys.exit(f"python_load: not delivered: {record.exception}")


def connected_producer(topic: Topic) -> Any:
    """It has written one record to each partition."""
    producer = KafkaProducer(bootstrap_servers=topic.bootstrap)
    await_delivery(producer, [producer.send(topic.name, bytes(TIME_BYTES), partition=index) for index in range(topic.partitions)])
    return producer


def measure_produce(topic: Topic, count: int, size: int) -> None:
    producer, value = connected_producer(topic), os.urandom(size)
    announce_begin()
    begun = time.monotonic()
    await_delivery(producer, [producer.send(topic.name, value) for _ in range(count)])
    finish_with({"records": count, "seconds": time.monotonic() - begun})


def send_paced(topic: Topic, rate: int, count: int, size: int, has_begun: Event) -> None:
    producer, padding, sent = connected_producer(topic), os.urandom(size - TIME_BYTES), []
    has_begun.wait()
    begun = time.monotonic_ns()
    for number in range(count):
        due = begun + number * 10**9 // rate
        if (early := due - time.monotonic_ns()) > 0:
            time.sleep(early / 1e9)
        sent.append(producer.send(topic.name, due.to_bytes(TIME_BYTES) + padding))
    await_delivery(producer, sent)


def take_latencies(consumer: Any, count: int) -> list[int]:
    latencies: list[int] = []
    while len(latencies) < count:
        if not (polled := consumer.poll(STALLED_SECONDS * 1000)):
            sys.exit("python_load: nothing comes any more")
        now = time.monotonic_ns()
        latencies += [now - int.from_bytes(record.value[:TIME_BYTES]) for records in polled.values() for record in records]
    return latencies


def measure_paced(topic: Topic, rate: int, seconds: int, size: int) -> None:
    # In one process, producer and consumer would wait for each other at the interpreter's lock.
    count, has_begun = rate * seconds, multiprocessing.Event()
    sender = multiprocessing.Process(target=send_paced, args=(topic, rate, count, size, has_begun), daemon=True)
    sender.start()
    consumer = KafkaConsumer(bootstrap_servers=topic.bootstrap)
    consumer.assign([TopicPartition(topic.name, index) for index in range(topic.partitions)])
    for partition in consumer.assignment():
        consumer.seek(partition, 0)
    take_latencies(consumer, topic.partitions)
    announce_begin()
    has_begun.set()
    latencies = take_latencies(consumer, count)
    sender.join()
    if sender.exitcode:
        sys.exit("python_load: the producer has failed")
    finish_with({"records": count, "latencies_ns": latencies})


def finish_with(result: dict[str, Any]) -> None:
    print(json.dumps(result), flush=True)
    os._exit(0)  # Closing a consumer would wait for its last Fetch.


if __name__ == "__main__":
    match sys.argv[1:]:
        case [bootstrap, name, partitions, "produce", count, size]:
            measure_produce(Topic(bootstrap, name, int(partitions)), int(count), int(size))
        case [bootstrap, name, partitions, "paced", rate, seconds, size]:
            measure_paced(Topic(bootstrap, name, int(partitions)), int(rate), int(seconds), int(size))
        case _:
            sys.exit(__doc__)
