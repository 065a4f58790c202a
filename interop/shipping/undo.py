"""`ctl undo` below kube-apiserver: ConfigMaps return under an open watch, and a namespace that kubectl has deleted returns from the archive through kube-apiserver.

With UNDO_REAL_TIME=1, kube-apiserver compacts at its default interval, and the namespace is observed for a minute. That takes 12 minutes.
"""
import base64
import json
import os
import shlex
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from harness.processes import until
from members import scratch

from .control_plane import NAMESPACE, SERVER, Api, control_plane
from .programs import WAIT_SECONDS, fetch, key, need, run

PREFIX = f"/registry/configmaps/{NAMESPACE}/"
SECURE = "https://127.0.0.1:2479"
NAMES = [f"settings-{number:02}" for number in range(70)]
IS_REAL_TIME = os.environ.get("UNDO_REAL_TIME") == "1"
# kube-apiserver compacts to the revision of one interval ago.
COMPACTION_SECONDS = 300 if IS_REAL_TIME else 10
# The controllers that delete a namespace's objects, bind volumes, or would delete an object again.
CONTROLLERS = "namespace,garbagecollector,serviceaccount,persistentvolume-binder,pvc-protection,pv-protection"
SHOP_KEY = "/registry/namespaces/shop"


def printed(*command: object) -> str:
    """The standard output of a command that must succeed."""
    done = subprocess.run([str(word) for word in command], check=False, capture_output=True, text=True, timeout=WAIT_SECONDS)
    assert done.returncode == 0, done
    return done.stdout


def contents(objects: list[Any]) -> dict[str, Any]:
    return {it["metadata"]["name"]: (it["metadata"]["uid"], it["data"]) for it in objects}


def watch(api: Api, version: str) -> Iterator[Any]:
    """The events after `version`, without another list.

    On a busy machine, kube-apiserver closes a watch whose small buffer a burst has filled. It is then resumed before the
    last revision, of which it may have only a part. That gives an error if kube-apiserver's own watch has had a gap.
    """
    last, names = version, set[str]()
    while True:
        url = f"{SERVER}/api/v1/namespaces/{NAMESPACE}/configmaps?watch=true&resourceVersion={version}"
        request = urllib.request.Request(url, headers={"Authorization": f"Bearer {api.token}"})
        repeated = {(last, name) for name in names}
        for event in map(json.loads, urllib.request.urlopen(request, timeout=WAIT_SECONDS, context=api.tls)):
            assert event["type"] != "ERROR", event
            revision, name = (event["object"]["metadata"][field] for field in ("resourceVersion", "name"))
            if revision != last:
                version, last, names = last, revision, set()
            names.add(name)
            if (revision, name) not in repeated:
                yield event
        print("kube-apiserver has closed the watch", flush=True)


def reported(events: Iterator[Any], kind: str) -> dict[str, Any]:
    """The objects of the next event for each name."""
    batch = [next(events) for _ in NAMES]
    assert {event["type"] for event in batch} == {kind}, batch
    return contents([event["object"] for event in batch])


def is_forgotten() -> bool:
    """Whether the deletion of the ConfigMaps is compacted."""
    return "changes" not in json.loads(fetch("http://127.0.0.1:2379/v3/quorate/keys/history", key(PREFIX + NAMES[0])))


def command_in(text: str, binary: Path) -> list[object]:
    """The first command that an output offers."""
    [line, *_] = [line for line in text.splitlines() if line.startswith("  quorate ctl ")]
    return [binary, *shlex.split(line)[1:], "--command-timeout=60s"]


