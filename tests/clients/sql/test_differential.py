"""Random queries give DuckDB's answer: live and over a backlog, on one node and on three, through a pause and a kill.

KLAMM_SEEDS=FROM..TO    other seeds. Twelve in a row have each number of partitions both live and over a backlog
KLAMM_QUERIES=N         at least so many queries for each seed
KLAMM_ONLY=q7           only that query, and those that it reads
KLAMM_TROUBLES=A,B      these troubles of random_inputs.py in place of the seed's own
"""

import contextlib
import os
import random
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from random_inputs import (
    BURST_MS,
    BURSTY_STREAMS,
    STREAMS,
    TABLES,
    Ending,
    Schedule,
    Setup,
    Trouble,
    Upload,
)
from random_queries import Answer, QueryChains, Relation, batch_answers
from sql_cluster import PATIENCE, JsonProducer, SqlNode, TransactionalProducer

import broker as brokers
from client import eventually

GATE_SEEDS = "3124..3126"
# The default of klamm.late.upload.allowance.ms.
UPLOAD_ALLOWANCE_MS = 30_000
# A result that keeps changing is wrong too.
CHANGES_MAX = 20
QUERY_COUNT = int(os.environ.get("KLAMM_QUERIES", "5"))
ONLY_QUERY = os.environ.get("KLAMM_ONLY")
ONLY_TROUBLES = os.environ.get("KLAMM_TROUBLES")


def seeds_of(text: str) -> range:
    return range(*map(int, text.split("..")))


class Uploader:
    """Writes a schedule, with the event time starting at about the setup's age."""

    def __init__(self, broker: brokers.Klamm, setup: Setup) -> None:
        self.broker = broker
        self.setup = setup
        self.plain = JsonProducer(broker)
        self.transactional: dict[str, TransactionalProducer] = {}
        # All sizes of windows divide this, so a seed has the same windows in each run.
        period_ms = 60 * setup.unit_ms
        self.start_ms = (int(time.time() * 1000) - setup.age_ms) // period_ms * period_ms
        self.delay_ms_max = 0.0

    def write(self, uploads: list[Upload]) -> None:
        for upload in uploads:
            time.sleep(max(0, (self.start_ms + upload.due_ms) / 1000 - time.time()))
            producer = self.producer_of(upload)
            if upload.transactional_id:
                # A row that is still on its way would land behind the transaction.
                self.plain.flush()
            for record in upload.records:
                time_ms = self.start_ms + record.time_ms
                value = record.g and {"g": record.g, "v": record.v, "ts": time_ms}
                has_column = value and record.to.topic in self.setup.timed_by_column
                producer.send(record.to.topic, record.key, value, 0 if has_column else time_ms, record.to.partition)
            # By the clock, a and b have no order with other partitions to keep. A busy machine has no time to wait for each row.
            is_unordered = self.setup.follows_clock and all(record.to.topic in BURSTY_STREAMS for record in upload.records)
            if not is_unordered or upload.transactional_id or upload is uploads[-1]:
                producer.flush()
            if upload.ending:
                producer.end_transaction(commits=upload.ending == Ending.COMMIT)
            self.delay_ms_max = max(self.delay_ms_max, time.time() * 1000 - self.start_ms - upload.due_ms)

    def producer_of(self, upload: Upload) -> JsonProducer:
        name = upload.transactional_id
        if name and name not in self.transactional:
            self.transactional[name] = TransactionalProducer(self.broker, name)
        return self.transactional[name] if name else self.plain


@contextlib.contextmanager
def running_cluster(setup: Setup) -> Iterator[tuple[brokers.Klamm, list[SqlNode]]]:
    with contextlib.ExitStack() as stack:
        parts = {f"klamm.{part}.listeners": "" for part in ("sql", "registry", "connect", "admin")}
        broker = brokers.Klamm(**parts, **{"transaction.state.log.num.partitions": 2})
        stack.callback(broker.remove)
        nodes = []
        for number in range(setup.node_count):
            nodes.append(SqlNode(broker, number))
            stack.callback(nodes[-1].kill)
        for topic in STREAMS + TABLES:
            kind, key = ("STREAM", "KEY") if topic in STREAMS else ("TABLE", "PRIMARY KEY")
            column = ", TIMESTAMP='ts'" if topic in setup.timed_by_column else ""
            nodes[0].run(
                f"CREATE {kind} {topic} (k VARCHAR {key}, g VARCHAR, v BIGINT, ts BIGINT)"
                f" WITH (KAFKA_TOPIC='{topic}', VALUE_FORMAT='JSON', PARTITIONS={setup.partitions}{column});"
            )
        # A node finds the statements of the others with its first own one.
        for node in nodes:
            node.run("SHOW STREAMS;")
        yield broker, nodes


