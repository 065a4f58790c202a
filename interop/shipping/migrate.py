"""The move of docs/book/migrate-from-etcd.md, as it stands: from Debian's unit, and from kubeadm's static pods."""
import json
import re
import shutil
import sys
from pathlib import Path

from book import blocks_of_job
from harness.processes import until

from . import setup
from .programs import need, run
from .setup import HOSTS

PKI = "etc/kubernetes/pki"
MANIFESTS = "etc/kubernetes/manifests"
# The settings of Debian's unit, without its user: only root reads kubeadm's keys.
UNIT = """[Service]
Environment=DAEMON_ARGS=
Environment=ETCD_NAME=%H
Environment=ETCD_DATA_DIR=/var/lib/etcd/default
EnvironmentFile=-/etc/default/%p
Type=notify
ExecStart=/usr/bin/etcd $DAEMON_ARGS
Restart=on-abnormal

[Install]
WantedBy=multi-user.target
"""
# The dry run refuses a standby that lacks these.
DROP_IN = "[Service]\nEnvironment=ETCD_QUOTA_BACKEND_BYTES=4294967296 ETCD_MAX_TXN_OPS=256\n"
# Like an API server's unit, it must outlive etcd, and asks for it at every boot.
DEPENDENT = "[Unit]\nRequires=etcd.service\n[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
# A container is the unit of its name.
CRICTL = """#!/bin/sh
case "$*" in
"ps --quiet --name ^etcd$ --label io.kubernetes.pod.namespace=kube-system") ! systemctl is-active --quiet etcd || echo etcd ;;
"stop --timeout 0 etcd") systemctl kill --signal KILL --kill-who main etcd ;;
*) exit 1 ;;
esac
"""


