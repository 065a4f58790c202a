//! A member's next step towards an open store.
//!
//! A store runs only after the table records that its directory was created. So a directory that is
//! empty despite that mark may have held votes, and the member needs a new store id. A store whose
//! files are whole has kept its promises, and is safe to run after any absence, under any member.

#[cfg(test)]
mod tests;

use quorate_etcd_kv::{
    FEATURE_LEVEL_RECOVERY, StoreAdoption, StoreChange, StoreRow, StoreStart, StoreTable,
};
use quorate_sorted::SharedSort;

use crate::{FoundStore, StoreClaim, StoreNeed, StoreObstacle};

/// The most stores that begin with the first regions.
const INITIAL_MEMBERS_MAX: usize = 3;

/// A member's observations. None is older than the start of its process.
#[derive(Clone, Copy, Debug)]
pub struct MemberStart<'a> {
    /// The store table, once the stores are bootstrapped.
    pub table: Option<&'a StoreTable>,
    /// The cluster's feature level.
    pub level: u8,
    /// This member's id.
    pub member: u64,
    /// The ids of all members.
    pub members: &'a [u64],
    /// The store in the directory; `None` if it has neither log nor engine.
    pub found: Option<FoundStore>,
    /// The number that this process has given its start in the directory; 0 if it could not.
    pub counted: Option<u64>,
}

/// One step. The member observes again after each.
#[derive(Debug, PartialEq, Eq)]
pub enum StartStep {
    /// Make the store table.
    Bootstrap,
    /// Change the store table.
    Propose(StoreChange),
    /// Rename the directory, whose store the regions can do without.
    SetAside(u32),
    /// Wait for the table to show a removal that is committed.
    Wait,
    /// Create the store, or complete its creation, and have that recorded.
    Create(StoreClaim),
    /// Durably give this start its number in the directory.
    Count(u64),
    /// Run the store.
    Open(StoreClaim),
    /// Serve etcd's API alone, and report why.
    Hold(StoreObstacle),
}

/// A directory that no state of this cluster makes this member's. The process ends.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartRefusal {
    /// Another table gave out its id.
    #[error(
        "it holds a store of another cluster, or of this one before a restore, which does not \
         cover regions. Move it away to begin without its data"
    )]
    Foreign,
    /// Its store is that of this other member.
    #[error(
        "it holds the store of member {0:x}, which is still in the cluster. Give it back to that \
         member, or move it away"
    )]
    OtherMember(u64),
    /// Its store, which has this id, is not a member's.
    #[error("it holds store {0}, which has joined with --tikv-join. Give it back, or move it away")]
    Joined(u32),
}

