"""Three members are stopped with SIGTERM and started again, one at a time, under four clients behind a slow link.

A client gets its endpoints, separated by commas, and runs four loops until its input ends: one of puts, one of transactions, and two
of reads of the prefix `large/`. Each write has a new key that begins with `written/`. No loop repeats a call. Each call prints a line:

    KIND KEY BEGAN ENDED MEMBER REVISION [ERROR]

The times are microseconds since 1970. The member's id and the revision are from the answer's header, and 0 after an error.
"""
import base64
import contextlib
import ctypes
import json
import os
import re
import signal
import subprocess
import tempfile
import threading
import time
import urllib.request
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from harness.processes import member_flags, spawn, until

LINK = ["tbf", "rate", "200mbit", "burst", "64kb", "latency", "20ms"]
# The network exists only between the job's two namespaces. Each client calls the members at an address of its own.
NETWORK = "10.75.0"
PORTS = (2379, 2381, 2383)
# The clients check that a read has these two values.
LARGE_VALUES = {"large/0": bytes(1_000_000), "large/1": bytes(1_000_000)}
# A socket with more than this to send holds a part of a large answer.
SENDING_BYTES = 16 << 10
PAUSE_SECONDS = 1
# The clients that are paused at each stop of a round.
ROUNDS = ({"go", "python"}, {"java", "rust"})
WAIT_SECONDS = 60
# The crate etcd-client repeats no call, so it reports those that no member has taken, with etcd too. These are their errors.
NOT_TAKEN = {
    "rust": (
        # The balancer of tonic keeps choosing a member that is down.
        "tcp connect error: Connection refused",
        # The call was still in hyper's queue when a GOAWAY came.
        "operation was canceled: connection closed",
        # h2 refuses to begin a call after a GOAWAY, and ends those that are later than the one which it names.
        "connection error received: not a result of an error",
    ),
}
CLONE_NEWNET = 0x4000_0000


@dataclass(frozen=True)
class Call:
    kind: str
    key: str
    began_us: int
    ended_us: int
    member_id: int
    revision: int
    error: str


@dataclass(frozen=True)
class Stop:
    member_id: int
    at_us: int
    paused: set[str]

    def met(self, call: Call) -> bool:
        """Whether the member got its signal during the call, and answered it."""
        return call.member_id == self.member_id and call.began_us < self.at_us < call.ended_us


class Client:
    def __init__(self, name: str, command: Sequence[object], address: str, home: Path) -> None:
        self.name = name
        self.address = address
        self.log = home / f"{name}.log"
        self.calls: list[Call] = []
        line = [*map(str, command), ",".join(f"{address}:{port}" for port in PORTS)]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        for line in self.process.stdout or ():
            kind, key, began, ended, member_id, revision, error = line.split(" ", 6)
            self.calls.append(Call(kind, key, int(began), int(ended), int(member_id), int(revision), error.strip()))

    def is_served_by(self, member_id: int, since_us: int) -> bool:
        assert self.process.poll() is None, f"{self.name} has ended: {self.log.read_text()[-2000:]}"
        return any(call.member_id == member_id and call.began_us > since_us for call in reversed(self.calls))

    def finish(self) -> None:
        assert self.process.stdin
        self.process.stdin.close()
        assert self.process.wait(WAIT_SECONDS) == 0, f"{self.name} has failed: {self.log.read_text()[-2000:]}"
        self.reader.join()


