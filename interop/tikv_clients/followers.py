"""Replica reads and stale reads, on three stores in three zones."""
from pathlib import Path

from harness.processes import until
from shipping.programs import run

from .cluster import stores

# The clients read a key on each side of this one.
BOUNDARY = b"f/2"


def check(binary: Path, port: int, kills: bool, *client: str | Path) -> None:
    """On one region, and then on two, with `kills` after the loss of a leader's store."""
    with stores(binary, port, flags=["--tikv-labels", "zone=z{member}"]) as cluster:
        print(run(*client, cluster.address), flush=True)
        cluster.split(BOUNDARY)
        if kills:
            until(lambda: cluster.leader(BOUNDARY), "a leader")
            cluster.kill(cluster.stores().get(cluster.leader(BOUNDARY) or 0, 0))
        print(run(*client, ",".join(cluster.endpoints[member] for member in cluster.processes)), flush=True)
