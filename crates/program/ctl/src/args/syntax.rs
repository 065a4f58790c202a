//! Adapts clap to parse command lines as etcdctl does.

use std::{any::TypeId, ffi::OsString, path::PathBuf};

use clap::{
    Arg, ArgAction, Command, Parser,
    builder::{BoolishValueParser, PathBufValueParser, TypedValueParser},
};
use quorate_cli_common::{flags, terminal};

/// The grammar of `T`: verbs may be abbreviated, the last of a repeated flag wins, and switches
/// accept `=true` and `=false`.
pub(crate) fn grammar<T: Parser>() -> Command {
    lenient(T::command())
}

/// Parses `words`, which do not include the program's name.
pub(crate) fn parse<T: Parser>(grammar: Command, words: Vec<OsString>) -> Result<T, clap::Error> {
    T::from_arg_matches(&grammar.no_binary_name(true).try_get_matches_from(words)?)
}

fn lenient(command: Command) -> Command {
    command.infer_subcommands(true).args_override_self(true).mut_args(flag).mut_subcommands(lenient)
}

fn flag(mut flag: Arg) -> Arg {
    // An empty variable counts as unset.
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
    if !flag.is_positional() {
        flag = value(flag);
    }
    if flag.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
        flag = flag.value_parser(PathBufValueParser::new().try_map(path));
    }
    // Some variables hold passwords.
    flag.hide_env_values(true).allow_negative_numbers(true)
}

/// Rejects a private key given in place of a path, which would otherwise become a file name.
fn path(path: PathBuf) -> Result<PathBuf, &'static str> {
    let is_key = quorate_text::has_private_key(&path.to_string_lossy());
    if is_key { Err("give the path of a file, not its content") } else { Ok(path) }
}

/// Makes a flag parse its value as Go does.
fn value(mut flag: Arg) -> Arg {
    let is_single = matches!(flag.get_action(), ArgAction::Set)
        && flag.get_num_args().is_none_or(|count| count == 1.into());
    // etcdctl takes the next argument whatever it is. An error here would quote a password.
    if is_single && (terminal::stands_in_for_etcd() || flag.get_id().as_str().ends_with("password"))
    {
        flag = flag.allow_hyphen_values(true);
    }
    let kind = flag.get_value_parser().type_id();
    if kind == TypeId::of::<i64>() {
        flag = flag.value_parser(integer::<i64>);
    } else if kind == TypeId::of::<usize>() && flag.is_global_set() {
        flag = flag.value_parser(integer::<usize>);
    }
    flag
}

/// A leading zero makes a number octal only in etcdctl.
fn integer<T: TryFrom<i128>>(text: &str) -> Result<T, &'static str> {
    let number =
        flags::go_integer(text, terminal::stands_in_for_etcd()).ok_or("not a whole number")?;
    T::try_from(number).map_err(|_| "the number is out of range")
}
