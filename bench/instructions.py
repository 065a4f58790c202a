"""Counts the user-space instructions that three members spend on one request, with callgrind.

    python3 bench/instructions.py target/release/quorate [LOAD...]

Requests go in waves: 32 in one TCP write, or one for a lone load, to each member in turn, and the next wave waits for
the answers. So batches do not depend on the machine's speed or on other work, and the counts repeat within 2 %. A very
busy machine adds up to 12 %. It takes a minute, and needs valgrind and a build with symbols.

A put and a get have keys of 64 bytes and values of 256. A swap is Kubernetes' compare-and-swap of a node's lease of 487
bytes, with a prev_kv watch on each member. An aged list reads 100 of 300 keys that have 20 versions each, and an aged
lock takes and releases Go's mutex after 3,000 earlier sessions. Not counted: TLS, the kernel, the threads of periodic tasks, and the engine's
flushes and compactions, which run by the clock. Nor are the cross-checks of a build with debug assertions.

With --tenants N, authentication is on and the load is one user's. That user and N - 1 others have a rate, and N prefixes
of the puts' keys have a quota; no limit is reached. Compare it with --tenants 0, which logs in and sets no limit.

--overhead BEFORE prints two figures for a put, each from medians of five samples: what the program adds to the earlier
build BEFORE in a cluster without limits, and what 1,000 tenants add to --tenants 0. It fails at 1 % and at 5 %.

--check compares the counts with those that --record has written, and fails if one has risen by more than 5 % in each of
three samples. A sample that other work or a slow disk has disturbed is marked, and may be 25 % higher. An aged load
may be a further 25 % higher, since a checkpoint during its fill leaves one more sorted run for each scan to merge.
"""
import argparse
import itertools
import json
import os
import random
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from raw_grpc import PATIENCE_SECONDS, Connection, field, fields

KEYS, WAVE = 1200, 32
# The requests of a wave, and the waves. In this order, since the watches of the swaps stay.
LOADS = {"get": (WAVE, 48), "lone-get": (1, 150), "lone-put": (1, 150), "put": (WAVE, 48), "lone-swap": (1, 150), "swap": (WAVE, 24),
         "aged-list": (1, 30), "aged-lock": (1, 60)}
AGED_KEYS, AGED_VERSIONS, LISTED_KEYS, SESSIONS = 300, 20, 100, 3000
# A thread is known by a function that it has run, and a job by its outermost function. PGO inlines most of the first line.
SERVES = re.compile(r"RaftLoop>::round|ApplyLoop<.*>>::finish_round|LogLoop>::run|http2::Driver|net::reader::Reader"
                    r"|node::Node>::step|StateMachine>::apply|LogStore>::append|connection::Server>::serve")
JOBS = re.compile(r"quorate_lsm::store::Store>::(flush|compact)$")
CROSS_CHECKS = re.compile(r"quorate_etcd_kv::.*(point::check|index::check_skipped|invariants::check_command|::check_replaced)(::<.*>)?$")
# Valgrind counts each byte of a `rep movsb` as an instruction.
TUNABLES = ":".join(f"glibc.cpu.x86_rep_{name}_threshold={1 << 30}" for name in ("movsb", "stosb"))
# Long timers, so that slowness causes no heartbeats, elections, warnings or compression.
FLAGS = ["--heartbeat-interval=4000", "--election-timeout=20000", "--peer-compression-round-trip=1h",
         "--warning-apply-duration=1h", "--warning-unary-request-duration=1h", "--client-threads=1"]
CHECKPOINT_SECONDS = 6
RISE_MAX, DISTURBED_RISE_MAX = 0.05, 0.25
AGED_RISE_MAX = 0.25
SAMPLES = 3
OVERHEAD_SAMPLES, OVERHEAD_TENANTS = 5, 1000
UNLIMITED_RISE_MAX, TENANTS_RISE_MAX = 0.01, 0.05
# Members that get less of a core wait for other work or a slow disk, and their timers add to the counts.
UNDISTURBED_CORES_MIN = 0.7

Request = Callable[[Connection, Sequence[int]], None]


class Sample(NamedTuple):
    instructions: int
    is_disturbed: bool


