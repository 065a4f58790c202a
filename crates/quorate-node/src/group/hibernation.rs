//! Where a group is on its node: at hand, or put away while it is quiet.
//!
//! Of a group that is put away only that is left which decides what it does next, in a few hundred bytes. It is what it was as soon as
//! it is told something, but for recent entries, which are in the log.

use std::cell::OnceCell;

use quorate_flight::Packed;
use quorate_raft::{Config, Core, GroupId, Index, IoToken, NodeId, Role, Term};

use super::Group;
use crate::api::Progress;
use crate::config::GroupConfig;
use crate::requests::ForwardedQueue;

/// A group on its node.
#[derive(Debug)]
pub(crate) enum GroupSlot {
    /// Boxed: a map has room for twice as many as it holds.
    Active(Box<Group>),
    Hibernated(Box<HibernatedGroup>),
}

/// What is left of a quiet group.
#[derive(Debug)]
pub(crate) struct HibernatedGroup {
    core: Packed,
    /// The core, if somebody looked at it since the last round.
    unpacked: OnceCell<Option<Box<Core>>>,
    pub(crate) config: GroupConfig,
    pub(crate) applied: Index,
    pub(crate) checkpoint: Index,
    pub(crate) next_compaction: Index,
    pub(crate) done: Option<IoToken>,
    /// In which term this node forwarded proposals last, and how many.
    pub(crate) forwarded: (Term, u64),
    /// Whose proposals it took as a leader.
    pub(crate) forwarded_queue: Option<Box<ForwardedQueue>>,
    leads: bool,
    /// Its leader; of a leader, all others.
    others: Box<[NodeId]>,
}

impl HibernatedGroup {
    /// What stays of a group that waits for nothing. `None`: it has to stay as it is.
    pub(crate) fn of(group: &mut Group) -> Option<Self> {
        let core = Packed::of(&group.core)?;
        let view = group.core.view();
        let leads = view.role == Role::Leader;
        let members = view.membership.members().into_iter();
        let others = members
            .filter(|node| if leads { *node != view.id } else { view.leader == Some(*node) });
        Some(Self {
            core,
            unpacked: OnceCell::new(),
            config: group.config,
            applied: group.applied,
            checkpoint: group.checkpoint,
            next_compaction: group.next_compaction,
            done: group.done,
            forwarded: group.proposals.numbers(),
            forwarded_queue: group.forwarded_queue.take_senders(),
            leads,
            others: others.collect(),
        })
    }

    /// The core again. `None`: it was broken, which is a defect.
    pub(crate) fn unpack(&self, config: &Config) -> Option<Core> {
        self.core.unpack(config).ok()
    }
}

impl GroupSlot {
    /// The group, for which something is to be done. `None`: its core was broken.
    pub(crate) fn activate(&mut self, id: GroupId, config: &Config) -> Option<&mut Box<Group>> {
        if let Self::Hibernated(hibernated) = self {
            *self = Self::Active(Box::new(Group::resume(id, hibernated, config)?));
        }
        match self {
            Self::Active(group) => Some(group),
            Self::Hibernated(_) => None,
        }
    }

    /// Nobody looks at it any more.
    pub(crate) fn drop_unpacked_core(&mut self) {
        if let Self::Hibernated(hibernated) = self {
            hibernated.unpacked = OnceCell::new();
        }
    }

    /// Its core, as it is now.
    pub(crate) fn core(&self, config: &Config) -> Option<&Core> {
        match self {
            Self::Active(group) => Some(&group.core),
            Self::Hibernated(hibernated) => {
                let core =
                    hibernated.unpacked.get_or_init(|| hibernated.unpack(config).map(Box::new));
                core.as_deref()
            }
        }
    }

    /// The part that this member plays.
    pub(crate) fn role(&self) -> Role {
        match self {
            Self::Active(group) => group.core.view().role,
            Self::Hibernated(hibernated) if hibernated.leads => Role::Leader,
            Self::Hibernated(_) => Role::Follower,
        }
    }

    /// Whether it may matter to it that `node` is there again, or is not.
    pub(crate) fn is_concerned(&self, node: NodeId, is_back: bool) -> bool {
        match self {
            Self::Active(group) => group.core.view().membership.contains(node),
            Self::Hibernated(hibernated) => {
                (hibernated.leads || !is_back) && hibernated.others.contains(&node)
            }
        }
    }

    /// How far it is.
    pub(crate) fn progress(&self) -> Progress {
        match self {
            Self::Active(group) => Progress {
                committed: group.committed,
                handed: group.handed,
                applied: group.applied,
                proposals: group.proposals.len(),
                reads: group.reads.len(),
                forwarded: group.forwarded_queue.held(),
            },
            Self::Hibernated(hibernated) => Progress {
                committed: hibernated.applied,
                handed: hibernated.applied,
                applied: hibernated.applied,
                ..Progress::default()
            },
        }
    }
}
