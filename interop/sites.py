#!/usr/bin/env python3
"""A parent and a site of three members as real processes, linked by TLS through a proxy that is cut.

usage: sites.py QUORATE_BINARY ETCDCTL PORT [WRITES]

The unmodified etcdctl is the site's client. `quorate ctl` gives the operator's orders.
"""
import base64
import contextlib
import json
import socket
import subprocess
import sys
import tempfile
import threading
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path

from harness.processes import member_flags, spawn, until

PATIENCE_SECONDS = 60
Result = subprocess.CompletedProcess[str]


class Proxy:
    """Forwards a loopback port to another. It can refuse all connections, or withhold the replies."""

    def __init__(self, port: int, target: int) -> None:
        self.target, self.is_cut = target, False
        self.passes: Callable[[], bool] = lambda: True
        self.sockets: list[socket.socket] = []
        self.listener = socket.create_server(("127.0.0.1", port))
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near = self.listener.accept()[0]
                try:
                    if self.is_cut:
                        raise ConnectionError
                    far = socket.create_connection(("127.0.0.1", self.target))
                except OSError:
                    near.close()
                    continue
                self.sockets += [near, far]
                for way in ((near, far, False), (far, near, True)):
                    threading.Thread(target=self.pump, args=way, daemon=True).start()

    def pump(self, source: socket.socket, sink: socket.socket, is_reply: bool) -> None:
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while (data := source.recv(65536)) and not self.is_cut:
                if not is_reply or self.passes():
                    sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self.is_cut = True
        for one in (self.listener, *self.sockets):
            with contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
            one.close()


def call(*line: object, stdin: str = "") -> Result:
    return subprocess.run([str(part) for part in line], check=False, input=stdin, capture_output=True, text=True, timeout=PATIENCE_SECONDS)


def said(result: Result) -> str:
    assert result.returncode == 0, f"{result.args}: {result.stderr}"
    return result.stdout


def refused(result: Result, words: str) -> None:
    assert result.returncode != 0 and words in result.stderr, f"{result.args}: expected {words!r}: {result.stdout}{result.stderr}"


class World:
    """The processes. The site's members are s0 to s2."""

    def __init__(self, binary: Path, etcdctl: Path, port: int, home: Path) -> None:
        self.binary, self.etcdctl, self.port, self.home = binary, etcdctl, port, home
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        self.uplink = Proxy(port + 3, port + 2)
        self.members = {f"s{i}": port + 4 + 2 * i for i in range(3)}

    def certify(self) -> None:
        new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "1"]
        said(call(*new, "-subj", "/CN=ca", "-keyout", self.home / "ca.key", "-out", self.home / "ca.pem"))
        for name in ("hq", "shop"):
            said(call(*new, "-subj", f"/CN={name}", "-keyout", self.home / f"{name}.key", "-out", self.home / f"{name}.pem",
                      "-CA", self.home / "ca.pem", "-CAkey", self.home / "ca.key",
                      "-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1"))

    def start(self, name: str, port: int, *flags: object) -> None:
        client, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
        line = [self.binary, "server", *member_flags(name, self.home / name, client, peer),
                "--initial-cluster", f"{name}={peer}", *flags]
        self.running[name] = spawn(line, self.home / f"{name}.log")

    def start_parent(self) -> None:
        self.start("hq", self.port, "--listen-client-urls", f"http://127.0.0.1:{self.port},https://0.0.0.0:{self.port + 2}",
                   "--cert-file", self.home / "hq.pem", "--key-file", self.home / "hq.key",
                   "--trusted-ca-file", self.home / "ca.pem", "--client-cert-auth")

    def link(self, name: str) -> list[object]:
        """The flags of a site that calls itself `name`, and has the certificate of `shop`."""
        return ["--site-parent", f"{name}=https://127.0.0.1:{self.port + 3}", "--site-trusted-ca-file", self.home / "ca.pem",
                "--site-cert-file", self.home / "shop.pem", "--site-key-file", self.home / "shop.key"]

    def start_member(self, name: str) -> None:
        initial = ",".join(f"{member}=http://127.0.0.1:{port + 1}" for member, port in self.members.items())
        self.start(name, self.members[name], "--initial-cluster", initial, "--snapshot-count=5", "--snapshot-catchup-entries=1", *self.link("shop"))

    def kill(self, name: str) -> None:
        process = self.running.pop(name)
        process.kill()
        process.wait()

    def endpoints(self) -> str:
        return "--endpoints=" + ",".join(f"127.0.0.1:{port}" for name, port in self.members.items() if name in self.running)

    def shop(self, *line: object, stdin: str = "") -> Result:
        return call(self.etcdctl, self.endpoints(), *line, stdin=stdin)

    def shop_ctl(self, *line: object) -> Result:
        return call(self.binary, "ctl", self.endpoints(), *line)

    def hq(self, *line: object) -> Result:
        return call(self.binary, "ctl", f"--endpoints=127.0.0.1:{self.port}", "--command-timeout=30s", *line)

    def leader(self) -> str:
        for row in json.loads(said(self.shop("endpoint", "status", "-w", "json"))):
            if row["Status"].get("leader") == row["Status"]["header"]["member_id"]:
                return next(name for name, port in self.members.items() if row["Endpoint"].endswith(str(port)))
        raise AssertionError("the site has no leader")

    def drain(self) -> None:
        until(lambda: '"backlog_writes":0' in self.shop_ctl("site", "status", "-w", "json").stdout, "the backlog is delivered")

    def copy(self, prefix: str) -> dict[str, tuple[str, int]]:
        """The parent's keys with value and version, in the order of their last changes."""
        pairs = json.loads(said(self.hq("get", "--prefix", prefix, "--consistency=s", "-w", "json"))).get("kvs", [])
        pairs.sort(key=lambda pair: pair["mod_revision"])
        return {base64.b64decode(it["key"]).decode(): (base64.b64decode(it["value"]).decode(), it["version"]) for it in pairs}


