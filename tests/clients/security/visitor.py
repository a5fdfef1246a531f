"""The Python libraries as programs for test_ways_in.py; the argument names one."""

import asyncio
import logging.handlers
import ssl
import sys
import time
from collections import namedtuple

Visit = namedtuple("Visit", "address authority certificate mechanism secret topic value")


def settings(visit, tokens):
    """kafka-python and aiokafka have the same names."""
    context = ssl.create_default_context(cafile=visit.authority)
    if visit.certificate:
        context.load_cert_chain(visit.certificate)
    tls = dict(bootstrap_servers=visit.address, ssl_context=context, security_protocol="SSL")
    login = dict(sasl_plain_username="alice", sasl_plain_password=visit.secret, sasl_oauth_token_provider=tokens)
    return dict(tls, **login, security_protocol="SASL_SSL", sasl_mechanism=visit.mechanism) if visit.mechanism else tls


def kafka_python(visit):
    from kafka import KafkaConsumer, KafkaProducer, TopicPartition
    from kafka.net.sasl.oauth import AbstractTokenProvider

    class Tokens(AbstractTokenProvider):
        def token(self):
            return visit.secret

    config, partition = dict(settings(visit, Tokens()), bootstrap_timeout_ms=5000), TopicPartition(visit.topic, 0)
    with KafkaProducer(**config) as producer:
        offset = producer.send(visit.topic, visit.value.encode(), partition=0).get(60).offset
    with KafkaConsumer(**config) as consumer:
        consumer.assign([partition])
        consumer.seek(partition, offset)
        return next(consumer).value


async def aiokafka(visit):
    from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
    from aiokafka.abc import AbstractTokenProvider

    class Tokens(AbstractTokenProvider):
        async def token(self):
            return visit.secret

    config, partition = settings(visit, Tokens()), TopicPartition(visit.topic, 0)
    async with AIOKafkaProducer(**config) as producer:
        sent = await producer.send_and_wait(visit.topic, visit.value.encode(), partition=0)
    async with AIOKafkaConsumer(**config) as consumer:
        consumer.assign([partition])
        consumer.seek(partition, sent.offset)
        return (await consumer.getone()).value


def confluent_kafka(visit):
    from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

    config = {"bootstrap.servers": visit.address, "security.protocol": "SSL", "ssl.ca.location": visit.authority}
    if visit.certificate:
        config |= {"ssl.certificate.location": visit.certificate, "ssl.key.location": visit.certificate}
    if visit.mechanism:
        config |= {"security.protocol": "SASL_SSL", "sasl.mechanism": visit.mechanism}
        token = {"oauth_cb": lambda _: (visit.secret, time.time() + 600)}
        config |= token if visit.mechanism == "OAUTHBEARER" else {"sasl.username": "alice", "sasl.password": visit.secret}
    results = []
    producer = Producer(config, error_cb=lambda error: results.append((error, None)))
    producer.produce(visit.topic, visit.value, partition=0, on_delivery=lambda *result: results.append(result))
    while not results:
        producer.poll(0.1)
    error, sent = results[0]
    if error:
        producer.purge()
        producer.flush()
        raise KafkaException(error)
    with Consumer({**config, "group.id": "unused", "enable.auto.commit": False}) as consumer:
        consumer.assign([TopicPartition(visit.topic, 0, sent.offset())])
        return consumer.poll(60).value()


LIBRARIES = {
    "aiokafka": lambda visit: asyncio.run(aiokafka(visit)),
    "kafka-python": kafka_python,
    "confluent-kafka": confluent_kafka,
}

# Some libraries log the reason, and raise only that no broker is available.
logged = logging.handlers.BufferingHandler(10_000)
logging.getLogger().addHandler(logged)
for line in sys.stdin:
    logged.flush()
    try:
        value = LIBRARIES[sys.argv[1]](Visit(*(None if word == "-" else word for word in line.split())))
        print(value.decode(), "ok", sep="\n", flush=True)
    except Exception as error:
        print("error", [error, *(record.getMessage() for record in logged.buffer[:5])], flush=True)
