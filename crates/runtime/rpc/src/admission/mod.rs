//! Admission control: how much memory clients may hold, and in which order they are served.
//!
//! Everything here is charged to a [`Principal`], and within it to a connection.

mod fair;
mod holdings;
mod memory;
mod principal;
mod reservation;
mod sharing;
mod turns;

use std::task::Context;

pub(crate) use self::memory::SMALL_BYTES;
pub use self::{
    fair::{Acquire, FairSemaphore, Load, Permit, QueueFull},
    holdings::Holdings,
    memory::{CONNECTION_BYTES, Charge, MemoryAccount, MemoryBudget, SHARED_BYTES_MIN},
    principal::{Claimant, ClientId, ConnectionOwner, Division, Principal, may_hold},
    reservation::{NoMemory, Reservation},
};

/// Asks for another poll, after this thread has polled its sockets.
pub fn yield_to_io(cx: &mut Context<'_>) {
    // The first poll hands the waker to the runtime, which wakes it after its I/O driver has run.
    let _ = std::pin::pin!(tokio::task::yield_now()).poll(cx);
}
