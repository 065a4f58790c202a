"""The job `bft`: four processes with `--consensus bft` under faults, beside a liar, and under etcd's own tests."""
import argparse
import os
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import etcd_suite
from shipping.programs import passes

from . import faults, history, liar, signed

# etcd's tests of keys, transactions, compaction, watches and leases, in tests/common and tests/e2e.
# TestCtlV3GetFormat is left out: it expects the id of a cluster of one.
TESTS = {
    "common": "^Test(KV|Txn|Compact|Watch|Lease)",
    "e2e": "^Test(CtlV3(Put|Del|Watch|LeaseKeepAlive|Get(CountOnly|KeysOnly|MinMax|Rev$|Timeout))|CurlV3(KV|Watch|Lease))",
}
# The same through signing proxies, and those of locks and elections. The README has the reasons for those that are left out.
SIGNED_TESTS = {
    "common": "^Test(?!KVGetNoQuorum/Serializable)(KV|Txn|Compact|Watch|Lease)",
    "e2e": "^TestCtlV3(Put|Del|Watch|LeaseKeepAlive|Get(?!RevokedCRLGRPCOnly|Format|AuthStatus)|Lock|Elect)",
}
# Without --bft-all, the seed picks one of so many shares.
PARTS = 24

Suites = Callable[[argparse.Namespace, Path, list[str]], Iterator[etcd_suite.Suite]]


def job(options: argparse.Namespace, etcdctl: Callable[[], Path], breakable: Callable[[], Path], clients: Callable[[], Path],
        suites: Suites) -> Iterator[tuple[str, bool]]:
    with tempfile.TemporaryDirectory(prefix="quorate-bft-") as home:
        yield "bft/faults", passes(faults.run, options.binary, etcdctl(), Path(home), options.port + 140)
    with tempfile.TemporaryDirectory(prefix="quorate-bft-") as home:
        programs = (options.binary, (options.breakable or breakable()).resolve(), etcdctl())
        yield "bft/liar", passes(liar.run, *programs, Path(home), options.port + 140, options.bft_liar_seconds)
    with tempfile.TemporaryDirectory(prefix="quorate-bft-") as home:
        yield "bft/signed", passes(signed.run, *programs, Path(home), options.port + 140)
    with tempfile.TemporaryDirectory(prefix="quorate-bft-") as home:
        judge = options.judge or breakable().parent / "examples" / "judge"
        yield "bft/history", passes(history.run, *programs, clients(), judge.resolve(), Path(home), options.port + 140, options.seed, options.bft_requests)
    yield from etcd_tests(options, suites, "direct", TESTS)
    yield from etcd_tests(options, suites, "signed", SIGNED_TESTS)


def etcd_tests(options: argparse.Namespace, suites: Suites, way: str, tests: dict[str, str]) -> Iterator[tuple[str, bool]]:
    """`way` is the first argument of four_members.py."""
    with tempfile.TemporaryDirectory(prefix="quorate-bft-") as home:
        real, shim = Path(home) / "real" / "etcd", Path(home) / "shim"
        real.parent.mkdir()
        os.symlink(options.binary, real)
        shim.write_text(f'#!/bin/sh\nexec {sys.executable} {Path(__file__).with_name("four_members.py")} {way} {real} "$@"\n')
        shim.chmod(0o755)
        for suite in suites(options, shim, list(tests)):
            parts = 1 if options.bft_all else PARTS
            yield f"bft/{way}/{suite.name}", suite.run_share(tests[suite.name], parts, options.seed, options.suite_jobs)
