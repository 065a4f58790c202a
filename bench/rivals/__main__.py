"""The command line: `python3 -m bench.rivals PROGRAM PART`, from the root of the checkout."""
import argparse
import os
import shutil
from pathlib import Path

from . import __doc__ as description
from . import prediction, recovery, timing, tuning
from .trials import Plan

PARTS = {"timing": timing.run, "prediction": prediction.run, "recovery": recovery.run, "tuning": tuning.run}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python3 -m bench.rivals", description=description)
    parser.add_argument("program", type=Path, help="the quorate to measure")
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("--seed", type=int, default=100, help="the seed of the first round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--jobs", type=int, default=6, help="clusters that run at once")
    given = parser.parse_args()
    program = given.program.resolve()
    missing = [name for name in (str(program), "cc", "ip", "setpriv", "vde_switch", "wirefilter") if not shutil.which(name)]
    if missing:
        parser.error(f"not found: {', '.join(missing)}")
    if os.geteuid() != 0:
        parser.error("namespaces need root")
    if min(given.rounds, given.jobs) < 1:
        parser.error("--rounds and --jobs are at least 1")
    PARTS[given.part](Plan(program, range(given.seed, given.seed + given.rounds), given.jobs))


if __name__ == "__main__":
    main()
