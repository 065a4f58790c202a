"""An operator's mistakes, after which both sides would accept writes, or one would serve old data."""
import shutil
import subprocess

from harness.processes import listen_flags, until

from .clusters import WAIT_SECONDS, Clusters, encoded
from .stories import Load


def mistakes(both: Clusters, _: Load) -> None:
    (standby,) = both.standbys

    def take_over(*flags: str) -> str:
        return both.ctl("standby", "take-over", "--own-addresses", *flags)

    def await_agreement() -> None:
        until(lambda: ": agrees" in both.ctl("standby", "status", "--compare"), "agreement")

    # The command finds nothing at the URL that etcd advertises, but the standby still follows.
    both.start([0], f"--advertise-client-urls=http://127.0.0.1:{both.ports[0] + 2}")
    both.start([standby])
    learner = both.add_learner()
    await_agreement()
    assert "still reaches its source" in take_over("--force", "--timeout=5s")
    both.kill([0])
    both.start([0])
    both.must(0, "kv/put", key=encoded("k"))
    await_agreement()

    alarm = {"alarm": "CORRUPT", "memberID": 7}
    both.must(standby, "maintenance/alarm", action="ACTIVATE", **alarm)
    assert "the standby has an alarm" in take_over("--dry-run")
    both.must(standby, "maintenance/alarm", action="DEACTIVATE", **alarm)

    # etcd is unfenced by hand, where the standby does not see it.
    until(lambda: "stage Drained" in take_over("--stop-hook=kill -9 $PPID"), "the last stage")
    both.kill([standby])
    both.must(0, "cluster/member/remove", ID=learner)
    (fence,) = both.must(0, "maintenance/alarm")["alarms"]
    both.must(0, "maintenance/alarm", action="DEACTIVATE", **fence)
    both.must(0, "kv/put", key=encoded("later"))
    both.start([standby])
    both.leader([standby])
    until(lambda: "fence was cleared" in take_over("--stop-hook=false"), "the refusal")

    # A backup has no record of the standby, so what is restored from it would be an ordinary cluster.
    assert "Snapshot saved" in both.ctl("snapshot", "save", str(both.home / "standby.db"))
    both.kill([standby])
    shutil.rmtree(both.home / f"n{standby}")
    identity = [f"--name=n{standby}", f"--data-dir=n{standby}", f"--initial-advertise-peer-urls={both.peer_url(standby)}", f"--initial-cluster=n{standby}={both.peer_url(standby)}"]
    subprocess.run([both.quorate, "snapshot", "restore", "standby.db", *identity], cwd=both.home, check=True, capture_output=True)
    both.start([standby])
    assert both.running[standby].wait(WAIT_SECONDS) != 0 and both.logged([standby], "remove the --standby-* flags")
    del both.running[standby]
    urls = listen_flags(both.url(standby), both.peer_url(standby))
    line = [str(both.quorate), "server", *identity, *urls, f"--listen-takeover-urls={both.url(0)}"]
    assert b"move them to --listen-client-urls" in subprocess.run(line, cwd=both.home, check=False, capture_output=True, timeout=WAIT_SECONDS).stderr
