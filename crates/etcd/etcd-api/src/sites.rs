//! The interface between etcd's API and the layer of sites: which cluster owns a request's keys,
//! and at which level it is served. The protocol is in `quorate-sites`, and its driver implements
//! [`SiteLayer`].

use std::{fmt, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue};
use parking_lot::Mutex;
use quorate_calls::Site;
use quorate_etcd_common::methods::Method;
use quorate_etcd_kv::{Command, Reply, auth::Caller};
use quorate_etcd_proto::etcdserverpb::{RangeRequest, TxnRequest};
use quorate_rpc::grpc::metadata_value;
use tonic::Status;

use crate::backend::ServerError;
pub use crate::backend::layers::LayerFuture;

/// The metadata by which a call asks for consistency levels.
pub const LEVEL_HEADER: &str = "quorate-consistency";

/// Checks that a request may be answered. It is first polled once the request has been executed.
pub type Confirmation<'a> = LayerFuture<'a, ()>;

/// The layer of sites in one member. Callers' permissions are checked before it is asked.
pub trait SiteLayer: fmt::Debug + Send + Sync {
    /// Whether this cluster is a parent or a site. Cheap: asked for every request.
    fn is_active(&self) -> bool;

    /// Waits until the newest state may serve a read. Without `levels`, the read has already passed
    /// etcd's read barrier, and is linearizable.
    fn admit_read<'a>(
        &'a self,
        read: KeyRead<'_>,
        levels: Option<&'a LevelMetadata>,
    ) -> LayerFuture<'a, Confirmation<'a>>;

    /// Admits a write to be proposed here, or forwards it to the parent. Forwarding bypasses this
    /// cluster's log, so the layer then checks `caller` again, in a current state.
    fn admit_write<'a: 'c, 'c>(
        &'a self,
        caller: Option<&'c Caller>,
        command: &'c Command,
        levels: Option<&'a LevelMetadata>,
    ) -> LayerFuture<'c, WriteRoute<'a>>;

    /// The change that an operator's request orders, for the audit log; `None` if it orders none.
    fn describe_order(&self, request: &AdminMessage) -> Option<String>;

    /// Serves an operator's request, and returns the encoded reply.
    fn admin(&self, caller: Option<Caller>, request: AdminMessage) -> LayerFuture<'_, Bytes>;
}

/// An operator's request, whose parts only the layer decodes.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct AdminMessage {
    /// An order.
    #[prost(bytes = "bytes", optional, tag = "1")]
    pub command: Option<Bytes>,
    /// A question.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub listing: Option<Bytes>,
}

/// A request that only reads keys.
#[derive(Clone, Copy, Debug)]
pub enum KeyRead<'a> {
    /// A range, streamed or not.
    Range(&'a RangeRequest),
    /// A transaction of ranges.
    Txn(&'a TxnRequest),
}

/// The cluster that executes a write.
#[expect(missing_debug_implementations, reason = "it holds a future")]
pub enum WriteRoute<'a> {
    /// In this cluster's log.
    Here(Option<Confirmation<'a>>),
    /// The parent has executed it, and the cache shows it.
    Forwarded(Box<Reply>),
}

/// The metadata of a call that asks for consistency levels, and that of its reply.
#[expect(missing_debug_implementations, reason = "it may hold the caller's token")]
pub struct LevelMetadata {
    request: Arc<HeaderMap>,
    reply: Mutex<HeaderMap>,
}

impl LevelMetadata {
    /// `None` if the call asks for no level.
    pub(crate) fn of(request: &Arc<HeaderMap>, method: Method) -> Result<Option<Self>, Status> {
        if metadata_value(request, LEVEL_HEADER).is_none() {
            return Ok(None);
        }
        if method.rules().site != Site::Levels {
            return Err(Status::invalid_argument(
                "etcdserver: only Range, Put, DeleteRange and Txn have consistency levels",
            ));
        }
        Ok(Some(Self { request: Arc::clone(request), reply: Mutex::default() }))
    }

    /// A value of the request; empty if it has none.
    pub fn get(&self, name: &str) -> String {
        let value = self.request.get(name).map(HeaderValue::as_bytes);
        String::from_utf8_lossy(value.unwrap_or_default()).into_owned()
    }

    /// Sets a value of the reply.
    pub fn set_reply(&self, name: &'static str, value: String) {
        if let Ok(value) = HeaderValue::try_from(value) {
            self.reply.lock().insert(name, value);
        }
    }

    pub(crate) fn take_reply(&self) -> HeaderMap {
        std::mem::take(&mut self.reply.lock())
    }
}

/// The refusal of a server without the layer.
pub(crate) const NO_LAYER: ServerError = ServerError::Unimplemented("this server has no sites");
