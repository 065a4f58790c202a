"""Runs trials side by side, and prints their results."""
import multiprocessing
import statistics
import sys
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Plan:
    program: Path
    seeds: range
    jobs: int

    def measure[Case, Result](self, trial: Callable[[Path, Case, int], Result], cases: Sequence[Case]) -> dict[Case, list[Result]]:
        """Runs each case with each seed. The cases of one seed start together, so a busy machine disturbs them alike."""
        work = [(trial, self.program, case, seed) for seed in self.seeds for case in cases]
        # A trial enters new namespaces, so its process is not used again. It is forked, so that all trials share the lock
        # in timing.py.
        with multiprocessing.get_context("fork").Pool(self.jobs, maxtasksperchild=1) as pool:
            results: list[Result] = pool.starmap(logged, work, chunksize=1)
        return {case: results[nth::len(cases)] for nth, case in enumerate(cases)}


def logged[Case, Result](trial: Callable[[Path, Case, int], Result], program: Path, case: Case, seed: int) -> Result:
    result = trial(program, case, seed)
    print(f"{trial.__name__}, {case}, seed {seed}: {result}", file=sys.stderr, flush=True)
    return result


def spread(values: Iterable[float]) -> str:
    """The median and the range."""
    ordered = sorted(values)
    return f"{statistics.median(ordered):.0f} ({ordered[0]:.0f} to {ordered[-1]:.0f})"


def print_table(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> None:
    for row in (columns, ["---"] * len(columns), *rows):
        print("|", " | ".join(map(str, row)), "|", flush=True)
