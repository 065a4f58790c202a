//! The rights that PD's calls need for what their requests name, and their cost under a rate.

use quorate_rpc::{ClientInfo, Status};
use quorate_tikv_placement::{GC_WORKER, TIMESTAMP_COUNT_MAX};
use quorate_tikv_proto::pdpb;
use quorate_tikv_region::RegionId;

use crate::{ClientRights, Duty, PdAgent, StoreAccess, agent::OWN_SERVICES};

/// A request for this many timestamps counts as one under a rate. Smaller requests are free: only
/// large ones can use up the timestamps of a millisecond, which takes PD's clock ahead and so ends
/// the locks of all tenants early.
const TIMESTAMPS_PER_REQUEST: u32 = 256;

/// The request of a method that declares the permission `StoreByRequest`.
pub(crate) trait Guarded: Sync {
    /// Fails with the text of the refusal.
    fn permit(&self, rights: &ClientRights, agent: &PdAgent) -> Result<(), String>;

    /// The number of regions that it makes or moves. Each counts as a request under a rate.
    fn regions(&self) -> usize {
        0
    }
}

pub(crate) async fn check(
    access: &dyn StoreAccess,
    agent: &PdAgent,
    client: &ClientInfo,
    request: &dyn Guarded,
) -> Result<(), Status> {
    let Some(rights) = access.rights(client)? else { return Ok(()) };
    rights.charge_placement(request.regions()).map_err(Status::resource_exhausted)?;
    match request.permit(&rights, agent) {
        Err(why) if !access.is_member(client).await => Err(Status::permission_denied(why)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Charges a call that needs no right.
pub(super) fn charge(
    access: &dyn StoreAccess,
    client: &ClientInfo,
    requests: usize,
) -> Result<(), Status> {
    let Some(rights) = access.rights(client)? else { return Ok(()) };
    rights.charge_placement(requests).map_err(Status::resource_exhausted)
}

pub(crate) fn charge_timestamps(
    access: &dyn StoreAccess,
    client: &ClientInfo,
    request: pdpb::TsoRequest,
) -> Result<pdpb::TsoRequest, Status> {
    match request.count.min(TIMESTAMP_COUNT_MAX) / TIMESTAMPS_PER_REQUEST {
        0 => Ok(request),
        requests => charge(access, client, requests as usize).map(|()| request),
    }
}

/// A service safe point keeps the old versions of all tenants, and any caller that may set one can
/// end that of another.
fn permit_service(rights: &ClientRights, service: &[u8]) -> Result<(), String> {
    if service.starts_with(OWN_SERVICES) {
        let reserved = |why| format!("{why}: the names \"quorate-*\" are those of backups");
        return rights.require(Duty::Backup).map_err(reserved);
    }
    if service != GC_WORKER && rights.has(Duty::Backup) {
        return Ok(());
    }
    rights.require(Duty::Maintenance)
}

impl Guarded for pdpb::UpdateServiceGcSafePointRequest {
    fn permit(&self, rights: &ClientRights, _: &PdAgent) -> Result<(), String> {
        permit_service(rights, &self.service_id)
    }
}

impl Guarded for pdpb::SetGcBarrierRequest {
    fn permit(&self, rights: &ClientRights, _: &PdAgent) -> Result<(), String> {
        permit_service(rights, self.barrier_id.as_bytes())
    }
}

impl Guarded for pdpb::DeleteGcBarrierRequest {
    fn permit(&self, rights: &ClientRights, _: &PdAgent) -> Result<(), String> {
        permit_service(rights, self.barrier_id.as_bytes())
    }
}

impl Guarded for pdpb::SetGlobalGcBarrierRequest {
    fn permit(&self, rights: &ClientRights, _: &PdAgent) -> Result<(), String> {
        permit_service(rights, self.barrier_id.as_bytes())
    }
}

impl Guarded for pdpb::DeleteGlobalGcBarrierRequest {
    fn permit(&self, rights: &ClientRights, _: &PdAgent) -> Result<(), String> {
        permit_service(rights, self.barrier_id.as_bytes())
    }
}

impl Guarded for pdpb::UpdateGcSafePointRequest {
    /// Programs read the safe point by announcing 0.
    fn permit(&self, rights: &ClientRights, _: &PdAgent) -> Result<(), String> {
        if self.safe_point == 0 { Ok(()) } else { rights.require(Duty::Maintenance) }
    }
}

impl Guarded for pdpb::SplitRegionsRequest {
    fn permit(&self, rights: &ClientRights, agent: &PdAgent) -> Result<(), String> {
        rights.require_split(agent, &self.split_keys)
    }

    fn regions(&self) -> usize {
        self.split_keys.len()
    }
}

impl Guarded for pdpb::SplitAndScatterRegionsRequest {
    fn permit(&self, rights: &ClientRights, agent: &PdAgent) -> Result<(), String> {
        rights.require_split(agent, &self.split_keys)
    }

    fn regions(&self) -> usize {
        2 * self.split_keys.len()
    }
}

impl Guarded for pdpb::ScatterRegionRequest {
    /// The Go client splits for a large transaction, and scatters the regions that end at its keys.
    fn permit(&self, rights: &ClientRights, agent: &PdAgent) -> Result<(), String> {
        let is_own = |id: &u64| {
            agent.region_overview(RegionId(*id)).is_some_and(|found| {
                rights.owns_bound(&found.region.start) || rights.owns_bound(&found.region.end)
            })
        };
        let single = self.regions_id.is_empty().then_some(&self.region_id);
        if self.regions_id.iter().chain(single).all(is_own) {
            return Ok(());
        }
        rights.require(Duty::Maintenance)
    }

    fn regions(&self) -> usize {
        self.regions_id.len().max(1)
    }
}
