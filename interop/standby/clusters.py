"""An etcd cluster with peer TLS, and a standby of the same size."""
import base64
import contextlib
import http.client
import json
import subprocess
import urllib.request
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Self

from harness.processes import listen_flags, spawn, until

WAIT_SECONDS = 60
# The entries that etcd 3.4 keeps behind a snapshot; later releases have a flag.
CATCH_UP_ENTRIES_OLD = 5000
CATCH_UP_ENTRIES = 1000
Json = dict[str, Any]


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Clusters:
    """The members are numbered, etcd's first. Each has a client port, a peer port and one for the learner."""

    def __init__(self, quorate: Path, etcd: Path, home: Path, port: int, size: int) -> None:
        self.quorate, self.etcd, self.home = quorate, etcd, home
        self.sources, self.standbys = list(range(size)), list(range(size, 2 * size))
        self.ports = [port + 3 * member for member in range(2 * size)]
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        self.tokens: dict[int, str] = {}
        self.minor = int(subprocess.check_output([etcd, "--version"], text=True).split(".")[1])
        self.catch_up_entries = CATCH_UP_ENTRIES if self.minor >= 6 else CATCH_UP_ENTRIES_OLD
        # etcd cuts its log soon, and from 3.6 on keeps asking every peer for its hash.
        self.etcd_flags = ["--snapshot-count=100", "--heartbeat-interval=50", "--election-timeout=500"]
        if self.minor >= 6:
            self.etcd_flags += [f"--snapshot-catchup-entries={CATCH_UP_ENTRIES}", "--feature-gates=CompactHashCheck=true", "--compact-hash-check-time=1s"]
        for line in ("req -x509 -subj /CN=ca -keyout ca.key -out ca.pem",
                     "req -x509 -subj /CN=peer -keyout peer.key -out peer.pem -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"):
            subprocess.run(["openssl", *line.split(), "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"], cwd=home, check=True, capture_output=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.running.values():
            process.kill()
            process.wait()

    def url(self, member: int) -> str:
        return f"http://127.0.0.1:{self.ports[member]}"

    def learner_url(self, member: int) -> str:
        return f"https://127.0.0.1:{self.ports[member] + 2}"

    def peer_url(self, member: int) -> str:
        return f"{'https' if member in self.sources else 'http'}://127.0.0.1:{self.ports[member] + 1}"

    def start(self, members: Iterable[int], *flags: str) -> None:
        for member in members:
            if member in self.sources:
                own, side, tls = [str(self.etcd), "--peer-client-cert-auth", *self.etcd_flags], self.sources, "peer"
            else:
                own = [str(self.quorate), "server", f"--standby-of-etcd={','.join(map(self.peer_url, self.sources))}", f"--standby-listen-peer-url={self.learner_url(member)}"]
                side, tls = self.standbys, "standby"
            line = [*own, f"--name=n{member}", f"--data-dir=n{member}", "--bcrypt-cost=4", "--strict-reconfig-check=false",
                    f"--{tls}-cert-file=peer.pem", f"--{tls}-key-file=peer.key", f"--{tls}-trusted-ca-file=ca.pem",
                    *listen_flags(self.url(member), self.peer_url(member)),
                    f"--initial-advertise-peer-urls={self.peer_url(member)}",
                    "--initial-cluster=" + ",".join(f"n{other}={self.peer_url(other)}" for other in side), *flags]
            self.running[member] = spawn(line, self.home / f"n{member}.log", cwd=self.home)

    def kill(self, members: Iterable[int]) -> None:
        for member in members:
            process = self.running.pop(member)
            self.tokens.pop(member, None)
            assert process.poll() is None, f"n{member} has ended by itself"
            process.kill()
            process.wait()

    def post(self, member: int, path: str, body: Json, token: str) -> Json:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.ports[member], timeout=10)) as connection:
            try:
                connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": token} if token else {})
                answer: Json = json.loads(connection.getresponse().read())
            except (OSError, ValueError, http.client.HTTPException) as error:
                return {"code": 14, "message": str(error)}
        return answer

    def ask(self, member: int, path: str, **body: object) -> Json:
        """The JSON gateway's answer to root; one with `code` is an error."""
        answer = self.post(member, path, body, self.tokens.get(member, ""))
        # With a TLS port too, etcd may take a call without a token for one of its own certificate's user.
        refusals = ("auth token", "user name is empty", "user name not found", "revision of auth store", "permission denied")
        if any(text in answer.get("message", "") for text in refusals):
            self.tokens[member] = self.post(member, "auth/authenticate", {"name": "root", "password": "secret"}, "").get("token", "")
            return self.post(member, path, body, self.tokens[member])
        return answer

    def must(self, member: int, path: str, **body: object) -> Json:
        """Asks until it succeeds."""
        answers: list[Json] = []

        def succeeds() -> bool:
            answers.append(self.ask(member, path, **body))
            return "code" not in answers[-1]

        try:
            until(succeeds, f"{path} at n{member}")
        except AssertionError as error:
            raise AssertionError(error, answers[-1]) from None
        return answers[-1]

    def ctl(self, *words: str, member: int | None = None) -> str:
        line = [str(self.quorate), "ctl", f"--endpoints={self.url(self.standbys[0] if member is None else member)}", "--user=root:secret", *words]
        done = subprocess.run(line, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
        return done.stdout + done.stderr

    def metric(self, member: int, name: str) -> float:
        """The sum of the samples that begin so; 0 if the member does not answer."""
        try:
            with urllib.request.urlopen(f"{self.url(member)}/metrics", timeout=10) as answer:
                lines = answer.read().decode().splitlines()
        except (OSError, http.client.HTTPException):
            return 0
        return sum(float(line.rsplit(" ", 1)[1]) for line in lines if line.startswith(name))

    def leader(self, side: list[int]) -> int:
        found: list[int] = []

        def is_found() -> bool:
            found.extend(member for member in side if self.metric(member, "etcd_server_is_leader"))
            return bool(found)

        until(is_found, "a leader")
        return found[0]

    def source_index(self) -> int:
        return int(self.must(min(self.running), "maintenance/status")["raftIndex"])

    def add_learner(self) -> str:
        self.must(0, "kv/put", key=encoded("first"))
        return str(self.must(0, "cluster/member/add", peerURLs=[self.learner_url(member) for member in self.standbys], isLearner=True)["member"]["ID"])

    def logged(self, members: list[int], text: str) -> int:
        return sum((self.home / f"n{member}.log").read_text(errors="replace").count(text) for member in members)

    def check_source(self) -> None:
        for member, process in self.running.items():
            assert process.poll() is None, f"n{member} has ended by itself"
        assert not self.must(0, "maintenance/alarm").get("alarms")

    def last_words(self) -> str:
        logs = [f"{path.name}:\n{path.read_text(errors='replace')[-700:]}" for path in sorted(self.home.glob("n*.log"))]
        return "\n".join([*logs, self.ctl("standby", "status", "--compare"), self.ctl("standby", "status")])
