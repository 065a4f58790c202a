#!/usr/bin/env python3
"""Cargo's RUSTC_WRAPPER for the build that records a profile.

A profile names functions by their symbols, which depend on Cargo's settings. So Cargo gets the settings of the final build, and this
leaves out the work that a profile does not need: LTO, and optimising the crates that TRAINED_CRATES does not list. Those that it
lists get TRAINING_FLAGS.
"""
import os
import re
import shlex
import sys

LTO_OPTION = re.compile(r"lto(=.*)?|linker-plugin-lto")


def without_lto(arguments: list[str]) -> list[str]:
    kept: list[str] = []
    for argument in arguments:
        if kept[-1:] == ["-C"] and LTO_OPTION.fullmatch(argument):
            kept.pop()
        else:
            kept.append(argument)
    return kept


def main() -> None:
    rustc, *arguments = sys.argv[1:]
    # Build scripts and macros are not optimised, and do not get into the program.
    if any(argument.startswith("opt-level=") for argument in arguments):
        is_trained = os.environ.get("CARGO_PKG_NAME") in os.environ["TRAINED_CRATES"].split()
        flags = [] if is_trained else ["-Copt-level=0", "-Cdebug-assertions=off"]
        # The program's own crate links the profiler's runtime. The final build warns that it drops this crate's counts.
        if is_trained or "CARGO_BIN_NAME" in os.environ:
            flags += shlex.split(os.environ["TRAINING_FLAGS"])
        arguments = [*without_lto(arguments), "-Cembed-bitcode=no", *flags]
    os.execvp(rustc, [rustc, *arguments])


if __name__ == "__main__":
    main()
