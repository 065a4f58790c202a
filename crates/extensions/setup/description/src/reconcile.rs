//! The changes that give a cluster's users the declared rights.

use quorate_etcd_isolation::Setup;
use quorate_etcd_kv::auth::{AuthChange, ROOT, TikvGrant};
use quorate_etcd_proto::{
    authpb::{self, Permission, permission::Type},
    etcdserverpb::{
        AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserGrantRoleRequest,
        AuthUserRevokeRoleRequest,
    },
};

use crate::{
    Access, Declaration, RECORD_ROLE, Record, Refusal, record::tikv_role, tenant::prefix_end,
};

/// Returns the changes that bring `declared` into force; none if it is in force.
///
/// Authentication is turned on, retired users are deleted, and a user with a prefix is left with
/// its described rights alone. Passwords stay, and so do the users, roles and limits that no
/// description names. A backup from an earlier time also gets the changes of the
/// [past](crate::Past) that it has missed.
///
/// The changes may be interrupted anywhere. The record comes before the rights, so that a backup
/// in between refuses an older directory, and a role loses its former rights before a user gets it.
/// An earlier record goes only after the limits and roles that it alone has.
///
/// # Errors
/// The declaration does not follow the cluster's record, or the cluster cannot take its tenants.
pub fn reconcile(declared: &Declaration, access: &Access) -> Result<Vec<AuthChange>, Refusal> {
    plan(declared, access).map(|(changes, _)| changes)
}

/// The users, roles and limits that the changes of [`reconcile`] leave, for judging the isolation
/// of the tenants. It has the parts of the cluster that `access` has.
///
/// # Errors
/// Those of [`reconcile`].
pub fn resulting_setup(declared: &Declaration, access: &Access) -> Result<Setup, Refusal> {
    let (_, Access { users, roles, limits, .. }) = plan(declared, access)?;
    let limits = limits.unwrap_or_default();
    Ok(Setup {
        has_auth: true,
        users,
        roles,
        quotas: limits.quotas().collect(),
        rated_users: limits.rated_users().collect(),
        users_rated_only_by_bytes: limits.users_rated_only_by_bytes().collect(),
        has_tikv_auth: declared.record.tikv_auth.unwrap_or(limits.tikv_auth),
        expects_tenants: true,
        ..Setup::default()
    })
}

/// The changes, and the cluster after them.
fn plan(declared: &Declaration, access: &Access) -> Result<(Vec<AuthChange>, Access), Refusal> {
    let records = declared.predecessors(access)?;
    let record = &records.iter().fold(declared.record.clone(), Record::after);
    check_tenants(record, access)?;
    let mut plan = Plan { record, access: access.clone(), changes: Vec::new() };
    // The new record ends the need for these changes, so they come before it.
    plan.make_up_for_past(declared, records.first());
    if !access.is_enabled {
        plan.add_user(ROOT);
        plan.grant_role(ROOT, ROOT);
        plan.changes.push(AuthChange::Enable(true));
    }
    let recorded = [record.permission()];
    plan.grant(RECORD_ROLE, &recorded);
    record.retired_users.iter().for_each(|name| plan.delete_user(name));
    for earlier in &records {
        plan.withdraw(earlier);
    }
    plan.revoke_others(RECORD_ROLE, &recorded, |_| false);
    // A new user has its limits before it has a right.
    record.tenants.keys().for_each(|name| plan.add_user(name));
    if let Some(limits) = &mut plan.access.limits {
        plan.changes.extend(limits.impose(record)?);
    }
    record.users.keys().for_each(|name| plan.give_rights(name));
    // Last, so that TiKV's clients have their rights by then.
    let is_on = access.limits.as_ref().filter(|it| !it.is_tikv_auth_unset).map(|it| it.tikv_auth);
    plan.changes.extend(record.tikv_auth.filter(|it| Some(*it) != is_on).map(AuthChange::TikvAuth));
    Ok((plan.changes, plan.access))
}

