//! The traits, wrappers and calls of earlier releases, as adapters to the present ones.
//!
//! They keep their paths at the root of the crate, and the manual leaves them out. The listing of
//! public items sets `quorate_api`, since rustdoc would leave them out of that too.

#![allow(deprecated, reason = "these items refer to one another")]

mod asynchronous;
mod batch;
mod bytes;
mod calls;
mod recovery;
mod start;
mod streaming;
#[cfg(feature = "serde")]
mod typed;

#[cfg(feature = "serde")]
pub use self::typed::{Typed, TypedStateMachine};
pub use self::{
    asynchronous::{Async, AsyncStateMachine},
    batch::{BatchStateMachine, Batched},
    bytes::TryStateMachine,
    streaming::{OnDisk, OnDiskStateMachine, Streamed, StreamingStateMachine},
};
