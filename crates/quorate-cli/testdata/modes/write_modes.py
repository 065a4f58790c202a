"""Has a release write a fixture of each mode: write_modes.py PROGRAM DIRECTORY [MODE ...].

It needs strace, and for transactions PyPI's tikv-client and so Python 3.11. DIRECTORY gets one
archive for each mode, with the directories of its servers, their backups and their keys. The file
`servers` in it has each server's name and flags. Peers meet at Unix sockets with relative paths, so
a test can start them anywhere. Log segments lose their unused end.
"""

import argparse
import base64
import gzip
import http.client
import json
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[4] / "bench"))
from raw_grpc import Connection, field, fields

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("program", type=Path)
parser.add_argument("directory", type=Path)
parser.add_argument("modes", nargs="*", help="all by default")
parser.add_argument("--first-port", type=int, default=23410)
OPTIONS = parser.parse_args()
PROGRAM, TARGET = OPTIONS.program.resolve(), OPTIONS.directory.resolve()
FIXTURES = Path(__file__).resolve().parent
# Longer than the time between two checkpoints of the state, and than a step of the history.
CHECKPOINT_SECONDS = 11
# Longer than the regions of a restore may be older than its time.
HOLD_SECONDS = 20
PAGE = 4096
# Runs a server whose syncs take 10 ms longer.
SLOW_SYNCS = "strace -D -f -qq -o /dev/null --seccomp-bpf -e trace=fsync,fdatasync -e inject=fsync,fdatasync:delay_exit=10000"
# The last record of a padded batch, behind its CRC: the removal of the highest group.
PADDING_END = bytes(4) + b"\x06" + bytes(7) + b"\xff" * 8
TRANSACTIONS = """
import os, sys
from tikv_client import TransactionClient
client = TransactionClient.connect([sys.argv[1]])
for key in (b"a", b"z"):
    txn = client.begin()
    txn.put(b"txn/" + key, sys.argv[2].encode())
    txn.put(key + b"/" + sys.argv[2].encode(), b"v" * 300)
    txn.commit()
os._exit(0)
"""
servers: dict[str, tuple[str, subprocess.Popen[bytes]]] = {}


def endpoint(name: str) -> str:
    return f"127.0.0.1:{OPTIONS.first_port + [*servers, name].index(name)}"


def peer(name: str) -> str:
    return f"unix://{name}:2380"


def founders(*names: str) -> str:
    return "--initial-cluster=" + ",".join(f"{name}={peer(name)}" for name in names)


def start(name: str, flags: str, wrapper: str = "") -> None:
    """In `flags`, `@NAME` stands for the client address of an earlier server."""
    flags = f"--name={name} --data-dir={name} --listen-peer-urls={peer(name)} --initial-advertise-peer-urls={peer(name)} {flags}"
    line = f"{flags} --listen-client-urls=http://@ --advertise-client-urls=http://@"
    for other in servers:
        line = line.replace(f"@{other}", endpoint(other))
    line = line.replace("@", endpoint(name))
    servers[name] = flags, subprocess.Popen([*wrapper.split(), PROGRAM, "server", f"--log-outputs={name}.log", *line.split()])


def kill(name: str) -> None:
    servers[name][1].kill()
    servers[name][1].wait()


def stop(name: str) -> None:
    servers[name][1].send_signal(signal.SIGTERM)
    servers[name][1].wait()


def run(line: str, wanted: str = "") -> str:
    """Repeats a command until it succeeds and prints `wanted`."""
    for _ in range(100):
        done = subprocess.run([PROGRAM, *line.split()], capture_output=True, text=True, check=False)
        if done.returncode == 0 and wanted in done.stdout:
            return done.stdout
        time.sleep(0.3)
    sys.exit(f"{line}: {done.stderr}")


def ctl(name: str, line: str, wanted: str = "") -> str:
    return run(f"ctl --endpoints={endpoint(name)} {line}", wanted)


def post(name: str, path: str, body: object) -> None:
    connection = http.client.HTTPConnection(endpoint(name))
    connection.request("POST", path, json.dumps(body))
    response = connection.getresponse()
    if response.status != http.HTTPStatus.OK:
        sys.exit(f"{path}: {response.read()!r}")
    connection.close()


def transact(name: str, value: str) -> None:
    subprocess.run([sys.executable, "-c", TRANSACTIONS, endpoint(name), value], check=True)


def put_keys(name: str, prefix: str = "/") -> None:
    """One key is in the state's files, and one only in the log."""
    ctl(name, f"put {prefix}early 1")
    time.sleep(CHECKPOINT_SECONDS)
    ctl(name, f"put {prefix}late 2")


def signed(mode: str, names: list[str]) -> None:
    run(f"pki init pki --members {','.join(names)}")
    start_signed(mode, names)


