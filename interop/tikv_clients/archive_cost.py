"""Measures what the archive of regions adds to the CPU time of a raw put.

usage, in interop/: python3 -m tikv_clients.archive_cost --binary PATH
"""
import argparse
import json
import statistics
import subprocess
from pathlib import Path

from members import scratch

from .archive import said
from .cluster import stores


def micros_per_put(binary: Path, port: int, is_archiving: bool, seconds: int) -> float:
    """The CPU time of three members, with the default interval."""
    with scratch(prefix="quorate-archive-") as home, stores(binary, port, flags=[f"--archive-to={home}/archive"] if is_archiving else []) as cluster:
        before = cluster.cpu_seconds()
        line: list[str | Path] = [binary, "bench", "-w=json", f"it=tikv://{cluster.address}", "--load=put,keys=10000", "--rounds=1", f"--seconds={seconds}"]
        row = json.loads(said(subprocess.run(line, capture_output=True, text=True, timeout=300, check=False)))
        rate: float = row["clusters"][0]["figures"]["operations_per_second"]["median"]
        return 1e6 * (cluster.cpu_seconds() - before) / (rate * seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True, help="the quorate binary")
    parser.add_argument("--port", type=int, default=24900, help="the first of 6 ports on loopback")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=8, help="of each round, on either cluster")
    options = parser.parse_args()
    if options.rounds < 3:
        parser.error(f"a median needs at least 3 rounds, and --rounds is {options.rounds}")
    rounds = [[micros_per_put(options.binary.resolve(), options.port, it, options.seconds) for it in (False, True)] for _ in range(options.rounds)]
    for plain, archiving in rounds:
        print(f"CPU of three members for each raw put: {plain:.1f} us plain, {archiving:.1f} us archiving")
    print(f"archiving costs {statistics.median(100 * (archiving / plain - 1) for plain, archiving in rounds):+.1f} % (median)")


if __name__ == "__main__":
    main()
