//! The permissions of users with many roles, merged so that a check takes one search.
//!
//! A user's roles are merged at its first check. The result belongs to one state of users and
//! roles: a copy of the state begins without it, and every change drops it.

use std::{
    collections::BTreeMap,
    sync::{
        OnceLock,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;

use super::{AuthStore, Grants, User, spans::Spans};

/// Up to this many roles are searched one by one.
const UNMERGED_ROLES_MAX: usize = 4;
/// The spans that are merged for all users together, at 72 bytes each. The roles of further users
/// are searched one by one.
const MERGED_SPANS_MAX: usize = 200_000;

#[derive(Default)]
pub(super) struct MergedGrants {
    /// Has every user with many roles. `None` for one whose spans would exceed the limit.
    by_user: OnceLock<BTreeMap<Bytes, OnceLock<Option<Grants>>>>,
    spans: AtomicUsize,
}

/// A state is copied in order to be changed.
impl Clone for MergedGrants {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl AuthStore {
    /// All that the roles of `user` grant; `None` if they are to be searched one by one.
    pub(super) fn merged_grants(&self, user: &User) -> Option<&Grants> {
        let has_many = |user: &User| user.record.roles.len() > UNMERGED_ROLES_MAX;
        if !has_many(user) {
            return None;
        }
        let by_user = self.merged.by_user.get_or_init(|| {
            let users = self.users.iter().filter(|(_, user)| has_many(user));
            users.map(|(name, _)| (name.clone(), OnceLock::new())).collect()
        });
        by_user.get(&user.record.name)?.get_or_init(|| self.merge(user)).as_ref()
    }

    fn merge(&self, user: &User) -> Option<Grants> {
        let held = || self.grants_of(user);
        let count: usize = held().map(|it| it.readable.count() + it.writable.count()).sum();
        let fits = |spans: usize| Some(spans + count).filter(|sum| *sum <= MERGED_SPANS_MAX);
        self.merged.spans.try_update(Relaxed, Relaxed, fits).ok()?;
        Some(Grants {
            readable: Spans::union(held().map(|it| &it.readable)),
            writable: Spans::union(held().map(|it| &it.writable)),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_etcd_proto::authpb::{self, Permission};

    use super::{super::Role, *};

    #[test]
    fn merged_spans_of_all_users_are_bounded() {
        let mut store = AuthStore::default();
        let roles: Vec<_> = (0..=UNMERGED_ROLES_MAX).map(|nth| nth.to_string()).collect();
        for name in &roles {
            let readable =
                |nth| Permission { key: format!("{name}/{nth}").into(), ..<_>::default() };
            let key_permission = (0..MERGED_SPANS_MAX / 100).map(readable).collect();
            let record = authpb::Role { name: name.clone().into(), key_permission };
            store.roles.insert(record.name.clone(), Arc::new(Role::new(record, true)));
        }
        for nth in 0..30 {
            let name = Bytes::from(vec![nth]);
            let record =
                authpb::User { name: name.clone(), roles: roles.clone(), ..<_>::default() };
            store.users.insert(name, Arc::new(User { record, tokens_from: 0 }));
        }
        let merged = store.users.values().filter_map(|user| store.merged_grants(user));
        assert_eq!(merged.count(), 100 / roles.len());
    }
}
