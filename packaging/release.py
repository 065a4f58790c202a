#!/usr/bin/env python3
"""Makes a release of this commit: an archive, a Debian package, the Helm chart, a bill of materials and SHA256SUMS.

Times come from the commit, and no path, user or umask of the machine gets into a file.
It needs git, cargo, strip, dpkg-deb and dpkg-shlibdeps; with --pgo also an llvm-profdata as new as rustc's LLVM.
"""
import argparse
import functools
import gzip
import hashlib
import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import pgo
import sbom

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent
COMPLETIONS = {
    "bash": "bash-completion/completions/quorate",
    "zsh": "zsh/vendor-completions/_quorate",
    "fish": "fish/vendor_completions.d/quorate.fish",
}
# Settings of the machine that would change the binary.
FOREIGN_VARIABLE = re.compile(r"CARGO_PROFILE_.*|CARGO_BUILD_TARGET|(.*_)?C(PP)?FLAGS(_.*)?|AWS_LC_SYS_.*|ZSTD_SYS_.*")


def output(*command, cwd=ROOT):
    return subprocess.check_output(command, cwd=cwd, text=True).strip()


def write(path, content, mode=0o644):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    path.chmod(mode)


def files_in(directory):
    return sorted(path for path in directory.rglob("*") if path.is_file())


def digest(path, algorithm="sha256"):
    return hashlib.new(algorithm, path.read_bytes()).hexdigest()


def checksums(files, base, algorithm):
    return "".join(f"{digest(path, algorithm)}  {path.relative_to(base)}\n" for path in files)


def fixed_names(crates):
    """`DIRECTORY=NAME` for each directory that compilers write into a binary. They take the last that fits, so inner ones come later."""
    # A registry's directory is named after its address, which a mirror changes.
    names = {Path(package["manifest_path"]).parents[1]: "/crates" for package in crates.described.values() if package["source"]}
    # Where the component rust-src is installed, its path takes the place of this name.
    compiler = re.search(r"commit-hash: (\w+)", output("rustc", "--version", "--verbose"))[1]
    names[Path(output("rustc", "--print", "sysroot")) / "lib/rustlib/src/rust"] = f"/rustc/{compiler}"
    names[ROOT] = "/quorate"
    return [f"{directory}={name}" for directory, name in sorted(names.items())]


def build(crates, *flags, variables=None):
    """The profile `release`, from nothing: mimalloc holds the time of its compilation, and an object that was kept has another commit's."""
    if changed := output("git", "status", "--porcelain"):
        sys.exit(f"a release is made of a commit, and these files differ from it:\n{changed}")
    target, names = ROOT / "target" / "reproducible", fixed_names(crates)
    if target.exists():
        shutil.rmtree(target)
    inherited = {name: value for name, value in os.environ.items() if not FOREIGN_VARIABLE.fullmatch(name)}
    settings = {
        "CARGO_ENCODED_RUSTFLAGS": "\x1f".join([*(f"--remap-path-prefix={name}" for name in names), *flags]),
        "CFLAGS": shlex.join(f"-ffile-prefix-map={name}" for name in names),
        "CC_SHELL_ESCAPED_FLAGS": "1",
        "CARGO_INCREMENTAL": "0",
    }
    command = ["cargo", "build", "--locked", "--release", "--package", sbom.PROGRAM, "--target-dir", target]
    # A profile tells which calls between crates are worth inlining. Both of its builds need the settings, since they change the symbols.
    if flags or variables:
        settings["CARGO_PROFILE_RELEASE_LTO"] = "thin"
        # LTO runs at the level of the last crate, and at "s" it unrolls and vectorises nothing, not even in the hot crates.
        command += ["--config", f"profile.release.package.{sbom.PROGRAM}.opt-level=3"]
    subprocess.run(command, cwd=ROOT, env=inherited | settings | (variables or {}), check=True)
    return target / "release" / "quorate"


def stage(binary, crates, prefix):
    """What is installed under /usr. The binary keeps its symbols, for backtraces and profiles."""
    program, share = prefix / "bin/quorate", prefix / "share"
    write(program, binary.read_bytes(), 0o755)
    output("strip", "--strip-debug", program)
    for shell, place in COMPLETIONS.items():
        write(share / place, output(program, "completion", shell) + "\n")
    with tempfile.TemporaryDirectory() as pages:
        output(program, "manual", pages)
        for page in files_in(Path(pages)):
            write(share / f"man/man1/{page.name}.gz", gzip.compress(page.read_bytes(), mtime=0))
    for name in ("alerts.yaml", "dashboard.json"):
        write(share / "quorate" / name, (HERE / "monitoring" / name).read_bytes())
    write(share / "doc/quorate/copyright", f"==== Quorate\n\n{(ROOT / 'LICENSE').read_text()}\n{crates.licences()}")
    write(share / "doc/quorate/changelog.gz", gzip.compress((ROOT / "CHANGELOG.md").read_bytes(), mtime=0))
    write(share / "doc/quorate/sbom.cdx.json", json.dumps(crates.bill(digest(program)), indent=2) + "\n")


