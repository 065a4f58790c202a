//! Users, roles and permissions: replicated state, and the rules that follow from it.
//!
//! An [`AuthStore`] belongs to one applied state, so a read is authorized against the state that it
//! sees, and a write at its position in the log. An [`AuthChange`] changes it, and [`Access`]
//! checks the permissions of one [`Caller`]. It does no cryptography: passwords arrive as hashes,
//! and callers are already authenticated.
//!
//! Invariants:
//! - while authentication is on, the user `root` exists and has the role `root`;
//! - a token becomes invalid when the password that it was issued for changes, and when
//!   authentication is turned off.
//!
//! Source: etcd `server/auth/store.go`, `server/etcdserver/apply/auth.go`.

mod access;
mod change;
mod etcd_access;
mod lookups;
mod merged;
mod pace;
mod privilege;
mod spans;
mod steps;
mod stored;
mod tenants;
mod tikv_auth;
mod tikv_grant;

use std::{collections::BTreeMap, fmt, sync::Arc};

pub use access::{Access, Right};
use bytes::Bytes;
pub use change::{AUTH_BYTES_MAX, AuthChange, AuthCommand};
pub(crate) use etcd_access::EtcdAccess;
use lookups::Lookups;
use merged::MergedGrants;
pub use pace::{Demand, Pace, WriteCharge};
pub use privilege::Privilege;
use quorate_etcd_proto::authpb::{self, Permission, permission::Type};
use spans::Spans;
pub use tenants::{QUOTA_PREFIX_BYTES_MAX, QUOTAS_MAX, Tenants};
pub use tikv_auth::{NAMED_CLIENTS_MAX, tikv_opt_out};
pub use tikv_grant::TikvGrant;

/// The user that must exist, and the role that may do everything.
pub const ROOT: &str = "root";

/// The identity behind a request. Field numbers as in etcd's `RequestHeader`. The default is a
/// caller with an invalid token.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Caller {
    /// The user's name.
    #[prost(string, tag = "2")]
    pub user: String,
    /// The revision of the [`AuthStore`] at which the password was verified.
    #[prost(uint64, tag = "3")]
    pub revision: u64,
}

impl Caller {
    /// The revision of a caller that was not authenticated by password.
    const TIMELESS: u64 = u64::MAX;

    /// A caller authenticated without a password: by a certificate, or as the server itself.
    pub fn certified(user: &str) -> Self {
        Self { user: user.to_owned(), revision: Self::TIMELESS }
    }

    /// Whether it was authenticated without a password.
    pub fn is_certified(&self) -> bool {
        self.revision == Self::TIMELESS
    }
}

/// The reason for refusing an access or a change to users and roles. The texts are etcd's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum AuthError {
    /// Authentication can't be turned on without the user `root`.
    #[error("root user does not exist")]
    RootUserMissing,
    /// Authentication can't be turned on while the `root` user lacks the `root` role.
    #[error("root user does not have root role")]
    RootRoleMissing,
    /// The name is taken.
    #[error("user name already exists")]
    UserExists,
    /// The request has no credentials, or a new user has no name.
    #[error("user name is empty")]
    UserEmpty,
    /// No user has this name.
    #[error("user name not found")]
    UserNotFound,
    /// The name is taken.
    #[error("role name already exists")]
    RoleExists,
    /// A new role has no name.
    #[error("role name is empty")]
    RoleEmpty,
    /// No role has this name.
    #[error("role name not found")]
    RoleNotFound,
    /// The user does not have the role to be revoked.
    #[error("role is not granted to the user")]
    RoleNotGranted,
    /// A grant without a permission.
    #[error("permission not given")]
    PermissionNotGiven,
    /// The role does not have the permission to be revoked.
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// The caller's roles do not allow it.
    #[error("permission denied")]
    PermissionDenied,
    /// The user name or the password is wrong.
    #[error("authentication failed, invalid user ID or password")]
    Failed,
    /// The user has no password and authenticates by certificate only.
    #[error("auth: authentication failed, password was given for no password user")]
    NoPasswordUser,
    /// bcrypt would ignore the end of the password.
    #[error("bcrypt: password length exceeds 72 bytes")]
    PasswordTooLong,
    /// A new password has fewer characters than this, or arrives as a hash, which hides its length.
    #[error("auth: a password of at least {0} characters is required")]
    PasswordTooShort(u8),
    /// This member has no key to sign a token with.
    #[error("auth: token signing attempted with verify-only key")]
    VerifyOnly,
    /// A login while authentication is off.
    #[error("authentication is not enabled")]
    NotEnabled,
    /// The token is forged, expired, or older than its user's password.
    #[error("invalid auth token")]
    InvalidToken,
    /// The change would lock `root` out, or a permission names no key.
    #[error("invalid auth management")]
    InvalidManagement,
    /// See [`AUTH_BYTES_MAX`].
    #[error("users and roles take more than {AUTH_BYTES_MAX} bytes")]
    Full,
    /// A quota's prefix is empty, or longer than [`QUOTA_PREFIX_BYTES_MAX`].
    #[error("the prefix of a quota has 1 to {QUOTA_PREFIX_BYTES_MAX} bytes")]
    QuotaPrefix,
    /// One key would count against two quotas.
    #[error("the prefix lies within another quota's, or contains it: remove that quota first")]
    QuotaOverlaps,
    /// See [`QUOTAS_MAX`].
    #[error("a cluster has at most {QUOTAS_MAX} quotas: remove one first")]
    TooManyQuotas,
    /// No quota has this prefix.
    #[error("no quota has this prefix: see `quorate ctl quota list`")]
    QuotaNotFound,
    /// The user `root` must stay able to repair everything.
    #[error("the user root cannot have a rate: give its clients a user of their own")]
    RootHasNoRate,
}

