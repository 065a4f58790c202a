"""etcdctl through two gRPC proxies and a gateway, before three members with TLS that are killed, paused and given users."""
import argparse
import contextlib
import json
import signal
import ssl
import subprocess
import sys
import tempfile
import traceback
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import etcd_suite
import secured
from harness.processes import until

WAIT_SECONDS = 60
# etcd's tests of keys, transactions, compaction, watches, leases and locks, in tests/common and tests/e2e.
# TestCtlV3GetRevokedCRLGRPCOnly is left out: it gives HTTP a port of its own.
TESTS = {"common": "^Test(KV|Txn|Compact|Watch|Lease)", "e2e": "^TestCtlV3(Put|Del|Watch|LeaseKeepAlive|Get(?!RevokedCRLGRPCOnly)|Lock|Elect)"}
# Without --proxy-all, the seed picks one of these.
QUICK = ("TestKVPut", "TestTxnSucc", "TestWatch", "TestLeaseGrantRevoke", "TestTxnFail", "TestCompact")

Suites = Callable[[argparse.Namespace, Path, list[str]], Iterator[etcd_suite.Suite]]


class World:
    """The proxy `plain` serves without TLS and `secure` with it. Both have the namespace `app/`."""

    def __init__(self, binary: Path, etcdctl: Path, home: str, port: int, stack: contextlib.ExitStack) -> None:
        self.binary, self.etcdctl, self.home, self.stack = binary, etcdctl, Path(home), stack
        self.cluster = secured.Cluster(binary, etcdctl, home, port)
        stack.callback(lambda: [self.cluster.kill(member) for member in range(3)])
        self.cluster.await_serving(range(3))
        self.plain, self.secure, self.gateway = (f"127.0.0.1:{port + more}" for more in (6, 7, 8))
        self.endpoints = "--endpoints=" + ",".join(f"https://{endpoint}" for endpoint in self.cluster.endpoints)
        both = [binary, "grpc-proxy", "start", self.endpoints, "--cacert", self.cluster.ca, "--namespace=app/", "--resolver-prefix=proxies", "--resolver-ttl=30"]
        self.start("plain", [*both, "--listen-addr", self.plain], "registered the proxy")
        tls = ["--cert-file", self.cluster.ca, "--key-file", f"{home}/key.pem"]
        self.secure_process = self.start("secure", [*both, "--listen-addr", self.secure, *tls], "registered the proxy")

    def start(self, name: str, line: list[str | Path], ready: str = "") -> subprocess.Popen[bytes]:
        with (self.home / f"{name}.out").open("wb") as output:
            process = self.stack.enter_context(subprocess.Popen(line, stdout=output, stderr=output))
        self.stack.callback(process.kill)
        self.await_printed(name, ready)
        return process

    def printed(self, name: str) -> str:
        return (self.home / f"{name}.out").read_text()

    def await_printed(self, name: str, text: str) -> None:
        until(lambda: text in self.printed(name), f"{name} prints {text!r}")

    def client(self, name: str, *words: str, ready: str = "") -> subprocess.Popen[bytes]:
        return self.start(name, [self.etcdctl, "--endpoints", self.plain, *words], ready)

    def watch(self, name: str, *words: str) -> subprocess.Popen[bytes]:
        """Returns when the watch is open, with a feed of its own or merged."""
        before = self.metric("quorate_proxy_watchers")
        process = self.client(name, "watch", *words)
        until(lambda: self.metric("quorate_proxy_watchers") > before, f"{name} watches")
        return process

    def call(self, *words: str, at: str = "", stdin: str = "") -> subprocess.CompletedProcess[str]:
        where = [f"--endpoints=https://{at}", "--cacert", self.cluster.ca] if at else ["--endpoints", self.plain]
        return subprocess.run([self.etcdctl, *where, "--command-timeout=20s", *words], check=False, input=stdin, capture_output=True, text=True, timeout=WAIT_SECONDS)

    def ctl(self, *words: str, at: str = "", stdin: str = "") -> list[str]:
        done = self.call(*words, at=at, stdin=stdin)
        assert done.returncode == 0, f"{words}: {done.stderr}"
        return done.stdout.split()

    def next_revision(self) -> str:
        return f"--rev={json.loads(self.ctl('get', 'any', '-w', 'json')[0])['header']['revision'] + 1}"

    def page(self, url: str) -> str:
        try:
            return urllib.request.urlopen(url, timeout=WAIT_SECONDS, context=ssl.create_default_context(cafile=self.cluster.ca)).read().decode()
        except urllib.error.HTTPError as error:
            return error.read().decode()

    def metric(self, name: str) -> int:
        return next(int(line.split()[1]) for line in self.page(f"http://{self.plain}/proxy/metrics").splitlines() if line.startswith(f"{name} "))

    def current(self) -> int:
        """The member that the proxy uses."""
        member_id = json.loads(self.ctl("get", "any", "-w", "json")[0])["header"]["member_id"]
        members = json.loads(self.cluster.ctl(0, "member", "list", "-w", "json").stdout)["members"]
        return next(int(member["name"][1:]) for member in members if member["ID"] == member_id)

    def await_healthy(self) -> None:
        until(lambda: '"health":"true"' in self.page(f"http://{self.plain}/proxy/health"), "the proxy is healthy")

    def end(self, *clients: subprocess.Popen[bytes]) -> None:
        for client in clients:
            client.kill()
        until(lambda: self.metric("quorate_proxy_watchers") == self.metric("quorate_proxy_upstream_watches") == 0, "all watches end")


