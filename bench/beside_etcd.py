"""Measures a build of Quorate beside etcd, in alternating rounds, and writes the figures into the manual.

    python3 bench/beside_etcd.py target/reproducible/release/quorate /path/to/etcd --resume /tmp/beside-etcd

Every load starts a fresh cluster and ages its store. It wants a quiet machine, Go and strace. It counts system calls if it has `perf` and root.
It also measures what most clusters have: a cloud volume's slow syncs, members in different zones, and a small, lightly loaded store.
It rewrites `docs/beside-etcd.jsonl`, the chart `docs/beside-etcd.svg`, the marked tables of
`docs/performance.md` and the README's lines on rate, failover and memory.

With --resume, each finished part is kept, and a repeat with the same programs and options measures only the others.
"""
import argparse
import hashlib
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import draw

ROOT = Path(__file__).resolve().parent.parent
NAMES = ("etcd", "Quorate")
COLUMNS = (
    ("operations_per_second", "Operations/s"),
    ("cpu_us", "CPU µs/operation"),
    ("p50_ms", "p50 ms"),
    ("p99_ms", "p99 ms"),
    ("peak_anonymous_memory_mb", "Anonymous MB"),
    ("written_per_byte", "Device's bytes per byte"),
    ("flushes", "Flushes/operation"),
    ("restart_ms", "Restart ms"),
    ("generator_cpu_us", "Generator's CPU µs/operation"),
)
COUNTS = (
    ("context_switches", "Context switches"),
    ("system_calls", "System calls"),
    ("allocations", "Allocations"),
    ("copied_bytes", "Bytes copied"),
)
# The beginning of the threads' names, and the title of their column.
THREADS = (("client", "Connections"), ("raft", "`raft`"), ("peer-", "Peers' threads"), ("apply", "`apply`"), ("(ended)", "Threads that have ended"))
TABLES = re.compile(r"(?<=<!-- written by bench/beside_etcd.py -->\n).*?(?=<!-- end -->)", re.DOTALL)
RATE_LINE = re.compile(r"(?<=^- \*\*Rate:\*\* ).*", re.MULTILINE)
FAILOVER_LINE = re.compile(r"(?<=^- \*\*Failover:\*\* ).*", re.MULTILINE)
MEMORY_LINE = re.compile(r"(?<=^- \*\*Memory:\*\* ).*", re.MULTILINE)
PLACES = {"docs/performance.md": (TABLES,), "README.md": (RATE_LINE, FAILOVER_LINE, MEMORY_LINE)}
# The median of two rounds is their mean, which one outlier moves.
ROUNDS_MIN = 3
# One line of `docs/beside-etcd.jsonl`.
Result = dict[str, Any]


@dataclass(frozen=True)
class Conditions:
    """The time that is added to each sync, and to each round trip between two members."""

    sync_us: int = 0
    round_trip_us: int = 0

    def __str__(self) -> str:
        delays = ((self.sync_us, "syncs"), (self.round_trip_us, "between members"))
        return " and ".join(f"{delay_us / 1000:g} ms {what}" for delay_us, what in delays if delay_us)


# The README quotes the first of these.
CLOUD = (Conditions(sync_us=2000), Conditions(sync_us=2000, round_trip_us=1000))


@dataclass(frozen=True)
class Size:
    """How much is measured. The first two loads are those that the README quotes."""

    loads: tuple[str, ...] = ("put,clients=100", "get", "put,tls=1", "get,tls=1", "put,clients=1", "put,clients=1000", "get,span=1000")
    # The fill of these takes long, so each cluster runs all its rounds.
    aged_loads: tuple[str, ...] = tuple(f"{load},members=1" for load in (
        "keys,clients=2,keys=5000,span=5000,versions=30,value=500,past=0/1",
        "get,clients=2,keys=5000,span=500,versions=30,value=500,past=0/1",
        "get,clients=4,keys=200000,span=500,versions=1,value=500",
        "queue,clients=2",
        "queue-txn,clients=2",
        "lock",
        "snapshot,keys=50000,value=500",
        "hash,keys=50000,value=500",
        "catch-up,versions=50,value=500,span=1/100",
        "roles,clients=2",
    ))
    counted_loads: tuple[str, ...] = ("put,clients=100", "get", "swap", "put,clients=1")
    rounds: int = ROUNDS_MIN
    seconds: int = 2
    kubernetes_megabytes: int = 200
    kubernetes_seconds: int = 10
    kills: int = ROUNDS_MIN
    silences: int = ROUNDS_MIN
    # The README quotes the first.
    cloud_loads: tuple[str, ...] = ("put,clients=100", "put,clients=1", "put,clients=8", "put,clients=1000", "mixed,clients=32")
    small_megabytes: int = 5
    small_rate: int = 200
    small_seconds: int = 60


