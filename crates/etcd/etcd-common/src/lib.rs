//! The definitions that etcd's servers and their tools share, so that the tools build without the
//! servers.
//!
//! | Module | Holds |
//! |---|---|
//! | [`errors`] | etcd's errors with their codes and texts |
//! | [`cause_tag`] | the metadata that names the cause of Quorate's own errors |
//! | [`methods`], [`pages`] | every gRPC method and HTTP route, with its rules |
//! | [`json`] | protobuf's JSON mapping |
//! | [`invariants`] | the check of the members' reports against Raft's invariants |
//! | [`replacement`] | the request to replace a member, and the check of its peer URLs |

pub mod cause_tag;
pub mod errors;
pub mod invariants;
pub mod json;
pub mod methods;
pub mod pages;
pub mod replacement;

/// The bytes by which a gRPC message may exceed the request limit, for its overhead. Source: etcd
/// `server/embed/config.go`.
pub const MESSAGE_OVERHEAD_BYTES: usize = 512 * 1024;

/// The call that asks for a support bundle, over gRPC or at the console. Over gRPC a
/// certificate names its user.
pub const BUNDLE_CALL: &str = "\"support_bundle\"";

/// The most connections in each list of a response to `/quorate.Clients/List`.
pub const LISTED_CLIENTS_MAX: u32 = 500;

/// The quota when none is set: etcd's 2 GiB.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;

/// The flag of the mode of automatic compaction.
pub const COMPACTION_MODE_FLAG: &str = "auto-compaction-mode";

/// The flag of its retention.
pub const COMPACTION_RETENTION_FLAG: &str = "auto-compaction-retention";
