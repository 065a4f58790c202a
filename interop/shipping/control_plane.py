"""Kubernetes' own API server and controllers, with a member of Quorate as their store."""
import contextlib
import json
import secrets
import ssl

from secured import certificate

from harness.processes import until

from .programs import fetch, running

SERVER = "https://127.0.0.1:6443"
NAMESPACE = "store"


class Api:
    def __init__(self, home):
        self.token, self.certificate, self.kubeconfig = secrets.token_hex(), certificate(home), home / "kubeconfig"
        self.tls = ssl.create_default_context(cafile=self.certificate)
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps({
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
            "clusters": [{"name": "test", "cluster": {"server": SERVER, "certificate-authority": self.certificate}}],
            "users": [{"name": "test", "user": {"token": self.token}}],
        }))

    def __call__(self, path, body=None, method=None, group="api/v1"):
        """A relative path lies in the test's namespace."""
        path = path if path.startswith("/") else f"/{group}/namespaces/{NAMESPACE}/{path}"
        content = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content}
        return json.loads(fetch(SERVER + path, body, headers, method, context=self.tls))

    def write_schemas(self, directory, kinds):
        """This server's OpenAPI as the JSON schemas that kubeconform reads, with unknown fields forbidden."""
        definitions = self("/openapi/v2")["definitions"]
        for definition in definitions.values():
            if "properties" in definition:
                definition["additionalProperties"] = False
            if definition.pop("format", None) == "int-or-string":
                definition["type"] = ["integer", "string"]
        for kind in kinds:
            name = next(name for name in definitions if name.endswith(f".v1.{kind}"))
            (directory / f"{kind.lower()}.json").write_text(json.dumps({**definitions[name], "definitions": definitions}))


@contextlib.contextmanager
def control_plane(binary, home, store_flags=(), server_flags=(), controllers="statefulset,job,disruption",
                  disabled_admission="ServiceAccount,StorageObjectInUseProtection"):
    """Its namespace admits only pods that meet the Pod Security Standard `restricted`."""
    api, key = Api(home), home / "key.pem"
    (home / "tokens").write_text(f"{api.token},test,test,system:masters\n")
    server = [
        "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1", "--advertise-address=10.1.0.1",
        "--service-cluster-ip-range=10.2.0.0/24", f"--tls-cert-file={api.certificate}", f"--tls-private-key-file={key}",
        f"--token-auth-file={home}/tokens", f"--service-account-key-file={api.certificate}", f"--service-account-signing-key-file={key}",
        f"--service-account-issuer={SERVER}", f"--disable-admission-plugins={disabled_admission}",
        *server_flags,
    ]
    manager = [
        "kube-controller-manager", f"--kubeconfig={api.kubeconfig}", "--leader-elect=false", "--secure-port=0",
        f"--controllers={controllers}",
    ]
    with contextlib.ExitStack() as stack:
        stack.enter_context(running(home / "store.log", binary, "server", "--data-dir", home / "store", *store_flags))
        stack.callback(stack.enter_context(running(home / "apiserver.log", *server)).kill)
        until(lambda: api("/api/v1/namespaces/default/services/kubernetes"), "the API server")
        api("/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        stack.enter_context(running(home / "controllers.log", *manager))
        yield api
