//! The table of all flags, by topic. Parsing, help, completions, the manual page and the book's
//! reference are all derived from it.
//!
//! An etcd flag that has no effect here is still accepted, with a warning in the log, so that a
//! command line written for etcd works. It is refused instead if ignoring it would be dangerous.

mod advice;
mod archive;
pub(super) mod auth;
mod backups;
mod clients;
mod cluster;
mod consensus;
mod corruption;
mod discovery;
mod ignored;
mod limits;
mod member;
mod monitoring;
#[cfg(feature = "mutants")]
mod mutants;
mod quantum;
mod raft;
pub(super) mod sites;
pub(super) mod standby;
mod storage;
mod tikv;
mod tls;
mod traces;

use quorate_cli_common::flags::{self, values::ValueError};

use super::{modes::Modes, settings::Draft};

/// The flags that have an effect, under their headings, in the order of the help.
pub(super) const TOPICS: &[(&str, &[Flag])] = &[
    ("Member", member::FLAGS),
    ("Bootstrap and membership", cluster::FLAGS),
    ("TiKV's API and stores", tikv::FLAGS),
    ("Raft and peer traffic", raft::FLAGS),
    ("Storage and compaction", storage::FLAGS),
    ("Scheduled backups", backups::FLAGS),
    ("Continuous backup", archive::FLAGS),
    ("Client services", clients::FLAGS),
    ("Logs and metrics", monitoring::FLAGS),
    ("Tracing", traces::FLAGS),
    ("Client TLS", tls::CLIENT_FLAGS),
    ("Peer TLS", tls::PEER_FLAGS),
    ("TLS versions and algorithms", tls::SHARED_FLAGS),
    ("Authentication", auth::FLAGS),
    ("Request limits", limits::REQUEST_FLAGS),
    ("Connection limits", limits::CONNECTION_FLAGS),
    ("Corruption checks and feature gates", corruption::FLAGS),
    ("Advice and leader placement", advice::FLAGS),
    ("Sites", sites::FLAGS),
    ("Standby", standby::FLAGS),
    ("Discovery", discovery::FLAGS),
    ("Consensus mode", consensus::FLAGS),
    ("Quantum keys and entropy", quantum::FLAGS),
    #[cfg(feature = "mutants")]
    (INJECTED_BUGS, mutants::FLAGS),
];

/// The heading of the flags that shipped builds lack.
#[cfg(any(test, feature = "mutants"))]
pub(super) const INJECTED_BUGS: &str = "Injected bugs";

/// The help of a flag that is another one with the prefix `experimental-`.
const OLD_NAME: &str = "The older name of the same flag without the prefix 'experimental-'.";

/// One flag.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flag {
    /// The name, without leading dashes.
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// The placeholder for its value in the help, such as `BYTES`.
    pub(super) value_name: &'static str,
    /// The default: a literal value in single quotes, as in etcd's help, or else a description.
    pub(super) default: &'static str,
    /// The kinds of process in which it holds.
    pub(super) modes: Modes,
    pub(super) protects: Protects,
    pub(super) effect: Effect,
    /// Whether etcd lacks it.
    pub(super) is_own: bool,
}

impl Flag {
    const fn new(
        name: &'static str,
        kind: Kind,
        value_name: &'static str,
        default: &'static str,
        modes: Modes,
        protects: Protects,
        effect: Effect,
    ) -> Self {
        Self { name, kind, value_name, default, modes, protects, effect, is_own: false }
    }

    /// Marks a flag that etcd lacks.
    const fn own(self) -> Self {
        Self { is_own: true, ..self }
    }

    /// Whether its value is a whole number. The retention may be a duration too.
    pub(super) fn is_number(&self) -> bool {
        self.default.trim_matches('\'').parse::<i64>().is_ok()
            && self.name != "auto-compaction-retention"
    }

    /// Its name, or the new name if it is the former `experimental-` name of another flag.
    pub(super) fn current_name(&self) -> &'static str {
        let stable = self.name.strip_prefix("experimental-");
        stable.filter(|name| find(name).is_some()).unwrap_or(self.name)
    }

    /// Its description.
    pub(super) fn help(&self) -> String {
        match self.effect {
            Effect::Set(_, help) => help.to_owned(),
            Effect::Ignored(reason) => format!("No effect: {reason}."),
            Effect::Refused(_, reason) => format!("Refused unless empty: {reason}."),
        }
    }
}

/// What is at stake if a setting is given but not used, in rising order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Protects {
    /// Nothing: a warning suffices.
    Nothing,
    /// The choice of the cluster. It matters at a first start only.
    Cluster,
    /// A copy of the data.
    Data,
    /// A restriction of access, by authentication or encryption.
    Access,
}

/// The syntax of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Text that the flag's setter parses.
    Text,
    /// A boolean; the bare flag means true.
    Bool,
    /// A duration, which configuration files may write as nanoseconds.
    Duration,
}

impl Kind {
    const fn value_name(self) -> &'static str {
        match self {
            Self::Text => "VALUE",
            Self::Bool => "BOOL",
            Self::Duration => "DURATION",
        }
    }
}

/// A function that parses a flag's value into the draft.
type Setter = fn(&mut Draft, &str) -> Result<(), ValueError>;

/// The effect of a flag.
#[derive(Clone, Copy, Debug)]
pub(super) enum Effect {
    /// It changes a setting; with its help text.
    Set(Setter, &'static str),
    /// It has no effect, for this reason.
    Ignored(&'static str),
    /// Any value but these is an error, for this reason.
    Refused(&'static [&'static str], &'static str),
}

const fn text(
    name: &'static str,
    value_name: &'static str,
    default: &'static str,
    modes: Modes,
    protects: Protects,
    set: Setter,
    help: &'static str,
) -> Flag {
    Flag::new(name, Kind::Text, value_name, default, modes, protects, Effect::Set(set, help))
}

const fn switch(
    name: &'static str,
    default: &'static str,
    modes: Modes,
    protects: Protects,
    set: Setter,
    help: &'static str,
) -> Flag {
    Flag::new(
        name,
        Kind::Bool,
        Kind::Bool.value_name(),
        default,
        modes,
        protects,
        Effect::Set(set, help),
    )
}

const fn duration(
    name: &'static str,
    default: &'static str,
    modes: Modes,
    protects: Protects,
    set: Setter,
    help: &'static str,
) -> Flag {
    Flag::new(
        name,
        Kind::Duration,
        Kind::Duration.value_name(),
        default,
        modes,
        protects,
        Effect::Set(set, help),
    )
}

/// All flags.
pub(super) fn flags() -> impl Iterator<Item = &'static Flag> {
    TOPICS.iter().flat_map(|(_, flags)| *flags).chain(ignored())
}

/// The flags of etcd that have no effect here.
pub(super) fn ignored() -> &'static [Flag] {
    ignored::FLAGS
}

/// A "did you mean" suffix for the unknown name `wrong`, or an empty string. `spelt` converts a
/// flag's name to the spelling in which `wrong` was given.
pub(super) fn suggestion(wrong: &str, spelt: impl Fn(&str) -> String) -> String {
    flags::suggestion(wrong, flags().map(|flag| spelt(flag.name)))
}

/// Looks up a flag by name.
pub(super) fn find(name: &str) -> Option<&'static Flag> {
    flags().find(|flag| flag.name == name)
}
