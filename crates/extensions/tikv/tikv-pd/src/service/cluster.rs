//! The calls about members, stores, ids and safe points.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quorate_rpc::Status;
use quorate_tikv_placement::GC_WORKER;
use quorate_tikv_proto::{
    meta_storagepb,
    pdpb::{self, ErrorType, ServiceMode},
};
use quorate_tikv_region::{PLACEMENT_REGION, StoreId};

use super::{
    checked, failed,
    meta::{member_meta, store_meta},
};
use crate::{
    PdError,
    agent::{Core, Lookup, StoreView},
};

/// The time that a call waits for the first heartbeat of a store, which has its address.
const ADDRESS_WAIT: Duration = Duration::from_millis(600);
/// The most ids that one call takes.
const ALLOCATED_IDS_MAX: u32 = 1 << 16;

/// The members, and their leader unless an election takes too long.
pub(super) async fn members(
    core: &Core,
) -> Result<(Vec<pdpb::Member>, Option<pdpb::Member>), PdError> {
    let route = core.route(Lookup::Id(PLACEMENT_REGION)).await?.pop();
    let leader = match route.and_then(|route| route.leader) {
        Some(leader) => store(core, leader.store()).await?,
        None => None,
    };
    let is_listed = |it: &&StoreView| {
        !it.is_removed || leader.as_ref().is_some_and(|leader| leader.info.id == it.info.id)
    };
    let members = core.stores().iter().filter(is_listed).map(|it| member_meta(&it.info)).collect();
    Ok((members, leader.map(|leader| member_meta(&leader.info))))
}

/// A store, which may be a removed one.
pub(super) async fn store(core: &Core, id: StoreId) -> Result<Option<StoreView>, PdError> {
    let is_member = id.is_valid() && core.is_member(id);
    let find = || core.stores().into_iter().find(|store| store.info.id == id);
    match core.wait_for(if is_member { ADDRESS_WAIT } else { Duration::ZERO }, find).await? {
        // The Go client takes a store that is not found for one that is gone for good.
        None if is_member => Err(PdError::Unavailable(format!("store {id} has no address yet"))),
        found => Ok(found),
    }
}

/// The cluster's id is not checked: this call is how a client learns it.
pub(crate) async fn get_members(
    core: &Arc<Core>,
    _: pdpb::GetMembersRequest,
) -> Result<pdpb::GetMembersResponse, Status> {
    // A client may notice the leader's death before this store does. If it were sent back there,
    // the Go client would ask again only after 500 ms, and connect after another 500.
    core.probe_leader().await;
    let (members, leader) = members(core).await?;
    // The Rust client panics on a reply that has neither a leader nor an error.
    let header = match leader {
        Some(_) => checked(core, None)?,
        None => Some(failed(core, ErrorType::Unknown, "no leader".into())),
    };
    Ok(pdpb::GetMembersResponse { header, members, etcd_leader: leader.clone(), leader })
}

pub(crate) async fn get_cluster_info(
    core: &Arc<Core>,
    _: pdpb::GetClusterInfoRequest,
) -> Result<pdpb::GetClusterInfoResponse, Status> {
    Ok(pdpb::GetClusterInfoResponse {
        header: checked(core, None)?,
        service_modes: vec![ServiceMode::PdSvcMode.into()],
        tso_urls: Vec::new(),
    })
}

pub(crate) async fn is_bootstrapped(
    core: &Arc<Core>,
    request: pdpb::IsBootstrappedRequest,
) -> Result<pdpb::IsBootstrappedResponse, Status> {
    // A store opens only once the cluster is bootstrapped.
    let header = checked(core, request.header.as_ref())?;
    Ok(pdpb::IsBootstrappedResponse { header, bootstrapped: true })
}

