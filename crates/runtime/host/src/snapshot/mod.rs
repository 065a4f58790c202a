//! Snapshots between members: a follower that lacks entries which the leader has compacted receives
//! the whole state.
//!
//! 1. The leader's node orders a snapshot. The `sender` reads chunks from a view of the state
//!    (`source`), and sends as many ahead of the acknowledgements as the link carries, within the
//!    `rate_limit`. It omits the pieces that the follower already has (`base`). A follower that has
//!    little of the state gets the table files instead (`form`).
//! 2. The follower's `receiver` writes the chunks to a file. When the last one is durable, the node
//!    decides whether it wants the snapshot.
//! 3. If so, the apply loop calls `install`.
//!
//! `transfers` holds a group's transfers and routes their messages. A transfer without progress is
//! abandoned; the node orders a new one if it is still needed, after a `backoff`.
//!
//! Only background jobs touch the disk. Acknowledgements share a lane with heartbeats and votes, so
//! a job reads the state without a lock, and chunks are kept until they are acknowledged. Chunks
//! share a lane with the entries of all groups, so a job writes them too.

mod backoff;
mod base;
mod buffered_chunk;
mod form;
mod head;
mod install;
mod owner;
mod rate_limit;
mod receiver;
mod sender;
mod source;
mod transfers;

use std::time::Duration;

pub use self::{
    head::head,
    rate_limit::SNAPSHOT_BYTES_PER_SECOND,
    source::{NewestState, StateSource},
};
pub(crate) use self::{
    head::read_head,
    install::install,
    owner::{Owner, SnapshotEnv},
    receiver::{BaseQuery, ReceivedChunk},
    transfers::Snapshots,
};

/// A transfer is abandoned after this long without progress.
const GIVE_UP_AFTER: Duration = Duration::from_secs(40);
