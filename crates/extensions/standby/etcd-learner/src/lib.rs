//! A learner of an etcd cluster, as a pure state machine.
//!
//! A [`Learner`] takes the Raft [`Message`]s of etcd's leader, and yields the committed entries in
//! order. [`translate`] turns each into a command of the key space, by the rules of a [`Release`].
//! This crate knows nothing of HTTP, disks or clocks.

mod entries;
mod learner;
mod release;
mod wire;

pub use entries::{UnknownEntry, translate};
pub use learner::{HELD_BYTES_MAX, Learner};
pub use release::Release;
pub use wire::{Entry, Message};
