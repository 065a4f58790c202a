//! The extensions of the command-line tools, and the words by which a build that lacks one
//! recognizes it.

use std::ffi::OsString;

use clap::Command;
use quorate_cli_common::{CliError, help::Group};
use quorate_ctl::{Extension, extension::Footprint};

/// The crate's extension, if its feature is on.
macro_rules! built {
    ($feature:literal, $package:ident) => {{
        #[cfg(feature = $feature)]
        let extension = Some(&$package::EXTENSION);
        #[cfg(not(feature = $feature))]
        let extension = None;
        extension
    }};
}

const NONE: Footprint = Footprint {
    name: "",
    verbs: &[],
    file_verbs: &[],
    commands: &[],
    flags: &[],
    import_flags: &[],
    import_sources: &[],
};

/// Every extension. Verbs that share a place, and commands, are listed in this order.
static ALL: [(Option<&Extension>, Footprint); 9] = [
    (
        built!("backups", quorate_backups_ctl),
        Footprint {
            name: "backups",
            verbs: &["backup", "archive", "region backup"],
            file_verbs: &["backup", "archive", "snapshot keygen"],
            flags: &["--encrypt-to", "--decrypt-with", "--from"],
            import_flags: &[
                "mode",
                "api-version",
                "dest-endpoints",
                "dest-cacert",
                "dest-cert",
                "dest-key",
                "start-over",
                "set-aside",
                "encrypt-to",
                "concurrency",
                "rate-limit",
            ],
            import_sources: &["tikv://"],
            ..NONE
        },
    ),
    (
        built!("standby", quorate_standby_ctl),
        Footprint { name: "standby", verbs: &["standby"], ..NONE },
    ),
    (
        built!("advice", quorate_advice_ctl),
        Footprint {
            name: "advice",
            verbs: &["advice", "tune", "forecast", "prediction", "recovery", "place"],
            ..NONE
        },
    ),
    (
        built!("sites", quorate_sites_ctl),
        Footprint {
            name: "sites",
            verbs: &["site", "device"],
            flags: &["--consistency-level", "--session-file", "--site-parent"],
            ..NONE
        },
    ),
    (
        built!("tikv", quorate_tikv_ctl),
        Footprint {
            name: "tikv",
            verbs: &["raw", "region", "store", "transaction"],
            flags: &["--tikv"],
            import_sources: &[".toml"],
            ..NONE
        },
    ),
    (
        built!("setup", quorate_setup_ctl),
        Footprint { name: "setup", verbs: &["apply"], flags: &["--description"], ..NONE },
    ),
    (built!("bench", quorate_bench_ctl), Footprint { name: "bench", commands: &["bench"], ..NONE }),
    (
        built!("accountable", quorate_accountable_ctl),
        Footprint {
            name: "accountable",
            verbs: &["audit"],
            commands: &["audit"],
            flags: &["--consensus accountable"],
            ..NONE
        },
    ),
    (
        built!("bft", quorate_bft_ctl),
        Footprint {
            name: "bft",
            verbs: &["auth require-signatures", "auth revoke-key"],
            flags: &[
                "--consensus bft",
                "--signing-key-file",
                "--signing-cert-file",
                "--trusted-root-file",
                "--verify",
            ],
            ..NONE
        },
    ),
];

/// The headings of `ctl --help`.
const HEADINGS: &[Group<'static>] = &[
    ("Keys", &["put", "get", "del", "txn", "watch", "lease", "lock", "elect"]),
    ("Who and what", &["history", "undo", "du", "clients"]),
    ("Cluster", &["member", "endpoint", "move-leader", "settings", "upgrade", "downgrade"]),
    ("Maintenance", &["doctor", "support-bundle", "alarm", "compaction", "defrag", "check"]),
    ("Backups", &["backup", "archive", "snapshot", "make-mirror", "standby"]),
    ("Security", &["auth", "user", "role", "quota", "apply"]),
    ("TiKV API", &["raw", "transaction", "region", "store"]),
    ("Sites and placement", &["site", "device", "place"]),
    ("Advice", &["advice", "recovery"]),
    ("Other", &["version", "completion", "options"]),
    ("Experimental", &["audit", "tune", "forecast", "prediction"]),
];

/// Adds this build's extensions to the tools.
pub(crate) fn install() {
    let present: Vec<_> = present().collect();
    let absent: Vec<_> = absent().collect();
    quorate_ctl::extension::install(&present, &absent, HEADINGS);
}

