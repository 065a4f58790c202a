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
    /// A shard has it, at this position.
    Lent(usize),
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
    /// This member.
    id: NodeId,
    leads: bool,
    /// How many voters may fail without costing the quorum.
    spare_voters: usize,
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
            id: view.id,
            leads,
            spare_voters: view.membership.voters.len().saturating_sub(1) / 2,
            others: others.collect(),
        })
    }

    /// Unpacks the core. `None`: it is broken, which is a defect.
    pub(crate) fn unpack(&self, config: &Config) -> Option<Core> {
        self.core.unpack(&Config { id: self.id, ..config.clone() }).ok()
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
            Self::Hibernated(_) | Self::Lent(_) => None,
        }
    }

    /// Takes an active group out, for `position` in a shard.
    pub(crate) fn lend(&mut self, position: usize) -> Option<Box<Group>> {
        match std::mem::replace(self, Self::Lent(position)) {
            Self::Active(group) => Some(group),
            other @ (Self::Hibernated(_) | Self::Lent(_)) => {
                *self = other;
                None
            }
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
            Self::Lent(_) => None,
        }
    }

    /// This member's role.
    pub(crate) fn role(&self) -> Option<Role> {
        match self {
            Self::Active(group) => Some(group.core.view().role),
            Self::Hibernated(hibernated) if hibernated.leads => Some(Role::Leader),
            Self::Hibernated(_) => Some(Role::Follower),
            Self::Lent(_) => None,
        }
    }

    /// The member on a node that is back, or is down, if the group must learn of that.
    pub(crate) fn concerned_member(
        &self,
        is_on_node: impl Fn(NodeId) -> bool,
        is_back: bool,
    ) -> Option<NodeId> {
        match self {
            Self::Active(group) => {
                group.core.view().membership.members().into_iter().find(|it| is_on_node(*it))
            }
            Self::Hibernated(hibernated) => {
                let member = hibernated.others.iter().copied().find(|it| is_on_node(*it));
                member.filter(|_| hibernated.leads || !is_back)
            }
            Self::Lent(_) => None,
        }
    }

    /// Whether it is a hibernated leader whose reachable voters are a quorum.
    pub(crate) fn keeps_quorum(&self, is_unreachable: impl Fn(NodeId) -> bool) -> bool {
        let Self::Hibernated(hibernated) = self else { return false };
        let unreachable = hibernated.others.iter().filter(|it| is_unreachable(**it)).count();
        hibernated.leads && unreachable <= hibernated.spare_voters
    }

    /// The group's positions and pending requests.
    #[inline]
    pub(crate) fn progress(&self) -> Option<Progress> {
        Some(match self {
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
            Self::Lent(_) => return None,
        })
    }
}
