"""Checks the system calls of real members against the order of durability in docs/formats.

The tests of the storage crates run above the real file system, so they would pass if it skipped a sync. Here strace records a member that
starts, migrates its state, takes writes through a change of segments, defragments and restarts; one that joins by a snapshot; a backup; and a restore.
"""
import base64
import json
import os
import re
import signal
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from harness.processes import until

WRITES = ("pwrite64", "pwritev", "pwritev2", "write", "writev", "ftruncate", "fallocate", "sendto", "copy_file_range")
SYNCS = ("fsync", "fdatasync")
NAMES = ("openat", "?mkdir", "mkdirat", "?rename", "?renameat", "renameat2", "?unlink", "unlinkat")
WAIT_SECONDS = 90
# More than a segment of the log holds.
LARGE_PUTS, LARGE_BYTES = 68, 1 << 20


@dataclass(frozen=True)
class Call:
    """A system call that succeeded."""

    thread: str
    name: str
    paths: tuple[Path, ...]
    text: str


def parse(trace: str, home: Path) -> list[Call]:
    """In the order in which the calls ended. Relative paths begin at `home`."""
    begun: dict[str, str] = {}
    calls = []
    for line in trace.splitlines():
        thread, text = line.split(maxsplit=1)
        if text.endswith("<unfinished ...>"):
            begun[thread] = text.removesuffix("<unfinished ...>")
            continue
        if resumed := re.match(r"<\.\.\. \w+ resumed>", text):
            text = begun.pop(thread) + text[resumed.end():]
        if not re.search(r"\) += \d+(<[^>]*>)?$", text):
            continue
        name = text.partition("(")[0]
        if name in WRITES + SYNCS:
            paths = [Path(path) for path in re.findall(r"\d+<([^>]*)>", text)[:2]]
            paths = paths[1:] if name == "copy_file_range" else paths[:1]
        else:
            paths = [Path(base or home) / path for base, path in re.findall(r'(?:<([^>]*)>, )?"([^"]*)"', text)]
        calls.append(Call(thread, name, tuple(paths), text))
    return calls


