//! Every gRPC method of etcd's API, and our own beside it, with its [`Rules`].
//!
//! Source of the permissions: etcd `server/etcdserver/apply/auth.go`,
//! `server/etcdserver/api/v3rpc/maintenance.go`.

use quorate_calls::{Audit, MethodSpec, Rules, Witness, rules};

/// The response header by which a signing proxy marks the answer of a single member.
pub const UNCONFIRMED_HEADER: &str = "quorate-unconfirmed";

/// The request header of a client that repeats a call at another endpoint when it is refused. A
/// refusal has it too if the member would have tried to serve another client.
pub const FAILS_OVER_HEADER: &str = "quorate-fails-over";

/// A signing client's refusal of a login or a token.
pub const NO_LOGINS: &str =
    "a signing client acts as the user of its --signing-key-file: connect without a user or token";

/// One member's answer would choose the revision that a signed read or undo then uses.
const NO_TIMES: &str = "signed requests cannot confirm the revision of a time, since a \
                        Byzantine-safe cluster records no times. Give a revision, or use a backup";

macro_rules! methods {
    ($($service:literal {
        $($variant:ident $name:literal $kind:ident $($mark:ident)? [$($rule:tt)+];)*
    })*) => {
        /// A method of etcd's API, of gRPC's health protocol, or our own.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method {
            $($(#[doc = concat!("`", $service, "/", $name, "`")] $variant,)*)*
        }

        impl Method {
            /// All of them, in the order of their numbers.
            pub const ALL: &'static [Self] = &[$($(Self::$variant,)*)*];

            /// The method at an HTTP path.
            pub fn from_path(path: &str) -> Option<Self> {
                match path {
                    $($(concat!("/", $service, "/", $name) => Some(Self::$variant),)*)*
                    _ => None,
                }
            }

            /// Its service and its name.
            pub fn names(self) -> (&'static str, &'static str) {
                match self {
                    $($(Self::$variant => ($service, $name),)*)*
                }
            }

            /// Its description for a member's server.
            #[inline]
            pub fn spec(self) -> &'static MethodSpec {
                match self {
                    $($(Self::$variant => {
                        static SPEC: MethodSpec = MethodSpec {
                            is_timed_by_service: !matches!(Method::$variant, Method::AdviceRead),
                            log_name: Some(stringify!($variant)),
                            ..MethodSpec::$kind(
                                concat!("/", $service, "/", $name),
                                rules!($($rule)+),
                            )$(.$mark())?
                        };
                        &SPEC
                    })*)*
                }
            }
        }
    };
}