def start_signed(mode: str, names: list[str]) -> None:
    for name in names:
        keys = f"--signing-key-file=pki/members/{name}/signing.key --signing-cert-file=pki/members/{name}/signing.crt"
        start(name, f"{founders(*names)} --consensus={mode} --trusted-root-file=pki/root.pub {keys}")


def plain() -> None:
    start("m0", founders("m0"))
    put_lease_and_user("m0")
    put_keys("m0")
    run("snapshot keygen backup")
    ctl("m0", "snapshot save backup.db")
    ctl("m0", "snapshot save backup.db.age --encrypt-to backup.pub")
    Path("hashkv.txt").write_text(run("hashkv backup.db"))
    # The servers of most other modes are killed.
    stop("m0")


def witness() -> None:
    for name in ("m0", "m1"):
        start(name, founders("m0", "m1"))
    ctl("m0", f"member add w --witness --peer-urls={peer('w')}")
    start("w", f"{founders('m0', 'm1', 'w')} --initial-cluster-state=existing")
    put_keys("m0")


def stores() -> None:
    names = ("m0", "m1", "m2")
    for name in names:
        start(name, f"{founders(*names)} --tikv")
    start("s", f"--tikv-join={peer('m0')}")
    ctl("s", "store list")
    ctl("m0", "region split m")
    for value in ("early", "late"):
        for version in (1, 2):
            ctl("m0", f"raw --api-version={version} put {value} raw-{version}")
        transact("m0", value)
        if value == "early":
            # The joined store gets a replica of every region but placement's, by a snapshot.
            for region in json.loads(ctl("m0", "region list -w json"))["regions"]:
                ctl("m0", f"region move {region['id']} 1 2 4 --command-timeout=30s")
            put_keys("m0")
    run("snapshot keygen backup")
    ctl("m0", "region backup save backup.regions")
    ctl("m0", "region backup save backup.regions.age --encrypt-to backup.pub")
    Path("regions.json").write_text(run("ctl region backup status backup.regions -w json"))


def accountable() -> None:
    signed("accountable", ["m0", "m1", "m2"])
    put_keys("m0")
    ctl("m0", "audit put signed 3 --receipt signed.receipt")


def bft() -> None:
    signed("bft", ["m0", "m1", "m2", "m3"])
    put_keys("m0")
    run(f"ctl --endpoints={','.join(map(endpoint, servers))} settings set auto-compaction-retention 12h")


def sites() -> None:
    start("parent", founders("parent"))
    start("shop", f"{founders('shop')} --site-parent=shop=http://@parent")
    for line in ("site add shop --insecure", "site share /config/ shop", "put /config/currency EUR", "site grant /shop/ shop --term=0 --command-timeout=30s"):
        ctl("parent", line)
    ctl("shop", "put /shop/delivered 0 --consistency-level=global")
    put_keys("parent")
    kill("parent")
    ctl("shop", "put /shop/backlog 3")
    ctl("shop", "device init /shop/till/")
    ctl("shop", "device put /shop/till/total 17.69")


def put_lease_and_user(name: str) -> None:
    lease = ctl(name, "lease grant 3600").split()[1]
    for line in (f"put held 3 --lease={lease}", "role add reader", "user add alice --no-password"):
        ctl(name, line)


def archived() -> None:
    """An encrypted archive of keys and regions, its writer, and whole backups of the same state."""
    run("snapshot keygen backup")
    start("m0", f"{founders('m0')} --tikv --archive-to=archive --backup-encrypt-to=backup.pub")
    ctl("m0", "region split m")
    # All data comes after the first full copies, so it is in segments and increments.
    run("archive list archive", "regions")
    put_lease_and_user("m0")
    for number, value in enumerate(("early", "late"), 1):
        for version in (1, 2):
            ctl("m0", f"raw --api-version={version} put {value} raw-{version}")
        transact("m0", value)
        ctl("m0", f"put /{value} {number}")
        time.sleep(CHECKPOINT_SECONDS)
    ctl("m0", "backup save whole")
    ctl("m0", "backup save whole-encrypted --encrypt-to backup.pub")
    Path("hashkv.txt").write_text(run("hashkv whole/keys.db"))
    Path("regions.json").write_text(run("ctl region backup status whole/tikv.regions -w json"))


def standby() -> None:
    """The lease and the user reach the standby in a snapshot, and the keys as changes."""
    start("source", founders("source"))
    put_lease_and_user("source")
    start("copy", f"{founders('copy')} --standby-of-quorate=http://@source")
    ctl("copy", "standby status", "following")
    put_keys("source")
    ctl("copy", "get /late --consistency=s", "2")
    Path("hashkv.txt").write_text(ctl("source", "endpoint hashkv").split(", ", 1)[1])


