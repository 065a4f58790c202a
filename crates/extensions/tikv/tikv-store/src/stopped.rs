//! Reading a stopped store without changing its directory.
//!
//! The engine lags behind the log, so the log is replayed into memory, over the engine's view. The
//! log's budget bounds that memory. A store that was killed does not know how much of its log was
//! committed; the caller, which sees all stores, decides which log of each region counts.

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
    path::Path,
    sync::Arc,
};

use quorate_engine::{Batch, Direction, Engine, Staged, View};
use quorate_lsm::{Lsm, LsmConfig, TableRange};
use quorate_node::{Entry, GroupLog, LogStore};
use quorate_raft::{EntryId, EntryKind, EntryMeta, EntryRange, GroupId, Index, Membership};
use quorate_storage::Wal;
use quorate_tikv_region::{RegionDescriptor, RegionId, RegionState, Transition};
use quorate_vfs::{OverlayVfs, Vfs};

use crate::{
    RegionMachine, StoreConfig, StoreError, StoreIdentity,
    coordinator::INITIAL_ENTRY,
    disk::records,
    wire::entry::{self, Content},
};

/// The bytes of the log that are read at a time.
const REPLAY_READ_BYTES: u64 = 4 << 20;
/// Many stores may be open at once, and each is read in order.
const CACHE_BYTES: usize = 8 << 20;
const OPEN_FILES: usize = 32;

/// A store's directory, open and locked.
#[derive(Debug)]
pub struct StoppedStore {
    identity: StoreIdentity,
    engine: Lsm,
    /// `None`: it is missing or damaged.
    wal: Option<Wal>,
    logs: BTreeMap<GroupId, GroupLog<EntryMeta>>,
    replicas: BTreeMap<RegionId, (RegionState, EntryId)>,
    problems: Vec<String>,
}

/// A stopped store after the replay of its log.
#[derive(Debug)]
pub struct ReplayedStore {
    /// The store's identity.
    pub identity: StoreIdentity,
    /// The data of all its replicas.
    pub view: Arc<dyn View>,
    /// Each replica, with the last entry that is applied to `view`.
    pub replicas: Vec<(RegionDescriptor, EntryId)>,
    /// The replicas whose replay failed, with the last entry of their logs. Their data is unusable.
    pub failed: Vec<(RegionDescriptor, EntryId)>,
    /// Whether its log could be opened. If not, it lacks writes that it has acknowledged.
    pub has_log: bool,
    /// Descriptions of the data that could not be read.
    pub problems: Vec<String>,
    _engine: Lsm,
}

impl StoppedStore {
    /// Opens the store in `dir`. A log that cannot be opened is left out.
    ///
    /// # Errors
    /// The store runs, or its engine's manifest or its records cannot be read.
    pub fn open(vfs: &Arc<dyn Vfs>, dir: &Path) -> Result<Self, StoreError> {
        let vfs: Arc<dyn Vfs> = Arc::new(OverlayVfs::new(Arc::clone(vfs)));
        let config = StoreConfig::default();
        let small = LsmConfig {
            cache_bytes: CACHE_BYTES,
            open_files_max: OPEN_FILES,
            ..config.engine.clone()
        };
        let engine = Lsm::open(Arc::clone(&vfs), &dir.join("engine"), small)?;
        let view = engine.view()?;
        let identity = records::identity(&*view)?.ok_or_else(|| StoreError::Directory {
            dir: dir.to_owned(),
            what: "the store's engine is missing".into(),
        })?;
        let replicas = records::replicas(&*view)?.into_iter();
        let replicas = replicas.map(|(it, applied)| (it.state.descriptor.id, (it.state, applied)));
        let (wal, logs, problem) = match Wal::open(vfs, &dir.join("wal"), config.wal) {
            Ok((_, logs)) if logs.is_empty() => (None, logs, Some("it is missing".to_owned())),
            Ok((wal, logs)) => (Some(wal), logs, None),
            Err(error) => (None, BTreeMap::new(), Some(error.to_string())),
        };
        let problems = problem.map(|why| format!("its log cannot be read: {why}"));
        let replicas = replicas.collect();
        let problems = problems.into_iter().collect();
        Ok(Self { identity, engine, wal, logs, replicas, problems })
    }

