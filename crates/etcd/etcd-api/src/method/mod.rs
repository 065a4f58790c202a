//! Every gRPC method of etcd's API, and our own: its path, its kind and its access policy.

mod policy;

use quorate_rpc::grpc::MethodSpec;

pub use self::policy::{MethodPolicy, policies};

macro_rules! methods {
    ($($service:literal { $($variant:ident $name:literal $kind:ident;)* })*) => {
        /// A method of etcd's API, of gRPC's health protocol, or our own.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Method {
            $($(#[doc = concat!("`", $service, "/", $name, "`")] $variant,)*)*
        }

        impl Method {
            /// All of them, in the order of their numbers.
            pub(crate) const ALL: &'static [Self] = &[$($(Self::$variant,)*)*];

            /// The method at an HTTP path.
            pub(crate) fn from_path(path: &str) -> Option<Self> {
                match path {
                    $($(concat!("/", $service, "/", $name) => Some(Self::$variant),)*)*
                    _ => None,
                }
            }

            /// Its HTTP path.
            pub(crate) fn path(self) -> &'static str {
                match self {
                    $($(Self::$variant => concat!("/", $service, "/", $name),)*)*
                }
            }

            /// Its service and its name.
            pub(crate) fn names(self) -> (&'static str, &'static str) {
                match self {
                    $($(Self::$variant => ($service, $name),)*)*
                }
            }

            /// Its description for the server.
            pub(crate) fn spec(self) -> MethodSpec {
                let (spec, log_name) = match self {
                    $($(Self::$variant => (MethodSpec::$kind(self.path()), stringify!($variant)),)*)*
                };
                let is_blocking = matches!(self, Self::Lock | Self::Campaign | Self::FeedRead);
                let is_timed_by_service = self != Self::AdviceRead;
                MethodSpec { is_blocking, is_timed_by_service, log_name: Some(log_name), ..spec }
            }
        }
    };
}

impl Method {
    /// Whether it is answered while the member is catching up.
    pub(crate) fn is_probe(self) -> bool {
        matches!(self, Self::HealthCheck | Self::HealthList | Self::HealthWatch)
    }

    /// Whether it needs the key space's data. Auth methods do: a witness cannot tell which users
    /// have the `root` role.
    pub(crate) fn needs_data(self) -> bool {
        let (service, ..) = self.names();
        let is_of_data = matches!(
            service,
            "etcdserverpb.KV"
                | "etcdserverpb.Watch"
                | "etcdserverpb.Lease"
                | "etcdserverpb.Auth"
                | "quorate.Keys"
                | "v3lockpb.Lock"
                | "v3electionpb.Election"
        );
        is_of_data || self.policy() == MethodPolicy::Root
    }
}

methods! {
    "etcdserverpb.KV" {
        Range "Range" unary;
        Put "Put" unary;
        Txn "Txn" unary;
        DeleteRange "DeleteRange" unary;
        Compact "Compact" unary;
        RangeStream "RangeStream" server_stream;
    }
    "etcdserverpb.Watch" {
        Watch "Watch" bidi_stream;
    }
    "etcdserverpb.Lease" {
        LeaseGrant "LeaseGrant" unary;
        LeaseRevoke "LeaseRevoke" unary;
        LeaseKeepAlive "LeaseKeepAlive" bidi_stream;
        LeaseTimeToLive "LeaseTimeToLive" unary;
        LeaseLeases "LeaseLeases" unary;
    }
    "etcdserverpb.Maintenance" {
        Status "Status" unary;
        Alarm "Alarm" unary;
        Defragment "Defragment" unary;
        Hash "Hash" unary;
        HashKv "HashKV" unary;
        Snapshot "Snapshot" server_stream;
        MoveLeader "MoveLeader" unary;
        Downgrade "Downgrade" unary;
    }
    "etcdserverpb.Cluster" {
        MemberList "MemberList" unary;
        MemberAdd "MemberAdd" unary;
        MemberRemove "MemberRemove" unary;
        MemberUpdate "MemberUpdate" unary;
        MemberPromote "MemberPromote" unary;
    }
    "etcdserverpb.Auth" {
        AuthEnable "AuthEnable" unary;
        AuthDisable "AuthDisable" unary;
        AuthStatus "AuthStatus" unary;
        Authenticate "Authenticate" unary;
        UserAdd "UserAdd" unary;
        UserGet "UserGet" unary;
        UserList "UserList" unary;
        UserDelete "UserDelete" unary;
        UserChangePassword "UserChangePassword" unary;
        UserGrantRole "UserGrantRole" unary;
        UserRevokeRole "UserRevokeRole" unary;
        RoleAdd "RoleAdd" unary;
        RoleGet "RoleGet" unary;
        RoleList "RoleList" unary;
        RoleDelete "RoleDelete" unary;
        RoleGrantPermission "RoleGrantPermission" unary;
        RoleRevokePermission "RoleRevokePermission" unary;
    }
    "v3lockpb.Lock" {
        Lock "Lock" unary;
        Unlock "Unlock" unary;
    }
    "v3electionpb.Election" {
        Campaign "Campaign" unary;
        Proclaim "Proclaim" unary;
        Leader "Leader" unary;
        Observe "Observe" server_stream;
        Resign "Resign" unary;
    }
    "grpc.health.v1.Health" {
        HealthCheck "Check" unary;
        HealthList "List" unary;
        HealthWatch "Watch" server_stream;
    }
    "grpc.reflection.v1.ServerReflection" {
        Reflection "ServerReflectionInfo" bidi_stream;
    }
    "grpc.reflection.v1alpha.ServerReflection" {
        ReflectionAlpha "ServerReflectionInfo" bidi_stream;
    }
    "quorate.Feed" {
        FeedRead "Read" unary;
    }
    "quorate.Advice" {
        AdviceRead "Read" unary;
        AdviceChange "Change" unary;
    }
    "quorate.Upgrade" {
        UpgradeStatus "Status" unary;
        UpgradeFinalize "Finalize" unary;
    }
    "quorate.Standby" {
        StandbyCall "Call" unary;
    }
    "quorate.Sites" {
        SitesAdmin "Admin" unary;
    }
    "quorate.Inspect" {
        InspectRaft "Raft" unary;
        InspectNetwork "Network" unary;
    }
    "quorate.Clients" {
        ClientsList "List" unary;
    }
    "quorate.Keys" {
        KeysHistory "History" unary;
        KeysRevisionAt "RevisionAt" unary;
        KeysUsage "Usage" unary;
    }
    "quorate.Settings" {
        SettingsCall "Call" unary;
    }
}

impl Method {
    /// The descriptions of all methods, in the order of their numbers.
    pub(crate) fn specs() -> Vec<MethodSpec> {
        Self::ALL.iter().map(|method| method.spec()).collect()
    }

    /// Whether its client sends more than one message.
    pub(crate) fn is_request_stream(self) -> bool {
        self.spec().is_request_stream()
    }

    /// Whether its server sends more than one message.
    pub(crate) fn is_response_stream(self) -> bool {
        self.spec().is_response_stream()
    }
}

#[cfg(test)]
mod tests {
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
}
