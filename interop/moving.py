"""From etcd to Quorate and back, by the commands of docs/book/import-etcd.md, and etcd's own for backups.

At each stop etcd's own etcdctl must see the same: HashKV, pairs now and at the compacted revision, leases with their keys, users and roles.
"""
import itertools
import json
import re
import shutil
import signal
import subprocess
import urllib.request
from pathlib import Path

from harness.processes import listen_flags, spawn, until
from members import WAIT_SECONDS, Member, scratch

ROOT = ("--user", "root:secret")


def call(*line, stdin=None):
    return subprocess.run([str(part) for part in line], input=stdin, capture_output=True, text=True, timeout=4 * WAIT_SECONDS)


def ok(*line, stdin=None):
    done = call(*line, stdin=stdin)
    assert done.returncode == 0, f"{' '.join(map(str, line))}: exit {done.returncode}: {done.stdout}{done.stderr}"
    return done.stdout


def refused(words, *line):
    done = call(*line)
    assert done.returncode != 0 and words in done.stderr, f"{' '.join(map(str, line))}: exit {done.returncode}: {done.stderr}"
    return done.stderr


class Site:
    """Members with the same directories and flags, whichever program runs on them."""

    def __init__(self, programs, home, port, count):
        self.quorate, self.etcd, self.etcdctl, self.etcdutl, self.killer = programs
        self.etcd_version = re.search(r"\d+\.\d+", ok(self.etcd, "--version")).group()
        self.home, self.user = Path(home), ()
        self.members = [Member(f"n{number}", home, port + 2 * number) for number in range(count)]
        self.first, self.ours, self.our_utl = self.members[0], self.home / "etcd", self.home / "etcdutl"
        for link in (self.ours, self.our_utl):
            link.symlink_to(self.quorate)

    def who(self, member):
        cluster = ",".join(f"{one.name}={one.peer}" for one in self.members)
        return ["--name", member.name, "--data-dir", member.dir, "--initial-advertise-peer-urls", member.peer, "--initial-cluster", cluster]

    def flags(self, member):
        client = f"http://{member.client}"
        return [*self.who(member), *listen_flags(client, member.peer), "--bcrypt-cost", 4]

    def start(self, program, *more):
        for member in self.members:
            with open(member.log, "ab") as log:
                member.process = subprocess.Popen([str(part) for part in (program, *self.flags(member), *more)], stdout=log, stderr=log)
        for member in self.members:
            until(lambda: '"true"' in page(member, "health"), f"{member.name} does not serve")

    def stop(self, how=signal.SIGTERM):
        for member in self.members:
            member.stop(how)

    def restore(self, *command):
        self.stop(signal.SIGKILL)
        for member in self.members:
            shutil.rmtree(member.dir)
            ok(*command, *self.who(member))

    def ctl(self, *arguments, ask=None, stdin=None):
        return ok(self.etcdctl, "--endpoints", (ask or self.first).client, "--command-timeout", "20s", *self.user, *arguments, stdin=stdin)

    def answer(self, *arguments, ask=None):
        return json.loads(self.ctl(*arguments, "-w", "json", ask=ask))

    def fill(self):
        """Enough for two levels of branches, a value of many pages, leases, and a compaction at a deletion."""
        for batch in range(6):
            self.ctl("txn", stdin="\n" + "".join(f"put k/{batch % 5}/{key} {'v' * 30 * key}.\n" for key in range(120)) + "\n\n")
        self.ctl("put", "large", stdin="x" * 300_000)
        for keys in (["held", "moved"], ["moved"]):
            lease = self.ctl("lease", "grant", 3600).split()[1]
            for key in keys:
                self.ctl("put", key, lease, "--lease", lease)
        self.ctl("compaction", "--physical", self.answer("del", "--prefix", "k/1/1")["header"]["revision"])
        self.ctl("del", "--prefix", "k/2/2")

    def lock_up(self):
        for line in ("user add root:secret", "user grant-role root root", "user add app:word", "role add reader",
                     "role grant-permission reader --prefix read k/", "user grant-role app reader", "auth enable"):
            self.ctl(*line.split())
        self.user = ROOT

    def picture(self):
        seen = {}
        for member in self.members:
            seen[member.name, "pairs"] = self.answer("get", "--prefix", "", ask=member)["kvs"]
            hashed = self.answer("endpoint", "hashkv", ask=member)[0]["HashKV"]
            seen[member.name, "HashKV"] = [hashed["hash"], hashed["header"]["revision"], hashed["compact_revision"]]
        seen["history"] = self.answer("get", "--prefix", "k/2/", "--rev", hashed["compact_revision"]).get("kvs")
        for lease in self.ctl("lease", "list").splitlines()[1:]:
            seen[lease] = re.sub(r"remaining\(\d+s\)", "", self.ctl("lease", "timetolive", lease, "--keys"))
        seen["members"] = sorted((one["ID"], one["peerURLs"]) for one in self.answer("member", "list")["members"])
        seen["alarms"] = self.ctl("alarm", "list")
        if self.user:
            seen["users"] = [self.ctl(*line.split()) for line in ("auth status", "user get app", "role get reader")]
            refused("permission denied", self.etcdctl, "--endpoints", self.first.client, "--user", "app:word", "put", "k/", "")
        return seen

    def expect(self, before):
        now = self.picture()
        assert now == before, f"these differ: {[name for name in {*now, *before} if now.get(name) != before.get(name)]}"