def namespace(world: World) -> None:
    world.cluster.ctl(0, "put", "b", "outside")
    world.ctl("put", "a", "1", at=world.secure)
    assert world.ctl("txn", stdin='value("a") = "1"\n\nput b 2\nget a\n\n\n') == ["SUCCESS", "OK", "a", "1"]
    assert world.ctl("get", "a", "c") == ["a", "1", "b", "2"]
    assert world.cluster.ctl(0, "get", "app/b").stdout.split() == ["app/b", "2"]
    assert "outside" not in world.ctl("get", "", "--prefix")
    assert "--max-send-bytes" in world.call("put", "large", stdin="x" * 1_600_000).stderr
    world.ctl("snapshot", "save", str(world.home / "backup"))


def member_list(world: World) -> None:
    def urls() -> list[str]:
        return [member["clientURLs"][0] for member in json.loads(world.ctl("member", "list", "-w", "json")[0])["members"]]

    assert urls() == [world.plain, world.secure]
    assert '"health":"true"' in world.page(f"https://{world.secure}/health")
    assert "etcd_server_has_leader 1" in world.page(f"https://{world.secure}/metrics")
    world.secure_process.terminate()
    assert world.secure_process.wait(WAIT_SECONDS) == 0
    assert urls() == [world.plain]


def locks(world: World) -> None:
    assert world.ctl("lock", "mutex", "printenv", "ETCD_LOCK_KEY")[0].startswith("mutex/")
    # etcdctl locks by transactions and watches; this is the server's service of locks.
    ours = [world.binary, "ctl", "--endpoints", world.plain, "lock", "mutex", "printenv", "ETCD_LOCK_KEY"]
    assert subprocess.run(ours, check=True, capture_output=True, text=True, timeout=WAIT_SECONDS).stdout.startswith("mutex/")
    leader = world.client("leader", "elect", "office", "first", ready="first")
    listener = world.client("listener", "elect", "--listen", "office", ready="first")
    successor = world.client("successor", "elect", "office", "second")
    leader.send_signal(signal.SIGINT)
    world.await_printed("listener", "second")
    world.end(listener, successor)


def slow_watcher(world: World) -> None:
    start = world.next_revision()
    slow, quick = (world.watch(name, "big", start) for name in ("slow", "quick"))
    until(lambda: world.metric("quorate_proxy_upstream_watches") == 1, "the watches merge")
    slow.send_signal(signal.SIGSTOP)
    count = 0
    while not world.metric("quorate_proxy_watcher_pauses_total"):
        count += 1
        assert count < 60, "the proxy keeps buffering"
        world.ctl("put", "big", stdin=f"{count}:{'x' * 1_000_000}")
    world.await_printed("quick", f"\n{count}:")
    slow.send_signal(signal.SIGCONT)
    world.await_printed("slow", f"\n{count}:")
    assert [line.split(":")[0] for line in world.printed("slow").splitlines() if ":" in line] == [str(n + 1) for n in range(count)]
    world.end(slow, quick)


