//! A cluster's users and roles, as far as a reconciliation reads them.

use std::collections::BTreeMap;

use quorate_etcd_kv::auth::{AuthStore, Privilege};
use quorate_etcd_proto::authpb::Permission;

use crate::{Limits, Record, record::is_reserved};

/// The users and the roles of a running cluster or of a backup.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    /// Whether authentication is on.
    pub is_enabled: bool,
    /// All users. Only root and the declared ones need their roles.
    pub users: BTreeMap<String, Vec<String>>,
    /// At least those that are [always needed](Self::needs_role), and those named like a declared
    /// user.
    pub roles: BTreeMap<String, Vec<Permission>>,
    /// `None` below the feature level of tenants. They need not be read unless the declaration or
    /// [the cluster's record](Self::records_tenants) has tenants.
    pub limits: Option<Limits>,
}

impl Access {
    /// Whether a reconciliation reads this stored role, whatever the declared users are.
    pub fn needs_role(role: &str) -> bool {
        is_reserved(role) || Privilege::of_role(role).is_some()
    }

    /// Whether a record of the cluster with this token has tenants.
    pub fn records_tenants(&self, token: &str) -> bool {
        Record::all_in(self, token).is_ok_and(|all| all.iter().any(Record::has_tenants))
    }

    /// A role that exists if, and only if, the cluster has the feature level of tenants. Every
    /// release answers the question for a role, in every mode, and without asking each member.
    pub fn role_of_tenants_level(&self) -> Option<&'static str> {
        Privilege::ALL.into_iter().map(Privilege::role).find(|it| !self.roles.contains_key(*it))
    }
}

impl From<&AuthStore> for Access {
    fn from(store: &AuthStore) -> Self {
        let user = |name: String| Some((store.user(&name)?.roles.clone(), name));
        let role = |name: String| Some((store.permissions(&name)?, name));
        let users = store.user_names().into_iter().filter_map(user);
        let roles = store.role_names().into_iter().filter_map(role);
        Self {
            is_enabled: store.is_enabled(),
            users: users.map(|(roles, name)| (name, roles)).collect(),
            roles: roles.map(|(permissions, name)| (name, permissions)).collect(),
            limits: store.tenants().is_in_force().then(|| store.tenants().into()),
        }
    }
}