class Shop:
    """The namespace `shop` with a bound volume claim, and the neighbour `shopping`, which must not change."""

    def __init__(self, api: Api, binary: Path, home: Path) -> None:
        self.api = api
        self.binary = binary
        self.ctl = [binary, "ctl", "--command-timeout=60s"]
        self.kubectl = ["kubectl", f"--kubeconfig={api.kubeconfig}", f"--cache-dir={home}/kubectl", "--namespace=shop"]
        for name in ("shop", "shopping"):
            api("/api/v1/namespaces", {"metadata": {"name": name}})
            for config in ("shop", "obsolete"):
                api(f"/api/v1/namespaces/{name}/configmaps", {"metadata": {"name": config}, "data": {"mode": "fast"}})
        api("/api/v1/namespaces/shop/configmaps/obsolete", method="DELETE")
        size = {"storage": "1Gi"}
        modes = {"accessModes": ["ReadWriteOnce"]}
        api("/api/v1/persistentvolumes", {"metadata": {"name": "disk"}, "spec": {**modes, "capacity": size, "hostPath": {"path": str(home)}}})
        api("/api/v1/namespaces/shop/persistentvolumeclaims", {"metadata": {"name": "data"}, "spec": {**modes, "resources": {"requests": size}}})
        until(lambda: [it[0] for it in self.objects()] == ["Active", "Bound", "Bound", None, None], "a bound claim")
        self.before = self.objects()

    def objects(self) -> list[tuple[Any, ...]]:
        """The phase, the data and the mark of deletion of each object."""
        inside = ["persistentvolumeclaims/data", "configmaps/shop", "serviceaccounts/default"]
        paths = ["namespaces/shop", "persistentvolumes/disk", *(f"namespaces/shop/{path}" for path in inside)]
        found = [self.api(f"/api/v1/{path}") for path in paths]
        return [(it.get("status", {}).get("phase"), it.get("data"), it["metadata"].get("deletionTimestamp")) for it in found]

    def revisions(self) -> set[tuple[str, int]]:
        """All keys with their revisions, but for the leases that kube-apiserver renews."""
        pairs = json.loads(printed(*self.ctl, "get", "/registry/", "--prefix", "--keys-only", "-w", "json"))["kvs"]
        keys = {(base64.b64decode(it["key"]).decode(), it["mod_revision"]) for it in pairs}
        return {it for it in keys if not it[0].startswith(("/registry/masterleases/", "/registry/leases/kube-system/"))}

    def delete(self) -> None:
        run(*self.kubectl, "delete", "namespace", "shop")
        self.api("/api/v1/namespaces/shopping/configmaps/shop", method="DELETE")
        until(lambda: self.api("/api/v1/persistentvolumes/disk")["status"]["phase"] == "Released", "a released volume")

    def bring_back(self) -> None:
        """Runs the commands that are printed: the history in the archive, the undo's preview, and its writes."""
        assert not printed(*self.ctl, "history", SHOP_KEY), "the deletion is compacted"
        before = self.revisions()
        text = run(*self.ctl, "history", SHOP_KEY)
        for _ in range(3):
            print(text, flush=True)
            text = run(*command_in(text, self.binary), env=os.environ | {"KUBECONFIG": str(self.api.kubeconfig)})
        print(text, flush=True)
        until(lambda: self.objects() == self.before, "the namespace as it was")
        changed = {name.removeprefix("/registry/") for name, _ in before ^ self.revisions()}
        inside = {"persistentvolumeclaims/shop/data", "configmaps/shop/shop", "serviceaccounts/shop/default"}
        assert {it for it in changed if not it.startswith("events/shop/")} == {"namespaces/shop", "persistentvolumes/disk", *inside}, changed

        # The controllers have had their turn once they have deleted a namespace that was marked later.
        end = time.monotonic() + (60 if IS_REAL_TIME else 0)
        run(*self.kubectl, "delete", "namespace", "shopping")
        until(lambda: self.objects() != self.before or time.monotonic() > end, "the end of the observation", WAIT_SECONDS)
        assert self.objects() == self.before
        print(run(*self.kubectl, "get", "namespace/shop", "pvc/data", "pv/disk"))


