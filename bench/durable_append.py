"""Compares two ways to append durably: a write and `fdatasync`, as the log does, and one direct, synchronous write.

    python3 bench/durable_append.py DIRECTORY

Both write into a file that was filled before, as a segment of the log is. The rounds alternate. CPU is the calling
thread's, so it includes the kernel's part of the calls and leaves out its workers. Linux only.
"""
import argparse
import mmap
import os
import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

PAGE_BYTES = 4096
# One put, 32 puts, and a batch of Kubernetes' pods.
BATCH_BYTES = (440, 12_000, 40_000)
ROUNDS, APPENDS = 7, 200
FILE_BYTES = 64 << 20

Append = Callable[[bytes, int], None]


def filled(path: Path, flags: int) -> int:
    # In small pieces, as the log does: a large write gets large folios, which each append dirties whole.
    with path.open("wb", buffering=0) as file:
        for _ in range(FILE_BYTES >> 14):
            file.write(bytes(1 << 14))
        os.fsync(file.fileno())
    return os.open(path, os.O_WRONLY | flags)


def buffered(path: Path) -> Append:
    file = filled(path, 0)

    def append(batch: bytes, offset: int) -> None:
        os.pwrite(file, batch, offset)
        os.fdatasync(file)

    return append


def direct(path: Path) -> Append:
    file = filled(path, os.O_DIRECT | os.O_DSYNC)
    pages = memoryview(mmap.mmap(-1, 1 << 20))

    def append(batch: bytes, offset: int) -> None:
        start = offset % PAGE_BYTES
        end = start + len(batch)
        pages[start:end] = batch
        os.pwrite(file, pages[:end + -end % PAGE_BYTES], offset - start)

    return append


def timed(append: Append, batch: bytes, turn: int) -> tuple[float, float]:
    """The microseconds of CPU, and of the clock, for one append."""
    cpu, clock = time.thread_time(), time.monotonic()
    for number in range(turn * APPENDS, (turn + 1) * APPENDS):
        append(batch, number * len(batch))
    return (time.thread_time() - cpu) * 1e6 / APPENDS, (time.monotonic() - clock) * 1e6 / APPENDS


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", type=Path, help="on the disk to measure")
    with tempfile.TemporaryDirectory(dir=parser.parse_args().directory) as home:
        ways = [buffered(Path(home, "buffered")), direct(Path(home, "direct"))]
        print("bytes: median µs of CPU, buffered/direct; of the clock")
        for size in BATCH_BYTES:
            rounds = [[timed(way, os.urandom(size), turn) for way in ways] for turn in range(ROUNDS)]
            cpu, clock = ("/".join(f"{statistics.median(it[way][kind] for it in rounds):.0f}" for way in (0, 1)) for kind in (0, 1))
            print(f"{size}: {cpu}; {clock}")


if __name__ == "__main__":
    main()
