//! Adds a verb's [examples](super::examples) to its errors of usage, to show a valid form.

use std::ffi::OsString;

use clap::{ArgMatches, Command, error::ErrorKind};
use quorate_cli_common::CliError;

use super::hints;
use crate::{Program, exit, not_run};

/// Prints the requested help, or returns the error for `arguments`, which did not parse.
pub(super) fn refuse(
    program: Program,
    error: &clap::Error,
    arguments: &[OsString],
) -> Result<(), CliError> {
    // After these errors no verb is known, and the parser names the verbs itself.
    let lacks_verb = matches!(
        error.kind(),
        ErrorKind::InvalidSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    if program == Program::Etcdctl || lacks_verb || !error.use_stderr() {
        return not_run(program, error);
    }
    let grammar = program.grammar().no_binary_name(true).ignore_errors(true);
    let Ok(matches) = grammar.try_get_matches_from(arguments) else {
        return not_run(program, error);
    };
    let hint = matches.subcommand_name().and_then(|verb| hints::foreign_flag(verb, error));
    let text = hint.unwrap_or_else(|| hints::explain(error));
    Err(with_examples(program, &matches, CliError::Usage(text)))
}

/// Appends the examples of the verb in `matches`, if `error` is one of usage.
pub(super) fn with_examples(
    program: Program,
    matches: &ArgMatches,
    mut error: CliError,
) -> CliError {
    let Some((verb, below)) = matches.subcommand().filter(|_| program == Program::Quorate) else {
        return error;
    };
    let text = match &mut error {
        CliError::Usage(text) | CliError::Coded(exit::ARGUMENTS, text) => text,
        // A transaction has its arguments on standard input.
        CliError::Coded(exit::INPUT, text) if verb == "txn" => text,
        CliError::Coded(..) | CliError::Failed(_) | CliError::Silent(_) => return error,
    };
    if let Some(examples) = examples_of(&super::grammar(), verb, below.subcommand_name()) {
        *text = format!("{}\n\n{examples}", text.trim_end());
    }
    error
}

/// The end of the help of `verb`, or only those of its examples that run its `nested` verb.
fn examples_of(grammar: &Command, verb: &str, nested: Option<&str>) -> Option<String> {
    let all = grammar.find_subcommand(verb)?.get_after_help()?.to_string();
    let Some(nested) = nested else { return Some(all) };
    let start = ["quorate", "ctl", verb, nested];
    let own: Vec<_> =
        all.lines().filter(|line| line.split_whitespace().take(start.len()).eq(start)).collect();
    (!own.is_empty()).then(|| format!("Examples:\n{}", own.join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The parser knows no form of a list of `arguments`, so its line of usage shows none.
    #[test]
    fn every_verb_that_counts_its_own_arguments_has_an_example() {
        let grammar = super::super::grammar();
        let counts = |verb: &&Command| verb.get_positionals().any(|it| it.get_id() == "arguments");
        let mut lacking = Vec::new();
        // Quorate refuses a downgrade in every form.
        for verb in grammar.get_subcommands().filter(|it| it.get_name() != "downgrade") {
            let nested = verb.get_subcommands().filter(counts).map(|it| Some(it.get_name()));
            let forms = nested.chain(counts(&verb).then_some(None));
            let forms = forms.filter(|it| examples_of(&grammar, verb.get_name(), *it).is_none());
            lacking.extend(forms.map(|it| (verb.get_name(), it)));
        }
        assert_eq!(lacking, []);
    }
}
