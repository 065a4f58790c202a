//! The records that keep tenants apart: quotas of prefixes, rates of users, the names of deleted
//! users, and whether TiKV's API enforces roles.
//!
//! They are rows of etcd's bucket `auth`, so backups, archives and standbys carry them with the
//! users, and etcd ignores them. A restore can therefore put them into a cluster of any feature
//! level. Below [`FEATURE_LEVEL_TENANTS`] they have no effect, since an older member would not
//! obey.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use bytes::Bytes;
use prost::Message;
use quorate_engine::{Staged, View};
use quorate_etcd_proto::inspect::{Quota, QuotaUsage, Rate};

use super::{AuthError, AuthStore, Pace, ROOT, tikv_auth::has_opted_out};
use crate::{
    Error, FEATURE_LEVEL_NET_QUOTAS, FEATURE_LEVEL_TENANTS, FEATURE_LEVEL_TIKV_AUTH,
    quotas::{Gauges, quota_bytes_with_history},
    schema::{self, AUTH, TENANT_ROWS},
};

/// The most quotas of a cluster.
pub const QUOTAS_MAX: usize = 10_000;
/// The longest prefix of a quota.
pub const QUOTA_PREFIX_BYTES_MAX: usize = 1_024;
/// The bytes of deleted users' names that are kept. Beyond them, every name that is not a user's
/// counts as deleted.
const RETIRED_BYTES_MAX: usize = 256 << 10;

const QUOTA: &[u8] = b"quota/";
const RATE: &[u8] = b"rate/";
const RETIRED: &[u8] = b"retired/";
const TIKV_AUTH: &[u8] = b"tikv-auth";
/// No user has this name, so its record stands for all names.
const EVERY_NAME: &[u8] = b"";

/// The tenants' records in one applied state.
#[derive(Clone, Debug, Default)]
pub struct Tenants {
    is_in_force: bool,
    judges_net_change: bool,
    /// No prefix begins with another.
    quotas: Arc<BTreeMap<Bytes, (Quota, Arc<Gauges>)>>,
    /// The number of them that have a limit. The others only measure.
    limiting_quotas: usize,
    rates: Arc<BTreeMap<Bytes, Arc<Pace>>>,
    retired: Arc<BTreeSet<Bytes>>,
    tikv_auth: bool,
    /// An operator has turned `tikv-auth` off at some time, so it has no default.
    has_opted_out: bool,
    defaults_to_tikv_auth: bool,
}

impl Tenants {
    /// Whether the feature level lets these records count.
    pub fn is_in_force(&self) -> bool {
        self.is_in_force
    }

    /// Whether the cluster has reached [`FEATURE_LEVEL_NET_QUOTAS`].
    pub fn judges_net_change(&self) -> bool {
        self.judges_net_change
    }

    /// The limit on a prefix's live keys and old versions together, if its quota has `bytes_max`.
    pub fn bytes_max_with_history(&self, bytes_max: u64) -> u64 {
        if self.judges_net_change { quota_bytes_with_history(bytes_max) } else { bytes_max }
    }

    /// Whether any quota or rate is in force.
    pub fn has_limits(&self) -> bool {
        self.is_in_force && !(self.quotas.is_empty() && self.rates.is_empty())
    }

    /// Whether a principal may hold only its share of a member's resources. A quota that only
    /// measures its prefix does not cause that.
    pub fn divides_resources(&self) -> bool {
        self.is_in_force && (self.limiting_quotas > 0 || !self.rates.is_empty())
    }

    /// Whether records exist that the feature level keeps from counting.
    pub fn is_dormant(&self) -> bool {
        !self.is_in_force && (self.tikv_auth || !self.quotas.is_empty() || !self.rates.is_empty())
    }

    /// The quotas in force by prefix, with the newest usage that the store has published.
    pub fn quotas(&self) -> impl Iterator<Item = QuotaUsage> {
        self.gauged_quotas().map(usage)
    }

