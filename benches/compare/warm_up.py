"""Runs a cluster's loads until the JIT compiler of its JVMs has nothing more to do for any of them."""

import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from verdicts import QUIET_SHARE

# A method is compiled after thousands of calls. These parts make the most requests, and so warm much of the others' code.
HEAVY_PARTS = ("single", "transactions", "java", "readers", "steady")


class Pass(NamedTuple):
    """`lengths` replace arguments of the run."""

    parts: list[str]
    lengths: dict[str, int]


def short_lengths(args: Namespace) -> dict[str, int]:
    """`share` divides the records of each workload."""
    return {"share": 10, "paced": 3, "single": min(args.single, 2)}


def plan_passes(args: Namespace, is_cold: Callable[[str], bool]) -> Iterator[Pass]:
    # The JVM sees every load early, because it discards compiled code when a request takes a new path.
    yield Pass(args.part, short_lengths(args))
    yield Pass([part for part in HEAVY_PARTS if part in args.part], {"paced": 3 * args.paced, "single": 7 * args.single})
    while True:
        yield Pass(args.part, {})
        # Both brokers get each pass of `partitions`, so a longer one would overrun a time limit by too much.
        cold = [part for part in args.part if is_cold(part) and part != "partitions"]
        yield Pass(cold, {"paced": 2 * args.paced, "single": 4 * args.single})


def warm_up(args: Namespace, run_part: Callable[[str, dict[str, int]], float]) -> dict[str, Any]:
    """`run_part` returns the compiler's highest share in the loads of a part. Each part runs at least once."""
    begun = time.monotonic()
    shares: dict[str, list[float]] = {part: [] for part in args.part}

    def is_cold(part: str) -> bool:
        return shares[part][-1] >= QUIET_SHARE

    def is_late() -> bool:
        return bool(time.monotonic() - begun >= max(args.warm_up, args.warm_up_max))

    for one in plan_passes(args, is_cold):
        for part in one.parts:
            if not (shares[part] and is_late()):
                shares[part].append(run_part(part, one.lengths))
        is_quiet = one.parts == args.part and not any(map(is_cold, args.part))
        if is_late() or (is_quiet and time.monotonic() - begun >= args.warm_up):
            break
    return {"seconds": time.monotonic() - begun, "compiler shares by part": shares}
