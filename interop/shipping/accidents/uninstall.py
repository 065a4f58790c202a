"""A Helm release is uninstalled, and the history is compacted. The printed commands bring it back, and `helm upgrade` succeeds.

There is no kubelet, so this process stands in for the pod of the chart's operator. Its webhook answers, and it makes a password for a
Database that has none, only while the operator's Deployment exists.
"""
import base64
import concurrent.futures
import http.server
import json
import secrets
import ssl
import sys
import threading
import urllib.error
from pathlib import Path

from harness.processes import until

from ..programs import WAIT_SECONDS
from .cluster import Cluster, started

CHART = Path(__file__).with_name("chart")
CORE = "/api/v1/namespaces/shop"
OPERATOR = "/apis/apps/v1/namespaces/shop/deployments/operator"
STATEFUL_SET = "/apis/apps/v1/namespaces/shop/statefulsets/db"
DATABASE = "/apis/example.com/v1/namespaces/shop/databases/db"
PASSWORD = f"{CORE}/secrets/db-login"
CLAIMS = [f"{CORE}/persistentvolumeclaims/data-db-{number}" for number in range(2)]
# The chart has one volume. The other outlasts the uninstall, and is released by it.
KEPT_VOLUME = "/api/v1/persistentvolumes/kept"
VOLUMES = ["/api/v1/persistentvolumes/db", KEPT_VOLUME]
DELETED = [
    OPERATOR, STATEFUL_SET, DATABASE, PASSWORD, *CLAIMS, VOLUMES[0], f"{CORE}/configmaps/db", f"{CORE}/services/db",
    f"{CORE}/serviceaccounts/operator", *(f"{CORE}/secrets/sh.helm.release.v1.db.v{number}" for number in (1, 2)),
    *(f"/apis/rbac.authorization.k8s.io/v1/namespaces/shop/{resource}/operator" for resource in ("roles", "rolebindings")),
    "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations/db",
]
# An upgrade removes it just before the accident, so it must stay deleted.
OBSOLETE = f"{CORE}/configmaps/obsolete"


def serve_webhook(cluster: Cluster) -> int:
    """Refuses objects with the name `forbidden`. Returns its port."""
    class Webhook(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            if not cluster.get(OPERATOR):
                self.send_error(503, "the operator does not run")
                return
            request = review.pop("request")
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps({**review, "response": {"uid": request["uid"], "allowed": request.get("name") != "forbidden"}}).encode())

        def log_message(self, *_: object) -> None:
            """Logs no requests."""

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Webhook)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(cluster.api.certificate, cluster.home / "key.pem")
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


def is_webhook_enforced(cluster: Cluster) -> bool:
    try:
        cluster.api(f"{CORE}/configmaps?dryRun=All", {"metadata": {"name": "forbidden"}})
    except urllib.error.HTTPError as error:
        return b"denied the request" in error.read()
    return False


def reconcile(cluster: Cluster) -> None:
    database = cluster.get(OPERATOR) and cluster.get(DATABASE)
    if database and not cluster.get(PASSWORD):
        owner = {"apiVersion": "example.com/v1", "kind": "Database", "name": "db", "uid": database["metadata"]["uid"], "controller": True}
        cluster.api(f"{CORE}/secrets", {"metadata": {"name": "db-login", "ownerReferences": [owner]}, "stringData": {"password": secrets.token_hex()}})


def are_claims_settled(cluster: Cluster) -> bool:
    """Whether they are bound, and the StatefulSet's controller has made itself their owner."""
    is_bound = all(cluster.api(path)["status"]["phase"] == "Bound" for path in CLAIMS + VOLUMES)
    return is_bound and all(cluster.api(path)["metadata"].get("ownerReferences") for path in CLAIMS)


def delete_unrelated(cluster: Cluster) -> None:
    for path, fields in [("/apis/coordination.k8s.io/v1/namespaces/shop/leases", {}), (f"{CORE}/events", {"involvedObject": {"namespace": "shop"}})]:
        cluster.api(path, {"metadata": {"name": "unrelated"}, **fields})
        cluster.api(f"{path}/unrelated", method="DELETE")


def story(cluster: Cluster) -> None:
    authority = base64.b64encode(Path(cluster.api.certificate).read_bytes()).decode()
    helm = ["helm", "--namespace=shop"]
    upgrade = [*helm, "upgrade", "db", CHART, f"--set=webhook.port={serve_webhook(cluster)}", f"--set=webhook.authority={authority}"]
    volume = {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/kept"}}
    cluster.api("/api/v1/persistentvolumes", {"metadata": {"name": "kept"}, "spec": volume})
    cluster.run(*upgrade, "--install", "--create-namespace", "--set=obsolete=true")
    reconcile(cluster)
    until(lambda: are_claims_settled(cluster), "bound claims", WAIT_SECONDS)
    until(lambda: cluster.api(OPERATOR)["metadata"]["annotations"].get("deployment.kubernetes.io/revision"), "a rollout", WAIT_SECONDS)
    until(lambda: is_webhook_enforced(cluster), "the webhook", WAIT_SECONDS)
    cluster.run(*upgrade, "--set=mode=safe")
    before = cluster.snapshot([*DELETED, KEPT_VOLUME, OBSOLETE], "helm")
    assert [path for path, it in before.items() if not it] == [OBSOLETE], before

    cluster.run(*helm, "uninstall", "db")
    delete_unrelated(cluster)
    until(lambda: not any(map(cluster.get, DELETED)), "the end of the cascade", WAIT_SECONDS)
    until(lambda: cluster.api(KEPT_VOLUME)["status"]["phase"] == "Released", "a released volume", WAIT_SECONDS)
    delete_unrelated(cluster)
    cluster.compact()

    command = cluster.offered_undo("the Helm release db")
    assert "--from" in command, command
    with concurrent.futures.ThreadPoolExecutor() as pool:
        undo = pool.submit(cluster.undo, command)
        while not concurrent.futures.wait([undo], timeout=0.1).done:
            reconcile(cluster)
    undo.result()
    reconcile(cluster)
    until(lambda: are_claims_settled(cluster), "the claims with their volumes", WAIT_SECONDS)
    cluster.expect(before, "helm")
    until(lambda: is_webhook_enforced(cluster), "the webhook", WAIT_SECONDS)

    print(cluster.run(*upgrade, "--set=mode=fast", "--set=image=example.com/db:2"))
    history = json.loads(cluster.run(*helm, "history", "db", "--output=json"))
    assert [it["status"] for it in history] == ["superseded", "superseded", "deployed"], history
    assert cluster.api(f"{CORE}/configmaps/db")["data"] == {"mode": "fast"}
    assert cluster.api(STATEFUL_SET)["spec"]["template"]["spec"]["containers"][0]["image"] == "example.com/db:2"

    # The garbage collector has had its turn once it has deleted an orphan that was made later.
    gone = {"apiVersion": "example.com/v1", "kind": "Database", "name": "gone", "uid": "gone"}
    cluster.api(f"{CORE}/secrets", {"metadata": {"name": "orphan", "ownerReferences": [gone]}})
    until(lambda: not cluster.get(f"{CORE}/secrets/orphan"), "the garbage collector", WAIT_SECONDS)
    after = cluster.snapshot(list(before), "helm")
    assert all(after[path] == before[path] for path in [PASSWORD, *CLAIMS, *VOLUMES]), after


if __name__ == "__main__":
    with started(*map(Path, sys.argv[1:])) as running:
        story(running)
