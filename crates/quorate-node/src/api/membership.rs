//! The request for a membership change, and its answer.

use quorate_raft::{GroupId, Membership};

/// The answer to a [`NodeEvent::ChangeMembership`](crate::NodeEvent::ChangeMembership).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeAnswer {
    /// Whose members.
    pub group: GroupId,
    /// The runtime's number for it.
    pub id: u64,
    /// Whether the members are those that were asked for, and that is committed.
    pub result: Result<(), ChangeError>,
}

/// A change of the members, as a whole: whoever asks for it knows them as they are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipChange {
    /// Who they are. If they are others by now, nothing changes.
    pub from: Membership,
    /// Who they are to be: all voters and learners.
    pub to: Membership,
}

/// Why the members are not those that were asked for, or not for certain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// Another change is under way, or was made since, or leadership is being handed over: ask again. Nothing changes.
    #[error("another change of the members is under way, or was made since")]
    Busy,
    /// Only the leader changes the members. Nothing changes.
    #[error("only the leader can change the members")]
    NotLeader,
    /// The group can't have these members. Nothing changes.
    #[error("{0}")]
    Impossible(&'static str),
    /// The disk of the leader is faulted. Nothing changes.
    #[error("the disk of this member is faulted")]
    Faulted,
    /// The group is not on this node, or was removed from it.
    #[error("the group is not on this member")]
    NoGroup,
    /// This node leads no longer. The next leader may end the change, or know nothing of it.
    #[error("outcome unknown: the leader was lost with the change")]
    LeaderLost,
    /// Its time is up. It goes on.
    #[error("the change takes longer than a request may, and goes on")]
    Timeout,
}

impl ChangeError {
    /// Whether the members surely stay as they are.
    pub fn has_no_effect(self) -> bool {
        match self {
            Self::Busy | Self::NotLeader | Self::Impossible(_) | Self::Faulted => true,
            Self::NoGroup | Self::LeaderLost | Self::Timeout => false,
        }
    }
}
