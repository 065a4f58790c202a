"""Draws the README's chart from the lines that `quorate bench -w json` prints.

    python3 bench/draw.py < docs/beside-etcd.jsonl > docs/beside-etcd.svg

`beside_etcd.py` measures those lines, and calls this. `quorate bench --plot` draws all figures of
one run; this draws three figures of up to eight loads, large enough for a first page, from several runs.
Six loads are fixed. The other two have the lowest ratio of rates among the rest.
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
# The title and the detail of each load, by a pattern for the benchmark's name of it.
NAMES = {
    r"put,clients=1": ("Puts, 1 client", "3 members"),
    r"put,clients=(\d+)": (r"Puts, \1 clients", "3 members"),
    r"put,tls=1": ("Puts under TLS", "3 members, 100 clients"),
    r"get": ("Linearizable gets", "3 members, 100 clients"),
    r"get,tls=1": ("Gets under TLS", "3 members, 100 clients"),
    r"get,span=1000": ("Ranges of 1,000 keys", "3 members, 100 clients"),
    r"mixed,clients=(\d+)": (r"Gets and puts, \1 clients", "3 members"),
    r"kubernetes,size=(\d+)": ("A load like Kubernetes'", r"3 members, \1 MB of objects"),
    r"get,.*keys=200000,span=500,.*": ("Ranges in a large store", "1 member, 500 of 200,000 keys"),
    r"get,.*keys=5000,.*past=0.*": ("Ranges of often changed keys", "1 member, 500 of 5,000 keys"),
    r"get,.*keys=5000,.*past=1.*": ("Ranges at an old revision", "1 member, 500 of 5,000 keys"),
    r"keys,.*keys=5000,.*past=0.*": ("Key lists", "1 member, 5,000 keys"),
    r"keys,.*keys=5000,.*past=1.*": ("Key lists at an old revision", "1 member, 5,000 keys"),
    r"queue,.*": ("The head of a queue", "1 member"),
    r"queue-txn,.*": ("A queue in transactions", "1 member"),
    r"lock,.*": ("Taking a lock", "1 member"),
    r"snapshot,keys=50000,.*": ("Saving a snapshot", "1 member, 50,000 keys"),
    r"hash,keys=50000,.*": ("Hashing the keys", "1 member, 50,000 keys"),
    r"catch-up,.*span=(\d+).*": ("Watches that catch up", r"1 member, a span of \1"),
    r"roles,.*": ("Reads under roles", "1 member"),
}
# The fixed loads in their order, each with the conditions under which it ran.
FIXED = (
    ("put,clients=1", ""),
    ("put,clients=100", ""),
    ("put,clients=100", "2 ms syncs"),
    ("get", ""),
    ("get,span=1000", ""),
    (r"kubernetes,size=\d+", ""),
)
WORST_COUNT = 2
COLOURS = ("#a0a0a0", "#0072b2")
# Sizes in pixels.
MARGIN, LABEL_WIDTH, COLUMN_WIDTH, BAR_WIDTH = 16, 275, 210, 140
HEAD_HEIGHT, ROW_HEIGHT, BAR_HEIGHT = 60, 46, 16


@dataclass
class Row:
    load: str
    conditions: str
    # The medians, by cluster and figure.
    medians: dict[str, dict[str, float]]

    def ratio(self) -> float:
        theirs, ours = (medians["operations_per_second"] for medians in self.medians.values())
        return ours / theirs

    def label(self) -> tuple[str, str]:
        """The title and the detail."""
        for pattern, (title, detail) in NAMES.items():
            if match := re.fullmatch(pattern, self.load):
                return match.expand(title), self.conditions or match.expand(detail)
        raise SystemExit(f"the load `{self.load}` has no name: add one to NAMES in bench/draw.py")


def parse(lines: Iterable[str]) -> list[Row]:
    """The rows of the chart."""
    measured = []
    for number, line in enumerate(lines, 1):
        try:
            result = json.loads(line)
            # A load at a given rate has no ratio of rates.
            if not any(key in result for key in ("floor", "counted", "failover")) and "rate=" not in result["load"]:
                medians = {
                    cluster["name"]: {key: float(cluster["figures"][key]["median"]) for key, _, _ in FIGURES}
                    for cluster in result["clusters"]
                }
                measured.append(Row(result["load"], result.get("conditions", ""), medians))
        except (KeyError, TypeError, ValueError) as error:
            raise SystemExit(f"line {number} is no result of `quorate bench -w json` on clusters that it started: {error!r}") from error
    if not measured or any(len(row.medians) != len(COLOURS) or list(row.medians) != list(measured[0].medians) for row in measured):
        raise SystemExit("expected at least one load, each on the same two clusters in the same order")
    for row in measured:
        if not all(math.isfinite(value) and value > 0 for medians in row.medians.values() for value in medians.values()):
            raise SystemExit(f"a figure of the load `{row.load}` is no positive number")
    fixed = [row for pattern, conditions in FIXED for row in measured if re.fullmatch(pattern, row.load) and row.conditions == conditions]
    worst = sorted((row for row in measured if row not in fixed), key=Row.ratio)[:WORST_COUNT]
    return fixed + worst[::-1]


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
        title, detail = row.label()
        yield f'<text x="{MARGIN}" y="{top + 12}">{escape(title)}</text>'
        yield f'<text x="{MARGIN}" y="{top + 28}" font-size="12" fill="#555">{escape(detail)}</text>'
        for left, (key, _, _) in zip(lefts, FIGURES, strict=True):
            yield from bars(row, key, left, top)
    yield "</svg>"


if __name__ == "__main__":
    print("\n".join(draw(parse(sys.stdin))))
