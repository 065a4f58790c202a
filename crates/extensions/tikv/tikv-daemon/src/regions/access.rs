//! Decides which clients are served, and with which rights.
//!
//! While etcd's authentication is on, TiKV's API is served only to clients that had to present a
//! certificate, unless the operator has opened it to all. The certificate's common name is the
//! user. A deleted user is always refused. Unless the setting `tikv-auth` is off, so is every
//! other name that is not a user's, and a user has only the rights of its roles.
//!
//! The store opens after the process has caught up, so no check sees a state older than its start.
//! A process that is cut off from etcd's majority can't know that authentication is still off, or
//! that a role still has its grants, and refuses the clients that depend on that.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_assembly::Ports;
use quorate_calls::Permission;
use quorate_duties::{
    HealthFinding,
    Severity::{Note, Warning},
};
use quorate_etcd_api::CallUser;
use quorate_etcd_kv::auth::{Privilege, ROOT};
use quorate_etcd_server::ServerConfig;
use quorate_rpc::{ClientInfo, Status};
use quorate_tikv_pd::{ClientRights, Duty, StoreAccess, codes::TIKV_AUTH_OFF};

use super::{
    cluster::{AuthState, StoreCluster},
    member_certificates::MemberCertificates,
    users::{Policy, Standing},
};
use crate::TikvSettings;

/// The Helm charts of 0.5.0 and earlier match the words up to "users".
const NO_CERTIFICATE: &str = "authentication is on, and TiKV's API has no users but those of \
                              certificates: it needs a required client certificate \
                              (--client-cert-auth), or --tikv-without-auth while tikv-auth is off";
const UNCONFIRMED: &str = "this store can't reach a majority of etcd's members, which might have \
                           turned authentication on: it serves only clients with a required \
                           certificate, or all with --tikv-without-auth";
const ROLES_UNCONFIRMED: &str = "this store can't reach a majority of etcd's members, which might \
                                 have revoked this user's rights: restore that majority, or show \
                                 the certificate of the user root";
const RETIRED: &str = "permission denied: the user that this certificate names was deleted: show \
                       the certificate of another user";
const NO_USER: &str = "permission denied: tikv-auth is on, and this certificate's common name is \
                       no user: run `quorate ctl user add NAME --no-password`, and grant it a role";
const NEEDS_ROOT: &str = "permission denied: this change needs the role root";
const NO_ROLE: &str = "ask a member, or show the certificate of a user with that role";

/// A client's rights; `None` for all.
type Admitted = Result<Option<Arc<ClientRights>>, Status>;

#[derive(Debug)]
pub(super) struct Access {
    cluster: Arc<dyn StoreCluster>,
    settings: TikvSettings,
    members: MemberCertificates,
}

impl Access {
    pub(super) fn new(
        ports: &Ports,
        cluster: Arc<dyn StoreCluster>,
        config: &ServerConfig,
    ) -> Self {
        let settings = crate::settings(config).clone();
        Self { cluster, settings, members: MemberCertificates::new(ports, config) }
    }

    /// Checks all of `permission` that depends on neither a request nor a token.
    pub(super) fn check(&self, client: &ClientInfo, permission: Permission) -> Result<(), Status> {
        let duty = match permission {
            Permission::StoreMonitor => Some(Duty::Monitoring),
            Permission::StoreMaintenance => Some(Duty::Maintenance),
            Permission::StoreBackup => Some(Duty::Backup),
            Permission::StoreClient
            | Permission::StoreLookup
            | Permission::StoreByRequest
            | Permission::Anybody
            | Permission::User
            | Permission::Root
            | Permission::Backup
            | Permission::Maintenance
            | Permission::Monitoring
            | Permission::ByRequest => None,
        };
        let rights = self.admit(client, is_lookup(permission))?;
        match rights.zip(duty).map(|(rights, duty)| rights.require(duty)) {
            Some(Err(why)) if !self.is_known_member(client) => Err(Status::permission_denied(why)),
            Some(_) | None => Ok(()),
        }
    }

    /// Whether the cluster's restore is unfinished, so that a client would see only a part of the data.
    pub(super) fn is_restoring(&self) -> bool {
        self.cluster.is_restoring()
    }

    /// Whether a change by this client needs a user that only a member can identify.
    pub(super) fn needs_user(&self, client: &ClientInfo) -> bool {
        self.cluster.auth() == AuthState::On && !self.is_operator(client)
    }

    /// Whether a client that is served may also change the cluster now.
    pub(super) fn check_change(
        &self,
        client: &ClientInfo,
        user: Option<&dyn CallUser>,
        permission: Permission,
    ) -> Result<(), Status> {
        if self.is_operator(client) {
            return Ok(());
        }
        let is_routine = permission == Permission::Maintenance;
        let policy = self.cluster.policy().filter(|_| self.cluster.is_confirmed());
        let has_role = match policy.as_ref().map(|it| it.standing(client.common_name.as_deref())) {
            Some(Standing::Root) => true,
            Some(Standing::User { maintains, .. }) => is_routine && *maintains,
            Some(Standing::Retired | Standing::Stranger) | None => false,
        };
        // While authentication is on, the user root exists and has the role.
        let has_role = has_role || client.common_name.as_deref() == Some(ROOT);
        check_role(self.cluster.auth(), has_role, user, is_routine)
    }

