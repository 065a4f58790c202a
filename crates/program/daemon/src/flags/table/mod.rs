//! The table of all flags, by topic. Parsing, help, completions, the manual page and the book's
//! reference are all derived from it.
//!
//! An etcd flag that has no effect here is still accepted, with a warning in the log, so that a
//! command line written for etcd works. It is refused instead if ignoring it would be dangerous.

pub(super) mod auth;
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
mod raft;
mod storage;
mod tls;
mod traces;

use std::sync::LazyLock;

use quorate_cli_common::flags::{self, values::ValueError};
use quorate_sorted::SharedSort;

pub use self::{member::optional_urls, tls::set_bool};
use super::added;
pub use super::{modes::Modes, settings::Draft};

/// The core's flags that have an effect.
const CORE: &[Topic] = &[
    Topic { rank: 10, heading: "Member", flags: member::FLAGS },
    Topic { rank: 20, heading: "Bootstrap and membership", flags: cluster::FLAGS },
    Topic { rank: 40, heading: "Raft and peer traffic", flags: raft::FLAGS },
    Topic { rank: 50, heading: "Storage and compaction", flags: storage::FLAGS },
    Topic { rank: 80, heading: "Client services", flags: clients::FLAGS },
    Topic { rank: 90, heading: "Logs and metrics", flags: monitoring::FLAGS },
    Topic { rank: 100, heading: "Tracing", flags: traces::FLAGS },
    Topic { rank: 110, heading: "Client TLS", flags: tls::CLIENT_FLAGS },
    Topic { rank: 120, heading: "Peer TLS", flags: tls::PEER_FLAGS },
    Topic { rank: 130, heading: "TLS versions and algorithms", flags: tls::SHARED_FLAGS },
    Topic { rank: 140, heading: "Authentication", flags: auth::FLAGS },
    Topic { rank: 150, heading: "Request limits", flags: limits::REQUEST_FLAGS },
    Topic { rank: 160, heading: "Connection limits", flags: limits::CONNECTION_FLAGS },
    Topic { rank: 170, heading: "Corruption checks and feature gates", flags: corruption::FLAGS },
    Topic { rank: 210, heading: "Discovery", flags: discovery::FLAGS },
    Topic { rank: 220, heading: "Consensus mode", flags: consensus::FLAGS },
    #[cfg(feature = "mutants")]
    Topic { rank: u16::MAX, heading: INJECTED_BUGS, flags: mutants::FLAGS },
];

/// The topics of the core and of the extensions, in the order of the help.
static TOPICS: LazyLock<Vec<Topic>> = LazyLock::new(|| {
    let mut topics = CORE.to_vec();
    topics.extend(&added::get().topics);
    topics.shared_sort_by_key(|topic| topic.rank);
    topics
});

/// The flags of absent extensions. They are in the table, so that every source of settings refuses
/// them by name.
static ABSENT: LazyLock<Vec<Flag>> = LazyLock::new(|| {
    let row = |name, extension| {
        Flag::new(
            name,
            Kind::Text,
            "",
            "''",
            Modes::ALL,
            Protects::Access,
            Effect::Absent(extension),
        )
        .own()
    };
    let absent = added::get().absent.iter();
    absent
        .flat_map(|(extension, flags)| flags.iter().map(move |name| row(*name, *extension)))
        .collect()
});

/// Flags under one heading of the help.
#[derive(Clone, Copy, Debug)]
pub struct Topic {
    /// Its place in the help. Topics with the same rank and heading are shown as one.
    pub rank: u16,
    /// The heading.
    pub heading: &'static str,
    /// The flags.
    pub flags: &'static [Flag],
}

/// The heading of the flags that shipped builds lack.
pub(super) const INJECTED_BUGS: &str = "Injected bugs";

/// The help of a flag that is another one with the prefix `experimental-`.
const OLD_NAME: &str = "The older name of the same flag without the prefix 'experimental-'.";

