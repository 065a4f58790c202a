//! A cluster's users and roles, as far as a reconciliation reads them.

use quorate_etcd_kv::auth::AuthStore;
use quorate_etcd_proto::authpb::Permission;
use quorate_sorted::SortedMap;

/// The users and the roles of a running cluster or of a backup.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    /// Whether authentication is on.
    pub is_enabled: bool,
    /// All users. Only root and the declared ones need their roles.
    pub users: SortedMap<String, Vec<String>>,
    /// At least the [reserved role](crate::RECORD_ROLE) and those named like a declared user.
    pub roles: SortedMap<String, Vec<Permission>>,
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
        }
    }
}
