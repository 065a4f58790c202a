"""Starts members, and waits for conditions."""
import subprocess
import time
import urllib.error
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

# Only a failing check waits this long, so it allows for a busy machine.
PATIENCE_SECONDS = 180
PAUSE_SECONDS_MIN = 0.05
PAUSE_SECONDS_MAX = 0.25


def listen_flags(client: str, peer: str) -> list[str]:
    """The URLs of a member, without the one that belongs to its identity."""
    return [f"--listen-client-urls={client}", f"--advertise-client-urls={client}", f"--listen-peer-urls={peer}"]


def member_flags(name: str, directory: str | Path, client: str, peer: str) -> list[str]:
    """The name, directory and URLs of a member of etcd or Quorate."""
    identity = [f"--name={name}", f"--data-dir={directory}", f"--initial-advertise-peer-urls={peer}"]
    return identity + listen_flags(client, peer)


def spawn(line: Iterable[object], log: str | Path, **options: Any) -> subprocess.Popen[bytes]:
    """Starts a process that appends its output to `log`."""
    with open(log, "ab") as file:
        words = [str(word) for word in line]
        return subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=file, stderr=file, **options)


def until[Found](holds: Callable[[], Found], what: str, seconds: float = PATIENCE_SECONDS,
                 ignoring: tuple[type[Exception], ...] = (OSError,)) -> Found:
    """Returns the first true result of `holds`. By default a failed request means "not yet"."""
    deadline = time.monotonic() + seconds
    pause = PAUSE_SECONDS_MIN
    last = ""
    while True:
        try:
            if found := holds():
                return found
        except ignoring as error:
            body = error.read().decode(errors="replace") if isinstance(error, urllib.error.HTTPError) else ""
            last = f"; the last error: {error} {body}"
        assert time.monotonic() < deadline, f"timed out after {seconds} s: {what}{last}"
        time.sleep(pause)
        pause = min(1.2 * pause, PAUSE_SECONDS_MAX)
