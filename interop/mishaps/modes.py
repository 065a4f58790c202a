"""The modes: how each is founded, written to and read back."""
from collections.abc import Callable
from dataclasses import dataclass, field

from .processes import Cluster, Machine, Process

PREFIX = "/data/"


@dataclass
class World:
    """The cluster that a mishap strikes, and what its clients were told is stored."""

    founder: Founder
    cluster: Cluster
    # In a parent's mode its site, and in a site's mode its parent.
    site: Cluster | None = None
    parent: Cluster | None = None
    consensus: str = "raft"
    acknowledged: list[str] = field(default_factory=list)
    # The warnings that the mode has when all is well.
    standing_findings: tuple[str, ...] = ()

    @property
    def machine(self) -> Machine:
        return self.founder.machine

    def grow(self, name: str) -> None:
        """Adds a Byzantine-safe member, which has a new key and starts before it is added."""
        member = self.founder.process(name, "--consensus", "bft")
        everyone = [it for it in self.machine.processes if it.kind == "member"]
        member.membership = ["--initial-cluster", ",".join(f"{it.name}={it.peer}" for it in everyone), "--initial-cluster-state", "existing"]
        self.machine.start(member)
        self.cluster.ctl("member", "add", name, "--peer-urls", member.peer)
        self.cluster.processes.append(member)

    def victim(self) -> Process:
        """A joined store if there is one, or else a follower with data."""
        leader = self.cluster.leader()
        return next(it for it in self.cluster.of_kind("store") + self.cluster.of_kind("member") if it is not leader)

    def write(self) -> None:
        """Some more keys by each API. A site's are written at the site, and have reached its parent."""
        for _ in range(3):
            key = f"{PREFIX}{len(self.acknowledged):03}"
            (self.site or self.cluster).ctl("put", key, key.upper())
            if self.cluster.has_regions:
                for version in (1, 2):
                    self.cluster.ctl("raw", "put", f"--api-version={version}", key, key.upper())
            self.acknowledged.append(key)
        self.verify()

    def verify(self) -> None:
        """Every member with data, and each API, has exactly the acknowledged writes."""
        expected = [text for key in self.acknowledged for text in (key, key.upper())]

        def has_all(cluster: Cluster, *line: object, at: list[Process]) -> None:
            self.machine.until(f"{line} at {at[0].name} has the {len(self.acknowledged)} acknowledged writes",
                               lambda: cluster.try_ctl(*line, PREFIX, "--prefix", at=at).stdout.split() == expected)

        for cluster in filter(None, (self.cluster, self.site, self.parent)):
            members = [member for member in cluster.of_kind("member") if member.running]
            for member in members:
                has_all(cluster, "get", "--consistency=s", at=[member])
            for version in (1, 2) if cluster.has_regions else ():
                has_all(cluster, "raw", "scan", f"--api-version={version}", at=members)

    def await_replicas(self) -> None:
        """Every region has a replica on each store that runs, so the next mishap meets a whole cluster."""
        if not self.cluster.has_regions:
            return
        count = len([it for it in self.cluster.of_kind("member", "store") if it.running])

        def is_whole() -> bool:
            up = {line.split(",")[0] for line in self.cluster.try_ctl("store", "list").stdout.splitlines() if "state Up" in line}
            regions = self.cluster.try_ctl("region", "list").stdout.splitlines()
            held = [set(line.split(", stores ")[1].split(",")[0].split()) for line in regions]
            return len(up) == count and bool(held) and all(stores == up for stores in held)

        self.machine.until(f"every region is on {count} stores", is_whole)

    def link(self) -> None:
        """Grants the prefix to the site."""
        parent = self.parent or self.cluster
        parent.ctl("site", "add", "shop", "--insecure")
        parent.ctl("site", "grant", PREFIX, "shop", "--command-timeout=60s")