class QueryRun:
    """The queries of a seed on their cluster."""

    def __init__(self, setup: Setup, nodes: list[SqlNode], paused: Relation) -> None:
        self.setup = setup
        self.nodes = nodes
        self.sql = nodes[0]
        self.paused = paused
        self.ids: dict[Relation, str] = {}

    def create(self, queries: list[Relation]) -> None:
        for query in queries:
            for statement in query.statements:
                self.ids[query] = self.sql.create(f"SET 'num.stream.threads'='{self.setup.threads}'; {statement}")
            if query is self.paused and not self.setup.is_live:
                self.command("PAUSE")
        if self.setup.is_live and queries:
            eventually(lambda: any(node.explain(self.ids[queries[-1]])["tasks"] for node in self.nodes), "the queries run", PATIENCE)

    def command(self, verb: str) -> None:
        if self.paused in self.ids:
            self.sql.run(f"{verb} {self.ids[self.paused]};")

    def disturb(self, uploader: Uploader, uploads: list[Upload]) -> None:
        """Pauses one query and kills one node, while it writes the uploads."""
        rng = random.Random(f"faults {self.setup.seed}")
        victim = rng.choice(self.nodes)
        faults = [lambda: self.command("PAUSE"), victim.kill, victim.start, lambda: self.command("RESUME")]
        # By the clock, the queries first run undisturbed for a burst.
        shares = sorted(rng.uniform(0.5 if self.setup.follows_clock else 0.25, 1) for _ in faults)
        written = 0
        with ThreadPoolExecutor(1) as thread:
            results = []
            for share, fault in zip(shares, faults, strict=True):
                position = int(share * len(uploads))
                uploader.write(uploads[written:position])
                written = position
                results.append(thread.submit(fault))
                # A slow fault must not make the rows late.
                if not self.setup.follows_clock:
                    results[-1].result()
            uploader.write(uploads[written:])
        for result in results:
            result.result()

    def await_answers(self, answers: list[Answer], when: str) -> None:
        deadline = time.monotonic() + PATIENCE
        for answer in answers:
            seen: list[Counter] = []
            while time.monotonic() < deadline and (rows := self.sql.rows(answer.pull)) != answer.rows:
                # On a busy machine, a query is slow but does not stand still.
                if len(seen) < CHANGES_MAX and rows not in seen:
                    seen.append(rows)
                    deadline = time.monotonic() + PATIENCE
                time.sleep(1)
        # This also finds rows that have followed the right ones.
        found = {answer.relation: self.sql.rows(answer.pull) for answer in answers}
        wrong = {answer.relation: answer for answer in answers if found[answer.relation] != answer.rows}
        reports = [f"{len(wrong)} of {len(answers)} results are wrong {when}: {', '.join(map(str, wrong))}", str(self.setup)]
        for relation in sorted(wrong, key=lambda relation: len(relation.lineage())):
            # A wrong source explains a wrong result.
            if wrong.keys().isdisjoint(relation.lineage()[:-1]):
                reports.append(self.describe(wrong[relation], found[relation]))
        if wrong:
            pytest.fail("\n".join(reports), pytrace=False)

    def describe(self, answer: Answer, found: Counter) -> str:
        """The variables that run nothing but a wrong query and its sources, their statements, and the first wrong rows."""
        seed, troubles = self.setup.seed, ",".join(self.setup.troubles)
        lines = ["", f"KLAMM_SEEDS={seed}..{seed + 1} KLAMM_QUERIES={QUERY_COUNT} KLAMM_TROUBLES={troubles} KLAMM_ONLY={answer.relation}"]
        lines += [statement for relation in answer.relation.lineage() for statement in relation.statements]
        lines.append(f"{answer.pull}; -- should have {answer.rows.total()} rows")
        for verb, rows in [("lacks", answer.rows - found), ("has also", found - answer.rows)]:
            lines.append(f"{verb} {rows.total()}: {sorted(rows.elements(), key=repr)[:6]}")
        for node in self.nodes if answer.relation in self.ids else []:
            explained = node.explain(self.ids[answer.relation])
            lines.append(str({name: explained.get(name) for name in ("state", "waitsFor", "watermark", "queryErrors", "records")}))
        return "\n".join(lines)


