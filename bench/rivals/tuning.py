"""Tuning against the default and a grid's best, on a slow disk, on a slow link and on a healthy cluster.

The grid only picks its best setting. That one, the default and the tuner's choice are then measured anew, by the clients, since the
best of many noisy figures is too good. A setting is pinned by writing it as the kept one into the adviser's state.

The disk's objective is throughput: on a shared machine, the p99 of a few seconds mostly measures the other work.
"""
import json
import random
import struct
from pathlib import Path
from typing import NamedTuple

from .cluster import Cluster, spawn
from .trials import Plan, print_table


class Scene(NamedTuple):
    name: str
    load: str
    objective: str
    # The objective's name in the report of `quorate bench`, and 1 if more is better or else -1.
    figure: str
    sign: int


DISK = Scene("slow disk, puts a second", "--load=put,clients=3,connections=3,keys=10,value=16", "throughput", "operations_per_second", 1)
LINK = Scene("slow link, p99 in ms", "--load=put,clients=60,connections=3,keys=10,value=16,rate=75", "p99", "p99_ms", -1)
HEALTHY = Scene("healthy, p99 in ms", LINK.load, "p99", "p99_ms", -1)
BUDGET_SECONDS = 300
# The rungs of log-sync-interval (0, 6 and 9 ms) and of inflight-appends (256, 4 and 1). Small, steady puts reach no other knob's limit.
GRID = [(interval, appends) for interval in (0, 5, 6) for appends in (0, -2, -3)]


class Measured(NamedTuple):
    figure: float
    setting: str


class Round(NamedTuple):
    default: Measured
    best: Measured
    tuned: Measured


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def measure(cluster: Cluster, scene: Scene, seconds: int) -> Measured:
    lines = cluster.command("bench", scene.load, "--rounds=1", f"--seconds={seconds}").splitlines()
    figures = next(line for line in map(json.loads, lines) if "clusters" in line)["clusters"][0]["figures"]
    report = json.loads(cluster.command("ctl", "tune", "status"))["families"][0]["report"]
    return Measured(round(figures[scene.figure]["median"], 1), dict(report["evidence"])["kept"])


def measure_pinned(cluster: Cluster, scene: Scene, rungs: tuple[int, int], seconds: int) -> Measured:
    # A `KeptSetting`: its stamp, seven rungs, and a baseline so slow that it is never dropped.
    kept = struct.pack("<B2b5xd", 1, *rungs, 60.0)
    state = b"QRT-ADV\x01" + b"\x01\x06tuning" + bytes([len(kept)]) + kept
    for member in cluster.members:
        folder = member.disk / "data/member/quorate/advice"
        folder.mkdir(exist_ok=True)
        (folder / "state").write_bytes(state + struct.pack("<I", crc32c(state)))
    with cluster.running():
        measured = measure(cluster, scene, seconds)
    assert ("=" in measured.setting) == any(rungs), f"{rungs} is not in force: {measured}"
    return measured


def slow_cluster(program: Path, scene: Scene) -> Cluster:
    """Disks of 60 syncs a second, or links of 400 kbit/s with round trips of 20 ms, unless the scene is the healthy one."""
    cluster = Cluster(program, is_wired=scene == LINK)
    for member in cluster.members:
        if member.is_wired:
            member.set_link("delay 5+1")
            member.set_link("bandwidth 50000")
        elif scene == DISK:
            member.set_disk(syncs_per_second=60)
    return cluster


def tune(program: Path, scene: Scene, seed: int) -> Round:
    cluster = slow_cluster(program, scene)
    with cluster.running():
        writers = spawn("load", cluster.program, "bench", scene.load, "--rounds=1", f"--seconds={2 * BUDGET_SECONDS}", "--prefix=/load/", cluster.endpoints)
        report = json.loads(cluster.command("ctl", "tune", "run", f"--budget={BUDGET_SECONDS}s", "--block=5s", f"--objective={scene.objective}"))
        writers.kill()
        print(f"{scene.name}, seed {seed}: {report['state']}", *(row for table in report["tables"] for row in table["rows"]), sep="\n  ", flush=True)
        tuned = measure(cluster, scene, 12)
    best = max(random.Random(seed).sample(GRID, len(GRID)), key=lambda rungs: scene.sign * measure_pinned(cluster, scene, rungs, 4).figure)
    return Round(measure_pinned(cluster, scene, (0, 0), 12), measure_pinned(cluster, scene, best, 12), tuned)


def gap_closed(scene: Scene, one: Round) -> str:
    gap = one.best.figure - one.default.figure
    if scene.sign * gap <= 0.1 * one.default.figure:
        return "no gap of 10 %"
    return f"{100 * (one.tuned.figure - one.default.figure) / gap:.0f} %"


def run(plan: Plan) -> None:
    rows = [[scene.name, seed, *(measured.figure for measured in one), gap_closed(scene, one), one.tuned.setting]
            for scene, rounds in plan.measure(tune, [DISK, LINK, HEALTHY]).items() for seed, one in zip(plan.seeds, rounds, strict=True)]
    print_table(["Scene", "Seed", "Default", "The grid's best", "Tuned", "Gap closed", "Kept"], rows)
