"""Machines with systemd on one network, and an operator who follows the book there."""
import contextlib
import itertools
import os
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

from harness.processes import until

from .clean_root import Machine, bootstrap, descendant
from .packages import release
from .programs import need, run, run_block, running

HOSTS = ("db1", "db2", "db3")
# The names that resolve.
NAMES = tuple(f"db{number}" for number in range(1, 10))
# Each host's first process is in the files of its name and its address, beside these.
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


class Site:
    """The operator's directory, and the hosts."""

    # A host's number completes its address.
    network = "fd00::"
    tools = TOOLS
    as_app: tuple[str, ...] = ("--cert", "prod/clients/app/tls.crt", "--key", "prod/clients/app/tls.key")

    def __init__(self, binary: Path, base: Path, home: Path) -> None:
        self.binary, self.base, self.home, self.stack = binary, base, home, contextlib.ExitStack()
        self.binds = [f"--bind={home}/backups:/mnt/backups"]
        self.roots: dict[str, Path] = {}
        self.machines: dict[str, Machine] = {}
        self.numbers = itertools.count()
        self.acknowledged: set[str] = set()

    def address(self, host: str) -> str:
        return f"{self.network}{host[-1]}"

    def on_link(self, address: str) -> str:
        return f"{address}/64 nodad" if ":" in address else f"{address}/24"

    def make_root(self, root: Path) -> None:
        run("cp", "--archive", self.base, root)

    def boot(self, host: str) -> None:
        """A new machine, in place of any other of that name."""
        root = self.roots[host] = self.home / f"root{next(self.numbers)}"
        self.make_root(root)
        run("cp", self.home / "hosts", root / "etc/hosts")
        (root / "etc/hostname").write_text(f"{host}\n")
        self.power_on(host)

    def power_off(self, host: str) -> None:
        init = self.machines.pop(host).init
        run("kill", "-KILL", init)
        until(lambda: not Path(f"/proc/{init}").exists(), f"the end of {host}")

    def power_on(self, host: str) -> None:
        link, script = f"host{next(self.numbers)}", Path(__file__).with_name("boot.sh")
        line = ["unshare", "--mount", "sh", script, self.roots[host], f"--hostname={host}", *self.binds]
        boot = self.stack.enter_context(running(self.home / f"{link}.log", *line))
        init = until(lambda: descendant(boot.pid, "unshare", "systemd-nspawn", "systemd"), "systemd")
        machine = self.machines[host] = Machine(init)
        # An enabled member holds up the rest of the boot until it has its network.
        until(lambda: machine.sh("systemctl is-active basic.target", check=False) == "active", "the boot")
        # The address keeps its link address, so that no neighbour's entry is stale.
        mac = f"02:00:00:00:00:0{host[-1]}"
        run("ip", "link", "add", link, "up", "master", "site", "type", "veth", "peer", "eth0", "address", mac, "netns", init)
        no_ipv4 = "address delete 127.0.0.1/8 dev lo\n" if ":" in self.network else ""
        run("nsenter", "--net", "--target", init, "ip", "-batch", "-",
            input=f"address add {self.on_link(self.address(host))} dev eth0\nlink set eth0 up\n{no_ipv4}")
        self.await_boot(machine)
        for name in (host, self.address(host)):
            (self.home / "tools" / name).write_text(init)

    def await_boot(self, machine: Machine) -> None:
        until(lambda: machine.sh("systemctl is-active multi-user.target", check=False) == "active", "the boot's end")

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
                if self.ctl(*self.as_app, "put", key, "value", check=False) == "OK":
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
        for host in HOSTS:
            listing = ("--endpoints", f"https://{host}:2379", "get", "/app/", "--prefix", "--keys-only")
            until(lambda call=listing: expected <= set(self.ctl(*call, check=False).split()), f"every key at {host}")
        self.assert_closed()
        until(lambda: self.ctl("member", "list").count(", false") == len(HOSTS), "three voters")
        print(f"{step}: {len(expected)} keys on each member", flush=True)

    def assert_closed(self) -> None:
        assert "permission denied" in self.ctl(*self.as_app, "get", "/other", check=False)

    def served_certificates(self) -> set[str]:
        return {run("openssl", "x509", "-noout", "-serial", check=False,
                    input=run("openssl", "s_client", "-connect", f"{host}:2379", input="", check=False)) for host in HOSTS}

    @contextlib.contextmanager
    def renewal(self) -> Iterator[None]:
        """Afterwards each member shows a new certificate, without a restart."""
        processes, before = [machine.unit("MainPID") for machine in self.machines.values()], self.served_certificates()
        assert len(before) == len(HOSTS), before
        yield
        until(lambda: len(self.served_certificates() - before) == len(HOSTS), "the new certificates")
        assert processes == [machine.unit("MainPID") for machine in self.machines.values()], "a member has restarted"
        self.await_writes()
        self.assert_whole("renewed")

    def walk(self) -> None:
        raise NotImplementedError


def story(site: Site) -> None:
    os.umask(0o022)
    home, address = site.home, site.on_link(f"{site.network}100")
    run("ip", "-batch", "-", input=f"link set lo up\nlink add site up type bridge\naddress add {address} dev site\n")
    (home / "hosts").write_text("::1 localhost\n" + "".join(f"{site.address(host)} {host}\n" for host in NAMES))
    run("mount", "--bind", home / "hosts", "/etc/hosts")
    tools = home / "tools"
    for folder in (tools, home / "backups"):
        folder.mkdir()
    for name, text in site.tools.items():
        (tools / name).write_text(f"#!/bin/sh\nset -eu\n{text}")
        (tools / name).chmod(0o755)
    (tools / "quorate").symlink_to(site.binary)
    os.environ["PATH"] = f"{tools}:{os.environ['PATH']}"
    with site.stack:
        try:
            site.walk()
        except Exception:
            for machine in site.machines.values():
                print(machine.sh("journalctl --unit 'quorate*' --unit 'etcd*' --lines 10 | cut -c -300", check=False), flush=True)
            raise


def check(binary: Path, base: Path, *more: Path, module: str) -> None:
    """Tells the story of `module` in a network of its own."""
    need("Debian's systemd-container and iproute2", "systemd-nspawn", "ip")
    bootstrap(base)
    # On a disk, or the doctor objects.
    with tempfile.TemporaryDirectory(prefix="quorate-setup-", dir="/var/tmp") as name:
        home = Path(name)
        release(binary, home / "packages")
        for package in (home / "packages").glob("*.deb"):
            package.rename(home / package.name)
        apart = ["unshare", "--net", "--mount", sys.executable, "-m", module]
        subprocess.run([*apart, binary, base, home, *more], cwd=Path(__file__).parents[1], check=True)
