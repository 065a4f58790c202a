"""In a minimal Debian with systemd as its first process: the package's whole life. On the same root: the container image."""
import json
import os
import platform
import re
import shutil
from pathlib import Path

from harness.builds import build, locked
from harness.processes import until

from .packages import block, release
from .programs import need, run, run_block, running

CONFIGURATION = "/etc/quorate/quorate.yaml"


@locked("clean-root")
def bootstrap(base, packages="systemd,passwd,ca-certificates", *options):
    """Of this machine's Debian release, whose glibc the binary needs, and from the mirror that its apt uses."""
    assert os.geteuid() == 0, "--clean-root needs root"
    if base.exists():
        return
    need("Debian's mmdebstrap", "mmdebstrap")
    suite = platform.freedesktop_os_release().get("VERSION_CODENAME")
    mirrors = run("apt-get", "indextargets", "--no-release-info", "--format", "$(REPO_URI)", f"Release: {suite}", "Component: main").split()
    assert mirrors, f"apt has no source for the component main of {suite}"
    unfinished = base.with_name(f"{base.name}.unfinished")
    shutil.rmtree(unfinished, ignore_errors=True)
    unfinished.mkdir(parents=True)
    build(base.parent, "unshare", "--mount", "mmdebstrap", "--variant=essential", f"--include={packages}", *options, suite, unfinished, mirrors[0])
    unfinished.rename(base)


