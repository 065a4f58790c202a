//! etcd's gRPC proxy and TCP gateway.
//!
//! [`Proxy`] is a service of `quorate-rpc` that forwards etcd's API to an [`upstream`], which for a
//! plain cluster is [`Members`]. Most calls pass as bytes, and nothing is cached.
//!
//! - [`SignedMembers`] is the upstream for a Byzantine-safe cluster;
//! - `namespace` adds and removes a prefix of keys;
//! - `watch` merges equal watches, multiplexes those of a caller, and resumes them after a failure;
//! - `keep_alive` does the latter for the renewals of leases;
//! - `registry` lists proxies in place of members;
//! - `pages` serves health and metrics.
//!
//! The [`gateway`] copies TCP connections, and shares no code with the proxy.

pub mod gateway;
mod keep_alive;
mod members;
mod namespace;
mod pages;
mod registry;
mod service;
mod signed;
pub mod upstream;
mod watch;

pub use members::{Dialer, Members};
pub use registry::{Advertisement, Registration};
pub use service::{CLIENT_BYTES_MAX, Proxy, ProxySettings};
pub use signed::SignedMembers;
