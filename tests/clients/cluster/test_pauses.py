"""A node stands still for 4 s, as in the live migration of its machine. With Kafka's defaults, no client notices more than a delay."""

import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from nodes import Cluster

from client import eventually

pytestmark = pytest.mark.skipif(
    bool(os.environ.get("KLAMM_BOOTSTRAP") or os.environ.get("KLAMM_AGAINST")), reason="it needs brokers of its own"
)

PARTITIONS = 3
# The length of the fault, and the pace of the clients.
PAUSE_SECONDS = 4
REQUEST_SECONDS = 0.2


class Repeater:
    """Makes a request again and again, until one fails or `ending` is set."""

    def __init__(self, pool, ending, request):
        self.count = 0
        self.future = pool.submit(self.run, ending, request)

    def run(self, ending, request):
        while not ending.wait(REQUEST_SECONDS):
            request(self.count)
            self.count += 1

    def goes_on(self):
        before = self.count
        eventually(lambda: self.future.done() or self.count > before + 1, "further requests")
        if self.future.done():
            self.future.result()


def producing(bootstrap, acks):
    producer = Producer({"bootstrap.servers": bootstrap, "acks": acks, "retries": 0})

    def produce(number):
        errors = []
        for partition in range(PARTITIONS):
            producer.produce("orders", b"%d" % number, partition=partition, on_delivery=lambda error, _: errors.append(error))
        assert (producer.flush(60), errors) == (0, [None] * PARTITIONS)

    return produce


def test_a_pause_of_any_node_fails_no_request_of_clients_without_retries():
    with Cluster() as cluster, ThreadPoolExecutor(4) as pool:
        admin, ending = cluster.admin(), threading.Event()
        admin.create_topics([NewTopic("orders", PARTITIONS)])["orders"].result(60)
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "billing"})
        creator = AdminClient({"bootstrap.servers": cluster.bootstrap})

        def leaders():
            return {index: each.leader for index, each in admin.list_topics().topics["orders"].partitions.items()}

        def commit(number):
            [committed] = consumer.commit(offsets=[TopicPartition("orders", 0, number)], asynchronous=False)
            assert not committed.error

        def create(number):
            creator.create_topics([NewTopic(f"topic-{number}", 1)])[f"topic-{number}"].result(60)

        leaders_before = leaders()
        producers = [Repeater(pool, ending, producing(cluster.bootstrap, acks)) for acks in (1, "all")]
        clients = [*producers, Repeater(pool, ending, commit), Repeater(pool, ending, create)]
        try:
            controller = next(node for node in cluster.nodes if cluster.metrics(node)["klamm_controller_active"])
            for node in sorted(cluster.nodes, key=lambda node: node != controller):
                for client in clients:
                    client.goes_on()
                cluster.pause(node)
                time.sleep(PAUSE_SECONDS)
                cluster.resume(node)
        finally:
            ending.set()
        for client in clients:
            client.future.result()
        assert leaders() == leaders_before

        def ends():
            return [consumer.get_watermark_offsets(TopicPartition("orders", index), timeout=30)[1] for index in range(PARTITIONS)]

        eventually(lambda: ends() == [sum(producer.count for producer in producers)] * PARTITIONS, "each record once")
        consumer.close()
