"""etcdctl works through a signing proxy, beside a real member that forges, replays, censors and answers falsely."""
import concurrent.futures
import contextlib
import json
import subprocess
from pathlib import Path

from harness.processes import until

from .faults import WAIT_SECONDS, Cluster
from .liar import refusals

CLIENTS, INCREMENTS = 3, 4


def call(*line: str | Path, stdin: str = "", cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
    return subprocess.run(line, input=stdin, cwd=cwd, capture_output=True, text=True, check=False, timeout=WAIT_SECONDS)


def output(*line: str | Path, stdin: str = "", cwd: Path | None = None) -> str:
    done = call(*line, stdin=stdin, cwd=cwd)
    assert done.returncode == 0, f"{line}: {done.stderr}"
    return done.stdout


def increment(etcdctl: list[str | Path]) -> list[int]:
    """Adds to the counter by compare-and-swap. Returns the values that this client has written."""
    written: list[int] = []
    while len(written) < INCREMENTS:
        value = int(output(*etcdctl, "get", "counter", "--print-value-only"))
        assert value >= max(written, default=0), "a stale read"
        if output(*etcdctl, "txn", stdin=f'value("counter") = "{value}"\n\nput counter {value + 1}\n\n\n').startswith("SUCCESS"):
            written.append(value + 1)
    return written


def endure(cluster: Cluster, breakable: Path, stack: contextlib.ExitStack) -> None:
    pki, log, events = cluster.home / "pki", cluster.home / "proxy.log", cluster.home / "events"
    trust = ["--endpoints", ",".join(cluster.client(member) for member in range(4)), "--trusted-root-file", str(pki / "root.pub")]
    for role, name in (("administrator", "alice"), ("user", "app")):
        output(cluster.binary, "pki", "issue", pki, f"--{role}", name)
    ctl: list[str | Path] = [cluster.binary.absolute(), "ctl", "--command-timeout=30s", *trust, "--signing-key-file", pki / "users/alice/signing.key"]
    output(*ctl, "auth", "require-signatures")
    assert "only signed changes" in call(cluster.etcdctl, "--endpoints", cluster.client(1), "put", "counter", "0").stderr
    liar = next(one["ID"] for one in json.loads(output(*ctl, "member", "list", "-w", "json"))["members"] if one["name"] == "n0")

    def start(line: list[str | Path], file: Path) -> None:
        with file.open("ab") as out:
            stack.callback(stack.enter_context(subprocess.Popen(line, stdout=out, stderr=out)).kill)

    # Clients ask the first endpoint first.
    assert "only signed changes" in call(cluster.etcdctl, "--endpoints", cluster.client(0), "put", "counter", "0").stderr
    cluster.kill(0)
    start([breakable, *cluster.line(0)[1:], "--break=lies"], cluster.home / "n0.log")
    until(lambda: cluster.metric(0, "quorate_catching_up") == 0, "the liar does not serve")
    address = cluster.client(4).removeprefix("http://")
    proofs = cluster.home / "proofs"
    start([cluster.binary, "grpc-proxy", "start", "--listen-addr", address, "--data-dir", proofs, *trust,
           "--signing-key-file", pki / "users/app/signing.key"], log)
    etcdctl: list[str | Path] = [cluster.etcdctl, "--endpoints", address, "--command-timeout=30s"]
    until(lambda: call(*etcdctl, "get", "counter").returncode == 0, "the proxy confirms nothing")
    start([*etcdctl, "watch", "", "--prefix", "--rev=1"], events)

    lease = output(*etcdctl, "lease", "grant", "600").split()[1]
    assert "keepalived with TTL(600)" in output(*etcdctl, "lease", "keep-alive", "--once", lease)
    output(*etcdctl, "put", "counter", "0")
    with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
        written = sorted(value for values in pool.map(increment, [etcdctl] * CLIENTS) for value in values)
    total = CLIENTS * INCREMENTS
    assert written == list(range(1, total + 1)), written
    until(lambda: f"\n{total}\n" in events.read_text(), "the watch misses events")
    assert events.read_text().split() == [word for value in range(total + 1) for word in ("PUT", "counter", str(value))]
    until(lambda: output(*ctl, "get", "counter", cwd=cluster.home) and {"forged", "unsigned"} <= refusals(cluster, [1, 2, 3], liar),
          "the liar forges nothing")
    [proof] = proofs.glob("*.proof")
    assert f"member {liar:x} " in output(cluster.binary, "audit", "verify", proof, "--trusted-root-file", pki / "root.pub")
    assert f"member {liar:x} has signed a false reply" in log.read_text()
    # An honest member holds no write that no client has made.
    state = json.loads(output(cluster.etcdctl, "--endpoints", cluster.client(1), "get", "", "--prefix", "-w", "json"))
    assert (state["count"], state["header"]["revision"]) == (1, total + 2), state


def run(binary: Path, breakable: Path, etcdctl: Path, home: Path, port: int) -> None:
    cluster = Cluster(binary, etcdctl, home, port)
    with cluster.founded(), contextlib.ExitStack() as stack:
        endure(cluster, breakable, stack)
