"""The main ratios of a result as one SVG, for the page on performance.

The rows are fixed here, so the plot shows a ratio whichever broker it favours. Klamm's worst ratio of all that are published is
always among them. The picture has its own white ground: a page's
colour scheme does not reach into an image, and no grey is readable on both light and dark.
"""

import math
import sys
import textwrap
from collections.abc import Callable, Iterator
from html import escape
from typing import NamedTuple

import summary
import verdicts
from page import COLOURS
from parts import (
    COMMITS,
    FAN_OUT,
    JAVA_COMMITS,
    PLAIN,
    PYTHON_STEADY,
    SINGLE,
    SINGLE_CLIENTS,
    STEADY,
    WIDE,
)
from shapes import MANY_PARTITIONS, PACED_RATE, READERS, SHAPES, THREE, THREE_TLS
from summary import Result, Spread
from tables import NAMES, TIE_RULE, ratio_cell

ROWS = 12
CPU = "broker CPU µs per record"
REPLICATED_RATE = SHAPES["three"].steady_rate
# Labels by figure, for three replicas and then for one. The first ROWS that are published are shown, and the worst ratio if it
# is another.
REPLICATED_LABELS = {
    f"{PLAIN}: {CPU} produced": "CPU to write in bulk",
    f"{PLAIN}: {CPU} consumed": "CPU to read a backlog",
    f"at {REPLICATED_RATE:,}/s: {CPU}": f"CPU at {REPLICATED_RATE:,} records/s",
    "most resident MiB": "peak memory",
}
LABELS = {
    f"{PLAIN}: {CPU} produced": "CPU to write records of 1 KiB",
    f"{PLAIN}: {CPU} consumed": "CPU to read a backlog, 1 KiB",
    f"{FAN_OUT}: {CPU}": f"CPU with {READERS} readers",
    f"{PYTHON_STEADY}: {CPU}": "CPU with kafka-python at 500/s",
    f"{STEADY}: p99 ms": f"p99 latency at {PACED_RATE:,} records/s",
    "most resident MiB": "peak memory",
    f"{SINGLE}: records/s produced": f"single records/s, {SINGLE_CLIENTS} clients",
    f"{JAVA_COMMITS}: transactions/s": "transactions/s, Java's client",
    f"{WIDE}: {CPU}": f"CPU with {MANY_PARTITIONS:,} partitions",
    f"{COMMITS}: transactions/s": "transactions/s, librdkafka",
    f"{PLAIN}: records/s produced": "records/s written, 1 KiB",
    f"{PLAIN}: records/s consumed": "records/s read from a backlog, 1 KiB",
    f"{SINGLE}: {CPU} produced": "CPU for single records",
    f"{STEADY}: {CPU}": f"CPU at {PACED_RATE:,} records/s",
}
PLAIN_SHAPES = [shape.title for shape in SHAPES.values() if shape.replicas == 1 and not shape.tls]
WIDTH, MARGIN, AXIS_LEFT, AXIS_RIGHT, TOP, LINE = 780, 16, 290, 570, 66, 19
LABEL_LETTERS, NOTE_LETTERS = 38, 115
TICKS = (0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1, 2, 5, 10, 20, 50, 100)
INK, GREY, GRID = "#1f2328", "#59636e", "#d8dee4"


class Figure(NamedTuple):
    shape: str
    name: str
    ratio: Spread


class Line(NamedTuple):
    """Headings have no ratio, nor has the rest of a long label."""

    label: str
    ratio: Spread | None = None
    colour: str = INK
    is_heading: bool = False


def choose_figures(result: Result) -> dict[Figure, str]:
    """With their labels."""
    rows = ((title, name, row) for title in result["shapes"] for name, row in summary.rows(result, title).items())
    every = [Figure(title, name, row.ratio) for title, name, row in rows if row.ratio and verdicts.is_of_broker(name)]
    if not every:
        return {}
    # Of shapes that have the same figure, the first counts.
    plain = {figure.name: figure for figure in reversed(every) if figure.shape in PLAIN_SHAPES}
    found = {(figure.shape, figure.name): figure for figure in every}
    labelled = {
        found[shape, name]: label + suffix
        for shape, suffix in ((THREE, ""), (THREE_TLS, ", with TLS"))
        for name, label in REPLICATED_LABELS.items()
        if (shape, name) in found
    }
    labelled |= {plain[name]: f"one replica: {label}" for name, label in LABELS.items() if name in plain}
    worst = max(every, key=lambda figure: verdicts.as_cost(figure.name, figure.ratio))
    worst_label = labelled.get(worst, f"{worst.shape}: {worst.name}")
    return dict(list(labelled.items())[:ROWS]) | {worst: f"{worst_label} (worst\N{NO-BREAK SPACE}ratio)"}