/// The grammars of the extensions' own commands.
pub(crate) fn grammars() -> impl Iterator<Item = Command> {
    present().flat_map(|it| it.commands).map(|it| (it.grammar)().name(it.name))
}

/// Runs the command `name`; `None` if no extension has it.
pub(crate) fn run(name: &str, arguments: Vec<OsString>) -> Option<Result<(), CliError>> {
    if let Some(owner) = absent().find(|it| it.commands.contains(&name)) {
        return Some(Err(owner.refusal(name).into()));
    }
    let command = present().flat_map(|it| it.commands).find(|it| it.name == name)?;
    Some((command.run)(arguments))
}

/// Fails if this build lacks one of the extensions that `command` needs.
#[cfg(not(all(feature = "accountable", feature = "bft")))]
pub(crate) fn require(command: &str, names: &[&str]) -> anyhow::Result<()> {
    absent().find(|it| names.contains(&it.name)).map_or(Ok(()), |it| Err(it.refusal(command)))
}

fn present() -> impl Iterator<Item = &'static Extension> {
    ALL.iter().filter_map(|it| it.0)
}

fn absent() -> impl Iterator<Item = &'static Footprint> {
    ALL.iter().filter(|it| it.0.is_none()).map(|it| &it.1)
}

#[cfg(test)]
mod tests {
    use quorate_cli_common::help;
    use quorate_ctl::{
        Program,
        extension::{Hook, VerbTable},
        verbs,
    };

    use super::*;
    use crate::extensions::install;

    fn has_flag(command: &Command, long: &str) -> bool {
        command.get_arguments().any(|flag| flag.get_long() == Some(long))
            || command.get_subcommands().any(|below| has_flag(below, long))
    }

    #[test]
    fn footprints_match_the_grammars() {
        let program = crate::manual::grammar();
        let ctl = program.find_subcommand("ctl").unwrap();
        for (extension, footprint) in &ALL {
            let Some(extension) = extension else { continue };
            let verbs: Vec<_> = extension.verbs.iter().flat_map(VerbTable::names).collect();
            assert_eq!(verbs, footprint.verbs);
            let file_verbs: Vec<_> =
                extension.file_verbs.iter().flat_map(VerbTable::names).collect();
            assert_eq!(file_verbs, footprint.file_verbs);
            let commands: Vec<_> = extension.commands.iter().map(|it| it.name).collect();
            assert_eq!(commands, footprint.commands);
            // A verb whose place names no verb of the core would be missing.
            for (root, paths) in [(ctl, &verbs), (&program, &file_verbs)] {
                for path in paths {
                    assert!(
                        path.split(' ').try_fold(root, Command::find_subcommand).is_some(),
                        "{path}"
                    );
                }
            }
            let import = extension.hooks.iter().fold(Command::new("import"), |import, hook| {
                if let Hook::Import(importer) = hook { (importer.flags)(import) } else { import }
            });
            let import_flags: Vec<_> =
                import.get_arguments().filter_map(clap::Arg::get_long).collect();
            assert_eq!(import_flags, footprint.import_flags);
            for flag in footprint.flags {
                let long = flag.trim_start_matches('-').split(' ').next().unwrap();
                assert!(has_flag(&program, long), "{flag}");
            }
        }
    }

    #[test]
    fn refusal_names_the_extension_and_the_way_out() {
        assert_eq!(
            Footprint { name: "tikv", ..NONE }.refusal("raw").to_string(),
            "raw: this build lacks the extension tikv: use the released binary, or build with \
             --features tikv"
        );
    }

    #[test]
    fn every_verb_is_in_one_help_group() {
        install();
        let grammar = verbs::grammar();
        let mut misplaced = help::misplaced(&grammar, HEADINGS);
        misplaced.retain(|verb| !absent().any(|it| it.verbs.contains(verb)));
        assert_eq!(misplaced, [""; 0]);
    }

    #[test]
    fn help_has_headings_for_verbs_and_flags() {
        install();
        let help = Program::Quorate.grammar().render_help().to_string();
        for part in
            ["Usage: quorate ctl [OPTIONS] <COMMAND>\n\nKeys:\n  put ", "\nTLS:\n      --cacert "]
        {
            assert!(help.contains(part), "{help}");
        }
    }
}
