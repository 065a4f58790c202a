"""A standby beside a real etcd: `stories` checks it, and `rate` measures it."""
import argparse
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from members import scratch

from . import rate, stories
from .clusters import Clusters


def job(options: argparse.Namespace, etcd: Path, differential: Callable[[], Path]) -> Iterator[tuple[str, bool]]:
    etcd, port = etcd.resolve(), options.port + 200
    if options.standby_rate:
        yield "standby/rate", rate.keeps_up(options.binary, etcd, port, options.standby_rate)
        return
    program = differential()

    def passes(story: Callable[[Clusters, stories.Load], None], size: int, port: int) -> tuple[str, bool]:
        name, begun = f"standby/{story.__name__}", time.monotonic()
        with scratch("quorate-standby-") as home, Clusters(options.binary, etcd, Path(home), port, size) as both:
            try:
                story(both, stories.Load(both, program, options.seed, options.standby_entries))
                both.check_source()
            except AssertionError as error:
                print(f"{name} seed={options.seed}", repr(error), both.last_words(), sep="\n")
                return name, False
            print(f"{name} seed={options.seed} snapshots={both.logged(both.standbys, 'loaded a base')} seconds={time.monotonic() - begun:.0f}")
        return name, True

    # Both mostly wait.
    with ThreadPoolExecutor() as pool:
        yield from pool.map(passes, (stories.kills, stories.mishaps), (3, 1), (port, port + 20))
