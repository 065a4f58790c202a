//! Changes quotas between the acts, and compares their usage with a recount in every copy.

use anyhow::{Result, ensure};
use quorate_etcd_api::{
    backend::{Backend, ServerError},
    handle::kv,
};
use quorate_etcd_kv::{FEATURE_LEVEL_TENANTS, KeyRange, RequestError};
use quorate_etcd_proto::{
    etcdserverpb::{DeleteRangeRequest, PutRequest},
    inspect::Quota,
};

use super::{
    Deployment,
    invariants::{Counter, SITE_PREFIX},
};
use crate::{
    cluster::{judge::Look, usage, workloads::landlord},
    core::world::Judge,
};

/// The prefix whose keys are rewritten and deleted. Only its limits are reached.
const CHURN_PREFIX: &str = "churn/";
/// Each prefix with the greatest limit of bytes that it gets.
const PREFIXES: [(&str, u64); 3] = [(CHURN_PREFIX, 1_000), ("k", 0), (SITE_PREFIX, 0)];
/// The puts to it between two acts.
const CHURN_PUTS: usize = 3;

impl Deployment {
    /// Sets or removes each quota if the feature level allows it, and makes history.
    pub(super) fn change_quotas(&mut self) -> Result<()> {
        if self.expected.floor(Counter::FeatureLevel) >= FEATURE_LEVEL_TENANTS.into() {
            PREFIXES.into_iter().try_for_each(|(prefix, most)| self.change_quota(prefix, most))?;
        }
        for _ in 0..CHURN_PUTS {
            let key = format!("{CHURN_PREFIX}{}", self.rng.below(3)).into();
            let value = vec![0; self.rng.position(200)].into();
            let request = PutRequest { key, value, ..PutRequest::default() };
            self.call("rewrite a key", async |front| {
                match kv::put(front, request.clone()).await {
                    Ok(_) | Err(ServerError::Request(RequestError::NoSpace)) => Ok(()),
                    Err(error) => Err(error.into()),
                }
            })?;
        }
        if self.rng.chance(300_000) {
            let (key, range_end) = KeyRange::of_prefix(CHURN_PREFIX.as_bytes());
            let request = DeleteRangeRequest { key, range_end, prev_kv: false };
            self.call("delete", async |front| Ok(kv::delete_range(front, request.clone()).await?))?;
        }
        Ok(())
    }

    fn change_quota(&mut self, prefix: &'static str, bytes_most: u64) -> Result<()> {
        if self.rng.chance(200_000) {
            self.call("remove a quota", async |front| Ok(landlord::remove(front, prefix).await?))?;
            self.expected.quotas.remove(prefix);
            return Ok(());
        }
        let bytes_max = self.rng.within(0, bytes_most);
        let quota = Quota { prefix: prefix.into(), bytes_max, keys_max: 0 };
        self.call("set a quota", async |front| Ok(landlord::set(front, quota.clone()).await?))?;
        self.expected.quotas.insert(prefix, quota);
        Ok(())
    }

    /// Checks the quotas and their usage at the members and at the standby.
    pub(super) fn check_quotas(&mut self) -> Result<()> {
        for number in self.members.clone().into_iter().chain(self.standby) {
            self.eventually(Judge::Liveness, "count the quotas", |this| {
                let state = this.datacenter.process(number)?.handle().reader();
                let tenants = state.auth().tenants();
                let quotas: Vec<_> = tenants.quotas().filter_map(|usage| usage.quota).collect();
                let are_expected = quotas.iter().eq(this.expected.quotas.values());
                ensure!(are_expected || !tenants.is_in_force(), "m{number} has {quotas:?}");
                let is_counted = usage::compare(number, &state).map_err(Look::into_violation)?;
                ensure!(is_counted, "m{number} is still counting");
                Ok(())
            })?;
        }
        Ok(())
    }
}
