"""Draws the README's chart from the lines that `quorate bench -w json` prints.

    python3 bench/draw.py < docs/beside-etcd.jsonl > docs/beside-etcd.svg

`beside_etcd.py` measures those lines, and calls this. `quorate bench --plot` draws all figures of
one run; this draws three figures of eight loads, large enough for a first page, from several runs.
"""
import json
import math
import re
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from html import escape

# Each figure's name in the JSON, its title, and its direction.
FIGURES = (
    ("operations_per_second", "Operations a second", "more is better"),
    ("p99_ms", "p99 latency, ms", "less is better"),
    ("cpu_us", "CPU µs per operation", "less is better"),
)
# The loads of the chart, in its order: a pattern for the benchmark's name, a title and a detail.
# The last three are all the loads of docs/performance.md's table whose rate is below etcd's.
LOADS = (
    ("put,clients=1", "Puts, 1 client", "3 members"),
    ("put,clients=100", "Puts, 100 clients", "3 members"),
    ("get", "Linearizable gets", "3 members, 100 clients"),
    ("get,span=1000", "Ranges of 1,000 keys", "3 members, 100 clients"),
    (r"kubernetes,size=(\d+)", "A load like Kubernetes'", r"3 members, \1 MB of objects"),
    ("get,clients=4,keys=200000,span=500,versions=1,value=500,members=1", "Ranges in a large store", "1 member, 500 of 200,000 keys"),
    ("keys,clients=2,keys=5000,span=5000,versions=30,value=500,past=1,members=1", "Key lists at an old revision", "1 member, 5,000 keys"),
    ("snapshot,keys=50000,value=500,members=1", "Saving a snapshot", "1 member, 50,000 keys"),
)
COLOURS = ("#a0a0a0", "#0072b2")
# Sizes in pixels.
MARGIN, LABEL_WIDTH, COLUMN_WIDTH, BAR_WIDTH = 16, 235, 210, 140
HEAD_HEIGHT, ROW_HEIGHT, BAR_HEIGHT = 60, 46, 16


@dataclass
class Row:
    title: str
    detail: str
    # The medians, by cluster and figure.
    medians: dict[str, dict[str, float]]


def parse(lines: Iterable[str]) -> list[Row]:
    """One row for each of `LOADS` that was measured."""
    measured = {}
    for number, line in enumerate(lines, 1):
        try:
            result = json.loads(line)
            if not any(key in result for key in ("floor", "counted", "failover", "conditions")):
                measured[result["load"]] = {
                    cluster["name"]: {key: float(cluster["figures"][key]["median"]) for key, _, _ in FIGURES}
                    for cluster in result["clusters"]
                }
        except (KeyError, TypeError, ValueError) as error:
            raise SystemExit(f"line {number} is no result of `quorate bench -w json` on clusters that it started: {error!r}") from error
    rows = [
        Row(title, match.expand(detail), medians)
        for pattern, title, detail in LOADS
        for load, medians in measured.items()
        if (match := re.fullmatch(pattern, load))
    ]
    if not rows or any(len(row.medians) != len(COLOURS) or list(row.medians) != list(rows[0].medians) for row in rows):
        raise SystemExit("expected at least one of the chart's loads, each on the same two clusters in the same order")
    for row in rows:
        if not all(math.isfinite(value) and value > 0 for medians in row.medians.values() for value in medians.values()):
            raise SystemExit(f"a figure of the load `{row.title}` is no positive number")
    return rows


def digits(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def bars(row: Row, key: str, left: int, top: int) -> Iterator[str]:
    """Bars from zero. Each pair has its own scale, since the loads differ by orders of magnitude."""
    values = [medians[key] for medians in row.medians.values()]
    for place, (value, colour) in enumerate(zip(values, COLOURS, strict=True)):
        width, y = BAR_WIDTH * value / max(values), top + place * BAR_HEIGHT
        yield f'<rect x="{left}" y="{y}" width="{width:.1f}" height="{BAR_HEIGHT - 2}" fill="{colour}"/>'
        yield f'<text x="{left + width + 5:.1f}" y="{y + 12}" font-size="12">{digits(value)}</text>'


def draw(rows: list[Row]) -> Iterator[str]:
    """The lines of the SVG file."""
    width, height = LABEL_WIDTH + len(FIGURES) * COLUMN_WIDTH, HEAD_HEIGHT + len(rows) * ROW_HEIGHT + MARGIN // 2
    lefts = range(LABEL_WIDTH, width, COLUMN_WIDTH)
    yield f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="14">'
    yield '<rect width="100%" height="100%" fill="white"/>'
    for place, (name, colour) in enumerate(zip(rows[0].medians, COLOURS, strict=True)):
        y = MARGIN + place * (BAR_HEIGHT + 2)
        yield f'<rect x="{MARGIN}" y="{y}" width="14" height="14" fill="{colour}"/>'
        yield f'<text x="{MARGIN + 20}" y="{y + 12}">{escape(name)}</text>'
    for left, (_, title, direction) in zip(lefts, FIGURES, strict=True):
        yield f'<text x="{left}" y="{MARGIN + 12}" font-weight="bold">{title}</text>'
        yield f'<text x="{left}" y="{MARGIN + 30}" font-size="12" fill="#555">{direction}</text>'
    for place, row in enumerate(rows):
        top = HEAD_HEIGHT + place * ROW_HEIGHT
        yield f'<text x="{MARGIN}" y="{top + 12}">{escape(row.title)}</text>'
        yield f'<text x="{MARGIN}" y="{top + 28}" font-size="12" fill="#555">{escape(row.detail)}</text>'
        for left, (key, _, _) in zip(lefts, FIGURES, strict=True):
            yield from bars(row, key, left, top)
    yield "</svg>"


if __name__ == "__main__":
    print("\n".join(draw(parse(sys.stdin))))
