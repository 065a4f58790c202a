"""The files of a release: made twice, checked against each other, and their unit judged by systemd."""
import hashlib
import json
import sys

from book import blocks_of_job

from .programs import PACKAGING, need, run, run_block

# In tenths, on systemd's scale from 0 to 10.
EXPOSURE_MAX = 15
# It downloads crates and compresses the program twice, in CI beside compilers.
RELEASE_SECONDS_MAX = 900


def block(name):
    """One of the blocks of install.md, all of which must have a name here."""
    return dict(zip(("release", "install", "start", "image", "etcd-image"), blocks_of_job("install.md", "packages"), strict=True))[name]


def release(binary, out, *flags, **options):
    run(sys.executable, PACKAGING / "release.py", out, "--binary", binary, *flags, timeout=RELEASE_SECONDS_MAX, **options)


def check_bill(path, program):
    bill = json.loads(path.read_text())
    assert bill["metadata"]["component"]["hashes"][0]["content"] == hashlib.sha256(program.read_bytes()).hexdigest(), "of another binary"
    names = {component["name"] for component in bill["components"]}
    assert {"rustls", "redb", "quorate-raft"} <= names and not {"proptest", "quorate-sim"} & names, names
    assert all("licenses" in component for component in bill["components"]), "a crate has no licence"
    print(f"{len(bill['components'])} crates in the bill of materials", flush=True)


def check_unit(root):
    need("Debian's systemd", "systemd-analyze")
    unit = root / "lib/systemd/system/quorate.service"
    print(run("systemd-analyze", "security", "--offline=true", f"--threshold={EXPOSURE_MAX}", unit).splitlines()[-1], flush=True)
    unit.write_text(unit.read_text().replace("=/usr/", f"={root}/usr/"))
    remarks = run("systemd-analyze", "verify", "--man=no", unit)
    assert "quorate" not in remarks, remarks


def check(binary, home):
    """Leaves a release in `home`/packages."""
    need("Debian's dpkg-dev", "dpkg-deb", "dpkg-shlibdeps", "strip")
    first, second, root = (home / name for name in ("packages", "second", "extracted"))
    run_block(block("release"), home, BINARY=binary)
    release(binary, second, umask=0o077)
    run("sha256sum", "--check", first / "SHA256SUMS", cwd=second)
    run("dpkg-deb", "--raw-extract", *first.glob("*.deb"), root)
    run("md5sum", "--check", "DEBIAN/md5sums", cwd=root)
    assert (root / "usr/share/man/man1/quorate.1.gz").exists(), "the unit names a manual page that is missing"
    check_bill(next(first.glob("*.cdx.json")), root / "usr/bin/quorate")
    check_unit(root)