def page(member, path):
    try:
        return urllib.request.urlopen(f"http://{member.client}/{path}", timeout=2).read().decode()
    except OSError:
        return ""


def three_members_there_and_back(site):
    site.start(site.etcd)
    site.fill()
    site.lock_up()
    early, final = site.home / "early.db", site.home / "etcd.db"
    site.ctl("snapshot", "save", early)
    site.ctl("put", "late", "1")
    before = site.picture()
    site.stop()

    def position(member):
        said = refused("quorate import etcd.db", site.ours, *site.flags(member))
        return [int(number) for number in re.search(r"term (\d+), index (\d+)", said).groups()]

    ok(site.quorate, "export", "--data-dir", max(site.members, key=position).dir, final)
    refused("writes could be lost", site.quorate, "import", early, "--data-dir", site.first.dir)
    refused("holds none of them", site.quorate, "import", final, "--data-dir", site.home / "mistyped")
    for member in site.members:
        ok(site.quorate, "import", final, "--data-dir", member.dir)
    refused("imported already", site.quorate, "import", final, "--data-dir", site.first.dir)
    site.start(site.ours, "--reported-version", f"{site.etcd_version}.0")
    site.expect(before)

    site.ctl("role", "grant-permission", "reader", "write", "other")
    site.ctl("user", "passwd", "root", "--interactive=false", stdin="secret\n")
    site.fill()
    before = site.picture()
    site.ctl("snapshot", "save", final)
    site.restore(site.etcdutl, "snapshot", "restore", final)
    site.start(site.etcd)
    site.expect(before)
    # etcd takes apart the tree that Quorate has built, and checks what is left.
    site.ctl("compaction", "--physical", site.answer("del", "--prefix", "k/")["header"]["revision"])
    site.ctl("snapshot", "save", early)
    ok(site.etcdutl, "snapshot", "status", early)

    site.restore(site.etcdutl, "snapshot", "restore", final)
    site.start(site.ours)
    site.expect(before)


def one_member_killed_there_and_back(site):
    site.start(site.etcd, "--backend-batch-interval", "1h")
    site.fill()
    before = site.picture()
    live = ok(site.quorate, "import", f"http://{site.first.client}", "--data-dir", site.home / "live")
    assert live.split()[-1] == str(before["n0", "HashKV"][0]), live
    refused("etcd still runs", site.quorate, "import", site.first.dir, "--data-dir", site.home / "copy")
    header = site.answer("put", "only in the log", "1")["header"]
    site.stop(signal.SIGKILL)
    applied = json.loads(ok(site.quorate, "snapshot", "status", site.first.dir / "member/snap/db", "-w", "json"))
    assert applied["revision"] < header["revision"], "etcd's database has it all"
    copied = ok(site.quorate, "import", site.first.dir, "--data-dir", site.home / "copy")

    site.start(site.ours)
    now, before = site.answer("get", "only in the log")["header"], site.picture()
    assert now["raft_term"] > header["raft_term"] and {**now, "raft_term": 0} == {**header, "raft_term": 0}, (now, header)
    assert copied.split()[-1] == str(before["n0", "HashKV"][0]), copied
    site.stop()
    refused("member", site.etcd, *site.flags(site.first))
    # As if the import had been killed at its last step.
    (site.first.dir / "restoring").touch()
    site.start(site.ours)
    site.expect(before)
    site.ctl("put", "only in the log", "2")
    after, file = site.picture(), site.home / "quorate.db"
    refused("is in use by another process", site.quorate, "export", "--data-dir", site.first.dir, file)
    site.stop(signal.SIGKILL)
    ok(site.our_utl, "defrag", "--data-dir", site.first.dir)
    ok(site.quorate, "export", "--data-dir", site.first.dir, file, "--etcd-version", site.etcd_version)

    # Undone, etcd replays its log to the same.
    old = site.first.dir.rename(site.home / "old")
    site.first.dir.mkdir(0o700)
    (old / "member.etcd").rename(site.first.dir / "member")
    site.start(site.etcd)
    site.expect(before)

    # What an earlier import has left is neither read in place of etcd's files, nor written over.
    site.stop()
    (site.first.dir / "member.etcd").mkdir()
    (site.first.dir / "restoring").touch()
    assert ok(site.quorate, "export", "--data-dir", site.first.dir, site.home / "again.db").split()[-1] == copied.split()[-1]
    site.start(site.ours)
    site.expect(before)
    assert (site.first.dir / "superseded-1/member.etcd").is_dir()

    site.restore(site.etcdutl, "snapshot", "restore", file)
    site.start(site.etcd)
    site.expect(after)


