//! The client interface of a discovery service, which is another etcd cluster.
//!
//! `quorate-ctl` implements it and `quorate-daemon` uses it. The program's `main` connects the
//! two, so the server crate does not depend on the client crate.

use quorate_etcd_proto::mvccpb::KeyValue;

use crate::CliError;

/// Blocking access to the keys of a discovery service. Calls retry until the service answers.
pub trait DiscoveryClient {
    /// All pairs whose keys begin with `prefix`.
    fn list(&self, prefix: &str) -> Result<Vec<KeyValue>, CliError>;

    /// Writes one key.
    fn put(&self, key: String, value: String) -> Result<(), CliError>;
}

/// Makes a client from flags of `quorate ctl`, such as `--endpoints=...`.
pub type DiscoveryConnector = fn(flags: Vec<String>) -> Result<Box<dyn DiscoveryClient>, CliError>;
