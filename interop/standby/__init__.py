"""A standby beside a real etcd or Quorate: `stories` and `of_quorate` check it, and `rate` measures it."""
import argparse
from collections.abc import Callable, Iterator
from pathlib import Path

from members import scratch

from . import of_quorate, rate, stories
from .clusters import Clusters


def job(options: argparse.Namespace, etcd: Path, differential: Callable[[], Path]) -> Iterator[tuple[str, bool]]:
    etcd, port = etcd.resolve(), options.port + 200
    if options.standby_rate:
        yield "standby/rate", rate.keeps_up(options.binary, etcd, port, options.standby_rate)
        return
    for story, kind, size in ((stories.kills, Clusters, 3), (stories.mishaps, Clusters, 1), (of_quorate.mirror, of_quorate.QuorateClusters, 3)):
        with scratch("quorate-standby-") as home, kind(options.binary, etcd, Path(home), port, size) as both:
            try:
                story(both, stories.Load(both, differential(), options.seed, options.standby_entries))
                print(f"seed={options.seed} snapshots={both.logged(both.standbys, 'loaded a base')}")
                both.check_source()
                yield f"standby/{story.__name__}", True
            except AssertionError as error:
                print(f"seed={options.seed}", repr(error), both.last_words(), sep="\n")
                yield f"standby/{story.__name__}", False
