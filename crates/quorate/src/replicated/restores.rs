//! The records of a group's recovery from a backup.
//!
//! A recovery first *holds* the group: its replicas stop serving, and keep all that they have. The
//! hold ends in one of two ways. A release lets the old replicas go on, and is safe at any time. A
//! switch ends them, and begins the next timeline from a file that one node has tried and
//! stored. So the group is never without a state, wherever a call is interrupted.

use quorate_raft::{EntryId, NodeId};

use super::{NOBODY, Records, ReplicaChange, placement::OPENED_GROUPS_MAX};
use crate::{
    Error,
    codec::{Decoder, Encoder},
};

/// The error of a call whose hold has ended without its switch.
pub(crate) const OVERTAKEN: Error =
    Error::Unknown("the recovery was overtaken by another call, or given up by the cluster");

/// A recovery that has begun.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Hold {
    /// The node that makes the call.
    pub(crate) node: NodeId,
    /// The call's random number.
    pub(crate) call: u64,
    /// Whether the group existed.
    exists: bool,
}

/// Where a group's timeline comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Origin {
    /// The node and the call that have stored its first snapshot.
    pub(crate) node: NodeId,
    pub(crate) call: u64,
    /// The fingerprint of the backup.
    pub(crate) source: u64,
    /// The index of that snapshot.
    pub(crate) base: u64,
    /// The timeline that an undo returns to, and the first incarnation after it.
    pub(crate) undo: (u64, u64),
}

/// A step of a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestoreChange {
    /// Takes the place of any other hold.
    Hold {
        node: NodeId,
        call: u64,
    },
    Release {
        call: u64,
    },
    /// With `keeps_undo` it is an undo or a repetition, so an undo still returns to the same state.
    Switch {
        call: u64,
        source: u64,
        base: u64,
        keeps_undo: bool,
    },
}

impl RestoreChange {
    pub(super) fn encode(self, to: &mut Encoder) -> &mut Encoder {
        match self {
            Self::Hold { node, call } => to.u8(0).u64(node.0).u64(call),
            Self::Release { call } => to.u8(1).u64(call),
            Self::Switch { call, source, base, keeps_undo } => {
                to.u8(2).u64(call).u64(source).u64(base).flag(keeps_undo)
            }
        }
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Option<Self> {
        Some(match from.u8()? {
            0 => Self::Hold { node: from.node()?, call: from.u64()? },
            1 => Self::Release { call: from.u64()? },
            2 => Self::Switch {
                call: from.u64()?,
                source: from.u64()?,
                base: from.u64()?,
                keeps_undo: from.flag()?,
            },
            _ => return None,
        })
    }
}

impl Records {
    /// Whether `call` holds `group`.
    pub(crate) fn is_held_by(&self, group: u64, call: u64) -> bool {
        self.holds.get(&group).is_some_and(|hold| hold.call == call)
    }

    /// The origin of `group`, if `call` has restored it.
    pub(crate) fn restored_by(&self, group: u64, call: u64) -> Option<&Origin> {
        self.origins.get(&group).filter(|origin| origin.call == call)
    }

    /// The origin of `group`, if the replica of `node` is the one that begins from the backup.
    pub(crate) fn origin_on(&self, group: u64, node: NodeId) -> Option<&Origin> {
        let is_first = self.incarnation(group, node) == self.lineage(group).timeline;
        self.origins.get(&group).filter(|origin| origin.node == node && is_first)
    }

    /// Whether `group` has been recovered, by any release, so that an undo has a state to return
    /// to.
    pub(crate) fn has_undo(&self, group: u64) -> bool {
        self.lineage(group).timeline > 0
    }

    /// The last timeline that has served. An interrupted call of release 0.4.0 has overwritten that
    /// number, so any earlier incarnation may belong to it.
    fn served_since(&self, group: u64) -> u64 {
        let is_known = !self.is_lost(group) || self.origins.contains_key(&group);
        if is_known { self.lineage(group).timeline } else { 0 }
    }

    pub(super) fn end_hold(&mut self, group: u64) {
        self.holds.remove(&group);
        self.polls.open.remove(&group);
    }

