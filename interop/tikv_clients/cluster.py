"""Members on loopback, and the regions of their stores through PD's HTTP routes."""
import contextlib
import json
import os
import re
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from harness.processes import member_flags, spawn, until
from members import scratch
from shipping.programs import fetch, show_end

WAIT_SECONDS = 30
# The default keyspace of API V2.
RAW, TXN = b"r\0\0\0", b"x\0\0\0"

Region = dict[str, Any]


def memcomparable(key: bytes) -> bytes:
    """A key as regions' bounds have it: groups of eight bytes, each followed by 255 less its padding."""
    groups = [key[start:start + 8] for start in range(0, len(key) + 1, 8)]
    return b"".join(group.ljust(8, b"\0") + bytes([247 + len(group)]) for group in groups)


class Cluster:
    """Members of Quorate or etcd, each on two ports. Stores that join are numbered after them.

    `{member}` in the command stands for that number.
    """

    def __init__(self, command: Sequence[str | Path], home: Path, port: int, size: int) -> None:
        self.command, self.home, self.port = command, home, port
        self.endpoints = [f"127.0.0.1:{port + 2 * member}" for member in range(size)]
        self.peers = [self.peer(member) for member in range(size)]
        self.address = ",".join(self.endpoints)
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def peer(self, member: int) -> str:
        return f"http://127.0.0.1:{self.port + 2 * member + 1}"

    def start(self, member: int) -> None:
        client, peer = f"http://{self.endpoints[member]}", self.peer(member)
        founders = ",".join(f"n{number}={url}" for number, url in enumerate(self.peers))
        role = ["--initial-cluster", founders] if peer in self.peers else ["--tikv-join", ",".join(self.peers)]
        command = [str(word).replace("{member}", str(member)) for word in self.command]
        line = [*command, *member_flags(f"n{member}", self.home / f"n{member}", client, peer), *role]
        self.processes[member] = spawn(line, self.home / f"n{member}.log")

    def add_stores(self, count: int) -> range:
        """Stores that are not etcd members. Answers their numbers."""
        added = range(len(self.endpoints), len(self.endpoints) + count)
        for member in added:
            self.endpoints.append(f"127.0.0.1:{self.port + 2 * member}")
            self.start(member)
        until(lambda: set(added) <= set(self.stores().values()), "the new stores")
        return added

    def await_health(self, member: int) -> None:
        until(lambda: '"true"' in fetch(f"http://{self.endpoints[member]}/health"), f"the health of n{member}")

    def kill(self, member: int) -> None:
        process = self.processes.pop(member)
        process.kill()
        process.wait()

    def cpu_seconds(self) -> float:
        """Of all members since they started."""
        rows = [Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split() for process in self.processes.values()]
        return sum(int(row[11]) + int(row[12]) for row in rows) / os.sysconf("SC_CLK_TCK")

    def commands_applied(self) -> int:
        """By all stores, each since it started."""
        pages = "".join(fetch(f"http://{self.endpoints[member]}/metrics") for member in self.processes)
        return sum(map(int, re.findall(r"^quorate_store_commands_applied_total (\d+)", pages, re.MULTILINE)))

    def pd(self, route: str, body: object = None) -> Any:
        url = f"http://{self.endpoints[min(self.processes)]}/pd/api/v1/{route}"
        return json.loads(fetch(url, body, {"Content-Type": "application/json"}))

    def stores(self) -> dict[int, int]:
        """The member that has each store."""
        return {entry["store"]["id"]: self.endpoints.index(entry["store"]["address"]) for entry in self.pd("stores")["stores"]}

    def region(self, key: bytes) -> Region:
        """The region of a transactional or V2 key."""
        bound = memcomparable(key)
        for region in self.pd("regions")["regions"]:
            start, end = bytes.fromhex(region["start_key"]), bytes.fromhex(region["end_key"])
            if start <= bound and (bound < end or not end):
                return region
        raise OSError(f"no region has {key!r}")

    def operate(self, operator: Callable[[], dict[str, object]], is_done: Callable[[], bool], what: str) -> None:
        """Placement has operators of its own, and refuses or drops ours when they get in the way."""
        def attempt() -> bool:
            if not is_done():
                self.pd("operators", operator())
            return is_done()

        until(attempt, what)

    def starts_region(self, key: bytes) -> bool:
        return bytes.fromhex(self.region(key)["start_key"]) == memcomparable(key)

    def split(self, key: bytes) -> None:
        self.operate(
            lambda: {"name": "split-region", "region_id": self.region(key)["id"], "policy": "usekey", "keys": [memcomparable(key).hex()]},
            lambda: self.starts_region(key), f"a split at {key!r}")

    def split_raw(self, *keys: bytes) -> None:
        """At raw keys of API V1."""
        self.operate(
            lambda: {"name": "split-region", "keys": [key.hex() for key in keys]},
            lambda: set(keys) <= {bytes.fromhex(region["start_key"]) for region in self.pd("regions")["regions"]}, f"a split at {keys!r}")

    def merge(self, left: bytes, right: bytes) -> None:
        """Of the regions that have these keys, and of those that a split for load has put between them."""
        def operator() -> dict[str, object]:
            target = self.region(right)
            neighbours = [region["id"] for region in self.pd("regions")["regions"] if region["end_key"] == target["start_key"]]
            if not neighbours:
                raise OSError(f"no region ends where that of {right!r} starts")
            return {"name": "merge-region", "source_region_id": neighbours[0], "target_region_id": target["id"]}

        self.operate(operator, lambda: self.region(left)["id"] == self.region(right)["id"], f"a merge of {left!r} and {right!r}")

    def leader(self, key: bytes) -> int | None:
        return self.region(key).get("leader", {}).get("store_id")

    def replicas(self, key: bytes) -> set[int]:
        return {peer["store_id"] for peer in self.region(key)["peers"]}

    def transfer_leader(self, key: bytes) -> None:
        until(lambda: self.leader(key), f"a leader of {key!r}")
        target = min(self.replicas(key) - {self.leader(key)})
        self.operate(
            lambda: {"name": "transfer-leader", "region_id": self.region(key)["id"], "to_store_id": target},
            lambda: self.leader(key) == target, f"store {target} to lead {key!r}")

    def move_leader_replica(self, key: bytes) -> None:
        """To a store that has no replica of the region."""
        until(lambda: self.leader(key) and len(self.replicas(key)) == 3, f"three replicas of {key!r}")
        source, target = self.leader(key), min(set(self.stores()) - self.replicas(key))
        self.operate(
            lambda: {"name": "transfer-peer", "region_id": self.region(key)["id"], "from_store_id": source, "to_store_id": target},
            lambda: source not in self.replicas(key), f"a move of {key!r} from store {source} to {target}")


