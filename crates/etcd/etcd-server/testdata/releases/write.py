"""Has a release write its fixtures: write.py PROGRAM ETCDCTL DIRECTORY.

DIRECTORY gets the data directories `lone` (killed), `m0` (stopped), `m1` (killed) and `m2` (killed,
after it installed a snapshot), a backup of `lone`, and what the release said of them. Files are
compressed, and log segments lose their unused end.
"""

import gzip
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

PROGRAM, ETCDCTL, TARGET = sys.argv[1], sys.argv[2], Path(sys.argv[3])
PORTS = {"m0": 23410, "m1": 23412, "m2": 23414}
CLUSTER = ",".join(f"{name}=http://127.0.0.1:{port + 1}" for name, port in PORTS.items())
CUT_OFTEN = ["--snapshot-count=8", "--snapshot-catchup-entries=2"]
# Longer than the time between two checkpoints of the state.
CHECKPOINT_SECONDS = 7
PAGE = 4096
started: list[subprocess.Popen[bytes]] = []


def start(directory: Path, name: str, cluster: str, more: list[str]) -> subprocess.Popen[bytes]:
    client, peer = (f"http://127.0.0.1:{PORTS[name] + offset}" for offset in (0, 1))
    advertised = dict(member.split("=") for member in cluster.split(","))[name]
    flags = [f"--name={name}", f"--data-dir={directory}", f"--initial-cluster={cluster}"]
    flags += [f"--listen-client-urls={client}", f"--advertise-client-urls={client}"]
    flags += [f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={advertised}"]
    with directory.with_suffix(".log").open("ab") as log:
        started.append(subprocess.Popen([PROGRAM, "server", *flags, *more], stderr=log))
    return started[-1]


def ctl(*words: str, at: str = "m0", given: str = "") -> str:
    command = [ETCDCTL, f"--endpoints=127.0.0.1:{PORTS[at]}", "--command-timeout=30s", *words]
    return subprocess.run(command, input=given, capture_output=True, text=True, check=True).stdout


def wait_until(is_so: Callable[[], object]) -> None:
    for _ in range(100):
        try:
            if is_so():
                return
        except subprocess.CalledProcessError:
            pass
        time.sleep(0.3)
    sys.exit("the members did not get there")


def hash_kv(at: str = "m0") -> str:
    found = json.loads(ctl("endpoint", "hashkv", "-w", "json", at=at))[0]["HashKV"]
    return f"{found['header']['revision']} {found['compact_revision']} {found['hash']}\n"


def before_checkpoint() -> None:
    lease = ctl("lease", "grant", "3600").split()[1]
    ctl("put", "held", "by a lease", f"--lease={lease}")
    for key, value in [("a", "1"), ("b", "1"), *[("often", str(n)) for n in range(12)], ("a", "2")]:
        ctl("put", key, value)
    ctl("compact", "10")
    time.sleep(CHECKPOINT_SECONDS)


def after_checkpoint() -> None:
    ctl("txn", given='value("a") = "2"\n\nput a 3\ndel b\n\nget a\n\n')
    ctl("lease", "revoke", ctl("lease", "grant", "60").split()[1])
    ctl("alarm", "disarm")
    ctl("put", "often", "last")


def keep(source: Path, target: Path) -> None:
    content = source.read_bytes()
    if source.suffix == ".wal":
        content = content[: (len(content.rstrip(b"\0")) // PAGE + 2) * PAGE]
    target.parent.mkdir(parents=True, exist_ok=True)
    Path(f"{target}.gz").write_bytes(gzip.compress(content, mtime=0))


def keep_directory(directory: Path) -> None:
    for path in directory.rglob("*"):
        if path.is_file() and path.name != "LOCK":
            keep(path, TARGET / path.relative_to(directory.parent))


def lone(home: Path) -> None:
    member = start(home / "lone", "m0", "m0=http://m0:2380", [])
    wait_until(lambda: ctl("endpoint", "health") is not None)
    own = [PROGRAM, "ctl", f"--endpoints=127.0.0.1:{PORTS['m0']}", "upgrade"]
    if subprocess.run([*own, "status"], capture_output=True, check=False).returncode == 0:
        subprocess.run([*own, "finalize", "3"], check=True)
        ctl("role", "add", "reader")
        ctl("user", "add", "alice", "--no-password")
    before_checkpoint()
    after_checkpoint()
    ctl("snapshot", "save", str(home / "backup.db"))
    keep(home / "backup.db", TARGET / "backup.db")
    (TARGET / "hashkv.txt").write_text(hash_kv())
    member.kill()
    member.wait()
    keep_directory(home / "lone")
    with (TARGET / "requests.jsonl").open("wb") as out:
        subprocess.run([PROGRAM, "log", "requests", "--json", home / "lone"], stdout=out, check=True)


def three(home: Path) -> None:
    members = [start(home / name, name, CLUSTER, CUT_OFTEN) for name in PORTS]
    wait_until(lambda: all(ctl("endpoint", "health", at=name) is not None for name in PORTS))
    members[2].kill()
    members[2].wait()
    wait_until(lambda: ctl("endpoint", "health") is not None)
    before_checkpoint()
    members[2] = start(home / "m2", "m2", CLUSTER, CUT_OFTEN)
    wait_until(lambda: hash_kv("m2") == hash_kv())
    if "received a snapshot" not in (home / "m2.log").read_text():
        sys.exit("m2 got no snapshot")
    after_checkpoint()
    wait_until(lambda: len({hash_kv(name) for name in PORTS}) == 1)
    (TARGET / "hashkv-three.txt").write_text(hash_kv())
    members[0].terminate()
    members[0].wait()
    for member in members:
        member.kill()
        member.wait()
    for name in PORTS:
        keep_directory(home / name)


with tempfile.TemporaryDirectory() as scratch:
    try:
        lone(Path(scratch))
        three(Path(scratch))
    finally:
        for process in started:
            process.kill()
            process.wait()