// In brackets: permission, audit, signing client, namespace, witness, site, rate.
methods! {
    "etcdserverpb.KV" {
        Range "Range" unary [ByRequest Never Confirms Prefixed Refuses Levels Request];
        Put "Put" unary [ByRequest Never Confirms Prefixed Refuses Levels Write];
        Txn "Txn" unary [ByRequest Never Confirms Prefixed Refuses Levels ByRequest];
        DeleteRange "DeleteRange" unary [ByRequest Never Confirms Prefixed Refuses Levels Request];
        Compact "Compact" unary [Maintenance Always Confirms Passed Refuses Local Request];
        RangeStream "RangeStream" server_stream
            [ByRequest Never Confirms Prefixed Refuses Local Request];
    }
    "etcdserverpb.Watch" {
        Watch "Watch" bidi_stream [ByRequest Never Confirms Prefixed Refuses Local Exempt];
    }
    "etcdserverpb.Lease" {
        LeaseGrant "LeaseGrant" unary [User Never Confirms Passed Refuses Local Write];
        LeaseRevoke "LeaseRevoke" unary [ByRequest Never Confirms Passed Refuses Local Request];
        LeaseKeepAlive "LeaseKeepAlive" bidi_stream
            [ByRequest Never Confirms Passed Refuses Local Exempt];
        LeaseTimeToLive "LeaseTimeToLive" unary
            [ByRequest Never Confirms Prefixed Refuses Local Request];
        LeaseLeases "LeaseLeases" unary [ByRequest Never Confirms Passed Refuses Local Request];
    }
    "etcdserverpb.Maintenance" {
        Status "Status" unary [User Never Believes Passed Serves Local Request];
        Alarm "Alarm" unary [ByRequest Changes Confirms Passed Serves Local Request];
        Defragment "Defragment" unary [Maintenance Always Believes Passed Refuses Local Request];
        Hash "Hash" unary [Monitoring Changes Believes Passed Refuses Local Request];
        HashKv "HashKV" unary [Monitoring Changes Believes Passed Refuses Local Request];
        Snapshot "Snapshot" server_stream [Backup Always Believes Passed Refuses Local Request];
        MoveLeader "MoveLeader" unary [Maintenance Always Believes Passed Refuses Local Request];
        Downgrade "Downgrade" unary [Root Always Believes Passed Refuses Local Request];
    }
    "etcdserverpb.Cluster" {
        MemberList "MemberList" unary [User Never Confirms Passed Serves Local Request];
        MemberAdd "MemberAdd" unary [Root Always Confirms Passed Refuses Local Request];
        MemberRemove "MemberRemove" unary [Root Always Confirms Passed Refuses Local Request];
        MemberUpdate "MemberUpdate" unary [Root Always Confirms Passed Refuses Local Request];
        MemberPromote "MemberPromote" unary [Root Always Confirms Passed Refuses Local Request];
    }
    "etcdserverpb.Auth" {
        AuthEnable "AuthEnable" unary [Root Always Confirms Passed Refuses Local Request];
        AuthDisable "AuthDisable" unary [Root Always Confirms Passed Refuses Local Request];
        AuthStatus "AuthStatus" unary [Anybody Never Confirms Passed Refuses Local Exempt];
        Authenticate "Authenticate" unary
            [Anybody Changes Refuses(NO_LOGINS) Passed Refuses Local Exempt];
        UserAdd "UserAdd" unary [Root Always Confirms Passed Refuses Local Request];
        UserGet "UserGet" unary [ByRequest Never Confirms Passed Refuses Local Request];
        UserList "UserList" unary [Root Changes Confirms Passed Refuses Local Request];
        UserDelete "UserDelete" unary [Root Always Confirms Passed Refuses Local Request];
        UserChangePassword "UserChangePassword" unary
            [Root Always Confirms Passed Refuses Local Request];
        UserGrantRole "UserGrantRole" unary [Root Always Confirms Passed Refuses Local Request];
        UserRevokeRole "UserRevokeRole" unary [Root Always Confirms Passed Refuses Local Request];
        RoleAdd "RoleAdd" unary [Root Always Confirms Passed Refuses Local Request];
        RoleGet "RoleGet" unary [ByRequest Never Confirms Passed Refuses Local Request];
        RoleList "RoleList" unary [Root Changes Confirms Passed Refuses Local Request];
        RoleDelete "RoleDelete" unary [Root Always Confirms Passed Refuses Local Request];
        RoleGrantPermission "RoleGrantPermission" unary
            [Root Always Confirms Passed Refuses Local Request];
        RoleRevokePermission "RoleRevokePermission" unary
            [Root Always Confirms Passed Refuses Local Request];
    }
    "v3lockpb.Lock" {
        Lock "Lock" unary blocking [ByRequest Never Confirms Prefixed Refuses Local Write];
        Unlock "Unlock" unary [ByRequest Never Confirms Prefixed Refuses Local Request];
    }
    "v3electionpb.Election" {
        Campaign "Campaign" unary blocking [ByRequest Never Confirms Prefixed Refuses Local Write];
        Proclaim "Proclaim" unary [ByRequest Never Confirms Prefixed Refuses Local Write];
        Leader "Leader" unary [ByRequest Never Confirms Prefixed Refuses Local Request];
        Observe "Observe" server_stream [ByRequest Never Confirms Prefixed Refuses Local Request];
        Resign "Resign" unary [ByRequest Never Confirms Prefixed Refuses Local Request];
    }
    "grpc.health.v1.Health" {
        HealthCheck "Check" unary [Anybody Never Believes Passed Serves Local Exempt];
        HealthList "List" unary [Anybody Never Believes Passed Serves Local Exempt];
        HealthWatch "Watch" server_stream [Anybody Never Believes Passed Serves Local Exempt];
    }
    "grpc.reflection.v1.ServerReflection" {
        Reflection "ServerReflectionInfo" bidi_stream
            [Anybody Never Believes NotProxied Serves Local Exempt];
    }
    "grpc.reflection.v1alpha.ServerReflection" {
        ReflectionAlpha "ServerReflectionInfo" bidi_stream
            [Anybody Never Believes NotProxied Serves Local Exempt];
    }
    "quorate.Feed" {
        FeedRead "Read" unary blocking [Backup Changes Believes NotProxied Refuses Local Request];
    }
    "quorate.Advice" {
        AdviceRead "Read" unary [User Never Believes Passed Serves Local Exempt];
        AdviceChange "Change" unary [Root Always Believes Passed Refuses Local Request];
    }
    "quorate.Upgrade" {
        UpgradeStatus "Status" unary [User Never Believes Passed Serves Local Request];
        UpgradeFinalize "Finalize" unary [Root Always Believes Passed Refuses Local Request];
    }
    "quorate.Standby" {
        StandbyCall "Call" unary [Monitoring Changes Believes NotProxied Refuses Local Request];
    }
    "quorate.Sites" {
        SitesAdmin "Admin" unary [Root Changes Believes NotProxied Refuses Local Request];
    }
    "quorate.Inspect" {
        InspectRaft "Raft" unary [User Never Believes Passed Serves Local Request];
        InspectNetwork "Network" unary [User Never Believes Passed Serves Local Request];
    }
    "quorate.Clients" {
        ClientsList "List" unary [Monitoring Changes Believes Refused Refuses Local Request];
    }
    "quorate.Keys" {
        KeysHistory "History" unary [ByRequest Never Believes Prefixed Refuses Local Request];
        KeysRevisionAt "RevisionAt" unary
            [User Never Refuses(NO_TIMES) Passed Refuses Local Request];
        KeysUsage "Usage" unary [ByRequest Never Believes Prefixed Refuses Local Request];
    }
    "quorate.Settings" {
        SettingsCall "Call" unary [Monitoring Changes Believes NotProxied Refuses Local Request];
    }
    "quorate.Timeline" {
        TimelineCall "Call" unary [Monitoring Changes Believes NotProxied Refuses Local Request];
    }
    "quorate.Tenants" {
        TenantsList "List" unary [User Never Believes Refused Refuses Local Request];
        TenantsChange "Change" unary [Root Always Believes NotProxied Refuses Local Exempt];
    }
}

