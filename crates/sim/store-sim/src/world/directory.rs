//! The number in a store's directory, its record in the store table, and volumes that are put back.
//!
//! The decisions are those of the server, in `quorate_tikv_lifecycle`. The table is always
//! reachable here.

use std::time::Duration;

use quorate_etcd_kv::StoreStart;
use quorate_tikv_lifecycle::{FoundStore, JoinedStart, StoreClaim, joined_start};
use quorate_tikv_region::StoreId;
use quorate_vfs::{CrashStyle, MemoryVfs};

use super::{Event, Host, World};
use crate::{Breach, StoreCheck, plan::MS};

/// Two election timeouts, as on a server.
pub(super) const STEP_INTERVAL: Duration = Duration::from_millis(400);
/// A copy must be noticed if it lacks a write that the store outlived by this long.
const UNNOTICED_NS_MAX: u64 = 500 * MS;
/// The time for which a store is down while its volume is put back. Its regions have other leaders
/// by then, which hold all that it has acknowledged.
const PUT_BACK_NS: u64 = 1_200 * MS;

/// The files of a store that are not in use: a copy, or the newest ones after it was put back.
pub(super) struct VolumeCopy {
    vfs: MemoryVfs,
    number: u64,
    put_back_at: u64,
    /// When the log was first written after the copy was taken.
    outdated_at: Option<u64>,
    state: CopyState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CopyState {
    Waiting,
    PutBack,
    /// The store has started from the copy, so that no files have all its votes.
    Started,
}

impl VolumeCopy {
    pub(super) fn of(host: &Host, put_back_at: u64, seed: u64) -> Self {
        let vfs = host.vfs.crashed_copy(CrashStyle::LoseAll, seed);
        Self { vfs, number: host.number, put_back_at, outdated_at: None, state: CopyState::Waiting }
    }

    pub(super) fn is_due(&self, now: u64) -> bool {
        self.state == CopyState::Waiting && self.put_back_at <= now
    }

    pub(super) fn has_started(&self) -> bool {
        self.state == CopyState::Started
    }

    pub(super) fn note_log_write(&mut self, now: u64) {
        self.outdated_at.get_or_insert(now);
    }
}

impl Host {
    /// Whether the store has started from an old copy of its volume.
    pub(crate) fn runs_on_copy(&self) -> bool {
        self.copy.as_ref().is_some_and(VolumeCopy::has_started)
    }

    fn swap_volume(&mut self) {
        if let Some(copy) = &mut self.copy {
            std::mem::swap(&mut self.vfs, &mut copy.vfs);
            std::mem::swap(&mut self.number, &mut copy.number);
        }
    }
}

impl World<'_> {
    /// Counts a store's start. Returns `false` if its directory is known to be an old copy.
    pub(super) fn count_start(&mut self, store: StoreId) -> Result<bool, Breach> {
        let Some(host) = self.cluster.hosts.get_mut(&store) else { return Ok(false) };
        let claim = StoreClaim { nonce: 0, store: store.0 };
        let found = FoundStore { claim, start: host.number, is_forced: false };
        let JoinedStart::Open(number) = joined_start(&self.store_table, claim, Some(found)) else {
            self.cluster.coverage.add("old_copies_refused", 1);
            return Ok(false);
        };
        if let Some(copy) = host.copy.as_mut().filter(|it| it.state == CopyState::PutBack) {
            let age = copy.outdated_at.map_or(0, |at| copy.put_back_at.saturating_sub(at));
            StoreCheck::OldCopy.require(age <= UNNOTICED_NS_MAX, || {
                format!("store {store} starts from a copy that lacks {} ms of writes", age / MS)
            })?;
            copy.state = CopyState::Started;
        }
        self.record(store, number);
        Ok(true)
    }

    pub(super) fn count_step(&mut self, store: StoreId) {
        let now = self.cluster.now;
        let Some(host) = self.cluster.hosts.get_mut(&store) else { return };
        let Some(process) = &mut host.process else { return };
        let elapsed = Duration::from_nanos(now - process.started);
        let log_writes = process.store.handle().stats().log_writes;
        if process.steps.is_due(elapsed, log_writes, &self.store_table) {
            let number = host.number + 1;
            self.record(store, number);
        }
    }

    fn record(&mut self, store: StoreId, number: u64) {
        if let Some(host) = self.cluster.hosts.get_mut(&store) {
            host.number = number;
        }
        let starts = &mut self.store_table.starts;
        starts.retain(|start| start.store != store.0);
        starts.push(StoreStart { store: store.0, number });
    }

    pub(super) fn put_back(&mut self, store: StoreId) {
        self.crash_for(store, true, PUT_BACK_NS);
        self.cluster.note(|| format!("the volume of store {store} is put back"));
        let Some(host) = self.cluster.hosts.get_mut(&store) else { return };
        host.swap_volume();
        if let Some(copy) = &mut host.copy {
            copy.state = CopyState::PutBack;
        }
    }

    /// The remedy that the book gives for a store that refuses its files.
    pub(super) fn bring_newest_files_back(&mut self, store: StoreId) {
        let Some(host) = self.cluster.hosts.get_mut(&store) else { return };
        if host.copy.as_ref().is_some_and(|copy| copy.state == CopyState::PutBack) {
            host.swap_volume();
            self.schedule(0, Event::Start(store));
        }
        if let Some(host) = self.cluster.hosts.get_mut(&store) {
            host.copy.take_if(|copy| !copy.has_started());
        }
    }
}
