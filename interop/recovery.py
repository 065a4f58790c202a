"""Advice on real processes, whose disks are made slow and whose clocks are set by `quake-clock`.

`run` is the job `recovery` of run.py. `--recovery` picks its parts. Only `slow_leader` runs by default: `remedies`, `measure`,
`troughs`, `timing` and `tuning` take minutes, and want a quiet machine.
"""
import json
import math
import os
import signal
import statistics
import struct
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from harness.processes import until
from members import Member, scratch

SLOW_SYNC_MILLIS = 200
FAMILIES = ["timing", "tuning", "forecast", "prediction", "recovery", "placement"]


def post(member: Member, path: str, body: object) -> Any:
    request = urllib.request.Request(f"http://{member.client}/{path}", json.dumps(body).encode(), {"x-quorate-console": "1"})
    with urllib.request.urlopen(request, timeout=10) as answer:
        return json.load(answer)


class Site:
    """Members whose disks can be slowed, and a trickle of writes: an idle disk shows nothing."""

    def __init__(self, binary: Path, library: Path, home: Path, port: int) -> None:
        self.binary, self.library, self.home, self.port = binary, library, home, port
        self.members: list[Member] = []
        self.ended = threading.Event()
        self.variables: dict[str, int] = {}

    def new(self) -> Member:
        self.members.append(Member(f"n{len(self.members) + 1}", self.home, self.port + 2 * len(self.members)))
        return self.members[-1]

    def start(self, member: Member, state: str, *flags: str) -> None:
        program = self.home / f"{member.name}.sh"
        variables = "".join(f"{name}={value} " for name, value in self.variables.items())
        program.write_text(f'#!/bin/sh\n{variables}LD_PRELOAD="{self.library}" QUAKE_SLOW="{self.switch(member)}" '
                           f'QUAKE_SLOW_MILLIS={SLOW_SYNC_MILLIS} exec "{self.binary}" "$@"\n')
        program.chmod(0o700)
        member.start(program, ",".join(f"{one.name}={one.peer}" for one in self.members), state, *flags)

    def restart(self, *flags: str, meanwhile: Callable[[Member], None] = lambda _: None) -> Member:
        """Stops all members, starts them, and gives the leader once all serve."""
        for member in self.members:
            member.stop()
            meanwhile(member)
        for member in self.members:
            self.start(member, "existing", *flags)
        return self.serving()

    def serving(self) -> Member:
        until(lambda: all(self.attempt("ctl", "put", "k", "v", at=[one]).returncode == 0 for one in self.members), "no cluster")
        leader = self.leader()
        assert leader, "no member leads"
        return leader

    def in_force(self, member: Member, family: str) -> dict[str, str]:
        """The knobs that the family advises, with their values in force."""
        report = json.loads(self.ctl("advice", "status", family, "--member", member.name, "-w", "json"))["families"][0]["report"]
        return {row[0]: row[2] for table in report["tables"] if table["title"] == "Advice" for row in table["rows"]}

    def switch(self, member: Member) -> Path:
        """While this file exists, the member's disk is slow."""
        return self.home / f"{member.name}.slow"

    def attempt(self, *words: str, at: list[Member] | None = None) -> subprocess.CompletedProcess[str]:
        endpoints = ",".join(one.client for one in at or self.members if not self.switch(one).exists() or at)
        return subprocess.run([str(self.binary), *words, "--endpoints", endpoints], check=False, capture_output=True, text=True, timeout=120)

    def ctl(self, *words: str) -> str:
        done = self.attempt("ctl", *words)
        assert done.returncode == 0, f"{words}: exit {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout

    def wait_told(self, text: str, *words: str) -> None:
        until(lambda: (done := self.attempt("ctl", *words)).returncode == 0 and text in done.stdout, f"{words} does not say {text!r}")

    def leader(self) -> Member | None:
        for member in self.members:
            with suppress(OSError):
                status = post(member, "v3/maintenance/status", {})
                if status.get("leader") == status["header"]["member_id"]:
                    return member
        return None

    def log(self) -> list[list[str]]:
        """The rows of `recovery log`, the newest first; none while no leader answers."""
        done = self.attempt("ctl", "recovery", "log", "-w", "json")
        rows: list[list[str]] = json.loads(done.stdout)["tables"][0]["rows"] if done.returncode == 0 else []
        return rows

    def voters(self) -> dict[str, int]:
        listed = json.loads(self.ctl("member", "list", "-w", "json"))["members"]
        return {one.get("name", ""): one["ID"] for one in listed if not one.get("isLearner")}

    def trickle(self) -> None:
        while not self.ended.wait(0.1):
            with suppress(OSError):
                post(next(one for one in self.members if not self.switch(one).exists()), "v3/kv/put", {"key": "dA=="})


