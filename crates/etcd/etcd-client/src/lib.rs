//! The client of etcd's API and of Quorate's own services.
//!
//! - [`Unary`] and [`Streamed`] give a request's path and the type of its response.
//! - A [`Call`] carries encoded messages over a [`Transport`], so that gRPC's client is compiled
//!   once for all methods and all callers.
//! - [`Credentials`] exchange a password for tokens.
//! - After a failure, [`Delivery`] says whether the server may have seen the call, and [`Cause`]
//!   why it refused. [`cause`] holds the texts by which errors are recognized.
//!
//! Connections come from `quorate-dial`. The choice of a member stays with each caller, since they
//! differ: `ctl` takes the first that answers, the proxy stays with one for its watches, and a
//! standby asks all.

mod call;
pub mod cause;
mod credentials;
mod methods;

pub use call::{Call, Delivery, Exchange, Requests, Responses, Transport, decode};
pub use cause::Cause;
pub use credentials::Credentials;
pub use methods::{ADVICE_CHANGE, Streamed, Unary};
