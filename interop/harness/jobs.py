"""Runs jobs, one after another or side by side in network namespaces."""
import contextlib
import os
import queue
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .builds import BUILD, OUTER_NETWORK

JOB_SECONDS_MAX = 3600
# Before a release, `kubeadm` runs its four parts, `differential` ten times the requests against three releases, and `upgrade`
# builds every earlier release.
LONGER_SECONDS_MAX = dict.fromkeys(("kubeadm", "differential", "upgrade"), 3 * JOB_SECONDS_MAX)
ISOLATED = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]

Results = list[tuple[str, bool]]


def run_here(job: str, checks: Callable[[], Iterable[tuple[str, bool]]]) -> Results:
    """Runs a job in this process. An exception fails that job alone."""
    results: Results = []
    try:
        for name, passed in checks():
            print(f"{'ok' if passed else 'FAILED'}: {name}", flush=True)
            results.append((name, bool(passed)))
    except (Exception, SystemExit):  # noqa: BLE001
        traceback.print_exc()
        results.append((job, False))
    return results


def can_isolate() -> bool:
    return subprocess.run(["env", *ISOLATED, "true"], check=False, capture_output=True).returncode == 0


def run_side_by_side(jobs: list[str], heavy: Collection[str], lanes: int, command: list[str]) -> Results:
    """Runs `command --inside JOB FILE` for each job. The heavy ones share a lane, so no two of them overlap."""
    light: queue.SimpleQueue[str] = queue.SimpleQueue()
    for job in jobs:
        if job not in heavy:
            light.put(job)

    def lane(first: list[str]) -> Results:
        results = [result for job in first for result in run_isolated(job, command)]
        with contextlib.suppress(queue.Empty):
            while True:
                results += run_isolated(light.get_nowait(), command)
        return results

    firsts = [[job for job in jobs if job in heavy], *([] for _ in range(lanes - 1))]
    with ThreadPoolExecutor(lanes) as pool:
        return [result for results in pool.map(lane, firsts) for result in results]


def run_isolated(job: str, command: list[str]) -> Results:
    """Keeps the job's output in .build/logs, and prints it if the job fails."""
    log = BUILD / "logs" / f"{job}.log"
    log.parent.mkdir(parents=True, exist_ok=True)
    environment = os.environ | {OUTER_NETWORK: f"/proc/{os.getpid()}/ns/net", "PYTHONUNBUFFERED": "1"}
    began = time.monotonic()
    with tempfile.NamedTemporaryFile("r") as file, log.open("w") as output:
        line = ["timeout", str(LONGER_SECONDS_MAX.get(job, JOB_SECONDS_MAX)), *ISOLATED, *command, "--inside", job, file.name]
        process = subprocess.Popen(line, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        _, status, usage = os.wait4(process.pid, 0)
        # `timeout` leads a process group, in which a failed job may have left servers.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        results = [(row[2:], row[0] == "1") for row in file.read().splitlines()]
    if status != 0:
        results.append((f"{job} (ended with {os.waitstatus_to_exitcode(status)})", False))
    failed = sum(not passed for _, passed in results)
    cost = f"{time.monotonic() - began:.0f} s, {usage.ru_utime + usage.ru_stime:.0f} s of CPU"
    details = log.read_text(errors="replace") if failed else ""
    sys.stdout.write(f"{details}-- {job}: {len(results) - failed} of {len(results)} checks hold ({cost})\n")
    sys.stdout.flush()
    return results


def save(results: Results, path: Path) -> None:
    """Writes what `run_isolated` reads."""
    path.write_text("".join(f"{passed:d} {name}\n" for name, passed in results))
