//! Quorate's own requests about tenants: the quotas of prefixes and the rates of users.

use std::time::Duration;

use quorate_etcd_kv::{
    FEATURE_LEVEL_TENANTS, KeyRange,
    auth::{AuthChange, Privilege, Right},
};
use quorate_etcd_proto::inspect::{
    Quota, QuotaUsage, TenantChange, TenantsRequest, TenantsResponse, tenant_change::Change,
};

use crate::{backend::ServerError, front::Front};

/// How often a call that sets a quota looks whether its prefix is counted.
const COUNT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Lists the limits that the caller may see, with their use at this member.
///
/// # Errors
/// Those of a read barrier; the caller is refused.
pub async fn list(front: &Front, request: TenantsRequest) -> Result<TenantsResponse, ServerError> {
    front.wait_until_readable(request.serializable).await?;
    let reader = front.permitted(|_| Ok(()))?;
    let access = reader.access(front.caller.as_ref())?;
    let sees_all = access.privilege(Privilege::Monitoring).is_ok();
    let is_own = |usage: &QuotaUsage| {
        let prefix = usage.quota.as_ref().map_or(&[][..], |quota| &quota.prefix);
        let (key, range_end) = KeyRange::of_prefix(prefix);
        [Right::Read, Right::Write]
            .iter()
            .any(|right| access.keys(*right, &key, &range_end).is_ok())
    };
    let tenants = reader.auth().tenants();
    let paces = tenants.paces().filter(|pace| sees_all || pace.rate().user == front.user());
    Ok(TenantsResponse {
        header: Some(front.header_at(reader.revision())),
        quotas: tenants.quotas().filter(|usage| sees_all || is_own(usage)).collect(),
        rates: paces.map(|pace| pace.usage()).collect(),
        tikv_auth: tenants.tikv_auth(),
    })
}

/// Changes one limit, and lists all of them.
///
/// # Errors
/// The feature level is too low; those of a proposal.
pub async fn change(front: &Front, request: TenantChange) -> Result<TenantsResponse, ServerError> {
    let change = match request.change {
        Some(Change::SetQuota(quota)) => AuthChange::QuotaSet(quota),
        Some(Change::RemoveQuota(prefix)) => AuthChange::QuotaRemove(prefix),
        Some(Change::SetRate(rate)) => AuthChange::RateSet(rate),
        Some(Change::TikvAuth(is_on)) => AuthChange::TikvAuth(is_on),
        None => return Err(ServerError::Refused("this change of a limit is not known".into())),
    };
    front.audit(format_args!("{change:?}"));
    front.wait_until_readable(false).await?;
    if !front.permitted(|access| access.root())?.auth().tenants().is_in_force() {
        return Err(ServerError::Refused(format!(
            "the limits of tenants need feature level {FEATURE_LEVEL_TENANTS}: upgrade all members, \
             and run `quorate ctl upgrade finalize {FEATURE_LEVEL_TENANTS}`. With --consensus bft \
             they are not available"
        )));
    }
    if let AuthChange::QuotaSet(quota) = &change {
        count_first(front, quota).await?;
    } else if change == AuthChange::TikvAuth(false) {
        super::tikv_auth::opt_out(front).await?;
    }
    front.propose_auth_change(change).await?;
    list(front, TenantsRequest { serializable: true }).await.map_err(ServerError::after_apply)
}

/// Has the members count a prefix in the background before any write is judged by its usage.
async fn count_first(front: &Front, quota: &Quota) -> Result<(), ServerError> {
    let usage = || front.backend.reader().auth().tenants().quota(&quota.prefix);
    if usage().is_none() {
        let unlimited = Quota { prefix: quota.prefix.clone(), ..Quota::default() };
        front.propose(AuthChange::QuotaSet(unlimited).into()).await?;
    }
    while usage().is_some_and(|usage| !usage.is_counted) {
        tokio::time::sleep(COUNT_POLL_INTERVAL).await;
    }
    Ok(())
}
