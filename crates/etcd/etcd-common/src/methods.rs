//! Every gRPC method of etcd's API, and our own beside it, with its [`Rules`].
//!
//! Source of the permissions: etcd `server/etcdserver/apply/auth.go`,
//! `server/etcdserver/api/v3rpc/maintenance.go`.

use quorate_calls::{Audit, MethodSpec, Rules, rules};

/// The response header by which a signing proxy marks the answer of a single member.
pub const UNCONFIRMED_HEADER: &str = "quorate-unconfirmed";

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

// In brackets: permission, audit, signing client, namespace, witness, site.
methods! {
    "etcdserverpb.KV" {
        Range "Range" unary [ByRequest Never Confirms Prefixed Refuses Levels];
        Put "Put" unary [ByRequest Never Confirms Prefixed Refuses Levels];
        Txn "Txn" unary [ByRequest Never Confirms Prefixed Refuses Levels];
        DeleteRange "DeleteRange" unary [ByRequest Never Confirms Prefixed Refuses Levels];
        Compact "Compact" unary [Root Always Confirms Passed Refuses Local];
        RangeStream "RangeStream" server_stream [ByRequest Never Confirms Prefixed Refuses Local];
    }
    "etcdserverpb.Watch" {
        Watch "Watch" bidi_stream [ByRequest Never Confirms Prefixed Refuses Local];
    }
    "etcdserverpb.Lease" {
        LeaseGrant "LeaseGrant" unary [User Never Confirms Passed Refuses Local];
        LeaseRevoke "LeaseRevoke" unary [ByRequest Never Confirms Passed Refuses Local];
        LeaseKeepAlive "LeaseKeepAlive" bidi_stream [ByRequest Never Confirms Passed Refuses Local];
        LeaseTimeToLive "LeaseTimeToLive" unary [ByRequest Never Confirms Prefixed Refuses Local];
        LeaseLeases "LeaseLeases" unary [ByRequest Never Confirms Passed Refuses Local];
    }
    "etcdserverpb.Maintenance" {
        Status "Status" unary [User Never Believes Passed Serves Local];
        Alarm "Alarm" unary [ByRequest Changes Confirms Passed Serves Local];
        Defragment "Defragment" unary [Root Always Believes Passed Refuses Local];
        Hash "Hash" unary [Root Changes Believes Passed Refuses Local];
        HashKv "HashKV" unary [Root Changes Believes Passed Refuses Local];
        Snapshot "Snapshot" server_stream [Root Always Believes Passed Refuses Local];
        MoveLeader "MoveLeader" unary [Root Always Believes Passed Refuses Local];
        Downgrade "Downgrade" unary [Root Always Believes Passed Refuses Local];
    }
    "etcdserverpb.Cluster" {
        MemberList "MemberList" unary [User Never Confirms Passed Serves Local];
        MemberAdd "MemberAdd" unary [Root Always Confirms Passed Refuses Local];
        MemberRemove "MemberRemove" unary [Root Always Confirms Passed Refuses Local];
        MemberUpdate "MemberUpdate" unary [Root Always Confirms Passed Refuses Local];
        MemberPromote "MemberPromote" unary [Root Always Confirms Passed Refuses Local];
    }
    "etcdserverpb.Auth" {
        AuthEnable "AuthEnable" unary [Root Always Confirms Passed Refuses Local];
        AuthDisable "AuthDisable" unary [Root Always Confirms Passed Refuses Local];
        AuthStatus "AuthStatus" unary [Anybody Never Confirms Passed Refuses Local];
        Authenticate "Authenticate" unary [Anybody Changes Refuses(NO_LOGINS) Passed Refuses Local];
        UserAdd "UserAdd" unary [Root Always Confirms Passed Refuses Local];
        UserGet "UserGet" unary [ByRequest Never Confirms Passed Refuses Local];
        UserList "UserList" unary [Root Changes Confirms Passed Refuses Local];
        UserDelete "UserDelete" unary [Root Always Confirms Passed Refuses Local];
        UserChangePassword "UserChangePassword" unary [Root Always Confirms Passed Refuses Local];
        UserGrantRole "UserGrantRole" unary [Root Always Confirms Passed Refuses Local];
        UserRevokeRole "UserRevokeRole" unary [Root Always Confirms Passed Refuses Local];
        RoleAdd "RoleAdd" unary [Root Always Confirms Passed Refuses Local];
        RoleGet "RoleGet" unary [ByRequest Never Confirms Passed Refuses Local];
        RoleList "RoleList" unary [Root Changes Confirms Passed Refuses Local];
        RoleDelete "RoleDelete" unary [Root Always Confirms Passed Refuses Local];
        RoleGrantPermission "RoleGrantPermission" unary [Root Always Confirms Passed Refuses Local];
        RoleRevokePermission "RoleRevokePermission" unary
            [Root Always Confirms Passed Refuses Local];
    }
    "v3lockpb.Lock" {
        Lock "Lock" unary blocking [ByRequest Never Confirms Prefixed Refuses Local];
        Unlock "Unlock" unary [ByRequest Never Confirms Prefixed Refuses Local];
    }
    "v3electionpb.Election" {
        Campaign "Campaign" unary blocking [ByRequest Never Confirms Prefixed Refuses Local];
        Proclaim "Proclaim" unary [ByRequest Never Confirms Prefixed Refuses Local];
        Leader "Leader" unary [ByRequest Never Confirms Prefixed Refuses Local];
        Observe "Observe" server_stream [ByRequest Never Confirms Prefixed Refuses Local];
        Resign "Resign" unary [ByRequest Never Confirms Prefixed Refuses Local];
    }
    "grpc.health.v1.Health" {
        HealthCheck "Check" unary [Anybody Never Believes Passed Serves Local];
        HealthList "List" unary [Anybody Never Believes Passed Serves Local];
        HealthWatch "Watch" server_stream [Anybody Never Believes Passed Serves Local];
    }
    "grpc.reflection.v1.ServerReflection" {
        Reflection "ServerReflectionInfo" bidi_stream
            [Anybody Never Believes NotProxied Serves Local];
    }
    "grpc.reflection.v1alpha.ServerReflection" {
        ReflectionAlpha "ServerReflectionInfo" bidi_stream
            [Anybody Never Believes NotProxied Serves Local];
    }
    "quorate.Feed" {
        FeedRead "Read" unary blocking [Root Changes Believes NotProxied Refuses Local];
    }
    "quorate.Advice" {
        AdviceRead "Read" unary [User Never Believes Passed Serves Local];
        AdviceChange "Change" unary [Root Always Believes Passed Refuses Local];
    }
    "quorate.Upgrade" {
        UpgradeStatus "Status" unary [User Never Believes Passed Serves Local];
        UpgradeFinalize "Finalize" unary [Root Always Believes Passed Refuses Local];
    }
    "quorate.Standby" {
        StandbyCall "Call" unary [Root Changes Believes NotProxied Refuses Local];
    }
    "quorate.Sites" {
        SitesAdmin "Admin" unary [Root Changes Believes NotProxied Refuses Local];
    }
    "quorate.Inspect" {
        InspectRaft "Raft" unary [User Never Believes Passed Serves Local];
        InspectNetwork "Network" unary [User Never Believes Passed Serves Local];
    }
    "quorate.Clients" {
        ClientsList "List" unary [Root Changes Believes Refused Refuses Local];
    }
    "quorate.Keys" {
        KeysHistory "History" unary [ByRequest Never Believes Prefixed Refuses Local];
        KeysRevisionAt "RevisionAt" unary [User Never Refuses(NO_TIMES) Passed Refuses Local];
        KeysUsage "Usage" unary [ByRequest Never Believes Prefixed Refuses Local];
    }
    "quorate.Settings" {
        SettingsCall "Call" unary [Root Changes Believes NotProxied Refuses Local];
    }
    "quorate.Timeline" {
        TimelineCall "Call" unary [Root Changes Believes NotProxied Refuses Local];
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
    use quorate_calls::{Namespace, Permission, Witness};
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
        for method in Method::ALL.iter().filter(|it| it.rules().permission == Permission::Root) {
            assert!(method.is_audited(), "{method:?}");
            assert_eq!(method.rules().witness, Witness::Refuses, "{method:?}");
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
