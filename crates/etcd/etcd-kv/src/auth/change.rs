//! Changes to users and roles. A refused change writes nothing.

use std::fmt;

use bytes::Bytes;
use prost::Message;
use quorate_engine::Staged;
use quorate_etcd_proto::{
    authpb::{self, Permission},
    etcdserverpb as pb,
    inspect::{Quota, Rate},
};

use super::{AuthError, AuthStore, Lookups, MergedGrants, Privilege, ROOT, User};
use crate::{COMMAND_VERSION_FIRST, Command, FEATURE_LEVEL_TENANTS, KeyRange};

/// The size limit for users and roles, which every member holds in memory. Additions beyond it are
/// refused.
pub const AUTH_BYTES_MAX: usize = 32 << 20;
/// The overhead counted per user, role or permission, on top of its encoding.
const RECORD_BYTES: usize = 192;

/// An [`AuthChange`] as a message.
#[derive(Clone, PartialEq, Message)]
pub struct AuthCommand {
    /// Always set in a decoded command.
    #[prost(
        oneof = "AuthChange",
        tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17"
    )]
    pub change: Option<AuthChange>,
}

/// One change to users and roles. It cannot hold a plaintext password, and its `Debug` output omits
/// hashes and keys.
#[derive(Clone, PartialEq, prost::Oneof)]
#[prost(skip_debug)]
pub enum AuthChange {
    /// Turns authentication on or off.
    #[prost(bool, tag = "1")]
    Enable(bool),
    /// Proposes a secret for simple tokens. The first one is kept until authentication is turned
    /// off, or the group reaches [`FEATURE_LEVEL_TOKEN_KEY`](crate::FEATURE_LEVEL_TOKEN_KEY).
    #[prost(bytes = "bytes", tag = "2")]
    TokenKey(Bytes),
    /// Adds a user.
    #[prost(message, tag = "3")]
    UserAdd(authpb::User),
    /// Removes the user of this name.
    #[prost(string, tag = "4")]
    UserDelete(String),
    /// Sets the password hash of the user of this name.
    #[prost(message, tag = "5")]
    UserChangePassword(authpb::User),
    /// Gives a user a role.
    #[prost(message, tag = "6")]
    UserGrantRole(pb::AuthUserGrantRoleRequest),
    /// Revokes a role from a user.
    #[prost(message, tag = "7")]
    UserRevokeRole(pb::AuthUserRevokeRoleRequest),
    /// Adds a role of this name.
    #[prost(string, tag = "8")]
    RoleAdd(String),
    /// Deletes a role and revokes it from all users.
    #[prost(string, tag = "9")]
    RoleDelete(String),
    /// Grants a role a permission, replacing any for the same keys.
    #[prost(message, tag = "10")]
    RoleGrantPermission(pb::AuthRoleGrantPermissionRequest),
    /// Revokes the permission for exactly these keys.
    #[prost(message, tag = "11")]
    RoleRevokePermission(pb::AuthRoleRevokePermissionRequest),
    /// Adds or replaces a quota. This and the following changes exist from version 7 on.
    #[prost(message, tag = "12")]
    QuotaSet(Quota),
    /// Removes the quota of this prefix.
    #[prost(bytes = "bytes", tag = "13")]
    QuotaRemove(Bytes),
    /// Replaces a user's rate.
    #[prost(message, tag = "14")]
    RateSet(Rate),
    /// Sets whether TiKV's API enforces users and roles.
    #[prost(bool, tag = "15")]
    TikvAuth(bool),
    /// Removes the user of this name, and records that it was one.
    #[prost(string, tag = "16")]
    UserRetire(String),
    /// Gives a user a built-in role.
    #[prost(message, tag = "17")]
    UserGrantBuiltIn(pb::AuthUserGrantRoleRequest),
}

impl AuthCommand {
    /// The first version of commands that has this change.
    pub(crate) fn version(&self) -> u8 {
        use AuthChange::{QuotaRemove, QuotaSet, RateSet, TikvAuth, UserGrantBuiltIn, UserRetire};
        let is_of_tenants = matches!(
            self.change,
            Some(
                QuotaSet(_)
                    | QuotaRemove(_)
                    | RateSet(_)
                    | TikvAuth(_)
                    | UserRetire(_)
                    | UserGrantBuiltIn(_)
            )
        );
        if is_of_tenants { FEATURE_LEVEL_TENANTS } else { COMMAND_VERSION_FIRST }
    }
}

