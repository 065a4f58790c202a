//! Finds a call's rate and a key's quota quickly, however many tenants there are.
//!
//! The tables are built at their first use. They belong to one state of users and limits: a copy of
//! the state begins without them, and every change drops them.

use std::sync::{Arc, OnceLock};

use quorate_etcd_proto::inspect::Quota;

use super::{AuthStore, Caller, Pace};
use crate::quotas::{Gauges, PrefixMap, Prefixed};

#[derive(Default)]
pub(super) struct LimitIndex {
    /// Ascending by hash.
    paces: OnceLock<Vec<PacedUser>>,
    quotas: OnceLock<PrefixMap<(Quota, Arc<Gauges>)>>,
}

struct PacedUser {
    name_hash: u32,
    /// The user's tokens of earlier revisions have ended.
    tokens_from: u64,
    pace: Arc<Pace>,
}

/// A state is copied in order to be changed.
impl Clone for LimitIndex {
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
        let users = self.limit_index.paces.get_or_init(|| self.paced_users());
        let hash = name_hash(&caller.user);
        let from_hash = users.get(users.partition_point(|it| it.name_hash < hash)..)?;
        let mut alike = from_hash.iter().take_while(|it| it.name_hash == hash);
        let user = alike.find(|it| it.pace.rate().user == caller.user)?;
        let has_ended = self.is_enabled && caller.revision < user.tokens_from;
        (!has_ended).then_some(&user.pace)
    }

    /// The quota in force whose prefix `key` has.
    pub(crate) fn quota_of_key(&self, key: &[u8]) -> Option<&(Quota, Arc<Gauges>)> {
        let build = || PrefixMap::new(self.tenants.gauged_quotas().cloned().collect());
        let quotas = self.limit_index.quotas.get_or_init(build);
        quotas.values().get(quotas.position(key)?)
    }

    fn paced_users(&self) -> Vec<PacedUser> {
        let paced = |pace: &Arc<Pace>| {
            let name = &pace.rate().user;
            let own_from = self.users.get(name.as_bytes()).map_or(0, |user| user.tokens_from);
            PacedUser {
                name_hash: name_hash(name),
                tokens_from: own_from.max(self.tokens_from),
                pace: Arc::clone(pace),
            }
        };
        let mut users: Vec<_> = self.tenants.paces().map(paced).collect();
        users.sort_unstable_by_key(|it| it.name_hash);
        users
    }
}

/// Only `root` chooses the names that are in the table, so the hash need not resist attacks.
fn name_hash(name: &str) -> u32 {
    name.bytes().fold(0, |hash: u32, byte| hash.wrapping_mul(31).wrapping_add(byte.into()))
}
