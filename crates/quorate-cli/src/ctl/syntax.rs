//! Command lines as etcdctl's parser reads them, where clap's habits are others.

use std::ffi::OsString;

use clap::{Arg, ArgAction, Command, Parser, builder::BoolishValueParser};

/// The grammar of `T`: verbs may be cut short, the last of two equal flags counts, and switches take `=true` and `=false`.
pub(super) fn grammar<T: Parser>() -> Command {
    lenient(T::command())
}

/// Reads `words`, of which none is the program's name.
pub(super) fn parse<T: Parser>(grammar: Command, words: Vec<OsString>) -> Result<T, clap::Error> {
    T::from_arg_matches(&grammar.no_binary_name(true).try_get_matches_from(words)?)
}

fn lenient(command: Command) -> Command {
    command.infer_subcommands(true).args_override_self(true).mut_args(flag).mut_subcommands(lenient)
}

fn flag(mut flag: Arg) -> Arg {
    // An empty variable says nothing.
    if flag.get_env().and_then(std::env::var_os).is_some_and(|value| value.is_empty()) {
        flag = flag.env(None);
    }
    if matches!(flag.get_action(), ArgAction::SetTrue) {
        if flag.get_default_values().is_empty() {
            flag = flag.default_value("false").hide_default_value(true);
        }
        flag = flag
            .action(ArgAction::Set)
            .required(false)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .value_name("BOOL")
            .value_parser(BoolishValueParser::new())
            .hide_possible_values(true);
    }
    // Some variables hold passwords.
    flag.hide_env_values(true).allow_negative_numbers(true)
}
