"""Every mode goes from an earlier release to this build, back, and forth again, one process at a time and under writes.

usage: upgrade_modes.py BEFORE BINARY [MODE ...]

Each mode runs in a network namespace of its own. A write may fail while its member restarts, but writes must resume after each
restart, and every member must have every acknowledged write after each of the three rounds.
"""
import itertools
import os
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from members import scratch
from mishaps import CELL_SECONDS
from mishaps.cell import LOG_BYTES_SHOWN
from mishaps.modes import MODES as MISHAP_MODES
from mishaps.modes import PREFIX, Founder, World
from mishaps.processes import Cluster, Machine

NEWEST_LEVEL = 9
BFT_LEVEL = 8
# How many writes are acknowledged after each restart, at least.
WRITES_PER_STEP = 5
SIDE_BY_SIDE = 2
# The doctor rightly reports this, since each round restarts the leader at least once.
RESTARTS_FINDING = "frequent-elections"


def archived(founder):
    """Three members with stores, which archive every change."""
    return World(founder, founder.cluster(3, "--tikv", "--archive-to", founder.machine.home / "archive"))


def standby(founder):
    """A cluster of three members, and a standby that follows it."""
    source = founder.cluster(3)
    urls = ",".join(f"http://{member.client}" for member in source.processes)
    follower = founder.process("standby", f"--standby-of-quorate={urls}")
    follower.membership = ["--initial-cluster", f"{follower.name}={follower.peer}"]
    founder.machine.start(follower)
    return World(founder, source)


MODES = {**MISHAP_MODES, "archived": archived, "standby": standby}


class Writer(threading.Thread):
    """Puts new keys with one release's `ctl`. Each is its own value."""

    def __init__(self, cluster, binary, verb):
        super().__init__(daemon=True)
        machine = Machine(binary, cluster.machine.home, Path())
        self.cluster = Cluster(machine, cluster.processes, cluster.has_regions, cluster.signing)
        self.verb, self.is_over = verb, threading.Event()
        self.acknowledged, self.failed = [], 0

    def run(self):
        members = self.cluster.of_kind("member")
        for number in itertools.count():
            key = f"{PREFIX}{self.name}/{number}"
            at = [member for member in members if member.running] or members
            if self.cluster.try_ctl(*self.verb, "put", key, key, at=at).returncode == 0:
                self.acknowledged.append(key)
            else:
                self.failed += 1
            if self.is_over.wait(0.1):
                return


