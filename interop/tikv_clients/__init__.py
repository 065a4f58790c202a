"""The jobs that run TiKV's clients against members started with `--tikv`."""
import argparse
import json
import os
import re
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.builds import BUILD, build
from harness.processes import until
from shipping.programs import passes, run

from . import (
    archive,
    balance,
    bench,
    faults,
    fields,
    followers,
    restricted,
    sharing,
    upgrade,
    ycsb,
)
from .cluster import RAW, TXN, Cluster, stores

HERE = Path(__file__).resolve().parent
WITHOUT_SHUTDOWN = ("-u", HERE / "python" / "without_shutdown.py")
# From `--port`.
PORT_OFFSET = 200

Results = Iterator[tuple[str, bool]]


def rust_programs() -> dict[str, Path]:
    """The two test programs of the crate tikv-client, the bank, those of sharing.py and restricted.py, and the book's program."""
    tests = BUILD / "crates" / "tikv-client" / "tests"
    if not tests.exists():
        packages = json.loads(build(HERE / "rust", "cargo", "metadata", "--locked", "--format-version", "1"))["packages"]
        manifest = next(package["manifest_path"] for package in packages if package["name"] == "tikv-client")
        shutil.copytree(Path(manifest).with_name("tests"), tests)
    said = build(HERE / "rust", "cargo", "test", "--no-run", "--locked", "--target-dir", BUILD / "tikv-client", "--message-format", "json-render-diagnostics")
    messages = [json.loads(line) for line in said.splitlines()]
    return {message["target"]["name"]: Path(message["executable"]) for message in messages if message.get("executable")}


def shipped_tests(cluster: Cluster, program: Path, *selection: str) -> int:
    """How many ran, all of which have passed."""
    said = run(program, "--test-threads", "1", *selection, env=os.environ | {"PD_ADDRS": cluster.address}, timeout=900)
    return sum(int(count) for count in re.findall(r"test result: ok\. (\d+) passed", said))


