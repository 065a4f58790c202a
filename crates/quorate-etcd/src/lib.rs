//! etcd's API: gRPC services, HTTP endpoints, error codes and texts.
//!
//! The front door of a server: it reads requests, checks them, asks the [`Backend`](backend::Backend) behind it, and
//! answers as etcd does, to the letter of its error texts. It does not know Raft, disks or peers.
//!
//! - [`handle`]: what each request does, message to message;
//! - `grpc` and `http`: how requests come in and answers go out; [`json`]: messages as the gateway spells them;
//! - [`auth`]: who calls, and whether they may;
//! - [`trace`]: spans of the calls that are sampled;
//! - [`serve`]: sockets and threads;
//! - [`Limits`], `accounts`, `fair` and `long_work`: how much clients may take, and in which order;
//! - [`open_views`]: streams that a server can end when they cost it too much;
//! - [`errors`]: the one table of codes and texts; [`metrics`]: what is counted; [`watches`]: the shared hub.

mod accounts;
pub mod auth;
pub mod backend;
mod bugs;
pub mod errors;
mod fair;
mod freshness;
mod front;
mod grpc;
pub mod handle;
mod http;
pub mod in_process;
pub mod json;
mod limits;
mod long_work;
pub mod metrics;
pub mod open_views;
pub mod serve;
pub mod trace;
mod watch_history;
mod watch_shares;
pub mod watches;

pub use bugs::HandlerBug;
pub use fair::Load;
pub use front::{Front, MESSAGE_OVERHEAD_BYTES, Settings};
pub use http::{HttpAccess, Site, SiteAnswer, SiteVisitor};
pub use limits::{Limits, PROPOSAL_BYTES};