    /// The finding of a cluster whose clients are not kept apart, although it has users.
    pub(super) fn finding(&self) -> Option<HealthFinding> {
        let (severity, what) = match self.cluster.policy() {
            Some(policy) if !policy.is_enforced => (
                Note,
                "tikv-auth is off, so roles do not limit the keys of a client of TiKV's API.",
            ),
            Some(_) if !self.settings.requires_certificates => (
                Warning,
                "tikv-auth is on, but this store lacks --client-cert-auth, and serves no client.",
            ),
            Some(_) | None => return None,
        };
        Some(TIKV_AUTH_OFF.finding(severity, what))
    }

    /// Whether this client needs no role. A member's restore and the chart's drain show the
    /// process's own certificate.
    fn is_operator(&self, client: &ClientInfo) -> bool {
        let is_enforced = || self.cluster.policy().is_some_and(|policy| policy.is_enforced);
        (self.settings.ignores_auth && !is_enforced()) || self.members.is_own(client)
    }

    fn is_known_member(&self, client: &ClientInfo) -> bool {
        self.members.is_known(&*self.cluster, client)
    }

    fn admit(&self, client: &ClientInfo, is_lookup: bool) -> Admitted {
        admit(&*self.cluster, &self.settings, client, is_lookup).or_else(|refusal| {
            let is_member = self.settings.requires_certificates && self.is_known_member(client);
            if is_member { Ok(None) } else { Err(refusal) }
        })
    }
}

impl StoreAccess for Access {
    fn rights(&self, client: &ClientInfo) -> Admitted {
        self.admit(client, false)
    }

    fn is_member<'a>(&'a self, client: &'a ClientInfo) -> BoxFuture<'a, bool> {
        Box::pin(self.members.confirm(&*self.cluster, client))
    }
}

/// A member without a leader still answers look-ups in placement, as it answers etcd's serializable
/// reads, so that an operator sees what is down.
fn is_lookup(permission: Permission) -> bool {
    matches!(permission, Permission::StoreLookup | Permission::StoreMonitor)
}

/// The rights of a client that is not a member.
fn admit(
    cluster: &dyn StoreCluster,
    settings: &TikvSettings,
    client: &ClientInfo,
    is_lookup: bool,
) -> Admitted {
    // The connection's own certificate, since the process may also listen without TLS.
    let is_certified = settings.requires_certificates && client.certificate.is_some();
    let Some(policy) = cluster.policy() else {
        let is_admitted = is_certified || settings.ignores_auth;
        return if is_admitted { Ok(None) } else { check_off(cluster, is_lookup).map(|()| None) };
    };
    let is_open = settings.ignores_auth && !policy.is_enforced;
    if !is_certified && !is_open {
        return Err(Status::permission_denied(NO_CERTIFICATE));
    }
    match policy.standing(client.common_name.as_deref()) {
        Standing::Root => Ok(None),
        Standing::Retired => Err(Status::permission_denied(RETIRED)),
        Standing::Stranger if policy.is_enforced => Err(Status::permission_denied(NO_USER)),
        Standing::User { .. } if policy.is_enforced && !is_lookup && !cluster.is_confirmed() => {
            Err(Status::unavailable(ROLES_UNCONFIRMED))
        }
        Standing::User { .. } | Standing::Stranger if is_open || is_early(cluster, &policy) => {
            Ok(None)
        }
        Standing::User { rights, .. } => Ok(Some(Arc::clone(rights))),
        Standing::Stranger => Ok(Some(Arc::clone(&policy.open_rights))),
    }
}

/// Whether a member may still run a release that does not name its certificate. Its archive would
/// then be taken for an application.
fn is_early(cluster: &dyn StoreCluster, policy: &Policy) -> bool {
    !policy.is_enforced && !cluster.has_tenants()
}

fn check_off(cluster: &dyn StoreCluster, is_lookup: bool) -> Result<(), Status> {
    match cluster.auth() {
        AuthState::Off => Ok(()),
        AuthState::OffWithoutLeader if is_lookup => Ok(()),
        AuthState::OffWithoutLeader | AuthState::Unknown => Err(Status::unavailable(UNCONFIRMED)),
        AuthState::On => Err(Status::permission_denied(NO_CERTIFICATE)),
    }
}

/// `has_role`: the certificate's user has the role, which counts where no `user` was identified.
fn check_role(
    auth: AuthState,
    has_role: bool,
    user: Option<&dyn CallUser>,
    is_routine: bool,
) -> Result<(), Status> {
    let other = if is_routine { " or builtin:maintenance" } else { "" };
    let denied = |why: &str| Status::permission_denied(format!("{NEEDS_ROOT}{other} ({why})"));
    match (auth, user) {
        (AuthState::Off, _) => Ok(()),
        (_, Some(user)) => {
            let checked = if is_routine {
                user.check_privilege(Privilege::Maintenance)
            } else {
                user.check_root()
            };
            checked.map_err(|error| denied(Status::from(error).message()))
        }
        (_, None) if has_role => Ok(()),
        (AuthState::On, None) => Err(denied(NO_ROLE)),
        (AuthState::OffWithoutLeader | AuthState::Unknown, None) => Err(Status::unavailable(
            "this store can't reach a majority of etcd's members, which might have turned \
             authentication on: show the certificate of the user root",
        )),
    }
}

