"""A real member lies to three honest ones, first as their leader. They go on serving, count it, and stay alike and small."""
import json
import re
import statistics
import subprocess
import time
import urllib.request
from pathlib import Path

from harness.processes import until

from .faults import WAIT_SECONDS, Cluster

REFUSALS = ("bad_signature", "truncated", "wrong_cluster", "replayed", "request", "cost", "deferred")
MEMORY_MB_MAX = 1500
PATIENCE_SECONDS = 5 * WAIT_SECONDS


def refusals(cluster: Cluster, members: list[int], peer: int) -> set[str]:
    pages = "".join(urllib.request.urlopen(f"{cluster.client(member)}/metrics", timeout=WAIT_SECONDS).read().decode() for member in members)
    return set(re.findall(rf'^quorate_bft_refusals_total{{kind="(\w+)",peer="{peer:x}"}}', pages, re.MULTILINE))


def peak_mb(process: subprocess.Popen[bytes]) -> int:
    return int(Path(f"/proc/{process.pid}/status").read_text().split("VmHWM:")[1].split()[0]) >> 10


def write(cluster: Cluster, member: int) -> float:
    """The seconds until the member has applied a put. On a slow machine each may take longer than a request may wait."""
    # Read as base64, the key lies above all of the liar's.
    begun, key = time.monotonic(), f"zzzz{cluster.written:08}"

    def call(method: str, request: dict[str, object]) -> bytes:
        try:
            return bytes(urllib.request.urlopen(f"{cluster.client(member)}/v3/kv/{method}", json.dumps(request).encode(), timeout=WAIT_SECONDS).read())
        except OSError:
            return b""

    until(lambda: call("put", {"key": key}) or key.encode() in call("range", {"key": key, "serializable": True}), f"n{member} commits nothing")
    cluster.written += 1
    return time.monotonic() - begun


def endure(cluster: Cluster, breakable: Path, seconds: int) -> None:
    ids = {int(one["name"][1:]): one["ID"] for one in json.loads(cluster.ctl("member list -w json"))["members"]}
    liar, *honest = sorted(ids, key=lambda member: ids[member])
    cluster.kill(*ids)
    with open(cluster.home / f"n{liar}.log", "ab") as log:
        cluster.running[liar] = subprocess.Popen([str(breakable), *cluster.line(liar)[1:], "--break=lies"], stdout=log, stderr=log)
    cluster.start(*honest)
    for member in honest:
        write(cluster, member)
    begun, took = time.monotonic(), [write(cluster, honest[0])]
    while (missing := set(REFUSALS) - refusals(cluster, honest, ids[liar])) or time.monotonic() < begun + seconds:
        assert time.monotonic() < begun + seconds + PATIENCE_SECONDS, f"never counted: {missing}"
        took.append(write(cluster, honest[len(took) % 3]))
    peak = max(peak_mb(cluster.running[member]) for member in honest)
    print(f"{len(took)} puts beside a liar in {time.monotonic() - begun:.0f} s: median {1000 * statistics.median(took):.0f} ms, "
          f"slowest {1000 * max(took):.0f} ms; peak memory {peak} MB", flush=True)
    assert peak < MEMORY_MB_MAX, f"{peak} MB"
    # The others replay what the liar has committed.
    cluster.kill(*ids)
    cluster.start(*honest)
    for member in honest:
        write(cluster, member)
    for member in honest:
        keys = json.loads(cluster.ctl("get \x7f --from-key --keys-only -w json", member))["kvs"]
        assert len(keys) == cluster.written, f"n{member} has {len(keys)} of {cluster.written} keys"
    # Members compare their whole state at each checkpoint, and one that differs stops.
    height = max(cluster.metric(member, "quorate_bft_height") for member in honest)
    until(lambda: all(cluster.metric(member, "quorate_bft_certified_height") > height for member in honest), "no checkpoint is certified")


def run(binary: Path, breakable: Path, etcdctl: Path, home: Path, port: int, seconds: int) -> None:
    cluster = Cluster(binary, etcdctl, home, port)
    with cluster.founded():
        endure(cluster, breakable, seconds)
