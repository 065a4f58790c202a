"""Writes new keys at each member all the while, and logs how each attempt ended. `Attempts` reads that log.

usage: writer.py LOG CERTIFICATES URL...

It ends with its input. The directory CERTIFICATES has ca.crt, healthcheck-client.crt and its key, for https.
"""
import base64
import http.client
import itertools
import json
import os
import ssl
import sys
import threading
import time
import urllib.parse
from dataclasses import dataclass
from pathlib import Path

PREFIX = "/writer/"
INTERVAL_SECONDS = 0.1
TIMEOUT_SECONDS = 3


@dataclass(frozen=True)
class Attempt:
    ended: float
    member: int
    # `acknowledged`, `refused` if nothing listens, or `failed`.
    outcome: str
    key: str


@dataclass(frozen=True)
class Attempts:
    """In the order of their ends."""

    rows: list[Attempt]

    @staticmethod
    def read(log: Path, since: float = 0) -> Attempts:
        # The last line may be unfinished.
        lines = (line.split() for line in log.read_text().split("\n")[:-1])
        rows = [Attempt(float(ended), int(member), outcome, key) for ended, member, outcome, key in lines if float(ended) >= since]
        return Attempts(sorted(rows, key=lambda row: row.ended))

    def acknowledged(self) -> list[Attempt]:
        return [row for row in self.rows if row.outcome == "acknowledged"]

    def longest_pause(self, began: float) -> float:
        """The most seconds in which no member acknowledged a write, up to the last that was."""
        times = [began, *(row.ended for row in self.acknowledged())]
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    def most_down(self) -> int:
        """How many members were down at one moment: each refused a connection before it, and the next one too.

        Unlike a pause, this finds a brief loss of the majority, and a busy machine cannot cause it.
        """
        changes = []
        for member in {row.member for row in self.rows}:
            own = (row for row in self.rows if row.member == member)
            for is_down, run in itertools.groupby(own, key=lambda row: row.outcome == "refused"):
                if is_down:
                    times = [row.ended for row in run]
                    changes += [(times[0], 1), (times[-1], -1)]
        return max(itertools.accumulate(change for _, change in sorted(changes)), default=0)


def connection_to(url: str, certificates: Path) -> http.client.HTTPConnection:
    parts = urllib.parse.urlsplit(url)
    if parts.scheme == "http":
        return http.client.HTTPConnection(parts.netloc, timeout=TIMEOUT_SECONDS)
    context = ssl.create_default_context(cafile=certificates / "ca.crt")
    context.load_cert_chain(certificates / "healthcheck-client.crt", certificates / "healthcheck-client.key")
    return http.client.HTTPSConnection(parts.netloc, timeout=TIMEOUT_SECONDS, context=context)


def put(connection: http.client.HTTPConnection, key: str) -> str:
    """The value is the key. A closed connection opens again by itself."""
    encoded = base64.b64encode(key.encode()).decode()
    try:
        connection.request("POST", "/v3/kv/put", json.dumps({"key": encoded, "value": encoded}))
        response = connection.getresponse()
        return "acknowledged" if b'"revision"' in response.read() and response.status == 200 else "failed"
    except (OSError, http.client.HTTPException) as error:
        connection.close()
        return "refused" if isinstance(error, ConnectionRefusedError) else "failed"


def write(log: int, member: int, connection: http.client.HTTPConnection) -> None:
    while True:
        key = f"{PREFIX}{member}/{time.monotonic_ns()}"
        outcome = put(connection, key)
        os.write(log, f"{time.monotonic():.3f} {member} {outcome} {key}\n".encode())
        time.sleep(INTERVAL_SECONDS)


def main(log: str, certificates: str, *urls: str) -> None:
    file = os.open(log, os.O_WRONLY | os.O_APPEND)
    for member, url in enumerate(urls):
        threading.Thread(target=write, args=(file, member, connection_to(url, Path(certificates))), daemon=True).start()
    sys.stdin.read()


if __name__ == "__main__":
    main(*sys.argv[1:])