@pytest.mark.parametrize("seed", seeds_of(os.environ.get("KLAMM_SEEDS", GATE_SEEDS)))
def test_each_record_counts_as_in_a_batch(seed):
    setup = Setup.of_seed(seed, None if ONLY_TROUBLES is None else [Trouble(name) for name in ONLY_TROUBLES.split(",") if name])
    schedule = Schedule(setup)
    chains = QueryChains(setup, QUERY_COUNT)
    paused = chains.random.choice(chains.queries)
    relations = chains.relations
    if ONLY_QUERY:
        [wanted] = [relation for relation in relations if relation.name == ONLY_QUERY]
        relations = [relation for relation in relations if relation in wanted.lineage()]
    queries = [relation for relation in relations if relation.statements]
    print(f"KLAMM_SEEDS={seed}..{seed + 1}: {len(queries)} queries, of which {paused} pauses")

    with running_cluster(setup) as (broker, nodes):
        run = QueryRun(setup, nodes, paused)
        if setup.is_live:
            run.create(queries)
            uploader = Uploader(broker, setup)
            run.disturb(uploader, schedule.body)
        else:
            uploader = Uploader(broker, setup)
            uploader.write(schedule.body)
            run.create(queries)
            run.disturb(uploader, [])
        print(f"the event time starts at {uploader.start_ms}")
        if setup.follows_clock and uploader.delay_ms_max + BURST_MS > UPLOAD_ALLOWANCE_MS:
            print(f"rows were uploaded {uploader.delay_ms_max:.0f} ms late, so a query may rightly have dropped some")
        if Trouble.TRANSACTIONS in setup.troubles:
            answers = batch_answers(relations, schedule.committed(with_tail=False), uploader.start_ms, schedule.end_ms)
            run.await_answers([answer for answer in answers if not answer.relation.is_delayed()], "while transactions are open")
        uploader.write(schedule.tail)
        run.await_answers(batch_answers(relations, schedule.committed(with_tail=True), uploader.start_ms, schedule.end_ms), "at the end")
        logged = run.sql.rows("SELECT logger, message->recordProcessingError->errorMessage FROM ksql_processing_log")
        faults = [str(entry) for entry in logged if not (setup.leads_ms and "in the future" in str(entry))]
        assert not faults, "\n".join([str(setup), *faults[:10]])


def test_the_gate_has_each_trouble():
    setups = [Setup.of_seed(seed) for seed in seeds_of(GATE_SEEDS)]
    assert {trouble for setup in setups for trouble in setup.troubles} == set(Trouble)
    assert all(setup.partitions > 1 and not setup.disorder for setup in setups), "partitioners and lookups need that"


def test_a_future_row_of_one_partition_delays_no_change_of_another_to_the_same_group():
    setup = Setup(seed=1, troubles=[], is_live=False, partitions=4, node_count=1, threads=1, disorder=0, timed_by_column=[], leads_ms={})
    with running_cluster(setup) as (broker, [sql]):
        producer = JsonProducer(broker)
        now_ms = int(time.time() * 1000)
        # Whichever task is first, its future row is in the group of the other's earlier one.
        producer.send("t", "k3", {"g": "x", "v": 1}, now_ms - 9000, 0)
        producer.send("t", "k0", {"g": "y", "v": 1}, now_ms - 9000, 1)
        producer.send("t", "k5", {"g": "y", "v": 100}, now_ms + 1_200_000, 0)
        producer.send("t", "k1", {"g": "x", "v": 100}, now_ms + 1_200_000, 1)
        for group in "xy":
            producer.send("c", group, {"g": group, "v": 0}, now_ms - 5000, 0)
        producer.flush()
        earliest = "SET 'auto.offset.reset'='earliest'; "
        sql.create(earliest + "CREATE TABLE s AS SELECT g AS k, SUM(v) AS v FROM t GROUP BY g;")
        sql.create(earliest + "CREATE STREAM j AS SELECT l.g AS k, r.v AS v FROM c l LEFT JOIN s r ON l.g = r.k;")
        eventually(lambda: sql.rows("SELECT k, v FROM j").total() == 2, "both rows are joined", PATIENCE)
        assert sql.rows("SELECT k, v FROM j") == Counter([("x", 1), ("y", 1)])


