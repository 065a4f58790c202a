"""Failure prediction against the threshold, on its first day.

The members' own sync times are recorded while their disks go through episodes. `prediction backtest` replays each episode after the
same calm minute, so the model has seen no failure, and no warning is still open from an earlier episode.
"""
import json
import random
import re
import threading
from pathlib import Path

from .cluster import HEALTHY_SYNC_MS, HOME, Cluster, Member, ticks
from .trials import Plan, print_table, spread

PREDICTORS = ["threshold", "peers", "model"]
DEGRADING = ["one disk slows gradually", "one disk slows at once", "one disk stutters"]
HARMLESS = ["all disks are busy", "one disk pauses once", "one disk is a little slower"]
CALM_SECONDS = 65
EPISODE_SECONDS = 30


def delays_ms(episode: str, draw: random.Random) -> list[float]:
    """The time that is added to a sync in each second."""
    seconds = range(EPISODE_SECONDS)
    level = draw.uniform(80, 300)
    return {
        "one disk slows gradually": [(2 * level) ** (second / EPISODE_SECONDS) for second in seconds],
        "one disk slows at once": [level for _ in seconds],
        "one disk stutters": [2 * level * (draw.random() < 0.5) for _ in seconds],
        "all disks are busy": [level] * draw.randint(8, 15) + [0] * 3,
        "one disk pauses once": [3 * level, 0, 0, 0],
        "one disk is a little slower": [level / 8] * 15,
    }[episode]


def sync_totals(member: Member) -> tuple[float, float]:
    totals = dict(re.findall(r"^etcd_disk_wal_fsync_duration_seconds_(sum|count) (\S+)", member.request("/metrics").decode(), re.MULTILINE))
    return float(totals["sum"]), float(totals["count"])


def record(cluster: Cluster, slowed: list[Member], delays: list[float], draw: random.Random) -> list[str]:
    """The lines of a trace. Each disk's delay varies by itself from second to second."""
    totals = []
    for second in ticks(len(delays) + 2, 1):
        totals.append([sync_totals(member) for member in cluster.members])
        for member in slowed:
            member.set_disk(HEALTHY_SYNC_MS + (delays[second] * draw.uniform(0.7, 1.3) if second < len(delays) else 0))
    return [",".join(map(mean_text, totals[second - 1], totals[second])) for second in range(1, len(totals))]


def mean_text(before: tuple[float, float], after: tuple[float, float]) -> str:
    count = after[1] - before[1]
    return f"{1000 * (after[0] - before[0]) / count:.2f}" if count else "-"


def first_warnings(cluster: Cluster, calm: list[str], episode: list[str]) -> dict[str, int]:
    """The second of the episode in which each predictor first warns, if it does."""
    trace = HOME / "trace.txt"
    trace.write_text("\n".join(calm + episode))
    report = json.loads(cluster.command("ctl", "prediction", "backtest", f"--file={trace}"))
    return {predictor: int(second) - len(calm) for second, _, predictor, *_ in report["tables"][0]["rows"]}


def trickle(member: Member, ended: threading.Event) -> None:
    while not ended.wait(0.2):
        member.put(0.2)


def episodes(program: Path, kinds: tuple[str, ...], seed: int) -> dict[str, dict[str, int]]:
    draw = random.Random(seed)
    cluster = Cluster(program)
    ended = threading.Event()
    warnings = {}
    with cluster.running("--advice=recovery=off"):
        threading.Thread(target=trickle, args=(cluster.leader(), ended), daemon=True).start()
        calm = record(cluster, [], [0] * CALM_SECONDS, draw)
        for kind in kinds:
            slowed = cluster.members if kind.startswith("all") else [draw.choice(cluster.members)]
            warnings[kind] = first_warnings(cluster, calm, record(cluster, slowed, delays_ms(kind, draw), draw))
        ended.set()
    return warnings


def run(plan: Plan) -> None:
    kinds = (*DEGRADING, *HARMLESS)
    rounds = plan.measure(episodes, [kinds])[kinds]

    def cell(kind: str, predictor: str) -> str:
        seconds = [one[kind][predictor] for one in rounds if predictor in one[kind]]
        return f"{len(seconds)} of {len(rounds)}" + (f", after {spread(seconds)} s" if seconds and kind in DEGRADING else "")

    print_table(["Episodes with a warning", *PREDICTORS], ([kind, *(cell(kind, name) for name in PREDICTORS)] for kind in kinds))