impl From<AuthChange> for Command {
    fn from(change: AuthChange) -> Self {
        Self::Auth(AuthCommand { change: Some(change) })
    }
}

/// Formats the change as an `etcdctl` command.
impl fmt::Debug for AuthChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys =
            |key: &[u8], end: &[u8]| format!("[{}, {})", key.escape_ascii(), end.escape_ascii());
        match self {
            Self::Enable(true) => write!(f, "auth enable"),
            Self::Enable(false) => write!(f, "auth disable"),
            Self::TokenKey(_) => write!(f, "key for tokens"),
            Self::UserAdd(user) => write!(f, "user add {}", user.name.escape_ascii()),
            Self::UserDelete(name) | Self::UserRetire(name) => write!(f, "user delete {name}"),
            Self::UserChangePassword(user) => write!(f, "user passwd {}", user.name.escape_ascii()),
            Self::UserGrantRole(it) | Self::UserGrantBuiltIn(it) => {
                write!(f, "user grant-role {} {}", it.user, it.role)
            }
            Self::UserRevokeRole(it) => write!(f, "user revoke-role {} {}", it.name, it.role),
            Self::RoleAdd(name) => write!(f, "role add {name}"),
            Self::RoleDelete(name) => write!(f, "role delete {name}"),
            Self::RoleGrantPermission(it) => {
                let perm = it.perm.clone().unwrap_or_default();
                let kind = perm.perm_type().as_str_name();
                let keys = keys(&perm.key, &perm.range_end);
                write!(f, "role grant-permission {} {kind} {keys}", it.name)
            }
            Self::RoleRevokePermission(it) => {
                write!(f, "role revoke-permission {} {}", it.role, keys(&it.key, &it.range_end))
            }
            Self::QuotaSet(Quota { prefix, bytes_max, keys_max }) => {
                let prefix = prefix.escape_ascii();
                write!(f, "quota set {prefix} --bytes {bytes_max} --keys {keys_max}")
            }
            Self::QuotaRemove(prefix) => write!(f, "quota remove {}", prefix.escape_ascii()),
            Self::RateSet(Rate {
                user,
                requests_per_second: requests,
                bytes_per_second: bytes,
            }) => {
                write!(f, "quota rate {user} --requests {requests} --bytes {bytes}")
            }
            Self::TikvAuth(is_on) => {
                write!(f, "settings set tikv-auth {}", if *is_on { "on" } else { "off" })
            }
        }
    }
}

/// Whether a change bumps the auth revision. As in etcd, enabling authentication does not.
type Counts = Result<bool, AuthError>;

impl AuthStore {
    /// The next change that leads to authentication with a user `root`; `None` once it is on.
    pub fn next_to_enable(&self) -> Option<AuthChange> {
        let change = match self.users.get(ROOT.as_bytes()) {
            None => AuthChange::UserAdd(authpb::User {
                name: ROOT.into(),
                options: Some(authpb::UserAddOptions { no_password: true }),
                ..authpb::User::default()
            }),
            Some(root) if root.has_role(ROOT) => AuthChange::Enable(true),
            Some(_) => AuthChange::UserGrantRole(pb::AuthUserGrantRoleRequest {
                user: ROOT.into(),
                role: ROOT.into(),
            }),
        };
        (!self.is_enabled).then_some(change)
    }

    /// The form in which a requested change is proposed at this state's feature level. Its effect
    /// then depends on the command alone, also where an archive is replayed at another level.
    #[expect(clippy::wildcard_enum_match_arm, reason = "all other changes have one form")]
    pub fn proposed_form(&self, change: AuthChange) -> AuthChange {
        match change {
            AuthChange::UserDelete(name) if self.tenants.is_in_force() => {
                AuthChange::UserRetire(name)
            }
            AuthChange::UserGrantRole(it) if self.is_built_in(&it.role) => {
                AuthChange::UserGrantBuiltIn(it)
            }
            other => other,
        }
    }