def backups_restore_as_in_etcd(site):
    backups, file, copy = site.home / "backups", site.home / "saved.db", site.home / "copy.db"
    site.start(site.ours, "--backup-dir", backups, "--backup-interval", "1s", "--backup-keep", 1, "--reported-version", f"{site.etcd_version}.0")
    site.fill()
    before = site.picture()
    newest = f"-{before['n0', 'HashKV'][1]}.db"
    until(lambda: [path.name.endswith(newest) for path in backups.glob("*.db")] == [True], "the newest backup is not the only one")
    until(lambda: re.search(r"^quorate_backups_total [1-9]", page(site.first, "metrics"), re.M), "no backup is counted")
    ok(site.quorate, "ctl", "--endpoints", site.first.client, "snapshot", "save", file)
    site.stop()
    site.restore(site.quorate, "snapshot", "restore", max(backups.glob("*.db")), "--bump-revision", 0)
    site.start(site.ours)
    site.expect(before)

    for verb in (["snapshot", "status"], ["hashkv"]):
        for form in ("simple", "json", "fields", "table"):
            # etcdutl's hashkv writes to the file.
            ours, theirs = (ok(utl, "-w", form, *verb, shutil.copy(file, copy)) for utl in (site.our_utl, site.etcdutl))
            assert ours == theirs, ours + theirs

    pictures = []
    for utl, bump, program in ((site.etcdutl, ["--bump-revision", 10**9, "--mark-compacted"], site.etcd), (site.our_utl, [], site.ours)):
        site.restore(utl, "snapshot", "restore", file, *bump)
        site.start(program)
        site.ctl("put", "after", "the bump")
        pictures.append(site.picture())
    assert pictures[0] == pictures[1], "a bump differs from etcd's"


def member_directory_is_swapped(site: Site) -> None:
    """The restore onto a mounted volume, twice with each etcdutl."""
    file, beside, member = site.home / "saved.db", site.home / "beside", site.first.dir / "member"
    site.start(site.ours)
    site.ctl("put", "key", "saved")
    site.ctl("snapshot", "save", file)
    for utl in (site.etcdutl, site.etcdutl, site.our_utl, site.our_utl):
        site.ctl("put", "key", "later")
        site.stop()
        ok(utl, "snapshot", "restore", file, *(beside if part == site.first.dir else part for part in site.who(site.first)))
        shutil.rmtree(member)
        (beside / "member").rename(member)
        shutil.rmtree(beside)
        site.start(site.ours)
        assert site.ctl("get", "key", "--print-value-only").strip() == "saved", f"stale data after a restore by {utl}"


def kills(site, *arguments, prepare):
    """Runs quorate, killed at its first sync, then at its second, and so on until it gets through. Yields after each kill."""
    for sync in itertools.count(1):
        prepare()
        done = call("env", f"LD_PRELOAD={site.killer}", f"QUAKE_KILL_AT_SYNC={sync}", site.quorate, *arguments)
        if done.returncode != -signal.SIGKILL:
            assert done.returncode == 0 and sync > 1, f"{arguments} at sync {sync}: {done.stderr}"
            print(f"{arguments[0]}: killed at each of {sync - 1} syncs", flush=True)
            return
        yield


def killed_at_every_sync(site):
    """Of etcd's directory to a file, that in etcd's place, of Quorate's directory to a file, and that into a new directory."""
    data, kept, file = site.first.dir, site.home / "kept", site.home / "moved.db"

    def put_back():
        shutil.rmtree(data)
        subprocess.run(["cp", "-a", "--sparse=always", kept, data], check=True)

    def export():
        for _ in kills(site, "export", "--data-dir", data, file, prepare=lambda: file.unlink(missing_ok=True)):
            assert not file.exists() or hashed in ok(site.quorate, "hashkv", file), "a part of a backup has its name"

    def make_member(*arguments, prepare):
        for _ in kills(site, *arguments, prepare=prepare):
            # Only the syncs that move the files into member/ find it done.
            again = call(site.quorate, *arguments)
            assert again.returncode == 0 or "not empty" in again.stderr, again.stderr
            assert ok(site.quorate, "export", "--data-dir", data, site.home / "check.db").split()[-1] == hashed
        site.start(site.ours)
        site.expect(before)

    def write_and_die():
        for value in "ab":
            site.ctl("put", "key", value)
        site.ctl("compaction", "--physical", site.answer("put", "other", "1")["header"]["revision"])
        site.ctl("put", "late", "1")
        seen = site.picture()
        site.stop(signal.SIGKILL)
        return seen, str(seen["n0", "HashKV"][0])

    site.start(site.etcd)
    before, hashed = write_and_die()
    subprocess.run(["cp", "-a", "--sparse=always", data, kept], check=True)
    export()
    make_member("import", file, "--data-dir", data, prepare=put_back)
    before, hashed = write_and_die()
    export()
    make_member("snapshot", "restore", file, "--bump-revision", 0, *site.who(site.first), prepare=lambda: shutil.rmtree(data))