def test_a_future_row_puts_no_later_row_of_its_partition_behind_those_of_others():
    setup = Setup(seed=1, troubles=[], is_live=False, partitions=2, node_count=1, threads=1, disorder=0, timed_by_column=[], leads_ms={})
    with running_cluster(setup) as (broker, [sql]):
        producer = JsonProducer(broker)
        now_ms = int(time.time() * 1000)
        producer.send("a", "k0", {"g": "future", "v": 0}, now_ms + 1_200_000, 0)
        producer.send("a", "k0", {"g": "x", "v": 1}, now_ms - 9000, 0)
        producer.send("a", "k1", {"g": "x", "v": 2}, now_ms - 8000, 1)
        producer.flush()
        statement = "CREATE TABLE s AS SELECT g AS k, LATEST_BY_OFFSET(v) AS v, COUNT(*) AS n FROM a GROUP BY g;"
        sql.create(f"SET 'auto.offset.reset'='earliest'; {statement}")
        eventually(lambda: ("x", 2) in sql.rows("SELECT k, n FROM s"), "both rows are counted", PATIENCE)
        assert sql.rows("SELECT v FROM s WHERE k = 'x'") == Counter([(2,)])


def test_a_future_row_is_the_latest_of_its_group_and_precedes_only_its_own_partition_s_rows():
    setup = Setup(seed=1, troubles=[], is_live=False, partitions=2, node_count=1, threads=1, disorder=0, timed_by_column=[], leads_ms={})
    with running_cluster(setup) as (broker, [sql]):
        producer = JsonProducer(broker)
        now_ms = int(time.time() * 1000)
        producer.send("a", "k0", {"g": "x", "v": 1}, now_ms + 1_200_000, 0)
        producer.send("a", "k1", {"g": "x", "v": 2}, now_ms - 9000, 1)
        producer.send("a", "k0", {"g": "y", "v": 3}, now_ms + 1_200_000, 0)
        producer.send("a", "k0", {"g": "y", "v": 4}, now_ms - 8000, 0)
        producer.flush()
        statement = "CREATE TABLE s AS SELECT g AS k, LATEST_BY_OFFSET(v) AS v, COUNT(*) AS n FROM a GROUP BY g;"
        sql.create(f"SET 'auto.offset.reset'='earliest'; {statement}")
        eventually(lambda: sql.rows("SELECT n FROM s") == Counter([(2,), (2,)]), "all rows are counted", PATIENCE)
        assert sql.rows("SELECT k, v FROM s") == Counter([("x", 1), ("y", 4)])


@pytest.mark.parametrize("follower", ["a tombstone", "a tombstone and a row", "a row without a time", "the end of a Fetch"])
def test_a_future_row_of_a_table_delays_no_later_change_whatever_follows_it(follower):
    setup = Setup(seed=1, troubles=[], is_live=False, partitions=2, node_count=1, threads=1, disorder=0, timed_by_column=["u"], leads_ms={})
    with running_cluster(setup) as (broker, [sql]):
        producer = JsonProducer(broker)
        now_ms = int(time.time() * 1000)
        producer.send("u", "future", {"v": 0, "ts": now_ms + 1_200_000}, 0, 0)
        producer.flush()
        other = {"v": 2, "ts": now_ms - 10_000}
        if follower == "a row without a time":
            producer.send("u", "undated", {"v": 3}, 0, 0)
            producer.send("u", "other", other, 0, 0)
        elif follower == "the end of a Fetch":
            producer.send("u", "other", {**other, "g": "x" * 700_000}, 0, 0)
        producer.send("u", "moved", None, now_ms - 9000, 0)
        producer.send("u", "other", other, 0, 1 if follower == "a tombstone" else 0)
        producer.send("u", "moved", {"v": 1, "ts": now_ms - 7000}, 0, 1)
        producer.flush()
        expected = Counter([("future", 0), ("moved", 1), ("other", 2)])
        assert sql.rows("SELECT k, v FROM u") == expected
        sql.create("SET 'auto.offset.reset'='earliest'; CREATE TABLE copied AS SELECT k, v FROM u;")
        sql.await_rows("SELECT k, v FROM copied", expected)
