"""Helm installs, scales and rolls the chart on a real control plane, under TLS and authentication. Pods are local processes."""
import json
import os
import re
import signal
import subprocess
import sys
import tomllib
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from book import blocks_of_job
from harness.processes import until
from members import scratch

from .control_plane import NAMESPACE, SERVER, control_plane
from .node import Node
from .programs import PACKAGING, need, run, run_block, show_end

CHART = PACKAGING / "helm/quorate"
PLAIN = "image.repository=quorate"
SECURED = f"{PLAIN},tls.clientSecret=client,tls.peerSecret=peer,rootPasswordSecret=root"
VALUES = {"image": {"repository": "quorate"}, "tls": {"clientSecret": "client", "peerSecret": "peer"}, "rootPasswordSecret": "root",
          "extraArgs": ["--bcrypt-cost=4"]}
PASSWORD = "secret"
EXTRAS = (f"{SECURED},fullnameOverride=kv,image.digest=sha256:{'0' * 64},serviceAccount.create=true,networkPolicy.enabled=true,"
          "networkPolicy.clients[0].podSelector.matchLabels.app=a,networkPolicy.monitoring[0].ipBlock.cidr=10.0.0.0/8,extraLabels.team=a,"
          "extraEnv[0].name=A,extraEnv[0].value=b,extraEnvFrom[0].secretRef.name=bucket,backup.to=s3://b/p,backup.publicKeySecret=key,"
          "restore.from=s3://b/p,restore.privateKeySecret=key,tikv.enabled=true")
BACKED_UP = {"image": {"repository": "quorate"}, "backup": {"to": "/var/lib/backups/db", "publicKeySecret": "backup"},
             "extraVolumes": [{"name": "backups", "persistentVolumeClaim": {"claimName": "backups"}}],
             "extraVolumeMounts": [{"name": "backups", "mountPath": "/var/lib/backups"}]}