    /// The same for the quota with exactly this prefix.
    pub fn quota(&self, prefix: &[u8]) -> Option<QuotaUsage> {
        self.quotas.get(prefix).filter(|_| self.is_in_force).map(usage)
    }

    /// The rates in force, by user.
    pub fn paces(&self) -> impl Iterator<Item = &Arc<Pace>> {
        self.rates.values().filter(|_| self.is_in_force)
    }

    /// The rate of `user`, if it has one in force.
    pub fn pace(&self, user: &str) -> Option<&Arc<Pace>> {
        self.rates.get(user.as_bytes()).filter(|_| self.is_in_force)
    }

    /// Whether TiKV's API enforces users and roles. No command depends on it, so it also protects
    /// a cluster that was restored at a lower feature level.
    pub fn tikv_auth(&self) -> bool {
        self.tikv_auth || (self.defaults_to_tikv_auth && !self.has_opted_out)
    }

    /// Whether no choice is recorded for `tikv-auth`, so that the feature level decides.
    pub fn is_tikv_auth_unset(&self) -> bool {
        !self.tikv_auth && !self.has_opted_out
    }

    /// The names of the deleted users that were not added again; `None` once there were too many
    /// to keep.
    pub fn retired_names(&self) -> Option<impl Iterator<Item = &Bytes>> {
        (!self.retired.contains(EVERY_NAME)).then(|| self.retired.iter())
    }

    pub(crate) fn gauged_quotas(&self) -> impl Iterator<Item = &(Quota, Arc<Gauges>)> {
        self.quotas.values().filter(|_| self.is_in_force)
    }

    pub(super) fn load(view: &dyn View) -> Result<Self, Error> {
        let mut tenants = Self { has_opted_out: has_opted_out(view)?, ..Self::default() };
        for (key, value) in TENANT_ROWS.read(view)? {
            let malformed = |_| schema::malformed(AUTH, "record of a tenant", &key);
            let name = key.strip_prefix(TENANT_ROWS.prefix).unwrap_or_default();
            if name.starts_with(QUOTA) {
                let quota = Quota::decode(&*value).map_err(malformed)?;
                tenants.insert_quota(quota);
            } else if name.starts_with(RATE) {
                tenants.insert_rate(Rate::decode(&*value).map_err(malformed)?);
            } else if let Some(user) = name.strip_prefix(RETIRED) {
                Arc::make_mut(&mut tenants.retired).insert(Bytes::copy_from_slice(user));
            } else if name == TIKV_AUTH {
                tenants.tikv_auth = true;
            }
        }
        Ok(tenants)
    }

    pub(super) fn note_level(&mut self, level: u8) {
        self.is_in_force |= level >= FEATURE_LEVEL_TENANTS;
        self.judges_net_change |= level >= FEATURE_LEVEL_NET_QUOTAS;
        self.defaults_to_tikv_auth |= level >= FEATURE_LEVEL_TIKV_AUTH;
    }

    pub(super) fn set_quota(&mut self, staged: &mut Staged, quota: Quota) -> Result<(), AuthError> {
        let prefix = &quota.prefix[..];
        if !(1..=QUOTA_PREFIX_BYTES_MAX).contains(&prefix.len()) {
            return Err(AuthError::QuotaPrefix);
        }
        if !self.quotas.contains_key(prefix) {
            if self.overlaps(prefix) {
                return Err(AuthError::QuotaOverlaps);
            }
            if self.quotas.len() >= QUOTAS_MAX {
                return Err(AuthError::TooManyQuotas);
            }
        }
        staged.put(AUTH, row(QUOTA, prefix), quota.encode_to_vec());
        self.insert_quota(quota);
        Ok(())
    }