@contextlib.contextmanager
def running(command: Sequence[str | Path], port: int, size: int = 3, on_disk: bool = False) -> Iterator[Cluster]:
    """Healthy members. The ends of their logs are shown if the check fails, as it does when one has ended."""
    with (tempfile.TemporaryDirectory if on_disk else scratch)(prefix="quorate-tikv-") as home:
        cluster = Cluster(command, Path(home), port, size)
        try:
            for member in range(size):
                cluster.start(member)
            for member in range(size):
                cluster.await_health(member)
            yield cluster
            for member, process in cluster.processes.items():
                assert process.poll() is None, f"n{member} ended with {process.returncode}"
        except Exception:
            for log in sorted(cluster.home.glob("*.log")):
                show_end(log)
            raise
        finally:
            for member in list(cluster.processes):
                cluster.kill(member)


@contextlib.contextmanager
def stores(binary: Path, port: int, size: int = 3, on_disk: bool = False, flags: Sequence[str] = ()) -> Iterator[Cluster]:
    """Members of Quorate that serve TiKV's API."""
    with running([binary, "server", "--tikv", *flags], port, size, on_disk) as cluster:
        until(lambda: len(cluster.stores()) == size and cluster.leader(RAW) and cluster.leader(TXN), "stores and leaders")
        yield cluster
