"""Which figures of a result may be published, and which broker a ratio favours."""

import copy
from typing import Any, NamedTuple

from summary import COMPILER, Result, Spread, spread

ROUNDS_MIN = 5
# Kafka is warm on a load if its JIT compiler takes less than this share of its CPU time, as the median of the rounds.
QUIET_SHARE = 0.05
# Two runs differ by more than the rounds of one, up to about this factor.
TIE_FACTOR = 1.25


class Load(NamedTuple):
    """`compiler` is the share of Kafka's JIT compiler in the measured rounds."""

    figures: list[str]
    rounds: int
    compiler: Spread | None

    @property
    def objection(self) -> str | None:
        """Why it is not published."""
        reasons = []
        if self.compiler and self.compiler.median >= QUIET_SHARE:
            reasons.append("Kafka not warm")
        if self.rounds < ROUNDS_MIN:
            reasons.append(f"fewer than {ROUNDS_MIN} rounds")
        return ", ".join(reasons) or None


def recorded_loads(turn: dict[str, Any]) -> dict[str, Any]:
    """Version 0.3.0 has one share for a whole round. Earlier ones have none, and count as cold."""
    whole = {"figures": list(turn["figures"]), "compiler share": turn["figures"].get(COMPILER, 1)}
    return dict(turn.get("loads", {"all loads": whole}))


def judge_loads(shape: dict[str, Any]) -> dict[str, Load]:
    turns = {kind: [recorded_loads(turn) for turn in rounds] for kind, rounds in shape["rounds"].items()}
    figures = {name: load["figures"] for rounds in turns.values() for turn in rounds for name, load in turn.items()}
    judged = {}
    for name, own in figures.items():
        # Kafka has no turn at `recovery`.
        measured = [rounds for rounds in turns.values() if any(name in turn for turn in rounds)]
        complete = sum(all(name in turn for turn in pair) for pair in zip(*measured, strict=True))
        shares = [turn[name]["compiler share"] for turn in turns.get("kafka", []) if name in turn]
        judged[name] = Load(own, complete, spread(shares) if shares else None)
    return judged


def left_out(result: Result) -> list[str]:
    """Sentences that name all that is not published."""
    sentences = []
    for title, shape in result["shapes"].items():
        loads = judge_loads(shape)
        names: dict[str, list[str]] = {}
        for name, load in loads.items():
            if load.objection:
                names.setdefault(load.objection, []).append(name)
        sentences += [f"Left out for {title} ({reason}): {'; '.join(each)}." for reason, each in names.items()]
        if failed := shape.get("failed parts"):
            sentences.append(f"Parts with failures for {title}: {', '.join(failed)}.")
        if not loads:
            sentences.append(f"Left out (not measured): {title}.")
    return sentences


def published_only(result: Result) -> Result:
    """Memory belongs to no load, and stays if any load of its shape does. The start goes, since it is measured once."""
    result = copy.deepcopy(result)
    for shape in result["shapes"].values():
        loads = judge_loads(shape)
        refused = {name for name, load in loads.items() if load.objection}
        hidden = refused | {figure for name in refused for figure in loads[name].figures}
        shape["start"] = {}
        for turn in (turn for rounds in shape["rounds"].values() for turn in rounds):
            for key in ("figures", "curves"):
                turn[key] = {name: value for name, value in turn[key].items() if name not in hidden and len(refused) < len(loads)}
    return result


def is_tie(ratio: Spread) -> bool:
    return ratio.low <= 1 <= ratio.high or 1 / TIE_FACTOR < ratio.median < TIE_FACTOR


def is_of_broker(figure: str) -> bool:
    """The floor and iperf3 measure the machine."""
    return "floor" not in figure and "iperf3" not in figure


def is_rate(figure: str) -> bool:
    """Higher is better for a rate, and lower for all else."""
    unit = figure.rpartition(": ")[2]
    return "/s" in unit or unit == "MiB in a round trip"


def as_cost(figure: str, ratio: Spread) -> float:
    """Above 1 if the first broker is behind."""
    return 1 / ratio.median if is_rate(figure) else ratio.median
