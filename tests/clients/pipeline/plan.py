"""What a seed chooses: the shape of the pipeline, its faults and its hazards. It repeats those and the rows, but not their timing."""

import random
from dataclasses import asdict, dataclass, replace

from faults import FAULTS
from hazards import HAZARD_GROUPS, HAZARDS

# The fields that are lists, with the names that each may have.
LISTS = {"faults": FAULTS, "hazards": HAZARDS}


@dataclass(frozen=True)
class Plan:
    """The defaults are the short run, which Debian's PostgreSQL is enough for."""

    seed: int = 0
    nodes: int = 1
    shards: int = 2
    partitions: int = 2
    sql_threads: int = 2
    # 0 is no limit.
    memory_mib: int = 0
    # 1 syncs each record, as the manual advises for a cluster whose nodes may all lose power.
    synced: int = 0
    # The most digits of an amount. A double keeps 15.
    digits: int = 22
    # Of windows and joins, in event time.
    grace_minutes: int = 10
    # Of the ClickHouse table with equal rows, in inserts.
    deduplication_window: int = 1000
    # The audit gives up when no destination has changed for so long.
    patience_seconds: int = 150
    # 1 plants differences at the end. That tests the audit itself, so seeds leave it out.
    plants: int = 1
    # How many migrations shop.py draws. With 0, there is no shop.
    migrations: int = 0
    faults: tuple[str, ...] = ("backlog", "lost-response", "power-cut")
    # Each gets a table in hazards.py.
    hazards: tuple[str, ...] = ("rename-column", "using", "long-value", "truncate")

    @classmethod
    def of_seed(cls, seed):
        dice = random.Random(f"plan {seed}")
        # One fault goes by turns, so that consecutive seeds have every kind. An outage takes minutes, and comes only in its turn.
        kinds = list(FAULTS)
        in_turn = kinds.pop(seed % len(kinds))
        faults = [in_turn, *dice.sample([kind for kind in kinds if kind != "outage"], 3)]
        dice.shuffle(faults)
        return cls(
            seed=seed,
            nodes=dice.choice([1, 3]),
            shards=dice.choice([1, 2, 4]),
            partitions=dice.randint(1, 6),
            sql_threads=dice.randint(1, 3),
            memory_mib=dice.choice([0, 512, 1024]),
            synced=dice.choice([0, 0, 1]),
            plants=0,
            migrations=dice.randint(12, 24),
            faults=tuple(faults),
            hazards=tuple(group[seed % len(group)] for group in HAZARD_GROUPS),
        )

    def with_choices(self, text):
        """Applies choices such as `nodes=3 faults=kill,pause`."""
        choices = {}
        for choice in text.split():
            name, _, value = choice.partition("=")
            assert name in asdict(self), f"{name} is none of {', '.join(asdict(self))}"
            choices[name] = tuple(filter(None, value.split(","))) if name in LISTS else int(value)
        for name, kinds in LISTS.items():
            for kind in choices.get(name, ()):
                assert kind in kinds, f"{kind} is none of {', '.join(kinds)}"
        return replace(self, **choices)

    def has_any(self, *faults):
        assert set(faults) <= set(FAULTS)
        return any(fault in self.faults for fault in faults)

    def dice(self, purpose):
        return random.Random(f"{purpose} {self.seed}")

    def __str__(self):
        choices = asdict(self) | {name: ",".join(getattr(self, name)) for name in LISTS}
        return " ".join(f"{name}={value}" for name, value in choices.items())
