"""Runs the commands that fetch or build a program."""
import contextlib
import fcntl
import os
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

BUILD = Path(__file__).resolve().parent.parent / ".build"
BUILD_SECONDS = 3600
# Names the network namespace that reaches the package registries, for a job that has one of its own.
OUTER_NETWORK = "INTEROP_OUTER_NETWORK"


def build(folder: Path, *command: str | Path, env: Mapping[str, str] | None = None) -> str:
    """Returns the command's standard output. Its priority is below that of other jobs' servers."""
    outer = os.environ.get(OUTER_NETWORK)
    line = [*(["nsenter", f"--net={outer}"] if outer else []), "nice", "-n", "10", *command]
    with locked(f"in-{folder.name}"):
        done = subprocess.run(line, cwd=folder, env=env, check=True, stdout=subprocess.PIPE, text=True,
                              timeout=BUILD_SECONDS)
    return done.stdout


@contextlib.contextmanager
def locked(name: str) -> Iterator[None]:
    """Keeps two jobs from making the same files at once."""
    folder = BUILD / "locks"
    folder.mkdir(parents=True, exist_ok=True)
    with open(folder / name, "w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield
