//! A cluster's quotas and rates, and the changes that bring the described ones into force.
//!
//! A description owns only the numbers that it gives. It takes one back when the cluster's record
//! shows that an earlier description gave it, and leaves every other as the operator set it.

use std::collections::BTreeMap;

use quorate_etcd_kv::auth::{AuthChange, Tenants};
use quorate_etcd_proto::inspect::{Quota, Rate, TenantsResponse};

use crate::{Record, Refusal};

/// The two numbers of a quota or a rate. 0 means no limit.
type Pair = [u64; 2];
/// The numbers that a description gives, by prefix or user.
type Described<'a> = BTreeMap<&'a str, [Option<u64>; 2]>;

/// The limits that a cluster has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// Bytes and keys, by prefix.
    quotas: BTreeMap<Vec<u8>, Pair>,
    /// Requests and bytes, by user.
    rates: BTreeMap<String, Pair>,
    /// Whether TiKV's API enforces users and roles.
    pub tikv_auth: bool,
    /// No choice is recorded for it, so the described one must be. Only a backup tells this.
    pub(crate) is_tikv_auth_unset: bool,
}

impl From<TenantsResponse> for Limits {
    fn from(listed: TenantsResponse) -> Self {
        let quotas = listed.quotas.into_iter().filter_map(|it| it.quota);
        let rates = listed.rates.into_iter().filter_map(|it| it.rate);
        let rates = rates.map(|it| (it.user, [it.requests_per_second, it.bytes_per_second]));
        Self {
            quotas: quotas.map(|it| (it.prefix.to_vec(), [it.bytes_max, it.keys_max])).collect(),
            rates: rates.collect(),
            tikv_auth: listed.tikv_auth,
            is_tikv_auth_unset: false,
        }
    }
}

impl From<&Tenants> for Limits {
    fn from(tenants: &Tenants) -> Self {
        let listed = Self::from(TenantsResponse {
            header: None,
            quotas: tenants.quotas().collect(),
            rates: tenants.paces().map(|it| it.usage()).collect(),
            tikv_auth: tenants.tikv_auth(),
        });
        Self { is_tikv_auth_unset: tenants.is_tikv_auth_unset(), ..listed }
    }
}

impl Limits {
    /// Whether `change` leaves one of these numbers without a limit.
    pub fn is_lifted_by(&self, change: &AuthChange) -> bool {
        let lifts = |present: Option<&Pair>, next: Pair| {
            present.into_iter().flatten().zip(next).any(|(was, next)| *was > 0 && next == 0)
        };
        if let AuthChange::QuotaSet(it) = change {
            lifts(self.quotas.get(&it.prefix[..]), [it.bytes_max, it.keys_max])
        } else if let AuthChange::RateSet(it) = change {
            lifts(self.rates.get(&it.user), [it.requests_per_second, it.bytes_per_second])
        } else {
            matches!(change, AuthChange::QuotaRemove(_))
        }
    }

    /// The quotas, by prefix.
    pub(crate) fn quotas(&self) -> impl Iterator<Item = Quota> {
        self.quotas.iter().map(|(prefix, &[bytes_max, keys_max])| Quota {
            prefix: prefix.clone().into(),
            bytes_max,
            keys_max,
        })
    }

    /// The users that have a rate.
    pub(crate) fn rated_users(&self) -> impl Iterator<Item = String> {
        self.rates.iter().filter(|(_, rate)| **rate != [0; 2]).map(|(user, _)| user.clone())
    }

    /// Those of them whose requests are not limited.
    pub(crate) fn users_rated_only_by_bytes(&self) -> impl Iterator<Item = String> {
        let only_bytes = self.rates.iter().filter(|(_, rate)| rate[0] == 0 && rate[1] > 0);
        only_bytes.map(|(user, _)| user.clone())
    }

    /// The deletion of a user takes its rate along.
    pub(crate) fn forget_user(&mut self, name: &str) {
        self.rates.remove(name);
    }

