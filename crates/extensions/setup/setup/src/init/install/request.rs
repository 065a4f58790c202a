//! The options of `install.sh`.

pub(super) const USAGE: &str = "usage: install.sh [--join [MEMBERS] | --start [--no-block] | --stop | --update [--no-restart] | --renew | --keep-trust |
    --is-serving | --resolve SOURCE [FLAGS] | --check [SOURCE [FLAGS]] | --restore SOURCE [FLAGS] |
    --stage MARK SOURCE [FLAGS] | --restage MARK SOURCE [FLAGS] | --staged-bytes | --room BYTES |
    --swap MARK | --vacate [--check] | --finish | --to-kubeadm]";

/// The arguments of `quorate backup restore` that choose the backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RestoreArguments {
    pub(super) source: String,
    pub(super) flags: Vec<String>,
}

/// A restore beside the host's data, for a cluster that the other hosts join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Staging {
    /// The word by which the same steps recognize their restored data.
    pub(super) mark: String,
    pub(super) arguments: RestoreArguments,
    /// Data with this mark is kept, unless the source has gained a change since.
    pub(super) keeps_current: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Bootstrap,
    /// `members` replaces `initial-cluster`.
    Join {
        members: Option<String>,
    },
    Start {
        waits: bool,
    },
    Stop,
    Update {
        may_restart: bool,
    },
    IsServing,
    Renew,
    KeepTrust,
    Resolve(RestoreArguments),
    Check(Option<RestoreArguments>),
    Restore(RestoreArguments),
    Stage(Staging),
    StagedBytes,
    /// Checks that the host has room for so much restored data.
    Room {
        bytes: u64,
    },
    /// Puts the staged data in the place of the host's.
    Swap {
        mark: String,
    },
    /// Sets the host's data aside, so that its member joins the restored cluster.
    Vacate {
        is_check: bool,
    },
    /// An option that only the script of a move from etcd has, and the kind of that move.
    OnlyForMove {
        option: &'static str,
        origin: &'static str,
    },
    /// A part of the work of a move's script.
    Move(MovePart),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum MovePart {
    /// The script has installed the configuration. `is_new` says that the host had no member.
    Unit {
        is_new: bool,
    },
    CheckConfiguration(String),
}

impl Request {
    pub(super) fn parse(words: &[String]) -> Option<Self> {
        let words: Vec<_> = words.iter().map(String::as_str).collect();
        let arguments = |source: &str, flags: &[&str]| RestoreArguments {
            source: source.to_owned(),
            flags: flags.iter().map(|&it| it.to_owned()).collect(),
        };
        Some(match *words {
            [] | [""] => Self::Bootstrap,
            ["--join"] | ["--join", ""] => Self::Join { members: None },
            ["--join", members] => Self::Join { members: Some(members.to_owned()) },
            ["--start"] => Self::Start { waits: true },
            ["--start", "--no-block"] => Self::Start { waits: false },
            ["--stop"] => Self::Stop,
            ["--update"] => Self::Update { may_restart: true },
            ["--update", "--no-restart"] => Self::Update { may_restart: false },
            ["--is-serving"] => Self::IsServing,
            ["--renew"] => Self::Renew,
            ["--keep-trust"] => Self::KeepTrust,
            ["--resolve", source, ref flags @ ..] => Self::Resolve(arguments(source, flags)),
            ["--check"] => Self::Check(None),
            ["--check", source, ref flags @ ..] => Self::Check(Some(arguments(source, flags))),
            ["--restore", source, ref flags @ ..] => Self::Restore(arguments(source, flags)),
            [option @ ("--stage" | "--restage"), mark, source, ref flags @ ..] => {
                Self::Stage(Staging {
                    mark: mark.to_owned(),
                    arguments: arguments(source, flags),
                    keeps_current: option == "--restage",
                })
            }
            ["--staged-bytes"] => Self::StagedBytes,
            ["--room", bytes] => Self::Room { bytes: bytes.parse().ok()? },
            ["--swap", mark] => Self::Swap { mark: mark.to_owned() },
            ["--vacate"] => Self::Vacate { is_check: false },
            ["--vacate", "--check"] => Self::Vacate { is_check: true },
            ["--finish"] => Self::OnlyForMove { option: "--finish", origin: "etcd" },
            ["--to-kubeadm"] => {
                Self::OnlyForMove { option: "--to-kubeadm", origin: "kubeadm's static pods" }
            }
            ["--unit"] => Self::Move(MovePart::Unit { is_new: false }),
            ["--unit", "new"] => Self::Move(MovePart::Unit { is_new: true }),
            ["--check-config", file] => Self::Move(MovePart::CheckConfiguration(file.to_owned())),
            _ => return None,
        })
    }
}
