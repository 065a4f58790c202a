//! The settings of a site.

use std::sync::Arc;

use quorate_duties::{Feature, Features};
use quorate_etcd_server::ExtensionConfig;
use quorate_tls::Tls;

/// The settings with which a site reaches its parent.
#[derive(Clone, Debug)]
pub struct UplinkConfig {
    /// The site's name.
    pub name: String,
    /// Client URLs of the parent's members, `http://host:port` or `https://host:port`.
    pub urls: Vec<String>,
    /// For `https`.
    pub tls: Option<Arc<Tls>>,
}

impl ExtensionConfig for UplinkConfig {
    fn features(&self) -> Features {
        Features::of(Feature::Site)
    }
}
