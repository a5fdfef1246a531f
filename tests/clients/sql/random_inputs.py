"""What a seed stands for: a cluster, the kinds of trouble in it, and the records that producers upload.

The records stay within what docs/use/sql.md promises the result of a batch query for. Their times count from the start of the run.
"""

import random
import zlib
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from enum import StrEnum, auto

KEYS = [f"k{number}" for number in range(6)]
STREAMS = ["a", "b", "c"]
BURSTY_STREAMS = ["a", "b"]
TABLES = ["t", "u"]
TICKS = 70
SECOND = 1000
MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
BURST_MS = 10 * SECOND
FAR_FUTURE_MS = 73 * 365 * 24 * HOUR


class Trouble(StrEnum):
    # Streams look up tables that are joined by foreign keys.
    FOREIGN_KEYS = auto()
    # The producers of one topic disagree on a key's partition.
    PARTITIONERS = auto()
    # Some transactions abort, and two stay open.
    TRANSACTIONS = auto()
    # Event time is the clock's. Some partitions get their records in bursts, and one is idle for a while.
    BURSTS = auto()
    # Single rows are ahead of the clock.
    FUTURE = auto()

    def __repr__(self) -> str:
        return self.value


@dataclass
class Setup:
    seed: int
    troubles: list[Trouble]
    is_live: bool
    partitions: int
    node_count: int
    threads: int
    # How many units of time a stream's row may be out of order.
    disorder: int
    timed_by_column: list[str]
    # How far the rows from the future are ahead of the clock, by topic.
    leads_ms: dict[str, int]

    @staticmethod
    def of_seed(seed: int, only: list[Trouble] | None = None) -> Setup:
        """`only` replaces the seed's troubles."""
        rng = random.Random(f"setup {seed}")
        is_live = seed % 2 == 1
        partitions = seed // 2 % 6 + 1
        drawn = [trouble for trouble in Trouble if rng.random() < 0.6]
        troubles = [trouble for trouble in (drawn if only is None else only) if is_live or trouble != Trouble.BURSTS]
        threads = rng.choice([1, 2])
        timed_by_column = rng.sample(STREAMS + TABLES, 2)
        leads_ms = {topic: rng.choice([45 * MINUTE, 5 * HOUR, FAR_FUTURE_MS]) for topic in ("a", rng.choice(["b", *TABLES]))}
        if Trouble.FUTURE not in troubles:
            leads_ms = {}
        # A topic refuses a timestamp that is over an hour ahead.
        timed_by_column += [topic for topic, lead_ms in leads_ms.items() if lead_ms > HOUR and topic not in timed_by_column]
        return Setup(
            seed=seed,
            troubles=troubles,
            is_live=is_live,
            partitions=partitions,
            node_count=3 if seed % 5 in (0, 2) else 1,
            threads=threads,
            disorder=4 if seed % 7 in (1, 4) else 0,
            timed_by_column=timed_by_column,
            leads_ms=leads_ms,
        )

    @property
    def follows_clock(self) -> bool:
        return Trouble.BURSTS in self.troubles

    @property
    def unit_ms(self) -> int:
        """Windows and the gaps between rows are multiples of this. A run that follows the clock takes about 270 of them."""
        return SECOND // 10 if self.follows_clock else SECOND

    @property
    def age_ms(self) -> int:
        """How long before the clock the run's event time starts."""
        return 0 if self.follows_clock else 5 * HOUR


@dataclass(frozen=True)
class TopicPartition:
    topic: str
    partition: int


@dataclass
class Record:
    to: TopicPartition
    key: str
    # Both are None in a tombstone.
    g: str | None
    v: int | None
    time_ms: int


class Ending(StrEnum):
    COMMIT = auto()
    ABORT = auto()


@dataclass
class Upload:
    """What one producer does at one time. Where the order matters, it is complete before the next upload begins."""

    due_ms: int
    records: list[Record] = field(default_factory=list)
    transactional_id: str | None = None
    # Without an ending, the transaction stays open.
    ending: Ending | None = None


def murmur2(key: bytes) -> int:
    """The hash of Java's partitioner, for keys of up to three bytes."""
    assert 0 < len(key) < 4
    multiplier, mask = 0x5BD1E995, 0xFFFFFFFF
    state = (0x9747B28C ^ len(key) ^ int.from_bytes(key, "little")) * multiplier & mask
    state = (state ^ state >> 13) * multiplier & mask
    return (state ^ state >> 15) & 0x7FFFFFFF


# Java's and librdkafka's. The records name their partitions, since the schedule depends on them.
HASHES: list[Callable[[bytes], int]] = [murmur2, zlib.crc32]


