//! PD's newer calls for garbage collection, on the same safe points as the older ones.
//!
//! The announced point is both the transaction safe point and the GC safe point, since stores
//! resolve the locks below it themselves. A barrier is a service safe point. All keyspaces share
//! them, which PD calls unified GC.

use std::sync::Arc;

use bytes::Bytes;
use quorate_rpc::Status;
use quorate_tikv_placement::{GC_WORKER, SafePoints};
use quorate_tikv_proto::{
    keyspacepb::KeyspaceState,
    pdpb::{self, GcBarrierInfo, GcState, KeyspaceScope, keyspace_scope::Keyspace},
};

use super::{checked, keyspaces};
use crate::agent::Core;

/// The scope of clients that use no keyspace.
const NULL_KEYSPACE: u32 = u32::MAX;
/// Begins the service name of a global barrier, so that the two kinds have separate ids.
const GLOBAL_PREFIX: &str = "global:";

#[derive(Clone, Copy, PartialEq, Eq)]
enum BarrierKind {
    Scoped,
    Global,
}

impl BarrierKind {
    fn service(self, id: &str) -> Result<Bytes, Status> {
        if id.is_empty() || id.as_bytes() == GC_WORKER || id.starts_with(GLOBAL_PREFIX) {
            return Err(Status::invalid_argument(format!(
                "barrier_id must not be empty, be gc_worker or begin with {GLOBAL_PREFIX:?}"
            )));
        }
        Ok([if self == Self::Global { GLOBAL_PREFIX } else { "" }, id].concat().into())
    }

    /// The live barriers of this kind. `i64::MAX` seconds mean for ever.
    fn list(self, core: &Core, gc: &SafePoints) -> Vec<GcBarrierInfo> {
        let proven_s = core.proven_seconds();
        let now_s = core.unix_seconds();
        let live =
            gc.services.iter().filter(|(name, it)| *name != GC_WORKER && it.expires_s > proven_s);
        let barriers = live.filter_map(|(name, claim)| {
            let global = name.strip_prefix(GLOBAL_PREFIX.as_bytes());
            let left = |end: i64| end.saturating_sub_unsigned(now_s).max(0);
            (global.is_some() == (self == Self::Global)).then(|| GcBarrierInfo {
                barrier_id: String::from_utf8_lossy(global.unwrap_or(name)).into_owned(),
                barrier_ts: claim.point,
                ttl_seconds: claim.expires_s.try_into().map_or(i64::MAX, left),
            })
        });
        barriers.collect()
    }

    async fn set(self, core: &Arc<Core>, barrier: GcBarrierInfo) -> Result<GcBarrierInfo, Status> {
        let ttl_s = u64::try_from(barrier.ttl_seconds).ok().filter(|it| *it > 0);
        let ttl_s = ttl_s.ok_or_else(|| Status::invalid_argument("ttl_seconds must be above 0"))?;
        let service = self.service(&barrier.barrier_id)?;
        let point = barrier.barrier_ts;
        let announced = core.hold_safe_point(service, point, ttl_s).await?.announced;
        if point < announced {
            // Programs match PD's name of this error.
            return Err(Status::failed_precondition(format!(
                "ErrGCBarrierTSBehindTxnSafePoint: the safe point {announced} has passed {point}"
            )));
        }
        Ok(barrier)
    }

    async fn delete(self, core: &Arc<Core>, id: &str) -> Result<Option<GcBarrierInfo>, Status> {
        let service = self.service(id)?;
        let before = core.safe_points().await?;
        core.hold_safe_point(service, 0, 0).await?;
        Ok(self.list(core, &before).into_iter().find(|it| it.barrier_id == id))
    }
}

fn keyspace_of(scope: Option<KeyspaceScope>) -> Result<u32, Status> {
    match scope.map(|scope| scope.keyspace) {
        None => Ok(NULL_KEYSPACE),
        // Before the id became part of a `oneof`, clients left out a 0.
        Some(None) => Ok(0),
        Some(Some(Keyspace::KeyspaceId(id))) => Ok(id),
        Some(Some(Keyspace::KeyspaceIdentity(_))) => {
            Err(Status::invalid_argument("keyspace_identity is for API V3, which is not served"))
        }
    }
}

/// A client that collects its own keyspace must not end the history of the others.
fn require_whole_cluster(scope: Option<KeyspaceScope>) -> Result<(), Status> {
    match keyspace_of(scope)? {
        NULL_KEYSPACE => Ok(()),
        id => Err(Status::invalid_argument(format!(
            "keyspace {id} shares the cluster's safe point: advance that without a keyspace_scope, \
             or leave it to tikv-gc-life-time"
        ))),
    }
}

fn state(keyspace: u32, gc: &SafePoints, gc_barriers: Vec<GcBarrierInfo>) -> GcState {
    GcState {
        keyspace_scope: Some(KeyspaceScope { keyspace: Some(Keyspace::KeyspaceId(keyspace)) }),
        is_keyspace_level_gc: false,
        txn_safe_point: gc.announced,
        gc_safe_point: gc.announced,
        gc_barriers,
    }
}