#[cfg(test)]
mod tests {
    use quorate_etcd_kv::StoreTable;
    use quorate_etcd_proto::etcdserverpb::Member;
    use quorate_rpc::Code;
    use quorate_tikv_region::StoreId;

    use super::{super::users::UserList, *};

    /// Has authentication off without a policy.
    #[derive(Debug)]
    struct CutOffMember(Option<Arc<Policy>>);

    impl StoreCluster for CutOffMember {
        fn record_start(&self, _: quorate_etcd_kv::StoreStart) {}

        fn auth(&self) -> AuthState {
            if self.0.is_some() { AuthState::On } else { AuthState::OffWithoutLeader }
        }

        fn policy(&self) -> Option<Arc<Policy>> {
            self.0.clone()
        }

        fn is_confirmed(&self) -> bool {
            false
        }

        fn has_tenants(&self) -> bool {
            true
        }

        fn is_restoring(&self) -> bool {
            false
        }

        fn members(&self) -> Vec<Member> {
            Vec::new()
        }

        fn feature_level(&self) -> u8 {
            quorate_etcd_kv::COMMAND_VERSION
        }

        fn own(&self, _: StoreId) -> (u64, Vec<String>) {
            (1, Vec::new())
        }

        fn newer_table(&self, _: &StoreTable) -> anyhow::Result<Option<StoreTable>> {
            Ok(None)
        }
    }

    #[test]
    fn store_without_a_member_takes_changes_only_from_a_certificate_with_the_role() {
        let may = |auth, has_role| check_role(auth, has_role, None, false).is_ok();
        assert!(may(AuthState::Off, false));
        for auth in [AuthState::On, AuthState::OffWithoutLeader, AuthState::Unknown] {
            assert!(may(auth, true) && !may(auth, false));
        }
    }

    #[test]
    fn partitioned_store_refuses_users_whose_roles_it_enforces() {
        let outcome = |is_enforced, ignores_auth, name: &str, is_lookup| {
            let list = UserList::with_users(is_enforced, &["root", "app"], &["old"]);
            let cluster = CutOffMember(Some(Arc::new(Policy::new(list, |_| None))));
            let settings = TikvSettings {
                requires_certificates: true,
                ignores_auth,
                ..TikvSettings::default()
            };
            let client = ClientInfo {
                certificate: (!name.is_empty()).then(|| vec![0].into()),
                common_name: (!name.is_empty()).then(|| name.into()),
                ..ClientInfo::default()
            };
            admit(&cluster, &settings, &client, is_lookup).map_or_else(|it| it.code(), |_| Code::Ok)
        };
        let names = ["root", "app", "old", "new", ""];
        let [ok, later, denied] = [Code::Ok, Code::Unavailable, Code::PermissionDenied];
        for ignores_auth in [false, true] {
            let calls = names.map(|name| outcome(true, ignores_auth, name, false));
            assert_eq!(calls, [ok, later, denied, denied, denied]);
            let calls = names.map(|name| outcome(false, ignores_auth, name, false));
            assert_eq!(calls, [ok, ok, denied, ok, if ignores_auth { ok } else { denied }]);
        }
        assert_eq!(outcome(true, false, "app", true), ok);
    }

    #[test]
    fn partitioned_member_refuses_placement_changes() {
        let is_served = |permission| check_off(&CutOffMember(None), is_lookup(permission)).is_ok();
        let methods = quorate_tikv_pd::pd_service_spec().methods;
        let refused = methods.iter().filter(|it| !is_served(it.rules.permission));
        let refused: Vec<_> = refused.filter_map(|it| it.path.rsplit('/').next()).collect();
        let changes = "AllocID UpdateGCSafePoint UpdateServiceGCSafePoint SetExternalTimestamp \
                       SplitRegions ScatterRegion SplitAndScatterRegions UpdateKeyspaceState \
                       AdvanceTxnSafePoint AdvanceGCSafePoint SetGCBarrier DeleteGCBarrier \
                       SetGlobalGCBarrier DeleteGlobalGCBarrier";
        assert_eq!(refused.join(" "), changes);
        let methods = quorate_tikv_api::tikv_service_spec().methods;
        assert!(!methods.iter().any(|it| is_served(it.rules.permission)));
    }

    #[test]
    fn refusals_begin_with_the_words_that_clients_read() {
        for refusal in [RETIRED, NO_USER, NEEDS_ROOT] {
            assert!(refusal.starts_with(quorate_tikv_proto::PERMISSION_DENIED), "{refusal}");
        }
    }
}
