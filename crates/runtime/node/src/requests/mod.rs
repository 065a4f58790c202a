//! The queues in which a group's client requests wait.
//!
//! `proposals` tracks this node's proposals until they commit or fail, `forwarded` holds those that
//! a leader received from other nodes, and `batch` joins both into one append. `reads` tracks
//! linearizable reads. The queues know nothing of the Raft core; `group` drives them.

mod batch;
mod forwarded;
mod proposals;
mod reads;

pub(crate) use batch::Batch;
pub(crate) use forwarded::{Capacity, ForwardedQueue};
pub(crate) use proposals::Proposals;
pub(crate) use reads::Reads;
