//! A client of TiKV's API, for Quorate and for TiKV. Benchmarks, backups and `ctl` use it.
//!
//! | Type | Job |
//! |---|---|
//! | [`Dialer`] | connects to a URL |
//! | [`Pd`] | finds the leader of the placement driver (PD) and calls it; batches timestamps |
//! | [`RegionCache`] | maps a key to its region and that region's leader |
//! | [`Router`] | sends a request to that leader, through splits, merges and elections |
//! | [`Policy`], [`Backoff`] | decide which failures are retried, and for how long |
//! | [`Operation`] | reads and writes, raw or as an optimistic transaction |
//! | [`TikvClient`] | single raw requests, and the inspection of a transaction |
//!
//! Each request is a gRPC call of its own, as in TiKV's Rust client; the Go client gathers them
//! into `BatchCommands`. The crate does not resolve other clients' locks.

mod client;
mod dialer;
mod error;
mod keyspace;
mod operation;
mod pd;
mod regions;
mod request;
mod retry;
mod router;
#[cfg(test)]
mod tests;
mod timestamps;

pub use crate::{
    client::{TikvClient, TxnKeyRecord},
    dialer::{DialFuture, Dialer, DirectDialer, LocalDialer},
    error::{Error, check_raw_error},
    keyspace::{ApiVersion, Keyspace, Mode},
    operation::Operation,
    pd::Pd,
    regions::{Region, RegionCache},
    request::StoreRequest,
    retry::{Backoff, Policy},
    router::Router,
    timestamps::physical_ms,
};
