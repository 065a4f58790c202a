#!/usr/bin/env python3
"""The continuous backup in a bucket.

SeaweedFS: TLS, refusals, an outage, paged lists, a restore, the retention.
MinIO: object lock, a session token that is limited to a prefix and may not delete, a policy that demands encryption.

Needs `weed` and `minio` on PATH, and root: it runs in a network namespace of its own, on fixed ports.
"""
import argparse
import base64
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import bucket_latency
from harness import minio
from harness.processes import listen_flags, until
from sites import Proxy

PATIENCE_SECONDS = 90
S3, S3_TLS, FILER, PROXY, SOURCE, RESTORED, BRIEF = 8333, 8334, 8888, 8400, 2379, 2479, 2579
LOCKED, UNLOCKED = 2679, 2779
TARGET = f"s3://backups/prod?credentials=keys&cacert=s3.crt&endpoint=https://127.0.0.1:{S3_TLS}"
KEY_ID, READER_ID, SECRET = "archiver", "reader", "a-secret-of-this-test"
# More than the 1,000 names of a page.
OLD_OBJECTS = 1050
# More than the 8 MiB of a part, also after compression.
LARGE = [base64.b64encode(os.urandom(96_000)).decode() for _ in range(90)]


@contextlib.contextmanager
def running(line: Sequence[object], log: str, **variables: str) -> Iterator[None]:
    with open(log, "wb") as out:
        process = subprocess.Popen([str(part) for part in line], stdout=out, stderr=out, env={**os.environ, **variables})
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
    reader = {"name": "reader", "credentials": [{"accessKey": READER_ID, "secretKey": SECRET}], "actions": ["Read", "List"]}
    Path("s3.json").write_text(json.dumps({"identities": [identity, reader]}))
    Path("weed").mkdir()
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "s3.key", "-out", "s3.crt",
                    "-subj", "/CN=s3", "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"], check=True, capture_output=True)
    line = ["weed", "server", "-dir=weed", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=64", "-volume.max=32",
            "-master.raftHashicorp", "-master.electionTimeout=500ms", "-master.heartbeatInterval=100ms", "-s3.port.iceberg=0", "-s3", "-s3.config=s3.json",
            f"-s3.port={S3}", f"-s3.port.https={S3_TLS}", "-s3.cert.file=s3.crt", "-s3.key.file=s3.key"]
    with running(line, "weed.log"):
        until(lambda: filer("PUT", "backups/first", b"1"), "SeaweedFS stores a file")
        yield


class Quorate:
    """Runs the binary in the current directory."""

    def __init__(self, binary: Path) -> None:
        self.binary = binary

    def attempt(self, *line: str, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.binary, *line], check=False, capture_output=True, text=True, timeout=PATIENCE_SECONDS, env={**os.environ, **variables})

    def ok(self, *line: str) -> str:
        result = self.attempt(*line)
        assert result.returncode == 0, result.stderr
        return result.stdout

    def ctl(self, port: int, *line: str) -> str:
        return self.attempt("ctl", f"--endpoints=127.0.0.1:{port}", *line).stdout

    @contextlib.contextmanager
    def member(self, port: int, *flags: str) -> Iterator[None]:
        client = f"http://127.0.0.1:{port}"
        line = [self.binary, "server", "--tikv", *identity(port), *listen_flags(client, f"http://127.0.0.1:{port + 1}"), *flags]
        with running(line, f"{port}.log"):
            yield

    def history(self, target: str) -> dict[str, Any]:
        """The newest one; empty if there is none yet."""
        history: dict[str, Any] = json.loads(self.attempt("archive", "list", target, "-w", "json").stdout or '{"histories": [{}]}')["histories"][-1]
        return history

    def has_archived(self, target: str, moment: datetime) -> bool:
        """Whether one range of the keys, and one of the regions, reach that moment."""
        history = self.history(target)
        parts = [history.get(part, []) for part in ("stretches", "regions")]
        assert all(len(ranges) <= 1 for ranges in parts), f"the archive has a gap: {history}"
        return all(ranges and datetime.fromisoformat(ranges[0]["toTime"]) > moment for ranges in parts)


def identity(port: int) -> list[str]:
    peer = f"http://127.0.0.1:{port + 1}"
    return ["--name=m", f"--data-dir=m{port}", f"--initial-cluster=m={peer}", f"--initial-advertise-peer-urls={peer}"]


