"""What the parts share: a first node, the pages' blocks, and the judgement of each step under the writer."""
import contextlib
import json
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from book import BOOK, blocks_of_job
from book_page import BLOCK
from harness.processes import until
from shipping import packages
from shipping.programs import run_block

from . import software, writer
from .hosts import NODES, PATIENCE_SECONDS, Hosts, at_once
from .writer import Attempts

# An election on a busy machine takes less. The kubelet takes more to replace a pod of its own store.
PAUSE_SECONDS_MAX = 20
RESTORE_BUMP = 1_000_000_000
CONFIGURATION = """apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
nodeRegistration: {{taints: []}}
{patches}---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failSwapOn: false
protectKernelDefaults: true
oomScoreAdj: 0
localStorageCapacityIsolation: false
imageGCHighThresholdPercent: 100
evictionHard: {{nodefs.available: 0%, imagefs.available: 0%}}
resolvConf: ""
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v{version}
imageRepository: {repository}
controlPlaneEndpoint: 10.0.0.1:6443
networking: {{podSubnet: 10.244.0.0/16}}
encryptionAlgorithm: ECDSA-P256
proxy: {{disabled: true}}
dns: {{disabled: {without_dns}}}
{etcd}"""


@dataclass(frozen=True)
class Step:
    name: str
    act: Callable[[], object]
    # How many members serve afterwards. Without any, the writer has not begun.
    members: int = len(NODES)
    # How many of the three addresses may refuse connections at once.
    down_max: int = 1
    pause_seconds_max: int = PAUSE_SECONDS_MAX
    # The page, and its words, that announce the loss of the majority. That must then be measured.
    outage: tuple[str, str] | None = None


def data_block(page: str, having: str) -> str:
    """The page's one block of YAML or JSON with that text."""
    blocks = BLOCK.finditer((BOOK / page).read_text())
    (text,) = (block["text"] for block in blocks if block["language"] in ("yaml", "json") and having in block["text"])
    return str(text)


def etcd_image() -> str:
    (name,) = re.findall(r"--tag (\S+)", packages.block("etcd-image"))
    return str(name)


def wait_for(holds: Callable[[], object], what: str) -> None:
    """A command that fails means "not yet", and the last one is shown."""
    until(holds, what, PATIENCE_SECONDS, ignoring=(AssertionError,))


