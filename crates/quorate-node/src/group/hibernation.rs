//! Hibernation: the compact form of an idle group.
//!
//! A hibernated group keeps only the state that determines its next step, in a few hundred bytes.
//! The next event restores it completely, except for the entry cache, whose entries are in the log.

use std::cell::OnceCell;

use quorate_flight::Packed;
use quorate_raft::{Config, Core, GroupId, Index, IoToken, NodeId, Role, Term};

use super::Group;
use crate::api::Progress;
use crate::config::GroupConfig;
use crate::requests::ForwardedQueue;

/// A group on its node, active or hibernated.
#[derive(Debug)]
pub(crate) enum GroupSlot {
    /// Boxed, because a map reserves room for up to twice its entries.
    Active(Box<Group>),
    Hibernated(Box<HibernatedGroup>),
}

/// The state that a hibernated group keeps.
#[derive(Debug)]
pub(crate) struct HibernatedGroup {
    core: Packed,
    /// The unpacked core, if a caller has inspected it since the last round.
    unpacked: OnceCell<Option<Box<Core>>>,
    pub(crate) config: GroupConfig,
    pub(crate) applied: Index,
    pub(crate) checkpoint: Index,
    pub(crate) next_compaction: Index,
    pub(crate) done: Option<IoToken>,
    /// The last term in which this node forwarded proposals, and how many.
    pub(crate) forwarded: (Term, u64),
    /// The senders whose forwarded proposals it accepted as leader.
    pub(crate) forwarded_queue: Option<Box<ForwardedQueue>>,
    leads: bool,
    /// A follower's leader, or all of a leader's peers.
    others: Box<[NodeId]>,
}

impl HibernatedGroup {
    /// Packs an idle group. `None`: its core cannot be packed, so the group stays active.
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

    /// Unpacks the core. `None`: it is broken, which is a defect.
    pub(crate) fn unpack(&self, config: &Config) -> Option<Core> {
        self.core.unpack(config).ok()
    }
}

impl GroupSlot {
    /// Returns the group, resuming it if it is hibernated. `None`: its core is broken.
    pub(crate) fn activate(&mut self, id: GroupId, config: &Config) -> Option<&mut Box<Group>> {
        if let Self::Hibernated(hibernated) = self {
            *self = Self::Active(Box::new(Group::resume(id, hibernated, config)?));
        }
        match self {
            Self::Active(group) => Some(group),
            Self::Hibernated(_) => None,
        }
    }

    /// Frees the core that was unpacked for inspection.
    pub(crate) fn drop_unpacked_core(&mut self) {
        if let Self::Hibernated(hibernated) = self {
            hibernated.unpacked = OnceCell::new();
        }
    }

    /// The group's core, unpacked if necessary.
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

    /// This member's role.
    pub(crate) fn role(&self) -> Role {
        match self {
            Self::Active(group) => group.core.view().role,
            Self::Hibernated(hibernated) if hibernated.leads => Role::Leader,
            Self::Hibernated(_) => Role::Follower,
        }
    }

    /// Whether the group must learn that `node` is back, or is down.
    pub(crate) fn is_concerned(&self, node: NodeId, is_back: bool) -> bool {
        match self {
            Self::Active(group) => group.core.view().membership.contains(node),
            Self::Hibernated(hibernated) => {
                (hibernated.leads || !is_back) && hibernated.others.contains(&node)
            }
        }
    }

    /// The group's positions and pending requests.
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
