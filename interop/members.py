"""Members come, leave, move and are replaced under writes of the unmodified etcdctl; no write fails, none is lost."""
import itertools
import json
import shutil
import signal
import subprocess
import tempfile
import threading
import time
import urllib.request
from pathlib import Path

from harness.processes import member_flags, spawn, until

WAIT_SECONDS = 20


class Member:
    """One process, found at ports of its own."""

    def __init__(self, name, home, port):
        self.name, self.dir, self.log = name, Path(home) / name, Path(home) / f"{name}.log"
        self.client, self.peer = f"127.0.0.1:{port}", f"http://127.0.0.1:{port + 1}"
        self.process, self.is_witness = None, False

    def start(self, binary, cluster, state, *more):
        line = [binary, "server", *member_flags(self.name, self.dir, f"http://{self.client}", self.peer),
                "--initial-cluster", cluster, "--initial-cluster-state", state, *more]
        self.process = spawn(line, self.log)

    def stop(self, how=signal.SIGTERM):
        if self.process and self.process.poll() is None:
            self.process.send_signal(how)
            self.process.wait(timeout=WAIT_SECONDS)


class Cluster:
    def __init__(self, binary, ctl, home, port):
        self.binary, self.ctl, self.home, self.port = binary, ctl, home, port
        self.members = []

    def new_member(self):
        number = len(self.members) + 1
        self.members.append(Member(f"n{number}", self.home, self.port + 2 * number))
        return self.members[-1]

    def begin(self, count):
        """Starts the first members: them, and the `--initial-cluster` that names them."""
        first = [self.new_member() for _ in range(count)]
        initial = ",".join(f"{member.name}={member.peer}" for member in first)
        for member in first:
            member.start(self.binary, initial, "new")
        until(lambda: len([name for name in self.listed() if name]) == count, "the first members do not serve")
        return first, initial

    def run(self, *arguments, program=None, ask=None):
        asked = [ask] if ask else [member for member in self.members if not member.is_witness]
        up = ",".join(member.client for member in asked if member.process and member.process.poll() is None)
        line = [*(program or [self.ctl]), *map(str, arguments), "--endpoints", up, "--command-timeout", "10s"]
        done = subprocess.run([str(part) for part in line], capture_output=True, text=True, timeout=4 * WAIT_SECONDS)
        assert done.returncode == 0, f"{' '.join(map(str, arguments))}: exit {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout

    def serves(self):
        try:
            return self.run("put", "members/back", "") == "OK\n"
        except AssertionError:
            return False

    def listed(self, ask=None):
        """Name, id and whether it is a learner, of each."""
        members = json.loads(self.run("member", "list", "-w", "json", ask=ask))["members"]
        return {member.get("name", ""): (f"{member['ID']:x}", member.get("isLearner", False)) for member in members}

    def leader(self):
        """The name of whoever leads."""
        for one in json.loads(self.run("endpoint", "status", "-w", "json")):
            status = one["Status"]
            if status["leader"] == status["header"]["member_id"]:
                return next(member.name for member in self.members if member.client == one["Endpoint"])
        return None

    def join(self, member, added):
        """Starts one as `member add` says."""
        said = dict(line.split("=", 1) for line in added.splitlines() if line.startswith("ETCD_"))
        member.start(self.binary, said["ETCD_INITIAL_CLUSTER"].strip('"'), said["ETCD_INITIAL_CLUSTER_STATE"].strip('"'))
        until(lambda: self.listed().get(member.name, ("", True))[1] is False, f"{member.name} has no vote")

    def add(self):
        member = self.new_member()
        self.join(member, self.run("member", "add", member.name, "--peer-urls", member.peer))
        return member

    def remove(self, name):
        """It ends by itself, and calls that no failure."""
        self.run("member", "remove", self.listed()[name][0])
        member = next(member for member in self.members if member.name == name)
        assert member.process.wait(timeout=WAIT_SECONDS) == 0, f"{name} ended with {member.process.returncode}"
        assert "was removed from its cluster" in member.log.read_text(), f"{name} does not say why it ended"


def scratch(prefix):
    """A temporary directory for tests that are not about syncs: in memory, where that has 4 GiB of room."""
    memory = Path("/dev/shm")
    return tempfile.TemporaryDirectory(prefix=prefix, dir=memory if memory.is_dir() and shutil.disk_usage(memory).free > 4 << 30 else None)