class Story:
    nodes: tuple[str, ...] = NODES
    has_dns = False
    # The release of Kubernetes that the cluster begins with.
    release = software.KUBERNETES
    # Where the writer finds the members, and the flags with which `ctl` does.
    urls: tuple[str, ...]
    ctl_flags = ""

    def __init__(self, hosts: Hosts, binary: Path) -> None:
        self.hosts = hosts
        self.binary = binary
        self.log = hosts.home / "writer.log"
        (self.init_block, self.copy_block, self.join_block, self.reset_block, self.renew_block, self.edit_block,
         self.upgrade_block, self.upgrade_kubernetes_block) = blocks_of_job("kubeadm.md", "kubeadm")

    def steps(self) -> list[Step]:
        raise NotImplementedError

    def settle(self, step: Step) -> None:
        """Waits for what else must work after each step."""

    def admin(self, script: str, *, given: str = "", check: bool = True) -> str:
        return self.hosts.sh("admin", script, given=given, check=check)

    def ctl(self, member: int, arguments: str) -> str:
        return self.admin(f"quorate ctl --endpoints {self.urls[member]} {self.ctl_flags} --dial-timeout=60s --command-timeout=60s {arguments}")

    def follow(self, block: str, *, check: bool = True, **variables: str) -> str:
        """Runs a page's block on the operator's machine, and returns what it printed."""
        log = self.hosts.home / "block.log"
        script = f"[ ! -e prod/ctl.env ] || . ./prod/ctl.env\nset -x\n{block}"
        line = self.hosts.line("admin", "SRC=/mnt/src", *(f"{name}={value}" for name, value in variables.items()),
                               "bash", "-eo", "pipefail", "-c", script)
        with open(log, "w") as file:
            done = subprocess.run(line, stdin=subprocess.DEVNULL, stdout=file, stderr=file, timeout=len(NODES) * PATIENCE_SECONDS, check=False)
        said = log.read_text(errors="replace")
        # The pages' loops break at the first failure, which leaves the status 0.
        assert not check or (done.returncode == 0 and "\n+ break\n" not in said), f"the block has failed:\n{block}{said[-4000:]}"
        return said

    def build_images(self) -> list[Path]:
        """As install.md says. Returns the archives that the nodes need."""
        run_block(packages.block("release"), self.hosts.shared, BINARY=str(self.binary))
        shutil.copy(software.CACHE / "base.tar", self.hosts.shared)
        self.admin("buildah pull --quiet docker-archive:/mnt/base.tar && rm /mnt/base.tar")
        self.follow(f"cd /mnt/packages\n{packages.block('image')}{packages.block('etcd-image')}", BUILDAH_ISOLATION="chroot")
        self.admin("install /mnt/packages/quorate-*/bin/quorate /usr/local/bin && rm -r /mnt/packages")
        return [software.CACHE / "pause.tar", software.CACHE / "control.tar", self.push(etcd_image(), etcd_image())]

    def push(self, image: str, name: str) -> Path:
        archive = re.sub(r"\W", "-", name) + ".tar"
        self.admin(f"buildah push --quiet {image} docker-archive:/mnt/{archive}:{name}")
        return self.hosts.shared / archive

    def boots(self) -> None:
        self.hosts.prepare()
        self.hosts.up("admin")
        self.hosts.up(*self.nodes)
        archives = self.build_images()
        at_once(lambda node: self.hosts.load(node, archives), self.nodes)
        self.admin("rm -f /mnt/*.tar && buildah rmi --all --force")

    def configuration(self, etcd: str, patches: str) -> str:
        return CONFIGURATION.format(version=self.release, repository=software.REPOSITORY,
                                    without_dns=str(not self.has_dns).lower(), etcd=etcd, patches=patches)

    def inits(self) -> None:
        """A new cluster, by the image line."""
        etcd = data_block("kubeadm.md", "imageRepository:") + data_block("kubeadm.md", "extraArgs:")
        self.hosts.write("admin", "kubeadm.yaml", self.configuration(etcd, data_block("kubeadm.md", "patches:")))
        self.hosts.write("admin", "etcd-quorate+strategic.json", data_block("kubeadm.md", "volumeMounts"))
        self.follow(self.init_block)
        self.take_credentials()

    def take_credentials(self) -> None:
        self.admin("mkdir -p .kube /mnt/client && scp root@db1:/etc/kubernetes/admin.conf .kube/config && "
                   "scp 'root@db1:/etc/kubernetes/pki/etcd/healthcheck-client.*' root@db1:/etc/kubernetes/pki/etcd/ca.crt /mnt/client")

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        self.log.touch()
        line = [*self.hosts.in_network(), sys.executable, writer.__file__, str(self.log), f"{self.hosts.shared}/client", *self.urls]
        with subprocess.Popen(line, stdin=subprocess.PIPE):
            self.await_writes(0)
            yield

    def await_writes(self, members: int) -> None:
        """At each of the first `members`, and at one at least."""
        since = time.monotonic()

        def have_written() -> bool:
            found = {row.member for row in Attempts.read(self.log, since).acknowledged()}
            return bool(found) and found >= set(range(members))

        wait_for(have_written, "a write at each member")

    def assert_whole(self, members: int) -> int:
        """Each member has every write that was ever acknowledged. Returns their number."""
        expected = {row.key for row in Attempts.read(self.log).acknowledged()}
        for member in range(members):
            lines = self.ctl(member, f"get {writer.PREFIX} --prefix").splitlines()
            lost = expected - {key for key, value in zip(lines[::2], lines[1::2], strict=True) if key == value}
            assert not lost, f"{self.urls[member]} lacks {len(lost)} of {len(expected)} acknowledged writes, such as {sorted(lost)[:5]}"
        return len(expected)

    def assert_restored(self) -> None:
        self.await_writes(len(self.urls))
        revision = json.loads(self.ctl(0, "get none --write-out json"))["header"]["revision"]
        assert revision > RESTORE_BUMP, f"the revision {revision} is not that of a restored cluster"

    def judge(self, step: Step) -> str:
        began = time.monotonic()
        step.act()
        self.await_writes(step.members)
        self.settle(step)
        self.await_writes(step.members)
        attempts = Attempts.read(self.log, began)
        pause = attempts.longest_pause(began)
        down = attempts.most_down()
        figures = f"longest pause {pause:.1f} s, at most {down} of {len(self.urls)} down"
        if step.outage:
            page, words = step.outage
            assert words in (BOOK / page).read_text(), f"{page} no longer says: {words}"
            # A host without power refuses no connection.
            assert down > 1 or pause > writer.TIMEOUT_SECONDS, f"the writer has missed the loss of the majority: {figures}"
        else:
            assert down <= step.down_max and pause <= step.pause_seconds_max, f"the step has cost the majority: {figures}"
        return f"{figures}, all {self.assert_whole(step.members)} acknowledged writes kept"

    def tell(self, last: str | None) -> None:
        """Up to the step `last`. Kept hosts go on with the first step that has not passed."""
        steps = self.steps()
        names = [step.name for step in steps]
        assert last is None or last in names, f"{last} is none of the steps {', '.join(names)}"
        record = self.hosts.home / "passed"
        passed = record.read_text().split() if record.exists() else []
        with contextlib.ExitStack() as stack:
            is_writing = False
            for step in steps[len(passed):names.index(last) + 1 if last else None]:
                if step.members and not is_writing:
                    stack.enter_context(self.writing())
                    is_writing = True
                began = time.monotonic()
                if step.members:
                    figures = f", {self.judge(step)}"
                else:
                    step.act()
                    figures = ""
                print(f"{step.name}: {time.monotonic() - began:.0f} s{figures}", flush=True)
                passed.append(step.name)
                record.write_text("\n".join(passed))
