//! Adapts clap to parse command lines as etcdctl does.

use std::{any::TypeId, ffi::OsString, path::PathBuf};

use clap::{
    Arg, ArgAction, ArgMatches, Command, Parser,
    builder::{BoolishValueParser, PathBufValueParser, TypedValueParser},
    error::ErrorKind,
    parser::ValueSource,
};
use quorate_cli_common::{flags, terminal};

use super::verb_help;

/// The values that switch a flag off.
const NO: [&str; 6] = ["false", "f", "0", "no", "n", "off"];

/// The grammar of `T`: verbs may be abbreviated, the last of a repeated flag wins, and switches
/// accept `=true` and `=false`.
pub fn grammar<T: Parser>() -> Command {
    lenient(T::command())
}

/// Parses `words`, which do not include the program's name.
pub fn parse<T: Parser>(grammar: Command, words: Vec<OsString>) -> Result<T, clap::Error> {
    T::from_arg_matches(&matches(grammar, words)?)
}

/// Matches `words` against `grammar`, for a caller that does not know the verb's type yet.
pub(crate) fn matches(grammar: Command, words: Vec<OsString>) -> Result<ArgMatches, clap::Error> {
    let grammar = grammar.no_binary_name(true);
    let words = without_unset_switches(&grammar, words);
    grammar.clone().try_get_matches_from(&words).map_err(|error| {
        let is_help = matches!(
            error.kind(),
            ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        );
        // etcdctl lists the global flags in the help of each verb, and scripts may look there.
        if !is_help || terminal::stands_in_for_etcd() {
            return error;
        }
        verb_help::without_global_flags(grammar).try_get_matches_from(&words).err().unwrap_or(error)
    })
}

/// Drops the switches whose last value is their default, `false`. For clap a switch that is given
/// satisfies a requirement and causes a conflict, whatever its value.
fn without_unset_switches(grammar: &Command, mut words: Vec<OsString>) -> Vec<OsString> {
    let is_no = |word: &OsString| {
        let value = word.to_str().and_then(|it| it.strip_prefix('-')?.split_once('='));
        value.is_some_and(|(_, value)| NO.iter().any(|no| value.eq_ignore_ascii_case(no)))
    };
    let trial = || grammar.clone().ignore_errors(true).try_get_matches_from(&words).ok();
    let Some(matches) = words.iter().any(is_no).then(trial).flatten() else { return words };
    let mut level = Some((grammar, &matches));
    let mut unset = Vec::new();
    while let Some((command, matches)) = level {
        for flag in command.get_arguments() {
            // A variable would count again once the flag is gone.
            let is_plain = flag.get_default_values() == ["false"] && flag.get_env().is_none();
            let id = flag.get_id().as_str();
            if is_plain
                && matches!(matches.try_get_one::<bool>(id), Ok(Some(false)))
                && matches.value_source(id) == Some(ValueSource::CommandLine)
            {
                let longs =
                    flag.get_long().into_iter().chain(flag.get_all_aliases().unwrap_or_default());
                unset.extend(longs.map(|long| format!("--{long}")));
                unset.extend(flag.get_short().map(|short| format!("-{short}")));
            }
        }
        let below = matches.subcommand();
        level = below.and_then(|(name, matches)| Some((command.find_subcommand(name)?, matches)));
    }
    let mut are_operands = false;
    words.retain(|word| {
        are_operands |= word == "--";
        let name = word.to_str().and_then(|it| it.split('=').next());
        are_operands || !unset.iter().any(|it| Some(it.as_str()) == name)
    });
    words
}

/// See [`grammar`].
pub(crate) fn lenient(command: Command) -> Command {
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

#[cfg(test)]
mod tests {
    use clap::{ArgGroup, Subcommand};

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(subcommand)]
        verb: Verb,
    }

    #[derive(Debug, Subcommand)]
    enum Verb {
        #[command(group = ArgGroup::new("goal").required(true))]
        Go {
            #[arg(long, short, group = "goal")]
            latest: bool,
            #[arg(long, group = "goal")]
            revision: Option<i64>,
            #[arg(long, default_value_t = true)]
            fast: bool,
            rest: Vec<String>,
        },
    }

    #[test]
    fn switch_that_is_false_counts_as_absent() {
        let read = |line: &str| {
            let parsed = parse(grammar::<Line>(), line.split(' ').map(Into::into).collect());
            let Line { verb: Verb::Go { latest, revision, fast, rest } } = parsed.ok()?;
            Some((latest, revision, fast, rest.join(" ")))
        };
        for line in
            ["go --latest=false", "go -l=0", "go --latest --latest=No", "go -l --revision=1"]
        {
            assert_eq!(read(line), None, "{line}");
        }
        assert_eq!(read("go --latest=false --latest"), Some((true, None, true, String::new())));
        assert_eq!(
            read("go --latest=false --revision=0 --fast=false -- --latest=false"),
            Some((false, Some(0), false, "--latest=false".to_owned()))
        );
    }
}
