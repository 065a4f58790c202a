//! The settings of a standby.

use std::{path::PathBuf, sync::Arc, time::Duration};

use quorate_duties::{Feature, Features};
use quorate_etcd_server::ExtensionConfig;
use quorate_tls::Tls;

/// The source that a standby follows.
#[derive(Clone, Debug)]
pub struct StandbyConfig {
    /// The kind of source, with its addresses.
    pub source: SourceConfig,
    /// The certificates towards the source, if any URL is secure.
    pub tls: Option<Arc<Tls>>,
    /// The time between comparisons of hashes.
    pub compare_interval: Duration,
}

impl ExtensionConfig for StandbyConfig {
    fn features(&self) -> Features {
        Features::of(Feature::Standby)
    }
}

/// The addresses of a source.
#[derive(Clone, Debug)]
pub enum SourceConfig {
    /// An etcd cluster, which has the standby as a learner.
    Etcd(LearnerConfig),
    /// A Quorate cluster, whose feed the standby reads as a client.
    Quorate(FeedConfig),
}

/// The way to a source's client port.
#[derive(Clone, Debug)]
pub struct FeedConfig {
    /// Client URLs of some of its members.
    pub urls: Vec<String>,
    /// A file with the line `USER:PASSWORD`.
    pub credentials_file: Option<PathBuf>,
}

/// The addresses of a learner of etcd.
#[derive(Clone, Debug)]
pub struct LearnerConfig {
    /// Peer URLs of some of etcd's members.
    pub source_urls: Vec<String>,
    /// The `HOST:PORT` at which this member listens for etcd's members.
    pub listen_address: String,
    /// Whether it listens with TLS.
    pub listens_securely: bool,
    /// The peer URL under which etcd lists this member.
    pub advertised_url: String,
    /// With this, the standby follows as a client whenever etcd does not list it.
    pub trial: Option<TrialConfig>,
}

/// The way to etcd as a client.
#[derive(Clone, Debug)]
pub struct TrialConfig {
    /// The addresses and the user.
    pub port: FeedConfig,
    /// The certificates, if any URL is secure.
    pub tls: Option<Arc<Tls>>,
}