def validate(api, kubeconform, home):
    version = tomllib.loads((PACKAGING.parent / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert f"appVersion: {version}\n" in (CHART / "Chart.yaml").read_text(), f"Chart.yaml is not of version {version}"
    manifests = ""
    for values in (PLAIN, SECURED, f"{SECURED},replicas=1,tls.requireClientCertificates=false,storage.className=fast,nodeSelector.disk=ssd",
                   f"{SECURED},tikv.enabled=true,tikv.stores=2,tikv.storage.size=1Ti,tikv.extraArgs={{--tikv-replicas=5}}", EXTRAS,
                   f"{PLAIN},tikv=null,backup=null,restore=null,serviceAccount=null,serviceMonitor=null,networkPolicy=null,extraLabels=null"):
        run("helm", "lint", "--strict", CHART, "--set", values)
        manifests += run("helm", "template", "db", CHART, "--set", values) + "\n"
    for extra in ("extraArgs={--force-new-cluster}", "tikv.extraArgs={--force-new-cluster}", "extraEnv[0].name=ETCD_FORCE_NEW_CLUSTER"):
        forced = run("helm", "template", "db", CHART, "--set", f"{PLAIN},{extra}", check=False)
        assert "a cluster of its own" in forced, "every pod would force a new cluster"
    for values, is_open in ((PLAIN, True), (f"{PLAIN},networkPolicy=null", True), (EXTRAS, False)):
        policy = run("helm", "template", "db", CHART, "--set", values, "--show-only", "templates/network-policy.yaml")
        rules = policy.split("\n    - ports:")[1:]
        assert ["from:" in rule for rule in rules if "2380" in rule] == [True], "others than members reach the peer port"
        assert any("from:" not in rule for rule in rules) == is_open, f"the client port with {values}"
    renamed = run("helm", "template", "db", CHART, "--set", f"{EXTRAS},serviceMonitor.enabled=true,tls.clientIssuer.name=a,tls.peerIssuer.name=b")
    assert not re.search(r"\bdb[-.]", renamed), "an object has kept the release's name"
    assert (renamed.count("\nkind: Certificate\n"), renamed.count("\nkind: ServiceMonitor\n")) == (2, 1)
    api.write_schemas(home, set(re.findall(r"^kind: (\w+)", manifests, re.MULTILINE)))
    conform = [kubeconform, "-strict", "-summary", "-schema-location", home / "{{.ResourceKind}}.json"]
    print(run(*conform, input=manifests), flush=True)
    assert "Invalid: 8" in run(*conform, input=manifests.replace("readinessProbe", "readyProbe"), check=False), "kubeconform misses a typo"


def tls_secret(home, name):
    """A certificate with the names that values.yaml asks for, from an authority of its own."""
    new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    run(*new, "-subj", f"/CN={name} authority", "-keyout", "ca.key", "-out", "ca.crt", cwd=home)
    run(*new, "-subj", f"/CN={name}", "-keyout", "tls.key", "-out", "tls.crt", "-CA", "ca.crt", "-CAkey", "ca.key",
        "-addext", "basicConstraints=CA:FALSE", "-addext", "extendedKeyUsage=serverAuth,clientAuth",
        "-addext", f"subjectAltName=DNS:db.{NAMESPACE}.svc,DNS:*.db-members.{NAMESPACE}.svc,DNS:*.db-stores.{NAMESPACE}.svc", cwd=home)
    return {"metadata": {"name": name}, "stringData": {file: (home / file).read_text() for file in ("ca.crt", "tls.crt", "tls.key")}}


class Release:
    def __init__(self, api, node):
        self.api, self.node, self.written = api, node, set()
        self.install_block, self.scale_block, self.stores_block = blocks_of_job("kubernetes.md", "chart")

    def helm(self, *arguments):
        run("helm", "--kubeconfig", self.api.kubeconfig, *arguments)

    def install(self):
        run_block(self.install_block, self.node.home, KUBECONFIG=self.api.kubeconfig)

    def scale(self, count):
        run_block(self.scale_block, self.node.home, KUBECONFIG=self.api.kubeconfig, MEMBERS=str(count))

    def pod(self, ordinal):
        return until(lambda: [pod for pod in list(self.node.pods.values()) if pod.name == f"db-{ordinal}"], f"db-{ordinal}")[0]

    def ctl(self, *arguments, ordinal=0, check=True):
        """Run in a pod, against its own member."""
        pod = self.pod(ordinal)
        return run(*pod.sandbox(), "quorate", "ctl", "--dial-timeout=30s", "--command-timeout=30s", *arguments, env=pod.environment(), check=check)

    def voters(self, count):
        """Their ids by ordinal, once the pods are up to date and ready, and the members are exactly those."""
        found = self.api("statefulsets/db", group="apis/apps/v1")
        counts = {found["status"].get(name) for name in ("replicas", "readyReplicas", "updatedReplicas")}
        if counts != {count} or found["status"]["observedGeneration"] != found["metadata"]["generation"]:
            return None
        listed = self.ctl("member", "list", check=False)
        ids = {int(ordinal): id for id, ordinal in re.findall(r"^(\w+), started, db-(\d), .*:2379, false$", listed, re.MULTILINE)}
        is_settled = len(listed.splitlines()) == len(ids) == count and all(self.pod(ordinal).is_ready for ordinal in range(count))
        return ids if is_settled else None

    def settles(self, count, step):
        """Writes a key for this step, and finds those of all steps on every member."""
        ids = until(lambda: self.voters(count), f"{count} members: {step}")
        self.ctl("put", step, "")
        self.written.add(step)
        for ordinal in range(count):
            keys = self.ctl("get", "", "--prefix", "--keys-only", ordinal=ordinal)
            assert self.written <= set(keys.splitlines()), f"db-{ordinal} has only: {keys}"
        print(f"{count} members: {step}", flush=True)
        return ids

    def lose(self, pods, volumes=()):
        """At one moment, as by a power cut."""
        lost = {self.pod(ordinal).metadata["uid"] for ordinal in pods}
        with self.node.turn:
            for ordinal in volumes:
                self.api(f"persistentvolumeclaims/data-db-{ordinal}", method="DELETE")
            for ordinal in pods:
                self.api(f"pods/db-{ordinal}", {"gracePeriodSeconds": 0}, "DELETE")
        until(lambda: not lost & set(self.node.pods), "the end of the pods")

    def evicts(self, name):
        try:
            return self.api(f"pods/{name}/eviction", {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}})
        except HTTPError as error:
            assert error.code == 429, error
            return False

    def passes_hook_before_install(self):
        """As Argo CD does: the hook is rendered without the cluster, and runs before anything else exists."""
        hook = run("helm", "template", "db", CHART, "--namespace", NAMESPACE, "--set", SECURED, "--show-only", "templates/shrink.yaml")
        headers = {"Authorization": f"Bearer {self.api.token}", "Content-Type": "application/yaml"}
        urlopen(Request(f"{SERVER}/apis/batch/v1/namespaces/{NAMESPACE}/jobs", hook.encode(), headers), context=self.api.tls).close()
        until(lambda: self.api("jobs/db-shrink", group="apis/batch/v1")["status"].get("succeeded"), "the hook before an install")

    def installs(self):
        for name in ("client", "peer"):
            self.api("secrets", tls_secret(self.node.home, name))
        self.api("secrets", {"metadata": {"name": "root"}, "stringData": {"password": PASSWORD}})
        (self.node.home / "db.yaml").write_text(json.dumps(VALUES))
        self.install()
        self.settles(3, "installed")
        self.ctl("user", "add", f"root:{PASSWORD}")
        self.ctl("auth", "enable")

    def scales(self):
        first = self.pod(0).process
        self.scale(5)
        before = self.settles(5, "grown")
        self.scale(1)
        self.settles(1, "shrunk below the old majority")
        self.helm("rollback", "db", "1")
        assert self.api("configmaps/db-bootstrap")["data"] == {"founders": "0"}, "a rollback allows founding again"
        after = self.settles(3, "grown onto the volumes of removed members")
        assert set(before.values()) & set(after.values()) == {before[0]}, f"{before} became {after}"
        assert self.pod(0).process is first, "scaling has restarted a member"

    def installs_again(self):
        """An install may found a cluster, and its two empty pods would be a majority of that."""
        self.scale(1)
        before = self.settles(1, "shrunk again")
        self.rolls_back_typo(1)
        self.helm("uninstall", "db")
        self.lose(pods=[0], volumes=[1, 2])
        self.install()
        assert self.settles(3, "installed again, over one old volume")[0] == before[0]

    def restarts(self):
        before = until(lambda: self.voters(3), "three members")
        self.helm("upgrade", "db", CHART, "--reuse-values", "--set", "extraArgs={--metrics=extensive}")
        assert self.settles(3, "rolled") == before
        self.lose(pods=[0, 1, 2])
        assert self.settles(3, "all killed at once") == before
        self.lose(pods=[0], volumes=[0])
        assert self.settles(3, "a volume lost")[0] != before[0]

    def rolls_back_typo(self, count):
        self.helm("upgrade", "db", CHART, "--reuse-values", "--set", "extraArgs={--mistyped}")
        until(lambda: "unknown flag --mistyped" in self.pod(count - 1).log.read_text(), "the failed start")
        self.helm("rollback", "db")
        self.settles(count, f"a mistyped flag rolled back on {count}")

    def helps_in_a_pod(self):
        """ctl has room for a backup, and reaches its member while the Service has no pods."""
        self.ctl("snapshot", "save", "/tmp/saved.db")
        for ordinal in (1, 2):
            self.pod(ordinal).send(signal.SIGSTOP)
        until(lambda: not any(self.pod(ordinal).is_ready for ordinal in range(3)), "the loss of the majority")
        assert "db-0" in self.ctl("member", "list", "--consistency=s")
        self.lose(pods=[1, 2])

    def keeps_budget(self):
        evicted = self.pod(1)
        with self.node.turn:
            until(lambda: self.evicts("db-1"), "an eviction")
            assert not self.evicts("db-2"), "two of three were evicted"
        until(lambda: self.pod(1) is not evicted, "a new pod")
        self.settles(3, "one evicted")

    def never_founds_again(self):
        """Right after an install: no upgrade has forbidden it."""
        for ordinal in (0, 1):
            self.pod(ordinal).log.unlink()
        self.lose(pods=[0, 1, 2], volumes=[0, 1])
        for ordinal in (0, 1):
            until(lambda: "waiting for a majority" in self.pod(ordinal).log.read_text(), "an empty pod that waits")
            assert not any(self.pod(ordinal).volumes["data"].iterdir()), "a second cluster was founded"
        self.helm("uninstall", "db")
        assert not self.api("configmaps")["items"], "a hook has outlived the release"

    def restores(self):
        """A new release with backups, which loses all its volumes."""
        home = self.node.home
        run(self.node.binary, "backup", "keygen", home / "backup")
        self.api("secrets", {"metadata": {"name": "backup"}, "stringData": {name: (home / name).read_text() for name in ("backup.pub", "backup.key")}})
        self.api("persistentvolumeclaims", {"metadata": {"name": "backups"},
                                            "spec": {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}})
        self.written.clear()
        restore = {"from": BACKED_UP["backup"]["to"], "args": ["--to-latest"], "privateKeySecret": "backup"}
        for step, values in (("backed up", BACKED_UP), ("restored", BACKED_UP | {"restore": restore})):
            self.lose(pods=[0, 1, 2], volumes=[0, 1, 2])
            (home / "db.yaml").write_text(json.dumps(values))
            self.install()
            self.settles(3, step)
            if step == "backed up":
                self.helps_in_a_pod()
                self.settles(3, "a majority again")
            else:
                assert [ordinal for ordinal in range(3) if "restoring a cluster" in self.pod(ordinal).log.read_text()] == [0]
            revision = json.loads(self.ctl("get", step, "-w", "json"))["header"]["revision"]
            listing = [self.node.binary, "archive", "list", self.pod(0).volumes["backups"] / "db"]
            until(lambda command=listing, end=revision: re.search(rf"restorable .* to {end}$", run(*command, check=False), re.MULTILINE), "the backup")
            renamed = run("helm", "--kubeconfig", self.api.kubeconfig, "upgrade", "db", CHART, "--reuse-values", "--set", "fullnameOverride=kv", check=False)
            assert "set fullnameOverride=db" in renamed, renamed
            self.helm("uninstall", "db")

    def stores(self):
        """Those that are not retired, by id: the pod, the state and the number of regions."""
        rows = re.findall(r"^(\d+), address ([\w-]+)\..*, state (\w+), .*regions (\d+)", self.ctl("store", "list", check=False), re.MULTILINE)
        return {id: (pod, state, int(regions)) for id, pod, state, regions in rows if state != "Tombstone"}

    def scale_stores(self, count, step):
        """The ids of the stores by pod, once each is up and has regions."""
        run_block(self.stores_block, self.node.home, KUBECONFIG=self.api.kubeconfig, STORES=str(count))
        return self.stores_settle(count, step)

    def stores_settle(self, count, step):
        pods = sorted([f"db-{n}" for n in range(3)] + [f"db-store-{n}" for n in range(count)])

        def settled():
            found = self.stores()
            is_settled = sorted(pod for pod, _, _ in found.values()) == pods == sorted(pod.name for pod in list(self.node.pods.values()) if pod.is_ready)
            return is_settled and all(state == "Up" and regions for _, state, regions in found.values()) and {row[0]: id for id, row in found.items()}

        ids = until(settled, f"{count} further stores: {step}")
        self.ctl("raw", "put", step, "kept")
        self.written.add(step)
        assert self.written <= set(self.ctl("raw", "scan").splitlines())
        print(f"{count} further stores: {step}", flush=True)
        return ids

    def keeps_stores(self):
        """A new release. No garbage collector runs here, so the pods of the last one are still there."""
        self.lose(pods=[0, 1, 2], volumes=[0, 1, 2])
        (self.node.home / "db.yaml").write_text(json.dumps(VALUES | {"rootPasswordSecret": "", "tikv": {"enabled": True}}))
        self.install()
        self.written.clear()
        first = self.scale_stores(2, "grown")
        old = self.pod("store-1")
        self.api("pods/db-store-1", method="DELETE")
        until(lambda: self.pod("store-1") is not old, "a new pod")
        assert self.stores_settle(2, "a pod restarted") == first, "a restart has retired a store"
        self.helm("upgrade", "db", CHART, "--reuse-values", "--set", "tikv.extraArgs={--mistyped}")
        until(lambda: {pod for pod, state, _ in self.stores().values() if state != "Up"} == {"db-2", "db-store-1"}, "the failed starts")
        self.helm("rollback", "db")
        assert self.stores_settle(2, "a mistyped flag rolled back") == first
        run_block(self.stores_block, self.node.home, KUBECONFIG=self.api.kubeconfig, STORES="0")
        assert not [row for row in self.stores().values() if "store" in row[0] and row[2]], "pods went before their regions"
        self.stores_settle(0, "drained")
        again = self.scale_stores(1, "grown onto the volume of a drained store")
        assert again["db-store-0"] not in first.values()
        refused = run("helm", "--kubeconfig", self.api.kubeconfig, "upgrade", "db", CHART, "--reuse-values", "--set", "replicas=2,tikv.stores=0", check=False)
        assert "UPGRADE FAILED" in refused, refused
        assert self.stores_settle(1, "too few stores refused") == again


def story(binary, kubeconform, home):
    os.umask(0o022)
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    run("ip", "link", "set", "lo", "up")
    with control_plane(binary, home) as api:
        validate(api, kubeconform, home)
        node = Node(api, binary, home)
        node.start()
        try:
            release = Release(api, node)
            release.passes_hook_before_install()
            release.installs()
            release.scales()
            release.restarts()
            release.rolls_back_typo(3)
            release.keeps_budget()
            release.installs_again()
            release.never_founds_again()
            release.restores()
            release.keeps_stores()
        except Exception:
            for log in sorted(home.glob("pod-*.log")):
                show_end(log)
            raise
        finally:
            node.turn.acquire()


def check(binary, kubeconform):
    """Tells the story in namespaces of its own, whose end takes every process, address and mount with it."""
    need("conda-forge's kubernetes-helm", "helm")
    need("conda-forge's kubernetes-server", "kube-apiserver", "kube-controller-manager")
    need("Debian's bubblewrap and iproute2", "bwrap", "ip")
    assert os.geteuid() == 0, "the pods' networks and users need root"
    with scratch("quorate-chart-") as home:
        apart = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
        subprocess.run([*apart, sys.executable, "-m", __name__, binary, kubeconform, home], cwd=Path(__file__).parents[1], check=True)


if __name__ == "__main__":
    story(*map(Path, sys.argv[1:]))