class Clients:
    def __init__(self, connections: list[Connection]) -> None:
        self.connections = connections
        self.random = random.Random(1)
        self.is_aged = False
        self.revisions: dict[int, int] = {}
        self.watches: list[tuple[Connection, int]] = []
        # No lease is swapped twice in a load, so its previous value has left the memtable, as 10 s after a renewal.
        self.order = itertools.cycle(self.random.sample(range(KEYS), KEYS))

    def key(self, number: int) -> bytes:
        return (b"/bench/%010d/" % number).ljust(64, b"k")

    def put(self, to: Connection, numbers: Sequence[int]) -> None:
        to.calls(b"KV/Put", [field(1, self.key(number)) + field(2, self.random.randbytes(256)) for number in numbers])

    def get(self, to: Connection, numbers: Sequence[int]) -> None:
        if not all(answer[2] for answer in to.calls(b"KV/Range", [field(1, self.key(number)) for number in numbers])):
            sys.exit("a key is missing")

    def swap(self, to: Connection, numbers: Sequence[int]) -> None:
        def txn(number: int) -> bytes:
            key = b"/registry/leases/kube-node-lease/node-%07d" % number
            compare = field(2, 2) + field(3, key) + field(6, self.revisions.get(number, 0))
            put = field(2, field(1, key) + field(2, self.random.randbytes(487)))
            return field(1, compare) + field(2, put) + field(3, field(1, field(1, key)))

        for number, answer in zip(numbers, to.calls(b"KV/Txn", [txn(number) for number in numbers]), strict=True):
            if answer[2] != [1]:
                sys.exit("a swap failed")
            self.revisions[number] = fields(answer[1][0])[3][0]
        for connection, stream in self.watches:
            events = 0
            while events < len(numbers):
                events += len(connection.message(stream)[11])

    def list_aged(self, to: Connection, numbers: Sequence[int]) -> None:
        for number in numbers:
            first = number % (AGED_KEYS - LISTED_KEYS)
            [answer] = to.calls(b"KV/Range", [field(1, b"/aged/%05d" % first) + field(2, b"/aged/%05d" % (first + LISTED_KEYS))])
            if len(answer[2]) != LISTED_KEYS:
                sys.exit("a key is missing")

    def lock(self, to: Connection, numbers: Sequence[int]) -> None:
        for number in numbers:
            key = b"/lock/%05d" % (SESSIONS + number % 10)
            is_absent = field(2, 1) + field(3, key) + field(5, 0)
            oldest = field(1, b"/lock/") + field(2, b"/lock0") + field(3, 1) + field(5, 1) + field(6, 2)
            [answer] = to.calls(b"KV/Txn", [field(1, is_absent) + field(2, field(2, field(1, key))) + field(2, field(1, oldest))])
            if answer[2] != [1]:
                sys.exit("a lock is taken")
            to.calls(b"KV/DeleteRange", [field(1, key)])

    def age(self) -> None:
        """Writes the history of the aged loads, and has each member scan it once."""
        keys = [b"/aged/%05d" % number for _ in range(AGED_VERSIONS) for number in self.random.sample(range(AGED_KEYS), AGED_KEYS)]
        keys += [b"/lock/%05d" % number for number in range(SESSIONS)]
        for first in range(0, len(keys), 100):
            puts = (field(2, field(2, field(1, key) + field(2, self.random.randbytes(100)))) for key in keys[first:first + 100])
            self.connections[0].calls(b"KV/Txn", [b"".join(puts)])
        self.connections[0].calls(b"KV/DeleteRange", [field(1, b"/lock/") + field(2, b"/lock0")])
        for connection in self.connections:
            self.lock(connection, [0])
        self.is_aged = True
        time.sleep(CHECKPOINT_SECONDS)

    def watch(self) -> None:
        create = field(1, field(1, b"/registry/leases/") + field(2, b"/registry/leases0") + field(6, 1))
        for connection in self.connections:
            [stream] = connection.send(b"Watch/Watch", [create], ends=False)
            connection.message(stream)
            self.watches.append((connection, stream))

    def add_tenants(self, count: int) -> None:
        admin, roomy = self.connections[0], 1 << 40
        users = [b"tenant-%04d" % number for number in range(KEYS)]
        own = users[count // 2]
        admin.calls(b"Auth/UserAdd", [field(1, name) + field(2, b"secret") for name in (b"root", own)])
        admin.calls(b"Auth/UserAdd", [field(1, name) + field(3, field(1, 1)) for name in users if name != own])
        admin.calls(b"Auth/RoleAdd", [field(1, b"tenant")])
        admin.calls(b"Auth/RoleGrantPermission", [field(1, b"tenant") + field(2, field(1, 2) + field(2, b"/") + field(3, b"0"))])
        admin.calls(b"Auth/UserGrantRole", [field(1, b"root") + field(2, b"root"), field(1, own) + field(2, b"tenant")])
        changes = [field(1, field(1, b"/bench/%010d/" % number) + field(2, roomy) + field(3, roomy)) for number in range(count)]
        changes += [field(3, field(1, name) + field(2, 1 << 20) + field(3, roomy)) for name in users[:count]]
        for first in range(0, len(changes), 100):
            admin.calls(b"/quorate.Tenants/Change", changes[first:first + 100])
        admin.calls(b"Auth/AuthEnable", [b""])
        [login] = admin.calls(b"Auth/Authenticate", [field(1, own) + field(2, b"secret")])
        for connection in self.connections:
            connection.metadata = [(b"token", login[2][0])]

    def fill(self) -> None:
        for request in (self.put, self.swap):
            for first in range(0, KEYS, 50):
                request(self.connections[0], range(first, first + 50))
        # A value is cached at its second read.
        for connection in self.connections * 2:
            for first in range(0, KEYS, 100):
                self.get(connection, range(first, first + 100))
        time.sleep(CHECKPOINT_SECONDS)

    def run(self, request: Request, wave: int, waves: int) -> None:
        for turn in range(waves):
            request(self.connections[turn % 3], list(itertools.islice(self.order, wave)))


def serving_instructions(dumps: Iterable[Path]) -> Counter[str]:
    """The instructions of the threads that serve requests, by function."""
    serving: Counter[str] = Counter()
    for dump in dumps:
        names: dict[str, str] = {}
        current: dict[str, str] = {}
        own: Counter[str] = Counter()
        jobs, checks, is_call = 0, 0, False
        for line in dump.read_text().splitlines():
            if named := re.match(r"(c?fn)=\((\d+)\) ?(.*)", line):
                current[named[1]] = names.setdefault(named[2], re.sub(r"'\d+$", "", named[3]))
            elif line.startswith("calls="):
                is_call = True
            elif re.match(r"[0-9+*-]", line):
                cost = int([*line.split(), "0"][1])
                own[current["fn"]] += 0 if is_call else cost
                jobs += cost if is_call and JOBS.search(current["cfn"]) else 0
                checks += cost if is_call and CROSS_CHECKS.search(current["cfn"]) else 0
                is_call = False
        if any(map(SERVES.search, +own)):
            serving.update(own)
            serving["jobs of a later thread with the same number"] -= jobs
            serving["cross-checks"] -= checks
    return serving


def leads(connection: Connection) -> bool:
    [status] = connection.calls(b"Maintenance/Status", [b""])
    return fields(status[1][0])[2] == status[4]


class Cluster:
    """Three members under callgrind, which end with `stack`."""

    def __init__(self, program: Path, stack: ExitStack) -> None:
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.dumps = 0
        with ExitStack() as listeners:
            ports = [listeners.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(6)]
        urls = [f"http://127.0.0.1:{port}" for port in ports]
        (self.home / "etcd").symlink_to(program.resolve())
        # A build without extensions refuses the flag.
        has_advice = subprocess.run([self.home / "etcd", "--advice=off", "--version"], capture_output=True, check=False).returncode == 0
        log = stack.enter_context((self.home / "log").open("ab"))
        self.members = []
        for number in range(3):
            line = ["valgrind", "-q", "--tool=callgrind", "--instr-atstart=no", "--separate-threads=yes",
                    f"--vgdb-prefix={self.home}/vgdb", f"--callgrind-out-file=m{number}.out", "./etcd", f"--name=m{number}",
                    f"--listen-client-urls={urls[number]}", f"--advertise-client-urls={urls[number]}",
                    f"--listen-peer-urls={urls[3 + number]}", f"--initial-advertise-peer-urls={urls[3 + number]}",
                    "--initial-cluster=" + ",".join(f"m{other}={urls[3 + other]}" for other in range(3)),
                    *FLAGS, *["--advice=off"] * has_advice]
            environment = {"PATH": os.environ["PATH"], "GLIBC_TUNABLES": TUNABLES}
            member = stack.enter_context(subprocess.Popen(line, cwd=self.home, env=environment, stdout=log, stderr=log))
            stack.callback(member.kill)
            self.members.append(member)
        self.connections = [self.connect(port) for port in ports[:3]]

    def connect(self, port: int) -> Connection:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while time.monotonic() < deadline and all(member.poll() is None for member in self.members):
            try:
                connection = Connection(port)
                connection.calls(b"KV/Range", [field(1, b"ready")])
            except OSError:
                time.sleep(0.2)
            else:
                return connection
        sys.exit("the members did not start:\n" + (self.home / "log").read_text()[-2000:])

    def tell_callgrind(self, *command: str) -> None:
        lines = [["vgdb", f"--vgdb-prefix={self.home}/vgdb", f"--pid={member.pid}", *command] for member in self.members]
        for process in [subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) for line in lines]:
            process.wait(PATIENCE_SECONDS)

    def cpu_seconds(self) -> float:
        stats = [Path(f"/proc/{member.pid}/stat").read_text().rpartition(")")[2].split() for member in self.members]
        return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")

    def profile(self, clients: Clients, request: Request, wave: int, waves: int) -> tuple[list[list[Path]], float]:
        """Runs a load, and returns the dumps of each member's threads, the leader's first, and the cores that they used."""
        for _ in range(3):
            clients.run(request, wave, 6)
            order = sorted(range(3), key=lambda number: not leads(self.connections[number]))
            self.tell_callgrind("zero")
            began, cpu_before = time.monotonic(), self.cpu_seconds()
            clients.run(request, wave, waves)
            cores = (self.cpu_seconds() - cpu_before) / (time.monotonic() - began)
            self.tell_callgrind("dump")
            self.dumps += 1
            if leads(self.connections[order[0]]):
                return [list(self.home.glob(f"m{number}.out.{self.dumps}-*")) for number in order], cores
        sys.exit("the leader keeps changing: the machine is too busy")