@dataclass
class Founder:
    """Starts the processes of one cell."""

    machine: Machine
    has_tls: bool
    # Called with each process before its first start.
    prepare: Callable[[Process], None]

    def process(self, name: str, *flags: object, kind: str = "member", is_subject: bool = True) -> Process:
        has_tls = self.has_tls and is_subject
        process = self.machine.add(name, "https" if has_tls else "http", kind)
        if not (self.machine.home / "pki").exists():
            self.machine.must("pki", "init", self.machine.home / "pki", "--members", name)
        elif is_subject:
            self.machine.must("pki", "issue", self.machine.home / "pki", "--store" if kind == "store" else "--member", name)
        process.flags = [*flags]
        if has_tls:
            process.flags += ["--peer-cert-file", process.keys / "tls.crt", "--peer-key-file", process.keys / "tls.key",
                              "--peer-trusted-ca-file", self.machine.home / "pki/ca.crt"]
        if "--consensus" in flags:
            process.flags += ["--trusted-root-file", self.machine.home / "pki/root.pub", "--signing-key-file", process.keys / "signing.key",
                              "--signing-cert-file", process.keys / "signing.crt"]
        if is_subject:
            self.prepare(process)
        return process

    def cluster(self, count: int, *flags: object, prefix: str = "m", is_subject: bool = True) -> Cluster:
        members = [self.process(f"{prefix}{number}", *flags, is_subject=is_subject) for number in range(count)]
        for member in members:
            member.membership = ["--initial-cluster", ",".join(f"{it.name}={it.peer}" for it in members)]
            self.machine.start(member)
        cluster = Cluster(self.machine, members, has_regions="--tikv" in flags)
        cluster.ctl("endpoint", "health")
        return cluster


def plain(founder: Founder) -> World:
    return World(founder, founder.cluster(3))


def witness(founder: Founder) -> World:
    """Two members with stores, and a witness, which has none. So the regions do not survive the loss of a store."""
    cluster = founder.cluster(2, "--tikv")
    third = founder.process("witness", kind="witness")
    cluster.processes.append(third)
    cluster.join(third, "add", third.name, "--witness", "--peer-urls", third.peer)
    return World(founder, cluster, standing_findings=("no-redundancy",))


def tikv(founder: Founder) -> World:
    return World(founder, founder.cluster(3, "--tikv"))


def joined(founder: Founder) -> World:
    """One member with a store, and two joined stores."""
    cluster = founder.cluster(1, "--tikv")
    for name in ("s1", "s2"):
        cluster.processes.append(founder.process(name, "--tikv-join", cluster.processes[0].peer, kind="store"))
        founder.machine.start(cluster.processes[-1])
    return World(founder, cluster)


def accountable(founder: Founder) -> World:
    return World(founder, founder.cluster(3, "--consensus", "accountable"), consensus="accountable")


def bft(founder: Founder) -> World:
    return World(founder, founder.cluster(4, "--consensus", "bft"), consensus="bft")


def signed(founder: Founder) -> World:
    """A Byzantine-safe cluster that takes only signed changes."""
    cluster = founder.cluster(4, "--consensus", "bft", "--require-signed-requests")
    pki = founder.machine.home / "pki"
    founder.machine.must("pki", "issue", pki, "--administrator", "admin")
    cluster.signing = ["--trusted-root-file", pki / "root.pub", "--signing-key-file", pki / "users/admin/signing.key"]
    return World(founder, cluster, consensus="bft")


def parent(founder: Founder) -> World:
    """A parent of three members, whose site is one member."""
    cluster = founder.cluster(3)
    uplink = "shop=" + ",".join(f"http://{member.client}" for member in cluster.processes)
    world = World(founder, cluster, site=founder.cluster(1, "--site-parent", uplink, prefix="shop", is_subject=False))
    world.link()
    return world


def site(founder: Founder) -> World:
    """A site of three members, whose parent is one member."""
    above = founder.cluster(1, prefix="hq", is_subject=False)
    world = World(founder, founder.cluster(3, "--site-parent", f"shop=http://{above.processes[0].client}"), parent=above)
    world.link()
    return world


MODES = {mode.__name__: mode for mode in (plain, witness, tikv, joined, accountable, bft, signed, parent, site)}