def failover(world: World) -> None:
    watcher = world.watch("watcher", "step", world.next_revision())
    lease = world.ctl("lease", "grant", "15")[1]
    keeper = world.client("keeper", "lease", "keep-alive", lease, ready="keepalived")
    for step, fault in enumerate((signal.SIGKILL, signal.SIGSTOP)):
        member = world.current()
        world.cluster.processes[member].send_signal(fault)
        world.await_healthy()
        world.ctl("put", "step", str(step), f"--lease={lease}")
        world.await_printed("watcher", f"step\n{step}\n")
        world.cluster.kill(member)
        world.cluster.processes[member] = world.cluster.start(member)
        world.cluster.await_serving([member])
    renewals = world.printed("keeper").count("keepalived")
    until(lambda: world.printed("keeper").count("keepalived") > renewals, "the lease is renewed")
    assert world.printed("watcher").split() == ["PUT", "step", "0", "PUT", "step", "1"]
    assert world.ctl("lease", "timetolive", lease, "--keys")[-1] == "keys([step])"
    world.end(watcher, keeper)


def gateway(world: World) -> None:
    world.start("gateway", [world.binary, "gateway", "start", world.endpoints, "--listen-addr", world.gateway], "ready to proxy")
    answers = [json.loads(world.ctl("get", "b", "-w", "json", at=world.gateway)[0]) for _ in range(3)]
    assert len({answer["header"]["member_id"] for answer in answers}) > 1


def users(world: World) -> None:
    start = world.next_revision()
    for line in (f"user add root:{secured.PASSWORD}", "role add root", "user grant-role root root", "user add alice:a", "user add bob:b", "role add reader",
                 "role grant-permission reader read app/secret", "user grant-role alice reader", "auth enable"):
        world.ctl(*line.split())
    root = f"--user=root:{secured.PASSWORD}"
    watchers = [world.watch("root", "secret", root, start), world.watch("alice", "secret", "--user=alice:a", start)]
    world.ctl("put", "secret", "word", root)
    for name in ("root", "alice"):
        world.await_printed(name, "word")
    until(lambda: world.metric("quorate_proxy_upstream_watches") == 2, "each user has a watch of its own")
    assert world.ctl("get", "secret", "--consistency=s", "--user=alice:a") == ["secret", "word"]
    assert "permission denied" in world.call("get", "secret", "--consistency=s", "--user=bob:b").stderr
    assert "user name is empty" in world.call("get", "secret", "--consistency=s").stderr
    refused = world.call("watch", "secret", "--user=bob:b", start)
    assert "permission denied" in refused.stderr and "word" not in refused.stdout
    world.await_healthy()
    world.end(*watchers)


def run(binary: Path, etcdctl: Path, port: int) -> Iterator[tuple[str, bool]]:
    """Each step builds on those before it."""
    with tempfile.TemporaryDirectory(prefix="quorate-proxy-") as home, contextlib.ExitStack() as stack:
        world = World(binary, etcdctl, home, port, stack)
        for step in (namespace, member_list, locks, slow_watcher, gateway, failover, users):
            try:
                step(world)
            except (AssertionError, OSError, subprocess.SubprocessError):
                traceback.print_exc()
                print(world.printed("plain")[-3000:])
                yield f"proxy/{step.__name__}", False
                return
            yield f"proxy/{step.__name__}", True


def job(options: argparse.Namespace, etcdctl: Callable[[], Path], suites: Suites) -> Iterator[tuple[str, bool]]:
    yield from run(options.binary, etcdctl(), options.port + 180)
    with tempfile.TemporaryDirectory(prefix="quorate-proxy-") as home:
        real, shim = Path(home) / "etcd", Path(home) / "shim"
        real.symlink_to(options.binary)
        shim.write_text(f'#!/bin/sh\nexec {sys.executable} {Path(__file__).with_name("behind_proxy.py")} {real} "$@"\n')
        shim.chmod(0o755)
        for suite in suites(options, shim, list(TESTS) if options.proxy_all else ["common"]):
            only = TESTS[suite.name] if options.proxy_all else f"^{QUICK[options.seed % len(QUICK)]}/"
            yield f"proxy/{suite.name}", suite.run_share(only, 1, 0, options.suite_jobs)
