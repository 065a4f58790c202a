"""A standby beside a real etcd or Quorate: `stories`, `mistakes`, `guards`, `trial` and `of_quorate` check it, and `rate` measures it."""
import argparse
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from members import scratch

from . import guards, mistakes, of_quorate, rate, stories, trial
from .clusters import Clusters


def job(options: argparse.Namespace, etcd: Path, differential: Callable[[], Path]) -> Iterator[tuple[str, bool]]:
    etcd, port = etcd.resolve(), options.port + 500
    if options.standby_rate:
        yield "standby/rate", rate.keeps_up(options.binary, etcd, port, options.standby_rate)
        return
    program = differential()

    def passes(story: Callable[[Clusters, stories.Load], None], kind: type[Clusters], size: int, port: int) -> tuple[str, bool]:
        name, begun = f"standby/{story.__name__}", time.monotonic()
        with scratch("quorate-standby-") as home, kind(options.binary, etcd, Path(home), port, size) as both:
            try:
                story(both, stories.Load(both, program, options.seed, options.standby_entries))
                both.check_source()
            except AssertionError as error:
                print(f"{name} seed={options.seed}", repr(error), both.last_words(), sep="\n")
                return name, False
            print(f"{name} seed={options.seed} snapshots={both.logged(both.standbys, 'loaded a base')} seconds={time.monotonic() - begun:.0f}")
        return name, True

    plans = [(stories.kills, Clusters, 3, port), (stories.mishaps, Clusters, 1, port + 20), (mistakes.mistakes, Clusters, 1, port + 50)]
    plans += [(guards.rehearsal, Clusters, 1, port + 56), (guards.learner_life, Clusters, 1, port + 62)]
    if " 3.4." not in subprocess.check_output([etcd, "--version"], text=True):
        plans += [(trial.as_client, Clusters, 1, port + 68), (trial.client_refusals, Clusters, 1, port + 74)]
    if not options.standby_etcd:
        plans.append((of_quorate.mirror, of_quorate.QuorateClusters, 3, port + 30))
    # They mostly wait.
    with ThreadPoolExecutor() as pool:
        yield from pool.map(lambda plan: passes(*plan), plans)
