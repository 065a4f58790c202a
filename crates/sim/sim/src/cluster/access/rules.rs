//! A model of users, roles and grants: its access decisions, and the changes between its states.
//!
//! The model takes its data from an applied state, and shares no decision with the product's code.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_etcd_kv::auth::{AuthStore, ROOT};
use quorate_etcd_proto::authpb::{Permission, permission::Type};

use crate::rng::Rng;

/// The users other than root, which are added and deleted.
pub(super) const USERS: [&str; 2] = ["alice", "bob"];
/// The roles other than root.
const ROLES: [&str; 2] = ["one", "two"];
/// The key ranges that are granted, each identified by its keys' first letter. Other clients write
/// to both.
pub(super) const PREFIXES: [u8; 2] = *b"kr";

/// The permission that a call needs while authentication is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// A certificate with any name but that of a deleted user.
    Name,
    /// The `root` role.
    Root,
    Read(u8),
    Write(u8),
}

/// A change of the rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Enable(bool),
    AddUser(&'static str),
    DeleteUser(&'static str),
    AddRole(&'static str),
    DeleteRole(&'static str),
    GrantRole { user: &'static str, role: &'static str },
    RevokeRole { user: &'static str, role: &'static str },
    Grant { role: &'static str, prefix: u8, kind: Type },
    Revoke { role: &'static str, prefix: u8 },
}

/// The rules of one applied state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Rules {
    pub(super) is_enabled: bool,
    /// The roles of each user.
    users: BTreeMap<String, Vec<String>>,
    /// The deleted users that the cluster remembers, at a feature level at which that counts.
    retired: Vec<Bytes>,
    /// Each role's permission for each prefix.
    roles: BTreeMap<String, BTreeMap<u8, Type>>,
}

impl Rules {
    pub(super) fn of(store: &AuthStore) -> Self {
        let user = |name: String| Some((name.clone(), store.user(&name)?.roles.clone()));
        let grant = |one: &Permission| Some((*one.key.first()?, one.perm_type()));
        let role = |name: String| {
            let grants = store.permissions(&name)?.iter().filter_map(grant).collect();
            Some((name, grants))
        };
        let tenants = store.tenants();
        let retired = tenants.retired_names().filter(|_| tenants.is_in_force());
        Self {
            is_enabled: store.is_enabled(),
            retired: retired.into_iter().flatten().cloned().collect(),
            users: store.user_names().into_iter().filter_map(user).collect(),
            roles: store.role_names().into_iter().filter_map(role).collect(),
        }
    }

    /// Whether a caller has the permission that a call needs; `None` is anonymous.
    pub(super) fn allows(&self, user: Option<&str>, need: Need) -> bool {
        let Some(user) = user.filter(|_| self.is_enabled) else { return !self.is_enabled };
        let is_granted = |prefix, kind| {
            let mut roles = self.users.get(user).into_iter().flatten();
            roles.any(|role| {
                self.grant(role, prefix).is_some_and(|it| it == kind || it == Type::Readwrite)
            })
        };
        self.has_role(user, ROOT)
            || match need {
                Need::Name => {
                    self.users.contains_key(user) || !self.retired.iter().any(|it| it == user)
                }
                Need::Root => false,
                Need::Read(prefix) => is_granted(prefix, Type::Read),
                Need::Write(prefix) => is_granted(prefix, Type::Write),
            }
    }

    /// Whether the rules reflect `change`.
    pub(super) fn shows(&self, change: Change) -> bool {
        match change {
            Change::Enable(is_enabled) => self.is_enabled == is_enabled,
            Change::AddUser(user) => self.users.contains_key(user),
            Change::DeleteUser(user) => !self.users.contains_key(user),
            Change::AddRole(role) => self.roles.contains_key(role),
            Change::DeleteRole(role) => {
                !self.roles.contains_key(role) && !USERS.iter().any(|it| self.has_role(it, role))
            }
            Change::GrantRole { user, role } => self.has_role(user, role),
            Change::RevokeRole { user, role } => !self.has_role(user, role),
            Change::Grant { role, prefix, kind } => self.grant(role, prefix) == Some(kind),
            Change::Revoke { role, prefix } => self.grant(role, prefix).is_none(),
        }
    }

    /// A change that makes a difference to these rules. Root keeps its role: all other clients call
    /// as root.
    pub(super) fn draw_change(&self, rng: &mut Rng) -> Change {
        let user = rng.pick(&USERS).copied().unwrap_or(ROOT);
        let role = rng.pick(&ROLES).copied().unwrap_or(ROOT);
        let prefix = rng.pick(&PREFIXES).copied().unwrap_or_default();
        let kind = rng.pick(&[Type::Read, Type::Write, Type::Readwrite]).copied();
        let missing = [
            Change::AddUser(ROOT),
            Change::GrantRole { user: ROOT, role: ROOT },
            Change::AddUser(user),
            Change::AddRole(role),
        ];
        if let Some(change) = missing.into_iter().find(|change| !self.shows(*change)) {
            return change;
        }
        let toggle = |role| {
            let grant = Change::GrantRole { user, role };
            if self.shows(grant) { Change::RevokeRole { user, role } } else { grant }
        };
        match rng.below(100) {
            0..50 if !self.is_enabled => Change::Enable(true),
            0..8 => Change::Enable(false),
            8..12 => Change::DeleteUser(user),
            12..15 => Change::DeleteRole(role),
            15..35 => toggle(ROOT),
            35..60 => toggle(role),
            60..80 if self.grant(role, prefix).is_some() => Change::Revoke { role, prefix },
            _ => Change::Grant { role, prefix, kind: kind.unwrap_or_default() },
        }
    }

    fn has_role(&self, user: &str, role: &str) -> bool {
        self.users.get(user).is_some_and(|roles| roles.iter().any(|held| held == role))
    }

    fn grant(&self, role: &str, prefix: u8) -> Option<Type> {
        self.roles.get(role)?.get(&prefix).copied()
    }
}

/// `key` and `range_end` of a prefix.
pub(super) fn key_range(prefix: u8) -> (Bytes, Bytes) {
    (vec![prefix].into(), vec![prefix + 1].into())
}

#[cfg(test)]
impl Rules {
    /// Authentication is on, and alice has these roles, of which "one" may read `k`.
    pub(super) fn with_alice(roles: &[&str]) -> Self {
        Self {
            retired: Vec::new(),
            is_enabled: true,
            users: [("alice".into(), roles.iter().map(|role| (*role).into()).collect())].into(),
            roles: [("one".into(), [(b'k', Type::Read)].into())].into(),
        }
    }
}
