//! The state machine of all regions: placement's for its region, transactions' for the others.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_engine::{Error, Staged, Table};
use quorate_tikv_region::{PLACEMENT_REGION, RegionDescriptor, RegionId, StoreId};
use quorate_tikv_store::{MachineReply, RegionMachine};
use quorate_tikv_txn::{Injection, KeySpan, TxnCommand};

/// Applies TiKV's and PD's commands.
#[derive(Clone, Copy, Debug)]
pub struct TikvMachine;

impl TikvMachine {
    /// As [`RegionMachine::apply`], with an injected bug.
    pub fn apply_with(
        bugs: Injection,
        region: &RegionDescriptor,
        command: &Bytes,
        state: &mut Staged,
    ) -> Result<MachineReply, Error> {
        if region.id == PLACEMENT_REGION {
            return Ok(Box::new(quorate_tikv_placement::apply(command, state)?));
        }
        let command = TxnCommand::decode(command.clone()).map_err(|error| Error::Backend {
            location: "the log".into(),
            what: error.to_string(),
        })?;
        let mut reply = quorate_tikv_txn::apply_with(bugs, &command, &span_of(region), state)?;
        reply.withhold_if_large(&command);
        Ok(Box::new(reply))
    }
}

impl RegionMachine for TikvMachine {
    fn tables(&self, region: RegionId) -> &'static [Table] {
        if region == PLACEMENT_REGION {
            quorate_tikv_placement::TABLES
        } else {
            quorate_tikv_txn::TABLES
        }
    }

    fn partly_versioned(&self) -> &'static [(Table, u16)] {
        quorate_tikv_txn::PARTLY_VERSIONED
    }

    fn apply(
        &self,
        region: &RegionDescriptor,
        command: &Bytes,
        state: &mut Staged,
    ) -> Result<MachineReply, Error> {
        Self::apply_with(Injection::default(), region, command, state)
    }

    fn prunes_history(&self, region: RegionId, command: &[u8]) -> bool {
        region != PLACEMENT_REGION && TxnCommand::is_encoded_gc(command)
    }

    fn boundary(&self, table: Table, key: &[u8]) -> Vec<u8> {
        quorate_tikv_txn::boundary(table, key)
    }
}

/// The regions with which a cluster on `stores` begins.
pub fn bootstrap_regions(stores: &BTreeSet<StoreId>) -> Vec<RegionDescriptor> {
    let boundaries: Vec<Bytes> =
        quorate_tikv_txn::bootstrap_boundaries().into_iter().map(Bytes::from).collect();
    RegionDescriptor::bootstrap(stores, &boundaries)
}

pub(crate) fn span_of(region: &RegionDescriptor) -> KeySpan {
    KeySpan::new(region.start.clone(), region.end.clone())
}
