//! Finds a call's user and rate and a key's quota quickly, however many tenants there are.
//!
//! The tables are built at their first use. They belong to one state of users and limits: a copy of
//! the state begins without them, and every change drops them.

use std::sync::{Arc, OnceLock};

use quorate_etcd_proto::inspect::Quota;

use super::{AuthStore, Caller, Pace, User};
use crate::quotas::{Gauges, PrefixMap, Prefixed};

#[derive(Default)]
pub(super) struct Lookups {
    /// Ascending by hash.
    users: OnceLock<Vec<HashedUser>>,
    quotas: OnceLock<PrefixMap<(Quota, Arc<Gauges>)>>,
}

struct HashedUser {
    name_hash: u32,
    user: Arc<User>,
    pace: Option<Arc<Pace>>,
}

/// A state is copied in order to be changed.
impl Clone for Lookups {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Prefixed for (Quota, Arc<Gauges>) {
    fn prefix(&self) -> &[u8] {
        &self.0.prefix
    }
}

impl AuthStore {
    /// The rate that the calls of `caller` count against. The holder of a token that has ended must
    /// not use up the rate of its former user, and has none.
    pub fn pace_of(&self, caller: &Caller) -> Option<&Arc<Pace>> {
        let HashedUser { user, pace, .. } = self.hashed_user(caller)?;
        let has_ended = self.is_enabled && caller.revision < user.tokens_from.max(self.tokens_from);
        pace.as_ref().filter(|_| !has_ended)
    }

    /// The user that `caller` names, whether or not its token is valid.
    pub(super) fn user_of(&self, caller: &Caller) -> Option<&User> {
        self.hashed_user(caller).map(|it| &*it.user)
    }

    /// The quota in force whose prefix `key` has.
    pub(crate) fn quota_of_key(&self, key: &[u8]) -> Option<&(Quota, Arc<Gauges>)> {
        let build = || PrefixMap::new(self.tenants.gauged_quotas().cloned().collect());
        let quotas = self.lookups.quotas.get_or_init(build);
        quotas.values().get(quotas.position(key)?)
    }

    fn hashed_user(&self, caller: &Caller) -> Option<&HashedUser> {
        let users = self.lookups.users.get_or_init(|| self.hash_users());
        let name = caller.user.as_bytes();
        let hash = name_hash(name);
        let from_hash = users.get(users.partition_point(|it| it.name_hash < hash)..)?;
        let mut alike = from_hash.iter().take_while(|it| it.name_hash == hash);
        alike.find(|it| *it.user.record.name == *name)
    }

    fn hash_users(&self) -> Vec<HashedUser> {
        let hashed = |user: &Arc<User>| HashedUser {
            name_hash: name_hash(&user.record.name),
            user: Arc::clone(user),
            pace: str::from_utf8(&user.record.name)
                .ok()
                .and_then(|it| self.tenants.pace(it))
                .cloned(),
        };
        let mut users: Vec<_> = self.users.values().map(hashed).collect();
        users.sort_unstable_by_key(|it| it.name_hash);
        users
    }
}

/// Only `root` chooses the names that are in the table, so the hash need not resist attacks.
fn name_hash(name: &[u8]) -> u32 {
    name.iter().fold(0, |hash: u32, byte| hash.wrapping_mul(31).wrapping_add((*byte).into()))
}
