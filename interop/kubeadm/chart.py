"""The chart under a kubelet: docs/book/kubernetes.md on one node, whose own store is Quorate too."""
import json
import re
import shutil
from pathlib import Path

from book import blocks_of_job
from shipping.programs import PACKAGING

from . import software
from .hosts import PATIENCE_SECONDS, Hosts
from .story import Step, Story, data_block, wait_for

PAGE = "kubernetes.md"
PORTS = (30000, 30001, 30002)
# Three for the members, three for their restore, and one for the backups.
VOLUMES = 7
# conda-forge's CoreDNS is older than kubeadm's Corefile. This one also forwards nothing.
COREFILE = ".:53 {\n errors\n health\n ready\n kubernetes cluster.local in-addr.arpa ip6.arpa {\n  ttl 30\n }\n}\n"


def resource(kind: str, name: str, **specification: object) -> dict[str, object]:
    return {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, "spec": specification}


def volume(name: str) -> dict[str, object]:
    """A local one, since the kubelet applies fsGroup to those, and not to a hostPath."""
    on_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": ["db1"]}]}
    return resource("PersistentVolume", name, capacity={"storage": "16Gi"}, accessModes=["ReadWriteOnce"],
                    local={"path": f"/var/lib/volumes/{name}"}, nodeAffinity={"required": {"nodeSelectorTerms": [on_node]}})


def door(ordinal: int) -> dict[str, object]:
    """The writer's way to one member, which outlasts its pod and the release."""
    return resource("Service", f"writer-{ordinal}", type="NodePort", publishNotReadyAddresses=True,
                    selector={"statefulset.kubernetes.io/pod-name": f"db-{ordinal}"}, ports=[{"port": 2379, "nodePort": PORTS[ordinal]}])


class Chart(Story):
    nodes = ("db1",)
    has_dns = True
    urls = tuple(f"http://10.0.0.1:{port}" for port in PORTS)

    def __init__(self, hosts: Hosts, binary: Path) -> None:
        super().__init__(hosts, binary)
        self.install_block = blocks_of_job("kubernetes.md", "chart")[0]
        self.doctor_block, self.roll_back_block, self.key_block, self.save_block, self.restore_block = blocks_of_job("kubernetes.md", "kubeadm")

    def steps(self) -> list[Step]:
        return [
            Step("boot", self.boots, members=0),
            Step("init", self.inits, members=0),
            Step("services", self.starts_services, members=0),
            Step("install", self.installs, members=0),
            Step("save", self.saves),
            Step("roll-back", self.rolls_back),
            Step("no-majority", self.asks_without_majority, outage=(PAGE, "The cluster may then lose its majority. To recover, scale back up")),
            Step("restore", self.restores, outage=(PAGE, "This stops the cluster")),
        ]

    def settle(self, step: Step) -> None:
        self.admin(f"kubectl rollout status statefulset db --timeout {PATIENCE_SECONDS}s")
        listed = self.ctl(0, "member list")
        assert len(re.findall(r"^\w+, started, db-\d, .*, false$", listed, re.MULTILINE)) == len(listed.splitlines()) == len(PORTS), listed

    def build_images(self) -> list[Path]:
        archives = super().build_images()
        (repository,) = re.findall(r"repository: (\S+)", data_block(PAGE, "repository:"))
        (version,) = re.findall(r"appVersion: (\S+)", (PACKAGING / "helm/quorate/Chart.yaml").read_text())
        return [*archives, software.CACHE / "coredns.tar", self.push("quorate", f"{repository}:{version}")]

    def starts_services(self) -> None:
        """Names, Services and volumes."""
        names = [f"volume-{number}" for number in range(VOLUMES)]
        self.hosts.sh("db1", f"cp /etc/kubernetes/admin.conf /etc/kube-proxy.conf; mkdir -p /var/lib/volumes; cd /var/lib/volumes; mkdir {' '.join(names)}")
        claim = resource("PersistentVolumeClaim", "backups", accessModes=["ReadWriteOnce"], resources={"requests": {"storage": "1Gi"}})
        items = [*map(volume, names), claim, *map(door, range(len(PORTS)))]
        self.admin("kubectl create -f -", given=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
        self.admin(f"""kubectl -n kube-system patch configmap coredns --patch '{json.dumps({"data": {"Corefile": COREFILE}})}'
            kubectl -n kube-system scale deployment coredns --replicas=1
            kubectl -n kube-system delete pod --selector k8s-app=kube-dns --wait=false
            kubectl -n kube-system rollout status deployment coredns --timeout {PATIENCE_SECONDS}s""")

    def installs(self) -> None:
        shutil.copytree(PACKAGING / "helm", self.hosts.shared / "src/packaging/helm", dirs_exist_ok=True)
        self.hosts.write("admin", "db.yaml", data_block(PAGE, "repository:") + data_block(PAGE, "extraVolumes:"))
        self.follow(self.key_block)
        self.follow(self.install_block)

    def saves(self) -> None:
        self.follow(self.save_block)
        self.admin("quorate backup verify saved")

    def rolls_back(self) -> None:
        self.admin("helm upgrade db /mnt/src/packaging/helm/quorate --reuse-values --set 'extraArgs={--mistyped}'")
        wait_for(lambda: "unknown flag --mistyped" in self.admin("kubectl logs db-2"), "the failed start")
        self.follow(self.roll_back_block)

    def asks_without_majority(self) -> None:
        self.admin(f"""kubectl scale statefulset db --replicas=1
            kubectl wait --for=delete pod/db-1 pod/db-2 --timeout {PATIENCE_SECONDS}s
            kubectl wait --for=condition=Ready=false pod/db-0 --timeout {PATIENCE_SECONDS}s""")
        report = self.follow(self.doctor_block, check=False)
        assert "[no-majority, from db-0]" in report, report
        self.admin("kubectl scale statefulset db --replicas=3")

    def restores(self) -> None:
        self.hosts.write("admin", "restore.yaml", data_block(PAGE, "restore:"))
        self.follow(self.restore_block)
        self.assert_restored()
