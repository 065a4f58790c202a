"""docs/book/setup.md, as it stands, on three machines with systemd. Their network has only IPv6."""
import contextlib
import itertools
import os
import re
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

from book import blocks_of_job
from harness.processes import until

from .clean_root import Machine, bootstrap, descendant
from .packages import release
from .programs import need, run, run_block, running

ADDRESSES = {"db1": "fd00::1", "db2": "fd00::2", "db3": "fd00::3"}
HOSTS_FILE = "::1 localhost\n" + "".join(f"{address} {host}\n" for host, address in ADDRESSES.items())
# Each host's first process is in the file of its name, beside these.
TOOLS = {
    "ssh": """host=${1#root@}; shift
exec nsenter --all --target "$(cat "${0%/*}/$host")" env -i PATH=/usr/sbin:/usr/bin sh -c "cd /root && $*"
""",
    "scp": """for host; do :; done
for file; do
    case $file in -r | "$host") ;; *) tar -c -C "$(dirname "$file")" "${file##*/}" | ssh "${host%:}" tar -x ;; esac
done
""",
}
AS_APP = ("--cert", "prod/clients/app/tls.crt", "--key", "prod/clients/app/tls.key")


class Site:
    """The operator's directory, and the hosts."""

    def __init__(self, base: Path, home: Path, stack: contextlib.ExitStack) -> None:
        self.base, self.home, self.stack = base, home, stack
        self.machines: dict[str, Machine] = {}
        self.numbers = itertools.count()
        self.acknowledged: set[str] = set()

    def boot(self, host: str) -> None:
        """A new machine, in place of any other of that name."""
        link = f"host{next(self.numbers)}"
        root = self.home / link
        run("cp", "--archive", self.base, root)
        (root / "etc/hosts").write_text(HOSTS_FILE)
        script, shared = Path(__file__).with_name("boot.sh"), f"--bind={self.home}/backups:/mnt/backups"
        boot = self.stack.enter_context(running(self.home / f"{link}.log", "unshare", "--mount", "sh", script, root, shared))
        init = until(lambda: descendant(boot.pid, "unshare", "systemd-nspawn", "systemd"), "systemd")
        machine = self.machines[host] = Machine(init)
        until(lambda: machine.sh("systemctl is-active multi-user.target", check=False) == "active", "the boot")
        # The address keeps its link address, so that no neighbour's entry is stale.
        mac = f"02:00:00:00:00:0{host[-1]}"
        run("ip", "link", "add", link, "up", "master", "site", "type", "veth", "peer", "eth0", "address", mac, "netns", init)
        run("nsenter", "--net", "--target", init, "ip", "-batch", "-",
            input=f"address add {ADDRESSES[host]}/64 dev eth0 nodad\nlink set eth0 up\naddress delete 127.0.0.1/8 dev lo\n")
        (self.home / "tools" / host).write_text(init)

    def follow(self, block: str) -> None:
        run_block(f"[ ! -e prod ] || . ./prod/ctl.env\n{block}", self.home)

    def ctl(self, *arguments: str, check: bool = True) -> str:
        line = '. ./prod/ctl.env && exec quorate ctl --dial-timeout=30s --command-timeout=30s "$@"'
        return str(run("sh", "-c", line, "sh", *arguments, cwd=self.home, check=check))

    @contextlib.contextmanager
    def load(self) -> Iterator[None]:
        """Writes as the application, all the while."""
        ended = threading.Event()

        def write() -> None:
            while not ended.is_set():
                key = f"/app/{next(self.numbers)}"
                if self.ctl(*AS_APP, "put", key, "value", check=False) == "OK":
                    self.acknowledged.add(key)

        writer = threading.Thread(target=write)
        writer.start()
        try:
            yield
        finally:
            ended.set()
            writer.join()

    def await_writes(self) -> None:
        count = len(self.acknowledged)
        until(lambda: len(self.acknowledged) > count + 10, "writes")

    def assert_whole(self, step: str) -> None:
        expected = set(self.acknowledged)
        for host in ADDRESSES:
            listing = ("--endpoints", f"https://{host}:2379", "get", "/app/", "--prefix", "--keys-only")
            until(lambda call=listing: expected <= set(self.ctl(*call, check=False).split()), f"every key at {host}")
        assert "permission denied" in self.ctl(*AS_APP, "get", "/other", check=False)
        until(lambda: self.ctl("member", "list").count(", false") == len(ADDRESSES), "three voters")
        print(f"{step}: {len(expected)} keys on each member", flush=True)

    def assert_fit(self, block: str) -> None:
        """The doctor may object only to the build that is tested."""
        def is_fit() -> bool:
            report = run("sh", "-c", f". ./prod/ctl.env\n{block}", cwd=self.home, check=False)
            codes = set(re.findall(r"^(?:critical|warning): .*\[([a-z-]+)[],]", report, re.MULTILINE)) - {"debug-build"}
            if codes:
                print(f"the doctor reports {sorted(codes)}", flush=True)
            return "Check by hand" in report and not codes

        until(is_fit, "the doctor's consent")

    def served_certificates(self) -> set[str]:
        return {run("openssl", "x509", "-noout", "-serial", check=False,
                    input=run("openssl", "s_client", "-connect", f"{host}:2379", input="", check=False)) for host in ADDRESSES}

    def walk(self) -> None:
        write, start, wait, check, grant, replace, renew, restore, resume = blocks_of_job("setup.md", "setup")
        for host in ADDRESSES:
            self.boot(host)
        for block in (write, start, wait, grant):
            self.follow(block)
        self.assert_fit(check)
        with self.load():
            self.await_writes()
            self.assert_whole("set up")

            run("kill", "-KILL", self.machines["db3"].init)
            self.await_writes()
            self.boot("db3")
            self.follow(replace)
            self.assert_whole("replaced")

            processes, before = [machine.unit("MainPID") for machine in self.machines.values()], self.served_certificates()
            assert len(before) == len(ADDRESSES), before
            self.follow(renew)
            until(lambda: len(self.served_certificates() - before) == len(ADDRESSES), "the new certificates")
            assert processes == [machine.unit("MainPID") for machine in self.machines.values()], "a member has restarted"
            self.await_writes()
            self.assert_whole("renewed")
        self.assert_fit(check)
        self.follow(restore)
        self.follow(resume)
        self.assert_whole("restored")
        self.assert_fit(check)


