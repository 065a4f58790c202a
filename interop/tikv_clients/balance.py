"""Stores balance a skewed load, join, drain and move a large region, under TiKV's Go client.

Figures are printed. What is asserted is that no operation fails, no read is stale and no write is lost.
"""
import bisect
import collections
import contextlib
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from harness.processes import until
from shipping.programs import run

from .cluster import RAW, Cluster, memcomparable, stores

KEYS = 10_000
# Of the table of the skewed load.
WINDOW_SECONDS = 4


@dataclass(frozen=True)
class Scale:
    skewed_seconds: int
    regions: int
    moved_mib: int
    calm_seconds: int


SHORT, FULL = Scale(12, 8, 16, 2), Scale(120, 48, 256, 15)


@dataclass(frozen=True)
class Operation:
    key: int
    ended: float
    millis: float


@dataclass
class Load:
    """The output of `go/tikv load`."""
    output: Path

    def operations(self, since: float, before: float = float("inf")) -> list[Operation]:
        # The last line may be incomplete.
        rows = [line.split()[1:] for line in self.output.read_text().split("\n")[:-1] if line.startswith("done ")]
        found = (Operation(int(key), int(ended) / 1e3, int(micros) / 1e3) for key, ended, micros in rows)
        return [one for one in found if since <= one.ended < before]


def key(number: int) -> bytes:
    return RAW + b"load/%07d" % number


def latency(operations: list[Operation]) -> str:
    millis = sorted(one.millis for one in operations)
    assert millis, "no operation has ended"
    return f"{len(millis)} operations, p99 {millis[len(millis) * 99 // 100]:.1f} ms, slowest {millis[-1]:.0f} ms"


@contextlib.contextmanager
def loaded(client: Path, cluster: Cluster, *flags: str) -> Iterator[Load]:
    load = Load(cluster.home / "load.txt")
    line = [client, "load", *flags, cluster.address]
    with open(load.output, "wb") as file, subprocess.Popen(line, stdin=subprocess.PIPE, stdout=file) as process:
        try:
            until(lambda: "done" in load.output.read_text() or process.poll() is not None, "the first operation")
            yield load
            process.communicate(timeout=120)
        finally:
            process.kill()
    errors = collections.Counter(line for line in load.output.read_text().splitlines() if not line.startswith(("done ", "ready")))
    assert not errors and process.returncode == 0, f"the client ended with {process.returncode}: {errors.most_common(5)}"


def ctl(binary: Path, cluster: Cluster, *arguments: str) -> str:
    return run(binary, "ctl", "--endpoints", cluster.endpoints[0], "--command-timeout=30s", *arguments, timeout=600)


def check_skewed(binary: Path, client: Path, port: int, scale: Scale) -> None:
    """The first keys are the most popular, and all begin in one region.

    A store's load is counted at the client: the operations on the regions that it led at the end of their second.
    """
    with stores(binary, port) as cluster:
        cluster.add_stores(2)
        with loaded(client, cluster, f"-keys={KEYS}", "-zipf=0.99") as load:
            began, layouts, estimates = time.time(), [], []
            for second in range(1, scale.skewed_seconds + 1):
                time.sleep(max(0, began + second - time.time()))
                layouts.append(cluster.pd("regions")["regions"])
                estimates.append(cluster.pd("quorate/load")["imbalance"])
        windows: dict[int, collections.Counter[int]] = collections.defaultdict(collections.Counter)
        starts = [[bytes.fromhex(region["start_key"]) for region in layout] for layout in layouts]
        for one in load.operations(began, began + len(layouts)):
            second = int(one.ended - began)
            region = layouts[second][bisect.bisect_right(starts[second], memcomparable(key(one.key))) - 1]
            windows[second // WINDOW_SECONDS][region["leader"].get("store_id", 0)] += 1
        print("Zipf 0.99 on five stores: seconds, regions, busiest store over the mean, placement's estimate of that")
        for window, counts in sorted(windows.items()):
            last = min((window + 1) * WINDOW_SECONDS, len(layouts)) - 1
            print(f"{last + 1:5}{len(layouts[last]):5}{5 * max(counts.values()) / counts.total():7.2f}{estimates[last]:7.2f}")
        print(latency(load.operations(began)), flush=True)


def replicas_by_store(cluster: Cluster) -> collections.Counter[int]:
    peers = [peer for region in cluster.pd("regions")["regions"] for peer in region["peers"]]
    return collections.Counter(peer["store_id"] for peer in peers if not peer["is_learner"])


def check_growth(binary: Path, client: Path, port: int, scale: Scale) -> None:
    """From three stores to six and back."""
    with stores(binary, port) as cluster:
        founders = set(cluster.stores())
        with loaded(client, cluster, f"-keys={KEYS}", "-rate=500") as load:
            for part in range(1, scale.regions):
                cluster.split(key(KEYS * part // scale.regions))
            began = time.time()
            joined = cluster.add_stores(3)
            until(lambda: len(counts := replicas_by_store(cluster)) == 6 and max(counts.values()) <= 2 * min(counts.values()),
                    "a share of the replicas on each store")
            grown = time.time()
            print(f"3 to 6 stores in {grown - began:.1f} s, with {sorted(replicas_by_store(cluster).values())} replicas:",
                  latency(load.operations(began)), flush=True)
            for member in joined:
                ctl(binary, cluster, "store", "drain", f"n{member}")
            print(f"6 to 3 stores in {time.time() - grown:.1f} s:", latency(load.operations(grown)), flush=True)
            for member in joined:
                assert cluster.processes[member].wait(60) == 0, f"the drained store n{member} ended with an error"
                cluster.kill(member)
            assert set(replicas_by_store(cluster)) == founders, "a drained store has replicas"


def check_move(binary: Path, client: Path, port: int, scale: Scale) -> None:
    """Of the leader's replica. The scheduler is paused, or it would split the region by its load."""
    with stores(binary, port, on_disk=True, flags=[f"--tikv-region-split-size={1 << 30}"]) as cluster:
        ctl(binary, cluster, "region", "scheduler", "pause")
        cluster.add_stores(1)
        with loaded(client, cluster, f"-keys={scale.moved_mib << 10}", "-value=1024", "-rate=500") as load:
            # The engines first finish with what was written.
            time.sleep(scale.calm_seconds)
            calm = time.time()
            time.sleep(scale.calm_seconds)
            began = time.time()
            cluster.move_leader_replica(key(0))
            moved = time.time()
            assert cluster.region(key(0))["id"] == cluster.region(key(scale.moved_mib << 10))["id"], "the region has split"
        print("before the move:", latency(load.operations(calm, began)))
        print(f"{scale.moved_mib} MiB moved in {moved - began:.1f} s:", latency(load.operations(began, moved)), flush=True)