/// One flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name, without leading dashes.
    pub name: &'static str,
    /// The syntax of its value.
    pub kind: Kind,
    /// The placeholder for its value in the help, such as `BYTES`.
    pub value_name: &'static str,
    /// The default: a literal value in single quotes, as in etcd's help, or else a description.
    pub default: &'static str,
    /// The kinds of process in which it holds.
    pub modes: Modes,
    /// What is at stake if it is given but not used.
    pub protects: Protects,
    /// What it does.
    pub effect: Effect,
    /// Whether etcd lacks it.
    pub is_own: bool,
    /// The flags of which one must be set before this one's absence can weaken a running process.
    /// `None`: it always can.
    pub prerequisites: Option<&'static [&'static str]>,
    /// Whether another value may delete what this one would keep.
    pub is_retention: bool,
    /// Whether all processes must agree in it, unless that follows from what it protects.
    uniformity: Option<bool>,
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
        Self {
            name,
            kind,
            value_name,
            default,
            modes,
            protects,
            effect,
            is_own: false,
            prerequisites: None,
            is_retention: false,
            uniformity: None,
        }
    }

    /// Marks a flag that etcd lacks.
    #[must_use]
    pub const fn own(self) -> Self {
        Self { is_own: true, ..self }
    }

    /// Declares its [`prerequisites`](Self::prerequisites).
    #[must_use]
    pub const fn needs(self, any: &'static [&'static str]) -> Self {
        Self { prerequisites: Some(any), ..self }
    }

    /// Marks it as a [retention](Self::is_retention).
    #[must_use]
    pub const fn retention(self) -> Self {
        Self { is_retention: true, ..self }
    }

    /// Marks a protecting flag that one member may have without the others.
    #[must_use]
    pub const fn per_member(self) -> Self {
        Self { uniformity: Some(false), ..self }
    }

    /// Marks a flag that lifts a protection of the whole cluster, at any process that has it.
    #[must_use]
    pub const fn opening(self) -> Self {
        Self { uniformity: Some(true), ..self }
    }

    /// Whether a process that differs in it weakens the cluster. A joined store has no users and
    /// no gateway, so only its TLS counts.
    pub(crate) fn is_uniform(&self, is_member: bool) -> bool {
        let mut of_tls =
            [tls::CLIENT_FLAGS, tls::PEER_FLAGS, tls::SHARED_FLAGS].into_iter().flatten();
        self.uniformity.unwrap_or(
            self.protects == Protects::Access
                && (is_member || of_tls.any(|it| it.name == self.name)),
        )
    }

    /// Whether its value is a whole number. The retention may be a duration too.
    pub(super) fn is_number(&self) -> bool {
        self.default.trim_matches('\'').parse::<i64>().is_ok()
            && self.name != "auto-compaction-retention"
    }

    /// Its name, or the new name if it is the former `experimental-` name of another flag.
    pub fn current_name(&self) -> &'static str {
        let stable = self.name.strip_prefix("experimental-");
        stable.filter(|name| find(name).is_some()).unwrap_or(self.name)
    }

    /// Refuses it, as given at `place`, if its extension is absent.
    pub(super) fn check_present(&self, place: &str) -> Result<(), String> {
        let Effect::Absent(extension) = self.effect else { return Ok(()) };
        Err(quorate_cli_common::lacks(place, extension))
    }

    /// Its description.
    pub(super) fn help(&self) -> String {
        match self.effect {
            Effect::Set(_, help) => help.to_owned(),
            Effect::Ignored(reason) => format!("No effect: {reason}."),
            Effect::Refused(_, reason) => format!("Refused unless empty: {reason}."),
            Effect::Absent(extension) => format!("Needs the extension {extension}."),
        }
    }
}

/// What is at stake if a setting is given but not used, in rising order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protects {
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
pub enum Kind {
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
pub type Setter = fn(&mut Draft, &str) -> Result<(), ValueError>;

/// The effect of a flag.
#[derive(Clone, Copy, Debug)]
pub enum Effect {
    /// It changes a setting; with its help text.
    Set(Setter, &'static str),
    /// It has no effect, for this reason.
    Ignored(&'static str),
    /// Any value but these is an error, for this reason.
    Refused(&'static [&'static str], &'static str),
    /// It belongs to this extension, which the build lacks.
    Absent(&'static str),
}

/// A flag that takes text.
pub const fn text(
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

/// A flag that is true or false.
pub const fn switch(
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

/// A flag that takes a duration.
pub const fn duration(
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
pub fn flags() -> impl Iterator<Item = &'static Flag> {
    TOPICS.iter().flat_map(|topic| topic.flags).chain(ignored()).chain(&*ABSENT)
}

/// The flags that have an effect, under their headings, in the order of the help.
pub(super) fn topics() -> Vec<(&'static str, Vec<&'static Flag>)> {
    let runs = TOPICS.chunk_by(|one, other| one.heading == other.heading);
    let merged =
        |run: &[Topic]| Some((run.first()?.heading, run.iter().flat_map(|it| it.flags).collect()));
    runs.filter_map(merged).collect()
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
pub fn find(name: &str) -> Option<&'static Flag> {
    flags().find(|flag| flag.name == name)
}
