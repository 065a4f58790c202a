//! Hints for mistaken commands and variables.

use clap::{
    Command,
    error::{ContextKind, ErrorKind},
};
use quorate_cli_common::{flags::suggestion, output};

/// Verbs of other programs, including etcdctl 2, and their equivalents here.
const SYNONYMS: &[(&str, &str)] = &[
    ("cluster-health", "endpoint health --cluster"),
    ("delete", "del"),
    ("health", "endpoint health"),
    ("ls", "get PREFIX --prefix --keys-only"),
    ("rm", "del"),
    ("set", "put"),
    ("status", "endpoint status"),
];
/// `watch` reads these itself; scripts for etcdctl 3.3 set the last.
const VARIABLES_WITHOUT_FLAG: [&str; 3] =
    ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END", "ETCDCTL_API"];

/// The verb of `quorate ctl` that `word` is, or stands for.
pub fn verb(word: &str) -> Option<&str> {
    let synonym = SYNONYMS.iter().find(|(other, _)| *other == word).map(|(_, ours)| *ours);
    synonym.or_else(|| super::grammar().find_subcommand(word).map(|_| word))
}

/// Describes a usage error: the parser's message, with a hint where one applies.
pub(crate) fn explain(error: &clap::Error) -> String {
    let context = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let usage = context(ContextKind::Usage);
    let word = context(ContextKind::InvalidSubcommand);
    if error.kind() == ErrorKind::UnknownArgument && context(ContextKind::InvalidArg).contains(':')
    {
        return format!("{error}Give an address with --endpoints.");
    }
    if error.kind() != ErrorKind::InvalidSubcommand {
        return error.to_string();
    }
    // The verbs of `snapshot` are split over two commands, as in etcdctl and etcdutl.
    if usage.contains(" snapshot ") {
        return format!(
            "{error}quorate ctl snapshot save takes a backup; quorate snapshot status and quorate snapshot restore read one."
        );
    }
    // etcdctl 2's `set` parses as an abbreviation of `settings`.
    if usage.contains("ctl settings") && !["get", "list", "show"].contains(&&*word) {
        return format!("{error}To set a key, did you mean quorate ctl put?");
    }
    match verb(&word).filter(|_| usage.contains("quorate ctl [")) {
        Some(verb) => format!("unknown command {word}; did you mean quorate ctl {verb}?"),
        None => error.to_string(),
    }
}

/// Warns of unknown `ETCDCTL_*` variables: a mistyped `ETCDCTL_ENDPOINTS` would silently send a
/// command to another cluster. Values are not shown, since some are passwords.
pub(crate) fn warn_of_unknown_variables() {
    let set = std::env::vars_os().filter(|(_, value)| !value.is_empty());
    let names = set.filter_map(|(name, _)| name.into_string().ok());
    let given: Vec<_> = names.filter(|name| name.starts_with("ETCDCTL_")).collect();
    if given.is_empty() {
        return;
    }
    let mut known = variables(&super::grammar());
    known.extend(VARIABLES_WITHOUT_FLAG.map(str::to_owned));
    for name in given.iter().filter(|name| !known.contains(name)) {
        let hint = suggestion(name, known.iter().cloned());
        output::complain(format_args!("Warning: {name} has no effect{hint}"));
    }
}

fn variables(command: &Command) -> Vec<String> {
    let own = command.get_arguments().filter_map(|flag| Some(flag.get_env()?.to_str()?.to_owned()));
    own.chain(command.get_subcommands().flat_map(variables)).collect()
}