class Upgrade:
    """A mode's processes, and the writers."""

    def __init__(self, world, before, binary):
        self.world, self.machine = world, world.machine
        self.before, self.binary = before, binary
        clusters = [it for it in (world.cluster, world.site, world.parent) if it]
        known = [process for cluster in clusters for process in cluster.processes]
        self.standbys = [Cluster(self.machine, [it]) for it in self.machine.processes if it not in known]
        # A standby is finalized before its source.
        self.clusters = self.standbys + clusters
        target = world.site or world.cluster
        self.writers = [Writer(target, build, ()) for build in (before, binary)]
        if target.has_regions:
            self.writers.append(Writer(target, binary, ("raw",)))

    def await_writes(self, what):
        for writer in self.writers:
            goal = len(writer.acknowledged) + WRITES_PER_STEP
            self.machine.until(f"writes {what}", lambda writer=writer, goal=goal: len(writer.acknowledged) >= goal)

    def verify(self, clusters):
        for writer, cluster in itertools.product(self.writers, clusters):
            keys = set(writer.acknowledged)
            line = ("raw", "scan") if writer.verb else ("get", "--consistency=s")
            for member in cluster.of_kind("member"):
                def has_all(cluster=cluster, line=line, member=member, keys=keys):
                    words = cluster.try_ctl(*line, PREFIX, "--prefix", at=[member]).stdout.split()
                    return keys <= {key for key, value in zip(words[::2], words[1::2], strict=True) if key == value}

                self.machine.until(f"{member.name} has {len(keys)} acknowledged writes", has_all)

    def roll(self, build):
        self.machine.binary = build
        for process in self.machine.processes:
            running = process.running
            self.machine.stop(process)
            assert running.returncode == 0, f"{process.name} stopped with {running.returncode}"
            self.machine.start(process)
            if process.kind != "witness":
                line = ("store", "list") if process.kind == "store" else ("get", PREFIX, "--consistency=s")
                Cluster(self.machine, [process]).ctl(*line, at=[process])
            self.await_writes(f"after the restart of {process.name}")
        self.verify(self.clusters)

    def run(self):
        for writer in self.writers:
            writer.start()
        self.await_writes("before the upgrade")
        for build in (self.binary, self.before, self.binary):
            self.roll(build)
        level = BFT_LEVEL if self.world.consensus == "bft" else NEWEST_LEVEL
        for cluster in self.clusters:
            assert f"feature level {level}\n" in cluster.ctl("upgrade", "finalize", level)
        self.await_writes("at the end")
        for writer in self.writers:
            writer.is_over.set()
            writer.join()
        self.verify(self.clusters)
        for standby in self.standbys:
            self.machine.until("the standby agrees", lambda it=standby: "agrees" in it.try_ctl("standby", "status", "--compare").stdout)
        if (self.machine.home / "archive").exists():
            self.restore()
        self.world.cluster.doctor_is_content(RESTARTS_FINDING, *self.world.standing_findings)
        print(f"writes={sum(len(it.acknowledged) for it in self.writers)} failed={sum(it.failed for it in self.writers)}")

    def restore(self):
        """The archive that both releases wrote has every write."""
        self.world.cluster.doctor_is_content(RESTARTS_FINDING)
        self.machine.stop(*self.machine.processes)
        member = self.world.founder.process("restored", "--tikv")
        member.membership = ["--initial-cluster", f"{member.name}={member.peer}"]
        self.machine.must("backup", "restore", self.machine.home / "archive", "--to-latest", "--name", member.name, "--data-dir", member.dir,
                          "--initial-advertise-peer-urls", member.peer, *member.membership)
        self.machine.start(member)
        self.verify([Cluster(self.machine, [member])])
        for process in self.world.cluster.processes:
            self.machine.start(process)


class Unsupervised(Machine):
    """Takes the end of a process for a failure."""

    def environment(self, clock):
        return dict(os.environ)

    def start(self, process, *more):
        assert not process.running, f"{process.name} has ended with {process.running.returncode}"
        super().start(process, *more)


def run_here(before, binary, home, mode):
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    machine = Unsupervised(before, home, Path())
    try:
        world = MODES[mode](Founder(machine, False, lambda process: None))
        world.await_replicas()
        Upgrade(world, before, binary).run()
    except Exception:
        for log in sorted(home.glob("*.log")):
            print(f"--- {log.name}\n{log.read_text(errors='replace')[-LOG_BYTES_SHOWN:]}", flush=True)
        raise
    finally:
        machine.stop(*machine.processes, kill=True)


def check(before, binary, modes=MODES):
    """Each mode's name, and whether it has passed."""
    unshare = ["unshare", "--net", "--pid", "--kill-child", *([] if os.geteuid() == 0 else ["--map-root-user"])]

    def run(mode):
        with scratch("quorate-upgrade-") as home:
            line = [*unshare, sys.executable, "-B", __file__, "--inside", before, binary, home, mode]
            try:
                done = subprocess.run(line, check=False, timeout=CELL_SECONDS, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            except subprocess.TimeoutExpired:
                print(f"{mode}: not done in {CELL_SECONDS} s", flush=True)
                return mode, False
        print(f"{mode}: {done.stdout}", end="", flush=True)
        return mode, done.returncode == 0

    with ThreadPoolExecutor(SIDE_BY_SIDE) as pool:
        yield from pool.map(run, modes)


if __name__ == "__main__":
    if sys.argv[1] == "--inside":
        run_here(*map(Path, sys.argv[2:5]), sys.argv[5])
    else:
        builds = [Path(it).resolve() for it in sys.argv[1:3]]
        sys.exit(0 if all(dict(check(*builds, sys.argv[3:] or MODES)).values()) else 1)
