"""The library's sharded example as four processes with 1,000 groups, under kill -9 and moves."""
import itertools
import socket
import subprocess
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.processes import PATIENCE_SECONDS, spawn, until

HOST = "127.0.0.1"
MEMBERS = (1, 2, 3, 4)
CLIENTS = 32
WRITES_EACH_STEP = 200


def ask_member(member: int, line: str) -> str:
    with socket.create_connection((HOST, 7400 + member), timeout=PATIENCE_SECONDS) as connection:
        connection.sendall(f"{line}\n".encode())
        with connection.makefile() as lines:
            answer = lines.readline()
    if not answer.endswith("\n") or answer.startswith("error"):
        raise OSError(answer.strip() or "no answer")
    return answer.strip()


def ask(line: str) -> str:
    """Asks the members in turn until one answers."""
    members = itertools.islice(itertools.cycle(MEMBERS), sum(line.encode()) % len(MEMBERS), None)
    return until(lambda: ask_member(next(members), line), line)


def move(shard: int, turn: int) -> str:
    return ask(f"move {shard} " + " ".join(str((shard + turn + place) % 4 + 1) for place in range(3)))


def check(example: Path, shards: int = 1000) -> None:
    """Each member in turn is killed while a fifth of the shards moves, and then all are."""
    acknowledged: dict[str, str] = {}
    numbers, done = itertools.count(), threading.Event()
    processes: dict[int, subprocess.Popen[bytes]] = {}

    def write() -> None:
        while not done.is_set():
            key = f"k{next(numbers)}"
            acknowledged[key] = ask(f"set {key} {key}")

    def await_writes() -> None:
        goal = len(acknowledged) + WRITES_EACH_STEP
        until(lambda: len(acknowledged) >= goal, "writes are acknowledged")

    def kill(*members: int) -> None:
        for member in members:
            assert processes[member].poll() is None, f"member {member} ended by itself"
            processes[member].kill()
        for member in members:
            processes[member].wait()

    with tempfile.TemporaryDirectory(prefix="quorate-sharded-") as home, ThreadPoolExecutor(2 * CLIENTS) as pool:
        def start(member: int, *more: str) -> None:
            processes[member] = spawn([example, home, HOST, shards, member, *more], f"{home}/log")

        try:
            began = time.monotonic()
            for member in MEMBERS:
                start(member, "found")
            ask("create")
            writers = [pool.submit(write) for _ in range(CLIENTS)]
            await_writes()
            print(f"{shards} shards take writes after {time.monotonic() - began:.1f} s", flush=True)
            for member in MEMBERS:
                list(pool.map(move, range(member, shards + 1, 5), itertools.repeat(member % 3 + 1)))
                kill(member)
                await_writes()
                start(member)
                await_writes()
            kill(*MEMBERS)
            for member in MEMBERS:
                start(member)
            await_writes()
            done.set()
            for writer in writers:
                writer.result()
            list(pool.map(ask, (f"moved {shard}" for shard in range(1, shards + 1))))
            values = pool.map(ask, (f"get {key}" for key in acknowledged))
            lost = [key for key, value in zip(acknowledged, values, strict=True) if value != f'Some("{key}")']
            assert not lost, f"{len(lost)} acknowledged writes are lost, such as {lost[0]}: {acknowledged[lost[0]]}"
            print(f"{len(acknowledged)} acknowledged writes in {len(set(acknowledged.values()))} shards are kept, and all moves ended")
        except AssertionError:
            print(Path(home, "log").read_text(errors="replace")[-3000:])
            raise
        finally:
            done.set()
            pool.shutdown(wait=False, cancel_futures=True)
            for process in processes.values():
                process.kill()
                process.wait()
