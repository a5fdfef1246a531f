"""Consumer instances and transactions."""

from confluent_kafka import Producer


def test_an_instance_reads_no_aborted_record_unless_it_asks_for_them(broker, proxy):
    topic = proxy.topic()
    producer = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": topic})
    producer.init_transactions(60)
    for value, end in ((b'"aborted"', producer.abort_transaction), (b'"committed"', producer.commit_transaction)):
        producer.begin_transaction()
        producer.produce(topic, value)
        assert producer.flush(60) == 0
        end(60)
    assert proxy.instance(topic).values(1) == ["committed"]
    assert proxy.instance(topic, isolation_level="read_uncommitted").values(2) == ["aborted", "committed"]
