//! The help's size and completeness, and the book's reference of flags.
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p quorate-daemon flags::help` rewrites the reference.

use std::{env, fs};

use super::*;
use crate::flags::{Action, modes::Modes, read, table::Protects};

const REFERENCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/book/flags.md");

fn printed(program: &str, flag: &str) -> String {
    let asked = read(program, vec![flag.into()], Vec::new());
    let Ok(Action::Help(text)) = asked else { panic!("{asked:?}") };
    text
}

fn assert_width(text: &str, columns: usize) {
    let wide: Vec<_> = text.lines().filter(|line| line.len() > columns).collect();
    assert_eq!(wide, [""; 0]);
}

#[test]
fn short_help_fits_one_screen() {
    let help = printed("quorate server", "-h");
    assert!(help.lines().count() <= 24, "{help}");
    assert_width(&help, 80);
    for (name, _) in FIRST_FLAGS {
        assert!(help.contains(&format!("\n  --{name} ")), "{name}");
    }
}

#[test]
fn examples_are_valid_command_lines() {
    let examples = EXAMPLES.replace("\\\n", "");
    let lines = examples.lines().filter_map(|line| line.strip_prefix("  quorate server "));
    let members = |line: &str| {
        let words = line.split_whitespace().map(Into::into).collect();
        let asked = read("quorate server", words, Vec::new());
        let Ok(Action::Serve(settings)) = asked else { panic!("{line}: {asked:?}") };
        assert_eq!(settings.warnings, [""; 0]);
        settings.server.initial_cluster.len()
    };
    assert_eq!(lines.map(members).collect::<Vec<_>>(), [1, 3]);
}

#[test]
fn etcd_has_only_the_long_help() {
    assert_eq!(printed("etcd", "-h"), printed("etcd", "--help"));
}

#[test]
fn every_flag_is_listed_once_under_its_heading() {
    let help = printed("quorate server", "--help");
    assert_width(&help, COLUMNS);
    let mut listed = Vec::new();
    for section in help.split("\n\n") {
        let Some((heading, body)) = section.split_once(":\n") else { continue };
        let words =
            body.lines().filter(|line| line.starts_with("  --")).flat_map(str::split_whitespace);
        let names = words.filter_map(|word| word.trim_end_matches(',').strip_prefix("--"));
        listed.extend(names.map(|name| (name, Some(heading))));
    }
    let grammar = grammar();
    let expected = grammar.get_arguments().map(|it| (it.get_id().as_str(), it.get_help_heading()));
    assert_eq!(listed, expected.collect::<Vec<_>>());
    assert_eq!(listed.len(), table::flags().count());
}

/// The completion script for zsh does not escape them, and a colon ends the field.
#[test]
fn value_names_have_no_colon() {
    for flag in table::flags() {
        assert!(!flag.value_name.contains(':'), "{}", flag.name);
    }
}

#[test]
fn book_reference_is_current() {
    if env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(REFERENCE, reference()).unwrap();
    }
    assert!(
        fs::read_to_string(REFERENCE).unwrap() == reference(),
        "docs/book/flags.md is stale; rerun this test with UPDATE_GOLDENFILES=1"
    );
}

fn reference() -> String {
    let mut lines = vec![
        "# Server flags\n".to_owned(),
        "<!-- Generated from crates/program/daemon/src/flags/table by \
         UPDATE_GOLDENFILES=1 cargo test -p quorate-daemon flags::help -->\n"
            .to_owned(),
        "These are all flags of the `server` command, as its `--help` lists them; `-h` shows the \
         ones for a first start. Flags marked † are not in etcd. [Running members](running.md) \
         explains the configuration file, whose keys are these names, and [Limits](../limits.md) \
         says what happens at each limit. A flag that protects something or decides the cluster is \
         [never dropped](running.md#settings-that-do-not-count), and some \
         [features do not combine](#features-that-do-not-combine).\n"
            .to_owned(),
        markdown(SYNTAX),
    ];
    for (heading, flags) in TOPICS.iter().filter(|(heading, _)| *heading != table::INJECTED_BUGS) {
        lines.push(format!("\n## {heading}\n\n| Flag | Default | Meaning |\n|---|---|---|"));
        for flag in flags.iter().filter(|flag| !is_old_name(flag)) {
            let quote = if literal_default(flag).is_some() { "`" } else { "" };
            let default =
                default(flag).map(|it| format!("{quote}{it}{quote} ")).unwrap_or_default();
            let (mark, help) = (if flag.is_own { " †" } else { "" }, markdown(&flag.help()));
            lines.push(format!(
                "| `{}`{mark} | {default}| {help}{} |",
                synopsis(flag),
                declarations(flag)
            ));
        }
    }
    lines.push(format!("\n## {OLD_NAMES}\n\n{}", markdown(&names(old_names()))));
    lines.push(format!("\n## {NO_EFFECT}\n\n| Flags | Reason |\n|---|---|"));
    for (reason, flags) in ignored_by_reason() {
        lines.push(format!("| {} | {} |", markdown(&names(flags)), markdown(&reason)));
    }
    lines.push(
        "\n## Features that do not combine\n\nThe later of the two is \
         [refused](running.md#features-that-conflict).\n\n\
         | Feature | Does not work with | Reason | Way out |\n|---|---|---|---|"
            .to_owned(),
    );
    for conflict in quorate_duties::FEATURE_CONFLICTS {
        let [one, other] = conflict.pair.map(quorate_duties::Feature::name);
        lines.push(markdown(&format!(
            "| {one} | {other} | {} | {} |",
            conflict.reason, conflict.remedy
        )));
    }
    lines.join("\n") + "\n"
}

/// A flag's modes and what it protects, as sentences.
fn declarations(flag: &Flag) -> String {
    let modes = match flag.modes {
        Modes::ALL | Modes::JOINED_STORE => String::new(),
        Modes::MEMBERS => " Members only.".to_owned(),
        modes => markdown(&format!(" Only with {}.", modes.selectors())),
    };
    let protects = match flag.protects {
        Protects::Nothing => "",
        Protects::Cluster => " *Decides the cluster.*",
        Protects::Data => " *Protects data.*",
        Protects::Access => " *Restricts access.*",
    };
    modes + protects
}

/// Puts the flags and URLs in `text` in backticks.
fn markdown(text: &str) -> String {
    let word = |word: &str| {
        let (core, punctuation) = word.split_at(word.trim_end_matches([',', '.', ';']).len());
        let is_code = core.starts_with("--") || core.contains("://");
        if is_code { format!("`{core}`{punctuation}") } else { word.to_owned() }
    };
    text.split(' ').map(word).collect::<Vec<_>>().join(" ")
}
