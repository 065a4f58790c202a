//! The connections to the members of a source.

use std::{fmt::Debug, sync::Arc};

use anyhow::Result;
use bytes::Bytes;
use quorate_dial::{
    Target,
    grpc::{Call, CallError, Channel},
};
use quorate_etcd_client::Streamed;
use quorate_etcd_proto::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use quorate_tasks::BoxFuture;
use quorate_tls::Tls;

/// The largest reply. A batch is below 1 MiB, or one request of any size that the source allows.
/// A response of etcd's watch has up to 1,000 revisions.
const REPLY_BYTES_MAX: usize = 256 << 20;

/// Connects to the client ports of a source.
pub trait SourceDialer: Debug + Send + Sync {
    /// Opens a connection, which is closed when it is dropped.
    fn connect(&self, url: &str) -> BoxFuture<'static, Result<Arc<dyn SourceChannel>>>;
}

/// A connection to one member.
pub trait SourceChannel: Debug + Send + Sync {
    /// The same connection, with a token on every call.
    fn with_token(&self, token: String) -> Result<Arc<dyn SourceChannel>>;

    /// Makes a call. The request has gRPC's length prefix, and the response has none.
    fn unary(
        &self,
        path: &'static str,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, CallError>>;

    /// Asks for the member's snapshot.
    fn snapshot(&self) -> BoxFuture<'static, Result<Box<dyn SourceCall>, CallError>>;

    /// The connection itself, if it is a socket. Only such a one can watch etcd.
    fn socket(&self) -> Option<&Channel> {
        None
    }
}

/// A snapshot that is being received.
pub trait SourceCall: Send {
    /// The next bytes, or [`CallError::Incomplete`] at the end.
    fn next_piece(&mut self) -> BoxFuture<'_, Result<Bytes, CallError>>;
}

/// Dials sockets, with these certificates for secure URLs.
#[derive(Debug)]
pub struct GrpcDialer(pub Option<Arc<Tls>>);

impl SourceDialer for GrpcDialer {
    fn connect(&self, url: &str) -> BoxFuture<'static, Result<Arc<dyn SourceChannel>>> {
        let target = Target::parse(url, self.0.as_ref());
        Box::pin(async move {
            let channel = Channel::connect_untrusted(&target?).await?;
            Ok(Arc::new(channel.with_response_bytes_max(REPLY_BYTES_MAX)) as _)
        })
    }
}

impl SourceChannel for Channel {
    fn with_token(&self, token: String) -> Result<Arc<dyn SourceChannel>> {
        Ok(Arc::new(self.clone().with_token(Some(token.try_into()?))))
    }

    fn unary(
        &self,
        path: &'static str,
        request: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, CallError>> {
        let channel = self.clone();
        Box::pin(async move { channel.unary_framed(path, request).await })
    }

    fn snapshot(&self) -> BoxFuture<'static, Result<Box<dyn SourceCall>, CallError>> {
        let channel = self.clone();
        Box::pin(async move {
            let call = channel.request(SnapshotRequest::PATH, &SnapshotRequest {});
            Ok(Box::new(call.await?) as _)
        })
    }

    fn socket(&self) -> Option<&Channel> {
        Some(self)
    }
}

impl SourceCall for Call {
    fn next_piece(&mut self) -> BoxFuture<'_, Result<Bytes, CallError>> {
        Box::pin(async { Ok(self.next::<SnapshotResponse>().await?.blob) })
    }
}
