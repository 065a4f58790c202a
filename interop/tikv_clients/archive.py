"""The archive of regions: beside stores of an earlier release, and under client-go's bank and faults."""
import json
import random
import subprocess
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from harness.processes import until
from members import scratch

from . import faults
from .cluster import RAW, WAIT_SECONDS, Cluster, stores
from .upgrade import ctl

EPOCH, MILLISECOND = datetime.fromtimestamp(0, UTC), timedelta(milliseconds=1)
LOGICAL_BITS = 18
# A restored member's ports come after those of the source.
RESTORED_PORT_OFFSET = 10
BANK_TOTAL = 200 * 1000


def said(done: subprocess.CompletedProcess[str]) -> str:
    assert done.returncode == 0, f"{done.args}: {done.stderr}"
    return done.stdout


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Archive:
    """A directory with one history."""

    def __init__(self, binary: Path, home: Path) -> None:
        self.binary, self.home = binary, home
        self.flags = [f"--archive-to={home / 'archive'}", "--archive-interval=500ms"]

    def call(self, verb: str, *more: str | Path) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.binary, "archive", verb, self.home / "archive", *more], capture_output=True, text=True, timeout=2 * WAIT_SECONDS, check=False)

    def ranges(self, part: str) -> list[range]:
        """The restorable Unix milliseconds of `stretches`, which are etcd's keys, or of `regions`."""
        rows = json.loads(self.call("list", "-w=json").stdout or '{"histories": [{}]}')["histories"][0].get(part, [])
        ends = [[(datetime.fromisoformat(row[end]) - EPOCH) // MILLISECOND for end in ("fromTime", "toTime")] for row in rows if row["kind"] == "restorable"]
        return [range(first, last + 1) for first, last in ends]

    def undated(self) -> list[range]:
        """The Unix milliseconds at which the state of etcd's keys is not known, as around an election."""
        names = [path.name.split("-") for path in self.home.glob("archive/*/undated/0*")]
        return [range(int(since) + 1, int(last) + 1) for _, _, since, last in names]

    def await_increment(self) -> int:
        """The regions' last restorable time, once it has changed."""
        known = self.ranges("regions")[-1:]
        until(lambda: self.ranges("regions")[-1:] != known, "an increment")
        return self.ranges("regions")[-1][-1]

    def await_moment(self, began: int) -> int:
        """A restorable time after `began`."""
        found: list[int] = []

        def is_found() -> bool:
            keys, regions = self.ranges("stretches")[-1:], self.ranges("regions")[-1:]
            found[:] = [min(one[-1], other[-1]) for one, other in zip(keys, regions, strict=False) if max(began, one.start, other.start) < min(one.stop, other.stop)]
            return bool(found)

        until(is_found, "the archive to catch up")
        return found[0]

    def restored(self, time_ms: int, port: int, *verb: str) -> str:
        """What a command of `ctl` prints in a cluster that is restored to that time. Kills delay rounds, so raw keys may be older."""
        with scratch(prefix="quorate-restored-") as home:
            cluster = Cluster([self.binary, "server", "--tikv"], Path(home), port + RESTORED_PORT_OFFSET, 1)
            data_dir, peer = cluster.home / "n0", cluster.peer(0)
            said(self.call("restore", "--to-time", (EPOCH + time_ms * MILLISECOND).isoformat(), "--accept-older", "--name=n0", "--data-dir", data_dir,
                           f"--initial-cluster=n0={peer}", f"--initial-advertise-peer-urls={peer}"))
            cluster.start(0)
            try:
                until(lambda: not (data_dir / "member/quorate/restore.regions").exists(), "the regions to be loaded")
                return said(ctl(self.binary, cluster.address, *verb))
            finally:
                cluster.kill(0)


def check_mixed(before: Path, binary: Path, port: int) -> None:
    """A store of the earlier release is named, and the archive is whole after its upgrade."""
    with stores(before, port) as cluster:
        archive = Archive(binary, cluster.home)

        def succeeds(*verb: str) -> None:
            until(lambda: ctl(binary, cluster.address, *verb).returncode == 0, " ".join(verb))

        def upgrade(member: int) -> None:
            cluster.kill(member)
            cluster.command = [binary, "server", "--tikv", *archive.flags]
            cluster.start(member)
            cluster.await_health(member)

        def is_named() -> bool:
            """Only the leader archives, and placement may move a region's leader away again."""
            ctl(binary, cluster.address, "move-leader", f"{new_member:x}")
            if cluster.leader(RAW) != old_store:
                cluster.pd("operators", {"name": "transfer-leader", "region_id": cluster.region(RAW)["id"], "to_store_id": old_store})
            return "a store of an earlier release leads a region" in ctl(binary, cluster.address, "doctor").stdout

        succeeds("raw", "put", "before", "1")
        old_store = next(store for store, member in cluster.stores().items() if member == 2)
        listed = json.loads(said(ctl(binary, cluster.address, "member", "list", "-w=json")))["members"]
        new_member = next(member["ID"] for member in listed if member["name"] == "n0")
        upgrade(0)
        upgrade(1)
        until(is_named, "the doctor to name the earlier store")
        succeeds("raw", "put", "mixed", "2")
        upgrade(2)
        # The second increment has begun after the put, and its raw keys count before the third ends.
        ends = [archive.await_increment() for _ in range(3)]
        found = archive.restored(archive.await_moment(ends[-1]), port, "raw", "scan")
        assert found == "before\n1\nmixed\n2\n", found


def check_bank(binary: Path, bank: list[str | Path], port: int, restores: int, seed: int) -> None:
    """Restores to random times give the source's snapshots of those times."""
    with scratch(prefix="quorate-archive-") as home:
        archive = Archive(binary, Path(home))
        with stores(binary, port, 4, flags=[*archive.flags, "--archive-base-interval=10s"]) as cluster:
            output = cluster.home / "bank.txt"
            with open(output, "wb") as file, subprocess.Popen([*bank, cluster.address], stdin=subprocess.PIPE, stdout=file) as process:
                try:
                    until(lambda: "commit" in output.read_text(), "the first transfer")
                    first = archive.await_moment(now_ms())
                    faults.reshape_and_kill(cluster)
                    last = archive.await_moment(now_ms())
                    process.communicate(timeout=90)
                finally:
                    process.kill()
            regions, keys = archive.ranges("regions"), archive.ranges("stretches")
            assert len(regions) == 1, f"the archive of regions has a gap: {regions}"
            undated = archive.undated()
            known = [it for it in range(first, last) if any(it in one for one in keys) and not any(it in one for one in undated)]
            times = random.Random(seed).sample(known, restores)
            scan = ["transaction", "scan", "--api-version=2"]
            expected = [said(ctl(binary, cluster.address, *scan, f"--timestamp={((it + 1) << LOGICAL_BITS) - 1}")) for it in times]
            commits = output.read_text().count("commit ")
        for time_ms, snapshot in zip(times, expected, strict=True):
            words = archive.restored(time_ms, port, *scan).split()
            assert sum(int(value) for key, value in zip(words[::2], words[1::2], strict=True) if key.startswith("bank/")) == BANK_TOTAL, time_ms
            assert words == snapshot.split(), time_ms
        print(f"commits={commits} seconds={(last - first) // 1000} restores={restores} distinct={len(set(expected))}", flush=True)
