"""Stands in for the scheduler, a kubelet and DNS: runs the API server's pods as local processes.

A pod has its own address, its user, its volumes and a read-only root, in which this machine's /usr is the image. A Service is a name for
the addresses of its pods. Probes decide whether a pod is ready, and never restart one. Resources and placement are ignored.
"""
import base64
import itertools
import json
import os
import re
import signal
import subprocess
import threading
import time
from contextlib import suppress
from datetime import datetime, timezone
from urllib.error import HTTPError

from .control_plane import NAMESPACE
from .programs import fetch, run

HOSTS_BYTES = 4096


def expanded(text, variables):
    return re.sub(r"\$\$|\$\((\w+)\)", lambda found: "$" if found[0] == "$$" else variables.get(found[1], found[0]), text)


class Pod:
    def __init__(self, node, manifest, number):
        self.node, self.metadata, self.spec = node, manifest["metadata"], manifest["spec"]
        self.name, (main,) = self.metadata["name"], self.spec["containers"]
        # The one that runs now, and those after it.
        self.container, *self.later = *self.spec.get("initContainers", []), main
        self.network, self.address = f"pod{number}", f"10.1.0.{number}"
        self.log = node.home / f"pod-{self.name}.log"
        self.process = self.pid = self.reported = None
        self.is_ready = False
        self.volumes = {volume["name"]: self.volume(volume) for volume in self.spec.get("volumes", [])}
        node.api(f"pods/{self.name}/binding", {"metadata": {"name": self.name}, "target": {"name": "local"}})
        run("ip", "netns", "add", self.network)
        run("ip", "link", "add", self.network, "up", "master", "pods", "type", "veth", "peer", "eth0", "netns", self.network)
        run("ip", "-netns", self.network, "-batch", "-", input=f"address add {self.address}/24 dev eth0\nlink set eth0 up\nlink set lo up\n")

    def volume(self, volume):
        owner = self.metadata
        if claim := volume.get("persistentVolumeClaim"):
            owner = self.node.api(f"persistentvolumeclaims/{claim['claimName']}")["metadata"]
        directory = self.node.home / f"{owner['uid']}-{volume['name']}"
        directory.mkdir(exist_ok=True)
        os.chown(directory, 0, self.spec["securityContext"]["fsGroup"])
        directory.chmod(0o2775)
        if secret := volume.get("secret"):
            for name, text in self.read("secrets", secret["secretName"], secret).items():
                (directory / name).write_text(text)
        return directory

    def read(self, kind, name, reference):
        """The data of a Secret or ConfigMap; none if it is optional and missing."""
        try:
            data = self.node.api(f"{kind}/{name}")["data"]
        except HTTPError as error:
            if error.code == 404 and reference.get("optional"):
                return {}
            raise
        return {key: base64.b64decode(value).decode() if kind == "secrets" else value for key, value in data.items()}

    def value(self, variable):
        match variable.get("valueFrom"):
            case {"fieldRef": {"fieldPath": "metadata.name"}}:
                return self.name
            case {"fieldRef": {"fieldPath": "spec.nodeName"}}:
                return f"node-of-{self.name}"
            case {"fieldRef": {"fieldPath": "metadata.labels['topology.kubernetes.io/zone']"}}:
                return self.metadata["labels"].get("topology.kubernetes.io/zone", "")
            case {"configMapKeyRef": {"name": name, "key": key} as reference}:
                return self.read("configmaps", name, reference).get(key, "")
            case {"secretKeyRef": {"name": name, "key": key} as reference}:
                return self.read("secrets", name, reference).get(key, "")
        return variable.get("value", "")

    def environment(self):
        variables = {"PATH": "/opt:/usr/bin:/usr/sbin"}
        for variable in self.container["env"]:
            variables[variable["name"]] = expanded(variable["value"], variables) if "value" in variable else self.value(variable)
        return variables

    def sandbox(self, *flags):
        """What stands before a command that is to run in this pod."""
        line = ["nsenter", f"--net=/run/netns/{self.network}", "bwrap", *flags, "--proc", "/proc", "--dev", "/dev"]
        for path in ("/etc", "/etc/quorate", "/opt", "/run", "/var", "/var/lib"):
            line += ["--dir", path]
        for path in ("/usr", "/bin", "/lib", "/lib64", "/etc/alternatives"):
            line += ["--ro-bind-try", path, path]
        line += ["--ro-bind", self.node.binary, "/opt/quorate", "--ro-bind", self.node.hosts, "/etc/hosts"]
        for mount in self.container.get("volumeMounts", []):
            line += ["--ro-bind" if mount.get("readOnly") else "--bind", self.volumes[mount["name"]], mount["mountPath"]]
        user = self.spec["securityContext"]
        return [*line, "--remount-ro", "/", "setpriv", f"--reuid={user['runAsUser']}", f"--regid={user['runAsGroup']}", "--clear-groups"]

    def start(self):
        variables = self.environment()
        command = [expanded(word, variables) for word in self.container["command"] + self.container.get("args", [])]
        told, tells = os.pipe()
        with open(self.log, "ab") as log, open(told) as info:
            sandbox = self.sandbox("--unshare-pid", "--as-pid-1", "--info-fd", str(tells))
            self.process = subprocess.Popen(sandbox + command, env=variables, stdout=log, stderr=log, pass_fds=[tells])
            os.close(tells)
            self.pid = json.load(info)["child-pid"]

    def runs(self):
        return self.process is not None and self.process.poll() is None

    def send(self, how):
        if self.runs():
            with suppress(ProcessLookupError):
                os.kill(self.pid, how)

    def passes_probes(self):
        ports = {port["name"]: port["containerPort"] for port in self.container.get("ports", [])}
        try:
            for probe in (probe["httpGet"] for name, probe in self.container.items() if name.endswith("Probe")):
                fetch(f"http://{self.address}:{ports[probe['port']]}{probe['path']}", timeout=2)
        except OSError:
            return False
        return True

    def tend(self):
        if self.later and self.process is not None and self.process.poll() == 0:
            self.container, self.process = self.later.pop(0), None
        if self.process is None or (not self.runs() and self.spec["restartPolicy"] == "Always"):
            self.start()
        self.is_ready = not self.later and self.runs() and self.passes_probes()
        is_over = self.spec["restartPolicy"] == "Never" and not self.runs()
        phase = "Running" if not is_over else "Failed" if self.process.returncode else "Succeeded"
        if self.reported != (phase, self.is_ready):
            ready = {"type": "Ready", "status": str(self.is_ready), "lastTransitionTime": datetime.now(timezone.utc).isoformat()}
            self.node.api(f"pods/{self.name}/status", {"status": {"phase": phase, "conditions": [ready]}}, "PATCH")
            self.reported = (phase, self.is_ready)

    def stop(self):
        self.is_ready = False
        self.send(signal.SIGTERM)
        if not self.runs():
            self.node.api(f"pods/{self.name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": self.metadata["uid"]}}, "DELETE")


