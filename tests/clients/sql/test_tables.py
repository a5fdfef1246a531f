"""A table keeps its rows beyond its topic's retention, and forgets those that are deleted."""

import json
import shutil
import subprocess
import time
from collections import Counter

import pytest
import requests
from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from sql_cluster import PATIENCE, JsonProducer, SqlClient, SqlNode, client_settings
from topic_admin import TopicAdmin, await_all

import broker as brokers
from client import eventually

QUICK = {"group.initial.rebalance.delay.ms": 0, "transaction.state.log.num.partitions": 2}


@pytest.fixture(scope="module")
def broker():
    started = brokers.Klamm(**{f"klamm.{part}.listeners": "http://127.0.0.1:0" for part in ("sql", "registry", "admin")}, **QUICK)
    yield started
    said = started.log.read_text(errors="replace")
    started.remove()
    assert "panicked" not in said, said[-4000:]


@pytest.fixture
def sql(url):
    return SqlClient(url)


@pytest.fixture
def two_nodes():
    with brokers.Klamm(**brokers.NO_PARTS, **QUICK) as broker:
        nodes = [SqlNode(broker, number) for number in range(2)]
        yield broker, nodes
        for node in nodes:
            node.kill()


def declare(sql, kind, name, partitions=None):
    key = "KEY" if kind == "STREAM" else "PRIMARY KEY"
    more = f", PARTITIONS={partitions}" if partitions else ""
    sql.run(f"CREATE {kind} {name} (k VARCHAR {key}, v BIGINT) WITH (KAFKA_TOPIC='{name}', VALUE_FORMAT='JSON'{more});")


def execute(sql, statements):
    """For statements that have no response."""
    assert sql.post("/ksql", {"ksql": statements}) == []


def write(broker, topic, *rows):
    """Each row is a key, a value or None, and a partition."""
    producer = JsonProducer(broker)
    for key, value, partition in rows:
        producer.send(topic, key, None if value is None else {"v": value}, partition=partition)
        producer.flush()