class Member:
    def __init__(self, binary: Path, number: int, home: Path) -> None:
        self.name = f"n{number}"
        self.port = PORTS[number]
        self.log = home / f"{self.name}.log"
        peers = [f"http://127.0.0.1:{port + 1}" for port in PORTS]
        flags = member_flags(self.name, home / self.name, f"http://0.0.0.0:{self.port}", peers[number])
        initial = ",".join(f"n{i}={peer}" for i, peer in enumerate(peers))
        self.line = [binary, *([] if binary.name == "etcd" else ["server"]), *flags, f"--initial-cluster={initial}"]
        self.start()

    def start(self) -> None:
        self.started_us = now_us()
        self.process = spawn(self.line, self.log)

    def ask(self, route: str, **request: bytes) -> Any:
        body = json.dumps({name: base64.b64encode(value).decode() for name, value in request.items()}).encode()
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/v3/{route}", body, WAIT_SECONDS) as answer:
            return json.load(answer)

    def await_id(self) -> int:
        """Returns once the member serves."""
        return int(until(lambda: self.ask("kv/range", key=b"ready"), f"{self.name} serves", WAIT_SECONDS)["header"]["member_id"])

    def leads(self) -> bool:
        status = self.ask("maintenance/status")
        return bool(status.get("leader") == status["header"]["member_id"])

    def sends_to(self, clients: Sequence[Client]) -> set[str]:
        """The clients to which a large answer is under way."""
        sockets = [row.split() for row in run("ss", "-Htn", "state", "established", f"sport = :{self.port}").splitlines()]
        # A socket of both families shows its address as [::ffff:ADDRESS].
        busy = {re.findall(r"[\d.]+", local)[0] for _, unsent, local, _ in sockets if int(unsent) > SENDING_BYTES}
        return {client.name for client in clients if client.address in busy}

    def written(self) -> dict[str, tuple[int, int]]:
        """The version and the revision of each key that the clients have written."""
        pairs = self.ask("kv/range", key=b"written/", range_end=b"written0").get("kvs", [])
        return {base64.b64decode(pair["key"]).decode(): (int(pair["version"]), int(pair["mod_revision"])) for pair in pairs}


def job(binary: Path, commands: Mapping[str, Sequence[object]]) -> Iterator[tuple[str, bool]]:
    with tempfile.TemporaryDirectory(prefix="quorate-restarts-") as folder, contextlib.ExitStack() as stack:
        home = Path(folder)
        near = stack.enter_context(new_namespace())
        members = [Member(binary, number, home) for number in range(len(PORTS))]
        for member in members:
            stack.callback(kill, member)
        for member in members:
            member.await_id()
        for key, value in LARGE_VALUES.items():
            members[0].ask("kv/put", key=key.encode(), value=value)

        addresses = {name: f"{NETWORK}.{number}" for number, name in enumerate(commands, start=2)}
        clients = []
        with new_namespace():
            lay_link(near, list(addresses.values()))
            for name, command in commands.items():
                clients.append(Client(name, command, addresses[name], home))
                stack.callback(kill, clients[-1])

        stops = []
        for paused in ROUNDS:
            leader = until(lambda: next(filter(Member.leads, members), None), "a leader", WAIT_SECONDS)
            assert leader
            for member in [*(member for member in members if member is not leader), leader]:
                stops.append(restart(member, clients, paused))
        for client in clients:
            client.finish()
        states = [member.written() for member in members]

    for client in clients:
        yield f"restarts/{client.name}: calls", calls_hold(client)
        yield f"restarts/{client.name}: writes", all(writes_hold(client, state) for state in states)
    yield "restarts: answers were under way", were_under_way(stops, clients)


def restart(member: Member, clients: Sequence[Client], paused: set[str]) -> Stop:
    """Stops the member while it sends large answers to the `paused` clients and to another one, and starts it again."""
    member_id = member.await_id()
    until(lambda: all(client.is_served_by(member_id, member.started_us) for client in clients), f"all use {member.name}", WAIT_SECONDS)
    role = "leader" if member.leads() else "follower"
    until(lambda: member.sends_to(clients) > paused, f"{member.name} sends large answers", WAIT_SECONDS)
    held = [client.process for client in clients if client.name in paused]
    for process in held:
        process.send_signal(signal.SIGSTOP)
    stop = Stop(member_id, now_us(), paused)
    member.process.terminate()
    time.sleep(PAUSE_SECONDS)
    for process in held:
        process.send_signal(signal.SIGCONT)
    status = member.process.wait(WAIT_SECONDS)
    # etcd ends by raising the signal again.
    assert status in (0, -signal.SIGTERM), f"{member.name} has ended with {status}: {member.log.read_text()[-2000:]}"
    print(f"{member.name}, a {role}, stopped in {(now_us() - stop.at_us) / 1e6:.1f} s; paused: {', '.join(sorted(paused))}", flush=True)
    member.start()
    member.await_id()
    return stop


