//! Real clients over loopback against the API layer, with an in-memory backend.
//!
//! The server applies at once what is proposed; everything in front of it is what ships: sockets,
//! threads, gRPC, HTTP.

#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test fails by panicking"
)]

mod abuse;
mod auth;
mod callers;
mod cold_reads;
mod counts;
mod crowd_of_watches;
mod deadlines;
mod fairness;
mod frames;
mod gateway;
mod http;
mod idle_cores;
mod kv;
mod lease;
mod limits;
mod maintenance;
mod principals;
mod privileges;
mod rates;
mod raw;
mod redirect;
mod reflection;
mod server;
mod shared_limits;
mod stalled;
mod tenants;
mod turns;
mod waiting_calls;
mod watch;