def sample(cluster: Cluster, clients: Clients, name: str, top: int, keep: Path | None) -> Sample:
    """Runs a load once, prints its row, and returns the count of all three members."""
    wave, waves = LOADS[name]
    kind = name.removeprefix("lone-")
    if kind == "swap" and not clients.watches:
        clients.watch()
    if kind.startswith("aged-") and not clients.is_aged:
        clients.age()
    requests = {"get": clients.get, "put": clients.put, "swap": clients.swap, "aged-list": clients.list_aged, "aged-lock": clients.lock}
    dumps, cores = cluster.profile(clients, requests[kind], wave, waves)
    profiles = [serving_instructions(of_member) for of_member in dumps]
    if not all(any("quorate_rpc::" in function for function in profile) for profile in profiles):
        sys.exit("no thread is known to serve clients: use a build with symbols, or add one of that thread's functions to SERVES")
    leader, *followers = [profile.total() / (wave * waves) for profile in profiles]
    is_disturbed = cores < UNDISTURBED_CORES_MIN
    note = f"{cores:>7.1f}" + "  disturbed" * is_disturbed
    print(f"{name:<17}{leader + sum(followers):>10,.0f}{leader:>10,.0f}{sum(followers) / 2:>10,.0f}{note}", flush=True)
    for function, cost in sum(profiles, Counter[str]()).most_common(top):
        print(f"{cost / (wave * waves):>27,.0f}  {function[:120]}")
    if keep:
        keep.mkdir(parents=True, exist_ok=True)
        for role, threads in zip(["leader", "follower1", "follower2"], dumps, strict=True):
            for dump in filter(os.path.getsize, threads):
                shutil.copy(dump, keep / f"{name}.{role}.thread{dump.name.rsplit('-')[-1]}")
    return Sample(round(leader + sum(followers)), is_disturbed)