class Machine:
    def __init__(self, init):
        self.init = init

    def sh(self, line, **options):
        variables = ["PATH=/usr/sbin:/usr/bin", "ETCDCTL_DIAL_TIMEOUT=60s", "ETCDCTL_COMMAND_TIMEOUT=60s"]
        return run("nsenter", "--all", "--target", self.init, "env", "-i", *variables, "sh", "-ec", line, **options)

    def unit(self, name):
        return self.sh(f"systemctl show --value --property {name} quorate")

    def assert_key_is_served(self):
        assert self.sh("quorate ctl get greeting --print-value-only") == "hello"

    def installs(self):
        self.sh(f"cd /root/1\n{block('install')}")
        assert self.unit("ActiveState") == "inactive", "it has started before it was configured"
        assert self.sh("dpkg --verify quorate; systemd-analyze verify --man=no quorate.service") == ""
        self.sh(block("start"))
        status = self.sh(f"cat /proc/{self.unit('MainPID')}/status").splitlines()
        assert {"Seccomp:\t2", "NoNewPrivs:\t1", "CapEff:\t0000000000000000"} <= set(status), status
        assert self.sh("stat --format '%U %a' /var/lib/quorate") == "quorate 700"
        until(lambda: "ready to serve" in self.sh("journalctl --unit quorate"), "the journal")
        self.sh("quorate ctl snapshot save /srv/backup.db; chown quorate /srv/backup.db; quorate ctl defrag")
        print(self.sh("systemd-analyze security quorate").splitlines()[-1], flush=True)

    def survives_kill(self):
        self.sh(f"kill -KILL {self.unit('MainPID')}")
        until(lambda: self.unit("NRestarts") == "1" and self.unit("ActiveState") == "active", "a restart")
        self.assert_key_is_served()

    def rotates_log(self):
        self.sh("systemctl stop quorate; truncate --size 20M /var/log/quorate/quorate.log; systemctl start quorate")
        until(lambda: self.sh("find /var/log/quorate -name 'quorate-*.log.gz'"), "a rotated log")

    def assert_refuses_to_found(self):
        self.sh("systemctl start quorate", check=False)
        assert (self.unit("ActiveState"), self.unit("ExecMainStatus")) == ("failed", "2"), "it has founded a second cluster, or tries again"
        self.sh("systemctl reset-failed quorate")

    def loses_directory(self):
        self.sh("systemctl stop quorate; systemctl reset-failed; rm -r /var/lib/quorate")
        self.assert_refuses_to_found()

    def founds_again_when_told(self):
        self.loses_directory()
        # The journal may not learn the unit of a process that ends this soon.
        advice = until(lambda: re.search(r"what you want: (.*)", self.sh("journalctl --identifier quorate")), "advice in the journal")
        assert self.sh(f"{advice[1]}; systemctl start quorate; quorate ctl get greeting") == ""

    def is_restored(self):
        self.loses_directory()
        self.sh("runuser -u quorate -- quorate snapshot restore /srv/backup.db --data-dir /var/lib/quorate --name default "
                "--initial-advertise-peer-urls http://127.0.0.1:2380 --initial-cluster default=http://127.0.0.1:2380; systemctl start quorate")
        self.assert_key_is_served()

    def reads_other_configurations(self):
        """The directory that counts is the one that the file names now."""
        self.sh(f"cp {CONFIGURATION} /root; systemctl stop quorate; sed -i 's|^data-dir: .*|&/other # not &|' {CONFIGURATION}")
        self.assert_refuses_to_found()
        self.sh(f"cat >{CONFIGURATION}; systemctl start quorate", input='{"name": "default",\n"data-dir":\n"\\/var\\/lib\\/quorate"}')
        self.assert_key_is_served()
        self.sh(f"cp /root/quorate.yaml {CONFIGURATION}")

    def grows(self, number):
        """By a member outside the package, in the same machine."""
        client, peer = f"http://127.0.0.1:{number}2379", f"http://127.0.0.1:{number}2380"
        until(lambda: "added" in self.sh(f"quorate ctl member add n{number} --peer-urls {peer} | tee /root/added", check=False), "a new member")
        self.sh(f"systemd-run --property EnvironmentFile=/root/added quorate server --data-dir /root/n{number} "
                f"--listen-peer-urls {peer} --listen-client-urls {client} --advertise-client-urls {client}")
        until(lambda: re.search(f"n{number},.*false", self.sh("quorate ctl member list")), "a new voter")

    def rejoins(self):
        """A founder whose cluster has grown, and goes on without it."""
        self.grows(1)
        self.grows(2)
        member = re.search(r"(\w+), started, default,", self.sh("quorate ctl member list"))[1]
        self.loses_directory()
        replace = f"quorate ctl --endpoints 127.0.0.1:12379 member replace {member}"
        for name, value in until(lambda: re.findall(r'^ETCD_(\w+)="(.*)"', self.sh(replace, check=False), re.MULTILINE), "the replacement"):
            setting = name.lower().replace("_", "-")
            self.sh(f"sed -i 's|^{setting}: .*|{setting}: {value}|' {CONFIGURATION}")
        self.sh("systemctl start quorate")
        self.assert_key_is_served()

    def upgrades(self):
        before = self.unit("MainPID")
        self.sh(f"echo '# edited' >>{CONFIGURATION}; dpkg --install /root/2/*.deb")
        assert self.unit("ActiveState") == "active" and self.unit("MainPID") != before, "the upgrade has not restarted it"
        self.sh(f"grep '# edited' {CONFIGURATION}")
        self.assert_key_is_served()

    def is_removed_and_purged(self):
        self.sh(f"dpkg --remove quorate; test -e {CONFIGURATION}")
        assert self.unit("ActiveState") == "inactive", "it runs after its removal"
        self.sh("dpkg --purge quorate")
        left = self.sh("find /etc /usr /var -name '*quorate*' -prune")
        assert left == "/var/lib/quorate", f"left after the purge: {left}"
        self.sh("dpkg --install /root/2/*.deb; systemctl start quorate")
        self.assert_key_is_served()

    def is_a_store(self):
        """Of a member outside the package, by the commented key of the packaged configuration."""
        client, peer = "http://127.0.0.1:32379", "http://127.0.0.1:32380"
        self.sh(f"systemd-run quorate server --tikv --tikv-replicas 1 --data-dir /root/n3 --listen-peer-urls {peer} "
                f"--initial-advertise-peer-urls {peer} --initial-cluster n3={peer} --name n3 --listen-client-urls {client} --advertise-client-urls {client}")
        self.sh("systemctl stop quorate; rm -r /var/lib/quorate; systemctl reset-failed")
        self.sh(f"sed -i -e '/^initial-cluster/d' -e 's|^# tikv-join: .*|tikv-join: {peer}|' -e 's|^# tikv-labels|tikv-labels|' {CONFIGURATION}")
        self.sh(f"echo 'tikv-replicas: 1' >>{CONFIGURATION}; systemctl start quorate; quorate ctl raw put greeting hello; systemctl restart quorate")
        until(lambda: re.search(r"^2, address 127.0.0.1:2379, .*state Up", self.sh("quorate ctl store list"), re.MULTILINE), "the same store")
        self.sh(f"quorate ctl --endpoints {client} store drain 2")
        until(lambda: self.unit("ActiveState") == "inactive", "the end of the drained store")
        assert self.sh(f"quorate ctl --endpoints {client} raw get greeting").split() == ["greeting", "hello"]

    def stays_down_when_misconfigured(self):
        self.sh(f"echo 'election-timeout: soon' >>{CONFIGURATION}; ! systemctl restart quorate")
        assert self.unit("ActiveState") == "failed", "it is restarted with a bad configuration"

    def lives(self):
        try:
            self.installs()
            self.survives_kill()
            self.rotates_log()
            self.founds_again_when_told()
            self.is_restored()
            self.reads_other_configurations()
            self.upgrades()
            self.is_removed_and_purged()
            self.rejoins()
            self.is_a_store()
            self.stays_down_when_misconfigured()
        except AssertionError:
            print(self.sh("journalctl --lines 30 | cut -c -300", check=False), flush=True)
            raise


