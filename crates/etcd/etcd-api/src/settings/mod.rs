//! The settings of the API, with the layers that extensions add to it.

mod http_access;

use std::{sync::Arc, time::Duration};

pub use quorate_etcd_common::MESSAGE_OVERHEAD_BYTES;
use quorate_rpc::ServiceLimits;

pub use self::http_access::HttpAccess;
use crate::{
    admission::limits::Limits, auth::AuthSettings, errors::EtcdError, metrics::Reporting,
    sites::SiteLayer, tikv::TikvSide, trace::Tracer,
};

/// A map from a type to one value of it.
pub type Layers = http::Extensions;

/// The settings for validating and serving requests. Names and defaults are etcd's.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The version reported to clients, as three numbers. They parse it to learn what a server can
    /// do.
    pub version: String,
    /// The largest request, encoded; gRPC messages may be [`MESSAGE_OVERHEAD_BYTES`] larger.
    pub max_request_bytes: usize,
    /// The maximum number of operations in one list of a transaction.
    pub max_txn_ops: usize,
    /// The level of detail in metrics and in the log.
    pub reporting: Reporting,
    /// The receiver of the calls' spans; `None`: nothing is traced.
    pub tracer: Option<Arc<Tracer>>,
    /// The Raft election timeout. The minimum lease TTL and the timeouts of streams that require a
    /// leader derive from it.
    pub election_timeout: Duration,
    /// The interval of progress notifications for idle watches that ask for them; at least 100 ms.
    pub watch_progress_notify_interval: Duration,
    /// The maximum age of the state that serializable reads may see; zero: unlimited.
    pub serializable_age_max: Duration,
    /// The plain HTTP endpoints that are served, and their allowed origins and hosts.
    pub http: HttpAccess,
    /// The layers that extensions add, each as an `Arc<dyn Trait>`: see [`Settings::with_layer`].
    pub layers: Layers,
    /// The limits on clients' resource use.
    pub limits: Limits,
    /// The authentication settings.
    pub auth: AuthSettings,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            version: "3.7.1".into(),
            max_request_bytes: 3 << 19,
            max_txn_ops: 128,
            reporting: Reporting::default(),
            tracer: None,
            election_timeout: Duration::from_secs(1),
            watch_progress_notify_interval: Duration::from_mins(10),
            serializable_age_max: Duration::ZERO,
            http: HttpAccess::default(),
            layers: Layers::default(),
            limits: Limits::default(),
            auth: AuthSettings::default(),
        }
    }
}

impl Settings {
    /// Adds a layer, if there is one. `T` must be the trait object, since a layer is found by that
    /// type:
    ///
    /// | `T` | Serves | Without it |
    /// |---|---|---|
    /// | [`dyn ConsolePages`](crate::console::ConsolePages) | `/ui`, wherever the JSON gateway is | not found |
    /// | [`dyn AdviceService`](crate::handle::advice::AdviceService) | the adviser's calls | they are refused |
    /// | [`dyn TikvSide`](TikvSide) | the calls of TiKV's clients | they are plain calls |
    /// | [`dyn JoinedStores`](crate::JoinedStores) | changes of users and roles | no store is awaited |
    /// | [`dyn SiteLayer`](SiteLayer) | consistency levels | they are refused |
    /// | [`dyn TimelineLayer`](crate::handle::timeline::TimelineLayer) | `quorate.Timeline` | it is refused |
    /// | [`dyn StandbyLayer`](crate::standby::StandbyLayer) | `quorate.Standby` | it is refused |
    #[must_use]
    pub fn with_layer<T: ?Sized + Send + Sync + 'static>(mut self, layer: Option<Arc<T>>) -> Self {
        if let Some(layer) = layer {
            self.layers.insert(layer);
        }
        self
    }

    /// The layer that implements the trait object `T`.
    pub fn layer<T: ?Sized + Send + Sync + 'static>(&self) -> Option<&Arc<T>> {
        self.layers.get()
    }

    /// The version up to its minor number, as etcd reports it for a cluster and a store: `3.7.1`
    /// gives `3.7.0`.
    pub(crate) fn minor_version(&self) -> String {
        format!("{}.0", self.cluster_version())
    }

    /// The same in two numbers: `3.7`.
    pub(crate) fn cluster_version(&self) -> &str {
        self.version.rsplit_once('.').map_or(self.version.as_str(), |(minor, _)| minor)
    }

    /// The limits of etcd's gRPC calls.
    pub(crate) fn service_limits(&self) -> ServiceLimits {
        let overloaded = || EtcdError::TooManyRequests.into();
        ServiceLimits { message_bytes_max: self.message_bytes_max(), overloaded }
    }

    /// The largest gRPC message.
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.max_request_bytes.saturating_add(MESSAGE_OVERHEAD_BYTES)
    }
}

/// The settings, with the layers that every put or get consults looked up once.
#[derive(Debug)]
pub(crate) struct ResolvedSettings {
    settings: Settings,
    pub(crate) sites: Option<Arc<dyn SiteLayer>>,
    pub(crate) tikv: Option<Arc<dyn TikvSide>>,
}

impl ResolvedSettings {
    pub(crate) fn new(settings: Settings) -> Self {
        Self { sites: settings.layer().cloned(), tikv: settings.layer().cloned(), settings }
    }
}

impl std::ops::Deref for ResolvedSettings {
    type Target = Settings;

    fn deref(&self) -> &Settings {
        &self.settings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_minor_version_ends_in_zero() {
        assert_eq!(Settings::default().minor_version(), "3.7.0");
        let odd = Settings { version: "nightly".into(), ..Settings::default() };
        assert_eq!(odd.minor_version(), "nightly.0");
    }
}
