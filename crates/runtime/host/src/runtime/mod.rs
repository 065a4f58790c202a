//! Starts a process and runs it on threads.
//!
//! `startup` opens the data directory, recovers the node and builds the loops; programs and the
//! simulator both use it. `threads` drives the Raft loop and the log loop in a program; the
//! simulator calls their rounds itself.

mod error;
mod startup;
mod threads;

pub use self::{
    error::StartError,
    startup::HostBuilder,
    threads::{JobThreads, RaftThreads},
};
