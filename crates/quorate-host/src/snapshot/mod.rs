//! Snapshots between members: a follower that lacks what the leader's log has dropped gets the whole state.
//!
//! The leader's node orders a snapshot; chunks of a view of the state are read and sent beside it, as many ahead of what the
//! follower has acknowledged as the link carries. The follower writes them to a file; when the last one is durable its node decides, and
//! if it wants the snapshot the apply thread installs it. A transfer that makes no progress is given up; the node orders a
//! new one if it is still needed.
//!
//! Nobody who has something else to do waits for a state to be read: acknowledgements come on the lane of heartbeats and votes.
//! So a job reads, without a lock, and what is read is kept until it is acknowledged ([`Sender`]). Nor does anybody wait for one to be
//! written: behind the chunks, on the same lane, come the entries of all groups.

mod backoff;
mod base;
mod buffered_chunk;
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

/// After this long without progress a transfer is given up.
const GIVE_UP_AFTER: Duration = Duration::from_secs(40);
