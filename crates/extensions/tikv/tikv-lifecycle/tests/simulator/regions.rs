//! Regions, as far as their copies go: majorities, catching up, and the repair of replicas.

use std::collections::BTreeSet;

use quorate_duties::{CopyState, GroupCopies, ReplicaCopy, ReplicaStep, check_step};

use crate::world::{Bug, Directory, Violation, World};

/// The first is placement's.
pub(crate) const REGIONS: usize = 3;
pub(crate) const KEYS: usize = 3;

/// A region's committed state. A value is the index of its write.
#[derive(Clone, Debug)]
pub(crate) struct Region {
    pub(crate) voters: BTreeSet<u32>,
    pub(crate) index: u64,
    pub(crate) values: [u64; KEYS],
}

#[derive(Clone, Debug)]
pub(crate) struct Replica {
    pub(crate) voters: BTreeSet<u32>,
    pub(crate) index: u64,
    /// `None`: a bit has flipped.
    pub(crate) keys: [Option<u64>; KEYS],
}

impl Region {
    pub(crate) fn bootstrapped(stores: &[u32]) -> Self {
        Self { voters: stores.iter().copied().collect(), index: 0, values: [0; KEYS] }
    }

    pub(crate) fn replica(&self) -> Replica {
        Replica { voters: self.voters.clone(), index: self.index, keys: self.values.map(Some) }
    }

    pub(crate) fn has_majority(&self, counts: impl Fn(u32) -> bool) -> bool {
        2 * self.voters.iter().filter(|store| counts(**store)).count() > self.voters.len()
    }
}

impl Replica {
    pub(crate) fn is_damaged(&self) -> bool {
        self.keys.contains(&None)
    }
}

impl World {
    /// The machine on which a store is open.
    pub(crate) fn host(&self, store: u32) -> Option<usize> {
        let store_of = |at: usize| self.machines[at].directory.as_ref().map(Directory::store);
        (0..self.machines.len())
            .find(|at| self.machines[*at].is_open && store_of(*at) == Some(store))
    }

    pub(crate) fn open_replica(&self, store: u32, region: usize) -> Option<&Replica> {
        self.machines[self.host(store)?].directory.as_ref()?.replicas.get(&region)
    }

    fn put(&mut self, store: u32, region: usize, replica: Option<Replica>) {
        let Some(at) = self.host(store) else { return };
        let replicas = &mut self.machines[at].directory.as_mut().unwrap().replicas;
        replicas.remove(&region);
        replicas.extend(replica.map(|replica| (region, replica)));
    }

    fn has_room(&self, store: u32) -> bool {
        self.host(store).is_some_and(|at| !self.machines[at].is_full)
    }

    pub(crate) fn serves(&self, region: usize) -> bool {
        self.regions[region].has_majority(|store| self.open_replica(store, region).is_some())
    }

    fn group(&self, region: usize) -> GroupCopies {
        let voters = &self.regions[region].voters;
        let copy = |store: &u32| {
            let replica = self.open_replica(*store, region);
            let is_damaged = replica.is_some_and(Replica::is_damaged);
            let state = if is_damaged { CopyState::Damaged } else { CopyState::Whole };
            ReplicaCopy { holder: (*store).into(), is_up: replica.is_some(), state }
        };
        // A retired store counts as down, since its files may still come back.
        GroupCopies {
            voters: vec![voters.iter().map(|store| u64::from(*store)).collect()],
            replicas: voters.iter().map(copy).collect(),
            ..GroupCopies::default()
        }
    }

    pub(crate) fn groups_on(&self, store: u32) -> Vec<GroupCopies> {
        let regions = (0..REGIONS).filter(|region| self.regions[*region].voters.contains(&store));
        regions.map(|region| self.group(region)).collect()
    }

