//! The port through which a state machine and its clients join a simulation.

use std::sync::Arc;

use bytes::Bytes;
use quorate_tikv_region::StoreId;
use quorate_tikv_store::{RegionMachine, StoreEvent, StoreHandle};

use crate::{Breach, StoreCluster};

/// A state machine, its clients, and the checks of their history.
pub trait StoreWorkload {
    /// The state machine of all stores.
    fn machine(&self) -> Arc<dyn RegionMachine>;

    /// The keys at which placement may split, ascending.
    fn boundaries(&self) -> Vec<Bytes>;

    /// Whether a table file with this content holds the machine's data. Only such files get flipped
    /// bits, since damage in a store's own records stops it permanently.
    fn is_data(&self, file: &[u8]) -> bool;

    /// Called when a store has started, for the first time or after a crash.
    fn started(&mut self, _handle: &StoreHandle) {}

    /// Called with the events that a store reported to its observer in a round.
    fn observe(&mut self, _store: StoreId, _events: &[StoreEvent]) {}

    /// Sends the requests that are due. Called every millisecond while there are faults.
    fn act(&mut self, cluster: &mut StoreCluster);

    /// Collects replies. Called after each round, while the views of that round can be read.
    fn collect(&mut self, cluster: &mut StoreCluster) -> Result<(), Breach>;

    /// Begins a round of requests that reads and writes every key. Without `grows`, no write adds
    /// data.
    fn begin_probes(&mut self, grows: bool);

    /// Sends the requests of that round that are due. Called until it returns `None`, instead of
    /// the number of missing answers and a description of the first.
    fn probe(&mut self, cluster: &mut StoreCluster) -> Option<(usize, String)>;

    /// Sends the final requests to a settled cluster. Called until it returns true: all are served.
    fn finish(&mut self, cluster: &mut StoreCluster) -> bool;

    /// Checks the history.
    fn check(&mut self) -> Result<(), Breach>;
}
