//! The port through which a state machine and its clients join a simulation.

use std::sync::Arc;

use bytes::Bytes;
use quorate_tikv_region::StoreId;
use quorate_tikv_store::{RegionMachine, StoreEvent, StoreHandle};

use crate::{Breach, StoreCluster};

/// A state machine, its clients, and the checks of what they saw.
pub trait StoreWorkload {
    /// The state machine of all stores.
    fn machine(&self) -> Arc<dyn RegionMachine>;

    /// The keys at which placement may split, ascending.
    fn boundaries(&self) -> Vec<Bytes>;

    /// Whether a table file with this content holds the machine's data. Only those get flipped
    /// bits, since damage in a store's own records stops it for good.
    fn is_data(&self, file: &[u8]) -> bool;

    /// A store has started, for the first time or after a crash.
    fn started(&mut self, _handle: &StoreHandle) {}

    /// What a store told its observer in a round.
    fn observe(&mut self, _store: StoreId, _events: &[StoreEvent]) {}

    /// Makes the requests that are due. Called every millisecond until the faults end.
    fn act(&mut self, cluster: &mut StoreCluster);

    /// Takes in answers. Called after each round, while the views of that round can be read.
    fn collect(&mut self, cluster: &mut StoreCluster) -> Result<(), Breach>;

    /// Makes the last requests of a settled cluster. Called until it says that all are served.
    fn finish(&mut self, cluster: &mut StoreCluster) -> bool;

    /// Checks the history.
    fn check(&mut self) -> Result<(), Breach>;
}
