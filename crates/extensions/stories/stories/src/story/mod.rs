//! The stories. Where one harms a member of three, that is `node3`.

pub(crate) mod leader;
pub(crate) mod lock;
pub(crate) mod raft;
pub(crate) mod replace;
pub(crate) mod shard;
pub(crate) mod site;

/// The members that stay well, and take the load.
const HEALTHY: &[&str] = &["node1", "node2"];