@contextmanager
def cluster(programs: tuple[Path, Path], port: int, count: int, *flags: str) -> Iterator[tuple[Site, Member]]:
    """A site that serves, and its leader."""
    with scratch("quorate-recovery-") as home:
        site = Site(*programs, Path(home), port)
        try:
            for member in [site.new() for _ in range(count)]:
                site.start(member, "new", *flags)
            leader = site.serving()
            threading.Thread(target=site.trickle, daemon=True).start()
            yield site, leader
        except AssertionError:
            print(site.attempt("ctl", "advice", "status").stdout, site.log(), *(one.log.read_text()[-1500:] for one in site.members), sep="\n")
            raise
        finally:
            site.ended.set()
            for member in site.members:
                member.stop(9)


def slow_leader(programs: tuple[Path, Path], port: int) -> None:
    """Leadership leaves a slow disk by itself. The record and the history survive a restart, and damaged files stop nothing."""
    with cluster(programs, port, 3) as (site, slow):
        site.switch(slow).touch()
        until(lambda: [row[2:5] for row in site.log() if row[5] in ("running", "helped")] == [[slow.name, "slow-disk", "move-leader"]], "no move")
        until(lambda: site.leader() not in (None, slow), "the slow member leads on")
        # The new leader judges by its own ticks, and hears of the record at the next one.
        site.wait_told(f"{slow.name} has a slow disk", "doctor")
        site.wait_told("a sync takes", "recovery", "why", "1")
        site.wait_told("does not lead", "recovery", "dry-run")
        site.switch(slow).unlink()
        damaged = next(one for one in site.members if one is not slow)
        for member in site.members:
            member.stop()
        for file in ("history", "state"):
            (damaged.dir / "member/quorate/advice" / file).write_text("rubbish")
        stopped = time.monotonic()
        for member in site.members:
            site.start(member, "existing")
        until(site.log, "the record is lost")
        until(lambda: damaged.log.read_text().count("a file of the adviser is damaged") == 2, "no word of the damage")
        until(lambda: site.attempt("ctl", "put", "k", "v", at=[slow]).returncode == 0, "the member does not serve")

        def plots_slow_syncs() -> bool:
            """The plot leaves the archive out while the adviser is busy, and its newest 5 s until the process has a sample."""
            since = time.monotonic() - stopped
            plotted = post(slow, "ui/api", {"ask": {"member": f"{site.voters()[slow.name]:x}", "question": {"history": {"seconds": 600}}}})
            return any(age > since and (took or 0) > 0.1 for age, took in zip(plotted["ages"], plotted["fsync_p99"], strict=True))

        until(plots_slow_syncs, "the slow syncs from before the restart are not plotted")
        shown = post(slow, "ui/api", {"ask": {"member": f"{site.voters()[slow.name]:x}", "question": "advice"}})
        assert [family["name"] for family in shown["families"]] == FAMILIES, shown


