"""What a cluster holds, as its clients see it: to compare it with another, or with itself at another time."""

import subprocess

from broker import klamm_binary
from client import eventually
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicCollection, TopicPartition
from confluent_kafka.admin import ConfigResource, ConfigSource, ResourceType


def klamm(*arguments):
    """What a command says, and whether it is content."""
    ended = subprocess.run([klamm_binary(), *arguments], capture_output=True, text=True, timeout=60)
    return ended.returncode == 0, ended.stdout + ended.stderr


def patiently(ask):
    """Asks again after a transient failure. A Kafka whose controller is not there yet ends connections, for example."""

    def answered(*arguments):
        return eventually(lambda: [ask(*arguments)], ask.__name__, 120)[0]

    return answered


@patiently
def done(change):
    """Carries a change out. One that was made although the connection ended is no error."""
    for future in change().values():
        try:
            future.result(30)
        except KafkaException as failure:
            if failure.args[0].code() not in [KafkaError.TOPIC_ALREADY_EXISTS, KafkaError.UNKNOWN_TOPIC_OR_PART]:
                raise


def topics(admin):
    names = [name for name in admin.list_topics(timeout=30).topics if not name.startswith("__")]
    told = admin.describe_topics(TopicCollection(names))
    return {name: (str(future.result(30).topic_id), len(future.result(30).partitions)) for name, future in told.items()}


def records(bootstrap, topics, isolation):
    """Every record, with all fields that a consumer gets."""
    options = {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True, "fetch.wait.max.ms": 10}
    consumer = Consumer({**options, "bootstrap.servers": bootstrap, "isolation.level": isolation})
    places = [
        TopicPartition(name, index, OFFSET_BEGINNING) for name, (_, count) in topics.items() for index in range(count)
    ]
    consumer.assign(places)
    found, ended = {}, set()
    while len(ended) < len(places):
        message = consumer.poll(30)
        assert message is not None, f"{len(ended)} of {len(places)} partitions were read to their end"
        if message.error():
            if message.error().code() == KafkaError._PARTITION_EOF:
                ended.add((message.topic(), message.partition()))
            continue
        place = (message.topic(), message.partition(), message.offset())
        value = (message.key(), message.value(), message.headers())
        found[place] = (message.timestamp(), message.leader_epoch(), value)
    ends = {(place.topic, place.partition): consumer.get_watermark_offsets(place, 30) for place in places}
    committed = {
        (place.topic, place.partition): (place.offset, place.metadata) for place in consumer.committed(places, 30)
    }
    consumer.close()
    return found, ends, committed


@patiently
def watermarks(bootstrap, topic, count):
    """The first and the next offset of each partition."""
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "ends"})
    try:
        return [consumer.get_watermark_offsets(TopicPartition(topic, index), 10) for index in range(count)]
    finally:
        consumer.close()


def settings(admin, topics):
    told = admin.describe_configs([ConfigResource(ResourceType.TOPIC, name) for name in topics])
    own = ConfigSource.DYNAMIC_TOPIC_CONFIG.value
    configs = {resource.name: future.result(30).values() for resource, future in told.items()}
    return {name: {one.name: one.value for one in all if one.source == own} for name, all in configs.items()}
