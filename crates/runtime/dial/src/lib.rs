//! Opens client connections to gRPC and HTTP servers.
//!
//! A [`Target`] is a parsed endpoint: a TCP address or a Unix socket, with or without TLS. It gives
//!
//! - a [`Stream`] of bytes, for any protocol;
//! - a [`Connector`] for a tonic channel, whose [`Greeting`] reports how the server first replied;
//! - a [`grpc::Channel`], which makes calls directly on HTTP/2 for less CPU than tonic's.
//!
//! The crate does not retry, choose among endpoints or authenticate users, and callers set the
//! timeouts. Members reach their peers through `quorate-net` instead.
//!
//! Entry points are plain functions that return a [`BoxFuture`]. An `async fn` would be compiled
//! again, with the HTTP/2 and TLS code below it, in every crate that awaits it.

mod codec;
mod connector;
mod greeting;
pub mod grpc;
mod stream;
mod target;

pub use codec::Encoded;
pub use connector::Connector;
pub use futures_util::future::BoxFuture;
pub use greeting::{FirstReply, Greeting, is_not_tls};
pub use stream::Stream;
pub use target::{EndpointError, Target};
