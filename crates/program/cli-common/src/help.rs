//! Help pages that list a command's subcommands under headings, which clap cannot do.
//!
//! Only the help text changes. Parsing, manual pages and completions still see every subcommand.

use clap::Command;

/// A heading, and the names of the subcommands listed under it, in order.
pub type Group<'a> = (&'a str, &'a [&'a str]);

/// Lists the subcommands of `command` with their summaries, one paragraph per group.
///
/// Subcommands that are in no group are left out; test for them with [`misplaced`]. So is a
/// group without a visible subcommand, as in a build that lacks an extension.
pub fn subcommand_list(command: &Command, groups: &[Group<'_>]) -> String {
    let width = command.get_subcommands().map(|it| it.get_name().len()).max().unwrap_or_default();
    let row = |name: &&str| {
        let about = command
            .find_subcommand(name)
            .filter(|it| !it.is_hide_set())?
            .get_about()
            .map(ToString::to_string);
        Some(format!("\n  {name:width$}  {}", about.unwrap_or_default()))
    };
    let paragraph = |(heading, names): &Group<'_>| {
        let rows: String = names.iter().filter_map(row).collect();
        (!rows.is_empty()).then(|| format!("{heading}:{rows}"))
    };
    groups.iter().filter_map(paragraph).collect::<Vec<_>>().join("\n\n")
}

/// Makes the help of `command` show [`subcommand_list`] in place of clap's flat list.
///
/// The flags are rendered here, so call it after the last flag has been added.
#[must_use]
pub fn with_groups(command: Command, groups: &[Group<'_>]) -> Command {
    // No template tag prints the flags under their headings without also printing the flat list.
    let flags = Command::new("flags")
        .args(command.get_arguments().cloned())
        .disable_help_flag(command.is_disable_help_flag_set())
        .help_template("{all-args}")
        .render_help()
        .to_string();
    let list = subcommand_list(&command, groups);
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}\n\n{}{{after-help}}",
        flags.trim_end()
    ))
}

/// Returns the visible subcommands that are not in exactly one group, followed by the names in
/// `groups` that are not visible subcommands. A test should assert that there are none.
pub fn misplaced<'a>(command: &'a Command, groups: &[Group<'a>]) -> Vec<&'a str> {
    let listed = || groups.iter().flat_map(|(_, names)| names.iter().copied());
    let visible =
        || command.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name);
    visible()
        .filter(|name| listed().filter(|it| it == name).count() != 1)
        .chain(listed().filter(|name| !visible().any(|it| it == *name)))
        .collect()
}

#[cfg(test)]
mod tests {
    use clap::Arg;

    use super::*;

    fn program() -> Command {
        Command::new("program")
            .about("A program")
            .arg(Arg::new("url").long("url").help("Server URL").help_heading("Connection"))
            .subcommand(Command::new("get").about("Read a key"))
            .subcommand(Command::new("put").about("Write a key"))
            .subcommand(Command::new("member").about("Manage members"))
    }

    #[test]
    fn help_lists_subcommands_and_flags_under_headings() {
        let groups: &[Group<'_>] = &[("Keys", &["put", "get"]), ("Cluster", &["member"])];
        assert_eq!(misplaced(&program(), groups), [""; 0]);
        assert_eq!(
            with_groups(program(), groups).render_help().to_string(),
            "A program\n\nUsage: program [OPTIONS] [COMMAND]\n\n\
             Keys:\n  put     Write a key\n  get     Read a key\n\n\
             Cluster:\n  member  Manage members\n\n\
             Options:\n  -h, --help  Print help\n\n\
             Connection:\n      --url <url>  Server URL\n"
        );
    }

    #[test]
    fn missing_repeated_and_unknown_names_are_misplaced() {
        let groups: &[Group<'_>] = &[("Keys", &["put", "del"]), ("Cluster", &["member", "put"])];
        assert_eq!(misplaced(&program(), groups), ["get", "put", "del"]);
    }
}
