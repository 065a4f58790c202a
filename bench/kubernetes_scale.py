"""Measures a build of Quorate as the store of a large Kubernetes, and prints a Markdown table for each part.

    python3 bench/kubernetes_scale.py target/release/quorate --etcd /path/to/etcd most leases resume

  steady  three members carry --nodes for --steady-seconds
  most    the most nodes with p99 of writes and of watch lag under 100 ms; also for --etcd
  leases  --leases are renewed as fast as three members take them: each thread's CPU, and memory
  resume  one member's CPU for 60 watches that resume behind other keys' history; also for --etcd
  large   one member with --large-gigabytes of pods, against --small-gigabytes
  fill    fills --filled for the next part, which otherwise does so itself
  join    a member joins one that has --join-gigabytes, under load; also for --before

It wants a quiet machine, except for `fill`, and Go. Each run's figures are appended to --json as
soon as it ends. A part that fails does not stop the others.
"""
import argparse
import json
import math
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any

from beside_etcd import ROOT, Result, machine, row
from draw import digits

# The most that the load `kubernetes` takes.
NODES_MAX = 1_000_000
# Disk space for each byte of pods, with the garbage of a run.
STORED_PER_BYTE = 0.4
SPARE_BYTES = 2e9
# Threads below this share of the members' CPU are summed in one row.
THREAD_SHARE_MIN = 0.01
NODE_COLUMNS = (
    ("operations_per_second:write", "Writes/s"),
    ("p99_ms:write", "p99 of writes, ms"),
    ("p99_ms:watch_lag", "p99 of watch lag, ms"),
    ("cpu_us", "CPU µs/operation"),
    ("generator_cpu_us", "Generator's CPU µs/operation"),
    ("peak_anonymous_memory_mb", "Anonymous MB"),
)
LEASE_COLUMNS = (
    ("operations_per_second:write", "Writes/s"),
    ("busiest_thread_cpu_us", "Busiest thread, µs/write"),
    ("cpu_us", "All threads, µs/write"),
    ("peak_memory_mb", "Largest member, MB"),
    ("peak_anonymous_memory_mb", "Anonymous MB"),
    ("written_per_byte", "Bytes written per byte"),
)
LARGE_COLUMNS = (
    ("operations_per_second", "Operations/s"),
    ("cpu_us", "CPU µs/operation"),
    ("p99_ms", "p99 ms"),
    ("slowest_ms", "Slowest request, ms"),
    ("slowest_ms:watch_lag", "Longest watch lag, ms"),
    ("peak_memory_mb", "Memory MB"),
    ("stored_per_byte", "Bytes stored per byte"),
)
JOIN_COLUMNS = (
    ("leader_cpu_seconds", "Leader's CPU, s"),
    ("joiner_cpu_seconds", "Joiner's CPU, s"),
    ("snapshots", "Snapshots"),
    ("puts_per_second", "Puts/s"),
    ("put_p99_ms", "p99 of puts, ms"),
    ("failed_puts", "Failed puts"),
)
Columns = Iterable[tuple[str, str]]


class Failed(Exception):
    """A run has given no figures."""


class Runner:
    """Runs the load generators, and keeps their figures."""

    def __init__(self, options: argparse.Namespace, scratch: Path) -> None:
        self.options, self.scratch = options, scratch

    def run(self, command: list[object], labels: Result) -> Result:
        """Returns the last line of JSON that the command prints."""
        words, begun = [str(word) for word in command], time.monotonic()
        done = subprocess.run(words, capture_output=True, text=True, check=False)
        if done.returncode == 0:
            result: Result = json.loads(done.stdout.splitlines()[-1])
        else:
            result = {"error": "\n".join(line for line in done.stderr.splitlines() if '"progress"' not in line)[-2000:]}
        took = time.monotonic() - begun
        with self.options.json.open("a") as file:
            print(json.dumps(labels | result | {"command": words, "took_seconds": round(took, 1)}, separators=(",", ":")), file=file)
        print(f"{took:4.0f} s: {' '.join(map(str, labels.values()))}", file=sys.stderr)
        if "error" in result:
            raise Failed(f"`{' '.join(words)}` failed:\n{result['error']}")
        return result

    def bench(self, part: str, name: str, server: Path, load: str, seconds: int) -> dict[str, float]:
        command: list[object] = [self.options.quorate, "bench", f"{name}={server}", f"--load={load}", "--rounds=1", f"--seconds={seconds}"]
        result = self.run([*command, f"--dir={self.scratch}", "-w", "json"], {"part": part, "server": name, "load": load})
        return {key: figure["median"] for key, figure in result["clusters"][0]["figures"].items()}

    def measure(self, part: str, name: str, server: Path, directory: Path, *flags: str) -> Result:
        command: list[object] = [self.measurer, f"-binary={server}", f"-dir={directory}", f"-port={self.options.port}", *flags, part]
        return self.run(command, {"part": part, "server": name})

    @cached_property
    def measurer(self) -> Path:
        program = ROOT / "interop/.build/bin/measure"
        subprocess.run(["go", "build", "-o", str(program), "./measure"], cwd=ROOT / "interop/go", check=True)
        return program

    def servers(self, name: str, other: Path | None) -> dict[str, Path]:
        """The server to compare with, if there is one, and then Quorate."""
        return ({name: other} if other else {}) | {"Quorate": self.options.quorate}

    def nodes_load(self, nodes: int, seconds: int) -> str:
        """One API server reconnects even in a short run."""
        return f"kubernetes,nodes={nodes},size={self.options.pod_megabytes},reconnect={min(30, seconds * 2 // 3)}"


