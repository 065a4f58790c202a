#!/usr/bin/env python3
"""Measures the modes with signatures by `quorate bench`, with 100 clients, on clusters that it starts on loopback.

  signed       puts through a signing proxy at four Byzantine-safe members, beside three members of etcd
  accountable  puts at three accountable members, beside three of plain Raft

Further flags go to `quorate bench`.
"""
import argparse
import contextlib
import subprocess
import tempfile
from pathlib import Path

from harness.processes import member_flags, until


def start(stack: contextlib.ExitStack, line: list[str], log: Path) -> None:
    with log.open("ab") as out:
        stack.callback(stack.enter_context(subprocess.Popen(line, stdout=out, stderr=out)).kill)


def await_reads(binary: str, endpoint: str, log: Path) -> None:
    line = [binary, "ctl", f"--endpoints={endpoint}", "get", "key"]
    try:
        until(lambda: subprocess.run(line, check=False, capture_output=True).returncode == 0, f"{endpoint} answers no read")
    except AssertionError:
        print(log.read_text(errors="replace")[-2000:])
        raise


def cluster(stack: contextlib.ExitStack, binary: str, server: list[str], home: Path, port: int, consensus: str = "") -> str:
    """Starts the members, and returns their endpoints."""
    home.mkdir()
    ports = {f"n{at}": port + 2 * at for at in range(4 if consensus == "bft" else 3)}
    if consensus:
        subprocess.run([binary, "pki", "init", home / "pki", "--members", ",".join(ports)], check=True, stdout=subprocess.DEVNULL)
    initial = ",".join(f"{name}=http://127.0.0.1:{own + 1}" for name, own in ports.items())
    for name, own in ports.items():
        client, peer, keys = f"http://127.0.0.1:{own}", f"http://127.0.0.1:{own + 1}", home / "pki" / "members" / name
        line = [*server, *member_flags(name, home / name, client, peer), f"--initial-cluster={initial}",
                f"--quota-backend-bytes={8 << 30}"]
        if consensus:
            line += [f"--consensus={consensus}", f"--trusted-root-file={home}/pki/root.pub",
                     f"--signing-key-file={keys}/signing.key", f"--signing-cert-file={keys}/signing.crt"]
        if consensus == "bft":
            line.append("--require-signed-requests")
        start(stack, line, home / "log")
    endpoints = [f"127.0.0.1:{own}" for own in ports.values()]
    for endpoint in endpoints:
        await_reads(binary, endpoint, home / "log")
    return ",".join(endpoints)


def signing_proxy(stack: contextlib.ExitStack, binary: str, home: Path, port: int) -> str:
    """Starts four members and their proxy, and returns its address."""
    members, address = cluster(stack, binary, [binary, "server"], home, port, "bft"), f"127.0.0.1:{port + 8}"
    subprocess.run([binary, "pki", "issue", home / "pki", "--user", "app"], check=True, stdout=subprocess.DEVNULL)
    start(stack, [binary, "grpc-proxy", "start", f"--listen-addr={address}", f"--endpoints={members}",
                  f"--trusted-root-file={home}/pki/root.pub", f"--signing-key-file={home}/pki/users/app/signing.key"], home / "log")
    await_reads(binary, address, home / "log")
    return address


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False)
    parser.add_argument("mode", choices=("signed", "accountable"))
    parser.add_argument("--binary", required=True, help="the quorate binary")
    parser.add_argument("--etcd", help="etcd's binary, for `signed`")
    parser.add_argument("--port", type=int, default=24700, help="the first of 20 ports on loopback")
    options, more = parser.parse_known_args()
    if options.mode == "signed" and not options.etcd:
        parser.error("signed needs --etcd")
    binary, port, server = options.binary, options.port, [options.binary, "server"]
    with tempfile.TemporaryDirectory(prefix="quorate-rates-") as home, contextlib.ExitStack() as stack:
        first, second = Path(home) / "first", Path(home) / "second"
        if options.mode == "signed":
            clusters = [f"etcd={cluster(stack, binary, [options.etcd], first, port)}", f"signed={signing_proxy(stack, binary, second, port + 10)}"]
        else:
            clusters = [f"raft={cluster(stack, binary, server, first, port)}",
                        f"accountable={cluster(stack, binary, server, second, port + 10, 'accountable')}"]
        subprocess.run([binary, "bench", *clusters, "--load=put,clients=100", *more], check=True)


if __name__ == "__main__":
    main()