class Writer(threading.Thread):
    """Puts one key after the other; keeps what was acknowledged and what was not."""

    def __init__(self, cluster):
        super().__init__(daemon=True)
        self.cluster, self.ends, self.turn = cluster, threading.Event(), threading.Lock()
        self.acknowledged, self.errors = [], []

    def pauses(self):
        self.turn.acquire()

    def goes_on(self):
        self.turn.release()

    def run(self):
        for number in itertools.count():
            if self.ends.is_set():
                return
            with self.turn:
                try:
                    self.cluster.run("put", f"members/{number}", number)
                    self.acknowledged.append(f"members/{number}")
                except (AssertionError, subprocess.TimeoutExpired) as error:
                    self.errors.append(str(error))
            time.sleep(0.001)


def killed(member, writer):
    """Between two writes: whoever asks a process that dies gets an error from every server."""
    writer.pauses()
    member.stop(signal.SIGKILL)
    writer.goes_on()


def story(cluster):
    _, initial = cluster.begin(3)
    writer = Writer(cluster)
    writer.start()
    print("a fourth joins, and the leader leaves", flush=True)
    cluster.add()
    cluster.remove(cluster.leader())

    print("all are killed, right after a change", flush=True)
    writer.pauses()
    up = [member for member in cluster.members if member.process.poll() is None]
    for member in up:
        member.stop(signal.SIGKILL)
    for member in up:
        member.start(cluster.binary, initial, "existing")
    until(lambda: cluster.serves(), "killed right after a change, the cluster does not serve")
    writer.goes_on()

    print("a disk is lost, and its member replaced", flush=True)
    leader = cluster.leader()
    lost = next(name for name in cluster.listed() if name != leader)
    member = next(member for member in cluster.members if member.name == lost)
    killed(member, writer)
    shutil.rmtree(member.dir)
    cluster.join(member, cluster.run("member", "replace", cluster.listed()[lost][0], program=[cluster.binary, "ctl"]))

    print("a file is damaged, and its member replaced by itself", flush=True)
    leader = cluster.leader()
    damaged = next(name for name in cluster.listed() if name != leader)
    member = next(member for member in cluster.members if member.name == damaged)
    before = cluster.listed()[damaged][0]
    killed(member, writer)
    turn_bit(member.dir)
    member.start(cluster.binary, initial, "existing")
    votes = lambda: cluster.listed().get(damaged, (before, True)) not in [(before, True), (before, False)] and not cluster.listed()[damaged][1]
    until(votes, f"{damaged}, whose log is damaged, has no vote again")

    print("one is away while all others are replaced", flush=True)
    away = next(member for member in cluster.members if member.name in cluster.listed() and member.name != cluster.leader())
    others = [name for name in cluster.listed() if name != away.name]
    away.stop()
    for name in others:
        cluster.add()
        cluster.remove(name)
    away.start(cluster.binary, initial, "new")
    writer.ends.set()
    writer.join()
    assert not writer.errors, f"{len(writer.errors)} of {len(writer.acknowledged)} writes failed: {writer.errors[0][:500]}"
    for member in cluster.members:
        if member.process.poll() is None:
            found = lambda: set(keys(cluster, member).split())
            until(lambda: set(writer.acknowledged) <= found(), f"{member.name} lacks acknowledged writes")

    print("all but one are lost, and it goes on without them", flush=True)
    for member in cluster.members:
        member.stop(signal.SIGKILL)
        if member is not away:
            shutil.rmtree(member.dir, ignore_errors=True)
    away.start(cluster.binary, initial, "new")
    applied = lambda: gauge(away, "etcd_server_proposals_applied_total")
    until(lambda: 2 * applied() > len(writer.acknowledged), "a lone member does not apply what its log says is committed")
    assert gauge(away, "quorate_catching_up") == 1, "a lone member does not say that it is catching up"
    assert not keys(cluster, away), "a lone member answers a serializable read"
    away.stop()
    away.start(cluster.binary, initial, "new", "--force-new-cluster")
    until(cluster.serves, "the forced cluster does not serve")
    assert list(cluster.listed()) == [away.name], f"the forced cluster has {cluster.listed()}"
    assert set(writer.acknowledged) <= set(keys(cluster, away).split()), "the forced cluster lacks acknowledged writes"
    added = {cluster.add().name, cluster.add().name}
    away.stop()
    away.start(cluster.binary, initial, "new", "--force-new-cluster")
    until(lambda: keys(cluster, away), "started again with the flag, it does not serve")
    listed = cluster.listed(ask=away)
    assert set(listed) == {away.name, *added}, f"the flag, left in place, has cut off members: {listed}"
    print(f"{len(writer.acknowledged)} writes, none failed", flush=True)