def descendant(pid, *names):
    for name in names:
        pid = pid and run("pgrep", "--parent", pid, "--exact", name, check=False)
    return pid


def check_package(binary, base, home):
    """`home`/packages holds a release."""
    need("Debian's systemd-container", "systemd-nspawn")
    bootstrap(base)
    root = home / "root"
    run("cp", "--archive", base, root)
    shutil.copytree(home / "packages", root / "root/1")
    release(binary, root / "root/2", "--revision", "2")
    with running(home / "boot.log", "unshare", "--mount", "sh", Path(__file__).with_name("boot.sh"), root) as boot:
        machine = Machine(until(lambda: descendant(boot.pid, "unshare", "systemd-nspawn", "systemd"), "systemd"))
        until(lambda: machine.sh("systemctl is-active multi-user.target", check=False) == "active", "the boot")
        machine.lives()


def check_image(binary, base, home):
    """Builds it on `base`, under the name of Debian's own image. Runs its entry point and command, as its user, in a network of its own."""
    need("Debian's buildah", "buildah")
    bootstrap(base)
    (home / "storage.conf").write_text(f'[storage]\ndriver = "vfs"\ngraphroot = "{home}/images"\nrunroot = "{home}/run"\n')
    settings = ["env", f"CONTAINERS_STORAGE_CONF={home}/storage.conf", "BUILDAH_ISOLATION=chroot"]
    buildah = [*settings, "buildah"]
    run(*buildah, "from", "--name", "base", "scratch")
    run(*buildah, "add", "base", base, "/")
    run(*buildah, "commit", "--rm", "base", "debian:bookworm-slim")
    run_block(block("image"), home / "packages", before=["unshare", "--net", *settings])
    run(*buildah, "from", "--pull-never", "--name", "member", "quorate")
    image = json.loads(run(*buildah, "inspect", "--type", "image", "quorate"))["OCIv1"]["config"]
    apart = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
    with running(home / "member.log", *apart, *buildah, "run", "member", *image["Entrypoint"], *image["Cmd"]) as member:
        until(lambda: "ready to serve" in (home / "member.log").read_text(), "the container")
        beside = ["nsenter", "--net", "--target", member.pid]
        run(*beside, "ip", "link", "set", "lo", "up")
        run(*beside, binary, "ctl", "put", "greeting", "hello")
        member.kill()

    run_block(block("etcd-image"), home / "packages", before=["unshare", "--net", *settings])
    run(*buildah, "from", "--pull-never", "--name", "etcd", re.search(r"--tag (\S+)", block("etcd-image"))[1])
    tools = "id -u; cd /usr/local/bin; ./etcd --version; ./etcdctl version; ./etcdutl version"
    said = run(*apart, *buildah, "run", "etcd", "sh", "-ec", tools).splitlines()
    assert said[0] == "0" and {"etcd", "etcdctl", "etcdutl"} <= {line.split(" ")[0] for line in said}, said
