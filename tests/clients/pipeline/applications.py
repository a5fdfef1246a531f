"""The pipeline's two client programs. Each ends at an error, and its supervisor starts it again."""

import faulthandler
import json
import logging
import random
import subprocess
import sys
import threading
import time

from confluent_kafka import ShareConsumer
from kafka import KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition

DELAY_HEADER = "klamm.deliver.after.ms"


def feed_watchdog(seconds=15):
    """A client that hangs in one call leaves its stack in the log, and ends. kafka-python may when its coordinator dies."""
    faulthandler.dump_traceback_later(seconds, exit=True)


def copy(bootstrap, seed):
    """Copies `payments` exactly once: to `copies`, and with delays to the compacted `jobs`. It aborts some transactions first."""
    dice = random.Random(seed)
    servers = bootstrap.split(",")
    producer = KafkaProducer(bootstrap_servers=servers, transactional_id="copier")
    producer.init_transactions()
    consumer = KafkaConsumer(
        bootstrap_servers=servers, group_id="copier", isolation_level="read_committed", enable_auto_commit=False, auto_offset_reset="earliest"
    )
    consumer.assign([TopicPartition("payments", index) for index in consumer.partitions_for_topic("payments")])

    def write(batches):
        producer.begin_transaction()
        for records in batches.values():
            for record in records:
                producer.send("copies", record.value, record.key)
                key = b"%d" % json.loads(record.value)["id"]
                producer.send("jobs", record.value, key, headers=[(DELAY_HEADER, dice.choice([b"0", b"1000", b"4000"]))])
        offsets = {partition: OffsetAndMetadata(records[-1].offset + 1, "", -1) for partition, records in batches.items()}
        producer.send_offsets_to_transaction(offsets, "copier")
        producer.flush()

    while True:
        feed_watchdog()
        if batches := consumer.poll(1000):
            if dice.random() < 0.1:
                write(batches)
                producer.abort_transaction()
            write(batches)
            producer.commit_transaction()


def work(bootstrap, journal_path):
    """A member of a share group. Each job is in the journal before the next poll acknowledges it."""
    consumer = ShareConsumer({"bootstrap.servers": bootstrap, "group.id": "clerks"})
    consumer.subscribe(["jobs"])
    with open(journal_path, "ab", buffering=0) as journal:
        while True:
            feed_watchdog()
            for job in consumer.poll(1.0):
                assert not job.error(), job.error()
                _, written_ms = job.timestamp()
                due_ms = written_ms + int(dict(job.headers())[DELAY_HEADER])
                early_ms = max(0, due_ms - int(time.time() * 1000))
                journal.write(json.dumps(json.loads(job.value(), parse_float=str) | {"early_ms": early_ms}).encode() + b"\n")


class Supervisor:
    def __init__(self, program, find_bootstrap, argument, log):
        self.command = lambda: [sys.executable, "-B", __file__, program.__name__, find_bootstrap(), str(argument)]
        self.log = log
        self.stopping = threading.Event()
        self._start()
        self.thread = threading.Thread(target=self._supervise, daemon=True)
        self.thread.start()

    def kill(self):
        self.process.kill()

    def remove(self):
        self.stopping.set()
        self.thread.join()
        self.process.kill()
        self.process.wait()

    def _start(self):
        with open(self.log, "a") as log:
            print(time.strftime("%T starting", time.gmtime()), file=log, flush=True)
            self.process = subprocess.Popen(self.command(), stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def _supervise(self):
        while not self.stopping.wait(1):
            if self.process.poll() is not None:
                self._start()


if __name__ == "__main__":
    logging.basicConfig(format="%(asctime)s %(message)s")
    feed_watchdog(60)
    {"copy": copy, "work": work}[sys.argv[1]](*sys.argv[2:])