def signatures() -> None:
    """A cluster that requires signed requests, and has revoked the key of the user eve."""
    signed("bft", ["m0", "m1", "m2", "m3"])
    for holder in ("--administrator alice", "--user eve"):
        run(f"pki issue pki {holder}")
    keys = "--trusted-root-file=pki/root.pub --signing-key-file=pki/users/alice/signing.key"
    for line in ("auth require-signatures", "put /early 1", "auth revoke-key pki/users/eve/signing.crt", "put /late 2"):
        run(f"ctl --endpoints={','.join(map(endpoint, servers))} {keys} {line}")


def settings() -> None:
    """Changes with their authors, stored settings, and a repository with a full copy."""
    start("m0", founders("m0"))
    ctl("m0", "settings set quota-backend-bytes 3GiB")
    Path("settings.txt").write_text(ctl("m0", "settings set auto-compaction-retention 12h"))
    put_keys("m0")
    for key in ("early", "late"):
        Path(f"{key}.txt").write_text(ctl("m0", f"history /{key}"))
    run(f"backup save copies --endpoints={endpoint('m0')}")


def tenants() -> None:
    """Feature level 7: a quota, a rate, a built-in role, rights on TiKV's API and a deleted user, also in an archive."""
    start("m0", f"{founders('m0')} --tikv --archive-to=archive")
    run("archive list archive", "regions")
    for line in ("role add red", "role grant-permission red --prefix readwrite /red/", "role grant-permission red --tikv --prefix read /red/",
                 "user add root:secret", "user grant-role root root", "user add red:secret", "user grant-role red red",
                 "user grant-role red builtin:monitoring", "user add gone --no-password", "user delete gone",
                 "quota set /red/ --bytes 100MiB --keys 2", "quota rate red --requests 500 --bytes 1MiB"):
        ctl("m0", line)
    put_keys("m0", "/red/")
    run(f"backup save copies --endpoints={endpoint('m0')}")
    for line in ("auth enable", "--user=root:secret settings set tikv-auth on"):
        ctl("m0", line)
    time.sleep(CHECKPOINT_SECONDS)


def restored() -> None:
    """Settings and a zone rule in each kind of backup, and the unfinished restore `a`, which awaits `b`."""
    start("m0", f"{founders('m0')} --tikv --archive-to=archive")
    # The settings come after the first full copies, so they are entries of a segment.
    run("archive list archive", "regions")
    for line in ("settings set quota-backend-bytes 3GiB", "settings set tikv-move-rate 77", "raw put early raw-1"):
        ctl("m0", line)
    rule = {"start_key": "6100000000000000F8", "end_key": "7A00000000000000F8", "permitted": ["east"], "zones": ["east"], "leader": "east"}
    post("m0", "/pd/api/v1/quorate/rules", [rule])
    put_keys("m0")
    ctl("m0", "snapshot save backup.db")
    run(f"backup save copies --endpoints={endpoint('m0')}")
    stop("m0")
    run(f"backup restore archive --to-latest --others-join --name=a --data-dir=a --initial-advertise-peer-urls={peer('a')} {founders('a', 'b')}")


def twin() -> None:
    """A repository with a split timeline: the member's last two starts have the same serial number."""
    starts = Path("m0/member/quorate/starts")
    first = b""
    for number in range(3):
        if first:
            starts.write_bytes(first)
        start("m0", founders("m0"))
        ctl("m0", f"put /start {number}")
        run(f"backup save copies --endpoints={endpoint('m0')}")
        stop("m0")
        first = first or starts.read_bytes()


def padded() -> None:
    """A log whose syncs overlapped, with the keys /00 to /63."""
    start("m0", founders("m0"), SLOW_SYNCS)
    ctl("m0", "endpoint health")

    def put(number: int) -> None:
        key = base64.b64encode(f"/{number:02}".encode()).decode()
        post("m0", "/v3/kv/put", {"key": key, "value": key})

    with ThreadPoolExecutor(8) as writers:
        list(writers.map(put, range(64)))
    kill("m0")
    if not any(PADDING_END in path.read_bytes() for path in Path("m0/member/quorate/wal").glob("*.wal")):
        sys.exit("padded: no syncs overlapped")


def revoked() -> None:
    """A receipt, and the root's file before and after the revocation of the keys that signed it."""
    names = ["m0", "m1", "m2"]
    signed("accountable", names)
    ctl("m0", "audit put signed 3 --receipt signed.receipt")
    shutil.copy("pki/root.pub", "before.pub")
    for name in names:
        kill(name)
        shutil.rmtree(name)
        run(f"pki revoke pki --member {name} --serial 1")
    servers.clear()


