"""Raw and transactional clients of API V1 use the same keys while regions split between raw keys and a store is killed.

A program runs one round for each line of its input, on connections and caches that it keeps. It answers `ok`, or `error`
if a call has failed. A wrong answer ends it.
"""
import contextlib
import select
import subprocess
from collections.abc import Sequence
from pathlib import Path

from harness.processes import until
from shipping.programs import fetch, run

from .cluster import Cluster, stores

PREFIX = b"chunks/0/"
ROUND_SECONDS = 120


def play(process: subprocess.Popen[bytes]) -> str:
    assert process.stdin
    assert process.stdout
    process.stdin.write(b"\n")
    while True:
        assert select.select([process.stdout], [], [], ROUND_SECONDS)[0], f"{process.args!r} hangs"
        line = process.stdout.readline().decode()
        assert line, f"{process.args!r} has ended"
        if line != "ok\n":
            print(line, end="", flush=True)
        if line.startswith(("ok", "error")):
            return line.strip()


def raw_regions(cluster: Cluster) -> int:
    return sum(bytes.fromhex(region["start_key"]).startswith(PREFIX) for region in cluster.pd("regions")["regions"])


def check(binary: Path, port: int, *programs: Sequence[str | Path]) -> None:
    with stores(binary, port) as cluster, contextlib.ExitStack() as stack:
        processes = []
        for program in programs:
            processes.append(stack.enter_context(subprocess.Popen([*program, cluster.address], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)))
            stack.callback(processes[-1].kill)
        assert all(play(process) == "ok" for process in processes), "on one region"

        ctl = [binary, "ctl", "--endpoints", cluster.address, "--command-timeout", "30s"]
        cluster.split(b"b")
        cluster.split(PREFIX + b"100")
        run(*ctl, "region", "split", "--raw", "chunks/0/010", "chunks/0/020")
        # The raw values have 200 kB.
        run(*ctl, "settings", "set", "tikv-region-split-size", "120000")
        until(lambda: raw_regions(cluster) > 2, "a split between raw keys by size")
        run(*ctl, "settings", "set", "tikv-region-split-size", "600000")
        assert all(play(process) == "ok" for process in processes), "on many regions"
        for endpoint in cluster.endpoints:
            assert "quorate_store_unknown_field_requests_total 0" in fetch(f"http://{endpoint}/metrics"), "a client sends an unlisted field"

        leader = int(cluster.pd("leader")["name"].removeprefix("n"))
        cluster.kill(leader)
        cluster.start(leader)
        # Not every client repeats a call whose connection broke.
        for process in processes:
            until(lambda process=process: play(process) == "ok", f"a round of {process.args!r} after the kill")
        # The restarted member may not listen yet.
        until(lambda: raw_regions(cluster) >= 2, "the raw regions, which must not have been merged under the test")