SMOKE = Size(("put,keys=100", "get,keys=100,tls=1"), ("lock,members=1,deleted=100",), ("put,keys=100",), 1, 1, 1, 1, 1, 1,
             cloud_loads=("put,clients=1,keys=100",), small_megabytes=1, small_seconds=1)


def bench(servers: dict[str, Path], loads: tuple[str, ...], rounds: int, seconds: int, *flags: str, generator: Path | None = None) -> list[Result]:
    command = [str(generator or servers["Quorate"]), "bench", *(f"{name}={path}" for name, path in servers.items()), "-w", "json"]
    command += [f"--rounds={rounds}", f"--seconds={seconds}", *(f"--load={load}" for load in loads), *flags]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise SystemExit(f"`{' '.join(command)}` failed:\n{done.stderr[-2000:]}")
    return [json.loads(line) for line in done.stdout.splitlines()]


def slowed(server: Path, conditions: Conditions, slow_link: Path, directory: Path) -> Path:
    """A program that runs the server under these conditions. The server keeps its process, whose CPU time and memory are measured."""
    directory.mkdir()
    link = directory / "etcd"
    link.symlink_to(server)
    command = [str(slow_link), f"{conditions.round_trip_us}us"] if conditions.round_trip_us else []
    if conditions.sync_us:
        command += [str(shutil.which("strace")), "-D", "-f", "-qq", "-o", os.devnull, "--seccomp-bpf", "-e", "trace=fsync,fdatasync"]
        command += ["-e", f"inject=fsync,fdatasync:delay_exit={conditions.sync_us}"]
    program = directory / "slowed"
    program.write_text(f'#!/bin/sh\nexec {shlex.join([*command, str(link)])} "$@"\n')
    program.chmod(0o755)
    return program


def bench_under(conditions: Conditions, servers: dict[str, Path], slow_link: Path, size: Size) -> list[Result]:
    with tempfile.TemporaryDirectory() as directory:
        programs = {name: slowed(server, conditions, slow_link, Path(directory) / name) for name, server in servers.items()}
        results = bench(programs, size.cloud_loads, size.rounds, size.seconds, generator=servers["Quorate"])
    return [result | {"conditions": str(conditions)} for result in results if "load" in result]


