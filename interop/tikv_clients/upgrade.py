"""Three members and a joined store go from the release before to this build and back, under load."""
import collections
import itertools
import subprocess
import threading
from collections.abc import Iterable
from pathlib import Path

from harness.processes import until

from .cluster import WAIT_SECONDS, Cluster, stores
from .faults import account

JOINED = 3
# How many raw puts and transfers are acknowledged after each restart, at least.
WRITES_PER_STEP = 10


def ctl(binary: Path, address: str, *words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([binary, "ctl", "--endpoints", address, *words], capture_output=True, text=True, timeout=2 * WAIT_SECONDS, check=False)


class RawWriter(threading.Thread):
    """Puts new keys into two regions. Each is its own value."""

    def __init__(self, binary: Path, address: str) -> None:
        super().__init__(daemon=True)
        self.binary, self.address, self.is_over = binary, address, threading.Event()
        self.acknowledged: list[str] = []
        self.failed = 0

    def run(self) -> None:
        for number in itertools.count():
            key = f"{'az'[number % 2]}/{number}"
            if ctl(self.binary, self.address, "raw", "put", key, key).returncode == 0:
                self.acknowledged.append(key)
            else:
                self.failed += 1
            if self.is_over.wait(0.05):
                return

    def check(self) -> None:
        self.is_over.set()
        self.join()
        scanned = ctl(self.binary, self.address, "raw", "scan", "a", "{", "--command-timeout", "30s")
        assert scanned.returncode == 0, scanned.stderr
        words = scanned.stdout.split()
        stored = dict(zip(words[::2], words[1::2], strict=True))
        lost = [key for key in self.acknowledged if stored.get(key) != key]
        assert not lost, f"acknowledged raw puts are lost: {lost[:10]}"


class Upgrade:
    """The cluster, its two builds and its loads."""

    def __init__(self, cluster: Cluster, before: Path, binary: Path) -> None:
        self.cluster, self.before, self.binary = cluster, before, binary
        self.raw, self.bank_output = RawWriter(binary, cluster.address), cluster.home / "bank.txt"
        self.restarts = 0

    def writes(self) -> tuple[int, int]:
        return len(self.raw.acknowledged), self.bank_output.read_text().count("commit ")

    def await_writes(self, what: str) -> None:
        raw, transfers = self.writes()
        until(lambda: self.writes()[0] >= raw + WRITES_PER_STEP, f"raw puts {what}")
        until(lambda: self.writes()[1] >= transfers + WRITES_PER_STEP, f"transfers {what}")

    def restart(self, build: Path, member: int) -> None:
        process = self.cluster.processes[member]
        if process.poll() is None:
            process.terminate()
            assert process.wait(2 * WAIT_SECONDS) == 0, f"n{member} stopped with {process.returncode}"
        self.cluster.command = [build, *self.cluster.command[1:]]
        self.cluster.start(member)

    def roll(self, build: Path, members: Iterable[int]) -> None:
        for member in members:
            for number, process in self.cluster.processes.items():
                assert process.poll() is None, f"n{number} ended with {process.returncode}"
            self.restart(build, member)
            self.cluster.await_health(member)
            self.await_writes(f"after the restart of n{member}")
            self.restarts += 1

    def expect(self, words: str, *verb: str) -> None:
        def is_said() -> bool:
            done = ctl(self.binary, self.cluster.endpoints[0], *verb)
            return words in done.stdout + done.stderr

        until(is_said, f"{words!r} from {' '.join(verb)}")

    def reshape(self, number: int) -> None:
        """Commands and a snapshot pass between the builds."""
        self.cluster.split(account(number))
        self.cluster.move_leader_replica(account(number))

    def run(self, level: int) -> None:
        self.await_writes("before the upgrade")
        self.roll(self.binary, [0, JOINED])
        self.reshape(100)
        self.roll(self.binary, [1, 2])
        self.reshape(50)
        self.expect(f"feature level {level}\n", "upgrade", "status")
        self.roll(self.before, [JOINED, 0])
        self.cluster.merge(account(50), account(100))
        self.roll(self.before, [1, 2])
        self.roll(self.binary, [0, 1, 2])
        if level < 9:
            self.finalize(level)
        else:
            self.roll(self.binary, [JOINED])
        self.roll(self.binary, [0])

    def finalize(self, level: int) -> None:
        """A store of the earlier build keeps the level down, and is refused once it has risen."""
        self.expect(f"supports level {level} at most", "upgrade", "finalize", "9")
        self.roll(self.binary, [JOINED])
        self.expect("feature level 9\n", "upgrade", "finalize", "9")

        self.restart(self.before, JOINED)
        assert self.cluster.processes[JOINED].wait(WAIT_SECONDS) != 0, "a store of the earlier build has joined"
        assert "supports feature level 9" in (self.cluster.home / f"n{JOINED}.log").read_text()
        self.restart(self.binary, JOINED)
        self.cluster.await_health(JOINED)


def check(before: Path, level: int, binary: Path, bank: list[str | Path], port: int) -> None:
    with stores(before, port) as cluster:
        cluster.add_stores(1)
        upgrade = Upgrade(cluster, before, binary)
        until(lambda: ctl(before, cluster.address, "region", "split", "m").returncode == 0, "a split of the raw keys")
        with open(upgrade.bank_output, "wb") as file, subprocess.Popen([*bank, cluster.address], stdin=subprocess.PIPE, stdout=file) as process:
            try:
                upgrade.raw.start()
                upgrade.run(level)
                process.communicate(timeout=90)
            finally:
                upgrade.raw.is_over.set()
                process.kill()
        upgrade.raw.check()
        lines = upgrade.bank_output.read_text().splitlines()
        counts = collections.Counter(line.split()[0] for line in lines if line)
        print(f"restarts={upgrade.restarts} raw_puts={len(upgrade.raw.acknowledged)} failed_raw_puts={upgrade.raw.failed} bank={dict(counts)}", flush=True)
        assert process.returncode == 0, f"the bank's audits failed: {[line for line in lines if line.startswith('FAILED')][:5]}"