    pub(super) fn change_restore(
        &mut self,
        group: u64,
        change: RestoreChange,
    ) -> Result<(), Error> {
        match change {
            RestoreChange::Hold { node, call } => {
                if group == 0 || self.removed_groups.contains(&group) {
                    self.check_listed(group)?;
                }
                if self.holds.len() >= OPENED_GROUPS_MAX && !self.holds.contains_key(&group) {
                    return Err(Error::Overloaded);
                }
                let exists = self.groups.contains_key(&group);
                self.holds.insert(group, Hold { node, call, exists });
                self.polls.open.remove(&group);
            }
            RestoreChange::Release { call } => {
                if self.is_held_by(group, call) {
                    self.end_hold(group);
                }
            }
            RestoreChange::Switch { call, source, base, keeps_undo } => {
                let hold = self.holds.get(&group).filter(|hold| hold.call == call);
                let Hold { node, exists, .. } = *hold.ok_or(OVERTAKEN)?;
                if exists != self.groups.contains_key(&group) {
                    return Err(Error::Invalid("the group was created meanwhile: take a new id"));
                }
                self.add_group(group, [NOBODY].into())?;
                let timeline = self.lineage(group).newest + 1;
                let kept = self.origins.get(&group).map_or((0, 0), |origin| origin.undo);
                let undo = if keeps_undo { kept } else { (self.served_since(group), timeline) };
                let at = EntryId::default();
                self.change_replicas(group, ReplicaChange::Rebootstrap { node, timeline, at })?;
                self.change_replicas(group, ReplicaChange::Restored { timeline })?;
                self.origins.insert(group, Origin { node, call, source, base, undo });
                self.polls.unmoved.remove(&group);
                self.end_hold(group);
            }
        }
        Ok(())
    }

