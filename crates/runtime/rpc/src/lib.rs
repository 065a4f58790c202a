//! The server behind the client port: gRPC and plain HTTP for any number of [`Service`]s.
//!
//! This crate owns everything between a listening socket and a decoded request. It knows no API.
//!
//! - [`server`]: listeners, TLS, serving threads, HTTP/1.1 and HTTP/2, routing;
//! - [`grpc`]: framing, compression, deadlines, and the [`GrpcCall`](grpc::GrpcCall) that a service
//!   gets;
//! - [`admission`]: the memory budget of all connections, and a semaphore that is fair to clients;
//! - [`activity`]: each connection's calls, and the log lines about slow and refused ones;
//! - [`metrics`], [`trace`] and [`sampling`]: counts, spans and samples of calls.
//!
//! # Writing a service
//!
//! A service lists its gRPC methods and HTTP path prefixes in a [`ServiceSpec`], with its own
//! limits. The server routes by path, applies `grpc-timeout`, decompresses gzip, charges requests
//! and replies to the connection's memory account, and counts and traces each call. It does not
//! authenticate: a service decides by the method's rules, the call's metadata and [`ClientInfo`].
//!
//! Handlers run on the serving threads, so they must not block. A handler is dropped when its
//! client cancels, its deadline passes or its connection closes. The calls of one connection may run
//! on several threads, and begin in another order than they were sent.
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use quorate_rpc::{
//!     CallFuture, Service, ServiceLimits, ServiceSpec, Status, ClientTransport,
//!     grpc::{GrpcCall, CallReply, MethodSpec},
//!     server::{ListenConfig, serve},
//! };
//!
//! #[derive(Debug)]
//! struct Echo;
//!
//! impl Service for Echo {
//!     fn spec(&self) -> ServiceSpec {
//!         let rules = quorate_calls::rules!(ByRequest Never Believes NotProxied Serves Local Exempt);
//!         ServiceSpec {
//!             methods: vec![
//!                 MethodSpec::unary("/demo.Echo/Once", rules),
//!                 MethodSpec::bidi_stream("/demo.Echo/Each", rules),
//!             ],
//!             http_prefixes: Vec::new(),
//!             limits: ServiceLimits { message_bytes_max: 64 << 20, ..ServiceLimits::default() },
//!         }
//!     }
//!
//!     fn call(self: Arc<Self>, mut call: GrpcCall) -> CallFuture {
//!         Box::pin(async move {
//!             if call.connection().info.common_name.is_none() {
//!                 return Err(Status::unauthenticated("a client certificate is required"));
//!             }
//!             // `String` stands for any prost message.
//!             match call.method().name() {
//!                 "Once" => Ok(CallReply::message(&call.message::<String>().await?)),
//!                 _ => Ok(CallReply::stream(call.messages::<String>())),
//!             }
//!         })
//!     }
//! }
//!
//! let listen = ListenConfig { listen: vec!["127.0.0.1:2379".parse()?], ..Default::default() };
//! let running = serve(&Arc::new(ClientTransport::default()), vec![Arc::new(Echo)], &listen)?;
//! running.stop();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! `tests/it/two_services.rs` also shows server streams and HTTP routes.

pub mod activity;
pub mod admission;
mod body;
mod client;
pub mod grpc;
pub mod metrics;
mod redirect;
pub mod sampling;
pub mod server;
mod service;
mod spread;
pub mod trace;
mod transport;
pub mod web;

pub use body::{ReplyBody, RequestBody, RequestBodyError, StreamBody};
pub use client::{ClientConnection, ClientInfo, ListenerRole};
pub use service::{CallFuture, HttpFuture, Service, ServiceLimits, ServiceSpec, UpgradeTask};
pub use tonic::{Code, Status};
pub use transport::{CallReporting, ClientTransport, TransportLimits};
