#!/usr/bin/env python3
"""Stands in for `cargo install` and `cargo run` on the pages of the book, so that they cost no build.

It finds what cargo would build in the output of `cargo metadata`, and takes the program of that name that is built already. Both are
in the directory BOOK_BUILT. Whatever else cargo can do is refused.
"""
import argparse
import json
import os
import sys
from pathlib import Path

BUILT = Path(os.environ["BOOK_BUILT"])
WORKSPACE = json.loads((BUILT / "metadata.json").read_text())


def only(found, what):
    if len(found) != 1:
        sys.exit(f"cargo would find {len(found)} of this, not one: {what}")
    return found[0]


def program(package, kind, name=None):
    names = [target["name"] for target in package["targets"] if kind in target["kind"] and name in (None, target["name"])]
    return BUILT / only(names, f"{name or kind} in {package['name']}")


def install(options):
    manifest = (options.path / "Cargo.toml").resolve()
    built = program(only([one for one in WORKSPACE["packages"] if Path(one["manifest_path"]) == manifest], manifest), "bin")
    (Path.home() / ".cargo" / "bin" / built.name).symlink_to(built)


def run(options):
    if Path("Cargo.toml").resolve().parent != Path(WORKSPACE["workspace_root"]):
        sys.exit(f"{Path.cwd()} is no clone of the repository")
    named = [one for one in WORKSPACE["packages"] if one["name"] == options.package]
    default = [one for one in WORKSPACE["packages"] if one["id"] in WORKSPACE["workspace_default_members"]]
    package = only(named if options.package else default, options.package or "a default package")
    built = program(package, "example" if options.example else "bin", options.example)
    os.execv(built, [built, *options.arguments])


def main():
    parser = argparse.ArgumentParser(prog="cargo", description=__doc__)
    verbs = parser.add_subparsers(required=True)
    installing, running = (verbs.add_parser(verb, allow_abbrev=False) for verb in ("install", "run"))
    installing.set_defaults(verb=install)
    installing.add_argument("--locked", action="store_true")
    installing.add_argument("--profile", choices=["quick"])
    installing.add_argument("--path", type=Path, required=True)
    running.set_defaults(verb=run)
    running.add_argument("--profile", choices=["quick"])
    running.add_argument("-p", "--package")
    running.add_argument("--example")
    running.add_argument("arguments", nargs="*")
    options = parser.parse_args()
    options.verb(options)


if __name__ == "__main__":
    main()
