"""Moves three members to post-quantum certificates one at a time, and checks the result against OpenSSL 3.5 or later.

Run by itself, it prints crates/runtime/keys/testdata/openssl.txt: keys and signatures that OpenSSL makes by docs/formats/signing.md.
"""
import base64
import hmac
import json
import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import etcdctl_script
from harness.processes import member_flags, until

NAMES = ("a", "b", "c")
# Hash-based keys take 15 s of CPU to make, and other jobs share the processors.
WAIT_SECONDS = 240
ED25519, HYBRID, ROOT_ED25519, ROOT_SLH_DSA = 1, 2, 0x81, 0x82
# The length of a raw public key, which ends its DER.
PUBLIC_BYTES = {"ed25519": 32, "ml-dsa-65": 1952, "slh-dsa": 32}
ROOT_CONTEXT = b"quorate/root/1"


def run(*line: object, fails: bool = False, stdin: bytes = b"") -> bytes:
    """The output of a command that must succeed; with `fails`, the errors of one that must not."""
    done = subprocess.run([str(word) for word in line], input=stdin, capture_output=True, timeout=WAIT_SECONDS, check=False)
    assert (done.returncode != 0) == fails, f"{line}: exit {done.returncode}: {done.stderr.decode()}"
    return done.stderr if fails else done.stdout


def recent_openssl() -> str:
    for directory in os.get_exec_path():
        program = shutil.which("openssl", path=directory)
        if program and b"ML-DSA-65" in run(program, "list", "-signature-algorithms"):
            return program
    raise SystemExit("no openssl with ML-DSA is on PATH; .ci/programs installs one")


def framed(algorithm: int, context: bytes, message: bytes) -> bytes:
    return b"quorate" + bytes([algorithm]) + len(context).to_bytes(8, "big") + context + message


def section(path: Path) -> bytes:
    return base64.b64decode("".join(path.read_text().splitlines()[1:-1]))


class OpensslKey:
    """One component of a key, derived from the seed by OpenSSL."""

    def __init__(self, home: Path, seed: bytes, algorithm: int, kind: str) -> None:
        def derive(component: str) -> bytes:
            return hmac.digest(seed, bytes([algorithm]) + component.encode(), "sha256")

        self.openssl, self.file = recent_openssl(), home / f"{algorithm}-{kind}.pem"
        if kind == "ed25519":
            pkcs8 = bytes.fromhex("302e020100300506032b657004220420") + derive(kind)
            run(self.openssl, "pkey", "-inform", "DER", "-out", self.file, stdin=pkcs8)
        else:
            halves = b"".join(derive(part)[:16] for part in ("sk.seed", "sk.prf", "pk.seed"))
            name, own = ("ML-DSA-65", derive(kind)) if kind == "ml-dsa-65" else ("SLH-DSA-SHA2-128s", halves)
            run(self.openssl, "genpkey", "-algorithm", name, "-pkeyopt", f"hexseed:{own.hex()}", "-out", self.file)
        self.public = run(self.openssl, "pkey", "-in", self.file, "-pubout", "-outform", "DER")[-PUBLIC_BYTES[kind]:]

    def use(self, message: bytes, *arguments: object) -> bytes:
        self.file.with_suffix(".message").write_bytes(message)
        return run(self.openssl, "pkeyutl", "-rawin", "-inkey", self.file, "-in", self.file.with_suffix(".message"), *arguments)

    def verify(self, message: bytes, signature: bytes) -> None:
        self.file.with_suffix(".signature").write_bytes(signature)
        self.use(message, "-verify", "-sigfile", self.file.with_suffix(".signature"))


def vectors(home: Path) -> Iterator[tuple[str, bytes]]:
    seed = bytes(range(32))
    for name, algorithm in (("ed25519", ED25519), ("ed25519+ml-dsa-65", HYBRID)):
        keys = [OpensslKey(home, seed, algorithm, kind) for kind in name.split("+")]
        yield f"{name}.public", bytes([algorithm]) + b"".join(key.public for key in keys)
        yield f"{name}.signature", b"".join(key.use(framed(algorithm, b"context", b"message"), "-sign") for key in keys)
    for name, kind, algorithm in (("ed25519", "ed25519", ROOT_ED25519), ("slh-dsa-sha2-128s", "slh-dsa", ROOT_SLH_DSA)):
        root = OpensslKey(home, seed, algorithm, kind)
        revocation = bytes([1, 2, algorithm]) + b"\x01c\x01a" + (7).to_bytes(8, "big")
        yield f"root.{name}.public", bytes([algorithm]) + root.public
        yield f"root.{name}.revocation", revocation + root.use(framed(algorithm, ROOT_CONTEXT, revocation), "-sign")


