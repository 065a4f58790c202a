"""Runs the programs of docs/book/tutorial.md that use etcd's API, through the troubles that the page says they handle."""
import contextlib
import json
import signal
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

from harness.processes import PATIENCE_SECONDS, until
from shipping import programs
from tikv_clients.cluster import Cluster, running

Line = Sequence[str | Path]
QUEUE = "jobs/report/"
# More than one page of the programs, and at most the operations of one transaction.
SETTINGS = 120


class Program:
    """A running program of the tutorial."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path) -> None:
        self.process, self.log = process, log

    def lines(self) -> list[str]:
        """Without one that is still being written."""
        return self.log.read_text().split("\n")[:-1]

    def await_line(self, words: str) -> None:
        until(lambda: any(words in line for line in self.lines()), f"{words!r} in {self.log.name}")

    def configs(self) -> list[dict[str, str]]:
        return [json.loads(line) for line in self.lines() if line.startswith('{"config/')]

    def await_config(self, config: dict[str, str]) -> None:
        until(lambda: self.configs()[-1:] == [config], f"the newest configuration in {self.log.name}")

    def await_loss(self) -> None:
        assert self.process.wait(PATIENCE_SECONDS) == 1
        self.await_line("the lock is lost")


@contextlib.contextmanager
def started(line: Line, endpoints: str, log: Path) -> Iterator[Program]:
    log.unlink(missing_ok=True)
    with programs.running(log, *line, endpoints) as process:
        yield Program(process, log)


def ctl(cluster: Cluster, *words: object, typed: str = "") -> str:
    """At the last member."""
    return programs.run(cluster.command[0], "ctl", "--endpoints", cluster.endpoints[-1], "--command-timeout=60s", *words, input=typed)


def check_config(binary: Path, port: int, *lines: Line) -> None:
    """Pages, changes, a member without a leader, and a compaction of changes that the program has missed."""
    config = {f"config/{number:03}": "old" for number in range(SETTINGS)}
    with running([binary, "server"], port, size=2) as cluster, contextlib.ExitStack() as stack:
        ctl(cluster, "txn", typed="\n" + "".join(f"put {key} {value}\n" for key, value in config.items()) + "\n\n")
        ctl(cluster, "put", "config0", "outside")
        readers = [stack.enter_context(started(line, cluster.endpoints[0], cluster.home / f"config-{number}.log")) for number, line in enumerate(lines)]

        def change(put: str, delete: str) -> int:
            """Returns the revision."""
            config[put] = "new"
            del config[delete]
            return json.loads(ctl(cluster, "txn", "-w", "json", typed=f"\nput {put} new\ndel {delete}\n\n\n"))["header"]["revision"]

        def await_all() -> None:
            for reader in readers:
                reader.await_config(config)

        await_all()
        change("config/000", "config/001")
        await_all()
        # The two changes of a transaction arrive together.
        assert all((seen["config/000"] == "new") == ("config/001" not in seen) for reader in readers for seen in reader.configs())

        cluster.kill(1)
        for reader in readers:
            reader.await_line("reading again: etcdserver: no leader")
        cluster.start(1)
        cluster.await_health(1)
        change("config/002", "config/003")
        await_all()

        for reader in readers:
            reader.process.send_signal(signal.SIGSTOP)
        cluster.kill(0)
        cluster.start(0)
        for member in (0, 1):
            cluster.await_health(member)
        change("config/004", "config/005")
        change("config/006", "config/007")
        ctl(cluster, "compaction", "--physical", change("config/008", "config/009"))
        for reader in readers:
            reader.process.send_signal(signal.SIGCONT)
        await_all()


def check_lock(binary: Path, port: int, *lines: Line) -> None:
    """The program waits in the queue of `ctl lock`, and stops when it has lost its key or its lease."""
    with running([binary, "server"], port, size=1) as cluster:
        def queue() -> list[dict]:
            return json.loads(ctl(cluster, "get", QUEUE, "--prefix", "--sort-by=CREATE", "-w", "json")).get("kvs", [])

        for line in lines:
            for loses_lease in (False, True):
                ctl(cluster, "put", "report", "none")
                with contextlib.ExitStack() as stack:
                    first = stack.enter_context(programs.running(cluster.home / "first.log", binary, "ctl", "--endpoints", cluster.address, "lock", QUEUE[:-1]))
                    until(queue, "the first holder")
                    second = stack.enter_context(started(line, cluster.address, cluster.home / "lock.log"))
                    own = until(lambda: queue()[1:], "the program in the queue")[0]
                    assert ctl(cluster, "get", "report", "--print-value-only") == "none"
                    first.terminate()
                    token = f"token {own['create_revision']}"
                    second.await_line(token)
                    until(lambda token=token: ctl(cluster, "get", "report").endswith(token), "the program's write")
                    # While the lease lives, only the comparison can tell the program of its loss.
                    lease = f"{own['lease']:x}"
                    ctl(cluster, *(("lease", "revoke", lease) if loses_lease else ("del", QUEUE + lease)))
                    second.await_loss()
