"""One object of every kind that discovery lists is created, deleted by `kubectl delete -f`, undone, and compared: from the history, and from the archive."""
import functools
import json
import re
import sys
from pathlib import Path
from typing import Any

from harness.processes import until

from ..control_plane import SERVER
from ..programs import WAIT_SECONDS, fetch
from .cluster import Cluster, started
from .samples import NAME, samples

MANAGER = "author"
# The kinds that stay deleted by design, each with its folder if the preview must name its key.
LEFT_OUT = {"Event": None, "Lease": "leases", "Job": "jobs"}
# Kubernetes 1.34 stores these in a beta version that it does not serve.
UNSERVED = {"deviceclasses", "resourceclaims", "resourceclaimtemplates", "resourceslices", "volumeattributesclasses"}


def stored_kinds(cluster: Cluster) -> set[tuple[str, str]]:
    """Discovery's resources that can be created and deleted, by their preferred version and their kind."""
    versions = ["v1", *(group["preferredVersion"]["groupVersion"] for group in cluster.api("/apis")["groups"])]
    lists = {version: cluster.get(root_of(version)) or {"resources": []} for version in versions}
    return {(version, it["kind"]) for version, found in lists.items() for it in found["resources"]
            if "/" not in it["name"] and {"create", "delete"} <= set(it["verbs"])}


def root_of(version: str) -> str:
    return "/api/v1" if version == "v1" else f"/apis/{version}"


def create(cluster: Cluster, sample: dict[str, Any]) -> str:
    """Applies it on the server once its kind is served. Returns its path."""
    root = root_of(sample["apiVersion"])
    [resource] = until(lambda: [it for it in cluster.api(root)["resources"] if it["kind"] == sample["kind"] and "/" not in it["name"]],
                       f"the kind {sample['kind']}", WAIT_SECONDS)
    path = f"{root}{f'/namespaces/{NAME}' if resource['namespaced'] else ''}/{resource['name']}/{sample['metadata']['name']}"
    headers = {"Authorization": f"Bearer {cluster.api.token}", "Content-Type": "application/apply-patch+yaml"}
    url = f"{SERVER}{path}?fieldManager={MANAGER}&fieldValidation=Strict"
    # Admission learns of a namespace or a service account a moment after its creation.
    until(lambda: fetch(url, sample, headers, "PATCH", context=cluster.api.tls), f"the creation of {path}", WAIT_SECONDS)
    return path


def undo_from_archive(cluster: Cluster, command: list[object]) -> None:
    """kube-apiserver cannot read a version that it stores but does not serve from an archive. The way out is the raw undo of each such key."""
    assert "--from" in command, command
    preview = cluster.shown(command)
    refused = re.findall(r"^REFUSED +(\S+)", preview, re.MULTILINE)
    assert {key.split("/")[2] for key in refused} <= UNSERVED, refused
    cluster.shown(cluster.apply_in(preview), check=not refused)
    for key in refused:
        cluster.undo([word for word in command if word not in ("--kubeconfig", "--prefix", "/registry/")] + [key])
    if refused:
        cluster.shown(cluster.apply_in(preview))


def story(cluster: Cluster) -> None:
    request = cluster.home / "request.pem"
    cluster.run("openssl", "req", "-new", "-key", cluster.home / "key.pem", "-subj", "/CN=sample", "-out", request)
    objects = samples(request.read_bytes())
    # A controller manager that is still starting deletes Endpoints that have no Service.
    create(cluster, next(it for it in objects if it["kind"] == "Namespace"))
    create(cluster, {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "external"}, "spec": {"ports": [{"port": 80}]}})
    paths = {it["kind"] if it["apiVersion"] != "events.k8s.io/v1" else "NewerEvent": create(cluster, it) for it in objects}
    until(lambda: ("example.com/v1", "Widget") in stored_kinds(cluster), "discovery", WAIT_SECONDS)
    listed = stored_kinds(cluster)
    missing = listed - {(it["apiVersion"], it["kind"]) for it in objects}
    assert not missing, f"add an object of these kinds to samples.py: {sorted(missing)}"

    def is_bound() -> bool:
        return all(cluster.api(paths[kind])["status"]["phase"] == "Bound" for kind in ("PersistentVolume", "PersistentVolumeClaim"))

    def has_finalizer(path: str) -> bool:
        return "finalizers" in cluster.api(path)["metadata"]

    # The controllers make these changes outside the status, so the snapshot must follow them.
    until(is_bound, "a bound claim", WAIT_SECONDS)
    until(lambda: "deployment.kubernetes.io/revision" in cluster.api(paths["Deployment"])["metadata"]["annotations"], "a rollout", WAIT_SECONDS)
    for kind in ("ServiceCIDR", "VolumeAttributesClass"):
        until(functools.partial(has_finalizer, paths[kind]), f"the finalizer of a {kind}", WAIT_SECONDS)
    before = cluster.snapshot(list(paths.values()), MANAGER)
    assert all(before.values()), before

    manifest = cluster.home / "samples.json"
    manifest.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects[::-1]}))
    expected = before | dict.fromkeys(paths[kind] for kind in [*LEFT_OUT, "NewerEvent"])

    def delete() -> int:
        """Returns the revision before."""
        revision = cluster.revision()
        cluster.run("kubectl", "delete", "--namespace", NAME, "--filename", manifest, "--ignore-not-found", "--wait=false")
        until(lambda: not any(map(cluster.get, before)), "the end of the deletions", WAIT_SECONDS)
        return revision

    preview = cluster.undo(cluster.offered_undo(since=delete()))
    for kind, folder in LEFT_OUT.items():
        assert folder is None or f"/registry/{folder}/{NAME}/{NAME} " in preview, f"the preview does not name the {kind}"
    cluster.expect(expected, MANAGER)
    until(is_bound, "the claim's volume", WAIT_SECONDS)

    revision = delete()
    cluster.compact()
    undo_from_archive(cluster, cluster.offered_undo(since=revision))
    cluster.expect(expected, MANAGER)
    until(is_bound, "the claim's volume", WAIT_SECONDS)
    print(f"{len(listed)} kinds: {len(paths) - len(LEFT_OUT) - 1} objects are back as they were, and the others are left out by design")


if __name__ == "__main__":
    with started(*map(Path, sys.argv[1:])) as running:
        story(running)