def linked(world: World, _: int) -> None:
    world.certify()
    world.start_parent()
    for name in world.members:
        world.start_member(name)
    until(lambda: world.hq("site", "add", "shop").returncode == 0, "the parent serves")
    said(world.hq("put", "/shop/old", "from hq"))
    said(world.hq("site", "share", "/config/", "shop"))
    said(world.hq("site", "grant", "/shop/", "shop"))
    assert said(world.shop("get", "/shop/old", "--print-value-only")) == "from hq\n"
    until(lambda: world.shop("endpoint", "health").returncode == 0, "the third member serves too")
    refused(world.hq("put", "/shop/x", "1"), "owned by site shop")
    refused(world.hq("get", "/shop/x"), "owned by site shop")
    refused(world.hq("del", "--prefix", "/"), "crosses owners")
    refused(world.shop("put", "/other", "1"), "not given to this site")
    refused(world.shop("txn", stdin="\nput /shop/x 1\nput /config/x 1\n\n\n"), "crosses owners")


def impostor(world: World, _: int) -> None:
    said(world.hq("site", "add", "ship"))
    world.start("ship", world.port + 10, *world.link("ship"))
    until(lambda: "common name ship" in (world.home / "ship.log").read_text(), "the parent refuses")
    world.kill("ship")


def cache(world: World, _: int) -> None:
    with subprocess.Popen([str(world.etcdctl), world.endpoints(), "watch", "--prefix", "/config/", "--rev=1"], stdout=subprocess.PIPE, text=True) as watch:
        try:
            said(world.hq("put", "/config/price", "1"))
            assert said(world.shop("get", "/config/price", "--print-value-only")) == "1\n"
            assert watch.stdout and [watch.stdout.readline() for _ in range(3)] == ["PUT\n", "/config/price\n", "1\n"]
        finally:
            watch.kill()
    revision = json.loads(said(world.shop("put", "/config/price", "2", "-w", "json")))["header"]["revision"]
    refused(world.shop("put", "/config/price", "2", "--ignore-lease"), "cannot keep a lease")
    swap = f'mod("/config/price") = "{revision}"\n\nput /config/price 3\n\n\n'
    assert [said(world.shop("txn", stdin=swap)).split()[0] for _ in range(2)] == ["SUCCESS", "FAILURE"]
    assert world.copy("/config/") == {"/config/price": ("3", 3)}
    assert "consistency global" in world.shop_ctl("put", "/shop/global", "1", "--consistency-level=global").stderr
    assert "/shop/global" in world.copy("/shop/")
    token = f"--session-file={world.home}/token"
    said(world.shop_ctl("put", "/shop/session", "1", token))
    assert said(world.hq("get", "/shop/session", "--print-value-only", token)) == "1\n"


def cut_and_kill(world: World, writes: int) -> None:
    world.uplink.is_cut = True
    acknowledged = []
    for number in range(writes):
        if number == writes // 2:
            world.kill(killed := world.leader())
        if world.shop("put", f"/shop/sale/{number:05}", number).returncode == 0:
            acknowledged.append(f"/shop/sale/{number:05}")
    assert len(acknowledged) >= writes - 2, acknowledged
    lease = said(world.shop("lease", "grant", 600)).split()[1]
    said(world.shop("put", "/shop/leased", "1", f"--lease={lease}"))
    said(world.shop("lease", "revoke", lease))
    said(world.shop("del", "--prefix", "/shop/o"))
    said(world.shop("compaction", json.loads(said(world.shop("get", "/shop/x", "-w", "json")))["header"]["revision"]))
    refused(world.shop_ctl("get", "/config/price"), "does not answer")
    refused(world.shop_ctl("get", "/config/price", "--consistency-level=bounded(1ms)"), "does not answer")
    assert "consistency local, at most" in world.shop_ctl("get", "/config/price", "--consistency-level=global,local").stderr
    assert "consistency site" in world.shop_ctl("put", "/shop/x", "1", "--consistency-level=global,site").stderr
    assert not world.copy("/shop/sale/")

    # The member that delivers has the end of the backlog from a snapshot.
    world.start_member(killed)
    until(lambda: world.shop_ctl("move-leader", killed).returncode == 0, "the killed member leads")
    world.uplink.is_cut = False
    world.drain()
    sales = world.copy("/shop/sale/")
    assert set(acknowledged) <= set(sales) and list(sales) == sorted(sales), sales
    assert all(found == (str(int(key[-5:])), 1) for key, found in sales.items()), sales
    assert not {"/shop/leased", "/shop/old"} & set(world.copy("/shop/"))


