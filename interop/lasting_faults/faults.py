"""The faults. Each is made in the same way for etcd and for Quorate, and shows that it took effect."""
import contextlib
import errno
import mmap
import os
import re
import shutil
import signal
import threading
import time
from pathlib import Path

from .clients import Clients
from .cluster import ILL_PEER_PORT, PEER_LINK, REQUEST_ERRORS, Cluster, run

FILL_SECONDS = 5
# The free space at the fault's beginning, with which both servers work normally.
FILL_BYTES = 128 << 20
FILL_STEP_BYTES = 1 << 20
SLOW_SYNC_MS = 500
HUNG_SYNC_MS = 86_400_000
MARKED_VALUES = 20
MARKED_BYTES = 20_000
# A value in the middle, so that the damage cannot pass for a torn write.
DAMAGED_KEY = "marked/10"
DAMAGED_OFFSET = 100
DAMAGE_REPORT = re.compile(r"corrupt|damage|crc mismatch", re.IGNORECASE)
CRASH_SECONDS = 2
CRASHES_MIN = 3
THIN_LINK = ("tbf", "rate", "3mbit", "burst", "16kb", "latency", "100ms")
LARGE_BYTES = 1_400_000
LARGE_SECONDS = 60


class Fault:
    """No fault, which shows the method's own noise. Each other fault overrides what it needs."""

    title = "none"
    # A fault that begins with the member's restart has no row for a leader.
    roles: tuple[str, ...] = ("follower", "leader")

    def __init__(self, cluster: Cluster, clients: Clients) -> None:
        self.cluster = cluster
        self.clients = clients
        self.ill = cluster.ill

    def prepare(self) -> None:
        """Runs before the leader is chosen and the clients start."""

    def begin(self) -> None:
        """Runs under the clients' calls."""

    def sustain(self, seconds: float) -> None:
        """Runs again and again, with the time since the beginning."""

    def has_effect(self) -> bool:
        return True

    def end(self) -> None:
        """Removes the cause, if that lies outside the member's files."""


class NoFault(Fault):
    roles = ("follower",)


class FullDisk(Fault):
    """Like a logger, it takes every byte, also those that the member frees."""

    title = "another program fills the disk"

    def prepare(self) -> None:
        self.path = self.ill.disk / "filler"
        self.was_full = False
        # Filling costs processor time, which would show as a pause.
        self.fill(FILL_BYTES)

    def sustain(self, seconds: float) -> None:
        # The square spends the last seconds on the last megabytes, where the members' limits lie.
        self.fill(int(FILL_BYTES * max(0, 1 - seconds / FILL_SECONDS) ** 2))

    def fill(self, left: int) -> None:
        with open(self.path, "ab", buffering=0) as filler:
            try:
                # Unlike a large fallocate, a write keeps what it got when it meets the end.
                while (more := shutil.disk_usage(self.ill.disk).free - left) > 0 or left == 0:
                    filler.write(bytes(min(max(more, mmap.PAGESIZE), FILL_STEP_BYTES)))
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                self.was_full = True

    def has_effect(self) -> bool:
        return self.was_full

    def end(self) -> None:
        self.path.unlink()


class SlowDisk(Fault):
    title = f"each sync takes {SLOW_SYNC_MS} ms"
    delay_ms = SLOW_SYNC_MS

    def __init__(self, cluster: Cluster, clients: Clients) -> None:
        super().__init__(cluster, clients)
        # All members pay for the filter, so that none has the slower disk before the fault.
        for member in cluster.members:
            member.wrapper += [cluster.slow_sync, member.sync_delay]

    def begin(self) -> None:
        self.ill.sync_delay.symlink_to(str(self.delay_ms))

    def has_effect(self) -> bool:
        return b"slow_sync: delaying" in self.ill.log.read_bytes()

    def end(self) -> None:
        self.ill.sync_delay.unlink()


class HungDisk(SlowDisk):
    title = "no sync returns"
    delay_ms = HUNG_SYNC_MS


class FileFault(Fault):
    """Finds values in the member's files by a mark, so it needs to know no format."""

    def write_marked(self, key: str) -> None:
        # Random bytes are stored as they are, also by a server that compresses.
        value = f"<{key}>".encode() + os.urandom(MARKED_BYTES)
        self.cluster.until(f"{key} is written", lambda: self.clients.put(key, value))

    def write_all_marked(self, is_log: bool) -> None:
        for number in range(MARKED_VALUES):
            self.write_marked(f"marked/{number}")
        self.cluster.until("the values are in the files", lambda: self.places(f"marked/{MARKED_VALUES - 1}", is_log))

    def places(self, key: str, is_log: bool) -> list[tuple[Path, int]]:
        """The files of the log, or the other files, that hold the key's value, with its offsets."""
        files = [path for path in self.ill.data.rglob("*") if path.is_file() and (path.suffix == ".wal") == is_log and path.suffix != ".tmp"]
        return [(path, found.start()) for path in files for found in re.finditer(f"<{key}>".encode(), path.read_bytes())]

    def damage(self, places: list[tuple[Path, int]]) -> None:
        assert places, f"no file holds {DAMAGED_KEY}"
        self.log_bytes = self.ill.log.stat().st_size
        for path, offset in places:
            with open(path, "r+b", buffering=0) as file:
                byte = os.pread(file.fileno(), 1, offset + DAMAGED_OFFSET)[0]
                os.pwrite(file.fileno(), bytes([byte ^ 0xFF]), offset + DAMAGED_OFFSET)

    def has_reported_damage(self) -> bool:
        return bool(DAMAGE_REPORT.search(self.ill.log.read_bytes()[self.log_bytes:].decode(errors="replace")))


