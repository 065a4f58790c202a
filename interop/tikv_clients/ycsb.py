"""go-ycsb's workloads on TiKV's raw and transactional APIs, and beside them on etcd."""
import re
from dataclasses import dataclass
from pathlib import Path

from shipping.programs import run

from .cluster import Cluster, running, stores

# The driver's default is 128 connections to each store, which leaves nothing to batch; the
# client's own default is 4.
DRIVERS = {
    "raw": ["tikv.type=raw", "tikv.conncount=4"],
    "raw-v2": ["tikv.type=raw", "tikv.apiversion=V2", "tikv.conncount=4"],
    "txn": ["tikv.type=txn", "tikv.conncount=4"],
    "etcd": [],
}
PHASES = [("load", "a"), *(("run", workload) for workload in "abce")]


@dataclass(frozen=True)
class Figures:
    rate: float
    cpu_micros: float


@dataclass(frozen=True)
class Ycsb:
    program: Path
    workloads: Path
    operations: int
    threads: int

    def phase(self, cluster: Cluster, driver: str, verb: str, workload: str) -> Figures:
        # Workload E scans one record unless told otherwise; YCSB's own definition has up to 100.
        settings = [f"recordcount={self.operations}", f"operationcount={self.operations}", f"threadcount={self.threads}",
                    "maxscanlength=100", "dataintegrity=true", "silence=false", f"table={driver}",
                    f"tikv.pd={cluster.address}", f"etcd.endpoints={cluster.address}", *DRIVERS[driver]]
        before = cluster.cpu_seconds()
        said = run(self.program, verb, "etcd" if driver == "etcd" else "tikv", self.workloads / f"workload{workload}", *settings, timeout=1200)
        spent = cluster.cpu_seconds() - before
        errors = [error for error in re.findall(r"^operation err: (.*)", said, re.MULTILINE) if not is_expected(driver, error)]
        assert not errors, f"{driver}, {verb} {workload}: {len(errors)} errors, such as {errors[0]}"
        finished = re.search(r"^finished in (\S+) s", said, re.MULTILINE)
        assert finished, said[-2000:]
        return Figures(self.operations / float(finished[1]), 1e6 * spent / self.operations)

    def phases(self, cluster: Cluster, driver: str) -> list[Figures]:
        return [self.phase(cluster, driver, verb, workload) for verb, workload in PHASES]


def is_expected(driver: str, error: str) -> bool:
    """The driver for etcd takes the count of a whole range for the length of its scan, and so rejects good answers."""
    return (driver == "txn" and "write conflict" in error) or (driver == "etcd" and "unexpected number of result" in error)


def check(ycsb: Ycsb, binary: Path, port: int, etcd: Path | None) -> None:
    """Each driver gets a new cluster of three members."""
    figures = {}
    for driver in ("raw", "raw-v2", "txn"):
        with stores(binary, port, on_disk=True) as cluster:
            figures[driver] = ycsb.phases(cluster, driver)
    if etcd:
        with running([etcd], port, on_disk=True) as cluster:
            figures["etcd"] = ycsb.phases(cluster, "etcd")
    print(f"{ycsb.operations} operations, {ycsb.threads} threads: operations a second, and microseconds of the servers' CPU for each")
    print(" " * 8 + "".join(f"{'load' if verb == 'load' else workload.upper():>16}" for verb, workload in PHASES))
    for driver, row in figures.items():
        print(f"{driver:8}" + "".join(f"{one.rate:9.0f}{one.cpu_micros:7.0f}" for one in row), flush=True)
