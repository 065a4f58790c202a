"""Measures the CPU time and the wake-ups of three idle members, with and without an archive, beside etcd's.

    python3 bench/idle_cost.py target/release/quorate /path/to/etcd

The three clusters run at the same time, so that the machine's noise hits all alike. It wants a quiet machine, and takes a minute.
"""
import argparse
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

FIRST_PORT = 24200
# The first full copy and the first checkpoints are over by then.
SETTLE_SECONDS = 15
ROUNDS, SECONDS = 3, 15


class Work(NamedTuple):
    nanoseconds: int
    wake_ups: int
    nanoseconds_by_thread: Counter[str]


def start(stack: ExitStack, program: Path, first_port: int, *flags: str) -> list[int]:
    """Starts three members in a directory of their own. Returns the ids of their processes."""
    home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    (home / "etcd").symlink_to(program.resolve())
    urls = [f"http://127.0.0.1:{first_port + nth}" for nth in range(6)]
    members = ",".join(f"m{nth}={urls[3 + nth]}" for nth in range(3))
    pids = []
    for nth in range(3):
        line = ["./etcd", f"--name=m{nth}", f"--log-outputs=m{nth}.log", f"--initial-cluster={members}", *flags,
                f"--listen-client-urls={urls[nth]}", f"--advertise-client-urls={urls[nth]}",
                f"--listen-peer-urls={urls[3 + nth]}", f"--initial-advertise-peer-urls={urls[3 + nth]}"]
        member = stack.enter_context(subprocess.Popen(line, cwd=home))
        stack.callback(member.kill)
        pids.append(member.pid)
    return pids


def work(pids: list[int]) -> Work:
    """What the processes have done so far. Threads that have ended count only in the total time."""
    by_thread: Counter[str] = Counter()
    wake_ups, ticks = 0, 0
    for pid in pids:
        state, *stat = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        if state == "Z":
            sys.exit(f"a member has ended: see whether the ports from {FIRST_PORT} on are free")
        ticks += int(stat[10]) + int(stat[11])
        for thread in Path(f"/proc/{pid}/task").iterdir():
            try:
                name, (nanoseconds, _, runs) = (thread / "comm").read_text(), (thread / "schedstat").read_text().split()
            except OSError:
                continue
            by_thread[re.sub(r"[-\d\s]+$", "", name)] += int(nanoseconds)
            wake_ups += int(runs)
    return Work(ticks * 10**9 // os.sysconf("SC_CLK_TCK"), wake_ups, by_thread)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("quorate", type=Path, help="a release build")
    parser.add_argument("etcd", type=Path, help="etcd 3.7.2")
    options = parser.parse_args()
    with ExitStack() as stack:
        clusters = {"etcd": start(stack, options.etcd, FIRST_PORT), "Quorate": start(stack, options.quorate, FIRST_PORT + 10),
                    "Quorate with an archive": start(stack, options.quorate, FIRST_PORT + 20, "--archive-to=archive")}
        marks: dict[str, list[Work]] = {name: [] for name in clusters}
        for pause in (SETTLE_SECONDS, *[SECONDS] * ROUNDS):
            time.sleep(pause)
            for name, pids in clusters.items():
                marks[name].append(work(pids))
    print("| Server | CPU ms/s, median (range) | Wake-ups/s | CPU ms/s by thread |\n|---|---|---|---|")
    for name, own in marks.items():
        rounds = sorted((own[nth + 1].nanoseconds - own[nth].nanoseconds) / SECONDS / 1e6 for nth in range(ROUNDS))
        wake_ups = (own[-1].wake_ups - own[0].wake_ups) / (ROUNDS * SECONDS)
        threads = (own[-1].nanoseconds_by_thread - own[0].nanoseconds_by_thread).most_common(12)
        listed = ", ".join(f"`{thread}` {nanoseconds / (ROUNDS * SECONDS) / 1e6:.1f}" for thread, nanoseconds in threads)
        print(f"| {name} | {statistics.median(rounds):.0f} ({rounds[0]:.0f} to {rounds[-1]:.0f}) | {wake_ups:.0f} | {listed} |")


if __name__ == "__main__":
    main()