def check_refusals(quorate: Quorate) -> None:
    plain = f"s3://backups/prod?endpoint=http://127.0.0.1:{S3}"
    keys = {"AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET}
    until(lambda: "holds no archive" in quorate.attempt("archive", "list", plain, **keys).stderr, "S3 is served")
    for target, wrong, cause in [
        (plain, {"AWS_SECRET_ACCESS_KEY": "wrong"}, "the secret key is wrong"),
        (plain, {"AWS_ACCESS_KEY_ID": "stranger"}, "does not know the access key id"),
        (plain.replace("backups", "absent"), {}, "create the bucket"),
        (f"s3://backups/prod?endpoint=https://127.0.0.1:{S3_TLS}", {}, "certificate"),
    ]:
        error = quorate.attempt("archive", "list", target, **{**keys, **wrong}).stderr
        assert cause in error and SECRET not in error and "X-Amz" not in error, error


def write_keys(key_id: str) -> None:
    Path("keys.new").write_text(f"[default]\naws_access_key_id = {key_id}\naws_secret_access_key = {SECRET}\n")
    Path("keys.new").replace("keys")


def check_outages(quorate: Quorate, proxy: Proxy, is_silent: bool) -> None:
    """The cluster serves through each, and the archive catches up without a gap."""
    def recovers(cause: str, repair: Callable[[], object]) -> None:
        assert quorate.ctl(SOURCE, "put", "key", "then") == "OK\n"
        until(lambda: quorate.ctl(SOURCE, "doctor").count(cause) >= 2, f"the doctor reports {cause!r} of the keys and of the regions")
        repair()
        resumed = datetime.now(UTC)
        until(lambda: quorate.has_archived(TARGET, resumed), "the archive catches up")

    proxy.is_cut = True
    for number, value in enumerate(LARGE):
        quorate.ok("ctl", f"--endpoints=127.0.0.1:{SOURCE}", "raw", "put", f"large{number}", value)
    recovers("(attempts: ", lambda: setattr(proxy, "is_cut", False))
    write_keys(READER_ID)
    recovers("403 AccessDenied", lambda: write_keys(KEY_ID))
    if is_silent:
        proxy.passes = lambda: False
        recovers("the target is slow", lambda: setattr(proxy, "passes", lambda: True))


def check_archive(quorate: Quorate, is_silent: bool) -> datetime:
    """Returns a moment that is archived."""
    write_keys(KEY_ID)
    proxy = Proxy(PROXY, S3_TLS)
    with quorate.member(SOURCE, f"--archive-to={TARGET.replace(str(S3_TLS), str(PROXY))}", "--archive-interval=200ms"):
        until(lambda: quorate.has_archived(TARGET, datetime.fromtimestamp(0, UTC)), "the archive begins")
        check_outages(quorate, proxy, is_silent)
        moment = datetime.now(UTC)
        quorate.ok("ctl", f"--endpoints=127.0.0.1:{SOURCE}", "put", "key", "later")
        quorate.ok("ctl", f"--endpoints=127.0.0.1:{SOURCE}", "raw", "delete", "large0")
        deleted = datetime.now(UTC)
        until(lambda: quorate.has_archived(TARGET, deleted), "the deletion is archived")
        until(lambda: "archive-failing" not in quorate.ctl(SOURCE, "doctor"), "the doctor is content")
    proxy.close()
    log = Path(f"{SOURCE}.log").read_text()
    assert SECRET not in log and "X-Amz" not in log
    return moment


def check_restore(quorate: Quorate, moment: datetime) -> None:
    # These sort first, so the increments that count are on the second page.
    history = quorate.history(TARGET)["name"]
    for number in range(1, OLD_OBJECTS):
        filer("PUT", f"backups/prod/{history}/regions/changes/{number:020}-{number - 1:020}", b"")
    assert filer("GET", f"backups/prod/{history}/regions/parts/"), "no increment has a part"
    write_keys(READER_ID)
    quorate.ok("archive", "restore", TARGET, "--to-time", moment.isoformat(), *identity(RESTORED))
    with quorate.member(RESTORED, "--archive-to=again", "--archive-interval=200ms"):
        until(lambda: not Path(f"m{RESTORED}/member/quorate/restore.regions").exists(), "the regions are loaded")
        assert quorate.ctl(RESTORED, "get", "key") == "key\nthen\n"
        assert all(LARGE[number] in quorate.ctl(RESTORED, "raw", "get", f"large{number}") for number in (0, len(LARGE) - 1))
        until(lambda: quorate.history("again").get("regions"), "the restored cluster is archived")
    assert "goes on after a gap" not in Path(f"{RESTORED}.log").read_text(), "the regions were archived before they were loaded"


def check_retention(quorate: Quorate) -> None:
    write_keys(KEY_ID)
    target = TARGET.replace("prod", "brief")
    starts: set[str] = set()

    def has_moved() -> bool:
        starts.update(stretch["fromTime"] for stretch in quorate.history(target).get("regions", [])[:1])
        return len(starts) > 1

    with quorate.member(BRIEF, f"--archive-to={target}", "--archive-interval=200ms", "--archive-base-interval=1s", "--archive-retention=1s"):
        until(has_moved, "the oldest copy of the regions is removed")
    quorate.ok("archive", "restore", target, "--to-latest", "--data-dir=latest")


def check_minio(quorate: Quorate) -> None:
    until(lambda: minio.create_locked_bucket("locked"), "MinIO creates a bucket")
    objects = "arn:aws:s3:::locked/prod/*"
    Path("session").write_text(minio.session_keys([
        {"Effect": "Allow", "Action": ["s3:ListBucket"], "Resource": ["arn:aws:s3:::locked"], "Condition": {"StringLike": {"s3:prefix": ["prod/*"]}}},
        {"Effect": "Allow", "Action": ["s3:GetObject", "s3:PutObject"], "Resource": [objects]},
        {"Effect": "Deny", "Action": ["s3:PutObject"], "Resource": [objects], "Condition": {"Null": {"s3:x-amz-server-side-encryption": [True]}}},
    ]))
    plain = f"s3://locked/prod?credentials=session&endpoint=http://127.0.0.1:{minio.PORT}"
    assert "403 AccessDenied" in quorate.attempt("archive", "list", plain.replace("prod", "other")).stderr
    with quorate.member(LOCKED, f"--archive-to={plain}", "--archive-interval=200ms"):
        until(lambda: "add sse=AES256" in quorate.ctl(LOCKED, "doctor"), "the doctor names the remedy")
    target = f"{plain}&sse=aws:kms&sse-kms-key=backups"
    with quorate.member(LOCKED, f"--archive-to={target}", "--archive-interval=200ms", "--archive-base-interval=1s", "--archive-retention=1s"):
        until(lambda: minio.request("GET", "/locked?prefix=prod").count("/regions/bases/") > 3, "copies outlive their retention")
        quorate.ok("ctl", f"--endpoints=127.0.0.1:{LOCKED}", "put", "key", "locked")
        written = datetime.now(UTC)
        until(lambda: quorate.has_archived(target, written), "the key is archived")
        until(lambda: "archive-failing" not in quorate.ctl(LOCKED, "doctor"), "keys that may not delete are no failure")
    marker = minio.request("HEAD", f"/locked/prod/histories/{quorate.history(target)['name']}")
    assert "aws:kms" in marker and "COMPLIANCE" in marker, marker
    quorate.ok("archive", "restore", plain, "--to-latest", *identity(UNLOCKED))
    with quorate.member(UNLOCKED):
        until(lambda: quorate.ctl(UNLOCKED, "get", "key") == "key\nlocked\n", "the key is restored")


def inside(words: list[str], seconds: int | None) -> bool:
    """Runs this script in a new network namespace."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith("AWS_") and not name.lower().endswith("_proxy")}
    line = ["unshare", "--net", sys.executable, __file__, *words, "--inside"]
    return subprocess.run(line, check=False, env=variables, timeout=seconds).returncode == 0


def run(binary: Path) -> bool:
    return inside([str(binary)], 900)


def main() -> None:
    def path(text: str) -> Path:
        return Path(text).resolve()

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=path)
    parser.add_argument("--only", choices=["seaweedfs", "minio"])
    parser.add_argument("--silent", action="store_true", help="the server also stops answering, which takes half a minute more")
    parser.add_argument("--latency", type=path, nargs="*", metavar="OLD_BINARY", help="instead, time restores of 10,000 segments with 30 ms for each request")
    parser.add_argument("--archive", type=path, help="with --latency: keep the segments in this directory, and use them again")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.inside:
        sys.exit(0 if inside(sys.argv[1:], None) else 1)
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    quorate = Quorate(options.binary)
    with tempfile.TemporaryDirectory(prefix="quorate-buckets-") as home, contextlib.chdir(home):
        if options.latency is not None:
            bucket_latency.measure([*options.latency, options.binary], options.archive or Path(home, "archive"))
            return
        if options.only != "minio":
            with seaweed():
                check_refusals(quorate)
                check_restore(quorate, check_archive(quorate, options.silent))
                check_retention(quorate)
        if options.only != "seaweedfs":
            with running(["minio", "server", f"--address=127.0.0.1:{minio.PORT}", "--certs-dir=certs", "minio"], "minio.log", **minio.VARIABLES):
                check_minio(quorate)


if __name__ == "__main__":
    main()
