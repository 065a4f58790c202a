#!/usr/bin/env python3
"""The continuous backup in a directory: restores under kills and compactions, failing targets, and the modes that refuse it.

With --cost it measures instead: two clusters of three take `quorate bench`'s puts in turn, and one of them archives.
"""
import argparse
import base64
import contextlib
import functools
import http.client
import itertools
import json
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from harness.processes import listen_flags, until
from members import scratch

Json = dict[str, Any]
RESTORES = 100
FEED_BYTES = 1 << 20
OFTEN = "--archive-interval=100ms"


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Scene:
    """A directory in which the binary runs, and the servers that were started there."""

    def __init__(self, binary: Path, home: Path, port: int, stack: contextlib.ExitStack) -> None:
        self.binary, self.home, self.port, self.stack = binary, home, port, stack

    def attempt(self, *line: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.binary, *map(str, line)], cwd=self.home, capture_output=True, text=True, timeout=90, check=False)

    def ok(self, *line: object) -> str:
        done = self.attempt(*line)
        assert done.returncode == 0, (line, done.stdout, done.stderr)
        return done.stdout

    def refuses(self, words: str, *line: object) -> None:
        done = self.attempt(*line)
        assert done.returncode != 0 and words in done.stderr, (line, done.stderr)

    def cluster(self, name: str, size: int, *flags: str) -> list[Member]:
        ports = {f"{name}{number}": self.port + 2 * number for number in range(size)}
        self.port += 2 * size
        initial = ",".join(f"{member}=http://127.0.0.1:{port + 1}" for member, port in ports.items())
        return [Member(self, member, port, initial, flags) for member, port in ports.items()]

    def stretches(self, target: str) -> list[Json]:
        """Those of the newest history."""
        histories = json.loads(self.attempt("archive", "list", target, "-w", "json").stdout or '{"histories": [{"stretches": []}]}')["histories"]
        return list(histories[-1]["stretches"])

    def await_archived(self, target: str, revision: int) -> list[Json]:
        until(lambda: any(it["kind"] == "restorable" and it["toRevision"] >= revision for it in self.stretches(target)), f"{target} lacks revision {revision}")
        return self.stretches(target)

    def restored_hash(self, target: str, *flags: object) -> tuple[int, int]:
        """The hash and the revision of a restore, as its directory exports them."""
        with tempfile.TemporaryDirectory(dir=self.home) as own:
            self.ok("archive", "restore", target, f"--data-dir={own}/data", "--bump-revision=0", *flags)
            self.ok("export", f"--data-dir={own}/data", f"{own}/db")
            hashed, revision, _ = self.ok("hashkv", f"{own}/db").split(", ")
        return int(hashed), int(revision)