class Disk:
    """What is not durable after each call. Raises AssertionError at a call that comes too early."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.dirty: set[Path] = set()
        # New names whose directory is not synced, and the thread that made each.
        self.new_names: dict[Path, str] = {}
        self.unsynced_header: set[Path] = set()
        # The thread that wrote each table file, and that will name it in a manifest.
        self.table_writers: dict[Path, str] = {}
        # Revisions in each segment; those that were synced in the log; and those that were so at the last sync of the state.
        self.revisions: dict[Path, set[int]] = {}
        self.logged: set[int] = set()
        self.checkpointed: set[int] = set()
        self.replies = self.segments_freed = 0

    def take(self, call: Call) -> None:
        path = call.paths[0]
        if reply := re.search(r'HTTP/1\.1 200.*\\"revision\\":\\"(\d+)', call.text):
            assert int(reply[1]) in self.logged, f"revision {reply[1]} is acknowledged before the log is synced"
            self.replies += 1
        elif not path.is_relative_to(self.home) or path.suffix == ".log":
            return
        elif "advice" in (path.name, path.parent.name):
            return  # docs/formats/history.md: never synced, and not needed.
        elif call.name in WRITES:
            self.write(call, path)
        elif call.name in SYNCS:
            self.sync(path)
        elif call.name.startswith("rename"):
            self.rename(call, path, call.paths[1])
        elif call.name.startswith("unlink"):
            self.remove(path)
        elif call.name.startswith("mkdir") or ("O_CREAT" in call.text and path.suffix == ".wal"):
            self.new_names[path] = call.thread

    def write(self, call: Call, path: Path) -> None:
        if call.name not in ("fallocate", "ftruncate"):
            pending = [name for name, thread in self.new_names.items() if thread == call.thread]
            assert not pending, f"{path} is written before the directory of {pending[0]} is synced"
        segments = sorted(other for other in self.dirty if other.suffix == ".wal" and other.parent == path.parent)
        if path.name == "marks":
            assert not segments, f"a mark is written before {segments[0]} is synced"
            return
        if '"QRTWLOG' in call.text:
            assert segments in ([], [path]), f"{path} begins before {segments[0]} is synced"
            self.unsynced_header.add(path)
        elif path.suffix == ".wal":
            assert path not in self.unsynced_header, f"a batch is written before the header of {path} is synced"
            self.revisions.setdefault(path, set()).update(map(int, re.findall(r"revision-(\d{6})", call.text)))
        elif path.suffix == ".table":
            self.table_writers[path] = call.thread
        self.dirty.add(path)

    def sync(self, path: Path) -> None:
        self.dirty.discard(path)
        self.unsynced_header.discard(path)
        self.new_names = {name: thread for name, thread in self.new_names.items() if name.parent != path}
        self.logged |= self.revisions.get(path, set())
        if path.name == "state" and path.parent.name == "state":
            self.checkpointed = set(self.logged)

    def rename(self, call: Call, old: Path, new: Path) -> None:
        unsynced = [path for path in self.dirty if path.is_relative_to(old)]
        assert not unsynced, f"{old} is renamed before {unsynced[0]} is synced"
        if new.name == "manifest":
            tables = [path for path in self.dirty if self.table_writers.get(path) == call.thread]
            assert not tables, f"{new} is replaced before {tables[0]} is synced"
            self.checkpointed = set(self.logged)
        self.remove(old)
        self.dirty.discard(new)
        if not new.name.startswith("spare-"):
            self.new_names[new] = call.thread

    def remove(self, path: Path) -> None:
        if revisions := self.revisions.pop(path, None):
            assert min(revisions) in self.checkpointed, f"{path} leaves the log before the state is synced"
            self.segments_freed += 1
        self.dirty.discard(path)
        self.new_names.pop(path, None)


def check(calls: list[Call], home: Path) -> Disk:
    """The calls of a process that ended in order."""
    disk = Disk(home)
    for call in calls:
        disk.take(call)
    assert not disk.dirty, f"not synced at the end: {sorted(disk.dirty)}"
    assert not disk.new_names, f"their directory is not synced at the end: {sorted(disk.new_names)}"
    return disk


class Scene:
    """Runs programs under strace, and keeps their calls by name."""

    def __init__(self, binary: Path, home: Path, port: int) -> None:
        self.binary, self.home, self.port, self.revision = binary, home, port, 1
        self.calls: dict[str, list[Call]] = {}

    def strace(self, name: str, *arguments: str) -> list[str]:
        traced = ",".join(WRITES + SYNCS + NAMES)
        return ["strace", "-f", "-qq", "-y", "-s", "600", "-e", "signal=none", "-e", f"trace={traced}", "-o", f"{name}.trace", str(self.binary), *arguments]

    def keep(self, name: str) -> None:
        self.calls[name] = parse((self.home / f"{name}.trace").read_text(), self.home)

    def run(self, name: str, *arguments: str) -> None:
        subprocess.run(self.strace(name, *arguments), cwd=self.home, check=True, stdout=subprocess.DEVNULL, timeout=WAIT_SECONDS)
        self.keep(name)

    def ctl(self, name: str, *arguments: str) -> None:
        self.run(name, "ctl", f"--endpoints=127.0.0.1:{self.port}", f"--command-timeout={WAIT_SECONDS}s", *arguments)

    def peer(self, number: int) -> str:
        return f"http://127.0.0.1:{self.port + 2 * number + 1}"

    @contextmanager
    def member(self, name: str, number: int) -> Iterator[None]:
        """The last of a cluster of `number` + 1, from when it serves until it has ended in order."""
        client, log = f"http://127.0.0.1:{self.port + 2 * number}", self.home / f"{name}.log"
        flags = {
            "name": f"n{number}", "data-dir": f"n{number}", "listen-client-urls": client, "advertise-client-urls": client,
            "listen-peer-urls": self.peer(number), "initial-advertise-peer-urls": self.peer(number),
            "initial-cluster": ",".join(f"n{other}={self.peer(other)}" for other in range(number + 1)),
            "initial-cluster-state": "existing" if number else "new", "snapshot-count": "10", "snapshot-catchup-entries": "5",
        }
        with log.open("wb") as output:
            line = self.strace(name, "server", *(f"--{flag}={value}" for flag, value in flags.items()))
            tracer = subprocess.Popen(line, cwd=self.home, stderr=output, start_new_session=True)
        try:
            until(lambda: "ready to serve" in log.read_text(), f"{name} does not serve")
            yield
            os.kill(int(Path(f"/proc/{tracer.pid}/task/{tracer.pid}/children").read_text()), signal.SIGTERM)
            assert tracer.wait(WAIT_SECONDS) == 0, log.read_text()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(tracer.pid, signal.SIGKILL)
        self.keep(name)

    def put(self, value_bytes: int) -> None:
        """The key names the revision that it makes, so the log's write and the reply can be matched."""
        self.revision += 1
        pair = {"key": f"revision-{self.revision:06}".encode(), "value": bytes(value_bytes)}
        body = json.dumps({field: base64.b64encode(content).decode() for field, content in pair.items()})
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/v3/kv/put", body.encode(), WAIT_SECONDS) as reply:
            assert json.load(reply)["header"]["revision"] == str(self.revision)

    def frees_first_segment(self) -> bool:
        self.put(1)
        return not (self.home / "n0/member/quorate/wal/0000000000000001.wal").exists()

    def play(self) -> None:
        with self.member("first", 0):
            for _ in range(LARGE_PUTS):
                self.put(LARGE_BYTES)
            until(self.frees_first_segment, "the log is not cut")
            self.ctl("delete", "del", "--prefix", "revision-")
            self.revision += 1
            self.ctl("compact", "compaction", "--physical", str(self.revision))
            self.ctl("defragment", "defrag")
        with self.member("restarted", 0):
            self.put(1)
            self.ctl("backup", "snapshot", "save", "backup.db")
            self.ctl("add", "member", "add", "n1", "--learner", f"--peer-urls={self.peer(1)}")
            with self.member("joined", 1):
                self.put(1)
        self.run("restore", "snapshot", "restore", "backup.db", "--data-dir=restored")


