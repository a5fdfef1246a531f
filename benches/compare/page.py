"""A comparison as one HTML page: a table with a bar for each broker, and a plot for each curve of latencies."""

import math
from html import escape

COLOURS = {"klamm": "#0b7a75", "kafka": "#c46a1b", "baseline": "#6f5bb5"}
STYLE = """
body { font: 15px/1.4 system-ui, sans-serif; max-width: 64rem; margin: 2rem auto; padding: 0 1rem; color: #1c2426 }
table { border-collapse: collapse; width: 100% } td, th { padding: .2rem .6rem; text-align: right; border-bottom: 1px solid #e3e7e8 }
td:first-child, th:first-child { text-align: left } td:last-child { width: 11rem } td div { height: 6px; margin: 2px 0 }
figure { display: inline-block; margin: .5rem } svg text { font-size: 11px; fill: #566 } svg line { stroke: #e3e7e8 }
"""
WIDTH, HEIGHT, LEFT, BOTTOM = 480, 240, 56, 24


def number(value):
    if value is None:
        return ""
    return f"{value:,.0f}" if value >= 100 else f"{value:.2f}" if value >= 0.1 else f"{value:.3f}"


def rows(medians):
    """(figure, a value or None for each broker, Klamm's value over Kafka's or None)"""
    for figure in dict.fromkeys(figure for one in medians.values() for figure in one["figures"]):
        values = [one["figures"].get(figure) for one in medians.values()]
        has_ratio = len(values) == 2 and all(values) and not figure.startswith("others")
        yield figure, values, values[0] / values[1] if has_ratio else None


def table(medians):
    heads = "".join(f'<th style="color:{COLOURS[name]}">{name.title()}' for name in medians)
    lines = [f"<table><tr><th>{heads}<th>ratio<th>"]
    for figure, values, ratio in rows(medians):
        most = max(value or 0 for value in values) or 1
        cells = "".join(f"<td>{number(value)}" for value in [*values, ratio])
        bars = (f'<div style="background:{COLOURS[name]};width:{(value or 0) / most:.1%}"></div>' for name, value in zip(medians, values))
        lines.append(f"<tr><td>{escape(figure)}{cells}<td>{''.join(bars)}")
    return "\n".join([*lines, "</table>"])


def plot(title, curves):
    """Both axes are logarithmic: the share of slower records halves from point to point."""
    every = [ms for curve in curves.values() for ms in curve]
    low, high = math.floor(math.log10(min(every))), math.floor(math.log10(max(every))) + 1
    points = len(next(iter(curves.values())))

    def x(halvings):
        return LEFT + (halvings - 1) / (points - 1) * (WIDTH - LEFT - 20)

    def y(ms):
        return 10 + (high - math.log10(ms)) / (high - low) * (HEIGHT - BOTTOM - 10)

    marks = []
    for ms in (10**power for power in range(low, high + 1)):
        marks.append(f'<line x1="{LEFT}" x2="{WIDTH}" y1="{y(ms):.0f}" y2="{y(ms):.0f}"/>')
        marks.append(f'<text x="{LEFT - 6}" y="{y(ms) + 4:.0f}" text-anchor="end">{ms:g} ms</text>')
    for percent in (50, 90, 99, 99.9, 99.99):
        marks.append(f'<text x="{x(-math.log2(1 - percent / 100)):.0f}" y="{HEIGHT - 6}" text-anchor="middle">p{percent}</text>')
    for name, curve in curves.items():
        line = " ".join(f"{x(halvings):.0f},{y(ms):.0f}" for halvings, ms in enumerate(curve, 1))
        marks.append(f'<polyline points="{line}" fill="none" stroke="{COLOURS[name]}" stroke-width="2"/>')
    return f'<figure><figcaption>{escape(title)}</figcaption><svg width="{WIDTH}" height="{HEIGHT}">{"".join(marks)}</svg></figure>'


def html(kept):
    """`kept` has the machine, the arguments, what is left out, and the medians by broker."""
    medians = kept["medians"]
    titles = dict.fromkeys(title for one in medians.values() for title in one["curves"])
    plots = (plot(title, {name: one["curves"][title] for name, one in medians.items() if title in one["curves"]}) for title in titles)
    machine = ", ".join(f"{key} {value}" for key, value in kept["machine"].items())
    return f"""<!doctype html><html lang="en"><meta charset="utf-8"><title>Klamm beside Apache Kafka</title><style>{STYLE}</style>
<h1>Klamm beside Apache Kafka</h1>
<p><code>benches/compare/run {escape(" ".join(kept["arguments"]))}</code><br>{escape(machine)}
{table(medians)}
<p>{escape(" ".join(kept["left out"]))}
<h2>From the time a record is due until a consumer has it; for single records, until it is acknowledged; for a transaction, until it is committed</h2>
{"".join(plots)}
"""
