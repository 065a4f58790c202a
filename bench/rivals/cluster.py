"""Three member processes, each with a disk and a link that can be made worse.

A disk is a tmpfs whose syncs `slow_disk.c` delays, so other work on the machine's disk is not measured. A wired member reaches a
switch through its own `wirefilter`, so a message between two members passes two of them. Clients' connections are never delayed.
"""
import ctypes
import http.client
import json
import os
import shutil
import socket
import struct
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any

# Each trial mounts its own tmpfs here, which also holds the names of `ip netns`.
HOME = Path("/run")
CLONE_NEWNS = 0x20000
CLONE_NEWNET = 0x40000000
HEALTHY_SYNC_MS = 1.0
PATIENCE_SECONDS = 60


def until[Found](find: Callable[[], Found | None], what: str, pause_seconds: float = 0.1) -> Found:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not (found := find()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {PATIENCE_SECONDS} s for {what}")
        time.sleep(pause_seconds)
    return found


def ticks(count: int, seconds: float) -> Iterator[int]:
    """Counts at a steady pace, however long the caller takes for a step."""
    began = time.monotonic()
    for nth in range(count):
        yield nth
        time.sleep(max(0.0, began + (nth + 1) * seconds - time.monotonic()))


def execute(*lines: str) -> None:
    for line in lines:
        subprocess.run(line.split(), check=True)


def spawn(log: str, *words: str) -> subprocess.Popen[bytes]:
    """Starts a process that ends with the trial's process."""
    with (HOME / f"{log}.log").open("ab") as output:
        return subprocess.Popen(["setpriv", "--pdeathsig=KILL", *words], stdin=subprocess.PIPE, stdout=output, stderr=output, bufsize=0)


class Member:
    process: subprocess.Popen[bytes]
    wire: subprocess.Popen[bytes]

    def __init__(self, number: int, is_wired: bool) -> None:
        self.name = f"m{number}"
        self.is_wired = is_wired
        self.client = f"10.1.{number}.2:2379" if is_wired else f"127.0.0.{number}:2379"
        self.peer = f"http://10.0.0.{number}:2380" if is_wired else f"http://127.0.0.{number}:2380"
        self.disk = HOME / self.name
        self.speed = HOME / f"{self.name}.speed"
        execute(f"mount --mkdir -t tmpfs -o size=512m disk {self.disk}")
        self.speed.touch()
        self.set_disk()
        if is_wired:
            self.connect(number)

    def connect(self, number: int) -> None:
        name = self.name
        self.wire = spawn("wires", "wirefilter", "-v", f"{HOME}/switch:tap://{name}")
        until(lambda: name in dict(socket.if_nameindex()).values(), "wirefilter's tap")
        execute(f"ip netns add {name}", f"ip link set {name} netns {name}",
                f"ip link add to-{name} up type veth peer name clients netns {name}",
                f"ip address add 10.1.{number}.1/24 dev to-{name}",
                f"ip -n {name} address add 10.1.{number}.2/24 dev clients",
                f"ip -n {name} address add 10.0.0.{number}/24 dev {name}",
                *(f"ip -n {name} link set {device} up" for device in ("lo", "clients", name)))

    def set_disk(self, sync_ms: float = HEALTHY_SYNC_MS, syncs_per_second: int = 0) -> None:
        with self.speed.open("r+b") as file:
            file.write(struct.pack("=II", round(1000 * sync_ms), syncs_per_second // 10))

    def fill_disk(self) -> None:
        """Leaves less than the member's reserve."""
        with (self.disk / "filler").open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, shutil.disk_usage(self.disk).free - (40 << 20))

    def set_link(self, command: str) -> None:
        """Gives `wirefilter` a command, such as `delay 20+5`."""
        assert self.wire.stdin
        self.wire.stdin.write(f"{command}\n".encode())
        # Its console takes one command from each read.
        time.sleep(0.05)

    def request(self, path: str, body: object = None, timeout: float = 5) -> bytes:
        """The answer's body; empty after a failure."""
        with suppress(OSError, http.client.HTTPException), closing(http.client.HTTPConnection(self.client, timeout=timeout)) as link:
            link.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body).encode())
            answer = link.getresponse()
            if answer.status == http.HTTPStatus.OK:
                return answer.read()
        return b""

    def put(self, timeout: float = 5) -> bool:
        return bool(self.request("/v3/kv/put", {"key": "aw==", "value": "dg=="}, timeout))

    def status(self) -> Any:
        return json.loads(self.request("/v3/maintenance/status", {}) or "{}")

    def leads(self) -> bool:
        status = self.status()
        return bool(status) and status.get("leader") == status["header"]["member_id"]


class Cluster:
    """The one cluster of this process, which it moves into new namespaces."""

    def __init__(self, program: Path, is_wired: bool = False) -> None:
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS | CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "unshare failed")
        execute("mount --make-rprivate /", f"mount -t tmpfs home {HOME}", "ip link set lo up")
        subprocess.run(["cc", "-std=gnu23", "-shared", "-fPIC", "-o", HOME / "slow_disk.so", Path(__file__).with_name("slow_disk.c")], check=True)
        if is_wired:
            self.switch = spawn("wires", "vde_switch", "--sock", f"{HOME}/switch")
            until((HOME / "switch/ctl").exists, "the switch")
        self.program = str(program)
        self.members = [Member(number, is_wired) for number in (1, 2, 3)]
        self.endpoints = "--endpoints=" + ",".join(member.client for member in self.members)

    @contextmanager
    def running(self, *flags: str) -> Iterator[None]:
        peers = ",".join(f"{member.name}={member.peer}" for member in self.members)
        for member in self.members:
            member.process = spawn(
                member.name, *(["ip", "netns", "exec", member.name] if member.is_wired else []),
                "env", f"LD_PRELOAD={HOME}/slow_disk.so", f"SLOW_DISK={member.speed}", self.program, "server",
                f"--name={member.name}", f"--data-dir={member.disk}/data", f"--initial-cluster={peers}",
                f"--listen-client-urls=http://{member.client}", f"--advertise-client-urls=http://{member.client}",
                f"--listen-peer-urls={member.peer}", f"--initial-advertise-peer-urls={member.peer}", *flags)
        try:
            until(lambda: all(member.put() for member in self.members), "a put at each member")
            yield
        except Exception as error:
            for log in HOME.glob("*.log"):
                error.add_note(f"{log.name}: {log.read_text()[-800:]}")
            raise
        finally:
            for member in self.members:
                member.process.kill()
                member.process.wait()

    def leader(self) -> Member:
        return until(lambda: next(filter(Member.leads, self.members), None), "a leader")

    def term(self) -> int:
        return max(int(member.status().get("raftTerm", 0)) for member in self.members)

    def command(self, *words: str) -> str:
        """Runs the program against the cluster, and returns its output in JSON."""
        done = subprocess.run([self.program, *words, self.endpoints, "-w", "json"], check=False, capture_output=True, text=True)
        if done.returncode != 0:
            raise RuntimeError(f"{' '.join(words)}: {done.stdout}{done.stderr}")
        return done.stdout