impl MemberStart<'_> {
    /// The next step. `need` gives the running stores' verdict on a store.
    pub fn next(&self, need: impl FnMut(u32) -> StoreNeed) -> Result<StartStep, StartRefusal> {
        let step = self.decide(need)?;
        debug_assert!(self.allows(&step), "{step:?} breaks the life cycle of {self:?}");
        Ok(step)
    }

    /// The invariants of the life cycle, which hold whatever the running stores say.
    fn allows(&self, step: &StartStep) -> bool {
        let Some(table) = self.table else {
            return *step == StartStep::Bootstrap && self.found.is_none();
        };
        let here = self.found.map(|found| found.claim.store);
        let is_old_copy = self.found.is_some_and(|found| found.is_old_copy(table));
        let is_own = |store, is_created| {
            table
                .store(store)
                .is_some_and(|row| row.member == self.member && row.is_created == is_created)
        };
        match step {
            StartStep::Bootstrap => false,
            // A store that may have voted never begins empty again, or from older files.
            StartStep::Create(claim) => is_own(claim.store, false),
            StartStep::Open(claim) => {
                here == Some(claim.store)
                    && is_own(claim.store, true)
                    && (!is_old_copy || self.counted.is_some())
            }
            StartStep::Count(number) => {
                here.is_some_and(|it| *number >= table.last_start(it).saturating_add(1))
            }
            // The current files of the member's own store stay in place, and in the table.
            StartStep::SetAside(store) => {
                here == Some(*store) && (is_old_copy || !is_own(*store, true))
            }
            StartStep::Propose(StoreChange::Lost(store)) => {
                here != Some(*store) && is_own(*store, true) && table.has_data_beside(*store)
            }
            StartStep::Propose(StoreChange::Adopt(adoption)) => {
                here == Some(adoption.store)
                    && self.level >= FEATURE_LEVEL_RECOVERY
                    && !self.members.contains(&adoption.from)
            }
            StartStep::Propose(_) | StartStep::Wait | StartStep::Hold(_) => true,
        }
    }

    fn decide(&self, mut need: impl FnMut(u32) -> StoreNeed) -> Result<StartStep, StartRefusal> {
        let Some(found) = self.found else {
            return Ok(self.table.map_or(StartStep::Bootstrap, |it| self.without_store(it, need)));
        };
        let StoreClaim { nonce, store } = found.claim;
        let table = self.table.filter(|table| table.nonce == nonce && store <= table.last_id);
        let table = table.ok_or(StartRefusal::Foreign)?;
        Ok(match table.store(store) {
            Some(row) if row.member == self.member => self.with_own(table, *row, found, &mut need),
            Some(StoreRow { member: 0, .. }) => return Err(StartRefusal::Joined(store)),
            Some(row) if self.members.contains(&row.member) => {
                return Err(StartRefusal::OtherMember(row.member));
            }
            Some(_) if self.level < FEATURE_LEVEL_RECOVERY => StartStep::Wait,
            Some(_) if self.own_created(table).is_none() => self.adopt(table, store),
            Some(_) | None => self.with_former(table, found, need),
        })
    }

    fn own_created(&self, table: &StoreTable) -> Option<u32> {
        table.of_member(self.member).filter(|row| row.is_created).map(|row| row.id)
    }

    fn adopt(&self, table: &StoreTable, store: u32) -> StartStep {
        let from = table.store(store).map_or(0, |row| row.member);
        StartStep::Propose(StoreChange::Adopt(StoreAdoption { store, member: self.member, from }))
    }

    fn without_store(&self, table: &StoreTable, need: impl FnMut(u32) -> StoreNeed) -> StartStep {
        match table.of_member(self.member) {
            None => StartStep::Propose(StoreChange::Register(self.member)),
            Some(&StoreRow { id, is_created: false, .. }) => {
                StartStep::Create(StoreClaim { nonce: table.nonce, store: id })
            }
            Some(row) => retire_missing(table, row.id, need),
        }
    }

    fn with_own(
        &self,
        table: &StoreTable,
        row: StoreRow,
        found: FoundStore,
        need: impl FnOnce(u32) -> StoreNeed,
    ) -> StartStep {
        let store = row.id;
        if !row.is_created {
            return StartStep::Create(found.claim);
        }
        if found.is_old_copy(table) && self.counted.is_none() {
            return set_old_copy_aside(store, need(store));
        }
        match self.counted {
            None if self.level >= FEATURE_LEVEL_RECOVERY => {
                StartStep::Count(found.next_start(table))
            }
            Some(number) if table.last_start(store) < number => {
                StartStep::Propose(StoreChange::Started(StoreStart { store, number }))
            }
            Some(_) | None => StartStep::Open(found.claim),
        }
    }

    /// The directory holds a store that no member has. It returns unless its data was replaced.
    fn with_former(
        &self,
        table: &StoreTable,
        found: FoundStore,
        mut need: impl FnMut(u32) -> StoreNeed,
    ) -> StartStep {
        let store = found.claim.store;
        let own = self.own_created(table);
        let is_alone = !table.stores.iter().any(|row| row.is_created);
        let verdict = need(store);
        let can_run = self.level >= FEATURE_LEVEL_RECOVERY && !found.is_old_copy(table);
        if let Some(own) = own {
            // The member's present store is not here, and is down in any case. If the regions need
            // the former one, the two change places, and either can return again.
            let is_wanted = found.is_forced || matches!(verdict, StoreNeed::Needed(_));
            if !(can_run && is_wanted) {
                return retire_missing(table, own, need);
            }
        }
        match verdict {
            StoreNeed::Unused => StartStep::SetAside(store),
            verdict if found.is_old_copy(table) => set_old_copy_aside(store, verdict),
            StoreNeed::Spare if !can_run => StartStep::SetAside(store),
            _ if !can_run => StartStep::Hold(StoreObstacle::ReturnNeedsLevel(store)),
            // After a recovery, returning stores could form a second majority of a region.
            StoreNeed::Unknown(why) if !is_alone && !found.is_forced => {
                StartStep::Hold(StoreObstacle::ReturnUnconfirmed { store, why })
            }
            StoreNeed::Spare | StoreNeed::Needed(_) | StoreNeed::Unknown(_) => {
                self.adopt(table, store)
            }
        }
    }
}

fn retire_missing(
    table: &StoreTable,
    store: u32,
    need: impl FnOnce(u32) -> StoreNeed,
) -> StartStep {
    if !table.has_data_beside(store) {
        return StartStep::Hold(StoreObstacle::OnlyStoreMissing(store));
    }
    match need(store).check_loss() {
        Ok(()) => StartStep::Propose(StoreChange::Lost(store)),
        Err(why) => StartStep::Hold(StoreObstacle::Missing { store, why }),
    }
}

fn set_old_copy_aside(store: u32, need: StoreNeed) -> StartStep {
    match need.check_loss() {
        Ok(()) => StartStep::SetAside(store),
        Err(why) => StartStep::Hold(StoreObstacle::OldCopy { store, why }),
    }
}

/// The members that get the initial stores: `me` if it is one of the `voters`, then the first
/// others.
pub fn initial_members(me: u64, mut voters: Vec<u64>, replicas: usize) -> Vec<u64> {
    voters.shared_sort_by_key(|voter| (*voter != me, *voter));
    voters.truncate(replicas.min(INITIAL_MEMBERS_MAX));
    voters.shared_sort();
    voters
}