def head(*titles: str, columns: Columns = ()) -> Iterator[str]:
    cells = [*titles, *(title for _, title in columns)]
    yield row(cells)
    yield "|---" * len(cells) + "|"


def cells(figures: Result, columns: Columns) -> list[str]:
    return [digits(figures[key]) if key in figures else "" for key, _ in columns]


def yes(holds: object) -> str:
    return "yes" if holds else "no"


def megabytes(gigabytes: float) -> int:
    return max(1, round(gigabytes * 1000))


def need_disk(directory: Path, wanted_bytes: float, flag: str) -> None:
    free = shutil.disk_usage(directory).free
    if free < wanted_bytes + SPARE_BYTES:
        raise Failed(f"{directory} has {free / 1e9:.0f} GB free, and this needs {(wanted_bytes + SPARE_BYTES) / 1e9:.0f}: lower {flag}")


def nodes_row(name: str, nodes: int, figures: dict[str, float]) -> str:
    return row([name, f"{nodes:,}", yes(figures["sustained"]), yes(figures["sustained_below_100_ms"]), *cells(figures, NODE_COLUMNS)])


def steady(runner: Runner) -> Iterator[str]:
    nodes, seconds = runner.options.nodes, runner.options.steady_seconds
    figures = runner.bench("steady", "Quorate", runner.options.quorate, runner.nodes_load(nodes, seconds), seconds)
    yield from head("Server", "Nodes", f"Sustained for {seconds} s", "Under 100 ms", columns=NODE_COLUMNS)
    yield nodes_row("Quorate", nodes, figures)


@dataclass
class Search:
    """Doubles or halves until one run has met the bound and one has missed it, and then bisects."""

    first: int
    met: int | None = None
    missed: int | None = None

    def next(self) -> int | None:
        """Two significant digits; `None` if no such number is left to try."""
        if self.met and self.missed:
            guess = math.sqrt(self.met * self.missed)
        else:
            guess = self.met * 2 if self.met else self.missed / 2 if self.missed else self.first
        nodes = min(int(float(f"{guess:.2g}")), NODES_MAX)
        return None if nodes in (0, self.met, self.missed) else nodes


def most(runner: Runner) -> Iterator[str]:
    options, seconds = runner.options, runner.options.probe_seconds
    servers = runner.servers("etcd", options.etcd)
    searches = {name: Search(options.first_nodes if name == "Quorate" else options.etcd_first_nodes) for name in servers}
    yield from head("Server", "Nodes", f"Sustained for {seconds} s", "Under 100 ms", columns=NODE_COLUMNS)
    for _ in range(options.probes):
        for name, search in searches.items():
            if (nodes := search.next()) is None:
                continue
            try:
                figures = runner.bench("most", name, servers[name], runner.nodes_load(nodes, seconds), seconds)
            except Failed as failure:
                # A cluster that is far too slow ends the run.
                search.missed = nodes
                print(failure, file=sys.stderr)
                yield row([name, f"{nodes:,}", "failed", "", *cells({}, NODE_COLUMNS)])
                continue
            if figures["sustained_below_100_ms"]:
                search.met = nodes
            else:
                search.missed = nodes
            yield nodes_row(name, nodes, figures)
    yield ""
    yield from head("Server", "Most nodes under 100 ms", "Fewest over it")
    for name, search in searches.items():
        yield row([name, *(f"{nodes:,}" if nodes else "not found" for nodes in (search.met, search.missed))])
    if "etcd" in searches and (theirs := searches["etcd"].met) and (ours := searches["Quorate"].met):
        yield row(["ratio", f"{ours / theirs:.1f}", ""])


