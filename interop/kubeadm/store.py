"""Quorate as the store of three control-plane nodes: docs/book/kubeadm.md, for a new cluster and after the move from etcd."""
import json
import re
from collections.abc import Callable
from pathlib import Path

from book import blocks_of_job
from shipping.programs import run

from . import software
from .hosts import NODES, Hosts, address
from .story import Step, Story, data_block, etcd_image, wait_for

MANIFEST = "/etc/kubernetes/manifests/etcd.yaml"
# The certificates that kubeadm renews only for a store in its own pod, and the ports that show them.
CERTIFICATES = {"etcd/server": 2379, "etcd/peer": 2380, "etcd/healthcheck-client": None, "apiserver-etcd-client": None}
# An operator's own change to etcd's pod.
OWN_ANNOTATION = "example.com/owner"
TAKE_OVER_SECONDS_MAX = 60


def serial(certificate: str) -> str:
    return str(run("openssl", "x509", "-noout", "-serial", input=certificate))


class New(Story):
    urls = tuple(f"https://{address(node)}:2379" for node in NODES)
    ctl_flags = "--cacert /mnt/client/ca.crt --cert /mnt/client/healthcheck-client.crt --key /mnt/client/healthcheck-client.key"
    # What each manifest must have, whoever has written it.
    in_manifest: tuple[str, ...] = ("--archive-to=", "--backup-encrypt-to=", "quorate-backups")

    def steps(self) -> list[Step]:
        return [
            Step("boot", self.boots, members=0),
            Step("init", self.inits, members=0),
            Step("join-db2", lambda: self.joins("db2"), members=2, down_max=2),
            Step("join-db3", lambda: self.joins("db3")),
            *self.life(),
        ]

    def life(self) -> list[Step]:
        return [
            Step("renew", self.renews),
            Step("upgrade", self.upgrades),
            Step("reset", self.resets, members=2),
            Step("join-again", lambda: self.joins("db3")),
            Step("power-cut", self.loses_power, outage=("kubeadm.md", "serves nothing until two of them are back")),
            Step("restore", self.restores, outage=("kubeadm.md", "This stops the control plane")),
        ]

    def settle(self, step: Step) -> None:
        """The members are exactly the nodes, and each API server writes, and has what the others wrote in earlier steps."""
        nodes = NODES[:step.members]
        voters = re.findall(r"^\w+, started, (\w+), .*, false$", listed := self.ctl(0, "member list"), re.MULTILINE)
        assert sorted(voters) == list(nodes) and len(listed.splitlines()) == len(nodes), listed
        for node in nodes:
            self.assert_api_serves(node, f"{step.name}-at-{node}")

    def assert_api_serves(self, node: str, configmap: str) -> None:
        wait_for(lambda: self.admin(f"curl -sSk --max-time 10 https://{address(node)}:6443/readyz") == "ok", f"the API server of {node}")
        kubectl = f"kubectl --server https://{address(node)}:6443 --request-timeout 30s"
        written = json.dumps({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": configmap}})
        # It has a connection to its store for each kind of object, and /readyz speaks for one.
        wait_for(lambda: self.admin(f"{kubectl} apply --server-side --validate=false -f -", given=written), f"a write by the API server of {node}")
        record = self.hosts.home / "configmaps"
        with open(record, "a") as file:
            print(f"configmap/{configmap}", file=file)
        lost = set(record.read_text().split()) - set(self.admin(f"{kubectl} get configmaps --output name").split())
        assert not lost, f"the API server of {node} lacks {lost}"

    def container(self, node: str) -> str:
        """The id of the one that runs in kubeadm's pod."""
        (found,) = self.hosts.sh(node, "crictl ps --quiet --name '^etcd$'").split()
        return found

    def assert_in_slot(self, node: str, *more: str) -> None:
        manifest = self.hosts.sh(node, f"cat {MANIFEST}")
        assert all(text in manifest for text in (*self.in_manifest, *more)), manifest
        self.hosts.sh(node, f"crictl exec {self.container(node)} quorate --version && test -d /var/lib/etcd/member/quorate")

    def joins(self, node: str) -> None:
        self.follow(self.copy_block + self.join_block, HOST=node)
        self.assert_in_slot(node)

    def certificates(self, node: str) -> dict[str, str]:
        return {name: serial(self.hosts.sh(node, f"cat /etc/kubernetes/pki/{name}.crt")) for name in CERTIFICATES}

    def await_served(self, node: str, port: int, wanted: str) -> None:
        line = [*self.hosts.in_network(), "openssl", "s_client", "-connect", f"{address(node)}:{port}"]
        wait_for(lambda: serial(run(*line, input="", check=False)) == wanted, f"the new certificate at {node}:{port}")

    def renews(self) -> None:
        before = {node: (self.certificates(node), self.container(node)) for node in NODES}
        self.follow(self.renew_block)
        for node, (old, container) in before.items():
            new = self.certificates(node)
            assert not set(old.values()) & set(new.values()), f"kubeadm has skipped one on {node}: {old} became {new}"
            for name, port in CERTIFICATES.items():
                if port:
                    self.await_served(node, port, new[name])
            assert self.container(node) == container, f"the member of {node} has restarted"

    def edit_configuration(self, block: str, change: Callable[[str], str]) -> None:
        """The editor that the block opens leaves the ClusterConfiguration with that change."""
        found = json.loads(self.admin("kubectl -n kube-system get configmap kubeadm-config --output json"))
        found["data"]["ClusterConfiguration"] = change(found["data"]["ClusterConfiguration"])
        self.hosts.write("admin", "edited.json", json.dumps(found))
        assert "kubeadm-config edited" in self.follow(block, KUBE_EDITOR="cp edited.json")

    def upgrades(self) -> None:
        """To the same program under the next tag."""
        newer = re.sub(r"\d+$", lambda patch: str(int(patch[0]) + 1), etcd_image())
        for node in NODES:
            self.hosts.sh(node, f"ctr --namespace k8s.io images tag --force {etcd_image()} {newer}")
        self.edit_configuration(self.edit_block, lambda text: re.sub(r"imageTag: .*", f"imageTag: {newer.split(':')[1]}", text))
        before = {self.container(node) for node in NODES}
        self.follow(self.upgrade_block)
        for node in NODES:
            assert self.container(node) not in before, f"the member of {node} has not restarted"
            self.assert_in_slot(node, f"image: {newer}")

    def resets(self) -> None:
        self.follow(self.reset_block, HOST="db3")
        # The note that keeps release 0.1.3 from starting in a directory is no data.
        files = "find $dir -type f ! -path '*/identity.new/README'"
        left = self.hosts.sh("db3", f"for dir in /var/lib/etcd /var/lib/quorate; do [ ! -e $dir ] || {files}; done")
        assert not left, f"the reset has left data:\n{left}"
        self.hosts.sh("db3", "test ! -e /etc/kubernetes/pki/etcd/backup.pub")

    def loses_power(self) -> None:
        self.hosts.down(*NODES)
        self.hosts.up(*NODES)

    def restores(self) -> None:
        for block in blocks_of_job("kubeadm.md", "migrate"):
            self.follow(block)
        self.assert_restored()


class Moved(New):
    in_manifest = (*New.in_manifest, OWN_ANNOTATION)

    def __init__(self, hosts: Hosts, binary: Path, etcd: Path) -> None:
        super().__init__(hosts, binary)
        self.etcd = etcd
        (_, _, self.certify_block, self.rehearse_block, self.take_over_block, _, self.finish_block, _, _, self.standby_block,
         self.hand_over_block) = blocks_of_job("migrate-from-etcd.md", "migrate")
        (self.merge_block,) = blocks_of_job("migrate-from-etcd.md", "kubeadm")

    def steps(self) -> list[Step]:
        return [
            Step("boot", self.boots, members=0),
            Step("etcd", self.starts_etcd, members=0),
            Step("standby", self.starts_standby),
            # The page promises a short pause, in which all of etcd's addresses change hands.
            Step("take-over", lambda: self.follow(self.take_over_block), down_max=len(NODES), pause_seconds_max=TAKE_OVER_SECONDS_MAX),
            Step("finish", self.finishes),
            Step("to-kubeadm", self.hands_over),
            *self.life(),
        ]

    def build_images(self) -> list[Path]:
        archive = self.hosts.shared / "etcd.tar"
        software.write_image_of(archive, [self.etcd], ["etcd"])
        return [*super().build_images(), archive]

    def starts_etcd(self) -> None:
        for node in NODES:
            self.hosts.write(node, "/etc/kubernetes/patches/etcd-own+merge.json", json.dumps({"metadata": {"annotations": {OWN_ANNOTATION: "us"}}}))
        self.hosts.write("db1", "kubeadm.yaml", self.configuration("", data_block("kubeadm.md", "patches:")))
        self.admin("ssh root@db1 kubeadm init --config kubeadm.yaml")
        self.take_credentials()
        for node in NODES[1:]:
            self.follow(self.join_block, HOST=node)

    def starts_standby(self) -> None:
        self.follow(self.standby_block)
        self.follow(self.certify_block)
        wait_for(lambda: self.follow(self.rehearse_block), "the dry run, which passes once the standby has caught up")

    def findings(self) -> set[str]:
        """The doctor's codes. A busy machine causes some, and a critical one sets the status."""
        return {finding["code"] for finding in json.loads(self.admin(". prod/ctl.env; quorate ctl doctor --write-out json || [ $? = 1 ]"))}

    def finishes(self) -> None:
        self.follow(self.finish_block)
        wait_for(lambda: "outside-kubeadm" in self.findings(), "the doctor's finding")

    def hands_over(self) -> None:
        planned = self.admin("cat prod/kubeadm.yaml") + "\n"
        self.edit_configuration(self.merge_block, lambda text: re.sub(r"^etcd:\n(?: .*\n)*", lambda _: planned, text, flags=re.MULTILINE))
        self.follow(self.hand_over_block)
        for node in NODES:
            self.assert_in_slot(node)
        findings = self.findings()
        assert not {"outside-kubeadm", "not-examined"} & findings, findings