    pub(super) fn remove_quota(
        &mut self,
        staged: &mut Staged,
        prefix: &[u8],
    ) -> Result<(), AuthError> {
        let removed = Arc::make_mut(&mut self.quotas).remove(prefix);
        self.limiting_quotas -= limiting(&removed.ok_or(AuthError::QuotaNotFound)?.0);
        staged.delete(AUTH, row(QUOTA, prefix));
        Ok(())
    }

    pub(super) fn set_tikv_auth(&mut self, staged: &mut Staged, is_on: bool) {
        self.tikv_auth = is_on;
        if is_on {
            staged.put(AUTH, row(TIKV_AUTH, b""), [1]);
        } else {
            staged.delete(AUTH, row(TIKV_AUTH, b""));
        }
    }

    /// Records that `user` was deleted, and removes its rate.
    pub(super) fn retire(&mut self, staged: &mut Staged, user: &[u8]) {
        self.remove_rate(staged, user);
        let kept_bytes: usize = self.retired.iter().map(Bytes::len).sum();
        let name = if kept_bytes + user.len() <= RETIRED_BYTES_MAX { user } else { EVERY_NAME };
        staged.put(AUTH, row(RETIRED, name), [1]);
        Arc::make_mut(&mut self.retired).insert(Bytes::copy_from_slice(name));
    }

    /// Forgets the deletion of a user that is added again.
    pub(super) fn reinstate(&mut self, staged: &mut Staged, user: &[u8]) {
        if self.is_in_force && self.retired.contains(user) {
            Arc::make_mut(&mut self.retired).remove(user);
            staged.delete(AUTH, row(RETIRED, user));
        }
    }

    /// Prefixes that do not overlap each other can overlap a new one only as its neighbours.
    fn overlaps(&self, prefix: &[u8]) -> bool {
        let keys = |range| self.quotas.range::<[u8], _>(range).map(|(known, _)| known);
        let before = keys((Bound::Unbounded, Bound::Excluded(prefix))).next_back();
        let after = keys((Bound::Excluded(prefix), Bound::Unbounded)).next();
        before.is_some_and(|it| prefix.starts_with(it))
            || after.is_some_and(|it| it.starts_with(prefix))
    }

    /// A prefix keeps its usage when its limits change.
    fn insert_quota(&mut self, quota: Quota) {
        let gauges = self.quotas.get(&quota.prefix).map(|(_, gauges)| Arc::clone(gauges));
        let prefix = quota.prefix.clone();
        self.limiting_quotas += limiting(&quota);
        let quotas = Arc::make_mut(&mut self.quotas);
        let replaced = quotas.insert(prefix, (quota, gauges.unwrap_or_default()));
        self.limiting_quotas -= replaced.map_or(0, |(quota, _)| limiting(&quota));
    }

    fn insert_rate(&mut self, rate: Rate) {
        let user = Bytes::from(rate.user.clone());
        Arc::make_mut(&mut self.rates).insert(user, Arc::new(Pace::new(rate)));
    }

    fn remove_rate(&mut self, staged: &mut Staged, user: &[u8]) {
        if Arc::make_mut(&mut self.rates).remove(user).is_some() {
            staged.delete(AUTH, row(RATE, user));
        }
    }
}

impl AuthStore {
    /// The quotas, rates and other records of tenants.
    pub fn tenants(&self) -> &Tenants {
        &self.tenants
    }

    /// Follows a change of the setting [`TIKV_AUTH_SETTING`](crate::TIKV_AUTH_SETTING).
    pub(crate) fn reload_tikv_opt_out(&mut self, view: &dyn View) -> Result<(), Error> {
        self.tenants.has_opted_out = has_opted_out(view)?;
        Ok(())
    }

    /// Whether `name` was a user, and is none now.
    pub fn is_retired(&self, name: &str) -> bool {
        let retired = &self.tenants.retired;
        !self.users.contains_key(name.as_bytes())
            && (retired.contains(name.as_bytes()) || retired.contains(EVERY_NAME))
    }

