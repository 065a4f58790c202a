"""Stands in for the program `etcd` in etcd's tests, and makes each of their clusters four Byzantine-safe members.

usage: four_members.py direct|signed PROGRAM FLAG...

The tests start one or three members. The first of those also starts the missing ones, which end with it.
With `signed` the members require signed requests, and a signing proxy takes each one's client URL and its TLS flags for clients.
Keys and the missing members' data go into PROGRAM's directory.
"""
import ctypes
import fcntl
import hashlib
import os
import signal
import subprocess
import sys
from pathlib import Path

PR_SET_PDEATHSIG = 1
TLS_FLAGS = ("--cert-file", "--key-file", "--trusted-ca-file", "--client-crl-file", "--auto-tls")


def member_id(url: str, token: str) -> bytes:
    return hashlib.sha1((url + token).encode()).digest()


def more_members(listed: dict[str, str], token: str) -> dict[str, str]:
    """The missing members' names and peer URLs. They get the highest ids, so that one of the test's members leads."""
    prefix = next(iter(listed.values())).rsplit(":", 1)[0]
    urls = sorted((f"{prefix}:{port}" for port in range(21000, 21400, 2)), key=lambda url: member_id(url, token), reverse=True)
    return {f"more{number}": url for number, url in enumerate(urls[:max(0, 4 - len(listed))])}


def keys(program: Path, names: list[str], token: str) -> Path:
    """The cluster's keys, which the member that comes first makes."""
    path = program.parent / f"pki-{hashlib.sha1(repr((names, token)).encode()).hexdigest()}"
    with open(f"{path}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not path.exists():
            line = [str(program.resolve()), "pki", "init", str(path), "--members", ",".join(names), "--cluster", token]
            subprocess.run(line, check=True, stdout=subprocess.DEVNULL)
            subprocess.run([program.resolve(), "pki", "issue", path, "--user", "app"], check=True, stdout=subprocess.DEVNULL)
    return path


def end_with_parent() -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def start(line: list[str]) -> None:
    subprocess.Popen(line, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, preexec_fn=end_with_parent)  # noqa: PLW1509 (no threads)


def hidden_url(peer_url: str) -> str:
    """Where the member with this peer URL serves the proxies."""
    return f"http://127.0.0.1:{int(peer_url.rsplit(':', 1)[1]) + 2000}"


def start_proxy(program: Path, pki: Path, flags: dict[str, str], peer_urls: list[str]) -> None:
    """Moves the TLS flags for clients from `flags` to the proxy."""
    tls = [f"{name}={flags.pop(name)}" for name in TLS_FLAGS if name in flags]
    # The proxy demands a certificate whenever it trusts an authority, and the hidden port has no TLS.
    flags.pop("--client-cert-auth", None)
    start([str(program), "grpc-proxy", "start", f"--listen-addr={flags['--listen-client-urls'].split('://')[1]}",
           f"--endpoints={','.join(map(hidden_url, peer_urls))}", "--advertise-client-url=", f"--data-dir={pki / flags['--name']}",
           f"--trusted-root-file={pki / 'root.pub'}", f"--signing-key-file={pki / 'users/app/signing.key'}", *tls])


def main(is_signed: bool, program: Path, arguments: list[str]) -> None:
    flags: dict[str, str] = {}
    for at, argument in enumerate(arguments):
        if argument.startswith("--"):
            name, has_value, value = argument.partition("=")
            following = arguments[at + 1] if at + 1 < len(arguments) else "--"
            flags[name] = value if has_value else "true" if following.startswith("--") else following
    if "--initial-cluster" not in flags:
        os.execv(program, [str(program), *arguments])
    listed = dict(member.split("=", 1) for member in flags["--initial-cluster"].split(","))
    token = flags.get("--initial-cluster-token", "etcd-cluster")
    more = more_members(listed, token)
    pki = keys(program, [*listed, *more], token)
    flags |= {"--consensus": "bft", "--trusted-root-file": str(pki / "root.pub"),
              "--initial-cluster": ",".join(f"{name}={url}" for name, url in (listed | more).items())}
    if is_signed:
        start_proxy(program, pki, flags, list((listed | more).values()))
        flags |= {"--require-signed-requests": "true", "--listen-client-urls": hidden_url(listed[flags["--name"]])}

    def line(own: dict[str, str]) -> list[str]:
        folder = pki / "members" / own["--name"]
        own = own | {"--signing-key-file": str(folder / "signing.key"), "--signing-cert-file": str(folder / "signing.crt")}
        return [str(program), *(f"{name}={value}" for name, value in own.items())]

    for name, url in more.items() if flags["--name"] == next(iter(listed)) else ():
        client = hidden_url(url) if is_signed else f"http://localhost:{int(url.rsplit(':', 1)[1]) + 1}"
        own = {flag: value for flag, value in flags.items() if not flag.startswith("--listen-")}
        own |= {"--name": name, "--data-dir": f"{program.parent}/{name}-{hashlib.sha1(flags['--data-dir'].encode()).hexdigest()}",
                "--listen-client-urls": client, "--advertise-client-urls": client,
                "--listen-peer-urls": url, "--initial-advertise-peer-urls": url}
        start(line(own))
    os.execv(program, line(flags))


if __name__ == "__main__":
    main(sys.argv[1] == "signed", Path(sys.argv[2]), sys.argv[3:])
