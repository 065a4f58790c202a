//! Keeps the [global flags](super::Global) out of a verb's help, where they would bury the verb's
//! own flags. Parsing, completions and manual pages use the grammar without this change.

use clap::{Arg, Command};

/// The line that replaces the global flags.
const POINTER: &str =
    "Global flags, such as --endpoints, --cacert and --user: see quorate ctl --help";

/// Hides the global flags in `grammar`, except at the top of a command that has verbs.
pub(super) fn without_global_flags(grammar: Command) -> Command {
    if grammar.has_subcommands() { hide_in_verbs(grammar) } else { hide(grammar, &[]) }
}

/// A flag without a heading, such as `--cluster` of `endpoint`, belongs to a few verbs only, and
/// stays in their help.
fn is_global(flag: &Arg) -> bool {
    flag.is_global_set() && flag.get_help_heading().is_some()
}

fn hide_in_verbs(command: Command) -> Command {
    let flags: Vec<_> = command.get_arguments().filter(|it| is_global(it)).cloned().collect();
    command.mut_subcommands(|verb| hide(verb, &flags))
}

/// Clap passes a global flag on only to the verbs that lack it, so a hidden duplicate prevails.
fn hide(verb: Command, inherited: &[Arg]) -> Command {
    let lacks = |flag: &&Arg| verb.get_arguments().all(|own| own.get_id() != flag.get_id());
    let missing: Vec<_> = inherited.iter().filter(lacks).collect();
    let mut verb =
        verb.args(missing).mut_args(|flag| if is_global(&flag) { flag.hide(true) } else { flag });
    if verb.get_arguments().any(is_global) {
        if let Some(long) = verb.get_after_long_help().map(|it| format!("{POINTER}\n\n{it}")) {
            verb = verb.after_long_help(long);
        }
        let rest = verb.get_after_help().map_or_default(|it| format!("\n\n{it}"));
        verb = verb.after_help(format!("{POINTER}{rest}"));
    }
    hide_in_verbs(verb)
}
