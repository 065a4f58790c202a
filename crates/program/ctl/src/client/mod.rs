//! The connections of all commands, on top of `quorate-etcd-client`.
//!
//! A [`session`] holds the flags of one run and dials endpoints; a failed dial becomes a
//! `dial_error`. Calls begin in [`rpc`] and go through a [`channel`], which adds the token of the
//! user's `credentials` and retries where that is safe. [`metrics`] fetches a server's `/metrics`,
//! `discovery` is the client of a server's discovery service, and [`pd_http`] calls PD's HTTP
//! routes, as [`console`] does a member's. With a signing key, a channel hands its calls to a
//! [`signer`]. [`adviser`] and [`health`] call those services of a member.

pub mod adviser;
pub mod channel;
pub mod console;
pub(crate) mod credentials;
mod dial_error;
pub(crate) mod discovery;
pub mod health;
pub mod metrics;
pub(crate) mod namespace;
pub mod pd_http;
pub mod rpc;
pub mod session;
pub mod signer;
