#!/usr/bin/env python3
"""The continuous backup in a bucket of SeaweedFS: TLS, refusals, an outage, paged lists, a restore.

usage: buckets.py QUORATE_BINARY

Needs `weed` on PATH, and root: it runs in a network namespace of its own, on fixed ports.
"""
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path

from sites import Proxy

PATIENCE_SECONDS = 60
S3, S3_TLS, FILER, PROXY, SOURCE, RESTORED = 8333, 8334, 8888, 8400, 2379, 2479
KEY_ID, SECRET = "archiver", "a-secret-of-this-test"
# More than the 1,000 names of a page.
OLD_OBJECTS = 1050
# More than the 8 MiB of a part.
LARGE_VALUES, LARGE_BYTES = 75, 120_000


def wait_until(what: str, is_so: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        with contextlib.suppress(OSError):
            if is_so():
                return
        assert time.monotonic() < deadline, f"not within {PATIENCE_SECONDS} s: {what}"
        time.sleep(0.1)


@contextlib.contextmanager
def running(line: Sequence[object], log: str) -> Iterator[None]:
    with open(log, "wb") as out:
        process = subprocess.Popen([str(part) for part in line], stdout=out, stderr=out)
    try:
        yield
    except AssertionError:
        print(Path(log).read_text(errors="replace")[-2000:], file=sys.stderr)
        raise
    finally:
        process.kill()
        process.wait()


def filer(method: str, path: str, content: bytes | None = None) -> bool:
    """SeaweedFS's own API, which needs no signature."""
    with urllib.request.urlopen(urllib.request.Request(f"http://127.0.0.1:{FILER}/buckets/{path}", content, method=method), timeout=30):
        return True


@contextlib.contextmanager
def seaweed() -> Iterator[None]:
    identity = {"name": "archiver", "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}], "actions": ["Read", "Write", "List"]}
    Path("s3.json").write_text(json.dumps({"identities": [identity]}))
    Path("weed").mkdir()
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "s3.key", "-out", "s3.crt",
                    "-subj", "/CN=s3", "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"], check=True, capture_output=True)
    line = ["weed", "server", "-dir=weed", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=32",
            "-s3", "-s3.config=s3.json", f"-s3.port={S3}", f"-s3.port.https={S3_TLS}", "-s3.cert.file=s3.crt", "-s3.key.file=s3.key"]
    with running(line, "weed.log"):
        wait_until("SeaweedFS stores a file", lambda: filer("PUT", "backups/first", b"1"))
        yield


class Quorate:
    """Runs the binary in the current directory."""

    def __init__(self, binary: Path) -> None:
        self.binary = binary

    def attempt(self, *line: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.binary, *line], capture_output=True, text=True, timeout=PATIENCE_SECONDS, env={**os.environ, **variables})

    def ok(self, *line: str) -> str:
        result = self.attempt(*line)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def ctl(self, port: int, *line: str) -> str:
        return self.attempt("ctl", f"--endpoints=127.0.0.1:{port}", *line).stdout

    @contextlib.contextmanager
    def member(self, port: int, *flags: str) -> Iterator[None]:
        client = f"http://127.0.0.1:{port}"
        line = [self.binary, "server", "--tikv", *identity(port), f"--listen-client-urls={client}", f"--advertise-client-urls={client}",
                f"--listen-peer-urls=http://127.0.0.1:{port + 1}", *flags]
        with running(line, f"{port}.log"):
            yield

    def has_archived(self, target: str, moment: datetime) -> bool:
        """Whether one range of the keys, and one of the regions, reach that moment."""
        histories = json.loads(self.attempt("archive", "list", target, "-w", "json").stdout or '{"histories": [{}]}')["histories"]
        parts = [histories[0].get(part, []) for part in ("stretches", "regions")]
        assert all(len(ranges) <= 1 for ranges in parts), f"the archive has a gap: {histories}"
        return all(ranges and datetime.fromisoformat(ranges[0]["toTime"]) > moment for ranges in parts)


def identity(port: int) -> list[str]:
    peer = f"http://127.0.0.1:{port + 1}"
    return ["--name=m", f"--data-dir=m{port}", f"--initial-cluster=m={peer}", f"--initial-advertise-peer-urls={peer}"]