def leases(runner: Runner) -> Iterator[str]:
    options = runner.options
    load = f"kubernetes,nodes={options.leases},churn=0,rate=0,size={options.pod_megabytes}"
    figures = runner.bench("leases", "Quorate", options.quorate, load, options.leases_seconds)
    yield from head("Leases", columns=LEASE_COLUMNS)
    yield row([f"{options.leases:,}", *cells(figures, LEASE_COLUMNS)])
    yield ""
    yield from head("Threads", "The busiest one, µs/write", "All of three members, µs/write")
    groups = {key.partition(":")[2]: value for key, value in figures.items() if key.startswith("thread_cpu_us:")}
    small = {name for name, value in groups.items() if value < THREAD_SHARE_MIN * sum(groups.values())}
    for name in sorted(groups.keys() - small, key=lambda name: -groups[name]):
        busiest = figures.get(f"busiest_thread_cpu_us:{name}")
        yield row([f"`{name}`", "" if busiest is None else digits(busiest), digits(groups[name])])
    yield row(["others", "", digits(sum(groups[name] for name in small))])


def resume(runner: Runner) -> Iterator[str]:
    history, medians = runner.options.history_megabytes, {}
    yield from head("Server", f"CPU ms for 60 watches behind {history} MB: median", "First round", "ms until the last event: median")
    for name, server in runner.servers("etcd", runner.options.etcd).items():
        result = runner.measure("resume", name, server, Path(tempfile.mkdtemp(dir=runner.scratch)), f"-megabytes={history}")
        medians[name] = statistics.median(result["cpu_ms"])
        yield row([name, *map(digits, (medians[name], result["cpu_ms"][0], statistics.median(result["wall_ms"])))])
    if "etcd" in medians:
        yield row(["ratio", f"{medians['Quorate'] / medians['etcd']:.2f}", "", ""])


def large(runner: Runner) -> Iterator[str]:
    options, rates = runner.options, []
    need_disk(runner.scratch, options.large_gigabytes * 1e9 * STORED_PER_BYTE, "--large-gigabytes")
    yield from head("Pods", "Ratio of rates", columns=LARGE_COLUMNS)
    for gigabytes in (options.small_gigabytes, options.large_gigabytes):
        figures = runner.bench("large", "Quorate", options.quorate, f"kubernetes,members=1,size={megabytes(gigabytes)}", options.large_seconds)
        rates.append(figures["operations_per_second"])
        yield row([f"{gigabytes:g} GB", f"{rates[-1] / rates[0]:.2f}", *cells(figures, LARGE_COLUMNS)])


def filled(runner: Runner) -> tuple[Path, Result]:
    """The directory and the figures of its fill. The earlier build writes it, so that both can open it."""
    options = runner.options
    directory: Path = options.filled or runner.scratch / "filled"
    # The member's peer URL is part of its data.
    wanted, note = {"megabytes": megabytes(options.join_gigabytes), "port": options.port}, directory / "filled.json"
    if not note.exists():
        directory.mkdir(parents=True, exist_ok=True)
        if any(directory.iterdir()):
            raise Failed(f"{directory} is neither empty nor completely filled: remove it, or give another --filled")
        need_disk(directory, options.join_gigabytes * 1e9 * STORED_PER_BYTE, "--join-gigabytes")
        name, server = next(iter(runner.servers("before", options.before).items()))
        note.write_text(json.dumps(runner.measure("fill", name, server, directory, f"-megabytes={wanted['megabytes']}") | wanted))
    figures: Result = json.loads(note.read_text())
    if figures | wanted != figures:
        raise Failed(f"{directory} has {figures['megabytes']} MB and port {figures['port']}: give those, or another --filled")
    return directory, figures | {"stored_bytes": sum(file.lstat().st_blocks * 512 for file in directory.rglob("*"))}


def fill(runner: Runner) -> Iterator[str]:
    _, figures = filled(runner)
    yield from head("MB of values", "MB on disk", "Seconds", "Member's CPU, s")
    yield row([digits(value) for value in (figures["megabytes"], figures["stored_bytes"] / 1e6, figures["seconds"], figures["cpu_seconds"])])


