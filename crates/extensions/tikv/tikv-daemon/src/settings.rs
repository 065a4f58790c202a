//! The settings of a store.

use std::time::Duration;

use quorate_duties::{Feature, Features};
use quorate_etcd_server::ExtensionConfig;

/// Whether a member has a store of regions, and how it serves TiKV's API.
#[derive(Clone, Debug)]
pub struct TikvSettings {
    /// It has a store.
    pub is_enabled: bool,
    /// Any client may use TiKV's API, even while etcd's authentication is on.
    pub ignores_auth: bool,
    /// TLS clients must show a certificate: a copy of the server's setting.
    pub requires_certificates: bool,
    /// A larger region is split.
    pub split_bytes: u64,
    /// The store's labels, such as its zone.
    pub labels: Vec<(String, String)>,
    /// How long a store is down before its replicas are rebuilt on others.
    pub store_down_time: Duration,
    /// The most that the store should take of its disk.
    pub capacity_bytes: Option<u64>,
    /// How many replicas a region should have.
    pub replicas: usize,
    /// How long old versions of transactions' keys are kept.
    pub gc_life_time: Duration,
    /// The flags for these that were given, without their dashes.
    pub given_flags: Vec<&'static str>,
}

impl Default for TikvSettings {
    fn default() -> Self {
        Self {
            is_enabled: false,
            ignores_auth: false,
            requires_certificates: false,
            split_bytes: 96 << 20,
            labels: Vec::new(),
            store_down_time: Duration::from_mins(30),
            capacity_bytes: None,
            replicas: 3,
            gc_life_time: Duration::from_mins(10),
            given_flags: Vec::new(),
        }
    }
}

impl ExtensionConfig for TikvSettings {
    fn features(&self) -> Features {
        Features::default().set(Feature::Regions, self.is_enabled)
    }
}
