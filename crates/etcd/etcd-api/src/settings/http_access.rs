//! The plain HTTP endpoints that are served, and the web pages that may use them.

use quorate_rpc::web::WebAccess;

/// The plain HTTP endpoints that are served, and their allowed origins and hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpAccess {
    /// Whether the JSON gateway is served (etcd: `--enable-grpc-gateway`).
    pub has_gateway: bool,
    /// The web pages and host names that are answered.
    pub web: WebAccess,
}

impl Default for HttpAccess {
    fn default() -> Self {
        Self { has_gateway: true, web: WebAccess::default() }
    }
}
