"""Byzantine-safe members are killed, fall behind, come and go. No acknowledged write is lost, and their hashes agree."""
import contextlib
import json
import re
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from harness.processes import until

WAIT_SECONDS = 60



class Cluster:
    """Members n0 to n4, of which the first four are the founders. Their TLS certificates are bound to their names."""

    def __init__(self, binary: Path, etcdctl: Path, home: Path, port: int, flags: dict[str, str] | None = None) -> None:
        self.binary, self.etcdctl, self.home, self.port = binary, etcdctl, home, port
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        self.written = 0
        self.flags = flags or {}
        subprocess.run([binary, "pki", "init", home / "pki", "--members", "n0,n1,n2,n3,n4", "--hosts", "127.0.0.1"], check=True, stdout=subprocess.DEVNULL)

    def client(self, member: int) -> str:
        return f"http://127.0.0.1:{self.port + 2 * member}"

    def peer(self, member: int) -> str:
        return f"https://127.0.0.1:{self.port + 2 * member + 1}"

    def line(self, member: int, directory: str = "", signs: bool = True) -> list[str]:
        own = self.home / "pki" / "members" / f"n{member}"
        flags = {
            "name": f"n{member}", "data-dir": self.home / (directory or f"n{member}"), "snapshot-count": 16, "election-timeout": 500,
            "listen-client-urls": self.client(member), "advertise-client-urls": self.client(member), "bcrypt-cost": 4,
            "listen-peer-urls": self.peer(member), "initial-advertise-peer-urls": self.peer(member),
            "initial-cluster": ",".join(f"n{one}={self.peer(one)}" for one in range(max(4, member + 1))),
            "initial-cluster-state": "existing" if member == 4 else "new", "peer-require-bound-cert": "true",
            "peer-cert-file": own / "tls.crt", "peer-key-file": own / "tls.key", "peer-trusted-ca-file": self.home / "pki" / "ca.crt",
        }
        if signs:
            flags |= {"consensus": "bft", "signing-key-file": own / "signing.key", "signing-cert-file": own / "signing.crt",
                      "trusted-root-file": self.home / "pki" / "root.pub"}
        return [str(self.binary), "server", *(f"--{name}={value}" for name, value in (flags | self.flags).items())]

    def start(self, *members: int) -> None:
        for member in members:
            with open(self.home / f"n{member}.log", "ab") as log:
                self.running[member] = subprocess.Popen(self.line(member), stdout=log, stderr=log)

    def kill(self, *members: int) -> None:
        for member in members:
            self.running[member].kill()
        for member in members:
            self.running.pop(member).wait()

    @contextlib.contextmanager
    def founded(self) -> Iterator[None]:
        """Starts the founders. In the end all are killed, and after a failure their logs are shown."""
        try:
            self.start(0, 1, 2, 3)
            self.ready()
            yield
        except (AssertionError, OSError, subprocess.SubprocessError):
            for log in sorted(self.home.glob("*.log")):
                print(log.name, log.read_text(errors="replace")[-2000:], sep="\n")
            raise
        finally:
            self.kill(*self.running)

    def metric(self, member: int, name: str) -> float:
        """The sum of a family's samples; -1 while the member does not answer."""
        try:
            page = urllib.request.urlopen(f"{self.client(member)}/metrics", timeout=5).read().decode()
        except OSError:
            return -1
        return sum(float(value) for value in re.findall(rf"^{name}(?:{{.*}})? (\S+)$", page, re.MULTILINE))

    def ready(self) -> None:
        until(lambda: all(self.metric(member, "quorate_catching_up") == 0 for member in self.running), "a member does not serve")

    def ctl(self, command: str, *members: int, refusal: str = "", own: bool = False) -> str:
        """Runs etcdctl, or `quorate ctl`, against these members or all that run."""
        endpoints = ",".join(self.client(member) for member in members or self.running)
        line = [*([str(self.binary), "ctl"] if own else [str(self.etcdctl)]), *command.split(), f"--endpoints={endpoints}", "--command-timeout=20s"]
        done = subprocess.run(line, check=False, capture_output=True, text=True, timeout=WAIT_SECONDS)
        assert bool(done.returncode) == bool(refusal) and refusal in done.stderr, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def write(self, count: int) -> None:
        members = list(self.running)
        for _ in range(count):
            put = json.dumps({"key": f"key/{self.written:08}", "value": "AAAA" * 8192}).encode()
            urllib.request.urlopen(f"{self.client(members[self.written % len(members)])}/v3/kv/put", put, timeout=WAIT_SECONDS).read()
            self.written += 1

    def check(self) -> None:
        self.ready()
        for member in self.running:
            assert len(self.ctl("get \x01 --from-key --keys-only -w json", member).split('"key"')) - 1 == self.written, f"n{member} lacks writes"
        hashes = {one["HashKV"]["hash"] for one in json.loads(self.ctl("endpoint hashkv -w json"))}
        assert len(hashes) == 1, hashes

    def refuses_start(self, line: list[str], refusal: str) -> None:
        done = subprocess.run(line, check=False, capture_output=True, text=True, timeout=WAIT_SECONDS)
        assert done.returncode != 0 and refusal in done.stderr, done.stderr