impl Method {
    /// The descriptions of all methods, in the order of their numbers.
    pub fn specs() -> Vec<MethodSpec> {
        Self::ALL.iter().map(|method| *method.spec()).collect()
    }

    /// Its HTTP path.
    #[inline]
    pub fn path(self) -> &'static str {
        self.spec().path
    }

    /// Its treatment in each mode.
    #[inline]
    pub fn rules(self) -> &'static Rules {
        &self.spec().rules
    }

    /// Whether a call may write an audit line.
    #[inline]
    pub fn is_audited(self) -> bool {
        self.rules().audit != Audit::Never
    }

    /// Whether it is answered while the member is catching up.
    #[inline]
    pub fn is_probe(self) -> bool {
        matches!(self, Self::HealthCheck | Self::HealthList | Self::HealthWatch)
    }

    /// Whether a member that cannot serve sends it to the others. Probes and the operator's calls
    /// are about the member that they reach, unless they change the cluster.
    pub fn is_redirected(self) -> bool {
        matches!(
            self.names().0,
            "etcdserverpb.KV"
                | "etcdserverpb.Watch"
                | "etcdserverpb.Lease"
                | "etcdserverpb.Auth"
                | "v3lockpb.Lock"
                | "v3electionpb.Election"
        ) || matches!(
            self,
            Self::Alarm
                | Self::MemberAdd
                | Self::MemberRemove
                | Self::MemberUpdate
                | Self::MemberPromote
        )
    }

    /// Whether it is a call of the operator that needs no keys of the cluster from this member. So
    /// one that has paused since its start answers it, once a peer has confirmed its users.
    pub fn serves_paused_member(self) -> bool {
        matches!(
            self,
            Self::Status
                | Self::Alarm
                | Self::MemberList
                | Self::Snapshot
                | Self::Defragment
                | Self::Hash
                | Self::HashKv
                | Self::Authenticate
                | Self::AuthStatus
                | Self::UserGet
                | Self::UserList
                | Self::RoleGet
                | Self::RoleList
        )
    }

    /// Whether it is answered while a restore keeps clients out. These are the calls with which an
    /// operator sees what is missing, and mends it.
    pub fn serves_unfinished_restore(self) -> bool {
        self.rules().witness == Witness::Serves
            || matches!(
                self,
                Self::MemberAdd
                    | Self::MemberRemove
                    | Self::MemberUpdate
                    | Self::MemberPromote
                    | Self::MoveLeader
                    | Self::Hash
                    | Self::HashKv
                    | Self::AuthStatus
                    | Self::Authenticate
                    | Self::UserGet
                    | Self::UserList
                    | Self::RoleGet
                    | Self::RoleList
                    | Self::ClientsList
                    | Self::SettingsCall
                    | Self::TenantsList
            )
    }

    /// Whether its client sends more than one message.
    #[inline]
    pub fn is_request_stream(self) -> bool {
        self.spec().is_request_stream()
    }

    /// Whether its server sends more than one message.
    #[inline]
    pub fn is_response_stream(self) -> bool {
        self.spec().is_response_stream()
    }
}

