"""Every mode meets the mishaps that can befall it, on real processes.

Each cell asserts that `ctl doctor` names the trouble, that the remedy of docs/book/troubleshooting.md works, and that every acknowledged write is
there afterwards. A cell runs in a mount and a network namespace of its own.
"""
import os
import random
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from members import scratch

from .modes import MODES
from .troubles import MISHAPS

HERE = Path(__file__).resolve().parent
CELL_SECONDS = 600
SIDE_BY_SIDE = 4
CELLS = [f"{mode}/{mishap}" for mode in MODES for mishap in MISHAPS if mode in MISHAPS[mishap].modes]


def run_cell(binary: Path, clock_library: Path, cell: str) -> tuple[str, bool]:
    unshare = ["unshare", "--mount", "--net", "--pid", "--kill-child", *([] if os.geteuid() == 0 else ["--map-root-user"])]
    began = time.monotonic()
    with scratch("quorate-mishap-") as home:
        line = [*unshare, sys.executable, "-B", "-m", "mishaps.cell", binary, clock_library, home, cell]
        try:
            done = subprocess.run(line, cwd=HERE.parent, check=False, timeout=CELL_SECONDS, capture_output=True, text=True)
            passed, said = done.returncode == 0, done.stdout + done.stderr
        except subprocess.TimeoutExpired:
            passed, said = False, f"not done in {CELL_SECONDS} s\n"
    print(f"{'' if passed else said}{cell}: {time.monotonic() - began:.0f} s", flush=True)
    return f"mishaps/{cell}", passed


def run(binary: Path, only: str = "", parts: int = 1, seed: int = 0) -> Iterator[tuple[str, bool]]:
    """One of `parts` shares of the cells that match `only`. Successive seeds take turns."""
    cells = [cell for cell in CELLS if re.search(only, cell)]
    random.Random(0).shuffle(cells)
    with tempfile.TemporaryDirectory(prefix="quorate-mishaps-") as home, ThreadPoolExecutor(SIDE_BY_SIDE) as pool:
        clock_library = Path(home) / "clock.so"
        subprocess.run(["cc", "-std=gnu23", "-shared", "-fPIC", "-o", clock_library, HERE / "clock.c", "-ldl"], check=True)
        yield from pool.map(lambda cell: run_cell(binary, clock_library, cell), cells[seed % parts::parts])
