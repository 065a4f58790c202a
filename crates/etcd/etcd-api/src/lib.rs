//! etcd's API: gRPC services, HTTP endpoints, error codes and texts.
//!
//! This crate checks requests, asks the [`Backend`](backend::Backend), and answers as etcd does,
//! including its error texts. It does not know Raft, disks or peers; sockets and framing are in
//! `quorate-rpc`.
//!
//! - [`serve`]: the API as a service on the client port;
//! - `grpc` and `http`: the dispatch of requests; [`json`]: messages as the gateway spells them;
//! - [`handle`]: the request handlers, message to message;
//! - [`auth`]: the caller and its permissions;
//! - `admission`: [`Limits`], long reads in slices, the [`Readers`] that wait for the disk, and
//!   [`open_views`] that a server can end;
//! - [`layers`]: the optional features around a request, which are [`sites`], [`standby`] and [`feed`];
//! - [`watches`]: the hub that all watch streams share;
//! - [`examination`]: a member's findings and its report of health;
//! - [`errors`]: the table of codes and texts; [`metrics`] and [`trace`]: monitoring.

mod admission;
pub mod auth;
pub mod backend;
mod bugs;
mod dyn_backend;
pub mod errors;
pub mod examination;
pub mod feed;
mod front;
mod grpc;
pub mod handle;
mod http;
pub mod json;
pub mod layers;
pub mod metrics;
pub mod serve;
pub mod sites;
pub mod standby;
pub mod trace;
pub mod watches;

pub use admission::{
    limits::{Limits, PROPOSAL_BYTES},
    open_views,
    readers::{ReaderThreads, Readers},
};
pub use bugs::HandlerBug;
pub use dyn_backend::DynBackend;
pub use front::{Front, MESSAGE_OVERHEAD_BYTES, Settings};
pub use grpc::in_process;
pub use handle::tikv_clients::{SAFE_POINT_KEY, TikvSide};
pub use http::{HttpAccess, Site, SiteAnswer, SiteVisitor};
pub use quorate_rpc::admission::Load;