def crashes(cluster: Cluster) -> None:
    """The leader is killed, and comes back when the others have cut their logs. Then all are killed."""
    leader = until(lambda: [member for member in cluster.running if cluster.metric(member, "etcd_server_is_leader") == 1], "no member leads")[0]
    cluster.kill(leader)
    cluster.write(50)
    cluster.refuses_start(cluster.line(leader, signs=False), "holds a member of --consensus bft")
    cluster.refuses_start(cluster.line(leader, directory="empty"), "this member has served before")
    cluster.refuses_start([*cluster.line(leader), "--tikv"], "--tikv does not work with --consensus bft")
    cluster.ctl(f"snapshot save {cluster.home}/backup.db", next(iter(cluster.running)))
    restore = [str(cluster.binary), "snapshot", "restore", f"{cluster.home}/backup.db", f"--data-dir={cluster.home}/raft"]
    subprocess.run(restore, check=True, capture_output=True)
    cluster.refuses_start(cluster.line(leader, directory="raft"), "holds a member that runs Raft")
    cluster.ctl("get key --verify", 0, 1, 2, 3, own=True)
    cluster.ctl("get key --verify --consistency=s", 0, 1, 2, 3, own=True, refusal="needs a linearizable read")
    cluster.start(leader)
    cluster.check()
    assert cluster.metric(leader, "etcd_network_snapshot_receive_success") > 0, "it came back without a snapshot"
    cluster.write(5)
    cluster.kill(0, 1, 2, 3)
    cluster.start(0, 1, 2, 3)
    cluster.check()


def changes(cluster: Cluster) -> None:
    """One member's approval changes nothing. A fifth member takes the place of the first."""
    add = f"member add n4 --peer-urls {cluster.peer(4)}"
    cluster.ctl(add, 0, refusal="start it first")
    cluster.ctl(f"{add} --learner", 0, refusal="has no learners")
    cluster.ctl("member remove n0", own=True, refusal="needs at least 4 members")
    cluster.start(4)
    until(lambda: cluster.metric(4, "quorate_catching_up") == 1, "the new member does not wait")
    cluster.ctl(add, 3, refusal="awaits approvals")
    cluster.ctl(add, 0, 1, own=True)
    cluster.check()
    cluster.ctl("member remove n0", 1, 2, 3, 4, own=True)
    assert cluster.running.pop(0).wait(timeout=WAIT_SECONDS) == 0
    cluster.kill(1)
    cluster.write(3)
    cluster.check()


def users(cluster: Cluster) -> None:
    for command in ("user add root:r", "user grant-role root root", "user add ann:a", "auth enable", "put k v --user root:r"):
        cluster.ctl(command, 2)
    cluster.ctl("put k v", 3, refusal="user name is empty")
    cluster.ctl("get k --user ann:a", 4, refusal="permission denied")
    cluster.ctl("member remove 1 --user ann:a", 4, refusal="permission denied")
    assert cluster.ctl("get k --verify --user root:r", 1, 2, 3, 4, own=True) == "k\nv\n"


def run(binary: Path, etcdctl: Path, home: Path, port: int) -> None:
    cluster = Cluster(binary, etcdctl, home, port)
    with cluster.founded():
        cluster.write(4)
        for part in (crashes, changes, users):
            part(cluster)
