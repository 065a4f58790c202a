//! Checks that each name in the profiles' lists of packages is a package.
//!
//! Cargo only warns of such a name, and a hot crate that was renamed would be optimised for size.

use std::fs;

use anyhow::{Context, Result, ensure};

use crate::source;

/// The files that define profiles.
const FILES: [&str; 2] = ["Cargo.toml", ".cargo/config.toml"];

/// Checks both files against the lock file.
pub(crate) fn check() -> Result<()> {
    let read = |path| fs::read_to_string(source::root().join(path)).context(path);
    let lock = read("Cargo.lock")?;
    let mut problems = Vec::new();
    for file in FILES {
        let text = read(file)?;
        let unknown = unknown_packages(&text, &lock).into_iter();
        problems.extend(
            unknown.map(|name| format!("{file}: a profile names {name}, which is no package")),
        );
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

fn unknown_packages<'t>(text: &'t str, lock: &str) -> Vec<&'t str> {
    let mut names = Vec::new();
    let mut is_in_list = false;
    for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if line.starts_with('[') {
            is_in_list = line.starts_with("[profile.") && line.ends_with(".package]");
        } else if is_in_list {
            names.extend(line.split(['.', ' ']).next().map(|name| name.trim_matches('"')));
        }
    }
    names.retain(|name| *name != "*" && !lock.contains(&format!("\nname = \"{name}\"\n")));
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unknown_names_in_lists_of_packages_are_found() {
        let text = "[profile.release]\nlto = false\n\n[profile.release.package]\n# Hot.\n\
            h2.opt-level = 3\nh = { opt-level = 3 }\n\"*\".debug = false\n[env]\nA = \"1\"\n";
        assert_eq!(unknown_packages(text, "[[package]]\nname = \"h2\"\n"), ["h"]);
    }
}
