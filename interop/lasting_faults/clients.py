"""The clients of one cluster, one for each member and one for all, and the record of their calls."""
import base64
import hashlib
import json
import subprocess
import threading
from dataclasses import dataclass
from pathlib import Path

from .cluster import REQUEST_SECONDS, Cluster, Member, encoded

# A healthy member gets so many puts for each that the ill member gets.
PUTS_PER_ILL_PUT = 10


@dataclass(frozen=True)
class Call:
    """One line of go/paced."""

    kind: str
    key: str
    digest: str
    began: float
    ended: float
    error: str
    is_wrong: bool


def digest(value: bytes) -> str:
    return hashlib.sha256(value).hexdigest()


class Client:
    """A process of go/paced."""

    def __init__(self, program: Path, members: list[Member], pace_ms: int, acknowledged: dict[str, str]) -> None:
        self.calls: list[Call] = []
        self.acknowledged = acknowledged
        line = [str(program), ",".join(it.client for it in members), f"paced/{'+'.join(it.name for it in members)}/", str(pace_ms)]
        self.process = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        self.recorder = threading.Thread(target=self.record, daemon=True)
        self.recorder.start()

    def record(self) -> None:
        for line in self.process.stdout:
            call = Call(**json.loads(line))
            self.calls.append(call)
            if call.kind == "put" and not call.error:
                self.acknowledged[call.key] = call.digest

    def read(self, key: str) -> None:
        print(key, self.acknowledged[key], file=self.process.stdin)

    def puts(self) -> list[Call]:
        return [call for call in self.calls if call.kind == "put"]


class Clients:
    def __init__(self, program: Path, cluster: Cluster, pace_ms: int) -> None:
        self.program = program
        self.pace_ms = pace_ms
        self.cluster = cluster
        # The digest of each key's value, in the order of the acknowledgements. No key is written twice.
        self.acknowledged: dict[str, str] = {}
        self.running: list[Client] = []

    def start(self) -> None:
        self.healthy = [Client(self.program, [member], self.pace_ms, self.acknowledged) for member in self.cluster.healthy]
        self.ill = Client(self.program, [self.cluster.ill], PUTS_PER_ILL_PUT * self.pace_ms, self.acknowledged)
        # As kube-apiserver with an external etcd.
        self.at_all = Client(self.program, self.cluster.members, self.pace_ms, self.acknowledged)
        self.running = [*self.healthy, self.ill, self.at_all]

    def stop(self) -> None:
        """Starts no further call. Those in flight still end, and are recorded."""
        for client in self.running:
            client.process.stdin.close()

    def have_ended(self) -> bool:
        assert not any(client.process.poll() for client in self.running), "a client has failed"
        return not any(client.recorder.is_alive() for client in self.running)

    def put(self, key: str, value: bytes, seconds: float = REQUEST_SECONDS) -> bool:
        """Writes one value outside the pace, at a healthy member."""
        self.cluster.healthy[0].ask("kv/put", seconds, key=encoded(key.encode()), value=encoded(value))
        self.acknowledged[key] = digest(value)
        return True

    def read_newest(self) -> None:
        """Asks every member for the key that was acknowledged last, which a stale member lacks."""
        newest = list(self.acknowledged)[-1]
        for client in self.running:
            client.read(newest)

    def missing_at(self, member: Member) -> list[str]:
        """The acknowledged keys that a linearizable read lacks, or has with another value."""
        wanted = dict(self.acknowledged)
        pairs = member.ask("kv/range", key=encoded(b"\0"), range_end=encoded(b"\0")).get("kvs", [])
        found = {base64.b64decode(pair["key"]).decode(): digest(base64.b64decode(pair.get("value", ""))) for pair in pairs}
        return [key for key in wanted if found.get(key) != wanted[key]]
