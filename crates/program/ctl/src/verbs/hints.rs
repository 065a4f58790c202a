//! Hints for mistaken commands and variables.

use std::ffi::OsString;

use clap::{
    Command,
    error::{ContextKind, ErrorKind},
};
use quorate_cli_common::{flags::suggestion, output};

/// Words that users of other programs type, including etcdctl 2 and etcdutl, and the commands of
/// `quorate` that they stand for. These are only suggested, and never run.
const SYNONYMS: &[(&str, &str)] = &[
    ("cluster-health", "ctl endpoint health --cluster"),
    ("compact", "ctl compaction"),
    ("delete", "ctl del"),
    ("etcd", "server"),
    ("etcdctl", "ctl"),
    ("hashkv", "ctl endpoint hashkv"),
    ("health", "ctl endpoint health"),
    ("ls", "ctl get PREFIX --prefix --keys-only"),
    ("members", "ctl member list"),
    ("migrate", "import"),
    ("rbac", "ctl role"),
    ("restore", "backup restore"),
    ("rm", "ctl del"),
    ("save", "backup save"),
    ("set", "ctl put"),
    ("status", "ctl endpoint status"),
    ("verify", "backup verify"),
];
/// Flags of Redis and of etcdctl 2, each with the verbs that lack it and what replaces it.
const FOREIGN_FLAGS: &[(&str, &[&str], &str)] = &[
    ("--recursive", &["get", "del", "watch"], "use --prefix"),
    ("--swap-with-index", &["put"], "compare and swap with quorate ctl txn"),
    ("--swap-with-value", &["put"], "compare and swap with quorate ctl txn"),
    (
        "--ttl",
        &["put"],
        "a key expires with its lease. Run `quorate ctl lease grant SECONDS`, and give the ID that \
         it prints in --lease",
    ),
];
/// `watch` reads these itself; scripts for etcdctl 3.3 set the last.
const VARIABLES_WITHOUT_FLAG: [&str; 3] =
    ["ETCDCTL_WATCH_KEY", "ETCDCTL_WATCH_RANGE_END", "ETCDCTL_API"];

/// The command of `quorate` that `word` stands for. Of the arguments in `rest`, only a nested verb
/// is repeated, because the others may hold a password.
pub fn command_meant_by(word: &str, rest: &[OsString]) -> Option<String> {
    if let Some((_, ours)) = SYNONYMS.iter().find(|(other, _)| other.eq_ignore_ascii_case(word)) {
        return Some((*ours).to_owned());
    }
    let grammar = super::grammar();
    let verb = grammar.find_subcommand(word)?;
    let nested = rest.first().and_then(|next| verb.find_subcommand(next));
    let nested = nested.map_or_default(|it| format!(" {}", it.get_name()));
    Some(format!("ctl {}{nested}", verb.get_name()))
}

/// The message for another program's flag. The parser's tip would make it a key or a value.
pub(super) fn foreign_flag(verb: &str, error: &clap::Error) -> Option<String> {
    let given = error.get(ContextKind::InvalidArg)?.to_string();
    let (flag, _, remedy) =
        FOREIGN_FLAGS.iter().find(|(flag, verbs, _)| *flag == given && verbs.contains(&verb))?;
    Some(format!("error: {verb} has no {flag}: {remedy}"))
}

/// Describes a usage error: the parser's message, with a hint where one applies.
pub(crate) fn explain(error: &clap::Error) -> String {
    let context = |kind| error.get(kind).map_or_default(ToString::to_string);
    let usage = context(ContextKind::Usage);
    let word = context(ContextKind::InvalidSubcommand);
    if error.kind() == ErrorKind::UnknownArgument && context(ContextKind::InvalidArg).contains(':')
    {
        return format!("{error}Give an address with --endpoints.");
    }
    // Like the verbs of `snapshot`, `defrag` is in both etcdctl and etcdutl.
    if error.kind() == ErrorKind::UnknownArgument && usage.contains("quorate defrag") {
        return format!("{error}To defragment running members, use quorate ctl defrag.");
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
    match command_meant_by(&word, &[]).filter(|_| usage.contains("quorate ctl [")) {
        Some(meant) => format!("unknown command {word}; did you mean quorate {meant}?"),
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
