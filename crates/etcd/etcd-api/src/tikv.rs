//! The interface between etcd's API and TiKV's.

use std::fmt;

use quorate_rpc::{ClientInfo, metrics::MetricsPage};

/// The view that etcd's API has of TiKV's, when both are served on one port.
pub trait TikvSide: fmt::Debug + Send + Sync {
    /// Whether a client that is connected like this may use TiKV's API now.
    fn admits(&self, client: &ClientInfo) -> bool;

    /// The safe point of garbage collection; 0 before the first.
    fn safe_point(&self) -> u64;

    /// Adds its metrics to the member's page.
    fn write_metrics(&self, page: &mut MetricsPage);
}
