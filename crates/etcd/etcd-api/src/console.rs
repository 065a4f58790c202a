//! The interface between the client port and the web console.

use std::{fmt::Debug, net::SocketAddr, pin::Pin, sync::Arc};

use bytes::Bytes;
use http::{Response, request::Parts};
use quorate_etcd_kv::auth::Caller;
use tonic::Status;

/// The JSON that answers a call.
pub type JsonAnswer = Pin<Box<dyn Future<Output = Result<Bytes, Status>> + Send>>;

/// Public files, and calls for authenticated users.
pub trait ConsolePages: Debug + Send + Sync {
    /// Answers a request for `/ui/NAME`.
    fn file(&self, name: &str, request: &Parts) -> Response<Bytes>;

    /// Answers `POST /ui/api` for a caller that may read a member's status.
    fn call(self: Arc<Self>, visitor: ConsoleVisitor, body: Vec<u8>) -> JsonAnswer;
}

/// The caller of a console call.
#[derive(Clone, Debug)]
pub struct ConsoleVisitor {
    /// `None`: authentication is off.
    pub user: Option<String>,
    /// The browser's address, over TCP.
    pub remote: Option<SocketAddr>,
    /// Whether the caller may do what needs the `root` role.
    pub is_root: bool,
    /// For [`Backend::confirm_root`](crate::backend::Backend::confirm_root), which precedes work
    /// that needs that role.
    pub caller: Option<Caller>,
}
