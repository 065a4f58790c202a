"""The job `kubeadm`: the book's pages, as they stand, on nodes with a real kubeadm, kubelet and containerd."""
import os
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from pathlib import Path

from shipping.programs import passes

from . import software
from .chart import Chart
from .hosts import check_machine, hosts
from .store import Moved, New
from .story import Story
from .upgraded import Upgraded

PARTS = ("new", "moved", "upgraded", "chart")


def check(part: str, options: Namespace, etcd: Callable[[], Path]) -> None:
    check_machine()
    os.umask(0o022)
    software.fetch()
    if part == "upgraded":
        software.fetch_other_releases()
    began = time.monotonic()
    with hosts(options.kubeadm_keep and options.kubeadm_keep / f"quorate-kubeadm-{part}") as made:
        plain = {"new": New, "upgraded": Upgraded, "chart": Chart}
        story: Story = Moved(made, options.binary, etcd()) if part == "moved" else plain[part](made, options.binary)
        try:
            story.tell(options.kubeadm_until)
        except Exception:
            for node in story.nodes:
                made.show(node)
            raise
    print(f"{part}: {time.monotonic() - began:.0f} s in all", flush=True)


def job(options: Namespace, etcd: Callable[[], Path]) -> Iterator[tuple[str, bool]]:
    for part in options.kubeadm_part or PARTS:
        yield f"kubeadm/{part}", passes(check, part, options, etcd)