    pub(super) fn encode_restores<'e>(&self, to: &'e mut Encoder) -> &'e mut Encoder {
        to.list(&self.holds, |to, (id, it)| {
            to.u64(*id).u64(it.node.0).u64(it.call).flag(it.exists)
        });
        to.list(&self.origins, |to, (id, it)| {
            to.u64(*id).u64(it.node.0).u64(it.call).u64(it.source).u64(it.base);
            to.u64(it.undo.0).u64(it.undo.1)
        })
    }

    /// Records that have only holds and origins.
    pub(super) fn decode_restores(from: &mut Decoder<'_>) -> Option<Self> {
        let holds = from.list(|from| {
            Some((
                from.u64()?,
                Hold { node: from.node()?, call: from.u64()?, exists: from.flag()? },
            ))
        })?;
        let origins = from.list(|from| {
            let id = from.u64()?;
            let origin = Origin {
                node: from.node()?,
                call: from.u64()?,
                source: from.u64()?,
                base: from.u64()?,
                undo: (from.u64()?, from.u64()?),
            };
            Some((id, origin))
        })?;
        Some(Self { holds, origins, ..Self::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::{
        RestoreChange::{Hold, Release, Switch},
        *,
    };
    use crate::replicated::{Change, Goal, Record, library_state, sessions::Sessions};

    const TWO: NodeId = NodeId(2);

    fn apply(records: &mut Records, change: Change) -> Result<(), Error> {
        records.apply(Records::default(), change)
    }

    fn step(records: &mut Records, group: u64, change: RestoreChange) -> Result<(), Error> {
        apply(records, Change::Restore(group, change))
    }

    fn switch(call: u64) -> RestoreChange {
        Switch { call, source: 77, base: 1000 * call, keeps_undo: call == 3 }
    }

    fn with_group_seven() -> Records {
        let voter = |id| {
            let address = format!("host-{id}:1");
            Record { node: NodeId(id), id, address, goal: Goal::Voter, follows_config: false }
        };
        let mut records = Records { members: (1..=2).map(voter).collect(), ..Records::default() };
        apply(&mut records, Change::CreateCounted(7, [1].into())).unwrap();
        records
    }

    #[test]
    fn only_the_call_that_holds_a_group_switches_it() {
        let mut records = with_group_seven();
        assert_eq!(step(&mut records, 7, switch(1)), Err(OVERTAKEN));
        step(&mut records, 7, Hold { node: TWO, call: 1 }).unwrap();
        step(&mut records, 7, Release { call: 1 }).unwrap();
        assert_eq!(step(&mut records, 7, switch(1)), Err(OVERTAKEN));
        assert_eq!(records, with_group_seven());
        for call in [2, 3] {
            step(&mut records, 7, Hold { node: TWO, call }).unwrap();
        }
        assert_eq!(step(&mut records, 7, switch(2)), Err(OVERTAKEN));
        step(&mut records, 7, Release { call: 2 }).unwrap();
        step(&mut records, 8, Release { call: 3 }).unwrap();
        step(&mut records, 7, switch(3)).unwrap();
        assert!(records.holds.is_empty() && !records.is_lost(7) && records.has_left(7, 1));
        assert!(records.restored_by(7, 3).is_some() && records.restored_by(7, 2).is_none());
        assert!(records.origin_on(7, TWO).is_some() && records.origin_on(7, NodeId(1)).is_none());
        // A rebuilt replica on that node is filled by its leader.
        let vacated = ReplicaChange::Vacated { node: TWO, incarnation: 1, at: EntryId::default() };
        apply(&mut records, Change::Replicas(7, vacated)).unwrap();
        assert!(records.origin_on(7, TWO).is_none());
    }

    #[test]
    fn switch_replaces_no_group_that_was_created_or_removed_meanwhile() {
        let mut records = with_group_seven();
        for group in [7, 8] {
            step(&mut records, group, Hold { node: TWO, call: 1 }).unwrap();
        }
        apply(&mut records, Change::RemoveGroup(7)).unwrap();
        apply(&mut records, Change::CreateGroup(8, [1].into())).unwrap();
        let before = records.clone();
        for group in [7, 8] {
            assert!(step(&mut records, group, switch(1)).is_err());
        }
        for group in [0, 7] {
            assert!(step(&mut records, group, Hold { node: TWO, call: 2 }).is_err());
        }
        assert_eq!(records, before);
    }

    #[test]
    fn undo_leads_to_the_last_timeline_that_served_after_calls_of_any_release() {
        for seed in 0..200 {
            let mut random = quorate_random::SplitMix64::mixed(seed);
            let mut records = with_group_seven();
            // The runs that have served, and the one to which an undo returns.
            let mut served = vec![0];
            let mut target = None;
            for _ in 0..random.below(4) {
                let timeline = records.lineage(7).newest + 1;
                let rebootstrap =
                    ReplicaChange::Rebootstrap { node: TWO, timeline, at: EntryId::default() };
                apply(&mut records, Change::Replicas(7, rebootstrap)).unwrap();
                target = served.last().copied();
                if random.below(2) == 0 {
                    let restored = ReplicaChange::Restored { timeline };
                    apply(&mut records, Change::Replicas(7, restored)).unwrap();
                    served.push(timeline);
                }
            }
            for call in 1..6 {
                assert_eq!(records.has_undo(7), target.is_some(), "seed {seed}");
                let keeps_undo = target.is_some() && random.below(3) == 0;
                let was_interrupted = records.is_lost(7);
                step(&mut records, 7, Hold { node: TWO, call }).unwrap();
                step(&mut records, 7, Switch { call, source: 1, base: 1, keeps_undo }).unwrap();
                let (from, to) = records.origins[&7].undo;
                let named: Vec<_> =
                    served.iter().copied().filter(|it| (from..to).contains(it)).collect();
                if keeps_undo {
                    assert!(named.last().is_none_or(|it| Some(*it) == target), "seed {seed}");
                } else {
                    target = served.last().copied();
                    assert_eq!(named.last().copied(), target, "seed {seed}");
                    assert!(was_interrupted || named.len() == 1, "seed {seed}");
                }
                assert!(Some(from) <= target, "seed {seed}");
                served.push(records.lineage(7).timeline);
            }
        }
    }

    #[test]
    fn holds_are_bounded() {
        let mut records = with_group_seven();
        let mut hold = |group| step(&mut records, group, Hold { node: TWO, call: 1 }).is_ok();
        assert_eq!((1..2_000).filter(|group| hold(*group)).count(), OPENED_GROUPS_MAX);
        assert!(hold(1));
    }

    #[test]
    fn fixture_keeps_its_hold_and_its_origin() {
        let mut records = with_group_seven();
        for call in [1, 2, 3] {
            step(&mut records, 7, Hold { node: TWO, call }).unwrap();
            step(&mut records, 7, switch(call)).unwrap();
        }
        step(&mut records, 8, Hold { node: TWO, call: 3 }).unwrap();
        assert_eq!(records.origins.get(&7).map(|it| it.undo), Some((1, 2)));
        let encoded = library_state::encode(&records, &Sessions::default());
        for bytes in [&include_bytes!("../../testdata/library-state-6")[..], &encoded] {
            assert_eq!(library_state::records(bytes).unwrap(), records);
        }
        let restored = library_state::for_restore(&encoded, |_| true).unwrap();
        assert_eq!(restored.first(), Some(&1));
    }
}