class Member:
    def __init__(self, scene: Scene, name: str, port: int, initial: str, flags: tuple[str, ...]) -> None:
        self.scene, self.name, self.port, self.flags, self.token = scene, name, port, flags, ""
        self.identity = [f"--name={name}", f"--data-dir={name}", f"--initial-cluster={initial}", f"--initial-advertise-peer-urls=http://127.0.0.1:{port + 1}"]
        client = f"http://127.0.0.1:{port}"
        self.line = ["server", *self.identity, *listen_flags(client, f"http://127.0.0.1:{port + 1}")]

    def start(self, *flags: str) -> None:
        with open(self.scene.home / f"{self.name}.log", "ab") as log:
            self.process = subprocess.Popen([self.scene.binary, *self.line, *self.flags, *flags], cwd=self.scene.home, stdout=log, stderr=log)
        self.scene.stack.callback(self.scene.stack.enter_context(self.process).kill)

    def kill(self) -> None:
        assert self.process.poll() is None, f"{self.name} has ended by itself"
        self.process.kill()
        self.process.wait()

    def post(self, path: str, **body: object) -> Json:
        """The JSON gateway's answer; one with `code` is an error."""
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=20)) as connection:
            try:
                connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": self.token} if self.token else {})
                return dict(json.loads(connection.getresponse().read()))
            except OSError as error:
                return {"code": 14, "message": str(error)}

    def must(self, path: str, **body: object) -> Json:
        answer = self.post(path, **body)
        assert "code" not in answer, (path, answer)
        return answer

    def await_serving(self) -> None:
        def serves() -> bool:
            self.token = ""
            self.token = self.post("auth/authenticate", name="root", password="secret").get("token", "")
            return "code" not in self.post("kv/range", key=encoded("key"))

        until(serves, f"{self.name} does not serve")

    def put(self, key: str, value: str = "") -> int:
        return int(self.must("kv/put", key=encoded(key), value=encoded(value))["header"]["revision"])

    def hash(self) -> tuple[int, int]:
        answer = self.must("maintenance/hashkv")
        return int(answer["hash"]), int(answer["header"]["revision"])

    def leads(self) -> bool:
        status = self.must("maintenance/status")
        return bool(status["leader"] == status["header"]["member_id"])

    def ctl(self, *line: object) -> str:
        return self.scene.attempt("ctl", f"--endpoints=127.0.0.1:{self.port}", *line).stdout

    def await_finding(self, words: str) -> None:
        def is_found() -> bool:
            time.sleep(0.3)
            return words in self.ctl("doctor")

        # The slowest findings take one such wait to appear.
        with contextlib.suppress(AssertionError):
            return until(is_found, "")
        return until(is_found, f"the doctor of {self.name} does not say: {words}")

    def metric(self, name: str) -> float:
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/metrics", timeout=20) as page:
            return next(float(line.split()[1]) for line in page.read().decode().splitlines() if line.startswith(f"{name} "))

    def cpu_seconds(self) -> float:
        user, system = Path(f"/proc/{self.process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
        return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def serve(members: list[Member]) -> list[Member]:
    for member in members:
        member.start()
    for member in members:
        member.await_serving()
    return members


def write(member: Member, dice: random.Random, hashes: dict[int, int]) -> None:
    """Random requests, some of them refused. Notes the last hash that the cluster has at each revision."""
    member.await_serving()
    for _ in range(50):
        key, lease = f"k{dice.randrange(30)}", dice.randint(1, 2)
        put = {"key": encoded(key), "value": encoded(str(dice.random())), "lease": dice.choice([0, 0, 0, lease])}
        delete = {"key": encoded(key), "range_end": encoded(key + "5")}
        compare = {"key": encoded(key), "target": "VERSION", "result": "GREATER", "version": 1}
        requests: list[tuple[str, Json]] = [
            ("kv/put", put), ("kv/deleterange", delete), ("kv/txn", {"compare": [compare], "success": [{"request_delete_range": delete}], "failure": [{"request_put": put}]}),
            ("kv/compaction", {"revision": max(hashes) - dice.randrange(9)}), ("lease/grant", {"ID": lease, "TTL": 600}), ("lease/revoke", {"ID": lease}),
            ("auth/role/grant", {"name": "some", "perm": {"permType": "READ", "key": encoded(key)}})]
        path, body = dice.choices(requests, [20, 3, 6, 2, 2, 1, 1])[0]
        member.post(path, **body)
        if path.startswith("auth"):
            member.await_serving()
        hashed, revision = member.hash()
        hashes[revision] = hashed


def archive_under_kills(scene: Scene, dice: random.Random) -> dict[int, int]:
    scene.ok("snapshot", "keygen", "backup")
    members = serve(scene.cluster("n", 3, "--archive-to=shared", OFTEN, "--archive-base-interval=2s", "--backup-encrypt-to=backup.pub", "--bcrypt-cost=4"))
    scene.await_archived("shared", 1)
    hashed, revision = members[0].hash()
    hashes = {revision: hashed}
    for line in ("user add root:secret", "user grant-role root root", "role add some", "auth enable"):
        assert members[0].ctl(*line.split()), line
    for kills_leader in (True, False, True):
        write(dice.choice(members), dice, hashes)
        for member in members:
            member.await_serving()
        victim = next(member for member in members if member.leads() == kills_leader)
        victim.kill()
        write(next(member for member in members if member is not victim), dice, hashes)
        serve([victim])
        stretches = scene.await_archived("shared", max(hashes))
    assert [(it["kind"], it["fromRevision"]) for it in stretches] == [("restorable", 1)], stretches
    # This may leave a gap, since no member keeps its feed.
    write(members[0], dice, hashes)
    for member in members:
        member.kill()
    write(serve(members)[0], dice, hashes)
    scene.await_archived("shared", max(hashes))
    for member in members:
        member.kill()
    return hashes


def check_revisions(scene: Scene, dice: random.Random, hashes: dict[int, int]) -> None:
    ranges = [it for it in scene.stretches("shared") if it["kind"] == "restorable"]
    # A compaction may follow a range's last revision and lie beyond the range.
    revisions = [revision for it in ranges for revision in range(it["fromRevision"], it["toRevision"])]
    scene.refuses("--decrypt-with", "archive", "restore", "shared", "--to-latest", "--data-dir=refused")
    for revision in dice.sample(revisions, RESTORES):
        assert scene.restored_hash("shared", f"--to-revision={revision}", "--decrypt-with=backup.key") == (hashes[revision], revision), f"revision {revision}"
    print(f"{RESTORES} of {len(revisions)} revisions in {len(ranges)} ranges, from {len(list(scene.home.glob('shared/*/bases/*')))} full copies")


def restore_by_time(scene: Scene) -> Member:
    """Restores three members to just before a deletion. Returns one that archives, under a leader that does not."""
    [member] = serve(scene.cluster("t", 1, "--archive-to=timed", "--archive-interval=1h"))
    scene.await_archived("timed", 1)
    # The next start finds a gap, and must not take an interval to pass it.
    member.put("key")
    member.process.terminate()
    member.process.wait()
    for segment in scene.home.glob("timed/*/changes/*-2"):
        segment.unlink()
    serve([member])
    scene.await_archived("timed", 2)
    member.put("key", "precious")
    before = datetime.now(UTC)
    until(lambda: (datetime.now(UTC) - before).total_seconds() > 0.002, "the clock stands still")
    member.must("kv/deleterange", key=encoded("key"))
    member.process.terminate()
    member.process.wait()
    assert scene.stretches("timed")[-1]["toRevision"] == 4, "a stopping member has not archived its last changes"
    scene.refuses("restorable range", "archive", "restore", "timed", "--to-time=2001-01-01T00:00:00Z")
    first, second, unaware = restored = scene.cluster("r", 3, "--archive-to=timed", OFTEN)
    unaware.flags = ()
    for member in restored:
        scene.ok("archive", "restore", "timed", f"--to-time={before.isoformat()}", *member.identity)
    serve([first, second])
    assert first.ctl("get", "key") == "key\nprecious\n"
    scene.await_archived("timed", first.put("later"))
    scene.refuses("--history", "archive", "restore", "timed", "--to-latest")
    serve([unaware])
    next(it for it in restored if it.leads()).must("maintenance/transfer-leadership", targetID=unaware.must("maintenance/status")["header"]["member_id"])
    return first


def check_absent_target(scene: Scene) -> Member:
    [member] = serve(scene.cluster("a", 1, "--archive-to=mounted", OFTEN, f"--feed-buffer-bytes={FEED_BYTES}"))
    target, away = scene.home / "mounted", scene.home / "away"
    scene.await_archived("mounted", 1)
    for puts, kinds in ((2, ["restorable"]), (40, ["restorable", "gap", "restorable"])):
        target.rename(away)
        revisions = [member.put("key", "v" * 100_000) for _ in range(puts)]
        member.await_finding("the directory has vanished")
        assert member.metric("quorate_archive_buffer_bytes") <= FEED_BYTES and not target.exists()
        away.rename(target)
        assert [it["kind"] for it in scene.await_archived("mounted", member.put("key"))] == kinds
    member.await_finding("Nothing is wrong")
    assert member.metric("quorate_archive_gaps_total") == 1
    scene.refuses("restorable range", "archive", "restore", "mounted", f"--to-revision={revisions[9]}")
    assert scene.restored_hash("mounted", "--to-latest") == member.hash()
    return member


def check_lost_objects(scene: Scene) -> None:
    """The leader replaces a lost full copy, and applies a lowered retention while its rounds fail."""
    [member] = serve(scene.cluster("l", 1, "--archive-to=lossy", "--archive-interval=20ms"))
    scene.await_archived("lossy", 1)
    [marker], [first] = scene.home.glob("lossy/histories/*"), scene.home.glob("lossy/*/bases/0*")
    member.put("key")
    min(scene.home.glob("lossy/*/parts/0*")).unlink()
    until(lambda: len(list(first.parent.glob("0*"))) == 2, "a full copy without its part is not replaced")
    archived, copied = functools.partial(member.metric, "quorate_archive_last_success_timestamp_seconds"), time.time()
    until(lambda: archived() > copied, "no segment follows the copy")
    since = archived()
    until(lambda: archived() > since + 1, "the archive stands still")
    member.process.terminate()
    member.process.wait()
    assert scene.restored_hash("lossy", "--to-latest")[1] == 2 and first.exists()
    # A link to itself cannot be read.
    marker.unlink()
    marker.symlink_to(marker.name)
    member.start("--archive-retention=1s")
    until(lambda: not first.exists(), "a failing archive keeps its expired objects")
    member.kill()
    marker.with_name("9" + marker.name[1:]).touch()
    scene.refuses("--history", "archive", "restore", "lossy", "--to-latest")


def check_promise(scene: Scene) -> None:
    """A new key begins a full copy, and a lost past is a finding until it is accepted."""
    [member] = scene.cluster("k", 1, "--archive-to=promised", OFTEN, "--archive-retention=forever")
    for key in ("lost", "fresh"):
        scene.ok("snapshot", "keygen", key)
        member.start(f"--backup-encrypt-to={key}.pub")
        member.await_serving()
        revision = member.put("key", key)
        scene.await_archived("promised", revision)
        if key == "lost":
            member.process.terminate()
            member.process.wait()
    until(lambda: len(list(scene.home.glob("promised/*/bases/0*"))) > 1, "no full copy follows the new key")
    scene.await_archived("promised", member.put("key"))
    assert scene.restored_hash("promised", "--to-latest", "--decrypt-with=fresh.key") == member.hash()
    assert "retention forever, encrypted" in member.ctl("archive", "status")
    min(scene.home.glob("promised/*/bases/0*")).unlink()
    member.await_finding("archive-lost")
    assert "lost      keys" in member.ctl("archive", "accept-loss")
    member.await_finding("Nothing is wrong")
    member.kill()


@contextlib.contextmanager
def hanging(file: Path) -> Iterator[None]:
    """Makes the readers of a file wait. The one that waits at the end gets its content."""
    content = file.read_bytes()
    file.unlink()
    os.mkfifo(file)
    yield
    pipe = os.open(file, os.O_RDWR)
    file.unlink()
    file.write_bytes(content)
    os.write(pipe, content[:4096])
    os.close(pipe)


def check_killed_restore(scene: Scene) -> None:
    part, data = max(scene.home.glob("mounted/*/parts/*")), scene.home / "killed"
    with hanging(part), subprocess.Popen([scene.binary, "archive", "restore", "mounted", "--to-latest", f"--data-dir={data}"], cwd=scene.home, stderr=subprocess.DEVNULL) as restore:
        with part.open("wb"):
            restore.kill()
        assert not [path for path in data.iterdir() if path.name.startswith(".")]
    scene.ok("archive", "restore", "mounted", "--to-latest", f"--data-dir={data}")


def check_modes(scene: Scene) -> None:
    members = scene.cluster("m", 4, "--archive-to=modes", OFTEN)
    scene.ok("pki", "init", "pki", "--members=" + ",".join(member.name for member in members))
    line = [*members[0].line, *members[0].flags]
    keys = ["--trusted-root-file=pki/root.pub", "--signing-key-file=pki/members/m0/signing.key", "--signing-cert-file=pki/members/m0/signing.crt"]
    for mode in ("accountable", "bft"):
        scene.refuses(f"--archive-to does not work with --consensus {mode}", *line, f"--consensus={mode}", *keys)
    scene.refuses("--archive-to does not work with --site-parent", *line, f"--site-parent=edge=http://127.0.0.1:{members[1].port}")
    [parent] = serve(scene.cluster("p", 1, "--archive-to=modes", OFTEN))
    add = ["ctl", f"--endpoints=127.0.0.1:{parent.port}", "site", "add", "edge", "--insecure"]
    until(lambda: "--archive-to does not work with" in scene.attempt(*add).stderr, "the site is not refused")
    parent.kill()


def story(scene: Scene, dice: random.Random) -> Iterator[str]:
    check_modes(scene)
    yield "modes"
    alone = check_absent_target(scene)
    yield "absent-target"
    alone.process.terminate()
    alone.process.wait()
    check_killed_restore(scene)
    yield "killed-restore"
    with hanging(max(scene.home.glob("mounted/*/changes/*"))):
        serve([alone])
        follower = restore_by_time(scene)
        yield "time"
        # The two findings need about 20 s, which these fill.
        check_lost_objects(scene)
        yield "lost-objects"
        check_promise(scene)
        yield "promise"
        check_revisions(scene, dice, archive_under_kills(scene, dice))
        yield "revisions"
        follower.await_finding("The leader does not write")
        yield "leader-without-flag"
        revision = alone.put("key")
        alone.await_finding("s behind")
    scene.await_archived("mounted", revision)
    yield "hung-target"


def run(binary: Path, port: int, seed: int) -> Iterator[tuple[str, bool]]:
    with scratch("quorate-archive-") as home, contextlib.ExitStack() as stack:
        try:
            for name in story(Scene(binary, Path(home), port, stack), random.Random(seed)):
                yield f"archive/{name}", True
        except (AssertionError, subprocess.TimeoutExpired) as error:
            lines = [f"{log.stem} {line[:400]}" for log in sorted(Path(home).glob("*.log")) for line in log.read_text().splitlines() if "archiv" in line]
            print(*lines[-40:], f"seed={seed} {error!r}", sep="\n")
            yield "archive", False


def cost(binary: Path, port: int, rounds: int, load: str) -> None:
    """A cluster's CPU time counts until its next turn, so that it includes the turn's last segment."""
    with tempfile.TemporaryDirectory(prefix="quorate-archive-") as home, contextlib.ExitStack() as stack:
        scene, quota = Scene(binary, Path(home), port, stack), f"--quota-backend-bytes={8 << 30}"
        clusters = [serve(scene.cluster("plain", 3, quota)), serve(scene.cluster("archiving", 3, quota, "--archive-to=target"))]
        marks: list[list[tuple[float, int]]] = [[], []]
        for turn in range(rounds + 2):
            for members, own in zip(clusters, marks, strict=True):
                own.append((sum(member.cpu_seconds() for member in members), members[0].put("mark")))
                if turn <= rounds:
                    scene.ok("bench", "--endpoints=" + ",".join(f"127.0.0.1:{member.port}" for member in members), "--rounds=1", "--seconds=2", f"--load={load}")
        assert len(scene.await_archived("target", marks[1][-1][1])) == 1, "the archive has a gap"
    # The first turn warms up.
    plain, archiving = ([1e6 * (b[0] - a[0]) / (b[1] - a[1]) for a, b in itertools.pairwise(own[1:])] for own in marks)
    extra = [100 * (on - off) / statistics.mean(plain) for off, on in zip(plain, archiving, strict=True)]
    print(f"CPU of three members for each put: {statistics.mean(plain):.1f} us plain, {statistics.mean(archiving):.1f} us archiving")
    print(f"archiving costs {statistics.mean(extra):+.1f} %, with a standard error of {statistics.stdev(extra) / rounds ** 0.5:.1f} over {rounds} rounds")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True, help="the quorate binary")
    parser.add_argument("--port", type=int, default=24880, help="the first of 30 ports on loopback")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--cost", action="store_true", help="measure the CPU time of a put, with and without the archive")
    parser.add_argument("--rounds", type=int, default=12, help="of --cost, each of 2 s on either cluster")
    parser.add_argument("--load", default="put,keys=1000", help="of --cost, as `quorate bench` takes it")
    options = parser.parse_args()
    if options.cost:
        cost(options.binary.resolve(), options.port, options.rounds, options.load)
        return
    for name, passed in run(options.binary.resolve(), options.port, options.seed):
        print(f"{'ok' if passed else 'FAILED'}: {name}", flush=True)
        if not passed:
            sys.exit(1)


if __name__ == "__main__":
    main()
