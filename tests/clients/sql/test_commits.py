"""Over a backlog, a query reads on while its last transaction commits."""

from collections import Counter

import pytest
from confluent_kafka.admin import AdminClient
from sql_cluster import PATIENCE, SqlClient, TransactionalProducer, client_settings

from client import eventually

RECORDS = 30_000
KEYS = 1_000


def fence(broker, query):
    """Takes over the transactional ids of a query's workers, which notice that only at their next commit."""
    group = f"_confluent-ksql-default_query_{query}"
    admin = AdminClient(client_settings(broker))
    members = admin.describe_consumer_groups([group])[group].result().members
    assert members
    for member in members:
        TransactionalProducer(broker, f"{group}-{member.group_instance_id}")


@pytest.mark.parametrize("grouped_by", ["k", "g"])
def test_a_failed_commit_loses_and_repeats_nothing_of_a_backlog(broker, url, grouped_by):
    sql, source = SqlClient(url), f"by_{grouped_by}"
    sql.run(f"CREATE STREAM {source} (k VARCHAR KEY, g VARCHAR) WITH (KAFKA_TOPIC='{source}', VALUE_FORMAT='JSON', PARTITIONS=1);")
    query = sql.create(f"CREATE TABLE {source}_total AS SELECT {grouped_by}, COUNT(*) AS n FROM {source} GROUP BY {grouped_by};")
    producer = TransactionalProducer(broker, source)

    def write(count):
        """One transaction, so that the query finds all of the records at once."""
        for number in range(count):
            producer.send(source, str(number % KEYS), {"g": str(number % KEYS)}, partition=0)
        producer.end_transaction(commits=True)

    def await_counts(each):
        sql.await_rows(f"SELECT * FROM {source}_total", Counter((str(key), each) for key in range(KEYS)))

    write(KEYS)
    await_counts(1)
    fence(broker, query)
    write(RECORDS)
    eventually(lambda: f"query {query}: " in broker.said_since_start(), "the commit fails", PATIENCE)
    await_counts(1 + RECORDS // KEYS)
