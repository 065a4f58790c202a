//! The key-value state machine.

use std::collections::BTreeSet;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_engine::{Error, Staged, Table, View};
use quorate_tikv_region::{PLACEMENT_REGION, RegionDescriptor, RegionId, codec};
use quorate_tikv_store::{MachineReply, RegionMachine};
use serde::{Deserialize, Serialize};

/// A write to one key. Its reply is a `bool`: whether it took effect.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PairCommand<'a> {
    /// The request's id.
    pub id: u64,
    /// The position in the region's list of tables.
    pub table: usize,
    /// The key.
    pub key: &'a [u8],
    /// The new value. `None` deletes the key.
    pub value: Option<&'a [u8]>,
    /// Whether it is a compare-and-swap.
    pub compares: bool,
    /// The value that a compare-and-swap expects.
    pub expected: Option<&'a [u8]>,
}

impl PairCommand<'_> {
    /// The bytes to propose.
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }
}

/// Applies [`PairCommand`]s. The default keeps no ledger.
#[derive(Debug, Default)]
pub struct PairMachine {
    pub(super) ledger: Option<Mutex<Ledger>>,
}

/// The commands that any replica has been asked to apply. Only the checks read it.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) applied: BTreeSet<u64>,
    /// The first command that was outside its region.
    pub(super) stray: Option<String>,
}

impl RegionMachine for PairMachine {
    fn tables(&self, region: RegionId) -> &'static [Table] {
        if region == PLACEMENT_REGION { &[Table("meta")] } else { &[Table("left"), Table("right")] }
    }

    fn apply(
        &self,
        region: &RegionDescriptor,
        command: &Bytes,
        state: &mut Staged,
    ) -> Result<MachineReply, Error> {
        let refuse = |what: String| Error::Backend { location: "a command".into(), what };
        let command: PairCommand<'_> =
            codec::decode(command).map_err(|it| refuse(it.to_string()))?;
        let table = self.tables(region.id).get(command.table);
        let table = *table.ok_or_else(|| refuse("it names no table".into()))?;
        if let Some(mut ledger) = self.ledger.as_ref().map(Mutex::lock) {
            ledger.applied.insert(command.id);
            if region.has_range() && !region.contains(command.key) {
                let key = command.key.escape_ascii();
                ledger.stray.get_or_insert_with(|| format!("{key} was written in {region:?}"));
            }
        }
        if command.compares && state.get(table, command.key)?.as_deref() != command.expected {
            return Ok(Box::new(false));
        }
        match command.value {
            Some(value) => state.put(table, command.key, value),
            None => state.delete(table, command.key),
        }
        Ok(Box::new(true))
    }

    /// Keys that differ only behind an `@` are versions of one key.
    fn boundary(&self, _: Table, key: &[u8]) -> Vec<u8> {
        key.iter().copied().take_while(|byte| *byte != b'@').collect()
    }
}
