"""A standby of three members follows a real etcd of three, with peer TLS and authentication, while either side is killed and compacts.

usage: standby.py QUORATE ETCD [SEED [PORT]]
"""
import base64
import contextlib
import http.client
import json
import random
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from members import scratch

WAIT_SECONDS = 30
Json = dict[str, Any]


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def until(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while not holds():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.1)


def post(port: int, path: str, body: Json, token: str = "") -> Json:
    """The JSON gateway's answer; one with `code` is an error."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=3)) as connection:
        try:
            connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": token} if token else {})
            answer: Json = json.loads(connection.getresponse().read())
        except (OSError, ValueError, http.client.HTTPException) as error:
            return {"code": 14, "message": str(error)}
    return answer


class Clusters:
    """Members 0 to 2 are etcd's, 3 to 5 the standby's. Each has a client port, a peer port and one for the learner."""

    def __init__(self, quorate: Path, etcd: Path, home: str, port: int, seed: int) -> None:
        self.quorate, self.etcd, self.home, self.dice = quorate, etcd, home, random.Random(seed)
        self.ports = [port + 3 * member for member in range(6)]
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        self.learner_urls = [f"https://127.0.0.1:{port + 2}" for port in self.ports[3:]]
        self.revision = 1
        for line in ("req -x509 -subj /CN=ca -keyout ca.key -out ca.pem",
                     "req -x509 -subj /CN=peer -keyout peer.key -out peer.pem -CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"):
            subprocess.run(["openssl", *line.split(), "-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"], cwd=home, check=True, capture_output=True)

    def start(self, member: int) -> None:
        peers = [f"{'https' if other < 3 else 'http'}://127.0.0.1:{port + 1}" for other, port in enumerate(self.ports)]
        client, first, side = f"http://127.0.0.1:{self.ports[member]}", member // 3 * 3, "peer" if member < 3 else "standby"
        if member < 3:
            own = [str(self.etcd), "--peer-client-cert-auth", "--snapshot-count=20"]
            if b"Version: 3.4" not in subprocess.check_output([self.etcd, "--version"]):
                own.append("--snapshot-catchup-entries=100")
        else:
            own = [str(self.quorate), "server", f"--standby-of-etcd={peers[0]}", f"--standby-listen-peer-url={self.learner_urls[member - 3]}"]
        line = [*own, f"--name=n{member}", f"--data-dir=n{member}", "--bcrypt-cost=4", "--heartbeat-interval=50", "--election-timeout=500",
                f"--{side}-cert-file=peer.pem", f"--{side}-key-file=peer.key", f"--{side}-trusted-ca-file=ca.pem",
                f"--listen-client-urls={client}", f"--advertise-client-urls={client}", "--strict-reconfig-check=false",
                f"--listen-peer-urls={peers[member]}", f"--initial-advertise-peer-urls={peers[member]}",
                "--initial-cluster=" + ",".join(f"n{other}={peers[other]}" for other in range(first, first + 3))]
        with open(f"{self.home}/n{member}.log", "ab") as log:
            self.running[member] = subprocess.Popen(line, cwd=self.home, stdout=log, stderr=log)

    def kill(self, member: int) -> None:
        process = self.running.pop(member)
        assert process.poll() is None, f"n{member} has ended by itself"
        process.kill()
        process.wait()

    def login(self, member: int, user: str = "root") -> str:
        """A token, or none while authentication is off."""
        answer: Json = {}

        def is_answered() -> bool:
            answer.clear()
            answer.update(post(self.ports[member], "auth/authenticate", {"name": user, "password": "secret"}))
            return answer.get("code", 9) == 9

        until(f"a login at n{member}", is_answered)
        return str(answer.get("token", ""))

    def must(self, path: str, body: Json, member: int = 0) -> Json:
        answer = post(self.ports[member], path, body, self.login(member))
        assert "code" not in answer, (path, answer)
        return answer

    def leader(self, first: int) -> int:
        statuses = {member: self.must("maintenance/status", {}, member) for member in range(first, first + 3)}
        return next(member for member, it in statuses.items() if it["leader"] == it["header"]["member_id"])

    def operation(self, depth: int) -> tuple[str, Json]:
        dice = self.dice
        key = f"{dice.choice('ab')}{dice.randrange(30)}"
        kind = dice.choices(["put", "delete_range", "txn"], [7, 2, 3 if depth < 2 else 0])[0]
        if kind == "put":
            return kind, {"key": encoded(key), "value": encoded(str(dice.random())), "lease": dice.choice([0, 0, 0, 1, 2]), "prev_kv": dice.random() < 0.3}
        if kind == "delete_range":
            return kind, {"key": encoded(key), "range_end": encoded(dice.choice(["", key + "5"]))}
        # Operations side by side in a nested transaction could change a key twice.
        success, failure = ([{f"request_{name}": body}] for name, body in (self.operation(depth + 1), self.operation(depth + 1)))
        return kind, {"compare": [{"key": encoded(key), "target": "VERSION", "result": "GREATER", "version": 1}], "success": success, "failure": failure}

    def write(self, count: int) -> None:
        """Random requests of root and of a user who may write only some keys. Many are refused."""
        member = min(self.running)
        tokens = [self.login(member), self.login(member, "user")]
        for _ in range(count):
            name, body = self.operation(0)
            lease = {"ID": self.dice.randint(1, 2), "TTL": 600}
            permission = {"name": "some", "perm": {"permType": self.dice.choice(["READ", "WRITE", "READWRITE"]), "key": encoded("b1"), "range_end": encoded("b2")}}
            others: list[tuple[str, Json]] = [("lease/grant", lease), ("lease/revoke", {"ID": lease["ID"]}), ("auth/role/grant", permission),
                                              ("kv/compaction", {"revision": self.revision - 3})]
            path, body = self.dice.choice(others) if self.dice.random() < 0.15 else (f"kv/{name.replace('_', '')}", body)
            answer = post(self.ports[member], path, body, self.dice.choice(tokens))
            self.revision = int(answer.get("header", {}).get("revision", self.revision))
            if path.startswith("auth"):
                tokens = [self.login(member), self.login(member, "user")]

    def ctl(self, *words: str, member: int = 3) -> str:
        line = [str(self.quorate), "ctl", f"--endpoints=127.0.0.1:{self.ports[member]}", "--user=root:secret", *words]
        done = subprocess.run(line, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
        return done.stdout + done.stderr

    def agree(self) -> None:
        """Every member of the standby reaches etcd's revision and hash, and the standby's own comparison says so."""
        def state(member: int) -> object:
            answer = post(self.ports[member], "maintenance/hash", {}, self.login(member))
            return answer.get("header", {}).get("revision", member)

        self.must("kv/put", {"key": encoded("last")})
        until("the standby's revision", lambda: len({state(member) for member in range(6)}) == 1)
        until("agreement", lambda: self.ctl("standby", "status", "--compare").count(": agrees") == 3)
        assert len({self.ctl("endpoint", "hashkv", member=member).split(", ")[1] for member in range(6)}) == 1


def story(both: Clusters) -> None:
    for member in range(6):
        both.start(member)
    for name, role in (("root", "root"), ("user", "some")):
        both.must("auth/user/add", {"name": name, "password": "secret"})
        both.must("auth/role/add", {"name": role})
        both.must("auth/user/grant", {"user": name, "role": role})
    both.must("auth/role/grant", {"name": "some", "perm": {"permType": "READWRITE", "key": encoded("a"), "range_end": encoded("b")}})
    both.must("auth/enable", {})
    both.write(200)
    learner = both.must("cluster/member/add", {"peerURLs": both.learner_urls, "isLearner": True})["member"]["ID"]
    both.write(200)
    both.agree()
    assert "is a standby" in both.ctl("put", "k", "v") and "is a standby" in both.ctl("get", "last")
    assert both.ctl("get", "last", "--consistency=s").startswith("last")
    for first in (3, 0):
        both.kill(leader := both.leader(first))
        both.write(60)
        both.start(leader)
        both.agree()
    # etcd compacts its log meanwhile, and sends a snapshot; 3.4 keeps more entries.
    for member in range(3, 6):
        both.kill(member)
    both.write(300)
    for member in range(3, 6):
        both.start(member)
    both.agree()
    both.must("cluster/member/promote", {"ID": learner})
    until("the finding", lambda: "as a voter" in both.ctl("doctor"))
    both.must("cluster/member/remove", {"ID": learner})
    until("the removal", lambda: "etcd has no member" in both.ctl("standby", "status"))


def run(quorate: Path, etcd: Path, seed: int, port: int) -> Iterator[tuple[str, bool]]:
    with scratch("quorate-standby-") as home:
        both = Clusters(quorate, etcd, str(home), port, seed)
        try:
            story(both)
            bases = sum(Path(f"{home}/n{member}.log").read_text().count("loaded a base") for member in range(3, 6))
            print(f"seed={seed} revision={both.revision} bases={bases}")
            yield "standby", all(process.poll() is None for process in both.running.values())
        except AssertionError as error:
            print(f"seed={seed}", repr(error), both.ctl("standby", "status"), Path(f"{home}/n3.log").read_text()[-1500:], sep="\n")
            yield "standby", False
        finally:
            for process in both.running.values():
                process.kill()
                process.wait()


if __name__ == "__main__":
    numbers = [int(word) for word in sys.argv[3:]] + [1, 25900][len(sys.argv) - 3:]
    sys.exit(not all([passed for _, passed in run(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), *numbers)]))
