"""Measures what recording authors costs a put, and how long `ctl du` takes on a million keys.

    python3 bench/history_cost.py target/release/quorate

Two clusters of three members run the same build: one at feature level 5, which records no authors, and one at 6.
Both are loaded at the same time, so that the machine's noise hits both alike. A round has new clusters, and is long
enough for several compactions of files in each. It takes about four minutes.
"""
import base64
import itertools
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path

PROGRAM = str(Path(sys.argv[1]).resolve())
FIRST_PORT = 24100
ROUNDS, SECONDS = 8, 20
KEYS, KEYS_EACH_TXN = 1_000_000, 125


def ctl(port: int, *words: str) -> str:
    line = [PROGRAM, "ctl", f"--endpoints=127.0.0.1:{port}", "--command-timeout=5m", *words]
    return subprocess.run(line, check=True, capture_output=True, text=True).stdout


def founding(ports: list[int], port: int) -> list[str]:
    members = ",".join(f"n{it}=http://127.0.0.1:{it + 1}" for it in ports)
    return [f"--name=n{port}", f"--data-dir=n{port}", f"--initial-cluster={members}", f"--initial-advertise-peer-urls=http://127.0.0.1:{port + 1}"]


def start(stack: ExitStack, ports: list[int], level: int | None) -> list[int]:
    """Starts a cluster, from an empty backup if it has a level. Returns the ids of its processes."""
    pids = []
    for port in ports:
        if level:
            restore = [PROGRAM, "snapshot", "restore", "empty.db", f"--feature-level={level}", *founding(ports, port)]
            subprocess.run(restore, check=True, capture_output=True)
        client = f"http://127.0.0.1:{port}"
        urls = [f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls=http://127.0.0.1:{port + 1}"]
        server = stack.enter_context(subprocess.Popen([PROGRAM, "server", f"--log-outputs={port}.log", *founding(ports, port), *urls]))
        stack.callback(server.kill)
        pids.append(server.pid)
    for _ in range(100):
        try:
            ctl(ports[0], "get", "ready")
            return pids
        except subprocess.CalledProcessError:
            time.sleep(0.2)
    sys.exit("the cluster does not start")


def work(port: int, pids: list[int]) -> tuple[float, int]:
    """The members' microseconds of CPU, and their revision."""
    ticks = sum(int(field) for pid in pids for field in Path(f"/proc/{pid}/stat").read_text().split()[13:15])
    return ticks * 1e6 / os.sysconf("SC_CLK_TCK"), json.loads(ctl(port, "get", "ready", "-w=json"))["header"]["revision"]


def put_microseconds(levels: list[int]) -> dict[int, float]:
    """The CPU of a put at each level, in clusters that are started and loaded in this order."""
    with ExitStack() as stack:
        ports = {level: [FIRST_PORT + 10 * level + 2 * nth for nth in range(3)] for level in levels}
        pids = {level: start(stack, ports[level], level) for level in levels}
        before = {level: work(ports[level][0], pids[level]) for level in levels}
        endpoints = [",".join(f"127.0.0.1:{it}" for it in ports[level]) for level in levels]
        flags = ["--load=put,clients=100", "--rounds=1", f"--seconds={SECONDS}"]
        loads = [subprocess.Popen([PROGRAM, "bench", f"--endpoints={it}", *flags], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) for it in endpoints]
        if any(load.wait() for load in loads):
            sys.exit("a load has failed")
        after = {level: work(ports[level][0], pids[level]) for level in levels}
    for port in itertools.chain(*ports.values()):
        shutil.rmtree(f"n{port}")
    return {level: (after[level][0] - before[level][0]) / (after[level][1] - before[level][1]) for level in levels}


def put_cost() -> None:
    ratios = []
    for number in range(ROUNDS):
        cost = put_microseconds([6, 5] if number % 2 else [5, 6])
        print(f"µs of CPU for a put: {cost[5]:.1f} without authors, {cost[6]:.1f} with them")
        ratios.append(100 * (cost[6] / cost[5] - 1))
    print(f"authors cost {statistics.median(ratios):+.1f} % in the median, from {min(ratios):+.1f} to {max(ratios):+.1f}")


def du_time(port: int) -> None:
    value = base64.b64encode(b"v" * 256).decode()
    for first in range(0, KEYS, KEYS_EACH_TXN):
        keys = (f"/registry/kind-{n % 20}/namespace-{n % 1000}/object-{n}" for n in range(first, first + KEYS_EACH_TXN))
        puts = [{"request_put": {"key": base64.b64encode(key.encode()).decode(), "value": value}} for key in keys]
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/v3/kv/txn", json.dumps({"success": puts}).encode()) as answer:
            answer.read()
    commands = ["du --depth 3", "get /registry/ --prefix --keys-only"]
    seconds: dict[str, list[float]] = {command: [] for command in commands}
    for command in commands * 5:
        began = time.monotonic()
        ctl(port, *command.split())
        seconds[command].append(time.monotonic() - began)
    for command in commands:
        print(f"ctl {command}: {statistics.median(seconds[command]):.2f} s in the median")


def main() -> None:
    with tempfile.TemporaryDirectory() as home, ExitStack() as alone:
        os.chdir(home)
        start(alone, [FIRST_PORT], None)
        ctl(FIRST_PORT, "snapshot", "save", "empty.db")
        put_cost()
        du_time(FIRST_PORT)


if __name__ == "__main__":
    main()
