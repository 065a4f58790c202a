//! The store's own rows in its engine. They change in the same batch as the data they describe.

use std::{collections::BTreeMap, ops::ControlFlow};

use quorate_engine::{ALL_KEYS, Batch, Direction, Table, View};
use quorate_raft::{EntryId, Index};
use quorate_tikv_region::{RegionDescriptor, RegionId, RegionState, ReplicaId, codec};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{StoreError, StoreIdentity};

quorate_engine::replicated_tables! {
    /// The store's own tables. Damage in them costs the whole store.
    pub(crate) const TABLES;
    /// The declarations of a store's own rows.
    pub const REPLICATED;

    const IDENTITY = "store.identity" {
        /// One row: the [`StoreIdentity`].
        OWN_IDENTITY = b"" =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Copied;
    }

    const REPLICAS = "store.replicas" {
        /// A [`ReplicaRecord`] for each replica, by region id, big endian.
        REPLICA_RECORDS = b"" =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Raised;
    }

    pub(crate) const APPLIED = "store.applied" {
        /// Each replica's last applied entry. Unlike its record, it changes with every batch.
        APPLIED_ENTRIES = b"" =>
            backup: Rebuilt, archive: Rebuilt, standby: Dropped, recovery: Raised;
    }

    const TOMBSTONES = "store.tombstones" {
        /// A [`Tombstone`] for each region that has left the store.
        DEPARTED_REGIONS = b"" =>
            backup: Dropped, archive: Dropped, standby: Dropped, recovery: Copied;
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaRecord {
    pub(crate) replica: ReplicaId,
    pub(crate) state: RegionState,
    /// The index at which a split or snapshot last gave the replica its data.
    pub(crate) installed: Index,
}

/// The permanent record of a region that has left the store.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Tombstone {
    /// This replica and all earlier ones are gone. A later one may come.
    Removed { replica: ReplicaId, last_known: RegionDescriptor },
    /// The region no longer exists.
    Merged,
}

impl Tombstone {
    /// Whether this store's `replica` must never exist again.
    pub(crate) fn covers(&self, replica: ReplicaId) -> bool {
        match self {
            Self::Removed { replica: removed, .. } => replica <= *removed,
            Self::Merged => true,
        }
    }
}

pub(crate) fn put_identity(batch: &mut Batch, identity: StoreIdentity) {
    batch.put(IDENTITY, key(RegionId(0)), codec::encode(&identity));
}

pub(crate) fn put_replica(batch: &mut Batch, record: &ReplicaRecord, applied: EntryId) {
    let region = record.state.descriptor.id;
    batch.put(REPLICAS, key(region), codec::encode(record));
    put_applied(batch, region, applied);
}

pub(crate) fn put_applied(batch: &mut Batch, region: RegionId, applied: EntryId) {
    batch.put(APPLIED, key(region), codec::encode(&applied));
}

pub(crate) fn put_tombstone(batch: &mut Batch, region: RegionId, tombstone: &Tombstone) {
    batch.delete(REPLICAS, key(region));
    batch.delete(APPLIED, key(region));
    batch.put(TOMBSTONES, key(region), codec::encode(tombstone));
}

pub(crate) fn identity(view: &dyn View) -> Result<Option<StoreIdentity>, StoreError> {
    get(view, IDENTITY, RegionId(0))
}

pub(crate) fn tombstone(
    view: &dyn View,
    region: RegionId,
) -> Result<Option<Tombstone>, StoreError> {
    get(view, TOMBSTONES, region)
}

/// The highest id of a region that a store has, or has ever had.
pub fn last_region(view: &dyn View) -> Result<u64, quorate_engine::Error> {
    let mut last = 0;
    for table in [REPLICAS, TOMBSTONES] {
        view.scan(table, ALL_KEYS, Direction::Reverse, &mut |key, _| {
            last = key.first_chunk().copied().map_or(0, u64::from_be_bytes).max(last);
            ControlFlow::Break(())
        })?;
    }
    Ok(last)
}

/// All replicas with their last applied entries.
pub(crate) fn replicas(view: &dyn View) -> Result<Vec<(ReplicaRecord, EntryId)>, StoreError> {
    let mut applied: BTreeMap<RegionId, EntryId> = rows(view, APPLIED)?.into_iter().collect();
    let join = |(region, record): (RegionId, ReplicaRecord)| {
        let applied = applied.remove(&region);
        let missing = || StoreError::of_region(region, "its applied index is missing");
        Ok((record, applied.ok_or_else(missing)?))
    };
    rows(view, REPLICAS)?.into_iter().map(join).collect()
}

fn key(region: RegionId) -> [u8; 8] {
    region.0.to_be_bytes()
}

fn get<T: DeserializeOwned>(
    view: &dyn View,
    table: Table,
    region: RegionId,
) -> Result<Option<T>, StoreError> {
    view.get(table, &key(region))?.map(|value| decode(table, region, &value)).transpose()
}

fn rows<T: DeserializeOwned>(
    view: &dyn View,
    table: Table,
) -> Result<Vec<(RegionId, T)>, StoreError> {
    let mut rows = Vec::new();
    view.scan(table, ALL_KEYS, Direction::Forward, &mut |key, value| {
        let region = RegionId(key.first_chunk().copied().map_or(0, u64::from_be_bytes));
        rows.push(decode(table, region, value).map(|value| (region, value)));
        ControlFlow::Continue(())
    })?;
    rows.into_iter().collect()
}

fn decode<T: DeserializeOwned>(
    table: Table,
    region: RegionId,
    value: &[u8],
) -> Result<T, StoreError> {
    codec::decode(value).map_err(|error| {
        StoreError::of_region(region, format!("its row in {} can't be read: {error}", table.0))
    })
}