def story_of_witness(cluster):
    """Two members with data, and a witness: any one may fail."""
    first, initial = cluster.begin(2)
    witness = cluster.new_member()
    witness.is_witness = True
    ours = [cluster.binary, "ctl"]
    cluster.join(witness, cluster.run("member", "add", witness.name, "--peer-urls", witness.peer, "--witness", program=ours))
    writes = itertools.count()
    write = lambda: cluster.run("put", f"members/{next(writes)}", "")

    judged = cluster.run("endpoint", "invariants", "--cluster", program=ours)
    assert "members=3 silent=0" in judged, f"the witness is not judged: {judged}"

    print("each of two members and a witness is killed", flush=True)
    for member in [*first, witness, *first]:
        write()
        member.stop(signal.SIGKILL)
        for _ in range(5):
            write()
        member.start(cluster.binary, initial, "new")
        until(lambda: cluster.serves(), f"{member.name} is back, and the cluster does not serve")
        if not member.is_witness:
            until(lambda: len(keys(cluster, member).split()) > 5, f"{member.name} is back and lacks what was written")

    listed = json.loads(cluster.run("member", "list", "-w", "json"))["members"]
    for_clients = {member["name"] for member in listed if member.get("clientURLs")}
    assert for_clients == {member.name for member in first}, f"clients are sent to {for_clients}"

    print("one of the two loses its disk", flush=True)
    leader = cluster.leader()
    lost = next(member for member in first if member.name != leader)
    lost.stop(signal.SIGKILL)
    shutil.rmtree(lost.dir)
    cluster.join(lost, cluster.run("member", "replace", cluster.listed()[lost.name][0], program=ours))
    other = next(member for member in first if member is not lost)
    until(lambda: keys(cluster, lost) == keys(cluster, other), f"{lost.name} was replaced and lacks what {other.name} has")
    assert not keys(cluster, witness), "a witness has keys"


def turn_bit(directory):
    """One bit of what the log holds, in its first batch."""
    with open(min((directory / "member/quorate/wal").glob("*.wal")), "r+b") as log:
        log.seek(4096 + 60)
        byte = log.read(1)[0]
        log.seek(4096 + 60)
        log.write(bytes([byte ^ 1]))


def gauge(member: Member, name: str) -> float:
    """A metric without labels; 0 while the member does not listen."""
    try:
        with urllib.request.urlopen(f"http://{member.client}/metrics", timeout=WAIT_SECONDS) as page:
            lines = page.read().decode().splitlines()
    except OSError:
        return 0
    return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))


def keys(cluster, member):
    line = [cluster.ctl, "--endpoints", member.client, "get", "members/", "--prefix", "--keys-only", "--consistency", "s"]
    return subprocess.run([str(part) for part in line], capture_output=True, text=True, timeout=WAIT_SECONDS).stdout


def run(binary, ctl, port):
    with tempfile.TemporaryDirectory(prefix="quorate-members-") as home:
        cluster = Cluster(binary, ctl, home, port)
        try:
            story(cluster)
            for member in cluster.members:
                member.stop()
            cluster = Cluster(binary, ctl, Path(home) / "witness", port + 40)
            cluster.home.mkdir()
            story_of_witness(cluster)
            return True
        except (AssertionError, subprocess.TimeoutExpired) as error:
            print(f"members: {error}", flush=True)
            for member in cluster.members:
                if member.log.exists():
                    print(f"--- {member.name}\n" + "\n".join(member.log.read_text(errors="replace").splitlines()[-8:]), flush=True)
            return False
        finally:
            for member in cluster.members:
                member.stop()
