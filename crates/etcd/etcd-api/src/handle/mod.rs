//! The request handlers: functions from a message to a message, or to a stream of them.
//!
//! They know the [`Backend`](crate::backend::Backend) and etcd's rules, and neither gRPC nor
//! sockets. So the same code answers gRPC, the JSON gateway and the simulator.

pub mod advice;
pub mod auth;
pub mod clients;
pub mod cluster;
pub mod election;
pub mod feed;
pub(crate) mod get;
pub mod health;
pub mod inspect;
pub mod kv;
pub mod lease;
pub mod lock;
pub mod maintenance;
pub(crate) mod questions;
pub mod range_stream;
pub(crate) mod reflection;
pub mod retention;
pub mod settings;
pub(crate) mod sites;
pub mod snapshot;
pub mod stall;
pub mod standby;
pub mod tenants;
mod tikv_auth;
pub(crate) mod tikv_clients;
pub mod timeline;
pub mod upgrade;
mod wait_queue;
pub mod watch;
mod watch_admission;
mod watch_memory;

pub use wait_queue::WAITER_LEASE_SECONDS;