def story(binary: Path, etcdctl: Path, home: Path) -> None:
    run("ip", "link", "set", "lo", "up")
    ctl = [binary, "ctl", "--command-timeout=60s"]
    archive, ann, ann_key = home / "archive", home / "ann.pem", home / "ann.key"
    run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=ann",
        "-addext", "basicConstraints=critical,CA:FALSE", "-addext", "extendedKeyUsage=clientAuth", "-keyout", ann_key, "-out", ann)
    # As under kubeadm, authentication is off, and an operator has a certificate.
    store = [f"--archive-to={archive}", "--listen-client-urls=http://127.0.0.1:2379,https://0.0.0.0:2479", f"--advertise-client-urls={SECURE}",
             f"--cert-file={home}/cert.pem", f"--key-file={home}/key.pem", f"--trusted-ca-file={ann}", "--client-cert-auth"]
    as_ann = [etcdctl, "--command-timeout=60s", "--dial-timeout=60s", f"--endpoints={SECURE}", f"--cacert={home}/cert.pem",
              f"--cert={ann}", f"--key={ann_key}"]
    server = [] if IS_REAL_TIME else [f"--etcd-compaction-interval={COMPACTION_SECONDS}s"]
    with control_plane(binary, home, store, server, CONTROLLERS, disabled_admission="ServiceAccount") as api:
        until(lambda: "\n  restorable " in run(binary, "backup", "list", archive, check=False), "the archive's first full copy")
        shop = Shop(api, binary, home)
        shop.delete()
        before = contents([api("configmaps", {"metadata": {"name": name}, "data": {"name": name}}) for name in NAMES])
        events = watch(api, api("configmaps")["metadata"]["resourceVersion"])
        for source in ([], ["--from", archive]):
            began = time.time()
            revision = json.loads(printed(*as_ann, "del", PREFIX, "--prefix", "-w", "json"))["header"]["revision"]
            ended = time.time()
            assert reported(events, "DELETED") == before
            undo = [*ctl, "undo", "--prefix", PREFIX, "--to", revision - 1, "--only-deleted", "--scratch-dir", home]
            if source:
                until(is_forgotten, "a compaction", 2 * COMPACTION_SECONDS + WAIT_SECONDS)
                assert f"--from {archive}" in run(*undo, check=False)

            page = json.loads(printed(*ctl, "history", PREFIX, "--prefix", "--since", revision - 1, "-w", "json", *source))
            assert len(page["changes"]) == len(NAMES), page
            for change in page["changes"]:
                author = change["author"]
                assert change["is_deletion"] and change["revision"] == revision and author["user"] == "ann", change
                assert began - 0.001 <= author["time_ms"] / 1000 <= ended and author["address"].startswith("127.0.0.1:"), change

            shown = printed(*undo, *source)
            assert f"Bring back: {len(NAMES)}\n" in shown and shown.count("Warning") == 1, shown
            assert not api("configmaps")["items"], "nothing is written before the second command"
            print(printed(*ctl, "undo", "--apply", shown.split()[-1]), end="")
            assert reported(events, "ADDED") == before
            assert contents(api("configmaps")["items"]) == before
        api(f"configmaps/{NAMES[0]}", {"data": {"name": "new"}}, "PATCH")
        assert next(events)["type"] == "MODIFIED"
        shop.bring_back()


def check(binary: Path, etcdctl: Path) -> None:
    run_apart(__name__, binary, etcdctl)


def check_accident(name: str, binary: Path) -> None:
    """Runs a module of `accidents`."""
    need("conda-forge's kubernetes-helm", "helm")
    run_apart(f"{__package__}.accidents.{name}", binary)


def run_apart(module: str, *arguments: Path) -> None:
    """Runs a module in namespaces of its own, whose end takes every process and address with it. Its last argument is its directory."""
    need("conda-forge's kubernetes-server", "kube-apiserver", "kube-controller-manager")
    need("conda-forge's kubernetes-client", "kubectl")
    need("Debian's iproute2", "ip")
    assert os.geteuid() == 0, "a network of its own needs root"
    with scratch("quorate-undo-") as home:
        apart = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
        subprocess.run([*apart, sys.executable, "-m", module, *arguments, home], cwd=Path(__file__).parents[1], check=True)


if __name__ == "__main__":
    story(*map(Path, sys.argv[1:]))
