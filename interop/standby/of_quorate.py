"""A standby whose source is another Quorate cluster."""
import shutil
import subprocess
from collections.abc import Iterable

from harness.processes import listen_flags, spawn, until

from .clusters import Clusters, encoded
from .stories import Load, agree

FEED_BUFFER_BYTES = 1 << 20


class QuorateClusters(Clusters):
    """The standby is given one member of its source, and finds the others."""

    def peer_url(self, member: int) -> str:
        return f"http://127.0.0.1:{self.ports[member] + 1}"

    def identity(self, member: int) -> list[str]:
        side = self.sources if member in self.sources else self.standbys
        return [f"--name=n{member}", f"--data-dir=n{member}", f"--initial-advertise-peer-urls={self.peer_url(member)}",
                "--initial-cluster=" + ",".join(f"n{other}={self.peer_url(other)}" for other in side)]

    def start(self, members: Iterable[int], *flags: str) -> None:
        for member in members:
            own = [f"--standby-of-quorate={self.url(0)}", "--standby-credentials-file=root.txt"]
            if member in self.sources:
                own = [f"--feed-buffer-bytes={FEED_BUFFER_BYTES}"]
            line = [str(self.quorate), "server", *own, *flags, *self.identity(member), "--bcrypt-cost=4",
                    *listen_flags(self.url(member), self.peer_url(member))]
            self.running[member] = spawn(line, self.home / f"n{member}.log", cwd=self.home)


def mirror(both: Clusters, load: Load) -> None:
    """Either side is killed, the standby falls behind the feed, and at last the source is restored from an old backup."""
    def compact() -> None:
        both.must(0, "kv/compaction", revision=both.must(0, "kv/put", key=encoded("k"))["header"]["revision"])

    assert isinstance(both, QuorateClusters)
    credentials = both.home / "root.txt"
    credentials.write_text("root:wrong\n")
    both.start(both.sources)
    # Else the load may compact at revision 0, whose stored hash is then given for the newest revision, as in etcd.
    compact()
    load.run(load.entries // 4)
    both.start(both.standbys)
    until(lambda: both.logged(both.standbys, "log in with --standby-credentials-file"), "the refusal")
    credentials.write_text("root:secret\n")
    agree(both)
    assert "is a standby" in both.ctl("put", "k", "v")
    compact()
    until(lambda: both.ctl("standby", "status", "--compare").count(": agrees") == len(both.sources), "agreement without a history")
    with load.running():
        for member in (0, both.leader(both.standbys)):
            load.await_entries(load.entries // 4)
            both.kill([member])
            load.await_entries(load.entries // 4)
            both.start([member])
    agree(both)

    bases = both.logged(both.standbys, "loaded a base")
    both.kill(both.standbys)
    load.run(load.entries // 4)
    for _ in range(3):
        both.must(0, "kv/put", key=encoded("large"), value=encoded("v" * (FEED_BUFFER_BYTES // 2)))
    both.start(both.standbys)
    agree(both)
    assert both.logged(both.standbys, "loaded a base") > bases

    assert "Snapshot saved" in both.ctl("snapshot", "save", str(both.home / "old.db"), member=0)
    both.must(0, "kv/put", key=encoded("lost"), value=encoded("the last copy"))
    agree(both)
    both.kill(both.sources + both.standbys)
    for member in both.sources:
        shutil.rmtree(both.home / f"n{member}")
        subprocess.run([both.quorate, "snapshot", "restore", "old.db", *both.identity(member)], cwd=both.home, check=True, capture_output=True)
    both.start(both.sources)
    for _ in range(20):
        both.must(0, "kv/put", key=encoded("lost"), value=encoded("another history"))
    both.start(both.standbys)
    until(lambda: "new standby" in both.ctl("standby", "status"), "the refusal")
    assert "the last copy" in both.ctl("get", "lost", "--consistency=s")
