"""Builds the releases that version-before.txt names, for the upgrade job."""
import os
import re
import shutil
import subprocess
from pathlib import Path

from harness import builds, profiles

HERE = Path(__file__).resolve().parent
ROOT = HERE.parent
# A release never changes, so its build outlives the checkout.
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "quorate" / "releases"


def binaries(wanted, seed, home, shared):
    """The name and the `quorate` of each release or binary that is wanted. Without any, `seed` picks one release: a build takes minutes."""
    commits = (HERE / "version-before.txt").read_text().split()
    # CI upgrades only with even seeds.
    for name in wanted or [commits[seed // 2 % len(commits)][:8]]:
        commit = next((commit for commit in commits if commit.startswith(name)), None)
        if not commit and not Path(name).is_file():
            raise SystemExit(f"--before {name} is no file, and no commit of version-before.txt")
        yield Path(name).name, (build(commit, home, shared) if commit else Path(name)).resolve()


def feature_level(binary):
    """The level of the clusters that a release founds."""
    flags = subprocess.run([binary, "server", "--help"], capture_output=True, text=True).stdout
    first_flags = {8: "--protect-retention", 7: "--initial-tikv-auth", 6: "--initial-auth", 5: "--archive-to", 4: "--tikv"}
    return next((level for level, flag in first_flags.items() if flag in flags), 2)


def build(commit, home, shared):
    """Its `quorate`, from the cache or built below `home`.

    Compiled dependencies are shared with this tree's, in the target directory `shared`. Its own crates are not optimised: that is quick, and gives their
    files other names than those of this tree's crates.
    """
    tree = home / f"before-{commit[:12]}"
    binary = CACHE / commit / "quorate"
    if binary.exists():
        return binary
    unpack(commit, tree)
    drop_profiles(tree)
    settings = [f"--config={ROOT / '.cargo' / 'config.toml'}", *profiles.settings(tree)]
    settings += [f"--config=profile.ci.package.{name}.opt-level=0" for name in packages(tree)]
    settings.append("--config=profile.ci.debug-assertions=false")
    environment = {**os.environ, "CARGO_BUILD_BUILD_DIR": str(shared), "CARGO_TARGET_DIR": str(tree / "target")}
    # With an example, dependencies have the features that they have in run.py's build.
    targets = ["--workspace", "--bin", "quorate", "--example", "judge"]
    builds.build(tree, "cargo", "build", "--profile", "ci", "--locked", *targets, *settings, env=environment)
    binary.parent.mkdir(parents=True, exist_ok=True)
    os.replace(shutil.copy(tree / "target" / "ci" / "quorate", binary.with_suffix(f".{os.getpid()}")), binary)
    return binary


def drop_profiles(tree):
    """A release's own settings would be merged with this tree's, and its dependencies would be built again."""
    for path in (tree / "Cargo.toml", tree / ".cargo" / "config.toml"):
        path.write_text(re.sub(r"^\[profile\..*?(?=^\[|\Z)", "", path.read_text(), flags=re.MULTILINE | re.DOTALL))


def packages(tree):
    """The names of a tree's packages, whether they stand directly in `crates/` or in a subject's folder."""
    direct = [manifest.parent.name for manifest in tree.glob("crates/*/Cargo.toml")]
    manifests = [*tree.glob("crates/*/*/Cargo.toml"), *tree.glob("crates/extensions/*/*/Cargo.toml")]
    grouped = [f"quorate-{manifest.parent.name}" for manifest in manifests]
    return sorted(direct + grouped)


def unpack(commit, tree):
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, stdout=subprocess.PIPE)
    if archive.returncode != 0:
        raise SystemExit(f"this clone lacks commit {commit}: run `git fetch --unshallow`, or name a build with --before")
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    subprocess.run(["tar", "--extract", "--touch"], cwd=tree, input=archive.stdout, check=True)
