"""Three members of etcd or Quorate, and their supervisor.

The third member is the one that falls ill. It has a network namespace of its own, with one link to
its peers and another to its clients, so a fault of the first leaves the second alone.
"""
import base64
import json
import subprocess
import time
import urllib.request
from collections.abc import Callable
from dataclasses import dataclass, field
from http.client import HTTPException
from pathlib import Path
from typing import Any

from harness.processes import PATIENCE_SECONDS, member_flags, spawn, until

DISK_MIB = 512
RESTART_SECONDS = 1
REQUEST_SECONDS = 10
# The devices of each link have the same name in both namespaces.
PEER_LINK = "peers"
NETWORKS = {PEER_LINK: "10.0.1", "clients": "10.0.2"}
ILL_PEER_PORT = 2580
REQUEST_ERRORS = (OSError, HTTPException)


def run(*line: object, stdin: str = "") -> str:
    return subprocess.run([str(word) for word in line], input=stdin, stdout=subprocess.PIPE, text=True, check=True).stdout


def encoded(data: bytes) -> str:
    return base64.b64encode(data).decode()


@dataclass
class Member:
    name: str
    home: Path
    client: str
    peer: str
    # The words before the server's own command.
    wrapper: list[object] = field(default_factory=list)
    process: subprocess.Popen[bytes] | None = None
    started_at: float = 0
    # When the supervisor starts it again.
    restart_at: float | None = None
    # How often it has ended by itself.
    exits: int = 0

    @property
    def disk(self) -> Path:
        return self.home / self.name

    @property
    def data(self) -> Path:
        return self.disk / "data"

    @property
    def sync_delay(self) -> Path:
        return self.home / f"{self.name}.sync-delay"

    @property
    def log(self) -> Path:
        return self.home / f"{self.name}.log"

    def ask(self, route: str, seconds: float = REQUEST_SECONDS, **request: object) -> dict[str, Any]:
        """Calls etcd's JSON gateway, which serves the set-up and the last check."""
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"{self.client}/v3/{route}", json.dumps(request).encode(), seconds) as answer:
            return json.load(answer)

    def id(self) -> str:
        return self.ask("maintenance/status")["header"]["member_id"]


class Cluster:
    def __init__(self, server: Path, slow_sync: Path, home: Path) -> None:
        self.server = server
        self.home = home
        self.slow_sync = slow_sync
        self.in_ill_network = ["nsenter", f"--net={home / 'network'}"]
        self.members = [
            Member(f"m{index}", home, f"http://{NETWORKS['clients']}.{host}:{port - 1}", f"http://{NETWORKS[PEER_LINK]}.{host}:{port}")
            for index, (host, port) in enumerate(((1, 2380), (1, 2480), (2, ILL_PEER_PORT)))
        ]
        *self.healthy, self.ill = self.members
        self.ill.wrapper = [*self.in_ill_network]
        self.make_network()
        for member in self.members:
            member.disk.mkdir()
            run("mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m,mode=700", "tmpfs", member.disk)

    def make_network(self) -> None:
        network = self.home / "network"
        network.touch()
        run("unshare", "--net", "mount", "--bind", "/proc/self/ns/net", network)
        assert not run(*self.in_ill_network, "ip", "link", "show", "up"), "the namespace is not a new one"
        for link in NETWORKS:
            run("ip", "link", "add", "name", link, "type", "veth", "peer", "name", link, "netns", network)
        for host, side in enumerate(([], self.in_ill_network), 1):
            run(*side, "ip", "link", "set", "lo", "up")
            for link, prefix in NETWORKS.items():
                run(*side, "ip", "address", "add", f"{prefix}.{host}/24", "dev", link)
                run(*side, "ip", "link", "set", "dev", link, "up")

    def start(self, member: Member) -> None:
        initial = ",".join(f"{it.name}={it.peer}" for it in self.members)
        flags = member_flags(member.name, member.data, member.client, member.peer)
        member.process = spawn([*member.wrapper, self.server, *flags, f"--initial-cluster={initial}"], member.log)
        member.started_at = time.monotonic()
        member.restart_at = None

    def kill(self, member: Member) -> None:
        """The supervisor starts the member again at a later step."""
        if member.process:
            member.process.kill()
            member.process.wait()
        member.process = None
        member.restart_at = time.monotonic() + RESTART_SECONDS

    def supervise(self) -> None:
        for member in self.members:
            if member.process and member.process.poll() is not None:
                member.exits += 1
                self.kill(member)
            if member.restart_at and time.monotonic() >= member.restart_at:
                self.start(member)

    def until[Found](self, what: str, holds: Callable[[], Found], seconds: float = PATIENCE_SECONDS) -> Found:
        def supervised() -> Found:
            self.supervise()
            return holds()

        return until(supervised, what, seconds, REQUEST_ERRORS)

    def await_service(self, member: Member) -> None:
        self.until(f"{member.name} serves", lambda: member.ask("kv/range", key=encoded(b"absent")))

    def leader_id(self) -> str | None:
        return self.healthy[0].ask("maintenance/status").get("leader")

    def make_leader(self, wanted: Member) -> None:
        def leads() -> bool:
            members = {member.id(): member for member in self.members}
            leader = members.get(self.leader_id() or "")
            if leader and leader is not wanted:
                leader.ask("maintenance/transfer-leadership", targetID=wanted.id())
            return leader is wanted

        self.until(f"{wanted.name} leads", leads)