pub(crate) async fn get(
    core: &Arc<Core>,
    request: pdpb::GetGcStateRequest,
) -> Result<pdpb::GetGcStateResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    keyspace_of(request.keyspace_scope)?;
    let gc = core.safe_points().await?;
    let scoped = (!request.exclude_gc_barriers).then(|| BarrierKind::Scoped.list(core, &gc));
    let global = request.include_global_gc_barriers.then(|| BarrierKind::Global.list(core, &gc));
    Ok(pdpb::GetGcStateResponse {
        header,
        gc_state: Some(state(NULL_KEYSPACE, &gc, scoped.unwrap_or_default())),
        global_gc_barriers: global.map(|barriers| pdpb::GlobalGcBarriersInfo { barriers }),
    })
}

pub(crate) async fn get_all(
    core: &Arc<Core>,
    request: pdpb::GetAllKeyspacesGcStatesRequest,
) -> Result<pdpb::GetAllKeyspacesGcStatesResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let keyspaces = keyspaces::list(core, 0, 0).await?;
    let gc = core.safe_points().await?;
    let list = |kind: BarrierKind, is_excluded| {
        if is_excluded { Vec::new() } else { kind.list(core, &gc) }
    };
    let whole = state(NULL_KEYSPACE, &gc, list(BarrierKind::Scoped, request.exclude_gc_barriers));
    let enabled = keyspaces.iter().filter(|it| it.state() == KeyspaceState::Enabled);
    Ok(pdpb::GetAllKeyspacesGcStatesResponse {
        header,
        gc_states: enabled.map(|it| state(it.id, &gc, Vec::new())).chain([whole]).collect(),
        global_gc_barriers: list(BarrierKind::Global, request.exclude_global_gc_barriers),
    })
}

/// Unlike PD, it accepts a target below the safe point, which may have advanced by itself.
pub(crate) async fn advance_txn_safe_point(
    core: &Arc<Core>,
    request: pdpb::AdvanceTxnSafePointRequest,
) -> Result<pdpb::AdvanceTxnSafePointResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let target = request.target;
    require_whole_cluster(request.keyspace_scope)?;
    let old = core.safe_points().await?;
    // An older collector's claim never expires. This call is its successor's.
    if old.services.get(GC_WORKER).is_some_and(|claim| claim.point < target) {
        core.check_past("safe point", target).await?;
        core.hold_safe_point(GC_WORKER.into(), 0, 0).await?;
    }
    let new = core.announce(target).await?;
    let blocker = new.lowest_service(core.proven_seconds()).filter(|_| new.announced < target);
    let blocker = blocker
        .map(|(name, claim)| format!("barrier \"{}\" at {}", name.escape_ascii(), claim.point));
    Ok(pdpb::AdvanceTxnSafePointResponse {
        header,
        old_txn_safe_point: old.announced,
        new_txn_safe_point: new.announced,
        blocker_description: blocker.unwrap_or_default(),
    })
}

/// The GC safe point has advanced with the transaction safe point, so only the check is left.
pub(crate) async fn advance_gc_safe_point(
    core: &Arc<Core>,
    request: pdpb::AdvanceGcSafePointRequest,
) -> Result<pdpb::AdvanceGcSafePointResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let target = request.target;
    require_whole_cluster(request.keyspace_scope)?;
    let point = core.safe_points().await?.announced;
    if target > point {
        return Err(Status::failed_precondition(format!(
            "{target} is above the transaction safe point {point}: call AdvanceTxnSafePoint first"
        )));
    }
    Ok(pdpb::AdvanceGcSafePointResponse {
        header,
        old_gc_safe_point: point,
        new_gc_safe_point: point,
    })
}

pub(crate) async fn set_barrier(
    core: &Arc<Core>,
    request: pdpb::SetGcBarrierRequest,
) -> Result<pdpb::SetGcBarrierResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    keyspace_of(request.keyspace_scope)?;
    let pdpb::SetGcBarrierRequest { barrier_id, barrier_ts, ttl_seconds, .. } = request;
    let set = BarrierKind::Scoped.set(core, GcBarrierInfo { barrier_id, barrier_ts, ttl_seconds });
    Ok(pdpb::SetGcBarrierResponse { header, new_barrier_info: Some(set.await?) })
}

pub(crate) async fn delete_barrier(
    core: &Arc<Core>,
    request: pdpb::DeleteGcBarrierRequest,
) -> Result<pdpb::DeleteGcBarrierResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    keyspace_of(request.keyspace_scope)?;
    let deleted_barrier_info = BarrierKind::Scoped.delete(core, &request.barrier_id).await?;
    Ok(pdpb::DeleteGcBarrierResponse { header, deleted_barrier_info })
}

pub(crate) async fn set_global_barrier(
    core: &Arc<Core>,
    request: pdpb::SetGlobalGcBarrierRequest,
) -> Result<pdpb::SetGcBarrierResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let pdpb::SetGlobalGcBarrierRequest { barrier_id, barrier_ts, ttl_seconds, .. } = request;
    let set = BarrierKind::Global.set(core, GcBarrierInfo { barrier_id, barrier_ts, ttl_seconds });
    Ok(pdpb::SetGcBarrierResponse { header, new_barrier_info: Some(set.await?) })
}

pub(crate) async fn delete_global_barrier(
    core: &Arc<Core>,
    request: pdpb::DeleteGlobalGcBarrierRequest,
) -> Result<pdpb::DeleteGcBarrierResponse, Status> {
    let header = checked(core, request.header.as_ref())?;
    let deleted_barrier_info = BarrierKind::Global.delete(core, &request.barrier_id).await?;
    Ok(pdpb::DeleteGcBarrierResponse { header, deleted_barrier_info })
}