class Schedule:
    """The uploads of a run: first the `body`, which leaves transactions open, and then the `tail`, which ends them and all windows."""

    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        self.random = random.Random(f"records {setup.seed}")
        is_mixed = Trouble.PARTITIONERS in setup.troubles
        self.hashes = {topic: HASHES if is_mixed else [self.random.choice(HASHES)] for topic in STREAMS + TABLES}
        self.body = self.ordinary_uploads()
        self.tail: list[Upload] = []
        self.last_ms = self.body[-1].due_ms
        # Rows from this time on only close the windows of the others. They do so when the clock has reached them.
        self.end_ms = self.last_ms + 10 * setup.unit_ms
        self.bursty: set[TopicPartition] = set()
        if setup.follows_clock:
            self.bursty = {self.place(topic, self.random.choice(KEYS)) for topic in ("a", self.random.choice(BURSTY_STREAMS))}
            self.silence(self.place(self.random.choice(STREAMS[1:]), self.random.choice(KEYS)), self.last_ms // 5, self.last_ms * 2 // 3)
        if Trouble.TRANSACTIONS in setup.troubles:
            self.add_transactions()
        for topic, lead_ms in setup.leads_ms.items():
            self.add_future_row(topic, lead_ms)
        if setup.follows_clock:
            self.gather_bursts()
        self.add_closing_rows()

    def committed(self, with_tail: bool) -> list[Record]:
        """The records that a consumer gets after the body, or after the tail too."""
        pending: dict[str | None, list[Record]] = {}
        records = []
        for upload in self.body + self.tail if with_tail else self.body:
            pending.setdefault(upload.transactional_id, []).extend(upload.records)
            if upload.ending == Ending.ABORT:
                del pending[upload.transactional_id]
            elif upload.ending == Ending.COMMIT or not upload.transactional_id:
                records += pending.pop(upload.transactional_id)
        return records

    def place(self, topic: str, key: str) -> TopicPartition:
        return TopicPartition(topic, self.random.choice(self.hashes[topic])(key.encode()) % self.setup.partitions)

    def random_record(self, topic: str, time_ms: int) -> Record:
        key = self.random.choice(KEYS)
        return Record(self.place(topic, key), key, self.random.choice(KEYS), self.random.randrange(100), time_ms)

    def ordinary_uploads(self) -> list[Upload]:
        """One record each. Streams may share a time with each other and with a table's change, which is written first."""
        rng, unit_ms = self.random, self.setup.unit_ms
        uploads = []
        now_ms = 0
        for _ in range(TICKS):
            now_ms += rng.choice([1, 1, 2, 3, 12]) * unit_ms
            if rng.random() < 0.7:
                record = self.random_record(rng.choice(TABLES), now_ms)
                uploads.append(Upload(now_ms, [replace(record, g=None, v=None) if rng.random() < 0.15 else record]))
            for topic in sorted(rng.sample(STREAMS, rng.randint(1, 3))):
                uploads.append(Upload(now_ms, [self.random_record(topic, now_ms - rng.randint(0, self.setup.disorder) * unit_ms)]))
        return uploads

    def insert(self, upload: Upload) -> None:
        self.body.append(upload)
        self.body.sort(key=lambda upload: upload.due_ms)

    def silence(self, partition: TopicPartition, from_ms: int, until_ms: int) -> None:
        self.body = [upload for upload in self.body if upload.records[0].to != partition or not from_ms <= upload.due_ms <= until_ms]

    def add_transactions(self) -> None:
        rng = self.random
        steady = [upload for upload in self.body if upload.records[0].to not in self.bursty]
        for upload in rng.sample(steady, 4):
            upload.transactional_id = "brief"
            upload.ending = rng.choice(list(Ending))
        steady_streams = [topic for topic in STREAMS if all(partition.topic != topic for partition in self.bursty)]
        for topic in (rng.choice(TABLES), rng.choice(steady_streams)):
            # Its time follows those of the body, and no row waits behind it. Otherwise rows would be late when it ends.
            record = self.random_record(topic, self.last_ms + (len(self.tail) + 1) * self.setup.unit_ms)
            opened_ms = rng.randrange(self.last_ms // 2, self.last_ms * 3 // 4)
            self.silence(record.to, opened_ms, self.last_ms)
            self.insert(Upload(opened_ms, [record], f"open-{topic}"))
            # By the clock, the row is too old to commit once the results of the body have been checked.
            ending = Ending.ABORT if self.setup.follows_clock else rng.choice(list(Ending))
            self.tail.append(Upload(self.last_ms, [], f"open-{topic}", ending))

    def add_future_row(self, topic: str, lead_ms: int) -> None:
        """No other row has its key or its g, so a batch query joins it with none of them."""
        key = f"f{topic}"
        record = Record(self.place(topic, key), key, key, 0, self.setup.age_ms + lead_ms)
        self.insert(Upload(self.random.randrange(self.last_ms // 10, self.last_ms // 3), [record]))

    def gather_bursts(self) -> None:
        """One producer has the bursty partitions. It keeps their records back, or it keeps a transaction open, as Flink does."""
        transactional_id = "bursty" if Trouble.TRANSACTIONS in self.setup.troubles else None
        bursts: dict[int, list[Upload]] = {}
        for upload in self.body:
            if upload.records[0].to in self.bursty and not upload.transactional_id:
                bursts.setdefault(min((upload.due_ms // BURST_MS + 1) * BURST_MS, self.last_ms), []).append(upload)
        for due_ms, uploads in bursts.items():
            for upload in uploads:
                if transactional_id:
                    upload.transactional_id = transactional_id
                else:
                    upload.due_ms = due_ms
            if transactional_id:
                self.insert(Upload(due_ms, [], transactional_id, Ending.COMMIT))
        self.body.sort(key=lambda upload: upload.due_ms)

    def add_closing_rows(self) -> None:
        """They pass all filters and joins, and reach each partition that has other rows."""
        # The other keys keep the rows that the body has left. A join writes its results to the partitions of murmur2.
        first_keys = {murmur2(key.encode()) % self.setup.partitions: key for key in reversed(KEYS)}
        closing_keys = sorted({*KEYS[:3], *first_keys.values()})
        records = [Record(self.place(table, key), key, key, 0, self.end_ms) for table in TABLES for key in closing_keys]
        for number, units in enumerate([80, 140, 200]):
            time_ms = self.end_ms + units * self.setup.unit_ms
            for topic in STREAMS:
                hash_of = self.hashes[topic][number % len(self.hashes[topic])]
                records += [
                    Record(TopicPartition(topic, hash_of(key.encode()) % self.setup.partitions), key, key, 0, time_ms) for key in KEYS
                ]
        self.tail += [Upload(self.last_ms, [record]) for record in records]
