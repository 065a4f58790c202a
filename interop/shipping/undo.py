"""A namespace's ConfigMaps are deleted below kube-apiserver, and `ctl undo` brings them back while a watch is open."""
import json
import os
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
from .programs import WAIT_SECONDS, need, run

PREFIX = f"/registry/configmaps/{NAMESPACE}/"
SECURE = "https://127.0.0.1:2479"
NAMES = [f"settings-{number:02}" for number in range(70)]
# kube-apiserver's default of five minutes, shortened. It compacts to the revision of one interval ago.
COMPACTION_SECONDS = 10


def printed(*command: object) -> str:
    """The standard output of a command that must succeed."""
    done = subprocess.run([str(word) for word in command], check=False, capture_output=True, text=True, timeout=WAIT_SECONDS)
    assert done.returncode == 0, done
    return done.stdout


def contents(objects: list[Any]) -> dict[str, Any]:
    return {it["metadata"]["name"]: (it["metadata"]["uid"], it["data"]) for it in objects}


def watch(api: Api, version: str) -> Iterator[Any]:
    """One watch, which is never opened again."""
    url = f"{SERVER}/api/v1/namespaces/{NAMESPACE}/configmaps?watch=true&resourceVersion={version}"
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {api.token}"})
    return map(json.loads, urllib.request.urlopen(request, timeout=WAIT_SECONDS, context=api.tls))


def reported(events: Iterator[Any], kind: str) -> dict[str, Any]:
    """The objects of the next event for each name."""
    batch = [next(events) for _ in NAMES]
    assert {event["type"] for event in batch} == {kind}, batch
    return contents([event["object"] for event in batch])


def story(binary: Path, etcdctl: Path, home: Path) -> None:
    run("ip", "link", "set", "lo", "up")
    ctl = [binary, "ctl", "--command-timeout=60s"]
    archive, ann, ann_key = home / "archive", home / "ann.pem", home / "ann.key"
    run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-subj", "/CN=ann",
        "-addext", "basicConstraints=critical,CA:FALSE", "-addext", "extendedKeyUsage=clientAuth", "-keyout", ann_key, "-out", ann)
    # As under kubeadm, authentication is off, and an operator has a certificate.
    store = [f"--archive-to={archive}", f"--listen-client-urls=http://127.0.0.1:2379,{SECURE}", f"--advertise-client-urls={SECURE}",
             f"--cert-file={home}/cert.pem", f"--key-file={home}/key.pem", f"--trusted-ca-file={ann}", "--client-cert-auth"]
    as_ann = [etcdctl, "--command-timeout=60s", "--dial-timeout=60s", f"--endpoints={SECURE}", f"--cacert={home}/cert.pem",
              f"--cert={ann}", f"--key={ann_key}"]
    with control_plane(binary, home, store, [f"--etcd-compaction-interval={COMPACTION_SECONDS}s"]) as api:
        until(lambda: "restorable" in run(binary, "backup", "list", archive, check=False), "the archive's first full copy")
        before = contents([api("configmaps", {"metadata": {"name": name}, "data": {"name": name}}) for name in NAMES])
        events = watch(api, api("configmaps")["metadata"]["resourceVersion"])
        for source in ([], ["--from", archive]):
            began = time.time()
            revision = json.loads(printed(*as_ann, "del", PREFIX, "--prefix", "-w", "json"))["header"]["revision"]
            ended = time.time()
            assert reported(events, "DELETED") == before
            undo = [*ctl, "undo", "--prefix", PREFIX, "--to", revision - 1, "--only-deleted", "--scratch-dir", home]
            if source:
                until(lambda: not printed(*ctl, "history", PREFIX, "--prefix"), "a compaction")
                assert "--from BACKUP" in run(*undo, check=False)

            page = json.loads(printed(*ctl, "history", PREFIX, "--prefix", "--since", revision - 1, "-w", "json", *source))
            assert len(page["changes"]) == len(NAMES), page
            for change in page["changes"]:
                author = change["author"]
                assert change["is_deletion"] and change["revision"] == revision and author["user"] == "ann", change
                assert began - 0.001 <= author["time_ms"] / 1000 <= ended and author["address"].startswith("127.0.0.1:"), change

            shown = printed(*undo, *source)
            assert f"Bring back: {len(NAMES)}\n" in shown and "Warning" not in shown, shown
            assert not api("configmaps")["items"], "nothing is written before the second command"
            print(printed(*ctl, "undo", "--apply", shown.split()[-1]), end="")
            assert reported(events, "ADDED") == before
            assert contents(api("configmaps")["items"]) == before
        api(f"configmaps/{NAMES[0]}", {"data": {"name": "new"}}, "PATCH")
        assert next(events)["type"] == "MODIFIED"


def check(binary: Path, etcdctl: Path) -> None:
    """Tells the story in namespaces of its own, whose end takes every process and address with it."""
    need("conda-forge's kubernetes-server", "kube-apiserver", "kube-controller-manager")
    need("Debian's iproute2", "ip")
    assert os.geteuid() == 0, "a network of its own needs root"
    with scratch("quorate-undo-") as home:
        apart = ["unshare", "--net", "--pid", "--mount-proc", "--kill-child"]
        subprocess.run([*apart, sys.executable, "-m", __name__, binary, etcdctl, home], cwd=Path(__file__).parents[1], check=True)


if __name__ == "__main__":
    story(*map(Path, sys.argv[1:]))
