//! The changes that give a cluster's users the declared rights.

use quorate_etcd_kv::auth::{AuthChange, ROOT};
use quorate_etcd_proto::{
    authpb::{self, Permission, permission::Type},
    etcdserverpb::{
        AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserGrantRoleRequest,
        AuthUserRevokeRoleRequest,
    },
};

use crate::{Access, Declaration, RECORD_ROLE, Record, Refusal};

/// Returns the changes that bring `declared` into force; none if it is in force.
///
/// Authentication is turned on, retired users are deleted, and a user with a prefix is left with
/// that prefix alone. Passwords, and users and roles that no description names, stay. A
/// backup from an earlier time also gets the changes of the [past](crate::Past) that it has missed.
///
/// The changes may be interrupted anywhere. The record comes before the rights, so that a backup
/// in between refuses an older directory, and a role loses its former rights before a user gets it.
///
/// # Errors
/// The declaration does not follow the cluster's record.
pub fn reconcile(declared: &Declaration, access: &Access) -> Result<Vec<AuthChange>, Refusal> {
    let records = declared.predecessors(access)?;
    let record = records.iter().fold(declared.record.clone(), Record::after);
    let newest = records.first();
    let serial = newest.map_or(0, |it| it.serial);
    // The new record ends the need for these changes, so they come before it.
    let mut access = access.clone();
    let reused = declared.past.reused_names.iter().filter(|it| serial < *it.1);
    let former = reused.filter(|it| access.users.remove(it.0).is_some());
    let changes = former.map(|it| AuthChange::UserDelete(it.0.clone())).collect();
    let access = &access;
    let mut plan = Plan { access, changes };
    for (name, last) in &declared.past.last_prefixes {
        let had_it = newest.and_then(|it| it.prefix_of(name)) == Some(&last.prefix);
        if serial < last.until && !had_it && record.prefix_of(name).is_none() {
            plan.revoke_other_roles(name);
            if access.roles.contains_key(name) {
                plan.set_role(name, &prefix_permission(&last.prefix));
            }
        }
    }
    if !access.is_enabled {
        plan.add_user(ROOT);
        plan.grant_own_role(ROOT);
        plan.changes.push(AuthChange::Enable(true));
    }
    plan.set_role(RECORD_ROLE, &record.permission());
    let retired = record.retired_users.iter().filter(|it| access.users.contains_key(*it));
    plan.changes.extend(retired.cloned().map(AuthChange::UserDelete));
    for (name, prefix) in &record.users {
        plan.add_user(name);
        if let Some(prefix) = prefix {
            plan.revoke_other_roles(name);
            plan.set_role(name, &prefix_permission(prefix));
            plan.grant_own_role(name);
        }
    }
    Ok(plan.changes)
}

/// A change of [`reconcile`] as one line for the operator, without the text of a record.
pub fn summary(change: &AuthChange) -> Option<String> {
    let is_of_record = matches!(change, AuthChange::RoleAdd(role) if role == RECORD_ROLE)
        || matches!(change, AuthChange::RoleRevokePermission(it) if it.role == RECORD_ROLE)
        || matches!(change, AuthChange::RoleGrantPermission(it) if it.name == RECORD_ROLE);
    (!is_of_record).then(|| format!("{change:?}").replace(char::is_control, "?"))
}

fn prefix_permission(prefix: &str) -> Permission {
    let mut end = prefix.as_bytes().to_vec();
    // No byte of UTF-8 is the highest.
    end.last_mut().into_iter().for_each(|last| *last += 1);
    let key = prefix.to_owned().into();
    Permission { perm_type: Type::Readwrite.into(), key, range_end: end.into() }
}

struct Plan<'a> {
    access: &'a Access,
    changes: Vec<AuthChange>,
}

impl<'a> Plan<'a> {
    fn roles_of(&self, user: &str) -> &'a [String] {
        self.access.users.get(user).map_or(&[], Vec::as_slice)
    }

    /// A new user is known by its certificate.
    fn add_user(&mut self, name: &str) {
        if !self.access.users.contains_key(name) {
            self.changes.push(AuthChange::UserAdd(authpb::User {
                name: name.to_owned().into(),
                options: Some(authpb::UserAddOptions { no_password: true }),
                ..authpb::User::default()
            }));
        }
    }

    fn grant_own_role(&mut self, name: &str) {
        if self.roles_of(name).iter().all(|it| it != name) {
            let request = AuthUserGrantRoleRequest { user: name.to_owned(), role: name.to_owned() };
            self.changes.push(AuthChange::UserGrantRole(request));
        }
    }

    fn revoke_other_roles(&mut self, name: &str) {
        for role in self.roles_of(name).iter().filter(|it| *it != name) {
            let request = AuthUserRevokeRoleRequest { name: name.to_owned(), role: role.clone() };
            self.changes.push(AuthChange::UserRevokeRole(request));
        }
    }

    /// Leaves the role exactly this permission. The grant comes first, so that the reserved role
    /// always has a record, and the holders of a widened prefix never lose their keys.
    fn set_role(&mut self, name: &str, wanted: &Permission) {
        let present = self.access.roles.get(name);
        self.changes.extend(present.is_none().then(|| AuthChange::RoleAdd(name.to_owned())));
        let present = present.map_or(&[][..], Vec::as_slice);
        if !present.contains(wanted) {
            let perm = Some(wanted.clone());
            let request = AuthRoleGrantPermissionRequest { name: name.to_owned(), perm };
            self.changes.push(AuthChange::RoleGrantPermission(request));
        }
        for Permission { key, range_end, .. } in present {
            let revocation = AuthChange::RoleRevokePermission(AuthRoleRevokePermissionRequest {
                role: name.to_owned(),
                key: key.clone(),
                range_end: range_end.clone(),
            });
            // etcd may have stored a range twice, and one revocation removes both.
            let is_wanted = *key == wanted.key && *range_end == wanted.range_end;
            if !is_wanted && !self.changes.contains(&revocation) {
                self.changes.push(revocation);
            }
        }
    }
}