def has_risen(recorded: int, samples: Iterable[Sample]) -> bool:
    """Whether all samples are too far above `recorded`. It takes none after one that is not."""
    return all(it.instructions > recorded * (1 + (DISTURBED_RISE_MAX if it.is_disturbed else RISE_MAX)) for it in samples)


def prepare(program: Path, tenants: int | None, stack: ExitStack) -> tuple[Cluster, Clients]:
    """A filled cluster that counts instructions, and its clients."""
    cluster = Cluster(program, stack)
    clients = Clients(cluster.connections)
    if tenants is not None:
        clients.add_tenants(tenants)
    clients.fill()
    cluster.tell_callgrind("instrumentation", "on")
    print(f"{'instructions per':<17}{'all three':>10}{'leader':>10}{'follower':>10}{'cores':>7}")
    return cluster, clients


def report_overhead(program: Path, before: Path) -> None:
    def put(build: Path, tenants: int | None) -> int:
        print(f"{build}, " + ("without a login" if tenants is None else f"--tenants {tenants}"))
        with ExitStack() as stack:
            cluster, clients = prepare(build, tenants, stack)
            return statistics.median_low(sample(cluster, clients, "put", 0, None).instructions for _ in range(OVERHEAD_SAMPLES))

    rows = [("without limits, against the earlier build", put(before, None), put(program, None), UNLIMITED_RISE_MAX),
            (f"with {OVERHEAD_TENANTS:,} tenants, against none", put(program, 0), put(program, OVERHEAD_TENANTS), TENANTS_RISE_MAX)]
    for what, base, count, rise_max in rows:
        print(f"a put {what}: {base:,} to {count:,}, {count / base - 1:+.1%} (must be under {rise_max:.0%})")
    if any(count >= base * (1 + rise_max) for _, base, count, rise_max in rows):
        sys.exit("a put has risen too much: find the cause with --top")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", type=Path)
    parser.add_argument("loads", nargs="*", metavar="LOAD", help=f"of {', '.join(LOADS)}; all by default")
    parser.add_argument("--top", type=int, default=0, metavar="N", help="list the N functions that take the most")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the profiles there, for callgrind_annotate")
    parser.add_argument("--tenants", type=int, choices=range(KEYS + 1), metavar="N", help="log in, and give N tenants limits")
    baseline = parser.add_mutually_exclusive_group()
    baseline.add_argument("--record", type=Path, metavar="FILE", help="write the counts there")
    baseline.add_argument("--check", type=Path, metavar="FILE", help="fail if a count has risen above that file's")
    baseline.add_argument("--overhead", type=Path, metavar="BEFORE", help="compare a put with that build's, and with tenants")
    options = parser.parse_args()
    if unknown := set(options.loads) - set(LOADS):
        parser.error(f"unknown load {min(unknown)}: choose from {', '.join(LOADS)}")
    if not shutil.which("valgrind"):
        parser.error("valgrind is missing: install it")
    if options.loads and (options.record or options.check):
        parser.error("--record and --check run all loads, since each leaves its data to the next")
    if options.overhead:
        if options.loads or options.tenants is not None:
            parser.error("--overhead chooses its own load and tenants")
        report_overhead(options.program, options.overhead)
        return
    counts: dict[str, int] = json.loads(options.check.read_text()) if options.check else {}
    risen = []
    with ExitStack() as stack:
        cluster, clients = prepare(options.program, options.tenants, stack)
        for name in LOADS:
            if options.loads and name not in options.loads:
                continue
            samples = (sample(cluster, clients, name, options.top, options.keep) for _ in range(SAMPLES))
            if options.record:
                counts[name] = statistics.median_low(it.instructions for it in samples)
            elif not options.check:
                next(samples)
            elif has_risen(round(counts[name] * (1 + AGED_RISE_MAX * name.startswith("aged-"))), samples):
                risen.append(f"{name} from {counts[name]:,}")
    if options.record:
        options.record.write_text(json.dumps(counts, indent=2) + "\n")
    if risen:
        sys.exit(f"risen by more than {RISE_MAX:.0%}: {'; '.join(risen)}. Find the cause with --top. If it is intended, or a new "
                 f"compiler, run: python3 {sys.argv[0]} {options.program} --record {options.check}")


if __name__ == "__main__":
    main()
