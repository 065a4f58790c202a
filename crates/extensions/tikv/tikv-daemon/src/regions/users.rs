//! etcd's users and roles, as far as TiKV's API needs them.
//!
//! A member derives a [`UserList`] from its state, and a joined store gets it from a member. Both
//! turn it into a [`Policy`], in which a request finds its rights by one look-up.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use parking_lot::RwLock;
use prost::Message;
use quorate_etcd_api::rate_clock_ns;
use quorate_etcd_kv::auth::{AuthStore, Demand, Pace, Privilege, ROOT, TikvGrant};
use quorate_etcd_proto::{
    authpb::{self, permission::Type},
    inspect::Rate,
};
use quorate_tikv_pd::{ClientRights, Duty, RateLimit, RoleGrants};

/// The users of one auth revision, without passwords or etcd's keys.
#[derive(Clone, PartialEq, Message)]
pub(super) struct UserList {
    #[prost(uint64, tag = "1")]
    pub(super) revision: u64,
    /// Required to be true for open access, so that a missing field closes it.
    #[prost(bool, tag = "2")]
    is_tikv_auth_off: bool,
    #[prost(message, repeated, tag = "3")]
    users: Vec<ListedUser>,
    /// Those that have grants for TiKV's keys, with only these.
    #[prost(message, repeated, tag = "4")]
    roles: Vec<authpb::Role>,
    #[prost(bytes = "bytes", repeated, tag = "5")]
    retired: Vec<Bytes>,
    /// Otherwise every name that is not a user's counts as deleted.
    #[prost(bool, tag = "6")]
    lists_all_retired: bool,
}

#[derive(Clone, PartialEq, Message)]
struct ListedUser {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, repeated, tag = "2")]
    roles: Vec<String>,
    /// Those of its roles that are built in.
    #[prost(string, repeated, tag = "3")]
    built_in: Vec<String>,
    #[prost(message, optional, tag = "4")]
    rate: Option<Rate>,
}

impl UserList {
    pub(super) fn of(auth: &AuthStore) -> Self {
        let tenants = auth.tenants();
        let user = |name: String| {
            let roles = auth.user(&name)?.roles.iter().cloned();
            let (built_in, roles) = roles.partition(|role| auth.is_built_in(role));
            let rate = tenants.pace(&name).map(|pace| pace.rate().clone());
            Some(ListedUser { name, roles, built_in, rate })
        };
        let role = |name: String| {
            let mut key_permission = auth.permissions(&name)?;
            key_permission.retain(|permission| TikvGrant::of(permission).is_some());
            (!key_permission.is_empty()).then(|| authpb::Role { name: name.into(), key_permission })
        };
        Self {
            revision: auth.revision(),
            is_tikv_auth_off: !tenants.tikv_auth(),
            users: auth.user_names().into_iter().filter_map(user).collect(),
            roles: auth.role_names().into_iter().filter_map(role).collect(),
            retired: tenants.retired_names().into_iter().flatten().cloned().collect(),
            lists_all_retired: tenants.retired_names().is_some(),
        }
    }
}

/// What a certificate's common name stands for.
#[derive(Clone, Debug)]
pub(super) enum Standing {
    /// A user with the role `root`.
    Root,
    /// Another user.
    User {
        rights: Arc<ClientRights>,
        /// It has the built-in role for maintenance, which counts for changes in every cluster.
        maintains: bool,
    },
    /// A user that was deleted.
    Retired,
    /// A name that never was a user's, or none.
    Stranger,
}

/// The rights of all names at one auth revision.
#[derive(Debug)]
pub(super) struct Policy {
    pub(super) revision: u64,
    /// The setting `tikv-auth`.
    pub(super) is_enforced: bool,
    names: BTreeMap<Bytes, Standing>,
    /// The standing of every other name.
    others: Standing,
    /// The rights of a stranger while `tikv-auth` is off.
    pub(super) open_rights: Arc<ClientRights>,
}

