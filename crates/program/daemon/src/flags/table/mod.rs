//! Every flag that is accepted: one row each.
//!
//! A flag that etcd knows and that has no effect here is still accepted, with a line in the log, so that a command line
//! written for etcd works; one whose silent loss would be dangerous is refused instead.

mod access;
mod advice;
mod auth;
mod backups;
mod consensus;
mod discovery;
mod http;
mod ignored;
mod limits;
mod quantum;
pub(super) mod sites;
mod stores;
mod tikv;
mod tls;
mod traces;
mod upkeep;
mod used;

use quorate_cli_common::flags::{self, values::ValueError};

use super::settings::Draft;

/// One flag.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flag {
    /// Without dashes.
    pub(super) name: &'static str,
    /// Its default, as etcd's help shows it.
    pub(super) default: &'static str,
    pub(super) kind: Kind,
    pub(super) effect: Effect,
}

impl Flag {
    /// Whether its value is a whole number. The retention may be a duration too.
    pub(super) fn is_number(&self) -> bool {
        self.default.trim_matches('\'').parse::<i64>().is_ok()
            && self.name != "auto-compaction-retention"
    }

    /// What it does, for people.
    pub(super) fn help(&self) -> String {
        match self.effect {
            Effect::Set(_, help) => help.to_owned(),
            Effect::Ignored(reason) => format!("Accepted without effect: {reason}."),
            Effect::Refused(_, reason) => format!("Not available: {reason}."),
        }
    }
}

/// How its value is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Any text, with its own rules.
    Text,
    /// True or false; the bare flag is true.
    Bool,
    /// A duration, which config files write as nanoseconds.
    Duration,
}

/// What it does.
#[derive(Clone, Copy, Debug)]
pub(super) enum Effect {
    /// It sets something; with a line of help.
    Set(fn(&mut Draft, &str) -> Result<(), ValueError>, &'static str),
    /// Nothing, for this reason.
    Ignored(&'static str),
    /// Any value but these is an error, for this reason.
    Refused(&'static [&'static str], &'static str),
}

/// All rows.
pub(super) fn flags() -> impl Iterator<Item = &'static Flag> {
    [
        used::FLAGS,
        upkeep::FLAGS,
        discovery::FLAGS,
        http::FLAGS,
        tls::FLAGS,
        consensus::FLAGS,
        access::FLAGS,
        auth::FLAGS,
        limits::FLAGS,
        backups::FLAGS,
        advice::FLAGS,
        quantum::FLAGS,
        tikv::FLAGS,
        stores::FLAGS,
        sites::FLAGS,
        traces::FLAGS,
        ignored::FLAGS,
    ]
    .into_iter()
    .flatten()
}

/// Which flag may be meant by `wrong`, where flags are `spelt` so: the end of a sentence, or nothing.
pub(super) fn suggestion(wrong: &str, spelt: impl Fn(&str) -> String) -> String {
    flags::suggestion(wrong, flags().map(|flag| spelt(flag.name)))
}

/// The row of a flag.
pub(super) fn find(name: &str) -> Option<&'static Flag> {
    flags().find(|flag| flag.name == name)
}
