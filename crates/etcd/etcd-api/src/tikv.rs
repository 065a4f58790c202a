//! The interface between etcd's API and TiKV's.

use std::{fmt, sync::Weak};

use http::HeaderMap;
use quorate_etcd_kv::auth::{AuthChange, Privilege};
use quorate_rpc::{ClientInfo, metrics::MetricsPage};

use crate::backend::{ServerError, layers::LayerFuture};

/// The view that etcd's API has of TiKV's, when both are served on one port.
pub trait TikvSide: fmt::Debug + Send + Sync {
    /// Whether a client that is connected like this may use TiKV's API now.
    fn admits(&self, client: &ClientInfo) -> bool;

    /// Gives it the member's users, before the port opens.
    fn attach_users(&self, users: Weak<dyn Users>);

    /// The safe point of garbage collection; 0 before the first.
    fn safe_point(&self) -> u64;

    /// Adds its metrics to the member's page.
    fn write_metrics(&self, page: &mut MetricsPage);
}

/// The stores that are not members, each of which checks its clients against a copy of the users.
pub trait JoinedStores: Send + Sync {
    /// Waits until they follow `change`, which this member has applied, if it restricts access. It
    /// fails in a bounded time if one of them may still go by the earlier rules.
    fn confirm<'a>(&'a self, change: &'a AuthChange) -> LayerFuture<'a, ()>;
}

/// A member's users, for the calls of TiKV's API that need the role `root`.
pub trait Users: Send + Sync {
    /// The caller that a token or a certificate names, after a read barrier.
    fn identify<'a>(
        &'a self,
        client: &ClientInfo,
        headers: &HeaderMap,
    ) -> LayerFuture<'a, Box<dyn CallUser>>;
}

/// The caller of one call.
pub trait CallUser: Send + Sync {
    /// Empty if the call names no user.
    fn name(&self) -> &str;

    /// Requires the role `root` in the member's newest state.
    fn check_root(&self) -> Result<(), ServerError>;

    /// The same for work that a built-in role allows too.
    fn check_privilege(&self, privilege: Privilege) -> Result<(), ServerError>;
}
