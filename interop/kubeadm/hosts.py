"""The nodes db1 to db3, and the operator's machine `admin`, which has SSH as root to them. All share /mnt. hosts.sh boots them."""
import contextlib
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from shipping.programs import need, run

from . import software

HERE = Path(__file__).resolve().parent
SCRIPT = HERE / "hosts.sh"
NODES = ("db1", "db2", "db3")
# Only a failing check waits this long. The kubelet alone may wait 5 minutes between two starts of a container.
PATIENCE_SECONDS = 900
CONTAINERD = """version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
# For machines without CAP_SYS_RESOURCE.
restrict_oom_score_adj = true
disable_apparmor = true
cni.bin_dir = "/usr/lib/cni"
"""


def address(node: str) -> str:
    return f"10.0.0.{node[-1]}"


def check_machine() -> None:
    assert os.geteuid() == 0, "the nodes need root"
    has_v1 = re.search(r"^\d+:(\w+,)*memory[,:]", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
    assert has_v1, "the nodes need cgroup v1, and this machine has only v2: boot it with systemd.unified_cgroup_hierarchy=0"
    assert os.access("/sys/fs/cgroup/memory", os.W_OK), "the nodes need cgroups of their own, and /sys/fs/cgroup is read-only"
    need("Debian's iproute2, util-linux and openssl", "ip", "nsenter", "unshare", "openssl")
    need("Debian's dpkg-dev", "dpkg-deb", "dpkg-shlibdeps", "strip")


def at_once(act: Callable[[str], object], nodes: Iterable[str]) -> None:
    with ThreadPoolExecutor() as pool:
        list(pool.map(act, nodes))


class Hosts:
    def __init__(self, home: Path) -> None:
        self.home = home
        self.shared = home / "shared"

    def prepare(self) -> None:
        """Writes the files that each host has on top of Debian's."""
        layer = self.home / "layer"
        for folder in (self.shared, *(layer / name for name in ("etc/cni/net.d", "opt/kubernetes", "old", "usr/local/bin"))):
            folder.mkdir(parents=True)
        (self.home / "cache").symlink_to(software.CACHE)
        # One key pair serves all hosts and their root.
        key = software.CACHE / "root/etc/ssh/ssh_host_ed25519_key"
        public = key.with_suffix(".pub").read_text()
        for name, text in {
            "etc/containerd/config.toml": CONTAINERD.format(pause=software.image_name("pause")),
            "etc/crictl.yaml": "runtime-endpoint: unix:///run/containerd/containerd.sock\n",
            "etc/hosts": "127.0.0.1 localhost\n10.0.0.254 admin\n" + "".join(f"{address(node)} {node}\n" for node in NODES),
            # Nothing listens there, so no registry is ever found.
            "etc/resolv.conf": "nameserver 10.0.0.254\n",
            "root/.ssh/authorized_keys": public,
            "root/.ssh/known_hosts": f"* {public}",
        }.items():
            (layer / name).parent.mkdir(parents=True, exist_ok=True)
            (layer / name).write_text(text)
        shutil.copy(key, layer / "root/.ssh/id_ed25519")
        for script in (HERE / "host").glob("*.sh"):
            shutil.copy(script, layer / "usr/local/bin" / script.stem)
        for program in ("crictl", "helm", "kube-proxy", "kubectl", "kubelet"):
            (layer / "usr/local/bin" / program).symlink_to(f"/opt/kubernetes/{program}")

    def up(self, *hosts: str) -> None:
        at_once(lambda host: run(SCRIPT, self.home, "up", host, timeout=PATIENCE_SECONDS), hosts)

    def down(self, *hosts: str) -> None:
        run(SCRIPT, self.home, "down", *hosts, timeout=PATIENCE_SECONDS)

    def line(self, host: str, *command: str) -> list[str]:
        return [str(SCRIPT), str(self.home), "on", host, *command]

    def in_network(self) -> list[str]:
        """Before a command of this machine, lets it reach the nodes."""
        return ["nsenter", "--net", "--target", (self.home / "admin/pid").read_text().strip()]

    def sh(self, host: str, script: str, *, given: str = "", check: bool = True) -> str:
        """Its standard output, and with `check=False` its errors too."""
        done = subprocess.run(self.line(host, "bash", "-eo", "pipefail", "-c", script), input=given, capture_output=True, text=True,
                              timeout=PATIENCE_SECONDS, check=False)
        assert done.returncode == 0 or not check, f"on {host}, {script}: exit {done.returncode}\n{done.stdout[-2000:]}{done.stderr[-2000:]}"
        return (done.stdout if check else done.stdout + done.stderr).strip()

    def write(self, host: str, path: str, text: str) -> None:
        self.sh(host, f"install -D --mode=600 /dev/null {path} && cat >{path}", given=text)

    def load(self, node: str, archives: Iterable[Path]) -> None:
        """In place of a pull."""
        for archive in archives:
            with open(archive, "rb") as file:
                run(*self.line(node, "ctr", "--namespace", "k8s.io", "images", "import", "-"), stdin=file, timeout=PATIENCE_SECONDS)
        # Unpacked layers are not needed twice.
        self.sh(node, "ctr --namespace k8s.io content prune references")

    def show(self, node: str) -> None:
        """What helps to understand a failure."""
        script = """set +e; crictl ps --all
            tail -n 15 /var/log/kubelet.log $(ls -t /var/log/pods/*/{etcd,quorate,restore}/*.log 2>/dev/null | head -n 4)"""
        print(f"--- {node}", *(line[:300] for line in self.sh(node, script, check=False).splitlines()), sep="\n", flush=True)


@contextlib.contextmanager
def hosts(kept: Path | None) -> Iterator[Hosts]:
    """Unless they are kept, a process of its own removes the hosts. It does so even if this one is killed."""
    if kept:
        kept.mkdir(parents=True, exist_ok=True)
        yield Hosts(kept.resolve())
        return
    home = Path(tempfile.mkdtemp(prefix="quorate-kubeadm-", dir="/var/tmp"))
    with subprocess.Popen([SCRIPT, home, "guard"], stdin=subprocess.PIPE, start_new_session=True) as guard:
        yield Hosts(home)
    assert guard.returncode == 0, f"the hosts in {home} were not removed"