class Cluster:
    """Three members, and the directories `old` (classical) and `new` (post-quantum) of `quorate pki init`."""

    def __init__(self, binary: Path, home: Path, port: int) -> None:
        self.binary, self.home = binary, home
        self.ports = {name: port + 2 * number for number, name in enumerate(NAMES)}
        self.endpoints = [f"https://127.0.0.1:{own}" for own in self.ports.values()]
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        run(binary, "pki", "init", home / "old", "--members", ",".join(NAMES))
        run(binary, "pki", "init", home / "new", "--members", ",".join(NAMES), "--pq")
        self.trust("old/ca.crt", "new/ca-endorsed.crt")
        for name in NAMES:
            self.install(name, f"old/members/{name}")

    def trust(self, *files: str) -> None:
        (self.home / "trusted.new").write_text("".join((self.home / file).read_text() for file in files))
        (self.home / "trusted.new").rename(self.home / "trusted.crt")

    def install(self, name: str, holder: str) -> None:
        (self.home / f"{name}.pem").write_text("".join((self.home / holder / file).read_text() for file in ("tls.crt", "tls.key")))

    def line(self, name: str, *more: str) -> list[str]:
        client, peer = (f"https://127.0.0.1:{self.ports[name] + step}" for step in (0, 1))
        initial = ",".join(f"{member}=https://127.0.0.1:{port + 1}" for member, port in self.ports.items())
        files = {"cert-file": f"{name}.pem", "key-file": f"{name}.pem", "trusted-ca-file": "trusted.crt"}
        return [str(self.binary), "server", *member_flags(name, self.home / name, client, peer),
                f"--initial-cluster={initial}", f"--trusted-root-file={self.home}/new/root.pub", "--peer-require-bound-cert",
                *(f"--{side}{flag}={self.home / file}" for side in ("", "peer-") for flag, file in files.items()), *more]

    def start(self, name: str, *more: str) -> None:
        self.stop(name)
        with (self.home / f"{name}.log").open("ab") as log:
            self.running[name] = subprocess.Popen(self.line(name, *more), stdout=log, stderr=log)

    def stop(self, name: str) -> None:
        if process := self.running.pop(name, None):
            process.terminate()
            process.wait(WAIT_SECONDS)

    def ctl_line(self, pki: str) -> list[str]:
        own = self.home / pki / "clients" / "root"
        return [str(self.binary), "ctl", f"--cacert={self.home}/trusted.crt", f"--cert={own}/tls.crt", f"--key={own}/tls.key"]

    def ctl(self, *arguments: str, pki: str = "new", at: str = "", fails: bool = False) -> str:
        endpoints = f"https://127.0.0.1:{self.ports[at]}" if at else ",".join(self.endpoints)
        return run(*self.ctl_line(pki), "--endpoints", endpoints, *arguments, fails=fails).decode()

    def certificates(self) -> list[str]:
        """The algorithm of the certificate on each link between members."""
        links = json.loads(self.ctl("endpoint", "security", "-w", "json"))
        assert all(link["key_exchange"]["post_quantum"] for link in links), links
        return sorted(link["certificate"]["algorithm"] for link in links if link["from"] != "ctl")

    def await_links(self, moved: int) -> None:
        expected = ["ecdsa"] * (6 - 2 * moved) + ["ml-dsa-65"] * (2 * moved)
        until(lambda: self.certificates() == expected, f"links with {expected}", ignoring=(AssertionError,))

    def s_client(self, *more: str, pki: str = "new") -> str:
        """What OpenSSL says of its handshake with the first member, and that member's metrics."""
        own = self.home / pki / "clients" / "root"
        line = [recent_openssl(), "s_client", "-connect", f"127.0.0.1:{self.ports['a']}", "-CAfile", f"{self.home}/new/ca.crt",
                "-verify_return_error", "-verify_ip", "127.0.0.1", "-cert", f"{own}/tls.crt", "-key", f"{own}/tls.key", "-brief", "-ign_eof"]
        request = "GET /metrics HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"
        done = subprocess.run([*line, *more], input=request, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
        return done.stderr + done.stdout


def openssl_verifies_our_signatures(cluster: Cluster) -> None:
    for pki, kind, signature_bytes in (("old", "ed25519", 64), ("new", "slh-dsa", 7856)):
        directory = cluster.home / pki
        private, certificate = section(directory / "root.key"), section(directory / "members/a/signing.crt")
        root = OpensslKey(cluster.home, private[1:], private[0], kind)
        assert section(directory / "root.pub")[1:] == root.public
        root.verify(framed(private[0], ROOT_CONTEXT, certificate[:-signature_bytes]), certificate[-signature_bytes:])
        run(root.openssl, "verify", "-x509_strict", "-CAfile", directory / "ca-endorsed.crt", directory / "members/a/tls.crt")


def moves_member_by_member(cluster: Cluster) -> None:
    for name in NAMES:
        cluster.start(name)
    cluster.await_links(0)
    for moved, name in enumerate(NAMES, 1):
        cluster.stop(name)
        until(lambda name=name: cluster.ctl("put", f"moved/{name}", "1", pki="old"), "a write without that member", ignoring=(AssertionError,))
        cluster.install(name, f"new/members/{name}")
        cluster.start(name)
        cluster.await_links(moved)
    for name in NAMES:
        cluster.start(name, "--require-post-quantum=all")
        cluster.await_links(len(NAMES))
    until(lambda: cluster.ctl("get", "moved/", "--prefix", "--keys-only").split() == [f"moved/{name}" for name in NAMES], "all writes", ignoring=(AssertionError,))


def keys_and_watches_pass(cluster: Cluster) -> None:
    class Ctl(etcdctl_script.Etcdctl):
        def command(self, *arguments: object) -> list[str]:
            return [*cluster.ctl_line("new"), "--endpoints", next(self.endpoints), *map(str, arguments)]

    ctl = Ctl(cluster.binary, cluster.endpoints)
    for step in (etcdctl_script.put_and_get, etcdctl_script.transaction, etcdctl_script.watch, etcdctl_script.compaction):
        step(ctl)


def openssl_shakes_hands(cluster: Cluster) -> None:
    said = cluster.s_client()
    for expected in ("Verification: OK", "X25519MLKEM768", "mldsa65", 'quorate_client_tls_certificates_total{algorithm="ml-dsa-65"}'):
        assert expected in said, f"no {expected} in {said[:1000]}"


def classical_clients_are_refused(cluster: Cluster) -> None:
    """Their authority is still trusted: the policy refuses them."""
    said = cluster.ctl("get", "x", pki="old", at="a", fails=True)
    assert "refuses classical certificates" in said, said
    until(lambda: "certificate refused: it is classical" in (cluster.home / "a.log").read_text(), "the refusal in the log", ignoring=(AssertionError,))
    answers: list[str] = []

    def is_alerted(*more: str, pki: str = "new") -> bool:
        """A client that writes after the member has closed the connection sees a reset, and no alert."""
        answers.append(cluster.s_client(*more, pki=pki))
        return "alert" in answers[-1] or "200 OK" in answers[-1]

    until(lambda: is_alerted("-groups", "X25519"), "an alert for a classical key exchange", ignoring=(AssertionError,))
    until(lambda: is_alerted(pki="old"), "an alert for a classical certificate", ignoring=(AssertionError,))
    assert not any("200 OK" in answer for answer in answers), [answer[:1000] for answer in answers]


def bad_settings_stop_the_start(cluster: Cluster) -> None:
    cluster.stop("c")
    old = cluster.home / "old" / "members" / "c"
    for more, cause in (
        ([f"--peer-trusted-ca-file={cluster.home}/new/ca.crt"], "has not endorsed it"),
        (["--require-post-quantum=peers", f"--peer-cert-file={old}/tls.crt", f"--peer-key-file={old}/tls.key"], "is classical (ecdsa)"),
        (["--require-post-quantum=peers", f"--listen-peer-urls=http://127.0.0.1:{cluster.ports['c'] + 1}"], "without TLS"),
        (["--require-post-quantum=all", "--tls-key-exchanges=X25519"], "post-quantum key exchange is required"),
        (["--tls-key-exchanges=SIKEp434"], "Castryck and Decru"),
    ):
        said = run(*cluster.line("c", *more), fails=True).decode()
        assert cause in said, said


def a_member_cannot_speak_as_another(cluster: Cluster) -> None:
    cluster.install("c", "new/members/b")
    cluster.start("c")
    refusal = re.compile(r'quorate_peer_refusals_total\{kind="impersonation",peer="[0-9a-f]+"\} [1-9]')
    until(lambda: refusal.search(cluster.s_client()), "a counted refusal", ignoring=(AssertionError,))
    until(lambda: cluster.ctl("put", "unseen", "1", at="a"), "a write by the other two", ignoring=(AssertionError,))
    cluster.ctl("get", "unseen", "--command-timeout=300ms", at="c", fails=True)
    cluster.install("c", "new/members/c")
    until(lambda: cluster.ctl("get", "unseen", "--command-timeout=1s", at="c") == "unseen\n1\n", "its return, without a restart", ignoring=(AssertionError,))


STEPS = (openssl_verifies_our_signatures, moves_member_by_member, keys_and_watches_pass, openssl_shakes_hands,
         classical_clients_are_refused, bad_settings_stop_the_start, a_member_cannot_speak_as_another)


def job(binary: Path, port: int) -> Iterator[tuple[str, bool]]:
    """Each step builds on those before it, so the first failure ends the job."""
    with tempfile.TemporaryDirectory(prefix="quorate-pq-") as home:
        cluster = Cluster(binary, Path(home), port)
        try:
            for step in STEPS:
                try:
                    step(cluster)
                except AssertionError as error:
                    print(error, *(log.read_text()[-1500:] for log in Path(home).glob("*.log")), sep="\n")
                    yield f"post-quantum/{step.__name__}", False
                    return
                yield f"post-quantum/{step.__name__}", True
        finally:
            for name in NAMES:
                cluster.stop(name)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        print(f"# Made by interop/post_quantum.py with {run(recent_openssl(), 'version').decode().split(' (')[0]}.")
        for label, value in vectors(Path(scratch)):
            print(label, base64.b64encode(value).decode())