def calls_hold(client: Client) -> bool:
    """Whether calls of each kind were answered, and none has failed that a member may have taken."""
    answered = Counter(call.kind for call in client.calls if not call.error)
    errors = Counter(call.error for call in client.calls if call.error)
    print(f"{client.name}: {len(client.calls)} calls, {errors.total()} failed; answered: {dict(sorted(answered.items()))}")
    for error, count in errors.most_common():
        print(f"  {count} x {'not taken' if was_not_taken(client, error) else 'FAILED'}: {error[:400]}")
    return set(answered) == {"put", "txn", "read"} and all(was_not_taken(client, error) for error in errors)


def was_not_taken(client: Client, error: str) -> bool:
    return any(text in error for text in NOT_TAKEN.get(client.name, ()))


def writes_hold(client: Client, state: Mapping[str, tuple[int, int]]) -> bool:
    """Whether each acknowledged write was applied once, at its revision, and none of those that were not taken."""
    writes = [call for call in client.calls if call.kind != "read"]
    wrong = [call for call in writes if not call.error and state.get(call.key) != (1, call.revision)]
    wrong += [call for call in writes if was_not_taken(client, call.error) and call.key in state]
    for call in wrong[:10]:
        print(f"{client.name}: {call} has left the version and revision {state.get(call.key)}")
    return not wrong


def were_under_way(stops: Sequence[Stop], clients: Sequence[Client]) -> bool:
    """Whether each stop has met a large answer, and each client was paused in one."""
    met = [{client.name for client in clients if any(call.kind == "read" and stop.met(call) for call in client.calls)} for stop in stops]
    print("large answers that a member finished after its signal:", "; ".join(", ".join(sorted(names)) or "none" for names in met))
    paused = {name for stop, names in zip(stops, met, strict=True) for name in names & stop.paused}
    return all(met) and len(paused) == len(clients)


@contextlib.contextmanager
def new_namespace() -> Iterator[str]:
    """Moves this thread, and so what it starts, to a new network namespace. Yields a path to that."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as outer:
        if libc.unshare(CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "no network namespace: run as root")
        try:
            run("ip", "link", "set", "lo", "up")
            # Under BBR, a client that was paused may get 2 % of the link, so its answer outlasts the member's drain.
            Path("/proc/sys/net/ipv4/tcp_congestion_control").write_text("reno")
            with open("/proc/thread-self/ns/net") as inner:
                yield f"/proc/{os.getpid()}/fd/{inner.fileno()}"
        finally:
            if libc.setns(outer.fileno(), CLONE_NEWNET) != 0:
                raise OSError(ctypes.get_errno(), "no way back from the network namespace")


def lay_link(other: str, addresses: Sequence[str]) -> None:
    """Links this namespace to the `other` one, which gets the `addresses`."""
    run("ip", "link", "add", "slow", "type", "veth", "peer", "name", "slow", "netns", other)
    for enter, own in (([], [f"{NETWORK}.1"]), (["nsenter", f"--net={other}"], addresses)):
        for address in own:
            run(*enter, "ip", "address", "add", f"{address}/24", "dev", "slow")
        run(*enter, "tc", "qdisc", "add", "dev", "slow", "root", *LINK)
        run(*enter, "ip", "link", "set", "slow", "up")


def run(*line: str) -> str:
    return subprocess.run(line, check=True, stdout=subprocess.PIPE, text=True, timeout=WAIT_SECONDS).stdout


def kill(owner: Member | Client) -> None:
    owner.process.kill()
    owner.process.wait()


def now_us() -> int:
    return time.time_ns() // 1000