def check_refusals(quorate: Quorate) -> None:
    plain = f"s3://backups/prod?endpoint=http://127.0.0.1:{S3}"
    keys = {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET}
    wait_until("S3 is served", lambda: "holds no archive" in quorate.attempt("archive", "list", plain, **keys).stderr)
    for target, wrong, cause in [
        (plain, {"AWS_SECRET_ACCESS_KEY": "wrong"}, "the secret key is wrong"),
        (plain, {"AWS_ACCESS_KEY_ID": "stranger"}, "does not know the access key id"),
        (plain.replace("backups", "absent"), {}, "create the bucket"),
        (f"s3://backups/prod?endpoint=https://127.0.0.1:{S3_TLS}", {}, "certificate"),
    ]:
        error = quorate.attempt("archive", "list", target, **{**keys, **wrong}).stderr
        assert cause in error and SECRET not in error and "X-Amz" not in error, error


def check_archive(quorate: Quorate) -> None:
    Path("keys").write_text(f"[default]\naws_access_key_id = {KEY_ID}\naws_secret_access_key = {SECRET}\n")
    target = f"s3://backups/prod?credentials=keys&cacert=s3.crt&endpoint=https://127.0.0.1:{S3_TLS}"
    proxy, large = Proxy(PROXY, S3_TLS), os.urandom(LARGE_BYTES // 2).hex()
    with quorate.member(SOURCE, f"--archive-to={target.replace(str(S3_TLS), str(PROXY))}", "--archive-interval=200ms"):
        wait_until("the archive begins", lambda: quorate.has_archived(target, datetime.fromtimestamp(0, UTC)))
        proxy.is_cut = True
        for number in range(LARGE_VALUES):
            quorate.ok("ctl", f"--endpoints=127.0.0.1:{SOURCE}", "raw", "put", f"large{number}", large)
        assert quorate.ctl(SOURCE, "put", "key", "then") == "OK\n"
        wait_until("the doctor reports the outage", lambda: quorate.ctl(SOURCE, "doctor").count("archive-failing") >= 2)
        proxy.is_cut, resumed = False, datetime.now(UTC)
        wait_until("the archive catches up", lambda: quorate.has_archived(target, resumed))
        moment = datetime.now(UTC)
        assert quorate.ctl(SOURCE, "put", "key", "later") == "OK\n"
        quorate.ctl(SOURCE, "raw", "delete", "large0")
        wait_until("the moment is archived", lambda: quorate.has_archived(target, moment))
        assert "archive-failing" not in quorate.ctl(SOURCE, "doctor")
    proxy.close()
    assert SECRET not in Path(f"{SOURCE}.log").read_text() and "X-Amz" not in Path(f"{SOURCE}.log").read_text()
    history = json.loads(quorate.ok("archive", "list", target, "-w", "json"))["histories"][0]["name"]
    # These sort first, so the increments that count are on the second page.
    for number in range(1, OLD_OBJECTS):
        filer("PUT", f"backups/prod/{history}/regions/changes/{number:020}-{number - 1:020}", b"")
    quorate.ok("archive", "restore", target, "--to-time", moment.isoformat(), *identity(RESTORED))
    with quorate.member(RESTORED):
        wait_until("the regions are loaded", lambda: not Path(f"m{RESTORED}/member/quorate/restore.regions").exists())
        assert quorate.ctl(RESTORED, "get", "key") == "key\nthen\n"
        assert all(large in quorate.ctl(RESTORED, "raw", "get", f"large{number}") for number in (0, LARGE_VALUES - 1))


def run(binary: Path) -> bool:
    """Runs the checks in a new network namespace."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith("AWS_") and not name.lower().endswith("_proxy")}
    return subprocess.run(["unshare", "--net", sys.executable, __file__, binary, "inside"], env=variables, timeout=600).returncode == 0


def main() -> None:
    binary = Path(sys.argv[1]).resolve()
    if sys.argv[2:] != ["inside"]:
        sys.exit(0 if run(binary) else 1)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    with tempfile.TemporaryDirectory(prefix="quorate-buckets-") as home, contextlib.chdir(home), seaweed():
        check_refusals(Quorate(binary))
        check_archive(Quorate(binary))


if __name__ == "__main__":
    main()