impl Policy {
    /// `pace` gives the bucket for a user's rate.
    pub(super) fn new(list: UserList, pace: impl Fn(Rate) -> Option<Arc<Pace>>) -> Self {
        let is_enforced = !list.is_tikv_auth_off;
        let roles: BTreeMap<_, _> =
            list.roles.iter().map(|role| (&role.name[..], Arc::new(grants(role)))).collect();
        let user = |user: ListedUser| {
            let has = |privilege: Privilege| user.built_in.iter().any(|it| it == privilege.role());
            let maintains = has(Privilege::Maintenance);
            let duties = [
                (Duty::Monitoring, !is_enforced || !user.built_in.is_empty()),
                (Duty::Maintenance, !is_enforced || maintains),
                (Duty::Backup, has(Privilege::Backup)),
            ];
            let held = user.roles.iter().filter_map(|name| roles.get(name.as_bytes()).cloned());
            let rights = Arc::new(ClientRights {
                grants: is_enforced.then(|| held.collect()),
                duties: duties.into_iter().filter(|it| it.1).map(|it| it.0).collect(),
                rate: user.rate.and_then(&pace).map(|pace| Box::new(UserRate::new(pace)) as _),
            });
            let is_root = user.roles.iter().any(|role| role == ROOT);
            let standing =
                if is_root { Standing::Root } else { Standing::User { rights, maintains } };
            (Bytes::from(user.name), standing)
        };
        let retired = list.retired.into_iter().map(|name| (name, Standing::Retired));
        let duties = vec![Duty::Monitoring, Duty::Maintenance];
        Self {
            revision: list.revision,
            is_enforced,
            // A name that is listed twice is a user's.
            names: retired.chain(list.users.into_iter().map(user)).collect(),
            others: if list.lists_all_retired { Standing::Stranger } else { Standing::Retired },
            open_rights: Arc::new(ClientRights { duties, ..ClientRights::default() }),
        }
    }

    /// The policy of a cluster whose members send no users, and so have no setting.
    pub(super) fn before_tenants() -> Self {
        let list =
            UserList { is_tikv_auth_off: true, lists_all_retired: true, ..UserList::default() };
        Self::new(list, |_| None)
    }

    pub(super) fn standing(&self, name: Option<&str>) -> &Standing {
        let known = |name: &str| self.names.get(name.as_bytes()).unwrap_or(&self.others);
        name.map_or(&Standing::Stranger, known)
    }
}

fn grants(role: &authpb::Role) -> RoleGrants {
    let ranges = |kind: Type| {
        let all = role.key_permission.iter().filter_map(TikvGrant::of);
        let fitting = all.filter(|grant| [kind, Type::Readwrite].contains(&grant.kind));
        fitting.map(|grant| (grant.start, grant.end)).collect()
    };
    RoleGrants { readable: ranges(Type::Read), writable: ranges(Type::Write) }
}

#[derive(Debug)]
struct UserRate {
    calls: Arc<Pace>,
    /// Its unit is a request. It is kept as a rate of bytes, since one call may take many.
    placement: Pace,
}

impl UserRate {
    fn new(calls: Arc<Pace>) -> Self {
        let bytes_per_second = calls.rate().requests_per_second;
        Self { calls, placement: Pace::new(Rate { bytes_per_second, ..Rate::default() }) }
    }
}

impl RateLimit for UserRate {
    fn admit(&self, written_bytes: Option<u64>) -> bool {
        self.calls.admit(rate_clock_ns(), written_bytes.map_or(Demand::Request, Demand::Write))
    }

    fn admit_logged(&self, bytes: u64) -> bool {
        self.calls.admit_logged(rate_clock_ns(), bytes)
    }

    fn admit_placement(&self, requests: u64) -> bool {
        self.placement.admit_logged(rate_clock_ns(), requests)
    }
}

/// A value that is derived from a member's users, once for each state of them.
#[derive(Debug)]
pub(super) struct Derived<T>(RwLock<Option<(Arc<AuthStore>, T)>>);

impl<T: Clone> Derived<T> {
    pub(super) const fn new() -> Self {
        Self(RwLock::new(None))
    }

    pub(super) fn get(&self, auth: &Arc<AuthStore>, derive: impl FnOnce() -> T) -> T {
        let current = |cached: &Option<(Arc<AuthStore>, T)>| {
            cached.as_ref().filter(|(of, _)| Arc::ptr_eq(of, auth)).map(|(_, value)| value.clone())
        };
        if let Some(value) = current(&self.0.read()) {
            return value;
        }
        let mut cached = self.0.write();
        current(&cached).unwrap_or_else(|| cached.insert((Arc::clone(auth), derive())).1.clone())
    }
}

#[cfg(test)]
impl UserList {
    /// Each user has the role of its own name.
    pub(super) fn with_users(is_enforced: bool, users: &[&str], retired: &[&'static str]) -> Self {
        let user = |name: &&str| ListedUser {
            name: (*name).to_owned(),
            roles: vec![(*name).to_owned()],
            ..ListedUser::default()
        };
        Self {
            is_tikv_auth_off: !is_enforced,
            users: users.iter().map(user).collect(),
            retired: retired.iter().copied().map(Bytes::from).collect(),
            lists_all_retired: true,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_split_delays_only_later_work_of_placement() {
        let rate = Rate { requests_per_second: 1, ..Rate::default() };
        let rate = UserRate::new(Arc::new(Pace::new(rate)));
        assert!(rate.admit_placement(100_000) && !rate.admit_placement(1));
        assert!(rate.admit(None));
    }
}