/// `MetaStorage.Get`, with which clients look for PD's microservices under `/ms/`. There are none,
/// so clients use PD itself. Other keys are etcd's, whose permissions this service would bypass.
pub(crate) async fn find_microservice(
    core: &Arc<Core>,
    request: meta_storagepb::GetRequest,
) -> Result<meta_storagepb::GetResponse, Status> {
    let meta_storagepb::GetRequest { header, key, range_end } = request;
    let cluster_id = header.map_or(0, |header| header.cluster_id);
    checked(core, Some(&pdpb::RequestHeader { cluster_id, ..Default::default() }))?;
    let ends_inside = range_end.is_empty() || range_end.starts_with(b"/ms/") || range_end == "/ms0";
    if !key.starts_with(b"/ms/") || !ends_inside {
        let why = "MetaStorage serves only keys under /ms/: use etcd's API, on a member's port";
        return Err(Status::unimplemented(why));
    }
    let header = Some(meta_storagepb::ResponseHeader { cluster_id: core.config.cluster_id });
    Ok(meta_storagepb::GetResponse { header })
}

/// As in PD, the reply has the last of the consecutive ids.
pub(crate) async fn alloc_id(
    core: &Arc<Core>,
    request: pdpb::AllocIdRequest,
) -> Result<pdpb::AllocIdResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let count = request.count.max(1);
    if count > ALLOCATED_IDS_MAX {
        return Err(Status::invalid_argument(format!("count is at most {ALLOCATED_IDS_MAX}")));
    }
    let id = core.allocate_ids(count).await? + u64::from(count - 1);
    Ok(pdpb::AllocIdResponse { header, id, count })
}

pub(crate) async fn get_store(
    core: &Arc<Core>,
    request: pdpb::GetStoreRequest,
) -> Result<pdpb::GetStoreResponse, Status> {
    let mut header = checked(core, request.header.as_ref())?;
    let found = store(core, StoreId(request.store_id.try_into().unwrap_or(0))).await?;
    if found.is_none() {
        // The Go client matches this text.
        let why = format!("invalid store ID {}, not found", request.store_id);
        header = Some(failed(core, ErrorType::Unknown, why));
    }
    Ok(pdpb::GetStoreResponse { header, store: found.as_ref().map(store_meta) })
}

pub(crate) async fn get_all_stores(
    core: &Arc<Core>,
    request: pdpb::GetAllStoresRequest,
) -> Result<pdpb::GetAllStoresResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let mut stores = core.stores();
    stores.retain(|store| !(store.is_tombstone() && request.exclude_tombstone_stores));
    Ok(pdpb::GetAllStoresResponse { header, stores: stores.iter().map(store_meta).collect() })
}

pub(crate) async fn get_gc_safe_point(
    core: &Arc<Core>,
    request: pdpb::GetGcSafePointRequest,
) -> Result<pdpb::GetGcSafePointResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    Ok(pdpb::GetGcSafePointResponse { header, safe_point: core.safe_points().await?.announced })
}

pub(crate) async fn update_gc_safe_point(
    core: &Arc<Core>,
    request: pdpb::UpdateGcSafePointRequest,
) -> Result<pdpb::UpdateGcSafePointResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let new_safe_point = core.announce(request.safe_point).await?.announced;
    Ok(pdpb::UpdateGcSafePointResponse { header, new_safe_point })
}

/// The reply names the service with the lowest point, or the collector if there is none.
pub(crate) async fn update_service_gc_safe_point(
    core: &Arc<Core>,
    request: pdpb::UpdateServiceGcSafePointRequest,
) -> Result<pdpb::UpdateServiceGcSafePointResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let ttl_s = request.ttl.try_into().unwrap_or(0);
    let now_s = core.unix_seconds();
    let gc = core.hold_safe_point(request.service_id, request.safe_point, ttl_s).await?;
    let (service_id, ttl_s, min_safe_point) = match gc.lowest_service(core.proven_seconds()) {
        Some((service, claim)) => {
            (service.clone(), claim.expires_s.saturating_sub(now_s), claim.point)
        }
        None => (Bytes::from_static(GC_WORKER), u64::MAX, gc.announced),
    };
    let ttl = ttl_s.try_into().unwrap_or(i64::MAX);
    Ok(pdpb::UpdateServiceGcSafePointResponse { header, service_id, ttl, min_safe_point })
}