def split_keyspace(cluster: Cluster, prefix: bytes, parts: int) -> None:
    """Where the tests have their keys: numbers of four bytes, the small ones and all."""
    for part in range(1, parts + 1):
        for number in (part * 1000 // parts, part * (2**32 - 1) // (parts + 1)):
            cluster.split(prefix + number.to_bytes(4))


def check_rust(binary: Path, programs: dict[str, Path], port: int, splits: bool) -> None:
    # The client scans backwards through one region only, and this test does so over all raw keys.
    whole = "raw_write_million"
    with stores(binary, port) as cluster:
        if splits:
            split_keyspace(cluster, TXN, 20)
        passed = shipped_tests(cluster, programs["integration_tests"], whole)
        if splits:
            split_keyspace(cluster, RAW, 4)
        passed += shipped_tests(cluster, programs["integration_tests"], "--skip", whole)
        # The client's `cleanup_locks` leaves the primary out of an async commit's timestamp. It fails if the primary's region gets a new leader
        # during the prewrite.
        run(binary, "ctl", "--endpoints", cluster.address, "region", "scheduler", "pause")
        until(lambda: not cluster.pd("operators"), "the end of the running plans")
        passed += shipped_tests(cluster, programs["failpoint_tests"])
        regions = cluster.pd("regions")["count"]
        print(f"tikv-client: {passed} tests passed on {regions} regions; the servers used {cluster.cpu_seconds():.0f} s of CPU", flush=True)
        assert passed == 33, "the crate ships 33 tests"
        assert regions >= 40 or not splits, "regions were merged under the tests"


def check_hello(binary: Path, port: int, language: str, *program: str | Path) -> None:
    """A program of docs/book/tikv.md."""
    with stores(binary, port, size=1) as cluster:
        said = run(*program, cluster.address)
        assert f"hello from {language}" in said.splitlines(), said


def check_transfer(binary: Path, port: int, *program: str | Path) -> None:
    """A program of docs/book/tutorial.md. Its copies conflict, and each moves its 10 once."""
    copies = 4
    with stores(binary, port, size=1) as cluster, ThreadPoolExecutor(copies) as pool:
        cluster.split(b"account/m")
        for said in pool.map(lambda _: run(*program, cluster.address), range(copies)):
            assert "committed" in said.splitlines(), said
        balances = run(binary, "ctl", "--endpoints", cluster.address, "transaction", "scan").split()
        assert balances == ["account/ann", str(-10 * copies), "account/zoe", str(10 * copies)], balances


def check_script(binary: Path, port: int, *script: str | Path) -> None:
    with stores(binary, port) as cluster:
        for key in (b"\x40", RAW + b"\x40", RAW + b"\x80"):
            cluster.split(key)
        # No transactional key lies between these. The scripts' scans cross them in both directions.
        cluster.split_raw(b"s/0450-a-1", b"s/0450-a-2")
        print(run(*script, cluster.address), flush=True)


def job_rust(options: argparse.Namespace) -> Results:
    programs, port = rust_programs(), options.port + PORT_OFFSET
    yield "tikv-rust/book", passes(check_hello, options.binary, port, "Rust", programs["hello"])
    yield "tikv-rust/founding regions", passes(check_rust, options.binary, programs, port, False)
    yield "tikv-rust/split regions", passes(check_rust, options.binary, programs, port, True)
    yield "tikv-rust/sharing", passes(sharing.check, options.binary, port, [programs["sharing"]])
    yield "tikv-rust/restricted", passes(restricted.check, options.binary, port, programs["restricted"])
    yield "tikv-rust/bank", passes(faults.check, options.binary, [programs["bank"]], port, False)


def go_program(package: str = "tikv", module: str = "go") -> Path:
    program = BUILD / "bin" / f"{module}-{package.replace('/', '-')}"
    build(HERE.parent / "go", "go", "build", f"-modfile={module}.mod", "-o", program, f"./{package}")
    return program


def job_bench(options: argparse.Namespace) -> Results:
    yield "tikv/loads", passes(bench.check_running, options.binary, options.port + PORT_OFFSET)
    yield "tikv/book", passes(bench.check_book, options.binary, options.port + PORT_OFFSET)


def job_balance(options: argparse.Namespace) -> Results:
    program, scale = go_program(), balance.FULL if options.balance_full else balance.SHORT
    for name, check in {"skewed": balance.check_skewed, "growth": balance.check_growth, "move": balance.check_move}.items():
        yield f"balance/{name}", passes(check, options.binary, program, options.port + PORT_OFFSET, scale)


def job_go(options: argparse.Namespace) -> Results:
    program, port = go_program(), options.port + PORT_OFFSET
    yield "tikv-go/book", passes(check_hello, options.binary, port, "Go", go_program("hello-tikv"))
    yield "tikv-go/tutorial", passes(check_transfer, options.binary, port, go_program("tutorial/transfer"))
    yield "tikv-go/script", passes(check_script, options.binary, port, program, "script")
    kvproto = build(HERE.parent / "go", "go", "list", "-m", "-f", "{{.Dir}}", "github.com/pingcap/kvproto").strip()
    yield "tikv-go/fields", passes(fields.check, Path(kvproto) / "proto")
    yield "tikv-go/sharing", passes(sharing.check, options.binary, port, [program, "hold"], [go_program("sharing")], [go_program("sharing", "oldest")])
    yield "tikv-go/restricted", passes(restricted.check, options.binary, port, go_program("restricted"))
    yield "tikv-go/followers", passes(followers.check, options.binary, port, True, program, "followers")
    yield "tikv-go/bank", passes(faults.check, options.binary, [program, "bank"], port, True)
    if options.region_restores:
        yield "tikv-go/archive", passes(archive.check_bank, options.binary, [program, "bank"], port, options.region_restores, options.seed)


def upgrades(before: Path, level: int, options: argparse.Namespace) -> bool:
    return passes(upgrade.check, before, level, options.binary, [go_program(), "bank"], options.port + PORT_OFFSET)


def archives_beside(before: Path, options: argparse.Namespace) -> bool:
    return passes(archive.check_mixed, before, options.binary, options.port + PORT_OFFSET)


def job_python(options: argparse.Namespace) -> Results:
    """In an environment of its own: etcd3 needs an older protobuf than tikv-python, and tikv-client is built for Python 3.11 alone."""
    home = BUILD / "tikv-python"
    if not (home / "bin" / "pip").exists():
        build(HERE, "python3.11", "-m", "venv", home)
    build(HERE, home / "bin" / "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile", "-r", "python/requirements.txt")
    python, port = home / "bin" / "python", options.port + PORT_OFFSET
    yield "tikv-python/book", passes(check_hello, options.binary, port, "Python", python, *WITHOUT_SHUTDOWN, HERE / "python" / "hello.py")
    transfer = HERE.parent / "python" / "tutorial" / "transfer.py"
    yield "tikv-python/tutorial", passes(check_transfer, options.binary, port, python, *WITHOUT_SHUTDOWN, transfer)
    yield "tikv-python/sharing", passes(sharing.check, options.binary, port, [python, *WITHOUT_SHUTDOWN, HERE / "python" / "sharing.py"])
    yield "tikv-python/script", passes(check_script, options.binary, port, python, *WITHOUT_SHUTDOWN, HERE / "python" / "clients.py")


def job_java(options: argparse.Namespace) -> Results:
    home = BUILD / "tikv-java"
    if not home.exists():
        build(HERE / "java", "mvn", "--batch-mode", "--quiet", "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies", f"-DoutputDirectory={home}")
    script = ["java", "-XX:TieredStopAtLevel=1", "--sun-misc-unsafe-memory-access=allow", "-cp", home / "*", HERE / "java" / "Raw.java"]
    yield "tikv-java/sharing", passes(sharing.check, options.binary, options.port + PORT_OFFSET, [*script, "sharing"])
    yield "tikv-java", passes(check_script, options.binary, options.port + PORT_OFFSET, *script)
    yield "tikv-java/followers", passes(followers.check, options.binary, options.port + PORT_OFFSET, False, *script[:-1], HERE / "java" / "Followers.java")


def job_ycsb(options: argparse.Namespace, etcd: Callable[[], Path]) -> Results:
    program = BUILD / "bin" / "ycsb"
    build(HERE / "ycsb", "go", "build", "-o", program, ".")
    source = Path(build(HERE / "ycsb", "go", "list", "-m", "-f", "{{.Dir}}", "github.com/pingcap/go-ycsb").strip())
    tool = ycsb.Ycsb(program, source / "workloads", options.ycsb_operations, options.ycsb_threads)
    yield "ycsb", passes(ycsb.check, tool, options.binary, options.port + PORT_OFFSET, etcd() if options.ycsb_etcd else None)
