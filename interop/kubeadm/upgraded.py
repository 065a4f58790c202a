"""Upgrades of Kubernetes and of its store, one of which kubeadm rolls back, and the undo of a deleted namespace."""
import json
import re
import subprocess
from pathlib import Path

from . import software
from .chart import resource, volume
from .hosts import NODES, PATIENCE_SECONDS, address
from .store import New
from .story import Step, etcd_image, wait_for

# Its time-outs are short, since every call and the new pod will fail.
FAILING_UPGRADE = """apiVersion: kubeadm.k8s.io/v1beta4
kind: UpgradeConfiguration
node:
  patches: {directory: /etc/kubernetes/patches}
timeouts: {etcdAPICall: 2s, upgradeManifests: 20s}
"""
DEFINITION = {
    "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "prices.example.com"},
    "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "prices", "kind": "Price"}, "versions": [
        {"name": "v1", "served": True, "storage": True,
         "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}}]},
}
POD = {
    "hostNetwork": True, "terminationGracePeriodSeconds": 0,
    "containers": [{"name": "web", "image": "docker.io/library/debian:bookworm-slim", "command": ["sleep", "infinity"],
                    "envFrom": [{"secretRef": {"name": "login"}}], "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
    "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
}
SHOP = [
    {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "login"}, "stringData": {"PASSWORD": "sesame"}},
    resource("PersistentVolumeClaim", "data", accessModes=["ReadWriteOnce"], resources={"requests": {"storage": "1Gi"}}),
    resource("Service", "web", selector={"app": "web"}, ports=[{"port": 80}]),
    resource("Price", "apple", cents=3) | {"apiVersion": "example.com/v1"},
    resource("Deployment", "web", selector={"matchLabels": {"app": "web"}}, template={"metadata": {"labels": {"app": "web"}}, "spec": POD})
    | {"apiVersion": "apps/v1"},
]


class Upgraded(New):
    release = software.KUBERNETES_BEFORE

    def steps(self) -> list[Step]:
        return [
            Step("boot", self.boots, members=0),
            Step("init", self.inits, members=0),
            Step("join-db2", lambda: self.joins("db2"), members=2, down_max=2),
            Step("join-db3", lambda: self.joins("db3")),
            Step("upgrade-kubernetes", self.upgrades_kubernetes),
            Step("roll-back", self.rolls_back),
            Step("upgrade", self.upgrades),
            Step("undo", self.undoes),
        ]

    def build_images(self) -> list[Path]:
        return [*super().build_images(), software.CACHE / "control-before.tar"]

    def boots(self) -> None:
        super().boots()
        pause = software.image_name("pause")
        for node in NODES:
            self.install(node, self.release, "kubeadm", "kubelet")
            # The earlier kubeadm asks for an earlier tag.
            self.hosts.sh(node, f"ctr --namespace k8s.io images tag {pause} {pause.rsplit('.', 1)[0]}")

    def install(self, node: str, release: str, *programs: str) -> None:
        """As a package manager would. The usual release has no name."""
        if "kubeadm" in programs:
            self.hosts.write(node, "/etc/kubeadm-release", release)
        if "kubelet" in programs:
            self.hosts.sh(node, f"ln -sf /opt/kubernetes/{release}/kubelet /usr/local/bin/kubelet; systemctl restart kubelet")

    def upgrades_kubernetes(self) -> None:
        for node in NODES:
            self.install(node, "", "kubeadm")
        self.follow(self.upgrade_kubernetes_block, VERSION=f"v{software.KUBERNETES}")
        for node in NODES:
            self.replace_kubelet(node, "")
            assert f"Server Version: v{software.KUBERNETES}" in self.admin(f"kubectl --server https://{address(node)}:6443 version")

    def replace_kubelet(self, node: str, release: str) -> None:
        """A kubelet of another minor release starts the static pods anew."""
        before = self.hosts.sh(node, "crictl ps --quiet --name '^(etcd|kube-apiserver)$'").split()
        self.install(node, release, "kubelet")
        wait_for(lambda: not set(before) & set(self.hosts.sh(node, "crictl ps --quiet").split()), f"the end of the pods of {node}")
        self.await_writes(len(NODES))
        self.assert_api_serves(node, f"kubelet-of-{node}")
        self.assert_in_slot(node)

    def rolls_back(self) -> None:
        """An image without the program, and a host that reaches no member meanwhile: kubeadm then puts its copy of the data back."""
        node = NODES[-1]
        for each in NODES:
            self.install(each, software.KUBEADM_NEWER, "kubeadm")
        self.hosts.sh(node, f"ctr --namespace k8s.io images tag --force {software.image_name('pause')} {etcd_image().split(':')[0]}:99.0.0")
        self.edit_configuration(self.edit_block, lambda text: re.sub(r"imageTag: .*", "imageTag: 99.0.0", text))
        self.hosts.write(node, "failing.yaml", FAILING_UPGRADE)
        rule = "OUTPUT --protocol tcp --dport 2379 --jump DROP"
        said = ""
        line = self.hosts.line(node, "kubeadm", "upgrade", "node", "--config", "failing.yaml")
        with subprocess.Popen(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as upgrade:
            for printed in upgrade.stdout or ():
                said += printed
                if "Moving new manifest" in printed:
                    self.hosts.sh(node, f"iptables --insert {rule}")
                elif "Etcd data rollback successful" in printed:
                    self.hosts.sh(node, f"iptables --delete {rule}")
        assert "Etcd data rollback successful" in said and "rolled the state back to pre-upgrade state" in said, said
        # The member was running while its files were replaced. It must also start from them.
        self.hosts.sh(node, "crictl ps --quiet --name '^etcd$' | xargs --no-run-if-empty crictl stop --timeout 60")

    def create(self, *objects: object, namespace: str = "default") -> None:
        self.admin(f"kubectl --namespace {namespace} create -f -", given=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def in_shop(self, script: str) -> str:
        self.admin(f"kubectl --namespace shop rollout status deployment web --timeout {PATIENCE_SECONDS}s")
        return self.admin(f"kubectl --namespace shop exec deployment/web -- sh -c '{script}'")

    def others(self) -> set[str]:
        """The objects of the other namespaces with their versions, but for those that change by themselves."""
        columns = "NAMESPACE:.metadata.namespace,KIND:.kind,NAME:.metadata.name,VERSION:.metadata.resourceVersion"
        listed = self.admin(f"kubectl get configmaps,secrets,services,serviceaccounts,prices,namespaces -A -o custom-columns={columns}")
        return {" ".join(line.split()) for line in listed.splitlines() if "shop" not in line.split()}

    def run_offered(self, text: str) -> str:
        """Runs the first command that an output offers."""
        commands = [line for line in text.splitlines() if line.startswith("  quorate ctl ")]
        assert commands, text
        return self.admin(commands[0].replace("KEY_FILE", "prod/backup.key") + " --command-timeout=60s 2>&1")

    def undoes(self) -> None:
        self.hosts.load(NODES[0], [software.CACHE / "base.tar"])
        self.hosts.sh(NODES[0], "mkdir -p /var/lib/volumes/shop")
        self.create(DEFINITION, volume("shop"))
        self.admin("kubectl wait --for=condition=Established crd prices.example.com; kubectl create namespace shop; kubectl create namespace shopping")
        self.create(*SHOP, namespace="shop")
        self.create(SHOP[0], SHOP[3], namespace="shopping")
        self.in_shop("echo kept >/data/file")
        shown = "kubectl --namespace shop get service/web price/apple --output jsonpath='{.items[*].spec}'"
        before = self.admin(shown)
        self.admin(f"kubectl delete namespace shop --timeout {PATIENCE_SECONDS}s")
        others = self.others()
        self.ctl(0, "put /after deletion")
        revision = json.loads(self.ctl(0, "get none --write-out json"))["header"]["revision"]
        self.ctl(0, f"compact {revision}")

        text = self.admin(f"quorate ctl --endpoints {self.urls[0]} {self.ctl_flags} history /registry/namespaces/shop 2>&1")
        # The archive lags by a moment.
        wait_for(lambda: "undo --kubeconfig" in self.run_offered(text), "the deletion in the archive")
        # The history in the archive, the preview, and the writes.
        for _ in range(3):
            text = self.run_offered(text)
            print(*(line for line in text.splitlines() if '"progress"' not in line), sep="\n", flush=True)
        assert self.in_shop("echo $PASSWORD; cat /data/file").split() == ["sesame", "kept"]
        assert self.admin(shown) == before
        assert self.others() == others, self.others() ^ others
