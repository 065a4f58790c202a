//! The queues in which a group's client requests wait.
//!
//! `proposals` tracks this node's proposals until they commit or fail, `forwarded` holds those that
//! a leader received from other nodes, `batch` joins both into one append, and `spacing` times
//! it. `reads` tracks linearizable reads. The queues know nothing of the Raft core; `group` drives
//! them.

mod batch;
mod forwarded;
mod proposals;
mod reads;
mod spacing;

pub(crate) use batch::Batch;
pub(crate) use forwarded::{Capacity, ForwardedQueue};
pub(crate) use proposals::Proposals;
pub(crate) use reads::Reads;
pub(crate) use spacing::Spacing;
