//! Signed requests and confirmed replies: etcd's API on a cluster in which f members may lie.
//!
//! A [`Client`] signs its requests with a key that the offline root has certified. One member
//! orders them, every member executes them and signs its reply, and the client accepts a reply that
//! f+1 members have signed. This is the client protocol of PBFT and BFT-SMaRt.
//!
//! Invariants:
//! - Nothing that a single member says is returned as a result, or as a definite refusal.
//! - A member counts by its certified key, never by its address.
//! - A member is blamed only for what it has signed.
//! - A write is signed once. It may be sent to several members, and runs at most once.
//!
//! Each module imports only those listed after it:
//!
//! | Module | Topic |
//! |---|---|
//! | `grpc` | etcd's calls by their paths, on encoded messages |
//! | `wait_queue` | locks and elections |
//! | `watch` | watches, merged from the members' streams |
//! | `calls` | etcd's requests as operations |
//! | `client` | sessions, batches and signatures |
//! | `review` | the comparison of every reply with the confirmed one |
//! | `dissent` | the counts, warnings and files that it leads to |
//! | `proof` | the proof of a false reply |
//! | `signers` | the keys that count, and the checks of their signatures |
//! | `quorum` | the members' connections, failover, and the count of confirmations |
//! | [`wire`] | the messages, which the members use too |
//! | `bugs` | checks that tests switch off |
//!
//! Formats: `docs/formats/signed.md`.

mod bugs;
mod calls;
mod client;
mod dissent;
mod grpc;
mod proof;
mod quorum;
mod review;
mod signers;
#[cfg(test)]
mod tests;
mod wait_queue;
mod watch;
pub mod wire;

pub use client::{Client, read_keys};
pub use dissent::{DissentKind, DissentReporting};
pub use grpc::Messages;
pub use proof::{LIE_MAGIC, ProvedLie, verify_lie};
#[doc(hidden)]
pub use quorum::{Tally, faulty};