def shared_libraries(program):
    """The packages that it links to, with their least versions."""
    with tempfile.TemporaryDirectory() as home:
        write(Path(home) / "debian/control", "")
        write(Path(home) / "debian/quorate/DEBIAN/control", "")
        inside = shutil.copy(program, Path(home) / "debian/quorate")
        # Debian's libraries come first: the loader may prefer those of another compiler, which belong to no package.
        system = f"-l/lib/{output('dpkg-architecture', '--query', 'DEB_HOST_MULTIARCH')}"
        return output("dpkg-shlibdeps", system, "-O", inside, cwd=home).removeprefix("shlibs:Depends=")


def debian_package(root, version, maintainer, out):
    """`root` holds usr/ already."""
    source = HERE / "debian"
    write(root / "lib/systemd/system/quorate.service", (source / "quorate.service").read_bytes())
    # No conffile: every member's differs from it, so each change of it would stop an upgrade with a question.
    write(root / "usr/share/quorate/quorate.yaml", (source / "quorate.yaml").read_bytes())
    files = files_in(root)
    write(root / "DEBIAN/md5sums", checksums(files, root, "md5"))
    for script in ("postinst", "prerm", "postrm"):
        write(root / "DEBIAN" / script, (source / script).read_bytes(), 0o755)
    write(root / "DEBIAN/control", (source / "control").read_text().format(
        version=version,
        architecture=output("dpkg", "--print-architecture"),
        maintainer=maintainer,
        size_kib=sum(path.stat().st_size // 1024 + 1 for path in files),
        libraries=shared_libraries(root / "usr/bin/quorate"),
    ))
    for path in [root, *root.rglob("*")]:
        os.utime(path, (epoch(), epoch()))
    output("dpkg-deb", "--root-owner-group", "-Zgzip", "-z6", "--build", root, out)


def archive(directory, name, path):
    def anonymous(member):
        member.mtime, member.uid, member.gid, member.uname, member.gname = epoch(), 0, 0, "root", "root"
        return member

    with gzip.GzipFile(path, "wb", compresslevel=6, mtime=0) as packed, tarfile.open(fileobj=packed, mode="w") as tar:
        for file in files_in(directory):
            tar.add(file, f"{name}/{file.relative_to(directory)}", filter=anonymous)


def chart(version, home, out):
    source = HERE / "helm/quorate"
    for path in files_in(source):
        write(home / path.relative_to(source), path.read_bytes())
    write(home / "Chart.yaml", re.sub(r"(?m)^(version|appVersion): .*", rf"\1: {version}", (source / "Chart.yaml").read_text()))
    archive(home, "quorate", out / f"quorate-{version}.tgz")


def epoch():
    return int(os.environ["SOURCE_DATE_EPOCH"])


def release(options, home):
    os.umask(0o022)
    os.environ.setdefault("SOURCE_DATE_EPOCH", output("git", "log", "-1", "--format=%ct"))
    crates, out, prefix = sbom.Crates(ROOT), options.out.resolve(), home / "prefix"
    _, version = crates.program
    flags = pgo.train(functools.partial(build, crates), crates.needs, home / "pgo") if options.pgo else []
    stage(options.binary or build(crates, *flags), crates, prefix)
    out.mkdir(parents=True, exist_ok=True)
    maintainer = options.maintainer or output("git", "log", "-1", "--format=%cn <%ce>")
    shutil.copytree(prefix, home / "root/usr")
    # Debian sorts 1.0.0~rc1 before 1.0.0, as semantic versions do 1.0.0-rc1.
    debian_package(home / "root", f"{version.replace('-', '~')}-{options.revision}", maintainer, out)
    write(prefix / "Containerfile", (HERE / "Containerfile").read_bytes())
    archive(prefix, f"quorate-{version}", out / f"quorate-{version}-linux-{os.uname().machine}.tar.gz")
    chart(version, home / "chart", out)
    shutil.copy(prefix / "share/doc/quorate/sbom.cdx.json", out / f"quorate-{version}.cdx.json")
    sums = checksums(files_in(out), out, "sha256")
    write(out / "SHA256SUMS", sums)
    print(sums, end="")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("out", type=Path, help="an empty or new directory for the files")
    source = parser.add_mutually_exclusive_group()
    source.add_argument("--binary", type=Path, help="a binary of this commit to package, instead of building one")
    source.add_argument("--pgo", action="store_true", help="build twice, the second time with ThinLTO and a profile of `quorate bench`; not reproducible")
    parser.add_argument("--revision", default="1", help="the revision of the Debian package")
    parser.add_argument("--maintainer", help="'NAME <ADDRESS>' for the Debian package; by default the committer")
    options = parser.parse_args()
    if files_in(options.out):
        parser.error(f"{options.out} is not empty")
    try:
        with tempfile.TemporaryDirectory(prefix="quorate-release-") as home:
            release(options, Path(home))
    except (OSError, subprocess.CalledProcessError) as error:
        sys.exit(f"no release was made: {error}")


if __name__ == "__main__":
    main()
