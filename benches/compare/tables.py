"""A result as tables, for a terminal or as Markdown for the manual."""

import math
from collections.abc import Callable, Iterator
from typing import Any

import summary
import verdicts
from shapes import ONE, THREE, THREE_TLS
from summary import Result, Spread

# The first line is the head.
Table = list[list[str]]

NAMES = {"klamm": "Klamm", "kafka": "Kafka", "baseline": "baseline"}
TIE_RULE = f"A ratio is a tie if its median is between {1 / verdicts.TIE_FACTOR:g} and {verdicts.TIE_FACTOR:g}, or its range includes 1."


def number(value: float) -> str:
    """Three significant digits, or all before the point."""
    decimals = max(0, 2 - math.floor(math.log10(value))) if value > 0 else 0
    return f"{value:,.{min(decimals, 4)}f}"


def ratio_number(value: float) -> str:
    return f"{value:.2f}" if 0.095 <= value < 10 else number(value)


def cell(figure: Spread | None, show: Callable[[float], str] = number) -> str:
    if figure is None:
        return ""
    median, low, high = map(show, figure)
    return median if low == high else f"{median} ({low} to {high})"


def ratio_cell(ratio: Spread | None) -> str:
    return cell(ratio, ratio_number) + (", a tie" if ratio and verdicts.is_tie(ratio) else "")


def unpublished_figures(shape: dict[str, Any]) -> set[str]:
    return {figure for load in verdicts.judge_loads(shape).values() if load.objection for figure in load.figures}


def warmth_table(shape: dict[str, Any]) -> Table:
    table = [["load", "rounds", "JIT compiler, % of Kafka's CPU", "published"]]
    for name, load in verdicts.judge_loads(shape).items():
        percent = cell(load.compiler, lambda share: f"{100 * share:.1f}")
        table.append([name, str(load.rounds), percent, f"no: {load.objection}" if load.objection else "yes"])
    return table


def figures(result: Result, title: str) -> Table:
    kinds = summary.kinds(result)
    names = [NAMES[kind] for kind in kinds]
    table = [[title, *names, " ÷ ".join(names)]]
    marked = unpublished_figures(result["shapes"][title])
    for name, row in summary.rows(result, title).items():
        table.append([name + " *" * (name in marked), *(cell(row.brokers.get(kind)) for kind in kinds), ratio_cell(row.ratio)])
    return table if len(kinds) == 2 else [line[:-1] for line in table]


def costs(result: Result, title: str, base: str) -> Table:
    """The CPU time of one shape as a multiple of another's, for each load that both have."""
    kinds, bases = summary.kinds(result), summary.rows(result, base)
    table = [[f"{title} ÷ {base}", *(NAMES[kind] for kind in kinds)]]
    for name, row in summary.rows(result, title).items():
        if "broker CPU µs" in name and name in bases and row.brokers.keys() == bases[name].brokers.keys() == set(kinds):
            is_marked = any(name in unpublished_figures(result["shapes"][each]) for each in (title, base))
            multiples = (row.brokers[kind].over(bases[name].brokers[kind]) for kind in kinds)
            table.append([name.replace(" µs", "") + " *" * is_marked, *(cell(multiple, ratio_number) for multiple in multiples)])
    return table


def remarks(shape: dict[str, Any]) -> Iterator[str]:
    """What a reader has to know to trust the figures of a shape."""
    rounds = len(next(iter(shape["rounds"].values())))
    yield f"{rounds} round{'' if rounds == 1 else 's'}."
    if "rounds left out" in shape:
        yield f"The time limit left out {shape['rounds left out']} more."
    if "failure" in shape:
        yield f"Then the run FAILED: {shape['failure'].rstrip('.')}."
    for part, failures in shape.get("failed parts", {}).items():
        yield f"The part `{part}` FAILED ({'; '.join(failures)})."
    if shape.get("has used brokers"):
        yield "The brokers have served the loads above, and their memory includes what they kept of those."
    if warmed := shape["warm-up"].get("kafka"):
        yield f"Kafka warmed up for {warmed['seconds']:.0f} s."
    elif shape["start"] and shape["rounds"].get("kafka"):
        yield "Kafka was NOT warmed up."
    if any("loads" in one or summary.COMPILER in one["figures"] for one in shape["rounds"].get("kafka", [])):
        yield "Kafka's CPU time for a record leaves out the JIT compiler."


def aligned(table: Table) -> str:
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    return "\n".join("   ".join(map(str.ljust, line, widths)).rstrip() for line in table)


def markdown(table: Table) -> str:
    head, *lines = (f"| {' | '.join(line)} |" for line in table)
    return "\n".join([head, "|---" * len(table[0]) + "|", *lines])


def report(result: Result, is_published: bool) -> str:
    """Markdown with the figures that may be published, or plain text with all."""
    shown, layout = (verdicts.published_only(result), markdown) if is_published else (result, aligned)
    machine = ", ".join(f"{name}: {value}" for name, value in result["machine"].items())
    method = "Each cell is the median of the rounds, with the lowest and the highest. The brokers' ratio is taken in each round."
    sums = "CPU time and memory are summed over the brokers of a cluster. Memory is the peak over all loads of a round."
    rule = f"A load is published with {verdicts.ROUNDS_MIN} rounds or more, if the median share of Kafka's JIT compiler is below {verdicts.QUIET_SHARE:.0%}."
    blocks = ["\n".join([f"{machine}.", method, TIE_RULE, sums, rule + ("" if is_published else " The others have a *.")])]
    for title, shape in result["shapes"].items():
        blocks.append(f"{title[0].upper()}{title[1:]}: {' '.join(remarks(shape))}")
        warmth = warmth_table(shape) if "kafka" in shape["rounds"] else []
        blocks += [layout(table) for table in (figures(shown, title), warmth) if len(table) > 1]
    for title, base in ((THREE, ONE), (THREE_TLS, THREE)):
        if len(table := costs(shown, title, base)) > 1:
            blocks.append(layout(table))
    return "\n\n".join(blocks + verdicts.left_out(result))
