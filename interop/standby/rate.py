"""Measures how far a standby of three falls behind an etcd of three that takes puts as fast as it can."""
import subprocess
import tempfile
import time
from pathlib import Path

from harness.processes import until

from .clusters import Clusters

# It keeps up if it needs no snapshot, and has everything this long after the load.
CATCH_UP_SECONDS_MAX = 1


def bench(both: Clusters, seconds: int) -> subprocess.Popen[bytes]:
    endpoints = ",".join(map(both.url, both.sources))
    return subprocess.Popen([both.quorate, "bench", f"--endpoints={endpoints}", "--rounds=1", f"--seconds={seconds}", "--load=put,clients=500"])


def revision(both: Clusters, member: int) -> int:
    return int(both.must(member, "maintenance/status")["header"]["revision"])


def keeps_up(quorate: Path, etcd: Path, port: int, seconds: int) -> bool:
    with tempfile.TemporaryDirectory(prefix="quorate-standby-") as home, Clusters(quorate, etcd, Path(home), port, 3) as both:
        both.etcd_flags = []
        both.start(both.sources + both.standbys)
        both.add_learner()
        until(lambda: revision(both, both.standbys[0]) == revision(both, 0), "the standby")
        source, standby, lags = both.leader(both.sources), both.leader(both.standbys), []
        with bench(both, seconds) as load:
            while load.poll() is None:
                lags.append(max(0, revision(both, source) - revision(both, standby)))
                time.sleep(0.1)
        ended, last = time.monotonic(), revision(both, source)
        until(lambda: revision(both, standby) == last, "the standby")
        took, snapshots = time.monotonic() - ended, both.logged(both.standbys, "loaded a base")
        agreeing = both.ctl("standby", "status", "--compare").count(": agrees")
        print(f"revisions={last} lag_revisions_median={sorted(lags)[len(lags) // 2]} lag_revisions_max={max(lags)} caught_up_seconds={took:.2f} {snapshots=} {agreeing=}")
        return load.returncode == 0 and took <= CATCH_UP_SECONDS_MAX and snapshots == 0 and agreeing == 3