#[cfg(test)]
mod tests {
    use quorate_calls::{Namespace, Permission};
    use quorate_etcd_proto::schema;

    use super::*;

    #[test]
    fn a_path_names_its_method_and_a_method_its_number() {
        for (at, method) in Method::ALL.iter().enumerate() {
            let (service, name) = method.names();
            assert_eq!(Method::from_path(&format!("/{service}/{name}")), Some(*method));
            assert_eq!(*method as usize, at);
        }
        assert_eq!(Method::from_path("/etcdserverpb.KV/range"), None);
    }

    /// A witness has no users, so it would take every caller for root.
    #[test]
    fn methods_for_root_are_audited_and_refused_by_a_witness() {
        use Permission::{Backup, Maintenance, Monitoring, Root};
        let roles = [Root, Backup, Maintenance, Monitoring];
        for method in Method::ALL.iter().filter(|it| roles.contains(&it.rules().permission)) {
            assert!(method.is_audited(), "{method:?}");
            assert_eq!(method.rules().witness, Witness::Refuses, "{method:?}");
        }
    }

    #[test]
    fn unfinished_restore_serves_no_keys_leases_or_backups() {
        for method in Method::ALL.iter().filter(|it| it.serves_unfinished_restore()) {
            assert_ne!(method.rules().namespace, Namespace::Prefixed, "{method:?}");
            assert_ne!(method.rules().permission, Permission::Backup, "{method:?}");
            assert_ne!(method.names().0, "etcdserverpb.Lease", "{method:?}");
        }
    }

    /// As in etcd, the keys of permissions are outside a namespace.
    #[test]
    fn no_key_passes_a_namespace_unchanged() {
        let passed = Method::ALL.iter().filter(|it| it.rules().namespace == Namespace::Passed);
        for method in passed.filter(|it| it.names().0 != "etcdserverpb.Auth") {
            let rpc = schema::rpc(method.path()).unwrap();
            for field in rpc.request.fields.iter().chain(rpc.response.fields) {
                assert!(
                    !["key", "keys", "kv", "kvs", "prefix"].contains(&field.name),
                    "{method:?}"
                );
            }
        }
    }
}