    /// The keys whose committed value a voter has, in its newest files.
    pub(crate) fn good_keys(&self, region: usize) -> BTreeSet<usize> {
        let Region { voters, values, .. } = &self.regions[region];
        let replicas = || voters.iter().filter_map(|it| self.newest(*it)?.replicas.get(&region));
        (0..KEYS).filter(|key| replicas().any(|it| it.keys[*key] == Some(values[*key]))).collect()
    }

    /// Brings the log to the open voters that have room. Returns whether a majority can take more.
    pub(crate) fn replicate(&mut self, region: usize) -> Result<bool, Violation> {
        if !self.serves(region) {
            return Ok(false);
        }
        let Region { voters, index, .. } = &self.regions[region];
        let newest =
            voters.iter().filter_map(|it| Some(self.open_replica(*it, region)?.index)).max();
        if newest != Some(*index) {
            return Err(Violation::WriteForgotten);
        }
        self.append(region);
        let takes = |store| self.has_room(store) && self.open_replica(store, region).is_some();
        Ok(self.regions[region].has_majority(takes))
    }

    fn append(&mut self, region: usize) {
        let Region { voters, index, values } = self.regions[region].clone();
        for store in &voters {
            let replica = self.open_replica(*store, region).filter(|_| self.has_room(*store));
            let Some(Replica { index: had, keys, .. }) = replica.cloned() else { continue };
            let keys =
                std::array::from_fn(
                    |it| if values[it] > had { Some(values[it]) } else { keys[it] },
                );
            self.put(*store, region, Some(Replica { voters: voters.clone(), index, keys }));
        }
    }

    pub(crate) fn write(&mut self, region: usize, key: usize) -> Result<(), Violation> {
        if self.replicate(region)? {
            let Region { index, values, .. } = &mut self.regions[region];
            *index += 1;
            values[key] = *index;
            self.append(region);
        }
        Ok(())
    }

    /// One step of placement: it adds a third voter, or removes a retired or damaged one.
    pub(crate) fn repair(&mut self, region: usize) -> Result<(), Violation> {
        if !self.replicate(region)? {
            return Ok(());
        }
        let before = self.good_keys(region);
        let mut group = self.group(region);
        let Region { voters, index, .. } = self.regions[region].clone();
        let replica = |store: &u32| self.open_replica(*store, region);
        // A leader verifies a copy through the log, so one that lags on a full disk is not whole.
        for copy in &mut group.replicas {
            if replica(&copy.holder.try_into().unwrap()).is_some_and(|it| it.index < index) {
                copy.state = CopyState::Damaged;
            }
        }
        let is_bad = |store: &&u32| {
            self.table.store(**store).is_none() || replica(store).is_some_and(Replica::is_damaged)
        };
        let may_go = |store: &&u32| {
            let is_unchecked = self.bug == Some(Bug::RepairUnchecked) && voters.len() > 1;
            let mut rest = self.regions[region].clone();
            rest.voters.remove(store);
            let commits = rest.has_majority(|it| self.has_room(it) && replica(&it).is_some());
            let step = ReplicaStep::Remove((**store).into());
            commits && (is_unchecked || check_step([&group], step).is_ok())
        };
        let leaving = voters.iter().filter(is_bad).find(may_go).copied();
        let has_source =
            voters.iter().filter_map(replica).any(|it| !it.is_damaged() && it.index == index);
        let is_needed = has_source && voters.len() - voters.iter().filter(is_bad).count() < 3;
        let is_free = |store: &u32| is_needed && !voters.contains(store) && self.has_room(*store);
        if let Some(store) = self.table.stores.iter().map(|row| row.id).find(is_free) {
            self.regions[region].voters.insert(store);
            self.put(store, region, Some(self.regions[region].replica()));
        } else if let Some(store) = leaving {
            self.seen.insert("repair");
            self.regions[region].voters.remove(&store);
            self.put(store, region, None);
        } else {
            return Ok(());
        }
        self.regions[region].index += 1;
        self.append(region);
        let is_kept = self.good_keys(region).is_superset(&before);
        if is_kept { Ok(()) } else { Err(Violation::LastCopyDeleted) }
    }
}
