"""What a query waits for, what it drops, and how long its results stay."""

import json
import struct
import time
from collections import Counter

import pytest
import requests
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from sql_cluster import PATIENCE, JsonProducer, SqlClient

import broker as brokers
from client import eventually

MINUTE = 60_000
DAY = 24 * 60 * MINUTE
START = int(time.time() // 60) * MINUTE - DAY
SHORT_IDLE = "SET 'klamm.late.upload.allowance.ms'='2000';"


@pytest.fixture(scope="module")
def broker():
    started = brokers.Klamm(**{f"klamm.{part}.listeners": "http://127.0.0.1:0" for part in ("sql", "admin")})
    yield started
    said = started.log.read_text(errors="replace")
    started.remove()
    assert "panicked" not in said, said[-4000:]


@pytest.fixture
def sql(url):
    return SqlClient(url)


@pytest.fixture
def producer(broker):
    return JsonProducer(broker)


def admin_page(broker, path):
    return requests.get(broker.url("admin") + path).text


def await_warning(broker, query, reason):
    eventually(lambda: f"The query {query} drops rows: {reason}." in admin_page(broker, "/health"), f"/health names {reason}")


def await_losses(broker, query, *reasons):
    def reported():
        losses = [one["loss"] for one in json.loads(admin_page(broker, "/health"))["problems"] if one["name"] == "KlammQueryDropsRows" and "loss" in one]
        return sorted(loss["reason"] for loss in losses if loss["name"] == query)

    eventually(lambda: reported() == list(reasons), f"/health names {reasons}")


def retention_days(broker, topic):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    [configs] = admin.describe_configs([ConfigResource("topic", topic)]).values()
    return int(configs.result()["retention.ms"].value) // DAY


def declare(sql, kind, name, partitions, more=""):
    key = "KEY" if kind == "STREAM" else "PRIMARY KEY"
    sql.run(f"CREATE {kind} {name} (k VARCHAR {key}, g VARCHAR, v BIGINT) WITH (KAFKA_TOPIC='{name}', VALUE_FORMAT='JSON', PARTITIONS={partitions}{more});")


def test_a_join_waits_for_a_paused_query_only_while_that_has_a_backlog(broker, sql, producer):
    declare(sql, "STREAM", "prices", 2)
    declare(sql, "STREAM", "sales", 2)
    upstream = sql.create("CREATE TABLE price AS SELECT k, LATEST_BY_OFFSET(v) AS v FROM prices GROUP BY k;")
    join = sql.create("CREATE STREAM priced AS SELECT s.k, s.v AS sale, p.v AS cost FROM sales s LEFT JOIN price p ON s.k = p.k;")

    def write(topic, number):
        producer.send(topic, "lamp", {"v": number}, START + number)
        producer.flush()

    write("prices", 1)
    sql.await_rows("SELECT v FROM price", Counter([(1,)]))
    sql.run(f"PAUSE {upstream};")
    write("sales", 2)
    sql.await_rows("SELECT sale, cost FROM priced", Counter([(2, 1)]))

    write("prices", 3)
    write("sales", 4)
    eventually(lambda: sql.explain(join)["waitsFor"] == ["PRICE"], "EXPLAIN names the input")
    eventually(lambda: f'klamm_query_waiting{{query="{join}",topic="PRICE"}} 1' in admin_page(broker, "/metrics"), "the metrics name it")
    eventually(lambda: sql.explain(join)["watermark"] == START + 2, "the watermark stands at the first sale")
    sql.run(f"RESUME {upstream};")
    sql.await_rows("SELECT sale, cost FROM priced", Counter([(2, 1), (4, 3)]))

    sql.run(f"PAUSE {upstream};")
    write("prices", 5)
    write("sales", 6)
    sql.run(f"TERMINATE {upstream};")
    sql.await_rows("SELECT sale, cost FROM priced", Counter([(2, 1), (4, 3), (6, 3)]))


def test_a_waiting_push_query_says_for_what(sql, producer):
    declare(sql, "STREAM", "rates", 1)
    declare(sql, "STREAM", "trades", 1)
    upstream = sql.create("CREATE TABLE rate AS SELECT k, LATEST_BY_OFFSET(v) AS v FROM rates GROUP BY k;")
    sql.run(f"PAUSE {upstream};")
    producer.send("rates", "gold", {"v": 7}, START)
    producer.send("trades", "gold", {"v": 1}, START + 1)
    producer.flush()
    select = "SELECT r.v FROM trades t JOIN rate r ON t.k = r.k EMIT CHANGES;"
    body = {"sql": select, "properties": {"auto.offset.reset": "earliest"}, "klammWarnings": True}
    with requests.post(f"{sql.url}/query-stream", json=body, stream=True, timeout=60) as response:
        lines = map(json.loads, response.iter_lines())
        query = next(lines)["queryId"]
        warning = next(lines)["warning"]
        assert f"{query} waits for RATE" in warning
        assert {"message": warning} in sql.run("SHOW QUERIES;")["warnings"]
        sql.run(f"RESUME {upstream};")
        assert next(lines) == [7]


def test_an_open_transaction_holds_back_no_other_rows(broker, sql, producer):
    declare(sql, "TABLE", "buyers", 2)
    declare(sql, "STREAM", "bids", 2)
    job = Producer({"bootstrap.servers": broker.bootstrap, "transactional.id": "job", "transaction.timeout.ms": 900_000})
    job.init_transactions(60)
    job.begin_transaction()
    for topic in ("buyers", "bids"):
        job.produce(topic, '{"v": 2}', "bob", partition=0)
        producer.send(topic, "ann", {"v": 1}, START, partition=1)
    assert job.flush(60) == 0
    producer.flush()
    sql.run("CREATE STREAM named_bids AS SELECT b.k AS k, u.v AS v FROM bids b LEFT JOIN buyers u ON b.k = u.k;")
    sql.await_rows("SELECT k, v FROM named_bids", Counter([("ann", 1)]))
    job.commit_transaction(60)
    sql.await_rows("SELECT k FROM named_bids", Counter([("ann",), ("bob",)]))


def test_one_fast_clock_makes_no_row_late(sql, producer):
    declare(sql, "STREAM", "meters", 2)
    now = int(time.time() * 1000)
    for minute in range(3):
        for partition in range(2):
            producer.send("meters", None, {"g": "right"}, START + minute * MINUTE, partition)
        if minute == 0:
            producer.send("meters", None, {"g": "wrong"}, now + 45 * MINUTE, partition=0)
    producer.flush()
    query = sql.create("""CREATE TABLE metered AS SELECT g, COUNT(*) AS n FROM meters
                          WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 0 SECONDS) GROUP BY g EMIT FINAL;""")
    sql.await_rows("SELECT WINDOWSTART, n FROM metered", Counter([(START, 2), (START + MINUTE, 2)]))
    eventually(lambda: list(sql.explain(query)["records"]["faultsByReason"]) == ["future_timestamp"], "only the wrong row is reported")


@pytest.mark.parametrize("partitions", [1, 2])
def test_a_row_ahead_of_the_clock_closes_windows_when_the_clock_reaches_it(sql, producer, partitions):
    name = f"pulses{partitions}"
    declare(sql, "STREAM", name, partitions)
    query = sql.create(f"""CREATE TABLE {name}_closed AS SELECT g, COUNT(*) AS n FROM {name}
                           WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS) GROUP BY g EMIT FINAL;""")
    eventually(lambda: sql.explain(query)["tasks"], "the query runs", PATIENCE)
    now = int(time.time()) * 1000
    for partition in range(partitions):
        for lead_ms in (3000, 4000):
            producer.send(name, None, {"g": "fast"}, now + lead_ms, partition)
    producer.flush()
    sql.await_rows(f"SELECT WINDOWSTART, n FROM {name}_closed", Counter([(now + 3000, partitions)]))


def test_explain_names_the_source_partition_that_windows_wait_for(sql, producer):
    declare(sql, "STREAM", "gates", 2)
    query = sql.create("""SET 'klamm.late.upload.allowance.ms'='3600000';
                          CREATE TABLE passed AS SELECT g, COUNT(*) FROM gates WINDOW TUMBLING (SIZE 1 MINUTE) GROUP BY g EMIT FINAL;""")
    for partition, minute in [(0, 0), (0, 5), (1, 0)]:
        producer.send("gates", None, {"g": "north"}, START + minute * MINUTE, partition)
    producer.flush()
    awaited = lambda: {(task["waitsFor"], task["waitsForPartition"]) for task in sql.explain(query)["tasks"] if task["waitsFor"]}
    eventually(lambda: awaited() == {("gates", 1)}, "EXPLAIN names the partition", PATIENCE)


def test_a_join_that_is_created_after_its_table_finds_the_totals_of_each_time_or_is_refused(sql, producer):
    declare(sql, "STREAM", "deposits", 3)
    declare(sql, "STREAM", "checks", 3)
    for number in range(300):
        producer.send("deposits", None, {"g": "ann", "v": number}, START + 10 * number, number % 3)
        if number % 10 == 0:
            producer.send("checks", "ann", {"v": number + 1}, START + 10 * number + 5)
    producer.flush()
    lists = "SELECT g, COUNT(*) AS n, COLLECT_LIST(v) AS amounts FROM deposits GROUP BY g"
    sql.run(f"CREATE TABLE totals AS SELECT g, COUNT(*) AS n FROM deposits GROUP BY g; CREATE TABLE lists AS {lists};")
    sql.run(f"SET 'cache.max.bytes.buffering'='0'; CREATE TABLE all_lists AS {lists};")
    select = "SELECT c.k, v, n FROM checks c LEFT JOIN {} t ON c.k = t.g"
    expected = Counter(("ann", n, n) for n in range(1, 300, 10))
    for table in ("totals", "all_lists"):
        sql.await_rows(f"SELECT n FROM {table}", Counter([(300,)]))
        assert sql.rows(f"{select.format(table)} EMIT CHANGES LIMIT 30") == expected
        sql.run(f"CREATE STREAM {table}_checked AS {select.format(table)};")
        sql.await_rows(f"SELECT * FROM {table}_checked", expected)
    # The cache has left out versions of the large row.
    sql.await_rows("SELECT n FROM lists", Counter([(300,)]))
    create = f"CREATE STREAM lists_checked AS {select.format('lists')};"
    responses = {start: requests.post(f"{sql.url}/ksql", json={"ksql": create, "streamsProperties": {"auto.offset.reset": start}}) for start in ("earliest", "latest")}
    assert "lacks earlier versions" in responses["earliest"].text and responses["latest"].ok


def test_the_windows_of_an_offline_shop_stay_open_under_a_group_by_on_the_key(sql, producer):
    declare(sql, "STREAM", "tills", 2)
    select = "SELECT {0}, WINDOWSTART AS s, COUNT(*) AS n FROM tills WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 0 SECONDS) GROUP BY {0} EMIT FINAL"
    sql.create(f"{SHORT_IDLE} CREATE TABLE by_shop AS {select.format('k')};")
    by_town = sql.create(f"{SHORT_IDLE} CREATE TABLE by_town AS {select.format('g')};")

    def sell(shop, partition, seconds):
        for second in seconds:
            producer.send("tills", shop, {"g": "bern"}, START + second * 1000, partition)
        producer.flush()

    sell("offline", 0, [0])
    sell("online", 1, [0, 60, 120])
    online = Counter([("online", START, 1), ("online", START + MINUTE, 1)])
    sql.await_rows("SELECT k, s, n FROM by_shop", online)
    sql.await_rows("SELECT s, n FROM by_town", Counter([(START, 2), (START + MINUTE, 1)]))
    sell("offline", 0, [30, 60, 120])
    expected = online + Counter([("offline", START, 2), ("offline", START + MINUTE, 1)])
    sql.await_rows("SELECT k, s, n FROM by_shop", expected)
    assert sql.rows(select.format("k") + " LIMIT 4") == expected
    eventually(lambda: sql.explain(by_town)["records"]["faults"] == 2, "the other query counts its late rows")


@pytest.mark.parametrize(("name", "clauses"), [("filtered", "AS SELECT * FROM {} WHERE v >= 0"), ("merged", "WITH (PARTITIONS=1) AS SELECT * FROM {}"),
                                               ("rekeyed", "AS SELECT g, v FROM {} PARTITION BY g")])
def test_the_latest_row_of_a_key_stays_the_latest_behind_another_query(sql, producer, name, clauses):
    source, key = f"quotes_{name}", "g" if name == "rekeyed" else "k"
    declare(sql, "STREAM", source, 3)
    # Whichever task comes first or last, some key gets its older row behind its newer one.
    keys = [f"k{number}" for number in range(3)]
    for step in range(3):
        for number, k in enumerate(keys):
            producer.send(source, k, {"g": k, "v": step}, START + step, (number + step) % 3)
    producer.flush()
    sql.run(f"""CREATE STREAM {source}_copy {clauses.format(source)};
                CREATE TABLE {source}_table (k VARCHAR PRIMARY KEY, v BIGINT) WITH (KAFKA_TOPIC='{source.upper()}_COPY', VALUE_FORMAT='JSON');
                CREATE TABLE {source}_again AS SELECT * FROM {source}_table;
                CREATE TABLE {source}_last AS SELECT {key}, LATEST_BY_OFFSET(v) AS v, COUNT(*) AS n FROM {source}_copy GROUP BY {key};""")
    sql.await_rows(f"SELECT * FROM {source}_last", Counter((k, 2, 3) for k in keys))
    for table in ("table", "again"):
        sql.await_rows(f"SELECT * FROM {source}_{table}", Counter((k, 2) for k in keys))


def test_a_table_function_in_a_case_is_refused(sql):
    declare(sql, "STREAM", "parcels", 1)
    select = "SELECT k, CASE WHEN v > 0 THEN EXPLODE(ARRAY[g, g]) ELSE 'all' END AS part FROM parcels"
    for path, body in [("/ksql", {"ksql": f"CREATE STREAM parts AS {select};"}), ("/query-stream", {"sql": f"{select};"})]:
        response = requests.post(sql.url + path, json=body, timeout=PATIENCE)
        assert response.status_code == 400 and "Table functions cannot be used in CASE" in response.text


def test_a_backlog_finds_each_version_of_a_chain_of_foreign_key_joins(sql, producer):
    for name in ("products", "kinds", "aisles"):
        declare(sql, "TABLE", name, 2)
    declare(sql, "STREAM", "baskets", 2)
    expected = Counter()
    for hour in range(8):
        now = START + hour * 60 * MINUTE
        for number in range(3):
            # Each product changes its kind and its partition every hour, and is sometimes deleted.
            kind = (hour + number) % 3
            is_deleted = (hour + number) % 5 == 4
            producer.send("aisles", f"a{number}", {"v": 100 * hour + number}, now)
            producer.send("kinds", f"k{number}", {"g": f"a{(number + hour // 2) % 3}"}, now + 1)
            producer.send("products", f"p{number}", None if is_deleted else {"g": f"k{kind}", "v": hour}, now + 2, partition=hour % 2)
            producer.send("baskets", f"p{number}", {"v": hour}, now + 3)
            expected[(hour, None, None) if is_deleted else (hour, hour, 100 * hour + (kind + hour // 2) % 3)] += 1
    producer.flush()
    sql.run("""CREATE TABLE kinded AS SELECT p.k AS k, p.v AS price, c.g AS aisle FROM products p JOIN kinds c ON p.g = c.k;
               CREATE TABLE shelved AS SELECT p.k AS k, price, a.v AS shelf FROM kinded p JOIN aisles a ON p.aisle = a.k;
               CREATE STREAM picked AS SELECT b.k, b.v AS v, price, shelf FROM baskets b LEFT JOIN shelved s ON b.k = s.k;""")
    sql.await_rows("SELECT v, price, shelf FROM picked", expected)


@pytest.mark.parametrize("partitions", [1, 2])
def test_a_backlog_finds_each_version_of_a_foreign_key_join_within_one_topic(sql, producer, partitions):
    staff, bosses, tasks = (f"{name}{partitions}" for name in ("staff", "bosses", "tasks"))
    declare(sql, "TABLE", staff, partitions)
    declare(sql, "STREAM", tasks, partitions)
    sql.run(f"CREATE TABLE {bosses} (k VARCHAR PRIMARY KEY, v BIGINT) WITH (KAFKA_TOPIC='{staff}', VALUE_FORMAT='JSON');")
    for hour in range(8):
        now = START + hour * 60 * MINUTE
        producer.send(staff, "ann", {"v": 100 + hour}, now)
        producer.send(staff, "bob", {"g": "ann", "v": hour}, now + 1)
        producer.send(tasks, "bob", {"v": hour}, now + 2)
    producer.flush()
    sql.run(f"""CREATE TABLE led_{staff} AS SELECT s.k AS k, s.v AS own, b.v AS boss FROM {staff} s JOIN {bosses} b ON s.g = b.k;
                CREATE STREAM led_{tasks} AS SELECT t.k, t.v AS v, own, boss FROM {tasks} t LEFT JOIN led_{staff} s ON t.k = s.k;""")
    sql.await_rows(f"SELECT v, own, boss FROM led_{tasks}", Counter((hour, hour, 100 + hour) for hour in range(8)))


@pytest.mark.parametrize("last_change", ["future_left", "future_right", "deleted_right"])
def test_a_doubtful_time_in_a_foreign_key_join_hides_no_earlier_version(sql, producer, last_change):
    items, makers, stocks, sales = (f"{name}_{last_change}" for name in ("items", "makers", "stocks", "sales"))
    for name in (items, makers, stocks):
        declare(sql, "TABLE", name, 4)
    declare(sql, "STREAM", sales, 4)
    keys = [f"k{number}" for number in range(8)]
    for key in keys:
        producer.send(makers, key, {"v": 7}, START)
    for minute in range(1, 5):
        now = START + minute * MINUTE
        for key in keys:
            # The tasks of all makers are idle from the third minute on, and those without k0 from the start.
            if minute < 3:
                producer.send(items, key, {"g": "k0", "v": minute}, now)
            producer.send(stocks, key, {"v": minute}, now + 1)
            producer.send(sales, key, {"v": minute}, now + 2)
    future = int(time.time() * 1000) + 20 * MINUTE
    for key in keys:
        if last_change == "future_left":
            producer.send(items, key, {"g": key, "v": 99}, future)
        elif last_change == "future_right":
            producer.send(makers, key, {"v": 99}, future)
        else:
            producer.send(makers, key, None, START + 5 * MINUTE)
    producer.flush()
    sql.run(f"""CREATE TABLE known_{items} AS SELECT i.k AS k, i.v AS item, m.v AS maker, s.v AS stock
                  FROM {items} i JOIN {makers} m ON i.g = m.k JOIN {stocks} s ON i.k = s.k;
                CREATE STREAM known_{sales} AS SELECT s.k, s.v AS v, item, maker, stock FROM {sales} s LEFT JOIN known_{items} i ON s.k = i.k;""")
    eventually(lambda: sql.rows(f"SELECT v FROM known_{sales}").total() == 4 * len(keys), "all sales are joined", PATIENCE)
    expected = Counter((minute, min(minute, 2), 7, minute) for minute in range(1, 5) for _ in keys)
    assert sql.rows(f"SELECT v, item, maker, stock FROM known_{sales}") == expected
    last_rows = {"future_left": [(99, 7, 4)], "future_right": [(2, 99, 4)], "deleted_right": []}[last_change]
    sql.await_rows(f"SELECT item, maker, stock FROM known_{items}", Counter(last_rows * len(keys)))


def test_a_future_row_that_waits_in_a_join_holds_up_only_its_own_key(sql, producer):
    declare(sql, "TABLE", "fees", 1)
    declare(sql, "STREAM", "trips", 1)
    upstream = sql.create("CREATE STREAM trips_copy AS SELECT k, v FROM trips;")
    join = sql.create("CREATE STREAM trip_fees AS SELECT t.k AS k, f.v AS v FROM trips_copy t LEFT JOIN fees f ON t.k = f.k;")
    sql.run(f"PAUSE {upstream};")
    eventually(lambda: not sql.explain(upstream)["tasks"], "the copy has paused")
    producer.send("trips", "bus", {"v": 0}, START + 2)
    producer.flush()
    producer.send("fees", "tram", {"v": 99}, int(time.time() * 1000) + 20 * MINUTE)
    producer.flush()
    eventually(lambda: sql.explain(join)["waitsFor"], "the future row waits", PATIENCE)
    producer.send("fees", "tram", {"v": 2}, START)
    producer.send("fees", "bus", {"v": 1}, START + 1)
    producer.flush()
    sql.run(f"RESUME {upstream};")
    assert eventually(lambda: sql.rows("SELECT k, v FROM trip_fees"), "the trip is joined", PATIENCE) == Counter([("bus", 1)])
    eventually(lambda: sql.explain(join)["records"]["read"] == 4, "all fees are processed", PATIENCE)
    producer.send("trips", "tram", {"v": 0}, START + 3)
    producer.flush()
    sql.await_rows("SELECT k, v FROM trip_fees", Counter([("bus", 1), ("tram", 2)]))


def test_rows_are_counted_if_the_version_of_their_time_is_gone(broker, sql, producer):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic("tariffs", 2)])["tariffs"].result()
    declare(sql, "STREAM", "calls", 2)
    for number in range(4):
        producer.send("tariffs", "day", {"v": number}, START + 2 * number, partition=0)
        producer.send("calls", "day", {"v": number}, START + 2 * number + 1)
    producer.flush()
    [deleted] = admin.delete_records([TopicPartition("tariffs", 0, 3)]).values()
    deleted.result()
    # A table keeps the rows that are deleted after it was declared.
    declare(sql, "TABLE", "tariffs", 2)
    query = sql.create("CREATE STREAM billed AS SELECT c.k, t.v AS v FROM calls c JOIN tariffs t ON c.k = t.k;")
    sql.await_rows("SELECT v FROM billed", Counter([(3,)]))
    await_losses(broker, query, "missing_version")
    assert sql.explain(query)["records"]["faultsByReason"]["missing_version"]["count"] == 3


def test_a_join_sees_the_versions_of_a_table_over_a_rekeyed_stream_in_time_order(sql, producer):
    declare(sql, "STREAM", "contacts", 2)
    declare(sql, "STREAM", "mails", 2)
    for number in range(6):
        producer.send("contacts", f"k{number}", {"g": "ann", "v": number}, START + number * 10_000, partition=number % 2)
        producer.send("mails", "ann", {"v": number}, START + number * 10_000 + 5000)
    producer.flush()
    sql.run("CREATE STREAM by_contact AS SELECT g, v FROM contacts PARTITION BY g;")
    sql.run("CREATE TABLE contact (g VARCHAR PRIMARY KEY, v BIGINT) WITH (KAFKA_TOPIC='BY_CONTACT', VALUE_FORMAT='JSON');")
    sql.run("CREATE STREAM addressed AS SELECT m.k, m.v AS mail, c.v AS seen FROM mails m LEFT JOIN contact c ON m.k = c.g;")
    sql.await_rows("SELECT mail, seen FROM addressed", Counter((number, number) for number in range(6)))


def test_a_push_query_closes_the_windows_of_a_rekeyed_backlog_in_order(sql, producer):
    declare(sql, "STREAM", "clicks", 3)
    for number in range(101):
        producer.send("clicks", f"k{number}", {"g": "home"}, START + number * 6000)
    producer.flush()
    sql.run("CREATE STREAM by_page AS SELECT g, k FROM clicks PARTITION BY g;")
    counts = sql.rows("SELECT WINDOWSTART, COUNT(*) FROM by_page WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 0 SECONDS) GROUP BY g EMIT FINAL LIMIT 10")
    assert counts == Counter((START + minute * MINUTE, 10) for minute in range(10))


def test_the_records_of_one_partition_keep_their_order_whatever_their_times(sql, producer):
    declare(sql, "STREAM", "edits", 3)
    for number in range(5):
        producer.send("edits", "page", {"g": "ann", "v": number}, START - number)
    producer.flush()
    sql.run("""CREATE TABLE by_author AS SELECT g, LATEST_BY_OFFSET(v) AS v, COUNT(*) AS n FROM edits GROUP BY g;
               CREATE STREAM copied AS SELECT * FROM edits;
               CREATE TABLE by_key AS SELECT k, LATEST_BY_OFFSET(v) AS v, COUNT(*) AS n FROM copied GROUP BY k;
               CREATE TABLE regrouped AS SELECT g, LATEST_BY_OFFSET(v) AS v, COUNT(*) AS n FROM copied GROUP BY g;""")
    for table in ("by_author", "by_key", "regrouped"):
        sql.await_rows(f"SELECT v, n FROM {table}", Counter([(4, 5)]))


def test_a_join_repartitions_keys_of_another_partitioner_or_warns(broker, sql, producer):
    declare(sql, "TABLE", "customers", 3)
    declare(sql, "STREAM", "orders", 3)
    for number in range(30):
        producer.send("customers", f"c{number}", {"v": number}, START)
        producer.send("orders", None, {"g": f"c{number}"}, START)
    producer.flush()
    select = "SELECT o.g, c.v AS v FROM orders o JOIN customers c ON o.g = c.k"
    sql.run(f"CREATE STREAM named AS {select};")
    sql.await_rows("SELECT v FROM named", Counter((number,) for number in range(30)))
    in_place = sql.create(f"SET 'klamm.join.repartition'='false'; CREATE STREAM in_place AS {select};")
    await_warning(broker, in_place, "misplaced_key")
    # After a restart, only the state has the table's keys.
    eventually(lambda: sql.explain(in_place)["records"]["read"] == 60, "both sources are read")
    sql.run(f"PAUSE {in_place}; RESUME {in_place};")
    eventually(lambda: "misplaced_key" in sql.explain(in_place)["records"]["faultsByReason"], "the new worker warns")
    assert sql.explain(in_place)["records"]["read"] == 0
    # A replacement keeps the plan that its state was made by.
    for name, repartitions in [("named", True), ("in_place", False)]:
        query = sql.create(f"CREATE OR REPLACE STREAM {name} AS {select} WHERE c.v > 0;")
        assert ("Join-source" in sql.explain(query)["executionPlan"]) == repartitions


def test_a_join_repartitions_windowed_keys(sql, producer):
    for partition, name in enumerate(["heated", "cooled"]):
        declare(sql, "STREAM", name, 2, ", WINDOW_TYPE='TUMBLING', WINDOW_SIZE='1 MINUTE'")
        for minute in range(2):
            producer.send(name, b"room" + struct.pack(">q", START + minute * MINUTE), {"v": minute}, START, partition)
    producer.flush()
    sql.run("CREATE STREAM wasted AS SELECT h.k, h.v AS heat, c.v AS cold FROM heated h JOIN cooled c WITHIN 1 HOUR GRACE PERIOD 1 HOUR ON h.k = c.k;")
    sql.await_rows("SELECT WINDOWSTART, heat, cold FROM wasted", Counter([(START, 0, 0), (START + MINUTE, 1, 1)]))


@pytest.mark.parametrize(("name", "odd_row"), [("deleted", None), ("future", {"v": START + 9999 * DAY})])
def test_one_odd_row_of_a_table_does_not_delay_the_later_ones(sql, producer, name, odd_row):
    declare(sql, "TABLE", f"{name}_members", 2, ", TIMESTAMP='v'")
    declare(sql, "STREAM", f"{name}_visits", 2)
    producer.send(f"{name}_members", "odd", odd_row, partition=0)
    producer.flush()
    query = sql.create(f"CREATE STREAM {name}_named AS SELECT s.k, m.g AS g FROM {name}_visits s LEFT JOIN {name}_members m ON s.k = m.k;")
    eventually(lambda: sql.explain(query)["records"]["read"], "the odd row is read")
    assert list(sql.explain(query)["records"]["faultsByReason"]) == (["future_timestamp"] if odd_row else [])
    sql.run(f"PAUSE {query};")
    for number, level in enumerate(["silver", "gold"]):
        producer.send(f"{name}_members", "ann", {"g": level, "v": START + 2 * number}, partition=0)
        producer.send(f"{name}_visits", "ann", {"v": 0}, START + 2 * number + 1)
    producer.flush()
    sql.run(f"RESUME {query};")
    sql.await_rows(f"SELECT g FROM {name}_named", Counter([("silver",), ("gold",)]))


def test_a_row_from_the_far_future_does_not_delay_the_later_ones_of_its_stream(sql, producer):
    declare(sql, "TABLE", "fares", 1)
    declare(sql, "STREAM", "rides", 1, ", TIMESTAMP='v'")
    producer.send("rides", "odd", {"v": START + 9999 * DAY})
    for number in range(2):
        producer.send("fares", "bus", {"v": number}, START + 2 * number)
        producer.send("rides", "bus", {"v": START + 2 * number + 1})
    producer.flush()
    sql.run("CREATE STREAM paid AS SELECT r.k, f.v AS fare FROM rides r JOIN fares f ON r.k = f.k;")
    sql.await_rows("SELECT fare FROM paid", Counter([(0,), (1,)]))


def test_behind_a_filter_a_partition_does_not_close_the_windows_of_another(broker, sql):
    producer = JsonProducer(broker, "murmur2_random")
    declare(sql, "STREAM", "ticks", 2)
    sql.run("""CREATE STREAM valid AS SELECT * FROM ticks WHERE v > 0;
               CREATE TABLE by_minute AS SELECT k, COUNT(*) AS n FROM valid WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 0 SECONDS) GROUP BY k EMIT FINAL;""")

    def write(*records):
        for key, second in records:
            producer.send("ticks", key, {"v": 1}, START + second * 1000)
        producer.flush()

    write(("a", 58), ("d", 58), ("a", 61))
    assert len(sql.rows("SELECT ROWPARTITION FROM ticks")) == 2
    sql.await_rows("SELECT k, n FROM by_minute", Counter([("a", 1)]))
    write(("d", 59), ("d", 61))
    sql.await_rows("SELECT k, n FROM by_minute", Counter([("a", 1), ("d", 2)]))


def test_late_and_unreadable_rows_show_in_health(broker, sql, producer):
    declare(sql, "STREAM", "readings", 1)
    query = sql.create("CREATE TABLE counted AS SELECT k, COUNT(*) FROM readings WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 0 SECONDS) GROUP BY k;")
    assert query not in admin_page(broker, "/health")
    for value, minute in [(1, 5), (2, 0), ("three", 5)]:
        producer.send("readings", "k", {"v": value}, START + minute * MINUTE)
    producer.flush()
    await_losses(broker, query, "late", "unreadable_value")


def test_results_of_old_events_stay_as_long_as_their_source(broker, sql, producer):
    declare(sql, "STREAM", "history", 1, f", TIMESTAMP='v', RETENTION_MS={7 * DAY}")
    producer.send("history", "k", {"v": START - 29 * DAY})
    producer.send("history", "in seconds", {"v": START // 1000})
    producer.flush()
    sql.run("CREATE STREAM kept AS SELECT * FROM history; CREATE STREAM kept_too AS SELECT * FROM kept;")
    brief = sql.create(f"CREATE STREAM brief WITH (RETENTION_MS={DAY}) AS SELECT * FROM history;")
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic("CHOSEN", 1, config={"retention.ms": 2 * DAY})])["CHOSEN"].result()
    chosen = sql.create("CREATE STREAM chosen AS SELECT * FROM history;")
    sql.await_rows("SELECT k FROM kept_too WHERE k = 'k'", Counter([("k",)]))
    await_warning(broker, brief, "expired")
    await_warning(broker, chosen, "expired")
    described = admin.describe_configs([ConfigResource("topic", name) for name in ("KEPT", "KEPT_TOO", "BRIEF", "CHOSEN")])
    days = {topic.name: int(configs.result()["retention.ms"].value) // DAY for topic, configs in described.items()}
    assert days["KEPT"] == 37 and days["KEPT_TOO"] >= 37 and days["BRIEF"] == 1 and days["CHOSEN"] == 2


def test_results_stay_if_their_source_keeps_older_records(broker, sql, producer):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap})
    admin.create_topics([NewTopic("compacted", 1, config={"cleanup.policy": "compact", "retention.ms": 7 * DAY})])["compacted"].result()
    declare(sql, "STREAM", "compacted", 1)
    declare(sql, "STREAM", "weekly", 1, f", RETENTION_MS={7 * DAY}")
    declare(sql, "TABLE", "labels", 1)
    producer.send("compacted", "k", {"v": 1}, START - 29 * DAY)
    producer.send("weekly", "k", {"v": 1}, START - 5 * DAY)
    producer.flush()
    sql.run("""CREATE STREAM compacted_copy AS SELECT * FROM compacted;
               CREATE STREAM labelled AS SELECT w.k AS k, l.g AS g FROM weekly w LEFT JOIN labels l ON w.k = l.k;""")
    daily = sql.create(f"CREATE STREAM daily WITH (RETENTION_MS={DAY}) AS SELECT * FROM weekly;")
    # The backlog of an ordinary topic extends nothing: its results expire with its records.
    for name, days in [("COMPACTED_COPY", 37), ("LABELLED", 7)]:
        sql.await_rows(f"SELECT k FROM {name}", Counter([("k",)]))
        assert retention_days(broker, name) == days
    await_warning(broker, daily, "expired")


def test_a_running_query_keeps_the_results_of_a_later_backfill(broker, sql, producer):
    declare(sql, "STREAM", "recent", 1, f", RETENTION_MS={7 * DAY}")
    declare(sql, "STREAM", "archived", 1, ", TIMESTAMP='v'")
    producer.send("recent", "new", {"v": 1})
    producer.send("archived", "old", {"v": START - 29 * DAY})
    producer.flush()
    sql.run("CREATE STREAM merged AS SELECT * FROM recent; CREATE STREAM merged_copy AS SELECT * FROM merged;")
    sql.await_rows("SELECT k FROM merged_copy", Counter([("new",)]))
    sql.run("INSERT INTO merged SELECT * FROM archived;")
    sql.await_rows("SELECT k FROM merged_copy", Counter([("new",), ("old",)]))
    assert retention_days(broker, "MERGED_COPY") == 37


def test_a_paused_query_keeps_the_results_of_a_terminated_backfill(broker, sql, producer):
    declare(sql, "STREAM", "ledger", 1, f", RETENTION_MS={7 * DAY}")
    declare(sql, "STREAM", "old_ledger", 1, ", TIMESTAMP='v'")
    producer.send("ledger", "new", {"v": 1})
    producer.send("old_ledger", "old", {"v": START - 29 * DAY})
    producer.flush()
    copy = sql.create("CREATE STREAM ledger_copy AS SELECT * FROM ledger;")
    backfill = sql.create(f"PAUSE {copy}; INSERT INTO ledger SELECT * FROM old_ledger;")
    both = Counter([("new",), ("old",)])
    sql.await_rows("SELECT k FROM ledger", both)
    sql.run(f"TERMINATE {backfill}; RESUME {copy};")
    sql.await_rows("SELECT k FROM ledger_copy", both)
    assert retention_days(broker, "LEDGER_COPY") == 37


def test_a_push_query_keeps_a_large_table_on_the_disk_until_it_ends(broker, sql, producer):
    declare(sql, "TABLE", "documents", 1)
    declare(sql, "STREAM", "views", 1)
    for number in range(600):
        producer.send("documents", f"d{number}", {"g": "x" * 10_000, "v": number}, START)
    for key in ("d0", "d599"):
        producer.send("views", key, {"v": 0})
    producer.flush()
    folders = lambda: set(broker.log_dir.glob("klamm-sql/tables/*"))
    before = folders()
    body = {"sql": "SELECT d.v FROM views JOIN documents d ON views.k = d.k EMIT CHANGES;", "properties": {"auto.offset.reset": "earliest"}}
    with requests.post(f"{sql.url}/query-stream", json=body, stream=True, timeout=60) as response:
        lines = response.iter_lines()
        assert [next(lines) for _ in range(3)][1:] == [b"[0]", b"[599]"]
        assert folders() > before
    eventually(lambda: folders() == before, "the state is removed")
