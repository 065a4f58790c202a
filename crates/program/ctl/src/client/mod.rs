//! The etcd client that all commands use.
//!
//! A [`session`] holds the flags of one run and dials endpoints through the [`connector`]; a
//! failure becomes a [`dial_error`]. Calls go through a [`channel`], which adds the token of the
//! [`credentials`] and retries where that is safe. [`metrics`] fetches a server's `/metrics`, and
//! [`discovery`] is the client of a server's discovery service. [`pd_http`] asks PD's HTTP routes.

pub(crate) mod channel;
mod connector;
mod consistency;
pub(crate) mod credentials;
mod dial_error;
pub(crate) mod discovery;
pub(crate) mod health;
pub(crate) mod metrics;
pub(crate) mod pd_http;
pub(crate) mod session;
