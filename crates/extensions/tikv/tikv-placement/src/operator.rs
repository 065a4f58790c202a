//! Operators: goals for regions. The next step depends only on the region table, so an order that
//! is lost, repeated or overtaken by an election needs no recovery.

use std::{collections::BTreeSet, fmt, time::Duration};

use bytes::Bytes;
use quorate_tikv_proto::hex;
use quorate_tikv_region::{RegionDescriptor, RegionId, SPLIT_KEYS_MAX, StoreId};
use serde::{Deserialize, Serialize};

use crate::RegionTable;

/// The time for an operator that sends no snapshot.
const QUICK_TIMEOUT: Duration = Duration::from_secs(10);
/// The additional timeout of a split for each key.
const TIMEOUT_PER_KEY: Duration = Duration::from_millis(200);
/// The time for an operator that may send a snapshot.
const MOVE_TIMEOUT: Duration = Duration::from_mins(10);

/// A goal. A new variant goes last.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operator {
    /// A region starts at each of these keys.
    Split(BTreeSet<Bytes>),
    /// One region has absorbed its neighbour.
    Merge {
        /// The region that is absorbed. It moves to the target's stores first.
        source: RegionId,
        /// The source's first key.
        key: Bytes,
        /// The region that stays.
        target: RegionId,
    },
    /// The region has one voter on each of these stores and no other replica.
    Place(RegionId, BTreeSet<StoreId>),
    /// The region's leader is on this store.
    Lead(RegionId, StoreId),
}

/// The next step of an operator. Orders go to the leader of the region that they name first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OperatorStep {
    /// The goal is reached.
    Done,
    /// It can't be reached, for this reason.
    Failed(String),
    /// A report is missing, or a merge has to end.
    Wait,
    /// Split the region at these keys.
    Split(RegionId, Vec<Bytes>),
    /// Have the first region absorb the second.
    Absorb(RegionId, RegionId),
    /// Move the region to these stores.
    Place(RegionId, BTreeSet<StoreId>),
    /// Transfer the region's leadership.
    Lead(RegionId, StoreId),
}

impl Operator {
    /// The operator that merges `source` into `target`.
    pub fn merge(source: &RegionDescriptor, target: RegionId) -> Self {
        Self::Merge { source: source.id, key: source.start.clone(), target }
    }

    /// Its name in PD.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Split(_) => "split-region",
            Self::Merge { .. } => "merge-region",
            Self::Place(..) => "transfer-region",
            Self::Lead(..) => "transfer-leader",
        }
    }

    /// The operator's timeout.
    pub fn timeout(&self) -> Duration {
        match self {
            Self::Split(keys) => {
                QUICK_TIMEOUT + TIMEOUT_PER_KEY * keys.len().try_into().unwrap_or(u32::MAX)
            }
            Self::Lead(..) => QUICK_TIMEOUT,
            Self::Merge { .. } | Self::Place(..) => MOVE_TIMEOUT,
        }
    }

    pub(crate) fn merge_target(&self) -> Option<RegionId> {
        if let Self::Merge { target, .. } = self { Some(*target) } else { None }
    }

    /// The regions that it has yet to change.
    pub fn regions(&self, table: &RegionTable) -> BTreeSet<RegionId> {
        match self {
            Self::Split(keys) => {
                let uncut = |key| table.find(key).filter(|entry| *entry.descriptor.start != *key);
                keys.iter().filter_map(|key| uncut(key)).map(|entry| entry.descriptor.id).collect()
            }
            Self::Merge { source, target, .. } => [*source, *target].into(),
            Self::Place(region, _) | Self::Lead(region, _) => [*region].into(),
        }
    }

    /// The next step, as far as `table` shows.
    pub fn step(&self, table: &RegionTable) -> OperatorStep {
        match self {
            Self::Split(keys) => split_step(keys, table),
            Self::Merge { source, key, target } => merge_step(*source, key, *target, table),
            Self::Place(id, stores) => match table.get(*id) {
                None => gone(*id),
                Some(entry) if is_placed(&entry.descriptor, stores) => OperatorStep::Done,
                Some(_) => OperatorStep::Place(*id, stores.clone()),
            },
            Self::Lead(id, store) => match table.get(*id) {
                None => gone(*id),
                Some(entry) if !entry.descriptor.voter_stores().contains(store) => {
                    OperatorStep::Failed(format!("region {id} has no voter on store {store}"))
                }
                Some(entry) if entry.leader().is_some_and(|it| it.store() == *store) => {
                    OperatorStep::Done
                }
                Some(_) => OperatorStep::Lead(*id, *store),
            },
        }
    }
}

impl fmt::Display for Operator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Split(keys) => {
                f.write_str("split at")?;
                keys.iter().try_for_each(|key| write!(f, " {}", hex::encode(key)))
            }
            Self::Merge { source, target, .. } => write!(f, "merge region {source} into {target}"),
            Self::Place(id, stores) => {
                write!(f, "place region {id} on stores {}", store_list(stores))
            }
            Self::Lead(id, store) => write!(f, "make store {store} lead region {id}"),
        }
    }
}

/// Such as `1 2 4`.
pub(crate) fn store_list(stores: &BTreeSet<StoreId>) -> String {
    stores.iter().map(StoreId::to_string).collect::<Vec<_>>().join(" ")
}

fn gone(region: RegionId) -> OperatorStep {
    OperatorStep::Failed(format!("region {region} not found"))
}

pub(crate) fn is_placed(region: &RegionDescriptor, stores: &BTreeSet<StoreId>) -> bool {
    region.has_only_voters() && region.voter_stores() == *stores
}

fn split_step(keys: &BTreeSet<Bytes>, table: &RegionTable) -> OperatorStep {
    for key in keys {
        let Some(entry) = table.find(key) else { return OperatorStep::Wait };
        let region = &entry.descriptor;
        if region.start != *key {
            let inside = keys.range::<Bytes, _>(key..).take_while(|key| region.contains(key));
            return OperatorStep::Split(region.id, inside.take(SPLIT_KEYS_MAX).cloned().collect());
        }
    }
    OperatorStep::Done
}

fn merge_step(source: RegionId, key: &[u8], target: RegionId, table: &RegionTable) -> OperatorStep {
    let Some(stays) = table.get(target) else { return gone(target) };
    let Some(goes) = table.get(source) else {
        return if stays.descriptor.contains(key) { OperatorStep::Done } else { gone(source) };
    };
    let stores = stays.descriptor.voter_stores();
    if !stays.descriptor.is_adjacent(&goes.descriptor) {
        OperatorStep::Failed(format!("regions {source} and {target} are not adjacent"))
    } else if stays.measured.is_merging || goes.measured.is_merging {
        OperatorStep::Wait
    } else if !stays.descriptor.has_only_voters() {
        OperatorStep::Place(target, stores)
    } else if !is_placed(&goes.descriptor, &stores) {
        OperatorStep::Place(source, stores)
    } else {
        OperatorStep::Absorb(target, source)
    }
}
