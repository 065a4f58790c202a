//! Snapshots: a region's range, streamed from a view on one store into new files on another.
//!
//! ```text
//! sender                          receiver
//!   SnapshotOffer  ------------->   no overlap, room for a transfer?
//!                  <-------------   Next(1) | Done | Later
//!   SnapshotChunk  ------------->   a job adds it to the files
//!                  <-------------   Next(n + 1)
//!   the last chunk ------------->   checked again; one step clears the range, adds the files,
//!                  <-------------   Done              writes the record and removes absorbed regions
//! ```
//!
//! The sender repeats its last message until it is answered, but not while that is still on the
//! link. A transfer does not survive a restart.
//!
//! A transfer is *slow* while it has waited for the other store for an election timeout. It then
//! holds its slot, and its range, only against further transfers with that store. So an ill store
//! delays no repair among the others.

mod install;
mod pace;
mod reader;
mod receiver;
mod sender;

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::Mono;
use quorate_tikv_region::{RegionId, ReplicaId, StoreId};

pub(crate) use self::reader::{RangeReader, put_pair, take_pair};
use self::{receiver::Incoming, sender::Outgoing};
use crate::{RegionStore, coordinator::nanos};

/// The snapshots that a store sends and receives.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    /// Replicas that need a snapshot from this store, each with the time of the next attempt.
    wanted: BTreeMap<(RegionId, ReplicaId), Mono>,
    /// The same, by time.
    queue: BTreeSet<(Mono, (RegionId, ReplicaId))>,
    /// By transfer number.
    outgoing: BTreeMap<u64, Outgoing>,
    /// By sender and transfer number.
    incoming: BTreeMap<(StoreId, u64), Incoming>,
    /// The time at which the snapshot rate has paid for all chunks so far.
    paid_until: Option<Mono>,
}

impl Transfers {
    pub(crate) fn needs_ticks(&self) -> bool {
        !(self.wanted.is_empty() && self.outgoing.is_empty() && self.incoming.is_empty())
    }

    /// Sets the time of a replica's next attempt. `None`: there is none.
    fn plan(&mut self, replica: (RegionId, ReplicaId), at: Option<Mono>) {
        if let Some(earlier) = self.wanted.remove(&replica) {
            self.queue.remove(&(earlier, replica));
        }
        self.wanted.extend(at.map(|at| (replica, at)));
        self.queue.extend(at.map(|at| (at, replica)));
    }

    pub(crate) fn is_sending(&self, region: RegionId) -> bool {
        self.outgoing.values().any(|transfer| transfer.region == region)
    }
}

impl RegionStore {
    pub(crate) fn tick_transfers(&mut self) {
        let now = self.now;
        let renewed = now.after(nanos(self.config.transfer_timeout));
        self.transfers.incoming.retain(|(from, _), transfer| {
            // The next chunk is among the bytes that are arriving, or behind them.
            if self.env.network.is_receiving(*from) {
                transfer.deadline = renewed;
            }
            transfer.deadline > now
        });
        self.tick_senders();
    }

    /// The region has left this store.
    pub(crate) fn drop_transfers_of(&mut self, region: RegionId) {
        self.transfers.outgoing.retain(|_, transfer| transfer.region != region);
    }

    /// The connection to a store is lost. Its transfers make room for others.
    pub(crate) fn drop_transfers_with(&mut self, store: StoreId) {
        self.transfers.incoming.retain(|(from, _), _| *from != store);
        self.transfers.outgoing.retain(|_, transfer| transfer.to.store() != store);
    }
}