    /// Applies a change to this store and to `staged`.
    pub(crate) fn apply(
        &mut self,
        staged: &mut Staged,
        change: AuthChange,
    ) -> Result<(), AuthError> {
        self.merged = MergedGrants::default();
        self.lookups = Lookups::default();
        let counts = match change {
            AuthChange::Enable(true) => self.enable(),
            AuthChange::Enable(false) => Ok(self.disable()),
            AuthChange::TokenKey(key) => {
                self.token_key.get_or_insert(key);
                Ok(false)
            }
            AuthChange::UserAdd(record) => self.add_user(staged, record),
            AuthChange::UserDelete(name) => self.delete_user(staged, &name),
            AuthChange::UserChangePassword(record) => self.change_password(staged, record),
            AuthChange::UserGrantRole(it) => self.grant_role(staged, &it.user, it.role),
            AuthChange::UserRevokeRole(it) => self.revoke_role(staged, &it.name, &it.role),
            AuthChange::RoleAdd(name) => self.add_role(staged, name.into()),
            AuthChange::RoleDelete(name) => self.delete_role(staged, &name),
            AuthChange::RoleGrantPermission(it) => self.grant_permission(staged, &it.name, it.perm),
            AuthChange::RoleRevokePermission(it) => self.revoke_permission(staged, &it),
            AuthChange::QuotaSet(quota) => self.tenants.set_quota(staged, quota).map(|()| false),
            AuthChange::QuotaRemove(prefix) => {
                self.tenants.remove_quota(staged, &prefix).map(|()| false)
            }
            AuthChange::RateSet(rate) => self.set_rate(staged, rate).map(|()| true),
            AuthChange::TikvAuth(is_on) => {
                self.tenants.set_tikv_auth(staged, is_on);
                Ok(true)
            }
            AuthChange::UserRetire(name) => {
                self.delete_user(staged, &name)?;
                self.tenants.retire(staged, name.as_bytes());
                Ok(true)
            }
            AuthChange::UserGrantBuiltIn(it) => {
                refuse_if(Privilege::of_role(&it.role).is_none(), AuthError::RoleNotFound)?;
                let user = self.copy_of_user(it.user.as_bytes())?;
                self.give_role(staged, user, it.role)
            }
        }?;
        if counts {
            self.revision = self.next_revision();
        }
        self.put_head(staged);
        Ok(())
    }

    fn enable(&mut self) -> Counts {
        let root = self.users.get(ROOT.as_bytes()).ok_or(AuthError::RootUserMissing)?;
        refuse_if(!root.has_role(ROOT), AuthError::RootRoleMissing)?;
        self.is_enabled = true;
        Ok(false)
    }

    fn disable(&mut self) -> bool {
        if self.is_enabled {
            (self.tokens_from, self.token_key) = (self.next_revision(), None);
        }
        std::mem::take(&mut self.is_enabled)
    }

    fn add_user(&mut self, staged: &mut Staged, record: authpb::User) -> Counts {
        refuse_if(record.name.is_empty(), AuthError::UserEmpty)?;
        refuse_if(self.users.contains_key(&record.name), AuthError::UserExists)?;
        self.check_room()?;
        self.tenants.reinstate(staged, &record.name);
        self.put_user(staged, User { record, tokens_from: self.next_revision() });
        Ok(true)
    }

    fn delete_user(&mut self, staged: &mut Staged, name: &str) -> Counts {
        self.keep_root(name == ROOT)?;
        let user = self.copy_of_user(name.as_bytes())?;
        self.remove_user(staged, user.record.name);
        Ok(true)
    }

    fn change_password(&mut self, staged: &mut Staged, new: authpb::User) -> Counts {
        let mut record = self.copy_of_user(&new.name)?.record;
        if !record.options.is_some_and(|options| options.no_password) {
            record.password = new.password;
        }
        self.put_user(staged, User { record, tokens_from: self.next_revision() });
        Ok(true)
    }

    fn grant_role(&mut self, staged: &mut Staged, name: &str, role: String) -> Counts {
        let user = self.copy_of_user(name.as_bytes())?;
        let exists = role == ROOT || self.roles.contains_key(role.as_bytes());
        refuse_if(!exists, AuthError::RoleNotFound)?;
        self.give_role(staged, user, role)
    }

    fn give_role(&mut self, staged: &mut Staged, mut user: User, role: String) -> Counts {
        let Err(at) = user.record.roles.binary_search(&role) else { return Ok(false) };
        self.check_room()?;
        user.record.roles.insert(at, role);
        self.put_user(staged, user);
        Ok(true)
    }

