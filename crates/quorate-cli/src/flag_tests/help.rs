//! The help's size and completeness, and the book's reference of flags.
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p quorate-cli --bin quorate book_reference` rewrites the reference.

use std::{env, fs};

use quorate_daemon::flags::{
    Action,
    help::{COLUMNS, EXAMPLES, FIRST_FLAGS, grammar, reference},
};

use super::{all_flags, read};

const REFERENCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/book/flags.md");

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
    assert_eq!(listed.len(), all_flags().count());
}

/// The completion script for zsh does not escape them, and a colon ends the field.
#[test]
fn value_names_have_no_colon() {
    for flag in all_flags() {
        assert!(!flag.value_name.contains(':'), "{}", flag.name);
    }
}

#[test]
fn book_reference_is_current() {
    crate::extensions::install();
    if env::var_os("UPDATE_GOLDENFILES").is_some() {
        fs::write(REFERENCE, reference()).unwrap();
    }
    assert!(
        fs::read_to_string(REFERENCE).unwrap() == reference(),
        "docs/book/flags.md is stale; rerun this test with UPDATE_GOLDENFILES=1"
    );
}
