"""A cluster's life on machines with systemd and sshd: docs/book/setup.md, and then the acts of changes.md, backup.md and restore.md
in an order that a seed draws.

An odd seed begins with release 0.3.0. The network has only IPv6, and the share is a FUSE mount on each machine.
"""
import contextlib
import json
import random
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from datetime import datetime
from pathlib import Path
from typing import ClassVar

from book import blocks_of_job
from harness.processes import until

from . import setup
from .clean_root import Machine, bootstrap
from .packages import release
from .programs import ROOT, need, run, run_block, running
from .setup import HOSTS, NAMES

FIRST_RELEASE = "0bc0d64cc6937fe34d9075ee7359794f79fc3d69"
TARGET = "/mnt/backups/prod"
# Nothing orders it with the member, so that either may come first at a boot.
SHARE_UNIT = """[Service]
ExecStartPre=-/bin/umount --lazy /mnt/backups
ExecStart=/usr/bin/bindfs -f /srv/share /mnt/backups
"""
# That release's own page.
FIRST_DAY_BEFORE = f"""./before/quorate init prod --hosts db1,db2,db3 --clients app --backup-to {TARGET}
for host in db1 db2 db3; do
  scp -r before/quorate.deb prod/hosts/$host root@$host:
  ssh root@$host "dpkg --install quorate.deb && $host/install.sh && install -d -o quorate {TARGET} && systemctl enable --now --no-block quorate"
done
. ./prod/ctl.env
until quorate ctl endpoint health; do sleep 1; done
quorate ctl role add app
quorate ctl role grant-permission app --prefix readwrite /app/
quorate ctl user add app --no-password
quorate ctl user grant-role app app
cp before/quorate.deb prod/
"""
WRITE_PAUSE_SECONDS = 2


