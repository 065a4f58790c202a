//! etcd's protocol: messages as plain values, and behind the `grpc` feature the clients that send
//! them. Also Quorate's own services, in [`inspect`].
//!
//! The messages know no socket and no runtime, so the pure crates use them as they are; tonic comes
//! in only with `grpc`. Everything under `generated` is written by `xtask/codegen` from `proto/`
//! and committed; a normal build needs no protobuf compiler.

pub mod schema;

/// The watch id of a response that concerns no watcher, or all of a stream's.
pub const NO_WATCH_ID: i64 = -1;

/// The number of `WatchResponse.events`. It is the last field, so its bytes follow all others.
pub const EVENTS_FIELD: u8 = 11;

/// Declares modules of generated code, which is exempt from lints.
macro_rules! generated {
    ($($(#[$about:meta])* $name:ident = $file:literal;)*) => {$(
        $(#[$about])*
        #[allow(
            missing_docs,
            unused_qualifications,
            clippy::all,
            clippy::pedantic,
            clippy::allow_attributes_without_reason,
            reason = "generated code"
        )]
        pub mod $name {
            include!(concat!("generated/", $file));
        }
    )*};
}

generated! {
    /// Users, roles and permissions.
    authpb = "authpb.rs";
    /// Requests and responses of etcd's API.
    etcdserverpb = "etcdserverpb.rs";
    /// Key-values and events.
    mvccpb = "mvccpb.rs";
    /// Locks on the server.
    v3lockpb = "v3lockpb.rs";
    /// Elections on the server.
    v3electionpb = "v3electionpb.rs";
    /// gRPC's health protocol.
    health = "grpc.health.v1.rs";
    /// gRPC's reflection protocol.
    reflection = "grpc.reflection.v1.rs";
    /// Quorate's own messages, such as members' Raft status.
    inspect = "quorate.rs";
    /// gRPC clients of etcd's API.
    #[cfg(feature = "grpc")]
    grpc = "etcdserverpb.grpc.rs";
    /// gRPC client of [`v3lockpb`].
    #[cfg(feature = "grpc")]
    grpc_lock = "v3lockpb.grpc.rs";
    /// gRPC client of [`v3electionpb`].
    #[cfg(feature = "grpc")]
    grpc_election = "v3electionpb.grpc.rs";
    /// gRPC client of the health protocol.
    #[cfg(feature = "grpc")]
    grpc_health = "grpc.health.v1.grpc.rs";
    /// gRPC client of [`reflection`].
    #[cfg(feature = "grpc")]
    grpc_reflection = "grpc.reflection.v1.grpc.rs";
    /// gRPC client of [`inspect`].
    #[cfg(feature = "grpc")]
    grpc_inspect = "quorate.grpc.rs";
}