def lines(result: Result, kinds: list[str]) -> Iterator[Line]:
    chosen = choose_figures(result)
    for heading, has_rates in (("Costs: lower is better", False), ("Rates: higher is better", True)):
        if group := [figure for figure in chosen if verdicts.is_rate(figure.name) == has_rates]:
            yield Line(heading, is_heading=True)
        for figure in group:
            ahead = kinds[0] if verdicts.as_cost(figure.name, figure.ratio) < 1 else kinds[1]
            label, *rest = textwrap.wrap(chosen[figure], LABEL_LETTERS)
            yield Line(label, figure.ratio, GREY if verdicts.is_tie(figure.ratio) else COLOURS[ahead])
            yield from map(Line, rest)


def text(x: float, y: float, words: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y + 4:.0f}"{" " * bool(attributes)}{attributes}>{escape(words)}</text>'


def stroke(x1: float, y1: float, x2: float, y2: float, colour: str, width: int = 1) -> str:
    return f'<path d="M{x1:.1f} {y1:.1f}L{x2:.1f} {y2:.1f}" stroke="{colour}" stroke-width="{width}"/>'


def dot(x: float, y: float, colour: str) -> str:
    """A grey one is hollow, to be told from the others without its colour."""
    return f'<circle cx="{x:.1f}" cy="{y:.0f}" r="3.5" stroke="{colour}" stroke-width="1.5" fill="{"#fff" if colour == GREY else colour}"/>'


def marks(line: Line, y: float, x: Callable[[float], float]) -> Iterator[str]:
    if not line.ratio:
        yield text(MARGIN, y, line.label, 'font-weight="600"') if line.is_heading else text(MARGIN + 20, y - 3, line.label)
        return
    yield text(MARGIN + 10, y, line.label)
    yield stroke(x(line.ratio.low), y, x(line.ratio.high), y, line.colour, 2)
    yield dot(x(line.ratio.median), y, line.colour)
    yield text(AXIS_RIGHT + 16, y, ratio_cell(line.ratio), f'fill="{line.colour}"')


def svg(result: Result) -> str:
    """The axis is logarithmic, so that half and twice are equally far from 1."""
    kinds = summary.kinds(result)
    shown = list(lines(verdicts.published_only(result), kinds))
    if not shown:
        sys.exit("compare: no plot: the result has no ratio that may be published")
    ends = [end for line in shown if line.ratio for end in line.ratio]
    low, high = min(0.5, *ends) / 1.1, max(2, *ends) * 1.1

    def x(ratio: float) -> float:
        return AXIS_LEFT + math.log(ratio / low) / math.log(high / low) * (AXIS_RIGHT - AXIS_LEFT)

    first, second = (NAMES[kind] for kind in kinds)
    title = f"{first} ÷ {second}: median and range of the rounds, with three replicas unless stated"
    bottom = TOP + len(shown) * LINE
    parts = [text(MARGIN, 20, title, 'font-weight="600" font-size="14"')]
    legend = {f"{first} is ahead": COLOURS[kinds[0]], f"{second} is ahead": COLOURS[kinds[1]], "a tie": GREY}
    for number, (words, colour) in enumerate(legend.items()):
        parts += [dot(MARGIN + 4 + 135 * number, 41, colour), text(MARGIN + 14 + 135 * number, 41, words)]
    for tick in (tick for tick in TICKS if low <= tick <= high):
        parts.append(stroke(x(tick), TOP + LINE / 2, x(tick), bottom - LINE / 2, GREY if tick == 1 else GRID))
        parts.append(text(x(tick), bottom, f"{tick:g}", f'text-anchor="middle" fill="{GREY}"'))
    for number, line in enumerate(shown):
        parts += marks(line, TOP + number * LINE, x)
    notes = [line for note in (TIE_RULE, *verdicts.left_out(result)) for line in textwrap.wrap(note, NOTE_LETTERS)]
    for number, note in enumerate(notes, 1):
        parts.append(text(MARGIN, bottom + number * LINE, note, f'fill="{GREY}" font-size="11"'))
    height = bottom + len(notes) * LINE + MARGIN
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img"',
        f' font-family="system-ui, Helvetica, Arial, sans-serif" font-size="12" fill="{INK}">',
        f"<title>{escape(title)}</title>",
        f'<rect x=".5" y=".5" width="{WIDTH - 1}" height="{height - 1}" rx="6" fill="#fff" stroke="{GRID}"/>',
        *parts,
        "</svg>\n",
    ])
