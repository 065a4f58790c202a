"""The move of docs/book/migrate-from-etcd.md, as it stands: from Debian's unit, and from kubeadm's static pods."""
import json
import re
import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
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
# The dry run refuses a standby that lacks these variables.
DROP_IN = "[Service]\nEnvironment=ETCD_QUOTA_BACKEND_BYTES=4294967296 ETCD_MAX_TXN_OPS=256\nOOMScoreAdjust=100\n"
# Like an API server's unit, it must outlive etcd, and asks for it at every boot.
DEPENDENT = "[Unit]\nRequires=etcd.service\n[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
# A container is the unit of its name, which restarts while its manifest is there.
CRICTL = """#!/bin/sh
case "$*" in
"ps --quiet --name ^"*"$ --label io.kubernetes.pod.namespace=kube-system")
    name=$(echo "$4" | tr -d '^$')
    [ "$(systemctl show --value --property MainPID "$name")" = 0 ] || echo "$name" ;;
"stop --timeout 0 etcd") systemctl kill --signal KILL --kill-who main etcd ;;
"stop --timeout 60 "*)
    systemctl stop "$4"
    ! ls /etc/kubernetes/manifests | grep -q "^$4" || systemctl start --no-block "$4" ;;
"exec "*) pid=$(systemctl show --value --property MainPID "$2") && shift 2 && exec nsenter --mount --target "$pid" "$@" ;;
"inspecti registry.example/quorate/etcd:"*) ;;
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
         self.start_pods, self.hand_over) = blocks_of_job("migrate-from-etcd.md", "migrate")
        self.restore_pods = blocks_of_job("kubeadm.md", "migrate")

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

    def start_pod(self, host: str, manifest: str) -> None:
        """Does the kubelet's part: the manifest's command sees only its mounts of the host's state."""
        pod = json.loads((self.roots[host] / MANIFESTS / manifest).read_text())["spec"]
        (container,) = pod["containers"]
        volumes = {volume["name"]: volume["hostPath"] for volume in pod["volumes"]}
        settings = ["Type=notify", "TemporaryFileSystem=/etc:ro /var:ro /mnt:ro"]
        settings += [f"BindReadOnlyPaths=/opt/quorate:/usr/bin/{name}" for name in ("quorate", "etcd")]
        settings += [f"Environment={variable['name']}={variable['value']}" for variable in container.get("env", [])]
        for mount in container["volumeMounts"]:
            volume = volumes[mount["name"]]
            if volume["type"] == "DirectoryOrCreate":
                self.machines[host].sh(f"mkdir -p {volume['path']}")
            settings.append(f"{'BindReadOnlyPaths' if mount.get('readOnly') else 'BindPaths'}={volume['path']}:{mount['mountPath']}")
        name = container["name"]
        unit = ["[Service]", f"ExecStart={' '.join(container['command'])}", *settings, ""]
        self.machines[host].sh(f"systemctl reset-failed && cat >/etc/systemd/system/{name}.service && "
                               f"systemctl daemon-reload && systemctl restart --no-block {name}", input="\n".join(unit))

    def refuses_to_guess_an_address(self) -> None:
        added = """cp /etc/quorate/quorate.yaml /root; sed -i 's|^listen-takeover-urls: "|&https://127.0.0.2:2379,|' /etc/quorate/quorate.yaml"""
        refusal = self.machines["db1"].sh(f"{added}; ! /root/db1/install.sh --finish 2>&1; cp /root/quorate.yaml /etc/quorate")
        assert "which the finish replaces: listen-takeover-urls" in refusal, refusal
        edited = "cp -a /root/db1 /root/edited && echo 'max-txn-ops: 999' >>/root/edited/finished.yaml"
        assert "only a preview" in self.machines["db1"].sh(f"{edited} && ! /root/edited/install.sh --finish 2>&1")

    def hands_over(self) -> None:
        """Each host's script waits for the pod that its kubelet starts."""
        configuration = "/registry/configmaps/kube-system/kubeadm-config"
        self.ctl("put", configuration, "kind: ClusterConfiguration")
        assert "kubeadm's configuration lacks" in self.machines["db1"].sh("/root/db1/install.sh --to-kubeadm", check=False)
        self.ctl("put", configuration, f"kind: ClusterConfiguration\n{(self.home / 'prod/kubeadm.yaml').read_text()}")
        added = "cp /etc/quorate/quorate.yaml /root; echo 'metrics: extensive' >>/etc/quorate/quorate.yaml"
        refusal = self.machines["db1"].sh(f"{added}; ! /root/db1/install.sh --to-kubeadm 2>&1; cp /root/quorate.yaml /etc/quorate")
        assert 'set the flag "--metrics=extensive"' in refusal, refusal
        self.machines["db1"].sh("echo kept >/var/lib/quorate/saved.db")
        # A file in the place of a directory interrupts the step. Its repetition must install the manifest that was checked.
        self.machines["db1"].sh("touch /etc/kubernetes/patches; /root/db1/install.sh --to-kubeadm && exit 1; rm /etc/kubernetes/patches; "
                                "test -d /var/lib/etcd/member/quorate; echo unchecked >/root/db1/etcd.yaml")
        with ThreadPoolExecutor() as pool:
            handing_over = pool.submit(self.follow, self.hand_over)
            for host in HOSTS:
                until(lambda root=self.roots[host]: handing_over.done() or (root / MANIFESTS / "etcd.yaml").exists(), "the manifest")
                if not handing_over.done():
                    self.start_pod(host, "etcd.yaml")
            handing_over.result()
        other = "cp -a /root/db1 /root/other && sed -i s/db1/db2/ /root/other/*.yaml /root/other/settings /root/other/to-kubeadm"
        assert "copy this host's own directory" in self.machines["db1"].sh(f"{other} && ! /root/other/install.sh --to-kubeadm 2>&1")
        assert self.ctl("member", "list").count(":2380,") == len(HOSTS)
        assert not any("member" in machine.sh("ls -A /var/lib/quorate").split() for machine in self.machines.values())
        assert self.machines["db1"].sh("cat /var/lib/quorate/saved.db") == "kept"

    def etcd_states(self) -> set[str]:
        return {machine.sh("systemctl is-active etcd", check=False) for machine in self.machines.values()}

    def assert_closed(self) -> None:
        for port in {2379, *re.findall(r":(2479)", (self.home / "prod/ctl.env").read_text())}:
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
        assert self.machines["db1"].unit("OOMScoreAdjust") == "100"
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

            self.machines["db3"].sh("systemctl stop quorate")
            assert "would cost the majority" in self.machines["db1"].sh("/root/db1/install.sh --finish", check=False)
            assert "nothing shows that it has taken over" in self.machines["db3"].sh("/root/db3/install.sh --finish", check=False)
            self.machines["db3"].sh("systemctl start quorate")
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
            self.start_pod(host, "quorate.json")
        self.follow(self.certify)
        self.moves("moved from pods")
        with self.load():
            self.refuses_to_guess_an_address()
            self.follow(self.finish)
            self.assert_whole("finished pods")
            until(lambda: "outside-kubeadm" in self.ctl("doctor", check=False), "the finding")
            self.hands_over()
            self.assert_whole("in kubeadm's pods")
        assert "outside-kubeadm" not in self.ctl("doctor", check=False)
        assert "kubeadm owns" in self.machines["db1"].sh("/root/db1/install.sh", check=False)
        for block in self.restore_pods:
            self.follow(block)
        for host in HOSTS:
            self.start_pod(host, "etcd.yaml")
            # A kubelet would restart a member that has started before the restored one.
            listing = ("--endpoints", f"https://{HOSTS[0]}:2379", "member", "list", "--consistency=s")
            until(lambda call=listing: "started" in self.ctl(*call, check=False), "the restored member")
        self.assert_whole("restored pods")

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