class DamagedState(FileFault):
    title = "a block of the state is damaged"

    def prepare(self) -> None:
        self.write_all_marked(is_log=False)
        # After a clean restart, no cache hides the file.
        self.ill.process.terminate()
        self.ill.process.wait()
        self.cluster.start(self.ill)

    def begin(self) -> None:
        self.damage(self.places(DAMAGED_KEY, is_log=False))
        self.reads = 0

    def sustain(self, seconds: float) -> None:
        if seconds >= self.reads:
            self.reads += 1
            self.clients.ill.read(DAMAGED_KEY)

    def has_effect(self) -> bool:
        return self.has_reported_damage() or any(call.is_wrong for call in self.clients.ill.calls)


class DamagedLog(FileFault):
    title = "an entry of the log is damaged"
    roles = ("follower",)

    def prepare(self) -> None:
        self.write_all_marked(is_log=True)
        self.damaged = self.places(DAMAGED_KEY, is_log=True)

    def begin(self) -> None:
        self.cluster.kill(self.ill)
        self.damage(self.damaged)

    def has_effect(self) -> bool:
        return self.has_reported_damage()


class OldVolume(FileFault):
    title = "the volume is put back to a snapshot"
    roles = ("follower",)

    def prepare(self) -> None:
        self.snapshot = self.ill.disk / "snapshot"
        self.write_all_marked(is_log=True)
        # The copy of a stopped process's files is what a snapshot of its volume would hold.
        self.ill.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.ill.process.pid, os.WUNTRACED)
        run("cp", "--archive", self.ill.data, self.snapshot)
        self.ill.process.send_signal(signal.SIGCONT)
        self.write_marked("later")
        self.cluster.until("the later value is in the log", lambda: self.places("later", is_log=True))

    def begin(self) -> None:
        self.cluster.kill(self.ill)
        self.ill.data.rename(self.ill.disk / "discarded")
        self.snapshot.rename(self.ill.data)
        self.has_forgotten = not self.places("later", is_log=True)

    def has_effect(self) -> bool:
        return self.has_forgotten and self.ill.process is not None


class CrashLoop(Fault):
    title = f"it is killed {CRASH_SECONDS} s after each start"

    def begin(self) -> None:
        self.cluster.kill(self.ill)
        self.crashes = 1

    def sustain(self, seconds: float) -> None:
        if self.ill.process and time.monotonic() - self.ill.started_at >= CRASH_SECONDS:
            self.cluster.kill(self.ill)
            self.crashes += 1

    def has_effect(self) -> bool:
        return self.crashes >= CRASHES_MIN


class ThinLink(Fault):
    title = f"a link of 3 Mbit/s, and one value of {LARGE_BYTES / 1e6} MB"

    def shape(self, verb: str, *words: str) -> list[str]:
        return [run(*side, "tc", "-s", "qdisc", verb, "dev", PEER_LINK, *words) for side in ([], self.cluster.in_ill_network)]

    def begin(self) -> None:
        self.shape("add", "root", *THIN_LINK)
        threading.Thread(target=self.put_large, daemon=True).start()

    def put_large(self) -> None:
        # Behind a thin link to the leader, this put outlasts the server's own time-out.
        with contextlib.suppress(*REQUEST_ERRORS):
            self.clients.put("large", os.urandom(LARGE_BYTES), LARGE_SECONDS)

    def has_effect(self) -> bool:
        counts = re.findall(r"Sent (\d+) bytes.*overlimits (\d+)", "".join(self.shape("show")))
        return any(int(sent) >= LARGE_BYTES and int(delayed) > 0 for sent, delayed in counts)

    def end(self) -> None:
        self.shape("delete", "root")


class OneWayLink(Fault):
    title = "its packets reach the peers, and theirs are lost"
    dropped = ""

    def begin(self) -> None:
        rule = f'iifname "{PEER_LINK}" {self.dropped} counter drop'
        run(*self.cluster.in_ill_network, "nft", "-f", "-", stdin=f"table ip fault {{\nchain input {{\ntype filter hook input priority 0\n{rule}\n}}\n}}\n")

    def has_effect(self) -> bool:
        return bool(re.search(r"packets [1-9]", run(*self.cluster.in_ill_network, "nft", "list", "table", "ip", "fault")))

    def end(self) -> None:
        run(*self.cluster.in_ill_network, "nft", "delete", "table", "ip", "fault")


class BlockedPort(OneWayLink):
    """TCP needs both directions, so only this kind of one-way link lets messages through for long."""

    title = "it can connect to the peers, and they cannot connect to it"
    dropped = f"tcp dport {ILL_PEER_PORT}"


FAULTS: dict[str, type[Fault]] = {
    "none": NoFault,
    "full-disk": FullDisk,
    "slow-disk": SlowDisk,
    "hung-disk": HungDisk,
    "damaged-state": DamagedState,
    "damaged-log": DamagedLog,
    "old-volume": OldVolume,
    "crash-loop": CrashLoop,
    "thin-link": ThinLink,
    "one-way-link": OneWayLink,
    "blocked-port": BlockedPort,
}