class Node(threading.Thread):
    """It needs a network and a /run of its own. Whoever holds `turn` keeps it from acting."""

    def __init__(self, api, binary, home):
        super().__init__(daemon=True)
        self.api, self.binary, self.home, self.hosts = api, binary, home, home / "hosts"
        self.pods, self.numbers, self.turn = {}, itertools.count(2), threading.Lock()
        self.hosts.touch()
        run("ip", "-batch", "-", input="link add pods up type bridge\naddress add 10.1.0.1/24 dev pods\n")

    def run(self):
        while True:
            # An object may be gone, or not there yet; the next round sees that.
            with self.turn, suppress(HTTPError):
                self.round()
            time.sleep(0.25)

    def round(self):
        wanted = {manifest["metadata"]["uid"]: manifest for manifest in self.api("pods")["items"]}
        for uid in self.pods.keys() - wanted.keys():
            self.pods.pop(uid).send(signal.SIGKILL)
        for uid in wanted.keys() - self.pods.keys():
            self.pods[uid] = Pod(self, wanted[uid], next(self.numbers))
        self.publish_names()
        for uid, pod in self.pods.items():
            if "deletionTimestamp" in wanted[uid]["metadata"]:
                pod.stop()
            else:
                pod.tend()

    def publish_names(self):
        lines = []
        for service, pod in itertools.product(self.api("services")["items"], self.pods.values()):
            name, spec = service["metadata"]["name"], service["spec"]
            if spec["selector"].items() <= pod.metadata["labels"].items() and (pod.is_ready or spec.get("publishNotReadyAddresses")):
                host = f"{pod.name}.{name}" if pod.spec.get("subdomain") == name else name
                lines.append(f"{pod.address} {host}.{NAMESPACE}.svc\n")
        # In place, since pods have this very file mounted, and never empty in between.
        with open(self.hosts, "r+") as hosts:
            hosts.write("".join(lines).ljust(HOSTS_BYTES, "\n"))
