"""Has a release write a fixture of each mode: write_modes.py PROGRAM DIRECTORY [MODE ...].

It needs PyPI's tikv-client, for transactions, and so Python 3.11. DIRECTORY gets one archive for
each mode, with the directories of its servers, their backups and their keys. The file `servers` in
it has each server's name and flags. Peers meet at Unix sockets with relative paths, so a test can
start them anywhere. Log segments lose their unused end.
"""

import gzip
import json
import os
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PROGRAM, TARGET = Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve()
FIRST_PORT = 23410
# Longer than the time between two checkpoints of the state, and than a step of the history.
CHECKPOINT_SECONDS = 11
PAGE = 4096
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
    return f"127.0.0.1:{FIRST_PORT + list(servers).index(name)}"


def peer(name: str) -> str:
    return f"unix://{name}:2380"


def founders(*names: str) -> str:
    return "--initial-cluster=" + ",".join(f"{name}={peer(name)}" for name in names)


def start(name: str, flags: str) -> None:
    """In `flags`, `@NAME` stands for the client address of an earlier server."""
    flags = f"--name={name} --data-dir={name} --listen-peer-urls={peer(name)} --initial-advertise-peer-urls={peer(name)} {flags}"
    line = f"{flags} --listen-client-urls=http://@ --advertise-client-urls=http://@"
    for other in servers:
        line = line.replace(f"@{other}", endpoint(other))
    line = line.replace("@", f"127.0.0.1:{FIRST_PORT + len(servers)}")
    servers[name] = flags, subprocess.Popen([PROGRAM, "server", f"--log-outputs={name}.log", *line.split()])


def kill(name: str) -> None:
    servers[name][1].kill()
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


def put_keys(name: str, prefix: str = "/") -> None:
    """One key is in the state's files, and one only in the log."""
    ctl(name, f"put {prefix}early 1")
    time.sleep(CHECKPOINT_SECONDS)
    ctl(name, f"put {prefix}late 2")


def signed(mode: str, names: list[str]) -> None:
    run(f"pki init pki --members {','.join(names)}")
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
    # The servers of all other modes are killed.
    servers["m0"][1].send_signal(signal.SIGTERM)
    servers["m0"][1].wait()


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
        subprocess.run([sys.executable, "-c", TRANSACTIONS, endpoint("m0"), value], check=True)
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
        subprocess.run([sys.executable, "-c", TRANSACTIONS, endpoint("m0"), value], check=True)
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
for write in (plain, witness, stores, accountable, bft, sites, archived, standby, signatures, settings, tenants):
    if write.__name__ in sys.argv[3:] or not sys.argv[3:]:
        with scratch():
            try:
                write()
            finally:
                for server in servers:
                    kill(server)
            pack(write.__name__)