def join(runner: Runner) -> Iterator[str]:
    options, (directory, state), times = runner.options, filled(runner), {}
    # An earlier build may stage the snapshot uncompressed.
    staged_bytes = options.join_gigabytes * 1e9 if options.before else 0
    need_disk(runner.scratch, 2 * state["stored_bytes"] + staged_bytes, "--join-gigabytes")
    flags = f"-megabytes={state['megabytes']}", f"-rate={options.join_rate}", f"-limit={options.join_limit}s"
    yield from head("Server", f"Seconds to join {options.join_gigabytes:g} GB", "Equal hashes", columns=JOIN_COLUMNS)
    for name, server in reversed(runner.servers("before", options.before).items()):
        copy = runner.scratch / f"join-{name}"
        subprocess.run(["cp", "--archive", "--reflink=auto", str(directory), str(copy)], check=True)
        # Otherwise the copy is written back during the join.
        subprocess.run(["sync", "--file-system", str(copy)], check=True)
        result = runner.measure("join", name, server, copy, *flags)
        if result["joined"]:
            times[name] = result["seconds"]
        verdict = [digits(result["seconds"]), yes(result["equal_hashes"])] if result["joined"] else [f"over {options.join_limit}", ""]
        yield row([name, *verdict, *cells(result, JOIN_COLUMNS)])
    if len(times) == 2:
        yield row(["ratio", f"{times['Quorate'] / times['before']:.2f}", "", *cells({}, JOIN_COLUMNS)])


PARTS: dict[str, Callable[[Runner], Iterator[str]]] = {part.__name__: part for part in (steady, most, leases, resume, large, fill, join)}
# Each size's flag, its default, its value with --smoke, and its meaning.
SIZES: tuple[tuple[str, float, float, str], ...] = (
    ("nodes", 100_000, 500, "steady"),
    ("steady-seconds", 600, 2, "steady"),
    ("pod-megabytes", 12, 1, "steady, most, leases: the pods beside the nodes; a list reads up to 6 MB of them"),
    ("first-nodes", 40_000, 200, "most: where Quorate's search begins"),
    ("etcd-first-nodes", 10_000, 100, "most: where etcd's search begins"),
    ("probes", 4, 2, "most: runs of each server"),
    ("probe-seconds", 15, 2, "most"),
    ("leases", NODES_MAX, 2000, "leases"),
    ("leases-seconds", 60, 1, "leases"),
    ("history-megabytes", 120, 2, "resume"),
    ("small-gigabytes", 2.0, 0.002, "large"),
    ("large-gigabytes", 100.0, 0.01, "large"),
    ("large-seconds", 40, 1, "large: of each run"),
    ("join-gigabytes", 20.0, 0.05, "fill, join"),
    ("join-rate", 1000, 100, "join: puts of 6 KB a second"),
    ("join-limit", 600, 120, "join: seconds after which a member is given up"),
)


def program(text: str) -> Path:
    if not Path(text).is_file():
        raise argparse.ArgumentTypeError(f"there is no program {text}")
    return Path(text).resolve()


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("quorate", type=program, help="a release build")
    parser.add_argument("parts", nargs="+", choices=PARTS, metavar="part", help="run in the given order")
    parser.add_argument("--etcd", type=program, help="etcd 3.7.2")
    parser.add_argument("--before", type=program, help="an earlier build of Quorate")
    parser.add_argument("--json", type=Path, default=Path("kubernetes-scale.jsonl"), help="default: %(default)s")
    parser.add_argument("--dir", type=Path, help="for the members' data; default: the temporary directory")
    parser.add_argument("--filled", type=Path, help="fill, join: keep the filled member here, and use it again")
    parser.add_argument("--port", type=int, default=24890, help="resume, fill, join: the first of four ports")
    parser.add_argument("--smoke", action="store_true", help="make every default size tiny")
    for flag, default, _, meaning in SIZES:
        parser.add_argument(f"--{flag}", type=type(default), metavar="N", help=f"{meaning}; default: {default:g}")
    options = parser.parse_intermixed_args()
    given: dict[str, Any] = vars(options)
    for flag, default, tiny, _ in SIZES:
        name = flag.replace("-", "_")
        if given[name] is None:
            given[name] = tiny if options.smoke else default
        if not given[name] > 0:
            parser.error(f"--{flag} must be above 0")
    if "fill" in options.parts and not options.filled:
        parser.error("fill needs --filled, or its result would be removed")
    return options


def main() -> None:
    options, failed = parse_options(), []
    print(f"On {machine()}.")
    for part in options.parts:
        print(f"\n### {part}\n", flush=True)
        # One directory for each part, so that a failed one leaves its disk space to the next.
        with tempfile.TemporaryDirectory(prefix="quorate-scale-", dir=options.dir) as scratch:
            try:
                for line in PARTS[part](Runner(options, Path(scratch).resolve())):
                    print(line, flush=True)
            except (Failed, subprocess.CalledProcessError) as failure:
                print(failure, file=sys.stderr)
                for log in sorted(Path(scratch).glob("*/*.log")):
                    print(f"{log.name}:", *log.read_text(errors="replace").splitlines()[-5:], sep="\n", file=sys.stderr)
                failed.append(part)
    if failed:
        raise SystemExit(f"failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
