//! `POST /pd/api/v1/operators`: PD's operators by name. Unlike PD's, the answer waits for the
//! result.

use std::{collections::BTreeSet, sync::Arc};

use quorate_tikv_placement::Operator;
use quorate_tikv_region::{RegionId, StoreId};
use serde::Deserialize;

use super::json::from_hex;
use crate::{PdError, agent::Core, config::is_fixed_boundary};

/// The request's body.
#[derive(Debug, Deserialize)]
#[serde(tag = "name", rename_all = "kebab-case", deny_unknown_fields)]
pub(super) enum OperatorRequest {
    /// The keys are boundaries in hexadecimal. Without a region they may lie anywhere.
    SplitRegion {
        region_id: Option<RegionId>,
        keys: Vec<String>,
        /// Says how to find a key, so it has no effect beside `keys`.
        #[serde(rename = "policy")]
        _policy: Option<String>,
    },
    MergeRegion {
        source_region_id: RegionId,
        target_region_id: RegionId,
    },
    TransferLeader {
        region_id: RegionId,
        to_store_id: StoreId,
    },
    TransferRegion {
        region_id: RegionId,
        to_store_ids: Vec<StoreId>,
    },
    TransferPeer {
        region_id: RegionId,
        from_store_id: StoreId,
        to_store_id: StoreId,
    },
    AddPeer {
        region_id: RegionId,
        store_id: StoreId,
    },
    RemovePeer {
        region_id: RegionId,
        store_id: StoreId,
    },
}

pub(super) async fn carry_out(
    core: &Arc<Core>,
    request: OperatorRequest,
    is_forced: bool,
) -> Result<(), PdError> {
    let operator = match request {
        OperatorRequest::SplitRegion { region_id, keys, .. } => {
            let keys = keys.iter().map(|key| from_hex(key)).collect::<Result<Vec<_>, _>>()?;
            return match region_id {
                Some(region) => core.split_region(region, keys).await.map(drop),
                None => core.split(&keys).await,
            };
        }
        OperatorRequest::MergeRegion { source_region_id, target_region_id } => {
            merge(core, source_region_id, target_region_id).await?
        }
        OperatorRequest::TransferLeader { region_id, to_store_id } => {
            core.descriptor(region_id).await?;
            Operator::Lead(region_id, to_store_id)
        }
        OperatorRequest::TransferRegion { region_id, to_store_ids } => {
            core.descriptor(region_id).await?;
            let mut stores = BTreeSet::new();
            if let Some(store) = to_store_ids.into_iter().find(|store| !stores.insert(*store)) {
                return Err(PdError::Invalid(format!("store {store} is named twice")));
            }
            place(core, region_id, stores)?
        }
        OperatorRequest::TransferPeer { region_id, from_store_id, to_store_id } => {
            change_peers(core, region_id, Some(from_store_id), Some(to_store_id)).await?
        }
        OperatorRequest::AddPeer { region_id, store_id } => {
            change_peers(core, region_id, None, Some(store_id)).await?
        }
        OperatorRequest::RemovePeer { region_id, store_id } => {
            change_peers(core, region_id, Some(store_id), None).await?
        }
    };
    core.operate_as(operator, is_forced).await
}

async fn merge(core: &Core, source: RegionId, target: RegionId) -> Result<Operator, PdError> {
    let goes = core.descriptor(source).await?;
    let stays = core.descriptor(target).await?;
    let why = if !goes.is_adjacent(&stays) {
        "are not adjacent"
    } else if is_fixed_boundary(Ord::max(&goes.start, &stays.start)) {
        "meet at a boundary that clients rely on"
    } else {
        return Ok(Operator::merge(&goes, target));
    };
    Err(PdError::Invalid(format!("regions {source} and {target} {why}")))
}

async fn change_peers(
    core: &Core,
    region: RegionId,
    from: Option<StoreId>,
    to: Option<StoreId>,
) -> Result<Operator, PdError> {
    let descriptor = core.descriptor(region).await?;
    let mut stores = descriptor.voter_stores();
    if let Some(from) = from.filter(|store| descriptor.replica_on(*store).is_none()) {
        return Err(PdError::Invalid(format!("region {region} has no peer on store {from}")));
    }
    if let Some(to) = to.filter(|store| !stores.insert(*store)) {
        return Err(PdError::Invalid(format!("region {region} already has a peer on store {to}")));
    }
    stores.retain(|store| Some(*store) != from);
    place(core, region, stores)
}

fn place(core: &Core, region: RegionId, stores: BTreeSet<StoreId>) -> Result<Operator, PdError> {
    if stores.is_empty() {
        return Err(PdError::Invalid(format!("region {region} needs at least one peer")));
    }
    if let Some(store) = stores.iter().find(|store| !core.is_member(**store)) {
        return Err(PdError::Invalid(format!("store {store} not found")));
    }
    Ok(Operator::Place(region, stores))
}
