//! Development tasks: `cargo xtask check | folders | fix | promise | outside | test | sizes | ci |
//! publish | codegen`.
//!
//! `check` only reads; `fix` writes. Each check has a file: [`layers`] for the dependencies between
//! crates, [`purity`] for the APIs that pure code may use, [`tidy`] for recurring review comments,
//! [`pages`] for references between pages and code, [`folders`] for import cycles inside a crate,
//! [`tuples`] for several variables in one `let`, [`targets`] for tests that no program runs,
//! [`profiles`] for the list of hot crates, [`features`] for the features of selected tests,
//! [`lean`] for the library's smallest build, [`api`] for the public API. The checks need only
//! Rust.

#![allow(clippy::print_stdout, reason = "a tool for a terminal says what it does")]

mod api;
mod cargo;
mod features;
mod folders;
mod layers;
mod lean;
mod links;
mod packages;
mod pages;
mod profiles;
mod purity;
mod sizes;
mod source;
mod targets;
mod test;
mod tidy;
mod tuples;
mod uses;

use std::process::ExitCode;

use anyhow::{Result, bail};

const USAGE: &str = "Usage: cargo xtask <task>

  check [NAME...]  Read only: layers, folders, purity, tidy, tuples, targets, profiles, pages, locks, features, fmt, package, lean, api, clippy, doc; with --codegen also whether generated code is current
  folders CRATE    Print the imports between the top-level modules of a crate, and refuse a cycle
  fix              Format, apply clippy's fixes, and list the libraries' public API in docs/api
  api              Only list the libraries' public API in docs/api
  outside [FROM..] Run an example outside the checkout, from the packages and from git; also install the program from `packages`, `git` or both
  publish [ARG..]  Run `cargo publish` for the libraries and the crates that they need; try it with --dry-run
  test [NAME...]   Run the tests that need only Rust and a C compiler, or those with one of these words in their name
    -p CRATE                  only this crate's; may be repeated
    --changed[=COMMIT]        only those of the crates that differ from HEAD, or from where the branch left COMMIT
    --campaigns[=PART/PARTS]  run all cases of the seeded tests, or of a share of them
    --jobs=N                  run N test programs at once
    -- OPTION...              options of the test programs, such as --nocapture
  sizes PROFILE    Print the machine code of each crate in the last build of a profile; needs binutils
  ci               All checks that must pass before a change lands: `.ci/run`; --turn NAME for one set of costly stages in full, --all for all
  codegen          Write quorate-etcd-proto's code from its protocol definitions";

/// A check that reads only.
struct Check {
    name: &'static str,
    run: fn() -> Result<()>,
}

/// From the quickest to the slowest.
const CHECKS: [Check; 16] = [
    Check { name: "layers", run: layers::check },
    Check { name: "folders", run: folders::check },
    Check { name: "purity", run: purity::check },
    Check { name: "tidy", run: tidy::check },
    Check { name: "tuples", run: tuples::check },
    Check { name: "targets", run: targets::check },
    Check { name: "profiles", run: profiles::check },
    Check { name: "pages", run: pages::check },
    Check { name: "locks", run: cargo::locks },
    Check { name: "features", run: features::check },
    Check { name: "fmt", run: cargo::fmt_check },
    Check { name: "package", run: packages::check },
    Check { name: "lean", run: lean::check },
    Check { name: "api", run: api::check },
    Check { name: "clippy", run: cargo::clippy },
    Check { name: "doc", run: cargo::doc },
];

fn main() -> ExitCode {
    if let Some(code) = api::rustdoc::stand_in() {
        return code;
    }
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match dispatch(&arguments) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            println!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

fn dispatch(arguments: &[String]) -> Result<()> {
    let (task, rest) = arguments.split_first().map_or(("", arguments), |(task, rest)| (task, rest));
    // The test programs would take it for their own option, after a build of all of them.
    if rest.iter().any(|argument| argument == "--help" || argument == "-h") && task != "publish" {
        println!("{USAGE}");
        return Ok(());
    }
    match task {
        "check" => check(rest),
        "folders" => folders::show(rest),
        "fix" => cargo::fix().and_then(|()| api::write()),
        "api" => api::write(),
        "outside" => packages::outside(rest),
        "publish" => packages::publish(rest),
        "test" => test::run(rest),
        "sizes" => sizes::show(rest),
        "ci" => cargo::ci(rest),
        "codegen" => cargo::codegen(&[]),
        _ => bail!("{USAGE}"),
    }
}

/// Runs all checks, or those named, and reports at the end which failed.
fn check(names: &[String]) -> Result<()> {
    let (codegen, names): (Vec<&String>, Vec<&String>) =
        names.iter().partition(|name| *name == "--codegen");
    if let Some(unknown) = names.iter().find(|name| CHECKS.iter().all(|check| check.name != **name))
    {
        bail!("no check is called {unknown}\n\n{USAGE}");
    }
    let wanted = |check: &&Check| names.is_empty() || names.iter().any(|name| check.name == *name);
    let mut failed = Vec::new();
    for Check { name, run } in CHECKS.iter().filter(wanted) {
        println!("check {name}");
        if let Err(error) = run() {
            println!("{error:#}");
            failed.push(*name);
        }
    }
    if !codegen.is_empty() && cargo::codegen(&["--check"]).is_err() {
        failed.push("codegen");
    }
    if failed.is_empty() { Ok(()) } else { bail!("failed: {}", failed.join(", ")) }
}
