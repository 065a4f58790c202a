//! The rights that PD's calls need for what their requests name.

use quorate_rpc::{ClientInfo, Status};
use quorate_tikv_placement::GC_WORKER;
use quorate_tikv_proto::pdpb;
use quorate_tikv_region::RegionId;

use crate::{ClientRights, Duty, PdAgent, StoreAccess, agent::OWN_SERVICES};

/// The request of a method that declares the permission `StoreByRequest`.
pub(super) trait Guarded: Sync {
    /// Fails with the text of the refusal.
    fn permit(&self, rights: &ClientRights, agent: &PdAgent) -> Result<(), String>;
}

pub(super) async fn check(
    access: &dyn StoreAccess,
    agent: &PdAgent,
    client: &ClientInfo,
    request: &dyn Guarded,
) -> Result<(), Status> {
    let Some(rights) = access.rights(client)? else { return Ok(()) };
    match request.permit(&rights, agent) {
        Err(why) if !access.is_member(client).await => Err(Status::permission_denied(why)),
        Ok(()) | Err(_) => Ok(()),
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
    fn permit(&self, rights: &ClientRights, _: &PdAgent) -> Result<(), String> {
        rights.require_bounds(&self.split_keys)
    }
}

impl Guarded for pdpb::SplitAndScatterRegionsRequest {
    fn permit(&self, rights: &ClientRights, _: &PdAgent) -> Result<(), String> {
        rights.require_bounds(&self.split_keys)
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
}