    /// Takes back the numbers that `earlier` gave, and `record` does not.
    pub(crate) fn withdraw(&mut self, earlier: &Record, record: &Record) -> Vec<AuthChange> {
        let mut changes = Vec::new();
        let wanted = quotas(record);
        for (prefix, was) in quotas(earlier) {
            let Some(&present) = self.quotas.get(prefix.as_bytes()) else { continue };
            let next = merged(present, was, wanted.get(prefix));
            if next == [0; 2] {
                self.quotas.remove(prefix.as_bytes());
                changes.push(AuthChange::QuotaRemove(prefix.to_owned().into()));
            } else {
                changes.extend(self.set_quota(prefix, next));
            }
        }
        let wanted = rates(record);
        for (user, was) in rates(earlier) {
            let Some(&present) = self.rates.get(user) else { continue };
            changes.extend(self.set_rate(user, merged(present, was, wanted.get(user))));
        }
        changes
    }

    /// Sets the numbers that `record` gives. Its users must exist.
    pub(crate) fn impose(&mut self, record: &Record) -> Result<Vec<AuthChange>, Refusal> {
        let mut changes = Vec::new();
        for (prefix, wanted) in quotas(record) {
            let own = prefix.as_bytes();
            let present = self.quotas.get(own).copied();
            let overlaps = |it: &&Vec<u8>| it.starts_with(own) || own.starts_with(it);
            if present.is_none()
                && let Some(other) = self.quotas.keys().find(overlaps)
            {
                let other = other.escape_ascii().to_string();
                return Err(Refusal::QuotaOverlaps { described: prefix.to_owned(), other });
            }
            let next = merged(present.unwrap_or_default(), [None; 2], Some(&wanted));
            changes.extend(self.set_quota(prefix, next));
        }
        for (user, wanted) in rates(record) {
            let present = self.rates.get(user).copied().unwrap_or_default();
            changes.extend(self.set_rate(user, merged(present, [None; 2], Some(&wanted))));
        }
        Ok(changes)
    }

    fn set_quota(&mut self, prefix: &str, next: Pair) -> Option<AuthChange> {
        let [bytes_max, keys_max] = next;
        let quota = Quota { prefix: prefix.to_owned().into(), bytes_max, keys_max };
        let present = self.quotas.insert(prefix.into(), next);
        (present != Some(next)).then_some(AuthChange::QuotaSet(quota))
    }

    fn set_rate(&mut self, user: &str, next: Pair) -> Option<AuthChange> {
        let [requests_per_second, bytes_per_second] = next;
        let rate = Rate { user: user.to_owned(), requests_per_second, bytes_per_second };
        let present = self.rates.insert(user.to_owned(), next);
        (present != Some(next)).then_some(AuthChange::RateSet(rate))
    }
}

/// Each number as it is wanted, or else none if it `was` described, or else as it is.
fn merged(present: Pair, was: [Option<u64>; 2], wanted: Option<&[Option<u64>; 2]>) -> Pair {
    let mut next = present;
    for ((next, was), wanted) in next.iter_mut().zip(was).zip(wanted.unwrap_or(&[None; 2])) {
        *next = wanted.or(was.and(Some(0))).unwrap_or(*next);
    }
    next
}

fn quotas(record: &Record) -> Described<'_> {
    let limited = record.tenants.iter().filter(|(_, it)| it.has_quota());
    let numbers = limited.map(|(user, it)| (user, [it.quota_bytes, it.quota_keys]));
    numbers.filter_map(|(user, pair)| Some((record.prefix_of(user)?.as_str(), pair))).collect()
}

fn rates(record: &Record) -> Described<'_> {
    let all = record.tenants.iter();
    let numbers = all.map(|(user, it)| (&**user, [it.requests_per_second, it.bytes_per_second]));
    numbers.filter(|(_, pair)| *pair != [None; 2]).collect()
}
