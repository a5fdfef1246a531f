"""The bounds that `run` holds its figures to, and the lines that it prints."""

import json
import statistics
from dataclasses import dataclass

Figures = dict[str, float]


@dataclass(frozen=True)
class Bounds:
    """They apply to the first side's median over the second's, unless `is_absolute`."""

    required: float
    goal: float | None = None
    is_more_better: bool = False
    is_absolute: bool = False

    def verdict(self, first: float, second: float) -> dict[str, object]:
        judged = first if self.is_absolute else first / second
        verdict: dict[str, object] = {}
        for name, bound in (("required", self.required), ("goal", self.goal)):
            if bound is not None:
                verdict |= {name: bound, f"meets_{name}": judged >= bound if self.is_more_better else judged <= bound}
        return verdict


BOUNDS = {
    "p50_round_trips": Bounds(1.2, is_absolute=True),
    "p99_round_trips": Bounds(1.5, is_absolute=True),
    "mib_per_round_trip": Bounds(1.5, is_more_better=True, is_absolute=True),
    **dict.fromkeys(("bulk_one_us", "bulk_three_us", "lz4_one_us", "single_three_us"), Bounds(1.05)),
    "bulk_per_second": Bounds(0.85, is_more_better=True),
    "single_per_second": Bounds(0.85, is_more_better=True),
    "capture_per_second": Bounds(0.75, goal=0.9, is_more_better=True),
    "regroup_per_second": Bounds(0.75, goal=0.9, is_more_better=True),
}


def report(sides: dict[str, list[Figures]]) -> bool:
    """Prints each figure of the runs of two sides. Returns whether the first side keeps the required bounds."""
    first_runs, second_runs = sides.values()
    is_kept = True
    for name in first_runs[0]:
        medians = {side: statistics.median(figures[name] for figures in runs) for side, runs in sides.items()}
        first, second = medians.values()
        verdict = BOUNDS[name].verdict(first, second) if name in BOUNDS else {}
        is_kept &= verdict.get("meets_required") is not False
        ratios = sorted(round(ours[name] / theirs[name], 2) for ours, theirs in zip(first_runs, second_runs, strict=True))
        line = {"figure": name, **{side: round(median, 3) for side, median in medians.items()}, "ratio": round(first / second, 3)}
        print(json.dumps({**line, "ratios_of_runs": ratios, **verdict}), flush=True)
    return is_kept