# For each run, kinds of syncs that it needs: with any one kind left out of its calls, the check must fail.
NEEDED_SYNCS = {
    "first": (r"\.wal>", r"/wal>", r"\.table>", r"/manifest\.new>", r"/state\.new>", r"/quorate/state>",
              r"/identity\.new>", r"/members\.new>", r"/quorate>", r"/n0>"),
    "joined": (r"\.wal>", r"\.table>", r"/quorate/state>"),
    "backup": (r"\.part>", r"fsync\(\d+<[^>]*quorate-syscalls-\w+>"),
    "restore": (r"\.wal>", r"/state/state>", r"/state\.new>", r"/identity\.new>"),
}


def run(binary: Path, port: int) -> None:
    """Raises AssertionError with the promise that was broken."""
    with TemporaryDirectory(prefix="quorate-syscalls-") as folder:
        scene = Scene(binary, Path(folder).resolve(), port)
        scene.play()
    disks = {name: check(calls, scene.home) for name, calls in scene.calls.items()}
    assert disks["first"].replies > LARGE_PUTS and disks["first"].segments_freed, "the calls do not show the writes"
    assert any("snapshot.incoming" in call.text for call in scene.calls["joined"] if call.name in WRITES), "no snapshot was sent"
    for name, kinds in NEEDED_SYNCS.items():
        for kind in kinds:
            try:
                check([call for call in scene.calls[name] if call.name not in SYNCS or not re.search(kind, call.text)], scene.home)
            except AssertionError:
                continue
            raise AssertionError(f"{name}: the check passes without the syncs of {kind}")
    print(f"{sum(map(len, scene.calls.values()))} system calls are in order")