    /// The store's identity.
    pub fn identity(&self) -> StoreIdentity {
        self.identity
    }

    /// Replays the logs of `stores`, which are of one cluster.
    ///
    /// Of a region's logs, the one that would win an election counts in full. Of the others, only
    /// entries count that it has too, or that are known to be committed. So all replicas are at
    /// points of one history, which has every acknowledged write if a majority is given.
    ///
    /// # Errors
    /// An engine gives no view.
    pub fn replay_all(
        stores: Vec<Self>,
        machine: &dyn RegionMachine,
    ) -> Result<Vec<ReplayedStore>, StoreError> {
        let mut winners: BTreeMap<GroupId, &GroupLog<EntryMeta>> = BTreeMap::new();
        let rank = |log: &GroupLog<EntryMeta>| (log.last().term, log.last().index);
        for (group, log) in stores.iter().flat_map(|store| &store.logs) {
            let winner = winners.entry(*group).or_insert(log);
            if rank(log) > rank(winner) {
                *winner = log;
            }
        }
        let limit = |(group, log): (&GroupId, &GroupLog<EntryMeta>)| {
            (*group, winners.get(group).map_or(Index(0), |winner| replay_limit(log, winner)))
        };
        let limits: Vec<_> = stores.iter().map(|it| it.logs.iter().map(limit).collect()).collect();
        stores.into_iter().zip(limits).map(|(it, limits)| it.replay(&limits, machine)).collect()
    }

    fn replay(
        mut self,
        limits: &BTreeMap<GroupId, Index>,
        machine: &dyn RegionMachine,
    ) -> Result<ReplayedStore, StoreError> {
        let mut staged = Staged::new(self.engine.view()?);
        let mut failed = Vec::new();
        for (group, limit) in limits {
            let region = RegionId::from(*group);
            if let Err(error) = self.replay_region(region, *limit, machine, &mut staged) {
                self.problems
                    .push(format!("the log of region {region} cannot be applied: {error}"));
                let last = self.logs.get(group).and_then(|log| log.term_at(*limit));
                let last = EntryId { term: last.unwrap_or_default(), index: *limit };
                failed.extend(self.replicas.remove(&region).map(|it| (it.0.descriptor, last)));
            }
        }
        let replicas = self.replicas.into_values();
        Ok(ReplayedStore {
            identity: self.identity,
            view: Arc::new(staged),
            replicas: replicas.map(|(state, applied)| (state.descriptor, applied)).collect(),
            failed,
            has_log: self.wal.is_some(),
            problems: self.problems,
            _engine: self.engine,
        })
    }

    fn replay_region(
        &mut self,
        region: RegionId,
        last: Index,
        machine: &dyn RegionMachine,
        staged: &mut Staged,
    ) -> Result<(), StoreError> {
        while let Some((_, applied)) = self.replicas.get(&region)
            && let (Some(wal), Some(log)) = (&mut self.wal, self.logs.get(&region.group()))
            && applied.index < last
        {
            if applied.index < log.base().index {
                return Err(StoreError::of_region(region, "its engine is older than its log"));
            }
            // A crash occurred before the log recorded a snapshot.
            if log.term_at(applied.index) != Some(applied.term) {
                break;
            }
            let range = EntryRange { first: applied.index.next(), last };
            let entries = wal.read(region.group(), range, REPLAY_READ_BYTES)?;
            if entries.is_empty() {
                return Err(StoreError::of_region(region, "its log lacks entries"));
            }
            for entry in &entries {
                self.apply(region, entry, machine, staged)?;
            }
        }
        Ok(())
    }

