"""`quorate bench` by TiKV's API: it follows regions, checks answers, and leaves the cluster as it was."""
import concurrent.futures
import contextlib
import json
import os
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from book import blocks_of_job
from harness.processes import until
from shipping.programs import run, run_block

from .cluster import RAW, TXN, Cluster, running, stores

PREFIX = "/quorate-bench/"
SCHEMES = {"tikv://": RAW, "tikv+txn://": TXN, "tikv+1pc://": TXN}
BRIEFLY = ["--rounds=1", "--seconds=1"]
# Eight clients collide on twenty keys.
LOADS = ["mixed,clients=8,keys=20", "mixed,clients=8,keys=1000,span=300", "swap,clients=8,keys=1"]


def objects(binary: Path, *arguments: str) -> list[Any]:
    said = subprocess.run([binary, "bench", "-w", "json", *BRIEFLY, *arguments], check=True, stdout=subprocess.PIPE, timeout=300).stdout
    return [json.loads(line) for line in said.splitlines()]


def refuses(binary: Path, words: str, *arguments: str) -> None:
    done = subprocess.run([binary, "bench", *BRIEFLY, *arguments], check=False, capture_output=True, text=True, timeout=300)
    assert done.returncode and words in done.stderr, f"bench {arguments}: expected {words!r}, got {done.returncode}: {done.stderr}"


def raw(binary: Path, cluster: Cluster, *arguments: str) -> str:
    return run(binary, "ctl", "--endpoints", cluster.address, "--command-timeout=30s", "raw", *arguments, "--api-version", "2", errors="replace")


def follows_regions(binary: Path, cluster: Cluster, scheme: str) -> None:
    """The first endpoint is dead. A run refuses a prefix that has keys, so each shows that the one before has cleared them."""
    low, middle = (SCHEMES[scheme] + PREFIX.encode() + digits for digits in (b"", b"0000000010"))
    with concurrent.futures.ThreadPoolExecutor() as pool:
        dead = f"127.0.0.1:{cluster.port + 2 * len(cluster.endpoints)}"
        bench = pool.submit(objects, binary, f"it={scheme}{dead},{cluster.address}", *(f"--load={load}" for load in LOADS))
        while not bench.done():
            cluster.split(middle)
            cluster.transfer_leader(low)
            cluster.merge(low, middle)
    assert [row["load"] for row in bench.result()] == LOADS
    figures = [row["clusters"][0]["figures"] for row in bench.result()]
    assert all(one["operations_per_second"]["median"] > 0 for one in figures), figures
    assert any(one["retries"]["median"] > 0 for one in figures), "no request met a region that had changed"


@contextlib.contextmanager
def endless(binary: Path, cluster: Cluster, scheme: str, load: str) -> Iterator[subprocess.Popen[str]]:
    """A bench whose keys have been written."""
    before = cluster.commands_applied()
    line = [binary, "bench", f"it={scheme}{cluster.address}", "--seconds=600", f"--load={load}"]
    with subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as process:
        try:
            until(lambda: cluster.commands_applied() > before + 100, "the load")
            yield process
        finally:
            process.kill()


def fails(process: subprocess.Popen[str], words: str) -> None:
    said = process.communicate(timeout=120)[1]
    assert process.returncode and re.search(words, said) and "are left" not in said, said


def cleans_up_after_failures(binary: Path, cluster: Cluster) -> None:
    for scheme in ("tikv://", "tikv+txn://"):
        with endless(binary, cluster, scheme, "put,clients=20,keys=100") as process:
            process.send_signal(signal.SIGINT)
            fails(process, "interrupted")
    with endless(binary, cluster, "tikv://", "swap,clients=1,keys=1") as process:
        # The client's own key is the last.
        listed = raw(binary, cluster, "scan", "--prefix", PREFIX)
        raw(binary, cluster, "put", re.findall(PREFIX + r"\d+/k+", listed)[-1], "tampered")
        fails(process, "another value")
    with endless(binary, cluster, "tikv+txn://", "put,clients=20,keys=1000") as process:
        member = cluster.stores()[cluster.leader(TXN + PREFIX.encode()) or 0]
        cluster.kill(member)
        fails(process, "")
        cluster.start(member)
        cluster.await_health(member)
    objects(binary, f"raw=tikv://{cluster.address}", f"txn=tikv+txn://{cluster.address}", "--load=get,clients=1,keys=1,rate=5")


def check_running(binary: Path, port: int) -> None:
    with stores(binary, port) as cluster:
        neighbours = ["/mine/1", "/quorate-bench.", "/quorate-bench0"]
        for key in neighbours:
            raw(binary, cluster, "put", key, "kept")
        for scheme in SCHEMES:
            follows_regions(binary, cluster, scheme)
        cleans_up_after_failures(binary, cluster)
        refuses(binary, "/mine/ has keys", f"it=tikv://{cluster.address}", "--prefix=/mine/")
        refuses(binary, "watch is not for TiKV", f"it=tikv://{cluster.address}", "--load=watch")
        assert raw(binary, cluster, "scan", "--prefix", "/").split() == [word for key in neighbours for word in (key, "kept")]
    with running([binary, "server"], port, size=1) as cluster:
        refuses(binary, "does not answer as TiKV's placement driver", f"it=tikv://{cluster.address}")
        run(binary, "ctl", "--endpoints", cluster.address, "put", "/pd/cluster_id", "7")
        refuses(binary, "put tikv:// before", f"forgotten={cluster.address}")


def check_book(binary: Path, port: int) -> None:
    with stores(binary, port) as cluster:
        (cluster.home / "quorate").symlink_to(binary)
        compare, beside_floor = blocks_of_job("bench.md", "tikv")
        path = f"{cluster.home}:{os.environ['PATH']}"
        run_block(f"exec > table.md\n{compare}", cluster.home, PATH=path, ETCD=cluster.address, PD=cluster.address)
        table = (cluster.home / "table.md").read_text()
        assert re.search(r"operations / s( \| \d\S*){3}", table), table
        run_block(f"exec > figures.json\n{beside_floor}", cluster.home, PATH=path)
        floor, *loads = map(json.loads, (cluster.home / "figures.json").read_text().splitlines())
        costs = [one["figures"]["cpu_us"]["median"] for load in loads for one in load["clusters"]]
        assert len(costs) == 4 and min(floor["floor"]["call_cpu_us"], *costs) > 0, (floor, loads)
