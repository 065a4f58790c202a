//! A run as the calls that were made to its world, which is enough to replay all or part of it.

use quorate_raft::{EntryId, Message, Mono};

use super::network::kind_of;
use crate::core::world::{Body, MemberBits, Part};
use crate::rng::mix;

/// One call. Seats are counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Act {
    Start {
        random: u64,
    },
    Crash {
        kept: usize,
    },
    Doom {
        units: u32,
    },
    Wake,
    Sync {
        count: usize,
    },
    Deliver {
        from: usize,
        mark: Mark,
    },
    Propose {
        count: u64,
    },
    Read {
        context: u64,
    },
    Compact {
        kept: u64,
    },
    SyncFailed,
    DiskFault {
        which: u64,
    },
    Repaired,
    Unreachable {
        peer: usize,
    },
    /// A member is notified, perhaps wrongly, that a peer's process has ended.
    Gone {
        peer: usize,
    },
    /// A member's node has not heard from a peer's node for an election timeout.
    Silent {
        peer: usize,
    },
    SnapshotSent {
        to: usize,
        last: Option<EntryId>,
    },
    Transfer {
        to: usize,
    },
    /// A leader is asked to change the membership.
    Change {
        to: MemberBits,
    },
    /// The process is killed; the operating system keeps running.
    Kill,
    /// The drive begins to lie about syncs.
    Lie,
    /// The drive persists the writes that it lied about.
    OwnUp,
    Damage {
        part: Part,
    },
    Wipe,
    /// The disk is full.
    Full,
    /// The disk has space again.
    Room,
}

impl Act {
    /// Whether it can happen to a member that does not run.
    pub(crate) fn is_of_disk(&self) -> bool {
        matches!(self, Self::OwnUp | Self::Damage { .. } | Self::Wipe | Self::Full | Self::Room)
    }
}

/// Identifies a message on a link by its kind, its term and a hash of its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) kind: usize,
    pub(crate) term: u64,
    pub(crate) digest: u64,
}

/// A call, with its member and the time on that member's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Taped {
    pub(crate) seat: usize,
    pub(crate) now: Mono,
    pub(crate) act: Act,
}

fn fold(parts: &[u64]) -> u64 {
    parts.iter().fold(0, |hash, part| mix(hash ^ part))
}

fn id(entry: EntryId) -> u64 {
    mix(entry.term.0) ^ entry.index.0
}

fn digest(body: &Body) -> u64 {
    match body {
        Body::Snapshot { snapshot, .. } => fold(&[id(snapshot.last), snapshot.state]),
        Body::Message(message) => match message {
            Message::RequestVote { pre_vote, last, transfer, .. } => {
                fold(&[u64::from(*pre_vote), id(*last), u64::from(*transfer)])
            }
            Message::RequestVoteReply { pre_vote, granted, .. } => {
                fold(&[u64::from(*pre_vote), u64::from(*granted)])
            }
            Message::AppendEntries { prev, entries, commit, round, .. } => {
                let content = entries.iter().fold(0, |hash, entry| mix(hash ^ entry.payload));
                fold(&[id(*prev), entries.len() as u64, content, commit.0, *round])
            }
            Message::AppendEntriesReply { round, outcome, .. } => match outcome {
                quorate_raft::AppendOutcome::Matched(index) => fold(&[1, *round, index.0]),
                quorate_raft::AppendOutcome::Rejected { prev, hint } => {
                    fold(&[2, *round, prev.0, id(*hint)])
                }
                quorate_raft::AppendOutcome::Lost { last } => fold(&[3, *round, id(*last)]),
            },
            Message::Heartbeat { commit, round, .. } => fold(&[commit.0, *round]),
            Message::HeartbeatReply { round, .. } => *round,
            Message::InstallSnapshot { snapshot, .. } => id(snapshot.last),
            Message::ReadIndex { context, .. } => context.0,
            Message::ReadIndexReply { context, index, .. } => {
                fold(&[context.0, index.map_or(u64::MAX, |index| index.0)])
            }
            Message::TimeoutNow { .. } => 0,
        },
    }
}

impl Mark {
    pub(crate) fn of(body: &Body) -> Self {
        let term = match body {
            Body::Message(message) => message.term(),
            Body::Snapshot { term, .. } => *term,
        };
        Self { kind: kind_of(body), term: term.0, digest: digest(body) }
    }
}
