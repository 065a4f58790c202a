"""Finding, running and waiting for the programs that these checks drive."""
import base64
import contextlib
import json
import os
import shutil
import subprocess
import traceback
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGING = ROOT / "packaging"
WAIT_SECONDS = 180


def passes(check, *arguments):
    try:
        check(*arguments)
    except (AssertionError, OSError, subprocess.SubprocessError):
        traceback.print_exc()
        return False
    return True


def need(package, *programs):
    for program in programs:
        assert shutil.which(program), f"{program} is not on PATH: install {package}"


def run(*command, check=True, timeout=WAIT_SECONDS, **options):
    """What it prints, on either stream."""
    line = [str(part) for part in command]
    done = subprocess.run(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=timeout, **options)
    assert done.returncode == 0 or not check, f"{' '.join(line)}: exit {done.returncode}\n{done.stdout[-4000:]}"
    return done.stdout.strip()


def run_block(block, cwd, before=(), **variables):
    """Commands of the book, as they stand there."""
    run(*before, "bash", "-exc", block, cwd=cwd, env=os.environ | {"SRC": ROOT, **variables}, timeout=2 * WAIT_SECONDS)


@contextlib.contextmanager
def running(log, *command, **options):
    """A process beside the check. The end of its log is shown if the check fails."""
    with open(log, "ab") as file:
        process = subprocess.Popen([str(part) for part in command], stdin=subprocess.DEVNULL, stdout=file, stderr=file, **options)
    try:
        yield process
    except Exception:
        show_end(log)
        raise
    finally:
        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(20)
        process.kill()
        process.wait()


def show_end(log):
    print(f"--- {log.name}", *(line[:300] for line in log.read_text(errors="replace").splitlines()[-10:]), sep="\n", flush=True)


def fetch(url, body=None, headers=None, method=None, timeout=30, **options):
    request = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), headers or {}, method=method)
    with urllib.request.urlopen(request, timeout=timeout, **options) as response:
        return response.read().decode()


def key(name):
    """A put or a range for the JSON gateway."""
    return {"key": base64.b64encode(name.encode()).decode()}
