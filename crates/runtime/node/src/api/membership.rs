//! The request for a membership change, and its answer.

use quorate_raft::{GroupId, Membership};

/// The answer to a [`NodeEvent::ChangeMembership`](crate::NodeEvent::ChangeMembership).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeAnswer {
    /// The group.
    pub group: GroupId,
    /// The runtime's number for it.
    pub id: u64,
    /// `Ok`: the requested membership is committed.
    pub result: Result<(), ChangeError>,
}

/// A membership change, as a compare-and-swap of the whole membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipChange {
    /// The membership that the caller expects. If the current one differs, nothing changes.
    pub from: Membership,
    /// The new membership: all voters and learners. If a voter becomes a learner, it must have the
    /// present voters as `voters_outgoing`.
    pub to: Membership,
}

/// Why a membership change failed, or its outcome is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeError {
    /// Another change is in progress or was made since, or leadership is being transferred. Nothing
    /// changes; retry.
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
    /// This node lost leadership. The next leader may complete the change or never see it.
    #[error("outcome unknown: the leader was lost while the change was in flight")]
    LeaderLost,
    /// The request timed out. The change continues.
    #[error("the request timed out; the change is still in progress")]
    Timeout,
}

impl ChangeError {
    /// Whether the membership is certain to stay unchanged.
    pub fn has_no_effect(self) -> bool {
        match self {
            Self::Busy | Self::NotLeader | Self::Impossible(_) | Self::Faulted => true,
            Self::NoGroup | Self::LeaderLost | Self::Timeout => false,
        }
    }
}