    /// Applies the region's next entry as a running store does.
    fn apply(
        &mut self,
        region: RegionId,
        entry: &Entry,
        machine: &dyn RegionMachine,
        staged: &mut Staged,
    ) -> Result<(), StoreError> {
        let Some((state, applied)) = self.replicas.get_mut(&region) else { return Ok(()) };
        *applied = EntryId { term: entry.meta.term, index: applied.index.next() };
        let unreadable =
            || StoreError::of_region(region, format!("its entry {applied} can't be read"));
        if entry.meta.kind == EntryKind::Membership {
            *state =
                state.with_members(Membership::from_bytes(&entry.payload).ok_or_else(unreadable)?);
            return Ok(());
        }
        if entry.meta.kind == EntryKind::Noop {
            return Ok(());
        }
        match entry::open(&entry.payload, self.identity.store).ok_or_else(unreadable)?.0 {
            Content::Write { version, command } => {
                if version == state.descriptor.epoch.version && !state.is_frozen() {
                    machine.apply(&state.descriptor, &command, staged)?;
                }
                Ok(())
            }
            Content::Clear(clear) => {
                if clear.version == state.descriptor.epoch.version && !state.is_frozen() {
                    for range in clear.ranges(machine, &state.descriptor) {
                        delete_rows(staged, &range)?;
                    }
                }
                Ok(())
            }
            Content::Admin(command) => match state.apply(applied.index, &command) {
                Ok(transition) => self.change(region, transition),
                Err(_) => Ok(()),
            },
        }
    }

    fn change(&mut self, region: RegionId, transition: Transition) -> Result<(), StoreError> {
        let Transition { state, created, absorbed } = transition;
        if let Some(intent) = absorbed {
            let source = self.replicas.get(&intent.source.id);
            if !source.is_some_and(|(source, _)| source.is_frozen()) {
                return Err(StoreError::of_region(region, "the region that it absorbs is missing"));
            }
            self.replicas.remove(&intent.source.id);
        }
        for child in created {
            self.replicas.entry(child.id).or_insert((RegionState::new(child), INITIAL_ENTRY));
        }
        self.replicas.entry(region).and_modify(|replica| replica.0 = state);
        Ok(())
    }
}

/// A stopped store's files stay as they are, so a range is hidden row by row.
fn delete_rows(staged: &mut Staged, range: &TableRange) -> Result<(), StoreError> {
    let end = range.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    let bounds = (Bound::Included(&*range.start), end);
    let mut deletions = Batch::new();
    staged.scan(range.table, bounds, Direction::Forward, &mut |key, _| {
        deletions.delete(range.table, key);
        ControlFlow::Continue(())
    })?;
    staged.append(deletions);
    Ok(())
}

/// The last entry of `log` that is committed, or that the `winner` has too.
fn replay_limit(log: &GroupLog<EntryMeta>, winner: &GroupLog<EntryMeta>) -> Index {
    let committed = log.hard_state.commit.min(log.last_index());
    let mut later = (committed.0 + 1..=log.last_index().0).rev().map(Index);
    later.find(|index| log.term_at(*index) == winner.term_at(*index)).unwrap_or(committed)
}

#[cfg(test)]
mod tests {
    use quorate_raft::{HardState, Term};

    use super::*;

    #[test]
    fn entries_that_lost_an_election_are_not_replayed() {
        let log = |terms: &[u64], commit| GroupLog {
            hard_state: HardState { commit: Index(commit), ..HardState::default() },
            base: None,
            entries: (terms.iter())
                .map(|term| EntryMeta { term: Term(*term), kind: EntryKind::Normal, bytes: 0 })
                .collect(),
        };
        let winner = log(&[1, 1, 1, 3], 1);
        assert_eq!(replay_limit(&winner, &winner), Index(4));
        assert_eq!(replay_limit(&log(&[1, 1], 0), &winner), Index(2));
        assert_eq!(replay_limit(&log(&[1, 1, 2, 2, 2], 1), &winner), Index(2));
        assert_eq!(replay_limit(&log(&[2, 2], 0), &winner), Index(0));
    }
}
