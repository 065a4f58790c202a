"""Gives one member of etcd and one of Quorate the same work, and compares how far each `etcd_*` counter has risen."""
import re
import subprocess
from pathlib import Path

from harness.processes import member_flags, until
from members import scratch
from shipping.programs import fetch, run, running

BOOK_PAGE = Path(__file__).resolve().parents[1] / "docs/book/metrics.md"
# Gauges that only rise, and whose steps do not depend on how entries are batched.
RISING_GAUGES = {"etcd_debugging_mvcc_total_put_size_in_bytes", "etcd_debugging_mvcc_current_revision"}
RANGES = "etcd_mvcc_range_total"
SWAP = 'mod("k1") > "0"\n\nput k1 swapped\n\nget k1\n\n'
FAILING_SWAP = 'mod("k1") = "1"\n\nput k1 swapped\n\nget k1\n\n'
READING = 'value("k1") = "swapped"\n\nget k1\nget k2\n\n\n'
SEVERAL = 'mod("k1") > "0"\nmod("k2") > "0"\n\nput a 1\nput --prev-kv b 2\ndel c\n\n\n'


def counts(url: str) -> dict[str, float]:
    """The sum of each family's series."""
    page = fetch(f"{url}/metrics")
    sums = dict.fromkeys([*re.findall(r"^# TYPE (etcd_\w+) counter$", page, re.MULTILINE), *RISING_GAUGES], 0.0)
    for name, value in re.findall(r"^(etcd_\w+)(?:\{.*\})? (\S+)$", page, re.MULTILINE):
        if name in sums:
            sums[name] += float(value)
    return sums


def work(etcdctl: Path, url: str) -> None:
    line = [etcdctl, f"--endpoints={url}", "--command-timeout=60s", "--dial-timeout=60s"]

    def ctl(words: str, given: str = "") -> str:
        return str(run(*line, *words.split(), input=given))

    for number in range(5):
        ctl(f"put k{number} value")
    for words in ("put k1 again --prev-kv", "get k1", "get k --prefix", "get absent --consistency=s", "del k0 --prev-kv", "del absent"):
        ctl(words)
    for transaction in (SWAP, FAILING_SWAP, READING, SEVERAL):
        ctl("txn", transaction)
    ctl("del k3 k9")
    # A lease's id is drawn, and its length on the wire varies, unless the gateway asks for one.
    fetch(f"{url}/v3/lease/grant", {"ID": 7, "TTL": 600})
    for words in ("put l1 v --lease=7", "put l2 v --lease=7", "lease keep-alive --once 7", "lease revoke 7"):
        ctl(words)
    with subprocess.Popen([*line, "watch", "l", "--prefix", "--rev=1"], stdout=subprocess.PIPE, text=True) as watch:
        try:
            assert watch.stdout is not None
            assert [watch.stdout.readline() for _ in range(12)].count("DELETE\n") == 2
        finally:
            watch.kill()


def rises(command: list[object], etcdctl: Path, port: int) -> dict[str, float]:
    """Both servers have the same URLs, and so the same ids in their replies."""
    url = f"http://127.0.0.1:{port}"
    peer = f"http://127.0.0.1:{port + 1}"
    with scratch("quorate-counters-") as home:
        flags = [*member_flags("m", f"{home}/data", url, peer), f"--initial-cluster=m={peer}"]
        with running(Path(home) / "log", *command, *flags):
            until(lambda: fetch(f"{url}/v3/kv/put", {"key": "AA=="}), "the member")
            before = counts(url)
            work(etcdctl, url)
            # etcd's probes and compactions count as ranges, as the book says.
            ranges = {RANGES: counts(url)[RANGES]}
            revision = int(counts(url)["etcd_debugging_mvcc_current_revision"])
            fetch(f"{url}/v3/kv/compaction", {"revision": revision, "physical": True})
            for page in ("health", "readyz", "livez", "metrics", "version"):
                fetch(f"{url}/{page}")
            return {name: count - before.get(name, 0) for name, count in (counts(url) | ranges).items()}


def check(etcd: Path, quorate: Path, etcdctl: Path, port: int) -> None:
    """Only the counters that the book lists may differ, or be missing."""
    theirs = rises([etcd], etcdctl, port)
    ours = rises([quorate, "server"], etcdctl, port)
    listed = BOOK_PAGE.read_text().split("## Counters that differ")[1]
    excused = [name.replace("*", ".*") for name in re.findall(r"`(etcd_[\w*]+)`", "".join(re.findall(r"^\|.*?\|", listed, re.MULTILINE)))]
    different = {name: (theirs.get(name, 0), ours.get(name, 0)) for name in theirs | ours if theirs.get(name, 0) != ours.get(name, 0)}
    print(f"counters={len(theirs | ours)} risen={sum(map(bool, theirs.values()))}, different (etcd, Quorate): {different}", flush=True)
    unlisted = [name for name in different if not any(re.fullmatch(pattern, name) for pattern in excused)]
    assert not unlisted, f"docs/book/metrics.md does not explain {unlisted}"
