//! Starts a process and runs it on threads.
//!
//! `startup` opens the data directory, recovers the node and builds the loops; programs and the
//! simulator both use it. `threads` drives the Raft loop and the log loop in a program, and
//! `apply_thread` an apply loop; the simulator calls their rounds itself.

#[cfg(test)]
mod allocations;
mod apply_thread;
mod error;
mod startup;
mod sync_threads;
mod threads;

pub use self::{
    apply_thread::ApplyThread,
    error::StartError,
    startup::HostBuilder,
    threads::{JobThreads, RaftThreads},
};