def members_after_every_change(site: Site, *flags: object) -> None:
    """After each kind of change, a copy of etcd's directory is exported, and a copy is imported."""
    first, second, third = site.members
    listed = {}

    def start(member: Member, state: str) -> None:
        cluster = ",".join(f"{one.name}={one.peer}" for one in site.members if one.name in listed or one is member)
        line = [site.etcd, *site.flags(member), "--initial-cluster", cluster, "--initial-cluster-state", state, *flags]
        member.process = spawn(line, member.log)

    def change(*line: object) -> None:
        until(lambda: call(site.etcdctl, "--endpoints", first.client, *line).returncode == 0, f"etcd refuses {line}")

    def rows(answer: dict) -> list:
        return sorted((one["ID"], one["peerURLs"], one.get("isLearner", False)) for one in answer["members"])

    def add(member: Member, *kind: str) -> None:
        change("member", "add", member.name, "--peer-urls", member.peer, *kind)
        listed[member.name] = next(f"{row[0]:x}" for row in rows(site.answer("member", "list")) if row[1] == [member.peer])
        shutil.rmtree(member.dir, ignore_errors=True)
        start(member, "existing")

    def check(step: str) -> None:
        for _ in range(4):
            change("put", "step", step)
        expected, copy, file = rows(site.answer("member", "list")), site.home / "copy", site.home / "step.db"
        first.stop()
        subprocess.run(["cp", "-a", "--sparse=always", first.dir, copy], check=True)
        start(first, "existing")
        ok(site.quorate, "export", "--data-dir", copy, file)
        imported = call(site.quorate, "import", file, "--data-dir", copy)
        assert imported.returncode == 0, f"{step}: {imported.stderr}"
        found = re.findall(r'"added-peer-id":"(\w+)".*"added-peer-peer-urls":"([^"]*)"', imported.stderr)
        voters = [(f"{number:x}", ",".join(urls)) for number, urls, is_learner in expected if not is_learner]
        assert sorted(found) == sorted(voters), f"{step}: {found} in place of {voters}: {imported.stderr}"
        shutil.rmtree(copy)
        change("put", "step", "restarted")

    listed[first.name] = ""
    start(first, "new")
    change("put", "step", "first")
    add(second, "--learner")
    check("add a learner")
    change("member", "promote", listed[second.name])
    check("promote")
    add(third)
    check("add")
    change("member", "update", listed[third.name], "--peer-urls", f"{third.peer},{third.peer.replace('127.0.0.1', 'localhost')}")
    check("update")
    change("member", "remove", listed.pop(third.name))
    third.stop(signal.SIGKILL)
    check("remove")
    add(third, "--learner")
    change("member", "promote", listed[third.name])
    check("add again")


def members_change_in_the_log(site: Site) -> None:
    members_after_every_change(site, "--strict-reconfig-check=false")


def members_change_between_snapshots(site: Site) -> None:
    members_after_every_change(site, "--strict-reconfig-check=false", "--snapshot-count", 3)


STORIES = {
    members_change_in_the_log: 3,
    members_change_between_snapshots: 3,
    three_members_there_and_back: 3,
    one_member_killed_there_and_back: 1,
    backups_restore_as_in_etcd: 1,
    member_directory_is_swapped: 1,
    killed_at_every_sync: 1,
}


def run(programs, port):
    """`programs` are quorate, etcd, etcdctl, etcdutl and quake's library. Yields each story's name, and whether it went well."""
    for story, count in STORIES.items():
        with scratch("quorate-moving-") as home:
            site, passed = Site(programs, home, port, count), True
            try:
                story(site)
            except AssertionError as error:
                print(error, site.first.log.read_text(errors="replace")[-2000:], sep="\n")
                passed = False
            finally:
                site.stop(signal.SIGKILL)
            yield f"moving/{story.__name__}", passed