class Life(setup.Site):
    tools: ClassVar[dict[str, str]] = {}
    # The application has its own copy of its files.
    as_app = ("--cacert", "app/ca.crt", "--cert", "app/tls.crt", "--key", "app/tls.key")

    def __init__(self, binary: Path, base: Path, home: Path, seed: int) -> None:
        super().__init__(binary, base, home)
        self.seed, self.random = seed, random.Random(seed)
        self.binds = [f"--bind={home}/backups:/srv/share", "--bind=/dev/fuse"]
        self.hosts, self.unused = list(HOSTS), list(NAMES[len(HOSTS):])
        # When each key was acknowledged.
        self.written: dict[str, float] = {}
        self.handing_out = threading.Lock()
        self.first_day, self.doctor = blocks_of_job("setup.md", "life")
        self.apply_block, self.replace_block, self.upgrade_block = blocks_of_job("changes.md", "life")
        self.save_block, self.verify_block = blocks_of_job("backup.md", "life")
        self.restore_block, self.drill_block, self.drill_check_block, self.drill_end_block = blocks_of_job("restore.md", "life")

    def prepare_operator(self) -> None:
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.home / "ssh.key")
        (self.home / "known_hosts").write_text("* " + (self.base / "etc/ssh/ssh_host_ed25519_key.pub").read_text())
        (self.home / "ssh_config").write_text(f"IdentityFile {self.home}/ssh.key\nIdentitiesOnly yes\nUserKnownHostsFile {self.home}/known_hosts\nBatchMode yes\n"
                                              "KexAlgorithms curve25519-sha256\nCiphers aes128-gcm@openssh.com\n")
        run("mount", "--bind", self.home / "ssh_config", "/etc/ssh/ssh_config")
        run("mount", "--types", "tmpfs", "tmpfs", "/mnt")
        run("mount", "--mkdir", "--bind", self.home / "backups", "/mnt/backups")

    def make_root(self, root: Path) -> None:
        """A life has many machines, so they share /usr, and keep their changes of it in memory."""
        changes = Path("/mnt") / root.name
        for folder in (root / "usr", changes / "upper", changes / "work"):
            folder.mkdir(parents=True)
        run("cp", "--archive", *(it for it in self.base.iterdir() if it.name != "usr"), root)
        run("mount", "--types", "overlay", "--options", f"lowerdir={self.base}/usr,upperdir={changes}/upper,workdir={changes}/work", "usr", root / "usr")

    def power_on(self, host: str) -> None:
        root = self.roots[host]
        if not (root / "mnt/backups").exists():
            for folder in ("mnt/backups", "root/.ssh"):
                (root / folder).mkdir(exist_ok=True)
            shutil.copy(self.home / "ssh.key.pub", root / "root/.ssh/authorized_keys")
            (root / "etc/systemd/system/share.service").write_text(SHARE_UNIT)
            (root / "etc/systemd/system/multi-user.target.wants/share.service").symlink_to("../share.service")
        super().power_on(host)

    def await_boot(self, machine: Machine) -> None:
        """Its end needs the member, and so the other machines."""
        until(lambda: machine.sh("systemctl is-active --quiet ssh && mountpoint -q /mnt/backups && echo up", check=False) == "up", "sshd and the share")

    def lose(self, host: str) -> None:
        self.power_off(host)
        root = self.roots.pop(host)
        run("umount", "--lazy", root / "usr")
        shutil.rmtree(Path("/mnt") / root.name)

    def edit(self, key: str, value: object) -> None:
        path, text = self.home / "prod/cluster.yaml", json.dumps(value)
        changed, count = re.subn(f"(?m)^{key}: .*", f"{key}: {text}", path.read_text())
        assert count == 1, key
        path.write_text(changed)

    def apply(self, block: str = "") -> str:
        """Takes the steps, and hands the application its files. A repeat then has nothing to change."""
        printed = run("bash", "-ec", block or self.apply_block, cwd=self.home, timeout=600, stdin=subprocess.DEVNULL)
        with self.handing_out:
            shutil.copytree(self.home / "prod/clients/app", self.home / "app", dirs_exist_ok=True)
        again = run("quorate", "init", "prod", cwd=self.home)
        assert "No file in" in again and "quorate ctl" not in again, again
        return str(printed)

    def write(self) -> None:
        key = f"/app/{next(self.numbers)}"
        with self.handing_out:
            line = '. ./prod/ctl.env && exec quorate ctl "$@"'
            if run("sh", "-c", line, "sh", *self.as_app, "put", key, "value", cwd=self.home, check=False) == "OK":
                self.written[key] = time.time()

    @contextlib.contextmanager
    def load(self) -> Iterator[None]:
        ended = threading.Event()

        def write() -> None:
            while not ended.wait(WRITE_PAUSE_SECONDS):
                self.write()

        writer = threading.Thread(target=write)
        writer.start()
        try:
            yield
        finally:
            ended.set()
            writer.join()

    def await_writes(self) -> None:
        count = len(self.written)

        def has_written() -> bool:
            self.write()
            return len(self.written) > count + 1

        until(has_written, "writes")

    def keys_at(self, host: str) -> set[str]:
        until(lambda: "is healthy" in self.ctl("--endpoints", f"https://{host}:2379", "endpoint", "health", check=False), f"{host}'s health")
        return set(self.ctl("--endpoints", f"https://{host}:2379", "get", "/app/", "--prefix", "--keys-only").split())

    def assert_whole(self, step: str) -> None:
        expected = set(self.written)
        for host in self.hosts:
            assert not (missing := expected - self.keys_at(host)), f"{step}: {host} lacks {sorted(missing)}"
            refusal = self.ctl("--endpoints", f"https://{host}:2379", *self.as_app, "put", "/other", "value", check=False)
            assert "permission denied" in refusal, f"{step}: a certificate without that right is let in at {host}: {refusal}"
        voters = re.findall(r"started, (\w+), .*, false", self.ctl("member", "list"))
        assert sorted(voters) == sorted(self.hosts), (voters, self.hosts)

    def findings(self, block: str = "quorate ctl doctor") -> set[str]:
        report = run("sh", "-c", f". ./prod/ctl.env\n{block}", cwd=self.home, check=False)
        return set(re.findall(r"^(?:critical|warning): .*\[([a-z-]+)[],]", report, re.MULTILINE)) - {"debug-build", "frequent-elections"}

    def assert_fit(self) -> None:
        """The doctor may object only to the build that is tested, and to the elections that the acts cause."""
        def is_fit() -> bool:
            assert not (codes := self.findings(self.doctor)), f"the doctor reports {sorted(codes)}"
            return True

        until(is_fit, "the doctor's consent", ignoring=(AssertionError,))

    def assert_backed_up(self) -> None:
        """The newest backup restores, and has what is acknowledged by now."""
        revision = json.loads(self.ctl("get", "/app/", "-w", "json"))["header"]["revision"]

        def restores() -> bool:
            found = re.findall(r"revision (\d+), HashKV", run("bash", "-ec", self.verify_block, cwd=self.home))
            return int(found[0]) >= revision

        until(restores, "a backup that restores", ignoring=(AssertionError,))

    def users_and_description(self, *flags: str) -> list[str]:
        users = self.ctl(*flags, "user", "list").split()
        return [*(self.ctl(*flags, "user", "get", it) for it in users), *(self.ctl(*flags, "role", "get", it) for it in ("app", "quorate/description"))]

    @contextlib.contextmanager
    def restored_here(self) -> Iterator[tuple[str, ...]]:
        """Restores with a host's configuration and no choice, and serves that on the operator's machine. Yields the flags of `ctl`."""
        host = self.hosts[0]
        files = self.home / "prod/hosts" / host
        with tempfile.TemporaryDirectory(dir=self.home) as name:
            path = Path(name) / "quorate.yaml"
            text = (files / "quorate.yaml").read_text().replace("/etc/quorate", str(files)).replace("/var/lib/quorate", f"{name}/data")
            path.write_text(text)
            run("quorate", "backup", "restore", TARGET, "--to-latest", "--config-file", path, "--initial-cluster", f"{host}=https://{host}:2380",
                "--decrypt-with", self.home / "prod/backup.key")
            # Without a repository, this member is no rival of production.
            path.write_text(re.sub(r"(?m)^(archive|backup)-.*\n", "", text))
            flags = ("--endpoints", "https://[::1]:2379")
            with running(self.home / "restored.log", "quorate", "server", "--config-file", path):
                until(lambda: "is healthy" in self.ctl(*flags, "endpoint", "health", check=False), "the restored member")
                yield flags

    def assert_restorable(self, step: str) -> None:
        """The bare restore gives production's newest data and users, or the doctor objects to the backups."""
        keys, users = set(self.written), self.users_and_description()
        try:
            self.assert_backed_up()
            with self.restored_here() as flags:
                missing = keys - set(self.ctl(*flags, "get", "/app/", "--prefix", "--keys-only").split())
                assert not missing, f"{step}: a restore lacks {sorted(missing)}"
                assert (restored := self.users_and_description(*flags)) == users, f"{step}: a restore has {restored}, and production {users}"
        except AssertionError as failure:
            report = self.ctl("doctor", check=False)
            if not (objection := re.search(r"^critical: .*\[(?:backup|archive)-.*", report, re.MULTILINE)):
                raise
            print(f"seed {self.seed}: {step}: {failure}\nThe doctor objects: {objection[0]}", flush=True)

    def survives_power_cut(self, step: str) -> None:
        for host in self.hosts:
            self.power_off(host)
        for host in self.hosts:
            self.power_on(host)
        self.await_writes()
        self.assert_whole(f"{step}, and a reboot")

    def grow(self) -> None:
        self.hosts.append(self.unused.pop(0))
        self.boot(self.hosts[-1])
        self.edit("hosts", self.hosts)
        self.apply()

    def shrink(self) -> None:
        """Of three hosts, one is lost for good and gets a successor of another name."""
        host = self.hosts.pop(self.random.randrange(len(self.hosts)))
        if len(self.hosts) < len(HOSTS):
            self.lose(host)
            self.await_writes()
            self.grow()
            return
        self.edit("hosts", self.hosts)
        self.apply()
        until(lambda: self.machines[host].unit("ActiveState") == "inactive", "the end of the retired member")
        self.lose(host)

    def replace(self) -> None:
        host = self.random.choice(self.hosts)
        self.lose(host)
        self.await_writes()
        self.boot(host)
        self.apply(self.replace_block.replace("db3", host))

    def add_and_retire_user(self) -> None:
        as_guest = ("--cert", "prod/clients/guest/tls.crt", "--key", "prod/clients/guest/tls.key", "put", "/guest/key", "value")
        self.edit("users", ["app=/app/", "guest=/guest/"])
        self.apply()
        assert self.ctl(*as_guest) == "OK"
        self.edit("users", ["app=/app/"])
        self.apply()
        assert self.ctl(*as_guest, check=False) != "OK", "the retired user is let in"

    def serial_numbers(self) -> set[str]:
        shown = (run("openssl", "s_client", "-connect", f"{host}:2379", input="", check=False) for host in self.hosts)
        return {run("openssl", "x509", "-noout", "-serial", input=it) for it in shown}

    def rotate_certificates(self) -> None:
        processes, before = [self.machines[host].unit("MainPID") for host in self.hosts], self.serial_numbers()
        self.edit("certificates", 2)
        self.apply()
        until(lambda: not self.serial_numbers() & before, "the new certificates")
        assert processes == [self.machines[host].unit("MainPID") for host in self.hosts], "a member has restarted"

    def rotate_authority(self) -> None:
        shutil.copytree(self.home / "prod/clients/root", self.home / "leaked")
        for authorities in ([1, 2], [2]):
            self.edit("authorities", authorities)
            self.apply()
            self.await_writes()
        for host in self.hosts:
            line = ("--endpoints", f"https://{host}:2379", "--cacert", "app/ca.crt", "--cert", "leaked/tls.crt", "--key", "leaked/tls.key")
            assert "value" not in run("quorate", "ctl", *line, "get", "/app/", "--prefix", cwd=self.home, check=False), "the old authority is trusted"

    def late_steps_restart_nothing(self) -> None:
        """A member stops between `init` and its steps."""
        for host in (self.hosts[0], self.hosts[-1]):
            run("bash", "-ec", f"quorate init prod >steps; prod/on {host} --stop", cwd=self.home)
            said = run("sh", "steps", cwd=self.home, check=False)
            assert "no other may restart" in said and f"== {self.hosts[1]}: install.sh --update" not in said, said
            run("prod/on", host, "--start", cwd=self.home)

    def rotate_backup_key(self) -> None:
        shutil.copytree(self.home / "prod", self.home / "older")
        self.edit("backup-key", 2)
        self.late_steps_restart_nothing()
        self.apply()
        self.older_copy_is_refused()
        (self.home / "newest.key").write_text((self.home / "prod/backup.key").read_text().splitlines()[0])
        block = self.verify_block.replace("prod/backup.key", "newest.key")
        until(lambda: run("bash", "-ec", block, cwd=self.home), "a backup for the new key alone", ignoring=(AssertionError,))

    def save_as_root(self) -> None:
        self.follow(self.save_block)
        listed = self.machines[self.hosts[0]].sh(f"cd /; runuser -u quorate -- quorate backup list {TARGET}")
        assert "kept as" in listed and "not restorable" not in listed, listed

    def reboot(self) -> None:
        """One host, with a clean stop."""
        host = self.random.choice(self.hosts)
        self.machines[host].sh("systemctl stop quorate")
        self.power_off(host)
        self.await_writes()
        self.power_on(host)

    def break_target(self) -> None:
        """It is dead or hangs on every host, and a member must still start."""
        signal, host = self.random.choice(["KILL", "STOP"]), self.random.choice(self.hosts)
        for machine in self.machines.values():
            machine.sh(f"systemctl kill --signal {signal} share")
        self.machines[host].sh("timeout 120 systemctl restart quorate")
        self.await_writes()
        self.assert_whole(f"a share after SIG{signal}")
        until(lambda: "archive-failing" in self.findings(), "the doctor's word on the share")
        for machine in self.machines.values():
            machine.sh("systemctl kill --signal CONT share" if signal == "STOP" else "systemctl restart share")

    def upgrade(self) -> None:
        self.apply(self.upgrade_block)
        wanted = run("dpkg-deb", "--field", self.home / "prod/quorate.deb", "Version")
        for host in self.hosts:
            running = "dpkg-query --show --showformat '${Version} ' quorate; readlink /proc/$(systemctl show --value --property MainPID quorate)/exe"
            assert self.machines[host].sh(running) == f"{wanted} /usr/bin/quorate", host

    def lose_all_and_restore(self) -> None:
        """At times the newest backup has authentication off."""
        if self.random.random() < 0.5:
            self.ctl("auth", "disable")
            self.await_writes()
        safe_until = time.time()
        self.assert_backed_up()
        for host in self.hosts:
            self.lose(host)
        for host in self.hosts:
            self.boot(host)
        self.restore(safe_until)

    def restore(self, safe_until: float) -> None:
        """The writes up to the printed moment must stay, and in any case those up to `safe_until`."""
        shutil.copy(next(self.home.glob("quorate_*.deb")), self.home / "prod/quorate.deb")
        printed = self.apply(self.restore_block)
        assert set(re.findall(r"== (\w+): install.sh '--(?:re)?stage'", printed)) == {self.hosts[0]}, printed
        # The host restores again if the old cluster has archived more meanwhile.
        moments = re.findall(r"etcd's keys are those of revision \d+, at (?:an unknown time between )?(\S+Z)", printed)
        assert len(moments) in (1, 2), printed
        moment = max(datetime.fromisoformat(moments[-1]).timestamp(), safe_until)
        with self.handing_out:
            self.written = {key: at for key, at in self.written.items() if at <= moment}

    def restore_in_place(self) -> None:
        """Over the data of a cluster that serves. A mistake stops nothing, and the steps work once."""
        self.upgrade()
        processes = [self.machines[host].unit("MainPID") for host in self.hosts]
        mistaken = self.restore_block.replace("--restore", "--restore -- --to-time yesterdy")
        assert "no member was stopped" in run("bash", "-ec", mistaken, cwd=self.home, check=False)
        assert processes == [self.machines[host].unit("MainPID") for host in self.hosts]
        self.restore(time.time())
        for host in self.hosts:
            assert self.machines[host].sh("ls -d /var/lib/quorate/.before-restore-*/member"), f"{host} has not kept its former data"
        assert "these steps were taken" in run("sh", "steps", cwd=self.home, check=False)

    def older_copy_is_refused(self) -> None:
        said = run("bash", "-ec", self.apply_block.replace("prod", "older"), cwd=self.home, check=False)
        assert "lacks the description in force" in said, said
        said = run("older/on", self.hosts[0], "--update", cwd=self.home, check=False)
        assert "another copy of init's directory" in said, said

    def drill(self) -> None:
        """On one more machine. Production's members, files and backups stay as they are."""
        def production() -> object:
            files = {it: it.read_bytes() for it in (self.home / "prod").rglob("*") if it.is_file() and "drill" not in it.relative_to(self.home).parts}
            histories = sorted(it.name for it in Path(TARGET).glob("histories/*"))
            return [self.machines[it].unit("MainPID") for it in self.hosts], files, histories

        def follow(block: str, hosts: str, check: bool = True) -> str:
            return str(run("bash", "-ec", block.replace("t1,t2,t3", hosts).replace("t1 t2 t3", hosts), cwd=self.home, timeout=600, check=check))

        self.upgrade()
        host, keys = self.unused.pop(), set(self.written)
        self.assert_backed_up()
        before = production()
        assert "a host of production" in follow(self.drill_block, f"other={self.address(self.hosts[0])}", check=False)
        self.boot(host)
        follow(self.drill_block, host)
        assert not (missing := keys - set(follow(self.drill_check_block, host).split())), f"the drill lacks {sorted(missing)}"
        for arguments in (["--stop"], ["--restore", TARGET, "--to-latest"]):
            said = run("prod/drill/on", f"{host}@{self.hosts[0]}", *arguments, cwd=self.home, check=False)
            assert "another initial-cluster-token" in said, said
        self.await_writes()
        follow(self.drill_end_block, host)
        self.lose(host)
        assert production() == before, "the drill has touched production"

    def begin(self) -> list[Callable[[], None]]:
        """Returns the acts that depend on how it began."""
        for host in self.hosts:
            self.boot(host)
        if self.seed % 2 == 0:
            self.apply(self.first_day)
            self.assert_fit()
            return []
        run_block(FIRST_DAY_BEFORE, self.home)
        self.apply()
        return [self.upgrade]

    def walk(self) -> None:
        self.prepare_operator()
        acts = [*self.begin(), self.grow, self.shrink, self.replace, self.add_and_retire_user, self.rotate_certificates, self.rotate_authority,
                self.rotate_backup_key, self.save_as_root, self.reboot, self.break_target, self.lose_all_and_restore, self.restore_in_place, self.drill]
        self.random.shuffle(acts)
        with self.load():
            for act in acts:
                began = time.monotonic()
                act()
                self.await_writes()
                self.assert_whole(act.__name__)
                self.survives_power_cut(act.__name__)
                self.assert_restorable(act.__name__)
                print(f"seed {self.seed}: {act.__name__}: {len(self.written)} keys on {', '.join(self.hosts)} ({time.monotonic() - began:.0f} s)", flush=True)
        self.assert_fit()