def nonce() -> None:
    """The Byzantine-safe cluster of 0.1.4 at feature level 8. The log has signed requests that name its nonce."""
    with tarfile.open(FIXTURES / "8b1d4e8c/bft.tar.gz") as archive:
        archive.extractall(filter="tar")
    start_signed("bft", ["m0", "m1", "m2", "m3"])
    everywhere = f"ctl --endpoints={','.join(map(endpoint, servers))}"
    for line in ("upgrade finalize 8", "put /switched 3"):
        run(f"{everywhere} {line}")
    run("pki issue pki --administrator alice")
    for line in ("auth require-signatures", "put /signed 4"):
        run(f"{everywhere} --trusted-root-file=pki/root.pub --signing-key-file=pki/users/alice/signing.key {line}")


def held() -> None:
    """An archive whose regions a lock has held back. The raw key `late` and the time in `time.txt` are of that hold."""
    start("m0", f"{founders('m0')} --tikv --archive-to=archive")
    run("archive list archive", "regions")
    # The first full copy of the regions would wait for the lock.
    time.sleep(CHECKPOINT_SECONDS / 2)
    # No client stops between a prewrite and its commit.
    store = Connection(OPTIONS.first_port)
    found = store.calls(b"/pdpb.PD/GetRegion", [field(2, b"locked")])[0]
    region = fields(found[2][0])
    context = field(1, field(1, region[1][0]) + field(2, region[4][0]) + field(3, found[3][0]))
    start_ts = time.time_ns() // 10**6 << 18
    prewrite = context + field(2, field(2, b"locked") + field(3, b"v")) + field(3, b"locked") + field(4, start_ts) + field(5, 60_000)
    if refusal := store.calls(b"/tikvpb.Tikv/KvPrewrite", [prewrite])[0]:
        sys.exit(f"held: {refusal}")
    time.sleep(HOLD_SECONDS)
    ctl("m0", "raw put late raw-1")
    time.sleep(CHECKPOINT_SECONDS / 2)
    Path("time.txt").write_text(time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()))
    time.sleep(CHECKPOINT_SECONDS / 2)
    store.calls(b"/tikvpb.Tikv/KvBatchRollback", [context + field(2, start_ts) + field(3, b"locked")])
    ctl("m0", "raw put later raw-1")
    stop("m0")
    if not any(int(path.name.rpartition("-")[2]) >> 8 > HOLD_SECONDS * 1000 for path in Path("archive").glob("*/regions/moments/*")):
        sys.exit("held: no checkpoint has the time of the hold")


def outdated() -> None:
    """An old copy of m0 has marked that member's store, and has ended. All files are now the newest again, so only the mark is against the store."""
    names = ("m0", "m1", "m2")
    flags = f"{founders(*names)} --tikv"
    store = Path("member/quorate/store")
    for name in names:
        start(name, flags)
    ctl("m0", "raw put early raw-1")
    stop("m0")
    shutil.copytree("m0", "old", ignore=shutil.ignore_patterns(store.name))
    start("m0", flags)
    ctl("m0", "put /early 1")
    ctl("m0", "raw put late raw-1")
    stop("m0")
    Path("m0").rename("newest")
    Path("old").rename("m0")
    ("newest" / store).rename("m0" / store)
    # The file `servers` records no variables.
    start("m0", flags, "env ETCD_REPLACE_DAMAGED=false")
    servers["m0"][1].wait(60)
    ("m0" / store).rename("newest" / store)
    shutil.rmtree("m0")
    Path("newest").rename("m0")
    if not ("m0" / store / "old-copy").exists():
        sys.exit("outdated: the store has no mark")


def pack(mode: str) -> None:
    Path("servers").write_text("".join(f"{name} {flags}\n" for name, (flags, _) in servers.items()))
    for path in [path for path in Path().rglob("*") if not path.is_symlink()]:
        if path.is_socket() or path.suffix == ".log":
            path.unlink()
        elif path.suffix == ".wal" or path.name.startswith("spare-"):
            os.truncate(path, min(path.stat().st_size, (len(path.read_bytes().rstrip(b"\0")) // PAGE + 2) * PAGE))

    def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid, entry.gid, entry.uname, entry.gname, entry.mtime = 0, 0, "", "", int(entry.mtime)
        return entry

    with gzip.GzipFile(TARGET / f"{mode}.tar.gz", "wb", mtime=0) as packed, tarfile.open(fileobj=packed, mode="w") as archive:
        for path in sorted(Path().iterdir()):
            archive.add(path, filter=anonymous)


@contextmanager
def scratch() -> Iterator[None]:
    with tempfile.TemporaryDirectory() as home:
        os.chdir(home)
        servers.clear()
        yield


TARGET.mkdir(parents=True, exist_ok=True)
for write in (plain, witness, stores, accountable, bft, sites, archived, standby, signatures, settings, tenants, restored, twin, padded, revoked, nonce,
              held, outdated):
    if write.__name__ in OPTIONS.modes or not OPTIONS.modes:
        with scratch():
            try:
                write()
            finally:
                for server in servers:
                    kill(server)
            pack(write.__name__)
