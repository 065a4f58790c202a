"""Records the profile for a build with profile-guided optimisation."""
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

HERE = Path(__file__).resolve().parent
# Each crate's dependencies, by name and version.
Needs = Mapping[tuple[str, str], Iterable[tuple[str, str]]]

# By the scheme of `quorate bench`. Code that no load runs is optimised for size.
LOADS = {
    "": ("put", "get", "mixed,tls=1", "get,span=100", "keys,span=1000,versions=10", "swap", "lock", "watch", "keep-alive",
         "kubernetes,size=50"),
    "tikv://": ("mixed",),
    "tikv+txn://": ("mixed",),
}
# Real clusters mostly run at low rates. These loads make few requests, so they run longer to weigh in the profile.
LIGHT_LOADS = ("put,clients=1", "get,clients=1", "swap,clients=1", "kubernetes,nodes=5000,size=5")
# By LLVM's defaults a few loops fill the hot share of the counts, and what runs once for a batch is left out of it.
WIDE_HOT_SHARE = ["-Cllvm-args=-profile-summary-cutoff-hot=999000", "-Cllvm-args=-pgso-cold-code-only"]
# Value profiles are written only at exit, and llvm-profdata refuses a killed process's file that lacks them.
COUNTERS_ONLY = "-Cllvm-args=-disable-vp"
# An unoptimised load generator would make smaller batches than clients do.
GENERATOR = "quorate-bench"


def output(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True).strip()


def llvm_version(*command: str | Path) -> int:
    found = re.search(r"LLVM version:? (\d+)", output(*command))
    return int(found[1]) if found else 0


def find_profdata() -> str:
    """rustup's, or else the one in PATH. It is checked before the build, because an old one cannot read rustc's profiles."""
    tools = Path(output("rustc", "--print", "target-libdir")).parent / "bin"
    program = shutil.which("llvm-profdata", path=tools) or shutil.which("llvm-profdata")
    needed = llvm_version("rustc", "--version", "--verbose")
    if program is None or llvm_version(program, "merge", "--version") < needed:
        sys.exit(f"--pgo needs llvm-profdata of LLVM {needed} or newer: run `rustup component add llvm-tools`")
    return program


def trained_crates(needs: Needs) -> list[str]:
    """The hot crates, the load generator, and all that they depend on."""
    hot = tomllib.loads((HERE.parent / "Cargo.toml").read_text())["profile"]["release"]["package"]
    trained, pending = set(), [crate for crate in needs if crate[0] in {*hot, GENERATOR}]
    while pending:
        if (crate := pending.pop()) not in trained:
            trained.add(crate)
            pending.extend(needs[crate])
    return sorted(name for name, _ in trained)


def train(build: Callable[..., Path], needs: Needs, home: Path) -> list[str]:
    """Runs the loads on an instrumented binary from `build(variables=...)`, and returns rustc's flags for the final build."""
    profdata, recorded, merged, member = find_profdata(), home / "members", home / "merged.profdata", home / "member"
    recorded.mkdir(parents=True)
    # The load generator's profile goes to a folder that is not read.
    flags = [f"-Cprofile-generate={home / 'others'}", "-Cllvm-args=-runtime-counter-relocation", COUNTERS_ONLY]
    binary = build(variables={
        "RUSTC_WRAPPER": str(HERE / "training_rustc.py"),
        "TRAINED_CRATES": " ".join(trained_crates(needs)),
        "TRAINING_FLAGS": shlex.join(flags),
    })
    # The benchmark clears its members' environment, and kills them. With %c and relocation, the
    # counters are a mapped file, so they survive that.
    pattern = shlex.quote(str(recorded / "%p%c.profraw"))
    member.write_text(f'#!/bin/sh\nexport LLVM_PROFILE_FILE={pattern}\nexec {shlex.quote(str(binary))} server "$@"\n')
    member.chmod(0o755)
    for scheme, loads, seconds in [*((scheme, loads, 3) for scheme, loads in LOADS.items()), ("", LIGHT_LOADS, 15)]:
        output(binary, "bench", f"training={scheme}{member}", "--rounds=1", f"--seconds={seconds}", *(f"--load={load}" for load in loads))
    profiles = sorted(recorded.iterdir())
    if not profiles:
        sys.exit("the members recorded no profile; make the release without --pgo")
    output(profdata, "merge", f"--output={merged}", *profiles)
    return [f"-Cprofile-use={merged}", COUNTERS_ONLY, *WIDE_HOT_SHARE]
