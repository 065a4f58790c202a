"""Checks encrypted backups against other implementations, in both directions.

    pip install cryptography==51.0.1 pqcrypto==1.0.0     # OpenSSL, and Classic McEliece
    backups.py check QUORATE BACKUP     # needs age 1.3 on PATH; BACKUP is any plain backup
    backups.py fixture DIRECTORY        # writes mceliece.key and mceliece.age

The recipient with McEliece is written here a second time, from docs/formats/encrypted-backup.md.
"""
import base64
import hashlib
import hmac
import os
import subprocess
import sys
import tempfile
from pathlib import Path

from cryptography.hazmat.primitives.asymmetric.mlkem import (
    MLKEM768PrivateKey,
    MLKEM768PublicKey,
)
from cryptography.hazmat.primitives.asymmetric.x25519 import (
    X25519PrivateKey,
    X25519PublicKey,
)
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from pqcrypto.kem import mceliece_460896f as mceliece

STANZA = b"quorate/mlkem768x25519+mceliece460896"
PUBLIC, PRIVATE = b"quorate-mceliece-v1:", b"QUORATE-MCELIECE-SECRET-KEY-V1:"
CHUNK = 1 << 16


def encode(data: bytes) -> bytes:
    return base64.b64encode(data).rstrip(b"=")


def decode(text: bytes) -> bytes:
    return base64.b64decode(text + b"==")


def key_in(path: Path, prefix: bytes) -> bytes:
    data = decode(path.read_bytes().strip().removeprefix(prefix))
    assert hashlib.sha3_256(data[:-32]).digest() == data[-32:]
    return data[:-32]


def hkdf(salt: bytes, secret: bytes, info: bytes) -> bytes:
    return hmac.digest(hmac.digest(salt, secret, "sha256"), info + b"\x01", "sha256")


def expand(seed: bytes) -> tuple[MLKEM768PrivateKey, X25519PrivateKey]:
    stream = hashlib.shake_256(seed).digest(96)
    return MLKEM768PrivateKey.from_seed_bytes(stream[:64]), X25519PrivateKey.from_private_bytes(stream[64:])


def hpke(hybrid: list[bytes], psk: bytes, psk_id: bytes) -> tuple[ChaCha20Poly1305, bytes]:
    label = b"HPKE-v1HPKE\x64\x7a\x00\x01\x00\x03"
    shared = hashlib.sha3_256(b"".join(hybrid) + b"\\.//^\\").digest()
    context = b"\x01" + b"".join(hmac.digest(b"", label + it, "sha256") for it in (b"psk_id_hash" + psk_id, b"info_hash" + STANZA))
    key, nonce = (hkdf(shared, label + b"secret" + psk, size + label + name + context)
                  for size, name in ((b"\x00\x20", b"key"), (b"\x00\x0c", b"base_nonce")))
    return ChaCha20Poly1305(key), nonce[:12]


def chunks(data: bytes, size: int) -> list[tuple[bytes, bytes]]:
    return [((at // size).to_bytes(11, "big") + bytes([at + size >= len(data)]), data[at:at + size]) for at in range(0, len(data), size)]


def encrypt(public: bytes, plain: bytes) -> bytes:
    file_key, salt, ephemeral = os.urandom(16), os.urandom(16), X25519PrivateKey.generate()
    first_secret, first = MLKEM768PublicKey.from_public_bytes(public[:1184]).encapsulate()
    curve, share = public[1184:1216], ephemeral.public_key().public_bytes_raw()
    second, second_secret = mceliece.encaps(public[1216:])
    aead, nonce = hpke([first_secret, ephemeral.exchange(X25519PublicKey.from_public_bytes(curve)), share, curve], second_secret, second)
    header = b"age-encryption.org/v1\n-> %s %s %s\n%s\n---" % (
        STANZA, encode(first + share), encode(second), encode(aead.encrypt(nonce, file_key, None)))
    mac = hmac.digest(hkdf(b"", file_key, b"header"), header, "sha256")
    payload = ChaCha20Poly1305(hkdf(salt, file_key, b"payload"))
    return header + b" " + encode(mac) + b"\n" + salt + b"".join(payload.encrypt(*it, None) for it in chunks(plain, CHUNK))


def decrypt(private: bytes, file: bytes) -> bytes:
    _, stanza, body, _, rest = file.split(b"\n", 4)
    first, second = map(decode, stanza.split(b" ")[2:])
    (lattice, curve), share = expand(private[:32]), first[1088:]
    agreed = curve.exchange(X25519PublicKey.from_public_bytes(share))
    hybrid = [lattice.decapsulate(first[:1088]), agreed, share, curve.public_key().public_bytes_raw()]
    aead, nonce = hpke(hybrid, mceliece.decaps(private[32:], second), second)
    payload = ChaCha20Poly1305(hkdf(rest[:16], aead.decrypt(nonce, decode(body), None), b"payload"))
    return b"".join(payload.decrypt(*it, None) for it in chunks(rest[16:], CHUNK + 16))


def fixture(directory: Path) -> None:
    seed, (second_public, second_private) = os.urandom(32), mceliece.keygen()
    public = b"".join(key.public_key().public_bytes_raw() for key in expand(seed)) + second_public
    private = seed + second_private
    (directory / "mceliece.key").write_bytes(PRIVATE + encode(private + hashlib.sha3_256(private).digest()) + b"\n")
    (directory / "mceliece.age").write_bytes(encrypt(public, b"written by another implementation\n"))


def check(quorate: Path, backup: Path, home: Path) -> None:
    def run(*words: str | Path) -> bytes:
        return subprocess.run(words, cwd=home, check=True, stdout=subprocess.PIPE).stdout

    run(quorate, "snapshot", "restore", backup, "--data-dir", "member")
    run(quorate, "export", "--data-dir", "member", "plain.db")
    plain, status = (home / "plain.db").read_bytes(), run(quorate, "snapshot", "status", "plain.db")
    run(quorate, "snapshot", "keygen", "own")
    run(quorate, "snapshot", "keygen", "both", "--mceliece")
    run("age-keygen", "-pq", "-o", "go.key")
    run("age-keygen", "-y", "-o", "go.pub", "go.key")
    for name in ("own", "go", "both"):
        run(quorate, "export", "--data-dir", "member", "--encrypt-to", f"{name}.pub", "ours.age")
        if name == "both":
            opened = decrypt(key_in(home / "both.key", PRIVATE), (home / "ours.age").read_bytes())
            theirs = encrypt(key_in(home / "both.pub", PUBLIC), plain)
        else:
            opened, theirs = run("age", "-d", "-i", f"{name}.key", "ours.age"), run("age", "-R", f"{name}.pub", "plain.db")
        (home / "theirs.age").write_bytes(theirs)
        assert opened == plain, name
        assert run(quorate, "snapshot", "status", "theirs.age", "--decrypt-with", f"{name}.key") == status, name
        print(f"key {name}: each side reads what the other wrote")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["fixture", into]:
            fixture(Path(into))
        case ["check", program, saved]:
            with tempfile.TemporaryDirectory() as scratch:
                check(Path(program).resolve(), Path(saved).resolve(), Path(scratch))
        case _:
            sys.exit(__doc__)