def story(binary: Path, base: Path, home: Path) -> None:
    os.umask(0o022)
    run("ip", "-batch", "-", input="link set lo up\nlink add site up type bridge\naddress add fd00::100/64 dev site nodad\n")
    (home / "hosts").write_text(HOSTS_FILE)
    run("mount", "--bind", home / "hosts", "/etc/hosts")
    tools = home / "tools"
    for folder in (tools, home / "backups"):
        folder.mkdir()
    for name, text in TOOLS.items():
        (tools / name).write_text(f"#!/bin/sh\nset -eu\n{text}")
        (tools / name).chmod(0o755)
    (tools / "quorate").symlink_to(binary)
    os.environ["PATH"] = f"{tools}:{os.environ['PATH']}"
    with contextlib.ExitStack() as stack:
        site = Site(base, home, stack)
        try:
            site.walk()
        except Exception:
            for machine in site.machines.values():
                print(machine.sh("journalctl --unit quorate --lines 10 | cut -c -300", check=False), flush=True)
            raise


def check(binary: Path, base: Path) -> None:
    """Tells the story in a network of its own."""
    need("Debian's systemd-container and iproute2", "systemd-nspawn", "ip")
    bootstrap(base)
    # On a disk, or the doctor objects.
    with tempfile.TemporaryDirectory(prefix="quorate-setup-", dir="/var/tmp") as name:
        home = Path(name)
        release(binary, home / "packages")
        for package in (home / "packages").glob("*.deb"):
            package.rename(home / package.name)
        apart = ["unshare", "--net", "--mount", sys.executable, "-m", __name__]
        subprocess.run([*apart, binary, base, home], cwd=Path(__file__).parents[1], check=True)


if __name__ == "__main__":
    story(*map(Path, sys.argv[1:]))