class Site(setup.Site):
    network = "10.0.0."
    # The application knows only etcd's addresses.
    as_app = ("--endpoints", ",".join(f"https://10.0.0.{host[-1]}:2379" for host in HOSTS),
              "--cert", f"ca/{PKI}/apiserver-etcd-client.crt", "--key", f"ca/{PKI}/apiserver-etcd-client.key")

    def __init__(self, binary: Path, base: Path, home: Path, etcd: Path) -> None:
        super().__init__(binary, base, home)
        self.binds += [f"--bind-ro={etcd}:/usr/bin/etcd", f"--bind-ro={binary}:/opt/quorate"]
        self.version = run(etcd, "--version").split()[2]
        (self.plan, self.start, self.certify, self.rehearse, self.take_over, self.go_back, self.finish, self.replace, self.restore,
         self.start_pods) = blocks_of_job("migrate-from-etcd.md", "migrate")

    def kubeadm(self, root: Path, host: str, *commands: str) -> None:
        members = ",".join(f"{name}=https://{self.address(name)}:2380" for name in HOSTS)
        documents = [
            {"kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": self.address(host)},
             "nodeRegistration": {"name": host, "criSocket": "unix:///run/none.sock"}},
            {"kind": "ClusterConfiguration", "kubernetesVersion": "v1.34.0",
             "etcd": {"local": {"imageTag": f"{self.version}-0", "extraArgs": [{"name": "initial-cluster", "value": members}]}}},
        ]
        (root / "kubeadm.yaml").write_text("\n---\n".join(json.dumps({"apiVersion": "kubeadm.k8s.io/v1beta4"} | it) for it in documents))
        for command in commands:
            run("kubeadm", *command.split(), "--config", "/kubeadm.yaml", "--rootfs", root)

    def boot(self, host: str) -> None:
        """With its certificates."""
        super().boot(host)
        shutil.copytree(self.home / "ca" / PKI / "etcd", self.roots[host] / PKI / "etcd")
        self.kubeadm(self.roots[host], host, "init phase certs etcd-server", "init phase certs etcd-peer")

    def flags_of_pod(self, host: str) -> list[str]:
        return re.findall(r"^    - (--.*)", (self.roots[host] / MANIFESTS / "etcd.yaml").read_text(), re.MULTILINE)

    def start_etcd_unit(self, host: str) -> None:
        """With kubeadm's flags: its URLs as arguments, and the others as variables."""
        root = self.roots[host]
        self.kubeadm(root, host, "init phase etcd local")
        flags = dict(flag[2:].split("=", 1) for flag in self.flags_of_pod(host) if not flag.startswith(("--name", "--data-dir")))
        variables = {f"ETCD_{name.upper().replace('-', '_')}": value for name, value in flags.items() if "urls" not in name}
        variables["DAEMON_ARGS"] = " ".join(f"--{name} {value}" for name, value in flags.items() if "urls" in name)
        (root / "etc/systemd/system/etcd.service.d").mkdir()
        for path, text in {
            "etc/default/etcd": "".join(f'{name}="{value}"\n' for name, value in variables.items()),
            "lib/systemd/system/etcd.service": UNIT,
            "etc/systemd/system/etcd.service.d/limits.conf": DROP_IN,
            "etc/systemd/system/dependent.service": DEPENDENT,
        }.items():
            (root / path).write_text(text)
        self.machines[host].sh("systemctl enable --now --no-block etcd dependent")

    def start_pod(self, host: str) -> None:
        """Does the kubelet's part: the manifest's command sees only its mounts of the host's state."""
        pod = json.loads((self.roots[host] / MANIFESTS / "quorate.json").read_text())["spec"]
        (container,) = pod["containers"]
        volumes = {volume["name"]: volume["hostPath"] for volume in pod["volumes"]}
        settings = ["Type=notify", "TemporaryFileSystem=/etc:ro /var:ro /mnt:ro", "BindReadOnlyPaths=/opt/quorate:/usr/bin/quorate"]
        settings += [f"Environment={variable['name']}={variable['value']}" for variable in container["env"]]
        for mount in container["volumeMounts"]:
            volume = volumes[mount["name"]]
            if volume["type"] == "DirectoryOrCreate":
                self.machines[host].sh(f"mkdir -p {volume['path']}")
            settings.append(f"{'BindReadOnlyPaths' if mount['readOnly'] else 'BindPaths'}={volume['path']}:{mount['mountPath']}")
        unit = ["[Service]", f"ExecStart={' '.join(container['command'])}", *settings, ""]
        (self.roots[host] / "etc/systemd/system/quorate.service").write_text("\n".join(unit))
        self.machines[host].sh("systemctl daemon-reload && systemctl restart --no-block quorate")

    def etcd_states(self) -> set[str]:
        return {machine.sh("systemctl is-active etcd", check=False) for machine in self.machines.values()}

    def assert_closed(self) -> None:
        for port in (2379, 2479):
            line = ("--endpoints", f"https://db1:{port}", "--cacert", f"ca/{PKI}/etcd/ca.crt", "--dial-timeout=1s", "get", "/app/")
            answer = run("quorate", "ctl", *line, cwd=self.home, check=False)
            assert "Error" in answer and "certificate" in answer.lower(), answer

    def await_rehearsal(self) -> None:
        # An assertion carries the refusal, which the last one then shows.
        until(lambda: self.follow(self.rehearse) is None, "the dry run", ignoring=(AssertionError,))
        assert self.etcd_states() == {"active"}

    def moves(self, step: str) -> None:
        with self.load():
            self.await_writes()
            self.await_rehearsal()
            self.follow(self.take_over)
            self.await_writes()
        self.assert_whole(step)
        assert "active" not in self.etcd_states()

    def goes_back(self) -> None:
        self.await_rehearsal()
        self.follow(self.take_over)
        self.follow(self.go_back)
        until(lambda: self.etcd_states() == {"active"}, "etcd's return")

    def walk_units(self) -> None:
        for host in HOSTS:
            self.boot(host)
            self.start_etcd_unit(host)
        until(lambda: self.etcd_states() == {"active"}, "etcd")
        for block in (self.plan, self.start, self.certify):
            self.follow(block)
        assert "take over first" in self.machines["db1"].sh("/root/db1/install.sh --finish", check=False)
        unread = "/etc/systemd/system/etcd.service.d/unread.conf"
        line = f"echo '[Service]' >{unread}; systemctl daemon-reload; ! /etc/quorate/etcd check; rm {unread}; systemctl daemon-reload"
        assert f"has not read {unread}" in self.machines["db1"].sh(line)
        self.goes_back()
        self.moves("moved from units")
        assert all(machine.sh("systemctl is-active dependent") for machine in self.machines.values())
        with self.load():
            self.power_off("db2")
            self.power_on("db2")
            assert self.machines["db2"].sh("systemctl start etcd; systemctl is-active etcd", check=False) == "inactive"
            self.assert_whole("rebooted")

            self.follow(self.finish)
            metrics = "exec 3<>/dev/tcp/127.0.0.1/2381; printf 'GET /metrics HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3"
            assert "quorate_" in self.machines["db1"].sh("bash", input=metrics)
            self.assert_whole("finished")

            self.power_off("db3")
            self.await_writes()
            self.boot("db3")
            self.follow(self.replace)
            self.assert_whole("replaced")

            with self.renewal():
                for host in HOSTS:
                    self.kubeadm(self.roots[host], host, "certs renew etcd-server", "certs renew etcd-peer")
        self.follow(self.restore)
        self.assert_whole("restored")

    def walk_pods(self) -> None:
        for host in HOSTS:
            self.boot(host)
            self.kubeadm(self.roots[host], host, "init phase etcd local")
            self.machines[host].sh("cat >/usr/bin/crictl && chmod +x /usr/bin/crictl", input=CRICTL)
            self.machines[host].sh(f"systemd-run --unit etcd etcd {' '.join(self.flags_of_pod(host))}")
        self.follow(self.start_pods)
        for host in HOSTS:
            self.start_pod(host)
        self.follow(self.certify)
        self.moves("moved from pods")
        self.follow(self.finish)
        for host in HOSTS:
            assert [path.name for path in (self.roots[host] / MANIFESTS).iterdir()] == ["quorate.json"]
            assert '"stage": "finished"' in (self.roots[host] / MANIFESTS / "quorate.json").read_text()
            self.start_pod(host)
            self.machines[host].sh("systemctl start quorate")
        self.assert_whole("finished pods")
        self.machines["db1"].sh(f"/etc/quorate/etcd start && test -e /{MANIFESTS}/etcd.yaml")

    def walk(self) -> None:
        (self.home / "ca").mkdir()
        certificates = ("etcd-ca", "etcd-healthcheck-client", "apiserver-etcd-client")
        self.kubeadm(self.home / "ca", HOSTS[0], *(f"init phase certs {name}" for name in certificates))
        self.walk_units()
        for host in HOSTS:
            self.power_off(host)
        for folder in ("prod", "etcd", "backups/prod"):
            shutil.rmtree(self.home / folder)
        self.acknowledged.clear()
        self.walk_pods()


def check(binary: Path, base: Path, etcd: Path) -> None:
    need("conda-forge's kubernetes-server", "kubeadm")
    setup.check(binary, base, etcd.resolve(), module=__name__)


if __name__ == "__main__":
    setup.story(Site(*map(Path, sys.argv[1:])))
