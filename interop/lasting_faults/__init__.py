"""One member of three gets a fault that lasts, while clients write at the other two, and one at all three.

docs/robustness.md describes the method. A row is a fault and the ill member's role. A cell is a row
at one server, and runs in mount, network and process namespaces of its own.
"""
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from .faults import FAULTS
from .outcome import ETCD, QUORATE, Outcome, table

HERE = Path(__file__).resolve().parent
CELL_SECONDS = 600
# A cell mostly waits.
SIDE_BY_SIDE = 6
LOG_BYTES_SHOWN = 2500
ROWS = [f"{name}/{role}" for name, fault in FAULTS.items() for role in fault.roles]


@dataclass(frozen=True)
class Programs:
    servers: dict[str, Path]
    paced: Path
    slow_sync: Path


def run_cell(programs: Programs, pace_ms: int, row: str, server: str) -> tuple[Outcome | None, bool]:
    """Returns the outcome, and whether the cell passes. etcd's outcome is reported, and not judged."""
    unshare = ["unshare", "--mount", "--net", "--pid", "--mount-proc", "--kill-child", *([] if os.geteuid() == 0 else ["--map-root-user"])]
    began = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="quorate-fault-") as home:
        # Under this name Quorate takes etcd's flags without a command.
        link = Path(home) / "etcd"
        link.symlink_to(programs.servers[server])
        line = [*unshare, sys.executable, "-B", "-m", "lasting_faults.cell", server, link, programs.paced, programs.slow_sync, home, str(pace_ms), row]
        try:
            done = subprocess.run(line, cwd=HERE.parent, check=False, timeout=CELL_SECONDS, capture_output=True, text=True)
        except subprocess.TimeoutExpired:
            done = subprocess.CompletedProcess(line, 1, "", f"not done in {CELL_SECONDS} s\n")
        outcome = Outcome(**json.loads(done.stdout)) if done.stdout else None
        passed = done.returncode == 0 and outcome is not None and (server == ETCD or not outcome.violations())
        logs = [f"--- {log.name}\n{log.read_text(errors='replace')[-LOG_BYTES_SHOWN:]}\n" for log in sorted(Path(home).glob("*.log"))]
    details = "" if passed else "".join([*logs, done.stderr])
    summary = f"; pause {outcome.pause_seconds:.2f} s; {outcome.failed} of {outcome.puts} puts failed {outcome.errors or ''}, {outcome.failed_at_all} with all endpoints; {outcome.fate()}" if outcome else ""
    print(f"{details}{row} at {server}: {time.monotonic() - began:.0f} s{summary}", flush=True)
    return outcome, passed


def job(options: Namespace, etcd: Callable[[], Path], paced: Callable[[], Path]) -> Iterator[tuple[str, bool]]:
    """Runs one of `--fault-parts` shares of the rows. Successive seeds take turns."""
    rows = [row for row in ROWS if re.search(options.fault_only, row)][options.seed % options.fault_parts::options.fault_parts]
    assert rows, f"no row is chosen; the rows are {', '.join(ROWS)}"
    servers = ({ETCD: etcd()} if options.fault_etcd else {}) | {QUORATE: options.binary}
    cells = [(row, server) for _ in range(options.fault_rounds) for row in rows for server in servers]
    outcomes: dict[str, dict[str, list[Outcome]]] = {row: {server: [] for server in servers} for row in rows}
    with tempfile.TemporaryDirectory(prefix="quorate-faults-") as home, ThreadPoolExecutor(SIDE_BY_SIDE) as pool:
        programs = Programs(servers, paced(), Path(home) / "slow_sync")
        subprocess.run(["cc", "-std=gnu23", "-pthread", "-o", programs.slow_sync, HERE / "slow_sync.c"], check=True)
        for (row, server), (outcome, passed) in zip(cells, pool.map(lambda cell: run_cell(programs, options.fault_pace, *cell), cells), strict=True):
            if outcome:
                outcomes[row][server].append(outcome)
            yield f"lasting-faults/{row}/{server}", passed
    print(table(outcomes, list(servers)))
