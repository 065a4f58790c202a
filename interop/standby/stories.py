"""What a standby and its source go through."""
import contextlib
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

from harness.processes import until

from .clusters import WAIT_SECONDS, Clusters, encoded


class Load:
    """The differential job's random requests, with users and permissions, from several clients of etcd."""

    def __init__(self, both: Clusters, program: Path, seed: int, entries: int) -> None:
        self.both, self.program, self.seed, self.entries = both, program, seed * 100, entries

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        both, self.seed = self.both, self.seed + 1
        ranges = "no" if both.minor < 7 and len(both.sources) > 1 else "yes"
        line = [str(self.program), "load", str(self.seed), ranges, *map(both.url, both.sources)]
        with subprocess.Popen(line, stdin=subprocess.PIPE) as process:
            try:
                yield
                process.communicate(timeout=WAIT_SECONDS)
                assert process.returncode == 0, "the load has failed"
            finally:
                process.kill()

    def await_entries(self, count: int) -> None:
        end = self.both.source_index() + count
        for step in [*range(end - count, end, 1000), end]:
            until(lambda step=step: self.both.source_index() >= step, "entries in etcd's log")

    def run(self, entries: int) -> None:
        with self.running():
            self.await_entries(entries)

    def outrun_log(self) -> None:
        """Runs until etcd can bring an absent learner up to date only with a snapshot."""
        self.run(self.both.catch_up_entries + 300)


def until_same(what: str, read: Callable[[int], object], members: list[int]) -> None:
    found: list[object] = []

    def are_same() -> bool:
        found[:] = map(read, members)
        return found.count(found[0]) == len(found)

    try:
        until(are_same, what)
    except AssertionError as error:
        raise AssertionError(error, found) from None


def agree(both: Clusters) -> None:
    """All members of both clusters reach one state, and the standby's own comparison says so."""
    def state(member: int) -> object:
        return both.ask(member, "maintenance/status").get("header", {}).get("revision", member)

    def hash_of(member: int) -> object:
        said = both.ctl("endpoint", "hashkv", f"--rev={last}", member=member)
        return said.split(", ")[1] if said.startswith(both.url(member)) else (member, said)

    def others(member: int) -> object:
        users, roles = (both.must(member, f"auth/{kind}/list")[f"{kind}s"] for kind in ("user", "role"))
        return ({name: both.must(member, "auth/user/get", name=name).get("roles") or [] for name in users},
                {name: sorted(map(str, both.must(member, "auth/role/get", role=name).get("perm") or [])) for name in roles if name != "root"},
                sorted(lease["ID"] for lease in both.must(member, "lease/leases").get("leases") or []))

    members = both.sources + both.standbys
    last = both.must(0, "kv/put", key=encoded("last"))["header"]["revision"]
    until_same("revision", state, members)
    until(lambda: both.ctl("standby", "status", "--compare").count(": agrees") == len(both.sources), "agreement")
    until_same("hash", hash_of, members)
    until_same("users, roles and leases", others, [0, both.standbys[-1]])


def alarms(both: Clusters) -> None:
    """etcd's releases differ in the requests that each order of alarms lets through."""
    for action, alarm in (("ACTIVATE", "CORRUPT"), ("ACTIVATE", "NOSPACE"), ("DEACTIVATE", "NOSPACE"), ("DEACTIVATE", "CORRUPT")):
        both.must(0, "maintenance/alarm", action=action, alarm=alarm, memberID=7)
        put = {"key": encoded("alarm")}
        both.ask(0, "kv/txn", success=[{"request_txn": {"success": [{"request_put": put}]}}])
        both.ask(0, "kv/deleterange", **put)
        both.ask(0, "kv/put", **put)


def kills(both: Clusters, load: Load) -> None:
    """Three members follow three."""
    both.start(both.sources + both.standbys)
    load.outrun_log()
    learner = both.add_learner()
    agree(both)
    assert "is a standby" in both.ctl("put", "k", "v") and "is a standby" in both.ctl("get", "last")
    assert both.ctl("get", "last", "--consistency=s").startswith("last")
    load.run(load.entries)
    alarms(both)
    agree(both)
    with load.running():
        for side in (both.standbys, both.sources):
            load.await_entries(load.entries // 4)
            both.kill([leader := both.leader(side)])
            load.await_entries(load.entries // 4)
            both.start([leader])
    agree(both)
    both.kill(both.standbys)
    load.outrun_log()
    both.start(both.standbys)
    agree(both)
    assert both.logged(both.standbys, "loaded a base") >= 2
    until(lambda: both.metric(both.standbys[0], "quorate_standby_members_agreeing") == 3, "the metric")
    both.must(both.leader(both.sources), "cluster/member/promote", ID=learner)
    until(lambda: "has removed itself" in both.ctl("doctor") and both.logged(both.standbys, "was promoted"), "the finding")
    until(lambda: len(both.must(0, "cluster/member/list")["members"]) == len(both.sources), "the removal")


def mishaps(both: Clusters, load: Load) -> None:
    """One member follows one: it has no room, is wiped, cannot write a snapshot, and at last meets an etcd that has started over."""
    def reports(text: str) -> None:
        until(lambda: both.logged(both.standbys, text), text)

    (standby,) = both.standbys
    both.start([0])
    load.outrun_log()
    learner = both.add_learner()
    both.start([standby], f"--disk-reserve-bytes={1 << 50}", "--backup-dir=backups")
    reports("out of space")
    reports("has not loaded its source's data")
    assert not list(both.home.glob("backups/*.db")), "a backup of nothing"
    assert "has not loaded" in both.ask(standby, "kv/put", key=encoded("k"))["message"]
    assert both.metric(0, "etcd_network_snapshot_send_") == 0, "etcd sent a snapshot to a full disk"
    both.kill([standby])
    both.start([standby])
    load.run(load.entries)
    agree(both)

    both.kill([standby])
    shutil.rmtree(both.home / f"n{standby}")
    both.start([standby])
    reports("acknowledgements of entries that this standby lacks")
    both.must(0, "cluster/member/remove", ID=learner)
    obstacle = both.home / f"n{standby}/member/quorate/standby-base"
    obstacle.mkdir()
    both.add_learner()
    reports("snapshot was dropped")
    obstacle.rmdir()
    agree(both)
    assert both.metric(0, "etcd_network_snapshot_send_failures") <= 8, "etcd kept sending snapshots"
    both.check_source()

    both.kill([0])
    shutil.rmtree(both.home / "n0")
    both.start([0])
    both.add_learner()
    until(lambda: "phase: halted" in both.ctl("standby", "status"), "the halt")
    assert both.ctl("get", "last", "--consistency=s").startswith("last")
