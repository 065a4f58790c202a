//! The metadata in a store's directory.

use quorate_etcd_kv::StoreTable;

/// The file with which an operator forces a store to open although it is an old copy, or although
/// no running store can determine whether it may return. It is valid for one start.
pub const USE_ANYWAY_FILE: &str = "use-anyway";

/// The store that a directory holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreClaim {
    /// The nonce of the store table that gave out the id.
    pub nonce: u64,
    /// The store's id.
    pub store: u32,
}

/// A directory that has a store's log or engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundStore {
    /// The identity of that store.
    pub claim: StoreClaim,
    /// The number of the last start from these files, or of the last step of that run.
    pub start: u64,
    /// Whether it has the file [`USE_ANYWAY_FILE`].
    pub is_forced: bool,
}

impl FoundStore {
    /// Whether the store has run on since these files were copied, so that they may lack votes and
    /// acknowledged writes. The directory counts each start and step before the table does.
    pub fn is_old_copy(&self, table: &StoreTable) -> bool {
        !self.is_forced && self.start < table.last_start(self.claim.store)
    }

    /// The number of the next start.
    pub fn next_start(&self, table: &StoreTable) -> u64 {
        self.start.max(table.last_start(self.claim.store)).saturating_add(1)
    }
}