def failover(killer: Path, server: Path, kills: int, is_silent: bool) -> dict[str, int]:
    """The figures of one cluster. The tool exits with 1 if writes failed, which is a figure too."""
    with tempfile.TemporaryDirectory() as directory:
        # Under this name Quorate takes etcd's flags without a command.
        link = Path(directory) / "etcd"
        link.symlink_to(server)
        command = [str(killer), "-binary", str(link), "-dir", directory, f"-failovers={kills}", f"-silent={is_silent}"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    figures = {key: int(value) for key, value in re.findall(r"(\w+)=(\d+)", done.stdout)}
    if "p50_ms" not in figures:
        raise SystemExit(f"`{' '.join(command)}` failed:\n{done.stderr[-2000:]}")
    return figures


def failovers(killer: Path, servers: dict[str, Path], times: int, is_silent: bool) -> Result:
    runs = {name: failover(killer, server, times, is_silent) for name, server in servers.items()}
    clusters = {name: {"median_ms": run["p50_ms"], "slowest_ms": run["max_ms"], "errors": run["errors"]} for name, run in runs.items()}
    return {"failover": "falls silent" if is_silent else "is killed", "times": times, "clusters": clusters}


def medians(result: Result, key: str) -> list[float]:
    """One for each cluster, or none if the load lacks that figure."""
    return [cluster["figures"][key]["median"] for cluster in result["clusters"] if key in cluster["figures"]]


def ratio(result: Result) -> float:
    theirs, ours = medians(result, "operations_per_second")
    return ours / theirs


def row(cells: list[str]) -> str:
    return "| " + " | ".join(cells) + " |"


def cell(result: Result, key: str) -> str:
    """Empty if the load lacks that figure, and `?` for a cluster where it could not be measured."""
    clusters = result["clusters"]
    if not any(key in cluster["figures"] or key in cluster["unknown"] for cluster in clusters):
        return ""
    return "/".join(draw.digits(cluster["figures"][key]["median"]) if key in cluster["figures"] else "?" for cluster in clusters)


def thread_cpu_us(result: Result, name: str) -> float:
    """Of Quorate's threads whose names begin so."""
    figures = result["clusters"][1]["figures"]
    return float(sum(figure["median"] for key, figure in figures.items() if key.startswith(f"thread_cpu_us:{name}")))


def machine() -> str:
    model = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return f"{len(os.sched_getaffinity(0))} cores of {model[1] if model else os.uname().machine}"


def tables(loads: list[Result], counts: list[Result], ends: list[Result], size: Size, version: str) -> str:
    rounds = f"{size.rounds} alternating rounds of {size.seconds} s, and for `kubernetes` of {size.kubernetes_seconds} s"
    lines = [
        f"Cells are **etcd / Quorate** ({version}), on {machine()}: medians of {rounds}, each on an aged store.",
        "",
        row(["Load", "Ratio of rates", *(title for _, title in COLUMNS)]),
        "|---" * (len(COLUMNS) + 2) + "|",
    ]
    lines += [row([f"`{load['load']}`", f"{ratio(load):.2f}", *(cell(load, key) for key, _ in COLUMNS)]) for load in loads]
    lines += [
        "",
        "Quorate's CPU µs for each operation of those runs, by [kind of thread](#where-the-time-goes):",
        "",
        row(["Load", *(title for _, title in THREADS)]),
        "|---" * (len(THREADS) + 1) + "|",
    ]
    lines += [row([f"`{load['load']}`", *(f"{thread_cpu_us(load, name):.1f}" for name, _ in THREADS)]) for load in (*loads[:2], loads[-1])]
    lines += [
        "",
        "[Counts](book/bench.md#counts) for each operation, over all members, in a further run of 1 s; `?` is unknown.",
        "",
        row(["Load", *(title for _, title in COUNTS)]),
        "|---" * (len(COUNTS) + 1) + "|",
    ]
    lines += [row([f"`{load['load']}`", *(cell(load, key) for key, _ in COUNTS)]) for load in counts]
    lines += ["", row(["The leader", "Times", "Median ms until a write", "Slowest ms"]), "|---" * 4 + "|"]
    for end in ends:
        cells = ("/".join(f"{end['clusters'][name][key]:,.0f}" for name in NAMES) for key in ("median_ms", "slowest_ms"))
        lines.append(row([end["failover"], str(end["times"]), *cells]))
    return "\n".join(["", *lines, "", ""])


def everyday_tables(cloud: list[Result], small: Result, size: Size) -> str:
    lines = [
        "As in a cloud. strace delays each sync, and a relay each message between members. Both also take some CPU, which is not counted:",
        "",
        row(["Added", "Load", "Ratio of rates", *(title for _, title in COLUMNS[:4])]),
        "|---" * 7 + "|",
    ]
    lines += [row([load["conditions"], f"`{load['load']}`", f"{ratio(load):.2f}", *(cell(load, key) for key, _ in COLUMNS[:4])]) for load in cloud]
    lines += [
        "",
        f"A small cluster under a light load, in rounds of {size.small_seconds} s:",
        "",
        row(["Load", *(title for _, title in COLUMNS[1:5])]),
        "|---" * 5 + "|",
        row([f"`{small['load']}`", *(cell(small, key) for key, _ in COLUMNS[1:5])]),
    ]
    return "\n".join([*lines, "", ""])


def readme_lines(loads: list[Result], ends: list[Result], cloud: list[Result], small: Result, size: Size) -> dict[re.Pattern[str], str]:
    """Each figure is written as in the tables, so that a reader finds it there."""
    rate = f"from 100 clients, {ratio(loads[0]):.2f} times etcd's puts and {ratio(loads[1]):.2f} times its gets."
    rate += f" With {CLOUD[0]}, as on a cloud volume, puts reach {ratio(cloud[0]):.2f} times."
    killed, silent = ({name: f"{end['clusters'][name]['median_ms']:,.0f}" for name in NAMES} for end in ends)
    resumed = f"writes resume {killed['Quorate']} ms after the leader is killed, against {killed['etcd']} ms."
    theirs, ours = map(draw.digits, medians(loads[-1], "peak_anonymous_memory_mb"))
    memory = f"{ours} MB for {size.kubernetes_megabytes} MB of objects like Kubernetes', against {theirs} MB."
    theirs, ours = map(draw.digits, medians(small, "peak_anonymous_memory_mb"))
    memory += f" In a small cluster a member takes {ours} MB, against {theirs} MB."
    return {
        RATE_LINE: rate,
        FAILOVER_LINE: f"{resumed} A leader that only falls silent costs {silent['Quorate']} ms, against {silent['etcd']}.",
        MEMORY_LINE: f"{memory} Mapped files and the page cache are not counted.",
    }


def rewritten_pages(texts: dict[re.Pattern[str], str]) -> dict[str, str]:
    pages = {}
    for path, places in PLACES.items():
        page = (ROOT / path).read_text()
        for place in places:
            page, count = place.subn(texts.get(place, "").replace("\\", r"\\"), page)
            if count != 1:
                raise SystemExit(f"expected one place for figures in {path} that matches {place.pattern}, found {count}")
        pages[path] = page
    return pages


def build_tool(name: str) -> Path:
    tool = ROOT / "interop/.build/bin" / name
    subprocess.run(["go", "build", "-o", str(tool), f"./{name}"], cwd=ROOT / "interop/go", check=True)
    return tool


def parts_directory(parent: Path, servers: dict[str, Path], size: Size) -> Path:
    """Its name depends on the programs and the size, so that the figures of two builds never mix."""
    digest = hashlib.sha256(b"".join([repr(size).encode(), *(server.read_bytes() for server in servers.values())]))
    directory = parent / digest.hexdigest()[:16]
    directory.mkdir(parents=True, exist_ok=True)
    return directory


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("quorate", type=Path, help="the build of packaging/release.py --pgo")
    parser.add_argument("etcd", type=Path, help="etcd 3.7.2")
    parser.add_argument("--megabytes", type=int, default=Size.kubernetes_megabytes, help="of Kubernetes' objects")
    parser.add_argument("--rounds", type=int, default=Size.rounds, help=f"of each load; at least {ROUNDS_MIN}")
    parser.add_argument("--resume", type=Path, metavar="DIR", help="keep each finished part there, and skip the parts that it has")
    parser.add_argument("--smoke", action="store_true", help="run each step briefly, and write no file")
    options = parser.parse_args()
    if options.rounds < ROUNDS_MIN:
        parser.error(f"a median needs at least {ROUNDS_MIN} rounds, and --rounds is {options.rounds}")
    servers = dict(zip(NAMES, (options.etcd.resolve(), options.quorate.resolve()), strict=True))
    for server in servers.values():
        if not server.is_file():
            parser.error(f"there is no program {server}")
    if not shutil.which("strace"):
        parser.error("the slow syncs need strace: install it")
    slow_link = build_tool("slowlink")
    size = SMOKE if options.smoke else replace(Size(), kubernetes_megabytes=options.megabytes, rounds=options.rounds)
    printed = subprocess.run([str(servers["Quorate"]), "--version"], capture_output=True, text=True, check=True).stdout
    commit = subprocess.run(["git", "rev-parse", "--short", "HEAD"], cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip()
    version, killer, begun = printed.split()[1].rstrip(",") + (f", commit {commit}" if commit else ""), build_tool("kill"), time.monotonic()
    # A page that has lost its marks fails now, and not after the measurements.
    rewritten_pages({})

    kept = parts_directory(options.resume, servers, size) if options.resume else None

    def part(name: str, measure: Callable[[], list[Result]]) -> list[Result]:
        path = kept / f"{name.replace(' ', '-')}.json" if kept else None
        if path and path.exists():
            print(f"kept: {path}", file=sys.stderr)
            return list(json.loads(path.read_text()))
        print(f"{time.monotonic() - begun:4.0f} s: {name}", file=sys.stderr)
        measured = measure()
        if path:
            path.write_text(json.dumps(measured))
        return measured

    results = part("loads", lambda: bench(servers, size.loads, size.rounds, size.seconds))
    results += part("old versions and deleted keys", lambda: bench(servers, size.aged_loads, size.rounds, size.seconds, "--fill-once"))
    results += part("kubernetes", lambda: bench(servers, (f"kubernetes,size={size.kubernetes_megabytes}",), size.rounds, size.kubernetes_seconds))
    cloud = [result for conditions in CLOUD for result in part(str(conditions), partial(bench_under, conditions, servers, slow_link, size))]
    light_load = f"kubernetes,size={size.small_megabytes},rate={size.small_rate}"
    small = part("a small cluster", lambda: bench(servers, (light_load,), size.rounds, size.small_seconds))[-1]
    ends = part("failovers", lambda: [failovers(killer, servers, size.kills, False), failovers(killer, servers, size.silences, True)])
    counted = part("counts", lambda: bench(servers, size.counted_loads, 1, 1, "--count"))
    counts = [result | {"counted": True} for result in counted if "load" in result]
    print(f"{time.monotonic() - begun:4.0f} s: done", file=sys.stderr)

    loads = [result for result in results if "load" in result]
    lines = [json.dumps(result, separators=(",", ":")) for result in [*results, *cloud, small, *counts, *ends]]
    texts = {TABLES: tables(loads, counts, ends, size, version) + everyday_tables(cloud, small, size)}
    texts |= readme_lines(loads, ends, cloud, small, size)
    print(*texts.values(), sep="\n")
    files = rewritten_pages(texts) | {"docs/beside-etcd.jsonl": "\n".join(lines) + "\n"}
    if not options.smoke:
        for path, text in files.items():
            (ROOT / path).write_text(text)
        # Last, since a load without a name in draw.py must not cost the measurements.
        (ROOT / "docs/beside-etcd.svg").write_text("\n".join(draw.draw(draw.parse(lines))) + "\n")


if __name__ == "__main__":
    main()