def remedies(programs: tuple[Path, Path], port: int) -> None:
    """Each remedy that asks first, on a follower of five voters."""
    with cluster(programs, port, 5) as (site, leader):
        slow = next(one for one in reversed(site.members) if one is not leader)

        def approve(action: str) -> str:
            def is_approved() -> bool:
                proposed = [row[0] for row in site.log() if row[5] == "proposed"]
                return bool(proposed) and site.attempt("ctl", "recovery", "approve", proposed[0], "--action", action).returncode == 0
            until(is_approved, f"{action} can't be approved", 120)
            until(lambda: any(row[4] == action and row[5] in ("helped", "did not help") for row in site.log()), f"{action} does not end", 120)
            told = site.ctl("recovery", "why", next(row[0] for row in site.log() if row[4] == action and "help" in row[5]))
            print(told, flush=True)
            return told

        site.switch(slow).touch()
        assert "roll back: end the throttle" in approve("throttle")
        before = site.voters()
        approve("rebuild")
        assert site.voters().keys() == before.keys() and site.voters()[slow.name] != before[slow.name]
        approve("demote")
        assert slow.name not in site.voters(), "a rebuilt member gets a vote for catching up, unless it was demoted"
        site.switch(slow).unlink()
        until(lambda: slow.name in site.voters(), "no vote comes back", 120)
        spare = site.new()
        site.ctl("member", "add", spare.name, "--learner", "--peer-urls", spare.peer)
        site.start(spare, "existing")
        site.members.remove(spare)
        try:
            site.switch(slow).touch()
            approve("replace")
            assert site.voters().keys() == before.keys() - {slow.name} | {spare.name}
        finally:
            site.members.append(spare)


def bench(site: Site, at: list[Member], seconds: int, load: str = "put,clients=200,connections=4,keys=100,rate=500") -> dict[str, float]:
    done = site.attempt("bench", "-l", load, "--rounds", "1", "--seconds", str(seconds), "-w", "json", at=at)
    assert done.returncode == 0, done.stderr
    report = next(line for line in map(json.loads, done.stdout.splitlines()) if "clusters" in line)
    return {name: spread["median"] for name, spread in report["clusters"][0]["figures"].items()}


def measure(programs: tuple[Path, Path], port: int) -> None:
    """500 puts a second at the two members that do not lead at first, in the 12 s after the disk turns slow and in the 8 s after those."""
    steady = {}
    print(f"| leader's syncs +{SLOW_SYNC_MILLIS} ms | recovery | p99.9 ms, first 12 s | p99.9 ms, next 8 s | p50 ms, next 8 s | recoveries run |")
    for is_slow, mode in ((False, "act"), (True, "off"), (True, "act")):
        with cluster(programs, port, 3, "--advice", f"recovery={mode}") as (site, leader):
            if is_slow:
                site.switch(leader).touch()
            first, then = (bench(site, [one for one in site.members if one is not leader], seconds) for seconds in (12, 8))
            steady[is_slow, mode], log = then["p999_ms"], site.log()
            print(f"| {'yes' if is_slow else 'no'} | {mode} | {first['p999_ms']:.1f} | {steady[is_slow, mode]:.1f} "
                  f"| {then['p50_ms']:.1f} | {sum(row[5] not in ('proposed', 'withdrawn') for row in log)} |", flush=True)
            assert is_slow or (not log and site.leader() is leader), "a healthy cluster has seen an action"
    print(f"p99.9 falls by {100 * (1 - steady[True, 'act'] / steady[True, 'off']):.0f} %")