    pub(super) fn set_rate(&mut self, staged: &mut Staged, rate: Rate) -> Result<(), AuthError> {
        if !self.users.contains_key(rate.user.as_bytes()) {
            return Err(AuthError::UserNotFound);
        }
        if rate.requests_per_second == 0 && rate.bytes_per_second == 0 {
            self.tenants.remove_rate(staged, rate.user.as_bytes());
        } else if rate.user == ROOT {
            return Err(AuthError::RootHasNoRate);
        } else {
            staged.put(AUTH, row(RATE, rate.user.as_bytes()), rate.encode_to_vec());
            self.tenants.insert_rate(rate);
        }
        Ok(())
    }
}

fn limiting(quota: &Quota) -> usize {
    usize::from(quota.bytes_max > 0 || quota.keys_max > 0)
}

fn usage((quota, gauges): &(Quota, Arc<Gauges>)) -> QuotaUsage {
    gauges.usage(quota)
}

fn row(kind: &[u8], name: &[u8]) -> Vec<u8> {
    [TENANT_ROWS.prefix, kind, name].concat()
}

#[cfg(test)]
mod tests {
    use quorate_engine::{Engine, MemoryEngine};

    use super::*;

    fn staged() -> Staged {
        Staged::new(MemoryEngine::new().view().unwrap())
    }

    #[test]
    fn quotas_are_bounded_and_never_overlap() {
        let mut staged = staged();
        let mut tenants = Tenants::default();
        let mut set = |prefix: &str| {
            let quota = Quota { prefix: prefix.to_owned().into(), ..Quota::default() };
            tenants.set_quota(&mut staged, quota).err()
        };
        let longest = "x".repeat(QUOTA_PREFIX_BYTES_MAX);
        assert_eq!(["/a/", "/a/", "/a0", &longest].map(&mut set), [None; 4]);
        assert_eq!(["/a", "/a/b", "/"].map(&mut set), [Some(AuthError::QuotaOverlaps); 3]);
        assert_eq!(["", &format!("y{longest}")].map(&mut set), [Some(AuthError::QuotaPrefix); 2]);
        assert!((3..QUOTAS_MAX).all(|number| set(&format!("{number:05}")).is_none()));
        assert_eq!([set("/b/"), set("/a/")], [Some(AuthError::TooManyQuotas), None]);
    }

    #[test]
    fn quota_that_only_measures_divides_nothing() {
        let mut staged = staged();
        let mut tenants = Tenants::default();
        tenants.note_level(FEATURE_LEVEL_TENANTS);
        for (bytes_max, keys_max) in [(0, 0), (1, 0), (0, 1), (0, 0), (1, 1)] {
            let quota = Quota { prefix: "/a/".into(), bytes_max, keys_max };
            tenants.set_quota(&mut staged, quota).unwrap();
            assert_eq!(tenants.divides_resources(), bytes_max + keys_max > 0);
        }
        assert!(!Tenants::load(&staged).unwrap().divides_resources(), "below its level");
        tenants.remove_quota(&mut staged, b"/a/").unwrap();
        assert!(!tenants.divides_resources());
        tenants.insert_rate(Rate { user: "ann".into(), ..Rate::default() });
        assert!(tenants.divides_resources());
    }

    #[test]
    fn beyond_the_limit_every_unknown_name_counts_as_retired() {
        let mut staged = staged();
        let mut store = AuthStore::default();
        store.tenants.retire(&mut staged, &vec![b'x'; RETIRED_BYTES_MAX - 3]);
        store.tenants.retire(&mut staged, b"ann");
        assert_eq!(["ann", "bob"].map(|name| store.is_retired(name)), [true, false]);
        assert_eq!(store.tenants.retired_names().unwrap().count(), 2);
        store.tenants.retire(&mut staged, b"c");
        store.tenants = Tenants::load(&staged).unwrap();
        assert!(store.is_retired("bob") && store.tenants.retired_names().is_none());
    }
}
