//! The tools of accountable mode: `ctl audit`, `quorate audit verify`, and the check of a backup's
//! key registry in a restore.

mod audit;

use clap::Subcommand;
use quorate_accountable::KeyRegistry;
use quorate_cli_common::CliError;
use quorate_ctl::{
    Extension,
    extension::{CtlVerbs, Hook, Invocation, Place, ProgramCommand},
};

use self::audit::verify;

/// `ctl audit` and the command `audit`.
pub static EXTENSION: Extension = Extension {
    verbs: &[CtlVerbs::of::<Verb>(Place::Before("user"), run)],
    commands: &[ProgramCommand { name: "audit", grammar: verify::grammar, run: verify::run }],
    hooks: &[Hook::KeyRegistry(certifies_commits)],
    ..Extension::EMPTY
};

#[derive(Debug, Subcommand)]
enum Verb {
    /// Check accountable members' signed statements for misbehaviour
    Audit(audit::AuditArgs),
}

fn run(mut line: Invocation<'_>) -> Result<(), CliError> {
    // `audit` has a `--trusted-root-file` of its own.
    if !line.global.has_signing_key() {
        line.global = line.global.unsigned();
    }
    line.run(|session, Verb::Audit(args)| Box::pin(audit::run(session, args)))
}

fn certifies_commits(registry: &[u8]) -> bool {
    KeyRegistry::decode(registry).is_ok_and(|it| it.certifies_from.is_some())
}
