"""A standby that follows etcd as a client, and is its learner only for the take-over."""
import shutil
from concurrent.futures import ThreadPoolExecutor

from harness.processes import until

from .clusters import Clusters, encoded
from .guards import await_agreement
from .stories import Load, agree


def start_standby(both: Clusters, *flags: str) -> None:
    (both.home / "root.txt").write_text("root:secret\n")
    both.start(both.standbys, f"--standby-etcd-client-urls={both.url(0)}", "--standby-credentials-file=root.txt", *flags)


def members(both: Clusters) -> int:
    return len(both.must(0, "cluster/member/list")["members"])


def says(both: Clusters, text: str, *words: str) -> None:
    said: list[str] = []

    def has_said() -> bool:
        said[:] = [both.ctl("standby", *words)]
        return text in said[0]

    try:
        until(has_said, text)
    except AssertionError as error:
        raise AssertionError(error, said) from None


def as_client(both: Clusters, load: Load) -> None:
    """It follows random requests, restarts and a compaction past it, then takes over and goes back."""
    take_over = ["take-over", "--own-addresses", "--max-lag=20s"]
    both.start([0])
    load.run(load.entries // 4)
    start_standby(both)
    load.run(load.entries // 2)
    agree(both)
    says(both, "follows as: client", "status")
    with load.running():
        load.await_entries(load.entries // 4)
        both.kill(both.standbys)
        start_standby(both)
        load.await_entries(load.entries // 4)
    both.kill([0])
    both.start([0])
    agree(both)

    bases = both.logged(both.standbys, "loaded a base")
    both.kill(both.standbys)
    both.must(0, "kv/deleterange", key=encoded("last"))
    both.must(0, "kv/compaction", revision=both.must(0, "kv/put", key=encoded("k"))["header"]["revision"])
    start_standby(both)
    agree(both)
    assert both.logged(both.standbys, "loaded a base") > bases
    says(both, "nothing was changed", *take_over, "--dry-run")
    assert not both.logged([0], both.learner_url(both.standbys[0])), "etcd has heard of the standby"

    says(both, "removed the learner", *take_over, "--stop-hook=false")
    assert members(both) == 1
    says(both, "follows as: client", "status")
    load.run(load.entries // 4)
    lease = both.must(0, "lease/grant", TTL=3600)["ID"]
    both.must(0, "auth/role/add", name="newest")
    says(both, "stage Serving", *take_over, f"--stop-hook=kill -9 {both.running[0].pid} || true")
    both.running.pop(0).wait()
    both.tokens.clear()
    assert both.must(both.standbys[0], "lease/timetolive", ID=lease)["grantedTTL"] == "3600"
    assert "newest" in both.must(both.standbys[0], "auth/role/list")["roles"]
    with ThreadPoolExecutor() as pool:
        going_back = pool.submit(both.ctl, "standby", "go-back", f"--start-hook=touch {both.home}/start")
        until(lambda: (both.home / "start").exists() or going_back.done(), "the start hook")
        both.start([0])
        assert "removed the learner" in going_back.result(), going_back.result()
    assert members(both) == 1
    agree(both)


def client_refusals(both: Clusters, _: Load) -> None:
    """The dry run finds the learner's obstacles, a restored etcd is refused, and --force spares another cluster."""
    def start_over(*flags: str) -> None:
        both.kill([0])
        shutil.rmtree(both.home / "n0")
        both.start([0], *flags)

    dry_run = ["take-over", "--own-addresses", "--dry-run"]
    both.start([0])
    # No member listens at this URL.
    start_standby(both, f"--standby-advertise-peer-url={both.learner_url(0)}")
    await_agreement(both)
    says(both, f"could not be etcd's learner: connect to {both.learner_url(0)}", *dry_run)
    both.kill(both.standbys)
    start_standby(both)
    other = both.must(0, "cluster/member/add", peerURLs=[both.learner_url(0)], isLearner=True)["member"]["ID"]
    says(both, "has the place that the take-over needs", *dry_run)
    both.must(0, "cluster/member/remove", ID=other)

    # As if a take-over was killed after its first change.
    both.add_learner()
    until(lambda: "standby-taking-over" in both.ctl("doctor"), "the finding")
    says(both, "removed the learner", "go-back")
    says(both, "follows as: client", "status")
    await_agreement(both)

    # No snapshot can be stored, so the users stay behind, and the keys must not.
    blocked = both.home / f"n{both.standbys[0]}" / "member/quorate/standby-base"
    blocked.mkdir()
    both.must(0, "auth/role/add", name="late")
    says(both, "lacks a change of etcd's users", "status")
    says(both, f"revision {both.must(0, 'kv/put', key=encoded('k'))['header']['revision']}\n", "status")
    blocked.rmdir()
    until(lambda: "late" in both.ask(both.standbys[0], "auth/role/list").get("roles", []), "the role")

    # etcd starts over with the same cluster id, and outgrows the standby while that is down.
    position = both.source_index()
    both.kill(both.standbys)
    start_over()
    for _index in range(position + 10):
        both.must(0, "kv/put", key=encoded("other"))
    start_standby(both)
    says(both, "phase: halted", "status")
    assert not both.ctl("get", "other", "--consistency=s")

    start_over("--initial-cluster-token=another")
    both.must(0, "kv/put", key=encoded("other"))
    force = ["take-over", "--force", f"--stop-hook=touch {both.home}/stopped"]
    says(both, "another cluster answers at the address", *force)
    says(both, "stage Serving", *force, "--own-addresses")
    assert not (both.home / "stopped").exists(), "the hook ran for another cluster"
