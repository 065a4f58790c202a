//! Sets, changes and removes the quotas of the prefixes that the other clients write.
//!
//! It proposes limits at once, where the API first waits for a count. So a write often meets a
//! member that is still counting.

use quorate_check::Outcome;
use quorate_etcd_api::{
    Front,
    backend::ServerError,
    handle::{auth, tenants},
};
use quorate_etcd_kv::{
    RequestError,
    auth::{AuthChange, AuthError},
};
use quorate_etcd_proto::inspect::{Quota, TenantChange, tenant_change::Change};

use super::{Heard, Who, Workload};
use crate::cluster::{
    call::{Answer, Ask},
    history::{History, REGISTER_PREFIX},
    plan::{SECOND, one_of},
};

const PREFIXES: [&str; 5] = ["k", REGISTER_PREFIX, "lease", "list", "large"];
/// The longest pause between two changes.
const PAUSE_NS: u64 = 2 * SECOND;

/// Changes quotas.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Landlord {
    /// Whether a removal has shown that the cluster has the feature level of quotas.
    has_level: bool,
}

impl Workload for Landlord {
    fn ask(&mut self, who: &mut Who, _: u64) -> Ask {
        let prefix = who.rng.pick(&PREFIXES).copied().unwrap_or_default();
        if !self.has_level || who.rng.chance(200_000) {
            return Ask::RemoveQuota(prefix);
        }
        let bytes_max = one_of(&mut who.rng, &[0, 0, 500, 2_000]);
        let keys_max = one_of(&mut who.rng, &[0, 0, 1, 4]);
        Ask::SetQuota(Quota { prefix: prefix.into(), bytes_max, keys_max })
    }

    fn hear(&mut self, who: &mut Who, heard: &Heard<'_>, _: &mut History) -> Option<u64> {
        self.has_level |= matches!(heard.outcome, Outcome::Ok(Answer::Permitted(true)));
        Some(heard.now + who.rng.below(PAUSE_NS) + 1)
    }
}

/// Sets a quota. The cluster must have the feature level of quotas.
pub(in crate::cluster) async fn set(front: &Front, quota: Quota) -> Result<Answer, ServerError> {
    auth::change(front, AuthChange::QuotaSet(quota)).await.map(|_| Answer::Done)
}

/// Removes a quota if it exists, and returns whether the feature level permits that.
pub(in crate::cluster) async fn remove(
    front: &Front,
    prefix: &'static str,
) -> Result<Answer, ServerError> {
    let request = TenantChange { change: Some(Change::RemoveQuota(prefix.into())) };
    match tenants::change(front, request).await {
        Ok(_) | Err(ServerError::Request(RequestError::Auth(AuthError::QuotaNotFound))) => {
            Ok(Answer::Permitted(true))
        }
        Err(ServerError::Refused(_)) => Ok(Answer::Permitted(false)),
        Err(error) => Err(error),
    }
}
