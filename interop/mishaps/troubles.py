"""The mishaps. Each strikes, waits until the doctor names it, and applies the remedy of docs/book/troubleshooting.md."""
import base64
import contextlib
import json
import os
import shutil
import subprocess
from collections.abc import Callable
from dataclasses import dataclass

from .modes import MODES, World
from .processes import Process

DISK_MIB = 400
# Less than any mode's reserve.
LEFT_MIB = 35
# Smaller disks for more members than a cluster of three or four can do without.
UNEVEN_MIB = {"m1": 130, "m2": 130}
VALUE_BYTES = 1_000_000
DAY_SECONDS = 86_400
# In the first record of a log's first segment.
FLIPPED_OFFSET = 4166
DOWN = ("member-down", "store-down")


def small_disk(process: Process, mib: int = DISK_MIB) -> None:
    process.dir.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={mib}m,mode=700", "tmpfs", process.dir], check=True)


def uneven_disk(process: Process) -> None:
    small_disk(process, UNEVEN_MIB.get(process.name, DISK_MIB))


def disks_fill(world: World) -> None:
    """A client fills the smaller disks through a member that has room, and only a deletion frees them."""
    cluster = world.cluster
    started = [process.running for process in cluster.processes]
    # A signing client needs every member, and turns to the next when one refuses.
    roomy = [] if cluster.signing else cluster.processes[:1]
    for number in range(DISK_MIB):
        value = base64.b64encode(os.urandom(VALUE_BYTES // 4 * 3)).decode()
        put = cluster.try_ctl("put", f"/bulk/{number:03}", at=roomy, stdin=value)
        assert all(it and it.poll() is None for it in started), f"a process has ended at put {number}"
        if "database space exceeded" in put.stderr and has_finding(world, "disk-full"):
            break
    else:
        raise AssertionError("no put was refused for a full disk")
    world.verify()
    revision = json.loads(cluster.ctl("del", "/bulk/", "--prefix", "-w", "json"))["header"]["revision"]

    def is_compacted() -> bool:
        done = cluster.try_ctl("compaction", revision)
        return done.returncode == 0 or "has been compacted" in done.stderr

    world.machine.until("the history is compacted", is_compacted)
    cluster.doctor_is_content(*world.standing_findings)
    assert all(it and it.poll() is None for it in started), "a process has ended"


def has_finding(world: World, code: str) -> bool:
    return any(finding["code"] == code for finding in world.cluster.findings() or [])


def disk_full(world: World) -> None:
    victim = world.victim()
    with open(victim.dir / "filler", "wb", buffering=0) as filler:
        os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(victim.dir).free - (LEFT_MIB << 20))
        world.cluster.doctor_names("disk-full")
        world.verify()
        # Without the reserve the process may end, and its supervisor starts it again.
        filler.seek(0, os.SEEK_END)
        with contextlib.suppress(OSError):
            filler.writelines(bytes(1 << 20) for _ in range(DISK_MIB))
    world.cluster.try_ctl("del", "/absent")
    (victim.dir / "filler").unlink()


def recover(world: World) -> None:
    world.cluster.doctor_names("region-no-majority", "placement-no-leader")
    world.cluster.ctl("store", "recover")
    world.cluster.ctl("store", "recover", "--yes", "--command-timeout=100s")


def replace(world: World, victim: Process) -> None:
    """A new process with an empty directory takes the place of one whose data cannot be trusted."""
    world.machine.destroy(victim)
    if victim.kind == "store":
        old = next(line for line in world.cluster.ctl("store", "list").splitlines() if victim.client in line).split(",")[0]
        world.machine.start(victim)
        world.cluster.ctl("store", "drain", old, "--command-timeout=100s")
    elif world.consensus == "bft":
        world.cluster.processes.remove(victim)
        world.grow(f"{victim.name}b")
        world.cluster.ctl("member", "remove", victim.name)
    elif world.cluster.of_kind("witness"):
        # Regions on two stores have no majority without either.
        assert "store recover" in world.cluster.try_ctl("member", "replace", victim.name).stderr
        world.cluster.join(victim, "replace", victim.name, "--force")
        recover(world)
    else:
        world.cluster.join(victim, "replace", victim.name)
    world.await_replicas()


def file_damaged(world: World) -> None:
    victim = world.victim()
    world.machine.stop(victim)
    with open(min(victim.dir.glob("**/*.wal"), key=lambda path: ("/store/" in str(path), path)), "r+b") as log:
        log.seek(FLIPPED_OFFSET)
        flipped = log.read(1)[0] ^ 1
        log.seek(FLIPPED_OFFSET)
        log.write(bytes([flipped]))
    world.machine.start(victim)
    if victim.kind == "store" or world.consensus == "bft":
        world.cluster.doctor_names("file-damaged", *DOWN)
        replace(world, victim)
    else:
        world.cluster.doctor_names("member-replaced")
        world.machine.until("the successor votes", lambda: world.cluster.votes(victim))


def wiped(world: World) -> None:
    victim = world.victim()
    world.machine.destroy(victim)
    if victim.kind != "store":
        world.machine.start(victim)
    world.cluster.doctor_names(*DOWN)
    replace(world, victim)


def unmounted(world: World) -> None:
    """The store's volume if there is one, or else the member's."""
    victim = world.victim()
    volume = victim.files / "store" if world.cluster.has_regions else victim.dir
    world.machine.stop(victim)
    away = volume.rename(world.machine.home / "volume")
    volume.mkdir(mode=0o700)
    world.machine.start(victim)
    world.cluster.doctor_names("store-missing", "store-replaced", *DOWN)
    world.machine.stop(victim)
    shutil.rmtree(volume)
    away.rename(volume)
    world.machine.start(victim)
    world.await_replicas()
    if world.cluster.has_regions:
        # This start ends the finding of a replaced store.
        world.machine.stop(victim)
        world.machine.start(victim)


def old_directory(world: World) -> None:
    victim, copy = world.victim(), world.machine.home / "copy"
    world.machine.stop(victim)
    subprocess.run(["cp", "-a", victim.dir, copy], check=True)
    world.machine.start(victim)
    world.write()
    world.machine.destroy(victim)
    copy.rename(victim.dir)
    world.machine.start(victim)
    if victim.kind != "store" and world.consensus == "raft":
        world.cluster.doctor_names("member-replaced")
        world.machine.until("the successor votes", lambda: world.cluster.votes(victim))
        # Regions on two stores cannot spare the old store.
        if world.cluster.has_regions and world.cluster.of_kind("witness"):
            replace(world, victim)
            return
        world.await_replicas()
        if world.cluster.has_regions:
            # This start ends the finding of a replaced store.
            world.machine.stop(victim)
            world.machine.start(victim)
        return
    world.cluster.doctor_names("store-down" if victim.kind == "store" else "entries-lost")
    if world.consensus == "bft":
        # It has recovered by itself, and this start ends the finding.
        world.cluster.ctl("get", "/absent", at=[victim])
        world.machine.stop(victim)
        world.machine.start(victim)
    else:
        replace(world, victim)


def clock_step(seconds: int) -> Callable[[World], None]:
    def strike(world: World) -> None:
        leader = world.cluster.leader()
        leader.clock.symlink_to(str(seconds))
        world.cluster.doctor_names("clock-skew")
        if world.parent:
            # Members whose clocks disagree cannot tell that a term still runs, and stop serving its prefix.
            world.cluster.doctor_names("site-term-over")
        else:
            world.write()
        leader.clock.unlink()

    return strike


def majority_lost(world: World) -> None:
    cluster, machine = world.cluster, world.machine
    survivor = cluster.of_kind("member")[0]
    lost = [process for process in cluster.processes if process is not survivor]
    machine.destroy(*lost)
    cluster.processes = [survivor]
    if lost[0].kind != "store":
        cluster.doctor_names("no-majority")
        machine.stop(survivor)
        if world.consensus == "raft":
            machine.start(survivor, "--force-new-cluster")
        else:
            machine.must("backup", "save", "--data-dir", survivor.dir, machine.home / "backup")
            if world.consensus == "bft":
                # The new cluster needs four members again.
                cluster.processes += lost
            restore_from(world)
    if cluster.has_regions:
        recover(world)


def survivor_lags(world: World) -> None:
    """The majority is lost after writes that the survivor has missed."""
    cluster = world.cluster
    survivor, *others = cluster.processes
    held = len(world.acknowledged)
    world.machine.stop(survivor)
    world.write()
    if world.consensus == "bft":
        # A second survivor has those writes, and the backup must prefer it.
        world.machine.destroy(*others[1:])
        cluster.doctor_names("no-majority")
        world.machine.stop(others[0])
        world.machine.must("backup", "save", "--data-dir", f"{survivor.dir},{others[0].dir}",
                           world.machine.home / "backup")
        restore_from(world)
        return
    world.machine.destroy(*others)
    world.machine.start(survivor)
    majority_lost(world)
    if world.site:
        world.site.doctor_names("site-refused")
        cluster.ctl("site", "remove", "shop", "--force")
        recover_from_site(world)
    elif world.parent:
        cluster.doctor_names("site-refused")
        world.parent.ctl("site", "remove", "shop", "--force")
        world.link()
        # Writes that the survivor had delivered without recording it arrive again, as stranded ones.
        world.standing_findings += ("writes-stranded",)
    else:
        del world.acknowledged[held:]


def recover_from_site(world: World) -> None:
    """Links the site again to a parent that lacks some of its writes."""
    cluster = world.cluster
    world.link()
    world.machine.until("the site has delivered", lambda: "0 in backlog" in cluster.try_ctl("site", "list").stdout)
    cluster.doctor_names("writes-stranded")
    cluster.ctl("site", "recover", "shop", "--overwrite", "--regrant", "--command-timeout=60s")


def restore_from(world: World) -> None:
    cluster, machine = world.cluster, world.machine
    machine.destroy(*cluster.processes)
    members = cluster.of_kind("member")
    cluster.processes = members + cluster.of_kind("store")
    for member in members:
        member.membership = ["--initial-cluster", ",".join(f"{it.name}={it.peer}" for it in members)]
        machine.must("backup", "restore", machine.home / "backup", "--data-dir", member.dir, "--name", member.name,
                     "--initial-advertise-peer-urls", member.peer, "--consensus", world.consensus, *member.membership)
    for process in cluster.processes:
        machine.start(process)


def restore(world: World) -> None:
    cluster, machine = world.cluster, world.machine
    cluster.ctl("backup", "save", machine.home / "backup")
    if world.site or world.parent:
        # The other side has these writes, so the restore must not lose them.
        world.write()
    machine.destroy(*cluster.processes)
    assert cluster.try_ctl("doctor", at=cluster.of_kind("member")).returncode != 0
    restore_from(world)
    if world.site:
        world.site.doctor_names("site-cut-off", "site-refused")
        recover_from_site(world)
    elif world.parent:
        # The parent has all of a site's keys, so the site begins empty.
        cluster.doctor_names("site-refused")
        machine.destroy(*cluster.processes)
        for member in cluster.processes:
            machine.start(member)
        world.parent.ctl("site", "remove", "shop", "--force")
        world.link()


def certificate_expired(world: World) -> None:
    victim, machine = world.victim(), world.machine
    renew = ["pki", "issue", machine.home / "pki", "--store" if victim.kind == "store" else "--member", victim.name, "--renew"]
    (past := machine.home / "past").symlink_to(str(-3 * DAY_SECONDS))

    def install(number: int) -> None:
        for kind in ("key", "crt"):
            os.replace(shutil.copy(victim.keys / f"tls-{number}.{kind}", machine.home), victim.keys / f"tls.{kind}")

    machine.must(*renew, "--days=1", environment=machine.environment(past))
    install(2)
    world.cluster.doctor_names("certificate-expired")
    machine.must(*renew)
    install(3)
    world.cluster.doctor_is_content(*world.standing_findings)
    # Connections that were open prove nothing of the new certificate.
    machine.stop(victim)
    machine.start(victim)


@dataclass(frozen=True)
class Mishap:
    """A column of the table."""

    strike: Callable[[World], None]
    needs_tls: bool = False
    prepare: Callable[[Process], None] = lambda _: None
    # The warnings that its preparation causes.
    standing_findings: tuple[str, ...] = ()
    # The modes that meet it.
    modes: tuple[str, ...] = tuple(mode for mode in MODES if mode != "signed")


MISHAPS = {
    "disk-full": Mishap(disk_full, prepare=small_disk),
    # The adviser warns of any disk with less than 256 MiB free.
    "disks-fill": Mishap(disks_fill, prepare=uneven_disk, standing_findings=("disk-filling",),
                         modes=("signed",)),
    "file-damaged": Mishap(file_damaged),
    "wiped": Mishap(wiped),
    "unmounted": Mishap(unmounted),
    "old-directory": Mishap(old_directory),
    "clock-ahead": Mishap(clock_step(2 * DAY_SECONDS)),
    "clock-behind": Mishap(clock_step(-2 * DAY_SECONDS)),
    "majority-lost": Mishap(majority_lost),
    # With a witness or joined stores, regions take no write without the survivor.
    "survivor-lags": Mishap(survivor_lags, modes=("plain", "tikv", "accountable", "bft", "parent", "site")),
    "certificate-expired": Mishap(certificate_expired, needs_tls=True),
    "restore": Mishap(restore),
}