def package_before(package: Path, binary: Path, home: Path) -> None:
    """The first release's package: its program and scripts, and its configuration as a conffile."""
    root = home / "root"
    home.mkdir()
    (home / "quorate").symlink_to(binary)
    run("dpkg-deb", "--raw-extract", package, root)
    run("strip", "-o", root / "usr/bin/quorate", binary)
    shutil.rmtree(root / "usr/share/quorate")
    (root / "etc/quorate").mkdir(parents=True)
    for name, folder in {"postinst": "DEBIAN", "postrm": "DEBIAN", "prerm": "DEBIAN", "quorate.service": "lib/systemd/system", "quorate.yaml": "etc/quorate"}.items():
        # The comment stands for any later change of the example.
        (root / folder / name).write_text(run("git", "show", f"{FIRST_RELEASE}:packaging/debian/{name}", cwd=ROOT) + "\n# 0.3.0\n")
    (root / "DEBIAN/conffiles").write_text("/etc/quorate/quorate.yaml\n")
    (root / "DEBIAN/md5sums").unlink()
    control = root / "DEBIAN/control"
    control.write_text(re.sub("(?m)^Version: .*", "Version: 0.3.0-0", control.read_text()))
    run("dpkg-deb", "--root-owner-group", "-Zgzip", "-z1", "--build", root, home / "quorate.deb")