/// All users and roles of one applied state.
#[derive(Clone, Default)]
pub struct AuthStore {
    is_enabled: bool,
    revision: u64,
    /// Tokens of earlier revisions are invalid.
    tokens_from: u64,
    token_key: Option<Bytes>,
    users: BTreeMap<Bytes, Arc<User>>,
    roles: BTreeMap<Bytes, Arc<Role>>,
    /// A permission with an empty key, which etcd took before 3.5.8, grants nothing there. Release
    /// 0.1.4 granted its range, so all members change that at one entry: the raise to level 5.
    ignores_empty_keys: bool,
    merged: MergedGrants,
    tenants: Tenants,
    lookups: Lookups,
}

#[derive(Clone)]
struct User {
    record: authpb::User,
    /// The revision at which its password was set.
    tokens_from: u64,
}

struct Role {
    record: authpb::Role,
    grants: Grants,
}

/// The keys that one or several roles permit.
struct Grants {
    readable: Spans,
    writable: Spans,
}

impl AuthStore {
    /// Whether callers must authenticate.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Counts the changes of users and roles, from 1.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The secret with which all members sign simple tokens and bind JSON web tokens; `None` until
    /// the first token is requested.
    pub fn token_key(&self) -> Option<&[u8]> {
        self.token_key.as_deref()
    }

    /// A user, with the hash of its password.
    pub fn user(&self, name: &str) -> Option<&authpb::User> {
        self.users.get(name.as_bytes()).map(|user| &user.record)
    }

    /// The names of all users, ascending.
    pub fn user_names(&self) -> Vec<String> {
        names(&self.users)
    }

    /// The names of all roles, ascending.
    pub fn role_names(&self) -> Vec<String> {
        names(&self.roles)
    }

    /// A role's permissions, sorted by key. The `root` role has all, whatever it was granted.
    pub fn permissions(&self, role: &str) -> Option<Vec<Permission>> {
        let Some(stored) = self.roles.get(role.as_bytes()) else {
            return self.is_built_in(role).then(Vec::new);
        };
        let granted = &stored.record.key_permission;
        let key = Bytes::new();
        let range_end = Bytes::from_static(&[0]);
        let everything = Permission { perm_type: Type::Readwrite.into(), key, range_end };
        Some(if role == ROOT { vec![everything] } else { granted.clone() })
    }

    /// What each role of `user` grants.
    fn grants_of(&self, user: &User) -> impl Iterator<Item = &Grants> {
        let roles = user.record.roles.iter().filter_map(|name| self.roles.get(name.as_bytes()));
        roles.map(|role| &role.grants)
    }
}

/// Omits password hashes and the token key.
impl fmt::Debug for AuthStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthStore").field("revision", &self.revision).finish_non_exhaustive()
    }
}

impl User {
    fn has_role(&self, role: &str) -> bool {
        self.record.roles.iter().any(|held| held == role)
    }
}

impl Role {
    fn new(record: authpb::Role, ignores_empty_keys: bool) -> Self {
        let spans = |kind: Type| {
            let kinds = [i32::from(kind), Type::Readwrite.into()];
            let granted = record.key_permission.iter().filter(|one| kinds.contains(&one.perm_type));
            Spans::new(granted.filter(|one| !(ignores_empty_keys && one.key.is_empty())))
        };
        Self {
            grants: Grants { readable: spans(Type::Read), writable: spans(Type::Write) },
            record,
        }
    }
}

fn names<T>(named: &BTreeMap<Bytes, T>) -> Vec<String> {
    named.keys().map(|name| String::from_utf8_lossy(name).into_owned()).collect()
}