def crc32c(data: bytes) -> int:
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def synthetic_history(hour: int, trough_hour: int) -> bytes:
    """Six days up to the end of `hour`: busy but for four hours a day, near the CPUs' limit, with a state that grows (docs/formats/history.md)."""
    cpu_share, quota_share, commits, first_slot, slots = 14, 17, 24, 1 + 1440 + 10080, 10080
    file = bytearray(b"QRT-HST\x01".ljust(128 * (first_slot + slots), b"\0"))
    for step in range(6 * (hour - 6 * 24), 6 * hour + 5):
        values = [math.nan] * 30
        values[commits] = 100 if (step // 6 - trough_hour) % 24 < 4 else 900
        values[cpu_share], values[quota_share] = values[commits] / 1000 * len(os.sched_getaffinity(0)), 0.5 + (step - 6 * hour) / 2000
        row, offset = struct.pack("<I30f", step, *values), 128 * (first_slot + step % slots)
        file[offset:offset + 128] = row + struct.pack("<I", crc32c(row))
    return bytes(file)


class Work:
    """A cluster that is a minute before the end of an hour, with a backup due after 40 s, revisions to compact and leaders to even out."""

    def __init__(self, site: Site, hours_to_trough: int) -> None:
        self.site, self.hour = site, int(time.time()) // 3600 + 1
        history = synthetic_history(self.hour, self.hour + hours_to_trough)

        def prepare(member: Member) -> None:
            (member.dir / "member/quorate/advice").mkdir(exist_ok=True)
            (member.dir / "member/quorate/advice/history").write_bytes(history)
            member.log.write_text("")

        self.hour_ends = int(time.time()) + 60
        site.variables["QUAKE_CLOCK_SHIFT_SECONDS"] = 3600 * (self.hour + 1) - self.hour_ends
        self.leader = site.restart("--tikv", "--advice=forecast=act", "--auto-compaction-retention=5s", f"--backup-dir={site.home}/backups",
                                   "--backup-interval=40s", "--backup-regions-keep=0", meanwhile=prepare)
        until(lambda: all("trough-in" in site.in_force(one, "forecast") for one in site.members), "no trough is forecast")
        until(lambda: site.attempt("ctl", "region", "split", *"abcdefghijkl").returncode == 0, "no split")
        self.seen: dict[str, float] = {}

    def has_run(self, *kinds: str) -> bool:
        """Notes when each kind of work was first seen, in seconds after the end of the hour."""
        log, plans = self.leader.log.read_text(), json.loads(self.site.ctl("region", "plan", "--all", "-w", "json"))["plans"]
        found = {"backup": log.count("saved and verified a backup") > 1, "compaction": "auto compaction" in log,
                 "move": any(plan["cause"] == "count" for plan in plans)}
        self.seen |= {kind: round(time.time() - self.hour_ends, 1) for kind, is_so in found.items() if is_so and kind not in self.seen}
        return all(kind in self.seen for kind in kinds)


def troughs(programs: tuple[Path, Path], port: int) -> None:
    """Work waits for a trough that is near, and neither for a far one nor for one that recedes. The doctor warns ahead."""
    kinds = ("backup", "compaction", "move")
    for hours, is_expected in ((1, lambda at: 0 <= at < 30), (8, lambda at: at < 0)):
        with cluster(programs, port, 3, "--tikv") as (site, _):
            work = Work(site, hours)
            said = site.ctl("doctor")
            assert "fills its quota in 7 days" in said and "the CPU is 85 % busy" in said, said
            until(partial(work.has_run, *kinds), "work is put off", 120)
            print(f"the trough begins {hours - 1} h after the hour's end; work ran at {work.seen} s", flush=True)
            assert all(map(is_expected, work.seen.values())), work.seen
    with cluster(programs, port, 3, "--tikv") as (site, _):
        work = Work(site, 1)
        until(lambda: "a backup waits" in work.leader.log.read_text(), "no backup waits")
        site.ctl("advice", "run", "forecast", "adopt", str(work.hour), ",".join(["900,900,900"] * 2 + ["9,9,9"] * 22))
        until(partial(work.has_run, "backup"), "a backup waits beyond its bound")
        assert work.seen["backup"] > 5 and "compaction" not in work.seen, work.seen
        site.ctl("advice", "mode", "forecast", "advise")
        until(partial(work.has_run, *kinds), "work waits although the forecast may not act")
        print(f"the trough recedes by an hour, and after the backup the mode is advise; work ran at {work.seen} s", flush=True)


def term(member: Member) -> int:
    return int(post(member, "v3/maintenance/status", {})["raftTerm"])


def replaced_after(site: Site) -> float:
    """Pauses the leader, and gives the milliseconds until another member leads."""
    leader = site.serving()
    assert leader.process, leader.name
    leader.process.send_signal(signal.SIGSTOP)
    paused = time.monotonic()
    try:
        others = [one for one in site.members if one is not leader]
        while not any(status.get("leader") == status["header"]["member_id"] for status in (post(one, "v3/maintenance/status", {}) for one in others)):
            assert time.monotonic() < paused + 20, "a paused leader is not replaced"
            time.sleep(0.01)
        return 1000 * (time.monotonic() - paused)
    finally:
        leader.process.send_signal(signal.SIGCONT)


def timing(programs: tuple[Path, Path], port: int) -> None:
    """Five new clusters for each timing: each runs for 25 s without an election, and then its leader is paused."""
    medians = []
    for flag in ("--adaptive-election-timeout=false", "--advice=timing=advise", "--advice=timing=act"):
        times = []
        for _ in range(5):
            with cluster(programs, port, 3, flag) as (site, leader):
                before = term(leader)
                time.sleep(25)
                assert term(leader) == before, f"with {flag} a healthy cluster went from term {before} to {term(leader)}"
                times.append(round(replaced_after(site)))
        medians.append(statistics.median(times))
        print(f"{flag}: no election while healthy; a paused leader is replaced after {sorted(times)} ms", flush=True)
    assert medians[2] < 0.55 * medians[0], medians


def tuning(programs: tuple[Path, Path], port: int) -> None:
    """400 puts a second on disks that allow 250 syncs: the configured setting, a sync as soon as possible, is bad on purpose."""
    with cluster(programs, port, 3) as (site, _):
        site.variables["QUAKE_SYNCS_PER_SLICE"] = 25
        site.restart()
        load = "put,clients=100,connections=2,keys=100,rate=400"

        def p99() -> float:
            return bench(site, site.members, 30, load)["p99_ms"]

        def are_tuned() -> list[bool]:
            return ["log-sync-interval" in site.in_force(one, "tuning") for one in site.members]

        before, endpoints = p99(), ["--endpoints", ",".join(one.client for one in site.members)]
        with subprocess.Popen([site.binary, "bench", "-l", load, "--rounds=1", "--seconds=960", *endpoints],
                              stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as writers:
            try:
                done = subprocess.run([site.binary, "ctl", "tune", "run", "--budget=15m", "--block=5s", *endpoints],
                                      check=False, capture_output=True, text=True, timeout=960)
            finally:
                writers.send_signal(signal.SIGINT)
        print(done.stdout, flush=True)
        assert done.stdout.startswith("significant gain"), done.stderr
        site.restart()
        until(lambda: all(are_tuned()), "the winner is not in force on all members after a restart")
        tuned = p99()
        site.ctl("tune", "reset")
        until(lambda: not any(are_tuned()), "the winner stays after a reset")
        reverted = p99()
        print(f"p99: {before:.1f} ms as configured, {tuned:.1f} ms tuned, {reverted:.1f} ms after the reset", flush=True)
        assert tuned < min(before, reverted), (before, tuned, reverted)


STORIES = (slow_leader, remedies, measure, troughs, timing, tuning)
PARTS = [story.__name__ for story in STORIES]


def run(programs: tuple[Path, Path], port: int, parts: list[str]) -> Iterator[tuple[str, bool]]:
    for story in STORIES:
        if story.__name__ in parts:
            try:
                story(programs, port)
                yield f"recovery/{story.__name__}", True
            except (AssertionError, OSError, subprocess.SubprocessError) as error:
                print(f"{story.__name__}: {error!r}", flush=True)
                yield f"recovery/{story.__name__}", False
