//! The etcd client that all commands use.
//!
//! A [`session`] holds the flags of one run and dials endpoints through `quorate-dial`; a failed
//! dial becomes a `dial_error`. Calls go through a [`channel`], which adds the token of the
//! [`credentials`] and retries where that is safe. All unary calls share the code in [`rpc`], and
//! [`cause`] classifies their errors. [`metrics`] fetches a server's `/metrics`, `discovery` is
//! the client of a server's discovery service, and [`pd_http`] calls PD's HTTP routes, as
//! [`console`] does a member's. With a signing key, a channel hands its calls to a [`signer`].
//! [`adviser`] and [`health`] call those services of a member.

pub mod adviser;
pub mod cause;
pub mod channel;
pub mod console;
pub mod credentials;
mod dial_error;
pub(crate) mod discovery;
pub mod health;
pub mod metrics;
pub mod pd_http;
pub mod rpc;
pub mod session;
pub mod signer;
