//! The tools of a standby: `ctl standby`, with its status, its promotion and the take-over from a
//! running etcd.

mod standby;

use clap::Subcommand;
use quorate_ctl::{
    Extension,
    extension::{CtlVerbs, Place},
};

/// `ctl standby`.
pub static EXTENSION: Extension = Extension {
    verbs: &[CtlVerbs::of::<Verb>(Place::Before("doctor"), |line| {
        line.run(|session, Verb::Standby(verb)| Box::pin(standby::run(session, verb)))
    })],
    ..Extension::EMPTY
};

#[derive(Debug, Subcommand)]
enum Verb {
    /// Manage a cluster that follows etcd or another cluster
    #[command(subcommand)]
    Standby(standby::StandbyVerb),
}