/// A change of [`reconcile`] as one line for the operator, without the text of a record.
pub fn summary(change: &AuthChange) -> Option<String> {
    let is_of_record = matches!(change, AuthChange::RoleAdd(role) if role == RECORD_ROLE)
        || matches!(change, AuthChange::RoleRevokePermission(it) if it.role == RECORD_ROLE)
        || matches!(change, AuthChange::RoleGrantPermission(it) if it.name == RECORD_ROLE);
    let line = tikv_summary(change).unwrap_or_else(|| format!("{change:?}"));
    (!is_of_record).then(|| line.replace(char::is_control, "?"))
}

/// The stored form of a right on TiKV's API would read like one to etcd's keys.
fn tikv_summary(change: &AuthChange) -> Option<String> {
    let keys = |it: &TikvGrant| format!("[{}, {})", it.start.escape_ascii(), it.end.escape_ascii());
    if let AuthChange::RoleGrantPermission(request) = change {
        let grant = TikvGrant::of(request.perm.as_ref()?)?;
        let kind = grant.kind.as_str_name();
        return Some(format!(
            "role grant-permission {} TiKV {kind} {}",
            request.name,
            keys(&grant)
        ));
    }
    let AuthChange::RoleRevokePermission(request) = change else { return None };
    // A revocation names only the keys, so any of TiKV's types will do.
    let any = TikvGrant { kind: Type::Read, start: "".into(), end: "".into() };
    let grant = TikvGrant::of(&Permission {
        key: request.key.clone(),
        range_end: request.range_end.clone(),
        ..any.to_permission()
    })?;
    Some(format!("role revoke-permission {} TiKV {}", request.role, keys(&grant)))
}

fn check_tenants(record: &Record, access: &Access) -> Result<(), Refusal> {
    if record.has_tenants() && access.limits.is_none() {
        return Err(Refusal::LevelTooLow);
    }
    let mut built_in = record.tenants.values().flat_map(|it| &it.roles);
    let hidden =
        built_in.find(|it| access.roles.contains_key(*it) || record.prefix_of(it).is_some());
    hidden.map_or(Ok(()), |role| Err(Refusal::HiddenRole(role.clone())))
}

fn prefix_permission(prefix: &str) -> Permission {
    let key = prefix.to_owned().into();
    Permission { perm_type: Type::Readwrite.into(), key, range_end: prefix_end(prefix).into() }
}

struct Plan<'a> {
    record: &'a Record,
    /// The cluster after the changes so far.
    access: Access,
    changes: Vec<AuthChange>,
}