def check(binary: Path, base: Path, before: Callable[[], Path], seeds: range) -> None:
    """`before` gives the first release's program."""
    need("Debian's systemd-container, iproute2 and openssh-client", "systemd-nspawn", "ip", "ssh")
    base = base.with_name(f"{base.name}-life")
    bootstrap(base, "systemd,passwd,ca-certificates,openssh-server,bindfs,fuse3")
    with tempfile.TemporaryDirectory(prefix="quorate-life-", dir="/var/tmp") as name:
        packages = Path(name) / "packages"
        release(binary, packages)
        (package,) = packages.glob("*.deb")
        if any(seed % 2 for seed in seeds):
            package_before(package, before(), packages / "before")
        for seed in seeds:
            live(binary, base, packages, seed)


def live(binary: Path, base: Path, packages: Path, seed: int) -> None:
    """In a network of its own, and on a disk, or the doctor objects."""
    with tempfile.TemporaryDirectory(prefix="quorate-life-", dir="/var/tmp") as name:
        for path in [*packages.glob("*.deb"), packages / "before"]:
            (Path(name) / path.name).symlink_to(path)
        apart = ["unshare", "--net", "--mount", sys.executable, "-m", __name__]
        subprocess.run([*apart, binary, base, name, str(seed)], cwd=Path(__file__).parents[1], check=True)


if __name__ == "__main__":
    setup.story(Life(Path(sys.argv[1]), Path(sys.argv[2]), Path(sys.argv[3]), int(sys.argv[4])))
