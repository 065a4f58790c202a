"""Runs etcd's own black-box suites, tests/common and tests/e2e, against a folder of binaries.

suite/NAME.txt lists the leaf tests that pass, and suite/not-applicable.txt those that are never run, with the reasons. Each test
has a process of its own: after a failure the suites' leak check would skip all that follow. Their ports are fixed, so tests run
side by side only where each can have a network namespace.
"""
import functools
import re
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

LISTS = Path(__file__).resolve().parent / "suite"
TIMEOUT = "8m"
# Each leaf of these has a cluster of its own and waits for seconds: they are run one by one.
BY_LEAF = re.compile("Test(Member(Add|Remove|Promote)|RuntimeReconfig.*|CtlV3MemberAddAsLearnerWithOneMemberDown|ForceNewCluster.*)/")
# These load the machine or measure time. They run after the others, one at a time.
HEAVY = re.compile("TestWatchDelay|TestCurlV3_MaxStreams|TestEtcdHealthyWithTiny|TestCtlV3AuthCertCNWithWithConcurrent"
                   "|TestCtlV3ConsistentMemberList|TestTxnRangeConsistency|TestAuthority")
# The first gives 400 processes of etcdctl 40 seconds, which etcd also misses on a busy machine. The others signal etcdctl,
# do not wait for its end, and then read once whether its watch is counted as canceled.
NEEDS_QUIET = re.compile("TestCtlV3AuthCertCNWithWithConcurrent|TestV3Metrics(Secure|Insecure)")


@dataclass
class Suite:
    """One of the two: its test binary, the folder with the programs, and the folders of etcd's modules `tests` and `etcd`."""
    name: str
    test_binary: Path
    bin_dir: Path
    tests_module: Path
    etcd_module: Path

    def run_share(self, only, parts, seed, jobs, quiet=None):
        """Whether one of so many parts of the listed tests passes. Successive seeds take the parts in turn.

        `quiet` is "skip" or "only", for the tests of that part that need a quiet machine."""
        listed = [leaf for leaf in self.listed() if re.search(only, leaf)]
        units = sorted({unit_of(leaf) for leaf in listed})[seed % parts::parts]
        units = [unit for unit in units if not quiet or bool(NEEDS_QUIET.match(unit)) == (quiet == "only")]
        results = self.run_units(units, jobs)
        return self.tell({leaf: results.get(leaf, "not run") for leaf in listed if unit_of(leaf) in units})

    def run_all(self, only, jobs):
        """Runs all that is applicable, and lists what passes. Whether all that was listed before still does."""
        names = [name for name in self.call("-test.list", ".").split() if name.startswith("Test") and re.search(only, name)]
        results = self.run_units([name for name in names if not any(re.search(rule, name) for rule in not_applicable())], jobs)
        self.tell({leaf: result for leaf, result in results.items() if result != "SKIP"})
        before = set(self.listed())
        passing = {leaf for leaf in before if leaf.split("/")[0] not in names} | {leaf for leaf in results if results[leaf] == "PASS"}
        (LISTS / f"{self.name}.txt").write_text("".join(f"{leaf}\n" for leaf in sorted(passing)))
        print(f"{list(results.values()).count('SKIP')} skipped themselves; no longer listed: {sorted(before - passing)}")
        return before <= passing

    def listed(self):
        return (LISTS / f"{self.name}.txt").read_text().splitlines()

    def tell(self, results):
        failed = {leaf: result for leaf, result in results.items() if result != "PASS"}
        for leaf, result in failed.items():
            print(f"not passed: {leaf} ({result})")
        print(f"etcd tests/{self.name}: {len(results) - len(failed)} passed, {len(failed)} failed")
        return not failed

    def run_units(self, units, jobs):
        """The result of each leaf."""
        with ThreadPoolExecutor(jobs if namespace() else 1) as pool:
            parts = list(pool.map(self.run_unit, [unit for unit in units if not HEAVY.match(unit)]))
        parts += [self.run_unit(unit) for unit in units if HEAVY.match(unit)]
        return {leaf: result for part in parts for leaf, result in part.items()}

    def run_unit(self, unit):
        begun, pattern = time.monotonic(), "/".join(f"^{re.escape(level)}$" for level in unit.split("/"))
        output = self.call("-test.v", "-test.timeout", TIMEOUT, "-test.run", pattern, "-test.skip", "|".join(not_applicable()))
        results = leaves(output) or {unit: "FAIL"}
        if only_cleanup_failed(unit, output):
            results = {unit: "PASS"}
        if "FAIL" in results.values():
            kept = self.test_binary.parent.parent / "suite" / f"{unit.replace('/', '-')}.log"
            kept.parent.mkdir(exist_ok=True)
            kept.write_text(output)
            errors = re.findall(r"^\s+Error(?: Trace)?:.*\n.*\n.*|^panic:.*", output, re.M)[:4] or output.splitlines()[-20:]
            print(*(error[:1000] for error in errors), f"all output: {kept}", sep="\n", file=sys.stderr)
        print(f"{time.monotonic() - begun:6.1f} s  {'+'.join(sorted(set(results.values())))}  {unit}", flush=True)
        return results

    def call(self, *arguments):
        """What the test binary says, run in a fresh folder that is laid out as etcd's repository is: tests write there."""
        with tempfile.TemporaryDirectory(prefix="suite-", ignore_cleanup_errors=True) as root:
            folder = Path(root) / "tests" / self.name
            folder.mkdir(parents=True)
            (folder.parent / "fixtures").symlink_to(self.tests_module / "fixtures")
            (Path(root) / "etcd.conf.yml.sample").symlink_to(self.etcd_module / "etcd.conf.yml.sample")
            command = [*namespace(), "env", f"TMPDIR={root}", self.test_binary, f"-bin-dir={self.bin_dir}", *arguments]
            return subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace").stdout


def unit_of(leaf):
    """What one process runs."""
    return leaf if BY_LEAF.match(leaf) else leaf.split("/")[0]


def only_cleanup_failed(unit, output):
    """Some tests signal the server and remove its directory without waiting, while its last checkpoint still creates files."""
    said = re.findall(r"^\s*(\S+\.go):\d+: (.*)", output, re.M)
    complaints = [text for file, text in said if not file.endswith("logger.go")]
    is_race = [re.fullmatch(r"TempDir RemoveAll cleanup: .*: directory not empty", text) for text in complaints]
    return leaves(output) == {unit: "FAIL"} and "panic:" not in output and bool(is_race) and all(is_race)


def leaves(output):
    """The results of the tests without subtests, and of those that failed though none of their subtests did."""
    results = {name: result for result, name in re.findall(r"--- (PASS|FAIL|SKIP): (\S+) \(", output)}
    below = {name: {results[other] for other in results if other.startswith(f"{name}/")} for name in results}
    return {name: result for name, result in results.items() if not below[name] or (result == "FAIL" and result not in below[name])}


@functools.cache
def not_applicable():
    """Patterns as Go's -test.skip takes them."""
    lines = (LISTS / "not-applicable.txt").read_text().splitlines()
    return [f"^{line}$" for line in lines if line and not line.startswith("#")]


@functools.cache
def namespace():
    """What runs a command in a network of its own, and ends what it leaves behind; nothing where that is not allowed."""
    for user in ([], ["--map-root-user"]):
        prefix = ["unshare", *user, "--net", "--pid", "--kill-child", "sh", "-c", 'ip link set lo up && "$@"; exit', "sh"]
        if subprocess.run(["env", *prefix, "true"], capture_output=True).returncode == 0:
            return prefix
    print("no network namespaces: the tests run one after another")
    return []
