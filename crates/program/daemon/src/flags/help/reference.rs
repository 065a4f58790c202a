//! The book's reference of flags, in Markdown.

use super::{
    NO_EFFECT, OLD_NAMES, SYNTAX, default, ignored_by_reason, is_old_name, literal_default, names,
    old_names, synopsis,
};
use crate::flags::table::{self, Flag, Modes, Protects};

/// The text of `docs/book/flags.md`.
pub fn reference() -> String {
    let mut lines = vec![
        "# Server flags\n".to_owned(),
        "<!-- Generated from the tables of flags by \
         UPDATE_GOLDENFILES=1 cargo test -p quorate-cli --bin quorate book_reference -->\n"
            .to_owned(),
        "These are all flags of the `server` command, as its `--help` lists them; `-h` shows the \
         ones for a first start. Flags marked † are not in etcd. [Running members](running.md) \
         explains the configuration file, whose keys are these names, and [Limits](../limits.md) \
         says what happens at each limit. The server \
         [refuses to start](running.md#settings-that-do-not-count) rather than ignore a flag that \
         protects data or selects the cluster. Some \
         [features do not combine](#features-that-do-not-combine).\n"
            .to_owned(),
        markdown(SYNTAX),
    ];
    for (heading, flags) in
        table::topics().into_iter().filter(|(heading, _)| *heading != table::INJECTED_BUGS)
    {
        lines.push(format!("\n## {heading}\n\n| Flag | Default | Meaning |\n|---|---|---|"));
        for flag in flags.iter().filter(|flag| !is_old_name(flag)) {
            let quote = if literal_default(flag).is_some() { "`" } else { "" };
            let default = default(flag).map_or_default(|it| format!("{quote}{it}{quote} "));
            let mark = if flag.is_own { " †" } else { "" };
            let help = markdown(&flag.help());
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
        "\n## Features that do not combine\n\nIf one feature of a pair is in use, turning on the \
         other is [refused](running.md#features-that-conflict).\n\n\
         | Feature | Does not work with | Reason | What to do |\n|---|---|---|---|"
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
