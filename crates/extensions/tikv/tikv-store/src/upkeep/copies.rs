//! Whether a change of members may give up a replica. [`check_step`] decides.
//!
//! A replica that is not known to be damaged may only not have been read. So a copy counts as whole
//! if it has just arrived by a snapshot, or if it has read all its data for a checksum during the
//! move, and more replicas agree with that checksum than with any other.

use std::collections::BTreeMap;

use quorate_duties::{CopyState, GroupCopies, ReplicaCopy, ReplicaStep, UnsafeStep, check_step};
use quorate_raft::{Index, Membership, Mono, NodeId, View};
use quorate_tikv_region::{ReplicaId, StoreId};

use crate::{RegionStore, coordinator::RegionReplica};

/// The pause between two requests for checksums doubles this many times.
const DOUBLINGS_MAX: u32 = 5;

/// The checksums that a leader gathers for one change of members.
#[derive(Debug)]
pub(super) struct CopyCheck {
    /// The `conf_version` that the change applies to.
    pub(super) conf_version: u64,
    /// Only checksums behind this index count.
    after: Index,
    requests: u32,
    next_request: Mono,
    checksums: BTreeMap<StoreId, (Index, u32)>,
}

impl CopyCheck {
    pub(super) fn new(leader: &RegionReplica) -> Self {
        Self {
            conf_version: leader.descriptor.epoch.conf_version,
            after: leader.applied.index,
            requests: 0,
            next_request: Mono(0),
            checksums: BTreeMap::new(),
        }
    }

    /// Whether to ask for checksums now. If so, that is noted.
    pub(super) fn requests(&mut self, now: Mono, pause_ns: u64) -> bool {
        let is_due = self.next_request <= now;
        if is_due {
            self.next_request = now.after(pause_ns << self.requests.min(DOUBLINGS_MAX));
            self.requests += 1;
        }
        is_due
    }

    pub(super) fn note(&mut self, store: StoreId, index: Index, checksum: u32) {
        if index > self.after {
            self.checksums.insert(store, (index, checksum));
        }
    }

    fn confirms(&self, store: StoreId) -> bool {
        let Some(own) = self.checksums.get(&store) else { return false };
        let votes = |sum: &(Index, u32)| self.checksums.values().filter(|it| *it == sum).count();
        let mut rivals = self.checksums.values().filter(|it| it.0 == own.0 && it.1 != own.1);
        rivals.all(|rival| votes(rival) < votes(own))
    }
}

impl RegionStore {
    /// Allows the change to `next` if a verified copy and a majority outlast each replica that is
    /// removed. A store whose disk is full or hangs still answers, so only replicas that have
    /// stored an entry behind `began` count for that majority.
    pub(super) fn check_change(
        &self,
        leader: &RegionReplica,
        next: &Membership,
        check: &CopyCheck,
        began: Index,
    ) -> Result<(), UnsafeStep> {
        let now = &leader.descriptor.members;
        let is_up = |member: NodeId| self.is_current(leader, member.into());
        let is_sound = |member: NodeId| !self.is_known_damaged(leader, member.into());
        let store = |member: NodeId| ReplicaId::from(member).store();
        // The first checksums are awaited together, so that a difference is seen in time.
        let has_answers = check.requests > 1
            || now.voters.iter().all(|it| {
                !is_up(*it) || !is_sound(*it) || check.checksums.contains_key(&store(*it))
            });
        let view = self.node.view(leader.region().group());
        let has_stored = |member: NodeId| {
            let mut peers = view.iter().flat_map(View::peers);
            member == leader.id.member()
                || peers.any(|it| it.node == member && it.match_index > began)
        };
        let copy = |member: NodeId| {
            let is_learner = now.learners.contains(&member);
            let is_new = is_learner && next.voters.contains(&member);
            let is_verified = is_new || (has_answers && check.confirms(store(member)));
            let state = if is_learner && !is_up(member) {
                CopyState::Empty
            } else if is_verified && is_sound(member) {
                CopyState::Whole
            } else {
                CopyState::Damaged
            };
            ReplicaCopy { holder: member.0, is_up: is_up(member) && has_stored(member), state }
        };
        let (staying, leaving): (Vec<_>, Vec<_>) =
            now.members().into_iter().partition(|member| next.contains(*member));
        leaving.into_iter().try_for_each(|member| {
            let group = GroupCopies {
                name: format!("region {}", leader.region()),
                voters: vec![next.voters.iter().map(|voter| voter.0).collect()],
                replicas: staying.iter().copied().chain([member]).map(copy).collect(),
                ..GroupCopies::default()
            };
            check_step([&group], ReplicaStep::Remove(member.0))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksum_confirms_a_copy_unless_it_is_old_tied_or_outvoted() {
        let confirmed = |checksums: &[(u64, u32)]| {
            let after = Index(5);
            let next_request = Mono(0);
            let mut check = CopyCheck {
                conf_version: 1,
                after,
                requests: 1,
                next_request,
                checksums: BTreeMap::new(),
            };
            for (store, (index, checksum)) in (1..).zip(checksums) {
                check.note(StoreId(store), Index(*index), *checksum);
            }
            (1..=3).filter(|store| check.confirms(StoreId(*store))).collect::<Vec<_>>()
        };
        assert_eq!(confirmed(&[(5, 7), (6, 7), (7, 8)]), [2, 3]);
        assert_eq!(confirmed(&[(6, 7), (6, 8)]), [0_u32; 0]);
        assert_eq!(confirmed(&[(6, 7), (6, 8), (6, 7)]), [1, 3]);
    }
}
