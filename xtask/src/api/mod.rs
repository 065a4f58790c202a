//! The check of the libraries' public API.
//!
//! `docs/api` has a listing of each library, so that a change shows in a diff. Every type in a
//! listed signature must have a page in the manual.

mod pageless;
pub(crate) mod rustdoc;

use std::{env, fmt::Write as _, fs, path::PathBuf, process::Command};

use anyhow::{Context, Result, bail};

use self::rustdoc::Descriptions;
use crate::source;

/// The libraries that users depend on.
const LIBRARIES: [&str; 4] = ["quorate", "quorate-check", "quorate-raft", "quorate-testkit"];

/// Checks that the listings match the current code. Only the oldest supported compiler is used,
/// since each version has its own output format.
pub(crate) fn check() -> Result<()> {
    if !is_oldest_compiler()? {
        println!("  left out: only the compiler that Cargo.toml names as rust-version checks this");
        return Ok(());
    }
    let descriptions = Descriptions::write()?;
    let mut problems = String::new();
    for library in LIBRARIES {
        let kept = fs::read_to_string(listing_path(library)).unwrap_or_default();
        let current = descriptions.listing(library)?;
        for line in kept.lines().filter(|line| current.iter().all(|other| other != line)) {
            writeln!(problems, "{library}: - {line}")?;
        }
        for line in current.iter().filter(|line| kept.lines().all(|other| other != *line)) {
            writeln!(problems, "{library}: + {line}")?;
        }
    }
    if !problems.is_empty() {
        writeln!(problems, "the public API differs from docs/api; `cargo xtask fix` writes it")?;
    }
    for library in LIBRARIES {
        for name in pageless::named(&descriptions.json(library)?) {
            writeln!(problems, "{library}: a public signature names {name}, which has no page")?;
        }
    }
    if problems.is_empty() { Ok(()) } else { bail!("{}", problems.trim_end()) }
}

/// Writes the listings.
pub(crate) fn write() -> Result<()> {
    let descriptions = Descriptions::write()?;
    LIBRARIES.iter().try_for_each(|library| write_lines(library, descriptions.listing(library)?))
}

fn write_lines(name: &str, lines: impl IntoIterator<Item = String>) -> Result<()> {
    let path = listing_path(name);
    let text = lines.into_iter().map(|line| line + "\n");
    fs::write(&path, text.collect::<String>()).with_context(|| format!("write {}", path.display()))
}

fn is_oldest_compiler() -> Result<bool> {
    let manifest = fs::read_to_string(source::root().join("Cargo.toml"))?;
    let oldest = manifest.lines().find_map(|line| line.strip_prefix("rust-version = "));
    let oldest = oldest.context("Cargo.toml names no rust-version")?.trim_matches('"');
    let rustc = env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let output = Command::new(rustc).arg("--version").output().context("run rustc")?;
    Ok(String::from_utf8(output.stdout)?.starts_with(&format!("rustc {oldest}.")))
}

fn listing_path(name: &str) -> PathBuf {
    source::root().join("docs/api").join(format!("{name}.txt"))
}