def records(broker, topic):
    """The committed records of a topic, if it exists."""
    consumer = Consumer({**client_settings(broker), "group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True})
    listed = consumer.list_topics(timeout=PATIENCE).topics.get(topic)
    unread, found = set(listed.partitions if listed else []), []
    consumer.assign([TopicPartition(topic, partition, -2) for partition in unread])
    while unread:
        record = consumer.poll(PATIENCE)
        if record.error():
            assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
            unread.discard(record.partition())
        else:
            found.append(record)
    consumer.close()
    return found


def copy_of(topic):
    return f"_confluent-ksql-default_query_copy-{topic}"


def expire(broker, topic):
    """Deletes all records of a topic, as its retention would, once they are copied."""
    ends = {record.partition(): record.offset() + 1 for record in records(broker, topic)}

    def is_copied():
        progress = {one.partition(): json.loads(one.value())["nextOffset"] for one in records(broker, copy_of(topic)) if one.key() == b"\0"}
        return all(progress.get(partition, 0) >= end for partition, end in ends.items())

    eventually(is_copied, "the records are copied", PATIENCE)
    admin = TopicAdmin(broker)
    await_all(admin.client.delete_records([TopicPartition(topic, partition, end) for partition, end in ends.items()]))


def test_every_reader_gets_the_rows_that_retention_has_deleted(broker, sql):
    admin = TopicAdmin(broker)
    admin.create("people", {})
    admin.add_partitions("people", 2)
    write(broker, "people", ("same", 1, 0), ("changed", 1, 1), ("gone", 1, 0), ("gone", None, 1), ("gone later", 1, 1))
    declare(sql, "SOURCE TABLE", "people")
    paused = sql.create("CREATE TABLE people_paused AS SELECT * FROM people;")
    sql.await_rows("SELECT k FROM people_paused", Counter([("same",), ("changed",), ("gone later",)]))
    sql.run(f"PAUSE {paused};")
    write(broker, "people", ("added", 1, 0), ("gone later", None, 1))
    expire(broker, "people")
    write(broker, "people", ("changed", 2, 1))

    expected = Counter([("same", 1), ("changed", 2), ("added", 1)])
    assert sql.rows("SELECT * FROM people") == expected
    assert sql.rows("SELECT ROWPARTITION, ROWOFFSET FROM people WHERE k = 'added'") == Counter([(0, 2)])
    assert sql.rows("SELECT v FROM people WHERE k = 'same' EMIT CHANGES LIMIT 1") == Counter([(1,)])
    declare(sql, "STREAM", "visits", 2)
    write(broker, "visits", *((key, 0, 0) for key in ("same", "changed", "added", "gone")))
    later = sql.create("CREATE STREAM known AS SELECT s.k, t.v FROM visits s JOIN people t ON s.k = t.k;")
    sql.run(f"RESUME {paused};")
    for name in ("known", "people_paused"):
        sql.await_rows(f"SELECT * FROM {name}", expected)
    assert not any("deleted_input" in sql.explain(query)["records"]["faultsByReason"] for query in (paused, later))


def problems(broker, name):
    found = requests.get(broker.url("admin") + "/health", timeout=PATIENCE).json()["problems"]
    return [str(one) for one in found if one["name"] == name]


@pytest.mark.parametrize(
    ("name", "query", "option"),
    [("filtered", "WHERE v > 0", ""), ("rekeyed", "PARTITION BY LCASE(k)", ""), ("timed", "WHERE v > 0", ", TIMESTAMP='v'")],
)
def test_compaction_leaves_the_latest_row_of_a_derived_stream(broker, sql, name, query, option):
    declare(sql, "STREAM", f"{name}_in", 3)
    key = "LCASE(k) AS id" if "PARTITION" in query else "k"
    sql.run(f"CREATE STREAM {name}_out WITH (KAFKA_TOPIC='{name}', PARTITIONS=1) AS SELECT {key}, v FROM {name}_in {query};")
    table = f"(k VARCHAR PRIMARY KEY, v BIGINT) WITH (KAFKA_TOPIC='{name}', VALUE_FORMAT='JSON'{option});"
    sql.run(f"CREATE TABLE {name} {table}")
    producer = JsonProducer(broker)

    def send(value, partition):
        # With a TIMESTAMP column, the records' own times say the opposite.
        producer.send(f"{name}_in", "a", {"v": value}, int(time.time()) * 1000 if option else value, partition)
        producer.flush()
        eventually(lambda: records(broker, name), "the row has arrived", PATIENCE)
        expire(broker, name)

    send(3000, 0)
    send(2000, 1)
    # Another table makes the copier begin anew, so that it knows the latest row only from the copy.
    sql.run(f"CREATE TABLE {name}_again {table}")
    send(1000, 2)
    compacted = {one.key(): one.value() for one in records(broker, copy_of(name))}
    assert json.loads(compacted[b"\1a"]) == {"V": 3000}
    assert sql.rows(f"SELECT * FROM {name}") == Counter([("a", 3000)])


def test_a_deleted_row_of_a_derived_stream_stays_deleted_when_older_rows_follow(broker, sql):
    declare(sql, "STREAM", "readings", 2)
    table = "(k VARCHAR PRIMARY KEY, v BIGINT) WITH (KAFKA_TOPIC='valid', VALUE_FORMAT='JSON', TIMESTAMP='v');"
    sql.run(f"CREATE STREAM valid WITH (KAFKA_TOPIC='valid', PARTITIONS=1) AS SELECT * FROM readings WHERE v > 0; CREATE TABLE newest {table}")
    write(broker, "readings", ("gone", 5000, 1))
    execute(sql, "DELETE FROM newest WHERE k = 'gone';")
    write(broker, "readings", ("older", 1000, 1))
    sql.await_rows("SELECT k FROM newest", Counter([("older",)]))
    sql.run(f"CREATE TABLE newest_again {table} CREATE TABLE newest_copy AS SELECT * FROM newest;")
    assert sql.rows("SELECT k FROM newest_again") == Counter([("older",)])
    sql.await_rows("SELECT k FROM newest_copy", Counter([("older",)]))


def test_a_copy_that_has_missed_records_is_reported(broker, url, sql):
    admin = TopicAdmin(broker)
    admin.create("holed", {})
    declare(sql, "TABLE", "holed")
    write(broker, "holed", ("a", 1, 0))
    expire(broker, "holed")
    # The copier cannot read the tombstone before its transaction ends.
    producer = Producer({**client_settings(broker), "transactional.id": "holed"})
    producer.init_transactions(PATIENCE)
    producer.begin_transaction()
    producer.produce("holed", None, "a")
    producer.flush()
    admin.delete_records("holed", 2)
    producer.commit_transaction(PATIENCE)
    eventually(lambda: "holed has deleted records before they were copied" in str(problems(broker, "KlammQueryFailed")), "the alarm", PATIENCE)
    shell = subprocess.run([broker.binary, "sql", "--server", url, "SELECT * FROM holed"], capture_output=True, text=True, check=True, timeout=PATIENCE)
    assert "Rows may be missing or outdated" in shell.stderr
    sql.run("DROP TABLE holed;")
    eventually(lambda: not problems(broker, "KlammQueryFailed"), "the alarm ends with the table", PATIENCE)


def test_a_node_that_starts_deletes_the_copies_of_dropped_tables(two_nodes):
    broker, (first, _) = two_nodes
    admin = TopicAdmin(broker)
    declare(first, "STREAM", "unrelated", 1)
    first.server.stop(seconds=None)
    admin.create(copy_of("dropped"), {})
    first.start()
    eventually(lambda: copy_of("dropped") not in admin.client.list_topics(timeout=PATIENCE).topics, "the copy is deleted", PATIENCE)


def test_a_row_that_was_erased_with_a_tombstone_before_the_upgrade_does_not_return(broker, sql):
    declare(sql, "STREAM", "payments", 1)
    write(broker, "payments", ("ann", 5, 0), ("bob", 5, 0))
    TopicAdmin(broker).create("PAID", {"cleanup.policy": "compact"})
    statement = "CREATE TABLE paid AS SELECT k, SUM(v) AS total FROM payments GROUP BY k;"
    producer = JsonProducer(broker)
    command = {"statement": statement, "streamsProperties": {"auto.offset.reset": "earliest"}, "klammVersion": 5}
    producer.send("_confluent-ksql-default__command_topic", None, command)
    producer.flush()
    eventually(lambda: len(records(broker, "PAID")) == 2, "the query has written both rows", PATIENCE)
    write(broker, "PAID", ("ann", None, 0))
    assert sql.rows("SELECT * FROM paid") == Counter([("bob", 5)])


def test_a_copy_ends_with_its_topic_and_with_its_table(broker, sql):
    admin = TopicAdmin(broker)
    admin.create("renewed", {})
    declare(sql, "TABLE", "renewed")
    write(broker, "renewed", ("old", 1, 0), ("deleted", 1, 0))
    expire(broker, "renewed")
    execute(sql, "DELETE FROM renewed WHERE k = 'deleted';")
    assert sql.rows("SELECT k FROM renewed") == Counter([("old",)])
    admin.delete("renewed")
    admin.create("renewed", {})
    write(broker, "renewed", *[("new", 1, 0)] * 5)
    admin.delete_records("renewed", 4)
    assert sql.rows("SELECT k FROM renewed") == Counter([("new",)])
    sql.run("DROP TABLE renewed;")
    eventually(lambda: copy_of("renewed") not in admin.client.list_topics(timeout=PATIENCE).topics, "the copy is deleted", PATIENCE)


def test_rows_and_deletions_outlast_a_node_and_its_disk(two_nodes):
    broker, (first, second) = two_nodes
    TopicAdmin(broker).create("stock", {})
    declare(first, "TABLE", "stock")
    declare(first, "STREAM", "orders", 2)
    query = first.create("CREATE TABLE spent AS SELECT k, SUM(v) AS total FROM orders GROUP BY k;")
    second.run("SHOW TABLES;")
    eventually(lambda: any(task["state"] == "RUNNING" for task in second.explain(query)["tasks"]), "both nodes have tasks", PATIENCE)
    keys = [f"k{number}" for number in range(4)]
    write(broker, "orders", *((key, 5, 0) for key in keys))
    write(broker, "stock", ("early", 1, 0))
    expire(broker, "stock")
    execute(first, "".join(f"DELETE FROM spent WHERE k = '{key}';" for key in keys[1:]))
    assert second.rows("SELECT * FROM spent") == Counter([("k0", 5)])
    write(broker, "orders", ("k1", 1, 0))

    # The node that has learned of the table last is the one that copies.
    second.server.stop(seconds=None)
    write(broker, "stock", ("late", 2, 0))
    expire(broker, "stock")
    first.server.stop(seconds=None)
    shutil.rmtree(broker.dir / "sql-1")
    second.start()
    write(broker, "orders", *((key, 2, 1) for key in keys))
    second.await_rows("SELECT * FROM spent", Counter([("k0", 7), ("k1", 3), ("k2", 2), ("k3", 2)]))
    assert second.rows("SELECT * FROM stock") == Counter([("early", 1), ("late", 2)])


def test_a_tombstone_follows_each_record_of_a_deleted_key(broker, sql):
    sql.run("CREATE TABLE items (k STRUCT<id INT> PRIMARY KEY, v INT) WITH (KAFKA_TOPIC='items', FORMAT='JSON', PARTITIONS=3);")
    written = [(b'{"id": 1}', 0), (b'{"id":1}', 0), (b'{"id":1}', 2)]
    write(broker, "items", *((key, 1, partition) for key, partition in written), (b'{"id":2}', 2, 1))
    execute(sql, "DELETE FROM items WHERE k->id = 1; DELETE FROM items WHERE k->id = 1;")
    assert sql.rows("SELECT k->id FROM items") == Counter([(2,)])
    assert Counter((one.key(), one.partition()) for one in records(broker, "items") if one.value() is None) == Counter(written)


def test_a_delete_covers_the_rows_that_are_on_their_way_and_the_closed_windows(broker, sql):
    declare(sql, "STREAM", "clicks", 2)
    window = "WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS)"
    sql.run(f"""CREATE STREAM relayed WITH (PARTITIONS=1) AS SELECT * FROM clicks;
                CREATE TABLE seen WITH (FORMAT='AVRO') AS SELECT k, COLLECT_LIST(v) AS vs FROM relayed GROUP BY k;
                CREATE TABLE ticks AS SELECT k, SUM(v) AS n FROM relayed {window} GROUP BY k;
                CREATE TABLE finals AS SELECT k, SUM(v) AS n FROM relayed {window} GROUP BY k EMIT FINAL;""")
    start_ms, producer = int(time.time()) * 1000 - 3_600_000, JsonProducer(broker)

    def click(second, *keys):
        for partition in (0, 1):
            for key in keys:
                producer.send("clicks", key, {"v": second}, start_ms + second * 1000, partition)
        producer.flush()

    click(1, "ann", "bob")
    click(2, "ann", "bob")
    sql.await_rows("SELECT k, n FROM finals", Counter([("ann", 2), ("bob", 2)]))
    click(3, "ann", "bob")
    execute(sql, "".join(f"DELETE FROM {table} WHERE k = 'ann';" for table in ("seen", "ticks", "finals")))
    assert not any(sql.rows(f"SELECT k FROM {table} WHERE k = 'ann'") for table in ("seen", "ticks", "finals"))
    click(4, "ann")
    sql.await_rows("SELECT k, ARRAY_LENGTH(vs) FROM seen", Counter([("ann", 2), ("bob", 6)]))
    sql.await_rows("SELECT k, n FROM ticks", Counter([("ann", 8), ("bob", 2), ("bob", 4), ("bob", 6)]))
    sql.await_rows("SELECT k, n FROM finals", Counter([("bob", 2), ("bob", 4), ("bob", 6)]))
    assert not any(b"ann" in one.value() for one in records(broker, "_confluent-ksql-default__command_topic"))


def test_only_its_own_query_changes_the_rows_of_an_aggregate(broker, url, sql):
    declare(sql, "STREAM", "moves", 1)
    sql.run("CREATE TABLE balances AS SELECT k, SUM(v) AS total FROM moves GROUP BY k HAVING SUM(v) > 0;")
    write(broker, "moves", ("ann", 5, 0), ("bob", 5, 0))
    sql.await_rows("SELECT * FROM balances", Counter([("ann", 5), ("bob", 5)]))
    write(broker, "moves", ("bob", -5, 0))
    sql.await_rows("SELECT * FROM balances", Counter([("ann", 5)]))
    write(broker, "BALANCES", ("ann", None, 0))
    assert sql.rows("SELECT * FROM balances") == Counter([("ann", 5)])
    eventually(lambda: [one.value() for one in records(broker, "BALANCES") if one.key() == b"ann"][-1], "the row is written again", PATIENCE)
    refused = requests.post(f"{url}/ksql", json={"ksql": "INSERT INTO balances VALUES ('ann', 0);"}, timeout=PATIENCE)
    assert "would replace the row" in refused.json()["message"]


def test_an_aggregate_does_not_write_each_change_of_a_backlog(broker, sql):
    count, producer = 500, JsonProducer(broker)
    declare(sql, "STREAM", "crawled", 1)
    for number in range(count):
        producer.send("crawled", "crawler", {"v": number})
    producer.flush()
    sql.run("CREATE TABLE pages AS SELECT k, COLLECT_LIST(v) AS vs FROM crawled GROUP BY k;")
    sql.await_rows("SELECT ARRAY_LENGTH(vs) FROM pages", Counter([(count,)]))
    assert len(records(broker, "PAGES")) < count / 2


def test_a_result_without_rows_for_lack_of_keys_raises_the_alarm(broker, url, sql):
    def alarms(query):
        return "".join(one for one in problems(broker, "KlammQueryDropsRows") if query in one)

    TopicAdmin(broker).create("keyless", {})
    write(broker, "keyless", (None, 1, 0))
    declare(sql, "TABLE", "keyless")
    copied = sql.create("CREATE TABLE keyless_copy AS SELECT * FROM keyless;")
    grouped = sql.create("""CREATE STREAM unnamed (k VARCHAR KEY, v BIGINT) WITH (KAFKA_TOPIC='keyless', VALUE_FORMAT='JSON');
                            CREATE TABLE unnamed_counts AS SELECT k, COUNT(*) AS n FROM unnamed GROUP BY k HAVING COUNT(*) > 9;""")
    eventually(lambda: "a table needs keys" in alarms(copied), "the table's records are lost", PATIENCE)
    eventually(lambda: "all_keys_null" in alarms(grouped), "the GROUP BY has no key", PATIENCE)
    shell = subprocess.run([broker.binary, "sql", "--server", url, "SELECT * FROM keyless"], capture_output=True, text=True, check=True, timeout=PATIENCE)
    assert "their keys are NULL: 1" in shell.stderr
    write(broker, "keyless", ("k", 1, 0), (None, 1, 0))
    eventually(lambda: not alarms(grouped), "some NULL keys are normal", PATIENCE)


@pytest.mark.parametrize(("name", "option"), [("optional", ""), ("wrapped", ", VALUE_PROTOBUF_NULLABLE_REPRESENTATION='WRAPPER'")])
def test_protobuf_keeps_null(sql, name, option):
    sql.run(f"""CREATE STREAM {name} (n INT, text VARCHAR) WITH (KAFKA_TOPIC='{name}', VALUE_FORMAT='PROTOBUF', PARTITIONS=1{option});
                INSERT INTO {name} VALUES (0, NULL); INSERT INTO {name} VALUES (NULL, '');
                CREATE STREAM {name}_copy AS SELECT * FROM {name};
                CREATE STREAM {name}_inferred WITH (KAFKA_TOPIC='{name.upper()}_COPY', VALUE_FORMAT='PROTOBUF');""")
    sql.await_rows(f"SELECT n, text FROM {name}_inferred", Counter([(0, None), (None, "")]))


def test_a_subject_with_plain_fields_accepts_a_query_that_keeps_null(sql, registry):
    schema = {"schema": 'syntax = "proto3"; message ConnectDefault1 { int64 V = 1; }', "schemaType": "PROTOBUF"}
    assert requests.post(f"{registry}/subjects/REGISTERED-value/versions", json=schema, timeout=PATIENCE).ok
    declare(sql, "STREAM", "sparse", 1)
    sql.run("INSERT INTO sparse VALUES ('k', NULL); CREATE STREAM registered WITH (VALUE_FORMAT='PROTOBUF') AS SELECT * FROM sparse;")
    sql.await_rows("SELECT * FROM registered", Counter([("k", None)]))
