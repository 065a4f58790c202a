//! Requests of this process that await an answer.
//!
//! A [`Waiter`] receives one answer. [`Pending`] holds the waiters of a group's proposals by
//! sequence number, from the proposal until the state machine or the Raft loop answers. A
//! [`Stopwatch`] records when one proposal passes each loop, for traces.

mod pending;
mod stopwatch;
mod waiter;

pub(crate) use self::stopwatch::Stopwatches;
pub use self::{
    pending::{Open, Pending, Unanswered},
    stopwatch::{Milestone, Stopwatch},
    waiter::Waiter,
};
