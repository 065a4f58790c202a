//! etcd's API: gRPC services, HTTP endpoints, error codes and texts.
//!
//! This crate checks requests, asks the [`Backend`](backend::Backend), and answers as etcd does,
//! including its error texts. It does not know Raft, disks or peers; sockets and framing are in
//! `quorate-rpc`.
//!
//! Each module imports only those listed after it:
//!
//! | Module | Topic |
//! |---|---|
//! | [`serve`] | the API as a service on the client port |
//! | `http`, `grpc` | the dispatch of requests |
//! | [`handle`] | the request handlers, message to message |
//! | `front` | [`Front`]: the steps that handlers share, such as permissions and proposals |
//! | `settings` | [`Settings`], with the [`Layers`] of extensions |
//! | [`sites`], [`standby`], `tikv`, `console` | the traits that extensions implement |
//! | [`auth`] | tokens and passwords |
//! | `admission` | [`Limits`], long reads in slices, the [`Readers`] that wait for the disk |
//! | [`examination`] | a member's findings and its report of health |
//! | [`errors`] | the table of codes and texts |
//! | `dyn_backend`, [`backend`] | the server, as the handlers see it |
//! | [`watches`], [`feed`], [`open_views`] | what a server shares with the streams of its clients |
//! | [`metrics`], [`trace`] | monitoring |
//! | `bugs` | injected bugs |

mod admission;
pub mod auth;
pub mod backend;
mod bugs;
mod clock;
mod console;
mod dyn_backend;
pub mod errors;
pub mod examination;
pub mod feed;
mod front;
mod grpc;
pub mod handle;
mod http;
mod isolation_cache;
pub mod metrics;
pub mod open_views;
pub mod serve;
mod settings;
pub mod sites;
pub mod standby;
mod tikv;
pub mod trace;
pub mod watches;

pub use admission::{
    limits::{Limits, PROPOSAL_BYTES},
    readers::{ReaderThreads, Readers},
};
pub use backend::layers;
pub use bugs::HandlerBug;
pub use clock::rate_clock_ns;
pub use console::{ConsolePages, ConsoleVisitor, JsonAnswer};
pub use dyn_backend::DynBackend;
pub use front::Front;
pub use grpc::in_process;
pub use handle::tikv_clients::SAFE_POINT_KEY;
pub use quorate_etcd_common::json;
pub use quorate_rpc::admission::{CONNECTION_BYTES, Division, Load};
pub use settings::{HttpAccess, Layers, MESSAGE_OVERHEAD_BYTES, Settings};
pub use tikv::{CallUser, JoinedStores, TikvSide, Users};
