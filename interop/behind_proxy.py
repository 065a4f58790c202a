"""Stands in for the program `etcd` in etcd's tests, and puts a gRPC proxy with a namespace at each member's client URL.

usage: behind_proxy.py PROGRAM FLAG...

The proxy gets the member's TLS flags for clients, and ends with the member.
"""
import ctypes
import os
import signal
import subprocess
import sys
import tempfile

PR_SET_PDEATHSIG = 1
TLS_FLAGS = ("--cert-file", "--key-file", "--trusted-ca-file", "--client-crl-file", "--auto-tls")


def end_with_parent() -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def main(program: str, arguments: list[str]) -> None:
    flags: dict[str, str] = {}
    for argument, following in zip(arguments, [*arguments[1:], "--"]):
        if argument.startswith("--"):
            name, has_value, value = argument.partition("=")
            flags[name] = value if has_value else "true" if following.startswith("--") else following
    if "--listen-client-urls" not in flags:
        os.execv(program, [program, *arguments])
    address = flags["--listen-client-urls"].split("://")[1]
    flags["--listen-client-urls"] = hidden = f"http://127.0.0.1:{int(address.rsplit(':', 1)[1]) + 1000}"
    tls = [f"{name}={flags.pop(name)}" for name in TLS_FLAGS if name in flags]
    # The proxy demands a certificate whenever it trusts an authority, and the hidden port has no TLS.
    flags.pop("--client-cert-auth", None)
    proxy = [program, "grpc-proxy", "start", f"--listen-addr={address}", f"--endpoints={hidden}", "--namespace=suite/",
             "--advertise-client-url=", f"--data-dir={tempfile.mkdtemp()}", *tls]
    subprocess.Popen(proxy, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, preexec_fn=end_with_parent)  # noqa: PLW1509 (no threads)
    os.execv(program, [program, *(f"{name}={value}" for name, value in flags.items())])


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