impl Plan<'_> {
    /// Makes the changes that a cluster with the `newest` record has missed.
    fn make_up_for_past(&mut self, declared: &Declaration, newest: Option<&Record>) {
        let serial = newest.map_or(0, |it| it.serial);
        let reused = declared.past.reused_names.iter().filter(|it| serial < *it.1);
        reused.for_each(|(name, _)| self.delete_user(name));
        for (name, last) in &declared.past.last_prefixes {
            let had_it = newest.and_then(|it| it.prefix_of(name)) == Some(&last.prefix);
            if serial < last.until && !had_it && self.record.prefix_of(name).is_none() {
                self.revoke_other_roles(name);
                if self.access.roles.contains_key(name) {
                    self.set_prefix(name, &last.prefix);
                }
            }
        }
    }

    /// Takes back the limits and the roles that only `earlier` has.
    fn withdraw(&mut self, earlier: &Record) {
        for name in earlier.users.keys() {
            let wanted = self.record.further_roles(name);
            for role in earlier.further_roles(name).iter().filter(|it| !wanted.contains(it)) {
                if *role == tikv_role(name) {
                    self.delete_role(role);
                } else {
                    self.revoke_role(name, role);
                }
            }
        }
        if let Some(limits) = &mut self.access.limits {
            self.changes.extend(limits.withdraw(earlier, self.record));
        }
    }

    fn give_rights(&mut self, name: &str) {
        self.add_user(name);
        // These come first, since they may replace a right that was given by hand.
        if let Some(rights) = self.record.tikv_rights(name) {
            let wanted = rights.permissions();
            self.grant(&tikv_role(name), &wanted);
            self.revoke_others(&tikv_role(name), &wanted, |_| false);
        }
        self.record.further_roles(name).iter().for_each(|role| self.grant_role(name, role));
        if let Some(prefix) = self.record.prefix_of(name) {
            self.revoke_other_roles(name);
            self.set_prefix(name, prefix);
            self.grant_role(name, name);
        }
    }

    /// A new user is known by its certificate.
    fn add_user(&mut self, name: &str) {
        if !self.access.users.contains_key(name) {
            self.access.users.insert(name.to_owned(), Vec::new());
            self.changes.push(AuthChange::UserAdd(authpb::User {
                name: name.to_owned().into(),
                options: Some(authpb::UserAddOptions { no_password: true }),
                ..authpb::User::default()
            }));
        }
    }

    fn delete_user(&mut self, name: &str) {
        if self.access.users.remove(name).is_some() {
            self.access.limits.iter_mut().for_each(|it| it.forget_user(name));
            self.changes.push(AuthChange::UserDelete(name.to_owned()));
        }
    }

    fn delete_role(&mut self, role: &str) {
        if self.access.roles.remove(role).is_some() {
            self.access.users.values_mut().for_each(|held| held.retain(|it| it != role));
            self.changes.push(AuthChange::RoleDelete(role.to_owned()));
        }
    }

    fn grant_role(&mut self, name: &str, role: &str) {
        let held = self.access.users.entry(name.to_owned()).or_default();
        if held.iter().all(|it| it != role) {
            held.push(role.to_owned());
            let request = AuthUserGrantRoleRequest { user: name.to_owned(), role: role.to_owned() };
            self.changes.push(AuthChange::UserGrantRole(request));
        }
    }

    fn revoke_role(&mut self, name: &str, role: &str) {
        let Some(held) = self.access.users.get_mut(name) else { return };
        if held.iter().any(|it| it == role) {
            held.retain(|it| it != role);
            let request =
                AuthUserRevokeRoleRequest { name: name.to_owned(), role: role.to_owned() };
            self.changes.push(AuthChange::UserRevokeRole(request));
        }
    }

    fn revoke_other_roles(&mut self, name: &str) {
        let wanted = self.record.further_roles(name);
        let held = self.access.users.get(name).cloned().unwrap_or_default();
        for role in held.iter().filter(|it| *it != name && !wanted.contains(it)) {
            self.revoke_role(name, role);
        }
    }

    /// Leaves the user's own role this prefix of etcd's keys. The grant comes first, so that the
    /// holders of a widened prefix never lose their keys. Rights on TiKV's API are the operator's,
    /// unless they are described.
    fn set_prefix(&mut self, name: &str, prefix: &str) {
        let wanted = [prefix_permission(prefix)];
        let is_by_hand = self.record.tikv_rights(name).is_none();
        self.grant(name, &wanted);
        self.revoke_others(name, &wanted, |it| is_by_hand && TikvGrant::of(it).is_some());
    }

    /// Gives the role these permissions. Each replaces the one for the same keys.
    fn grant(&mut self, role: &str, wanted: &[Permission]) {
        if !self.access.roles.contains_key(role) {
            self.changes.push(AuthChange::RoleAdd(role.to_owned()));
        }
        let present = self.access.roles.entry(role.to_owned()).or_default();
        for permission in wanted {
            if !present.contains(permission) {
                present.push(permission.clone());
                let perm = Some(permission.clone());
                let request = AuthRoleGrantPermissionRequest { name: role.to_owned(), perm };
                self.changes.push(AuthChange::RoleGrantPermission(request));
            }
        }
    }

    fn revoke_others(
        &mut self,
        role: &str,
        wanted: &[Permission],
        is_spared: impl Fn(&Permission) -> bool,
    ) {
        let Some(present) = self.access.roles.get_mut(role) else { return };
        let has_same_keys = |one: &Permission, other: &Permission| {
            one.key == other.key && one.range_end == other.range_end
        };
        let is_unwanted =
            |it: &&Permission| !is_spared(it) && !wanted.iter().any(|own| has_same_keys(own, it));
        while let Some(gone) = present.iter().find(is_unwanted).cloned() {
            // etcd may have stored a range twice, and one revocation removes both.
            present.retain(|it| !has_same_keys(it, &gone));
            let Permission { key, range_end, .. } = gone;
            let request = AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
            self.changes.push(AuthChange::RoleRevokePermission(request));
        }
    }
}