def device(world: World, _: int) -> None:
    """The device is killed when the site has applied one of its deliveries, and the answer is withheld."""
    line = [str(world.binary), "ctl", "device", f"--file={world.home}/till.db"]
    said(call(*line, "init", "/shop/till/"))
    for number in range(1, 6):
        said(call(*line, "put", "/shop/till/total", number))
    assert said(call(*line, "get", "/shop/till/total")) == "/shop/till/total\n5\n"

    def total() -> int:
        return int(said(world.shop("get", "/shop/till/total", "--print-value-only")) or 0)

    proxy = Proxy(world.port + 12, world.members[world.leader()])
    proxy.passes = lambda: total() < 3
    with contextlib.closing(proxy), subprocess.Popen([*line, "sync", f"--endpoints=127.0.0.1:{world.port + 12}", "--command-timeout=60s"]) as syncing:
        try:
            until(lambda: total() == 3, "the third write is applied")
        finally:
            syncing.kill()
    assert "2 delivered, 3 in the outbox" in said(call(*line, "status"))
    assert "5 delivered, 0 in the outbox" in said(call(*line, "sync", world.endpoints()))
    world.drain()
    assert world.copy("/shop/till/total") == {"/shop/till/total": ("5", 5)}


def endings(world: World, _: int) -> None:
    """A handover, then a term that runs out."""
    said(world.shop("put", "/shop/last", "1"))
    said(world.hq("site", "revoke", "/shop/"))
    assert said(world.hq("get", "/shop/last", "--print-value-only")) == "1\n"
    said(world.hq("site", "grant", "/shop/", "shop", "--term=5s"))
    until(lambda: write_in_cut(world), "a write is made in a cut")
    until(lambda: world.hq("put", "/shop/both", "hq").returncode == 0, "the parent owns the prefix")
    refused(world.shop_ctl("put", "/shop/late", "1"), "term of the grant is over")
    world.uplink.is_cut = False
    world.drain()
    assert "PUT, /shop/both, shop\n" in said(world.hq("site", "stranded", "shop"))
    assert "recovered: 1;" in said(world.hq("site", "recover", "shop"))
    assert [world.copy(key)[key][0] for key in ("/shop/both", "/shop/only")] == ["hq", "shop"]
    # Counts are reported every two seconds, and a killed member's are lost.
    said(world.shop("put", "/config/price", "4"))
    until(lambda: "owned by the parent, at shop" in said(world.hq("site", "accesses")), "the parent has the site's counts")


def write_in_cut(world: World) -> bool:
    world.uplink.is_cut = True
    if world.shop("txn", stdin="\nput /shop/both shop\nput /shop/only shop\n\n\n").returncode == 0:
        return True
    # The machine stalled for most of the term.
    world.uplink.is_cut = False
    said(world.hq("site", "grant", "/shop/", "shop", "--term=5s"))
    return False


def run(binary: Path, etcdctl: Path, port: int, writes: int = 20) -> Iterator[tuple[str, bool]]:
    """Yields each part's name and whether it passed. A part builds on those before it."""
    with tempfile.TemporaryDirectory(prefix="quorate-sites-") as home:
        world = World(binary, etcdctl, port, Path(home))
        try:
            for part in (linked, impostor, cache, cut_and_kill, device, endings):
                try:
                    part(world, writes)
                except AssertionError:
                    logs = [f"--- {log.name}\n{log.read_text(errors='replace')[-1200:]}" for log in sorted(Path(home).glob("*.log"))]
                    print(*logs, traceback.format_exc(), sep="\n", flush=True)
                    yield f"sites/{part.__name__}", False
                    return
                yield f"sites/{part.__name__}", True
        finally:
            world.uplink.close()
            for name in list(world.running):
                world.kill(name)


if __name__ == "__main__":
    for part_name, passed in run(Path(sys.argv[1]), Path(sys.argv[2]), *map(int, sys.argv[3:])):
        print(part_name, "passed" if passed else "failed", flush=True)
        if not passed:
            sys.exit(1)
