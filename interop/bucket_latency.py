"""Times restores of 10,000 segments from a mock of S3 on loopback, which answers each request after 30 ms.

`buckets.py BINARY --latency OLD_BINARY` runs it. The old release writes the archive, so both can read it.
"""
import asyncio
import base64
import bisect
import contextlib
import http.client
import json
import os
import resource
import subprocess
import threading
import time
import urllib.parse
from pathlib import Path

from harness.processes import member_flags, spawn, until

SEGMENTS, LATENCY_SECONDS, PAGE_NAMES = 10_000, 0.03, 1000
S3, MEMBER = 8333, 2379
INTERVAL_MS = 10


class SlowBucket:
    """Serves the files of a directory as the bucket `slow`, for reading, and checks no signature."""

    def __init__(self, root: Path) -> None:
        self.objects = {str(path.relative_to(root)): path.read_bytes() for path in root.rglob("[!.]*") if path.is_file()}
        self.names = sorted(self.objects)
        self.requests = self.waiting = self.waiting_max = 0
        loop = asyncio.new_event_loop()
        self.server = loop.run_until_complete(asyncio.start_server(self.serve, "127.0.0.1", S3))
        threading.Thread(target=loop.run_forever, daemon=True).start()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                path, _, query = (await reader.readuntil(b"\r\n\r\n")).split(b" ", 2)[1].decode().partition("?")
                self.requests += 1
                self.waiting += 1
                self.waiting_max = max(self.waiting_max, self.waiting)
                await asyncio.sleep(LATENCY_SECONDS)
                self.waiting -= 1
                name = path.removeprefix("/slow").lstrip("/")
                body = self.objects.get(name) if name else self.page(dict(urllib.parse.parse_qsl(query)))
                status, body = (200, body) if body is not None else (404, b"<Error><Code>NoSuchKey</Code></Error>")
                writer.write(b"HTTP/1.1 %d X\r\ncontent-length: %d\r\n\r\n%s" % (status, len(body), body))

    def page(self, query: dict[str, str]) -> bytes:
        prefix = query.get("prefix", "")
        first = bisect.bisect_right(self.names, max(prefix, query.get("continuation-token", query.get("start-after", ""))))
        names = [name for name in self.names[first:first + PAGE_NAMES + 1] if name.startswith(prefix)]
        items = [f"<Contents><Key>{name}</Key><LastModified>2026-01-01T00:00:00Z</LastModified><ETag>e</ETag><Size>{len(self.objects[name])}</Size></Contents>"
                 for name in names[:PAGE_NAMES]]
        if len(names) > PAGE_NAMES:
            items.append(f"<NextContinuationToken>{names[-2]}</NextContinuationToken>")
        return f'<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">{"".join(items)}</ListBucketResult>'.encode()


def write_archive(binary: Path, archive: Path) -> None:
    """Puts keys at the pace of the archive's rounds, until enough segments have a change."""
    def changes() -> int:
        names = (path.name.split("-") for path in archive.glob("*/changes/[0-9]*"))
        return sum(int(last) > int(after) for last, _, after, _ in names)

    flags = member_flags("default", "source", f"http://127.0.0.1:{MEMBER}", f"http://127.0.0.1:{MEMBER + 1}")
    member = spawn([binary, "server", *flags, f"--archive-to={archive}", f"--archive-interval={INTERVAL_MS}ms"], "source.log")
    try:
        until(lambda: list(archive.glob("*/bases/[0-9]*")), "the archive has a full copy")
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", MEMBER)) as gateway:
            while (missing := SEGMENTS - changes()) > 0:
                for number in range(missing):
                    key = base64.b64encode(b"key%d" % number).decode()
                    gateway.request("POST", "/v3/kv/put", json.dumps({"key": key, "value": key}))
                    reply = gateway.getresponse().read()
                    assert b"revision" in reply, reply
                    time.sleep(INTERVAL_MS / 1000)
    finally:
        member.terminate()
        member.wait()


def measure(binaries: list[Path], archive: Path) -> None:
    """The first binary writes the archive, unless it exists."""
    if not archive.exists():
        write_archive(binaries[0], archive)
    bucket = SlowBucket(archive)
    for number, binary in enumerate(binaries):
        bucket.requests = bucket.waiting_max = 0
        begun, before = time.monotonic(), resource.getrusage(resource.RUSAGE_CHILDREN)
        line = [str(binary), "archive", "restore", f"s3://slow?endpoint=http://127.0.0.1:{S3}", "--to-latest", f"--data-dir=restored{number}"]
        result = subprocess.run(line, check=False, capture_output=True, text=True, env={**os.environ, "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"})
        assert result.returncode == 0, result.stderr
        seconds, after = time.monotonic() - begun, resource.getrusage(resource.RUSAGE_CHILDREN)
        cpu = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        assert bucket.requests >= SEGMENTS, bucket.requests
        print(f"{binary}: {seconds:.1f} s, {cpu:.1f} s of CPU, {bucket.requests} requests, {bucket.waiting_max} at a time\n{result.stdout}", flush=True)