    fn revoke_role(&mut self, staged: &mut Staged, name: &str, role: &str) -> Counts {
        self.keep_root(name == ROOT && role == ROOT)?;
        let user = self.copy_of_user(name.as_bytes())?;
        refuse_if(!user.has_role(role), AuthError::RoleNotGranted)?;
        self.take_role(staged, user, role);
        Ok(true)
    }

    fn add_role(&mut self, staged: &mut Staged, name: Bytes) -> Counts {
        refuse_if(name.is_empty(), AuthError::RoleEmpty)?;
        refuse_if(self.roles.contains_key(&name), AuthError::RoleExists)?;
        self.check_room()?;
        self.put_role(staged, authpb::Role { name, key_permission: Vec::new() });
        Ok(true)
    }

    fn delete_role(&mut self, staged: &mut Staged, name: &str) -> Counts {
        self.keep_root(name == ROOT)?;
        let role = self.copy_of_role(name)?;
        self.remove_role(staged, role.name);
        let holders = self.users.values().filter(|user| user.has_role(name));
        for user in holders.map(|user| User::clone(user)).collect::<Vec<_>>() {
            self.take_role(staged, user, name);
        }
        Ok(true)
    }

    fn grant_permission(
        &mut self,
        staged: &mut Staged,
        name: &str,
        new: Option<Permission>,
    ) -> Counts {
        let new = new.ok_or(AuthError::PermissionNotGiven)?;
        let names_a_key = KeyRange::new(&new.key, &new.range_end).contains(&new.key);
        refuse_if(new.key.is_empty() || !names_a_key, AuthError::InvalidManagement)?;
        let mut role = self.copy_of_role(name)?;
        let all = &mut role.key_permission;
        let is_same = |old: &Permission| old.key == new.key && old.range_end == new.range_end;
        if all.iter().any(is_same) {
            all.iter_mut().filter(|old| is_same(old)).for_each(|old| old.perm_type = new.perm_type);
        } else {
            self.check_room()?;
            all.insert(all.partition_point(|old| old.key <= new.key), new);
        }
        self.put_role(staged, role);
        Ok(true)
    }

    fn revoke_permission(
        &mut self,
        staged: &mut Staged,
        gone: &pb::AuthRoleRevokePermissionRequest,
    ) -> Counts {
        let mut role = self.copy_of_role(&gone.role)?;
        let before = role.key_permission.len();
        role.key_permission.retain(|old| old.key != gone.key || old.range_end != gone.range_end);
        refuse_if(role.key_permission.len() == before, AuthError::PermissionNotGranted)?;
        self.put_role(staged, role);
        Ok(true)
    }

    fn take_role(&mut self, staged: &mut Staged, mut user: User, role: &str) {
        user.record.roles.retain(|held| held != role);
        self.put_user(staged, user);
    }

    fn copy_of_user(&self, name: &[u8]) -> Result<User, AuthError> {
        self.users.get(name).map(|user| User::clone(user)).ok_or(AuthError::UserNotFound)
    }

    pub(super) fn copy_of_role(&self, name: &str) -> Result<authpb::Role, AuthError> {
        self.roles
            .get(name.as_bytes())
            .map(|role| role.record.clone())
            .ok_or(AuthError::RoleNotFound)
    }

    fn keep_root(&self, is_root: bool) -> Result<(), AuthError> {
        refuse_if(self.is_enabled && is_root, AuthError::InvalidManagement)
    }

    pub(super) fn next_revision(&self) -> u64 {
        self.revision.saturating_add(1)
    }

    pub(super) fn check_room(&self) -> Result<(), AuthError> {
        refuse_if(self.size_bytes() >= AUTH_BYTES_MAX, AuthError::Full)
    }

    /// The size of the users and roles, as [`AUTH_BYTES_MAX`] counts it. Visits each of them.
    pub fn size_bytes(&self) -> usize {
        let users = self.users.values().map(|user| RECORD_BYTES + user.record.encoded_len());
        let roles = self.roles.values().map(|role| &role.record);
        let roles =
            roles.map(|role| RECORD_BYTES * (1 + role.key_permission.len()) + role.encoded_len());
        users.chain(roles).sum()
    }
}

fn refuse_if(is_wrong: bool, error: AuthError) -> Result<(), AuthError> {
    if is_wrong { Err(error) } else { Ok(()) }
}
