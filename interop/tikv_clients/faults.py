"""A bank runs while its regions split, merge and move, and while stores are killed."""
import collections
import itertools
import subprocess
import time
from pathlib import Path

from harness.processes import until

from .cluster import TXN, Cluster, stores

# No transaction may take longer, nor may all commits pause for longer. The times are printed; the
# bound leaves room for a busy machine.
WAIT_MILLIS_MAX = 5000
CALM_SECONDS = 1


def account(number: int) -> bytes:
    return TXN + b"bank/%03d" % number


def kill_and_restart(cluster: Cluster, member: int) -> None:
    time.sleep(CALM_SECONDS)
    cluster.kill(member)
    time.sleep(2 * CALM_SECONDS)
    cluster.start(member)
    cluster.await_health(member)


def kill_each(cluster: Cluster) -> None:
    """First the store that leads placement, then the others."""
    for number in (50, 100, 150):
        cluster.split(account(number))
    first = int(cluster.pd("leader")["name"].removeprefix("n"))
    for member in sorted(cluster.processes, key=lambda member: member != first):
        kill_and_restart(cluster, member)


def reshape_and_kill(cluster: Cluster) -> None:
    """Needs four stores, so that a replica has somewhere to go."""
    for number in (40, 80, 120, 160):
        cluster.split(account(number))
    cluster.move_leader_replica(account(40))
    cluster.merge(account(120), account(160))
    until(lambda: cluster.leader(account(80)), "a leader")
    kill_and_restart(cluster, cluster.stores()[cluster.leader(account(80)) or 0])
    cluster.merge(account(40), account(80))
    cluster.split(account(20))
    cluster.move_leader_replica(account(120))
    kill_and_restart(cluster, int(cluster.pd("leader")["name"].removeprefix("n")))


def check(binary: Path, bank: list[str | Path], port: int, reshapes: bool) -> None:
    with stores(binary, port, 4 if reshapes else 3) as cluster:
        output = cluster.home / "bank.txt"
        with open(output, "wb") as file, subprocess.Popen([*bank, cluster.address], stdin=subprocess.PIPE, stdout=file) as process:
            try:
                until(lambda: "commit" in output.read_text() or process.poll() is not None, "the first transfer")
                (reshape_and_kill if reshapes else kill_each)(cluster)
                time.sleep(CALM_SECONDS)
                ended = time.time_ns() // 1_000_000
                process.communicate(timeout=90)
            finally:
                process.kill()
        judge(output.read_text().splitlines(), ended)
        assert process.returncode == 0, f"the bank ended with {process.returncode}"


def judge(lines: list[str], ended: int) -> None:
    """A line `commit` has the time at which the transaction ended and its duration, in milliseconds."""
    commits = [[int(word) for word in line.split()[1:]] for line in lines if line.startswith("commit ")]
    others = collections.Counter(line for line in lines if not line.startswith("commit "))
    counts = {kind: others.pop(kind, 0) for kind in ("ready", "audit", "conflict", "undetermined")}
    for line, count in others.most_common(20):
        print(f"{count} times: {line}", flush=True)
    assert commits, "nothing was committed"
    gap = max(later - earlier for earlier, later in itertools.pairwise(sorted([ended, *(at for at, _ in commits)])))
    slowest = max(millis for _, millis in commits)
    print(f"commits={len(commits)} conflicts={counts['conflict']} undetermined={counts['undetermined']} audits={counts['audit']}",
          f"errors={others.total()} longest_gap_ms={gap} slowest_commit_ms={slowest}", flush=True)
    assert counts["audit"], "the total was never checked"
    assert not others, "the program saw errors"
    assert max(gap, slowest) <= WAIT_MILLIS_MAX, f"commits waited for more than {WAIT_MILLIS_MAX} ms"
