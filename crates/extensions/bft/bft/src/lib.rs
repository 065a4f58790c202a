//! Byzantine-safe consensus as a pure function: events in, effects out. **It is unaudited.**
//!
//! Of `n >= 3f + 1` members, `f` may behave arbitrarily. The others commit the same blocks whatever
//! the network does, and keep committing once it delivers in time. The crate uses no clock, disk,
//! socket or cipher, and does not interpret requests.
//!
//! # Protocol
//!
//! The protocol is Jolteon, the two-chain form of `HotStuff` that `DiemBFT` v4 uses (Gelashvili,
//! Kokoris-Kogias, Sonnino, Spiegelman and Xiang, "Jolteon and Ditto", 2021). Its rules for votes,
//! locks, timeouts and commits are in [`protocol::VotingRules`]:
//!
//! 1. The leader of a round proposes a block that extends its highest quorum certificate (QC).
//! 2. A member votes once in a round, for a block whose QC is of the round before, or that comes
//!    with a timeout certificate (TC) of the round before and extends a QC as high as any in it.
//! 3. A block is committed when it and a child of the very next round are both certified.
//!
//! The pacemaker, on which safety does not depend, differs from the paper's. A leader keeps its
//! place for a *view* of 2^32 rounds, so a crashed member costs one timeout and not one in every
//! `n` rounds. A timeout is always signed for the view's last round, not for the current one, and
//! only after `f + 1` members have complained, so a member that was cut off alone can vote again
//! when it returns.
//!
//! # Around the protocol
//!
//! - **Requests** travel in batches that their origin signs and numbers. A batch executes once and
//!   in order. One that waits is sent to all members, which complain if the leader leaves it out.
//! - **Time** is the median of the clocks in a block's QC, as in Tendermint's BFT time. An idle
//!   leader proposes an empty block at each heartbeat.
//! - **Checkpoints** are as in PBFT: a quorum signs the hash of the state at a height. An *anchor*
//!   is such a certificate with those that ended all earlier epochs; see [`verify_anchor`].
//! - **Members change by epochs.** The block that commits a quorum's approvals of one list is the
//!   last of its epoch. The next epoch begins when that block's checkpoint is certified. That
//!   block's hash can be the [nonce](Crypto::signs_with_nonce) of the next epoch's signatures.
//!
//! # Duties of the host
//!
//! [`Effect`] gives the order of durability. The host stores opaque records and a snapshot with
//! its anchor, and transfers snapshots. The engine fetches and serves blocks itself.

mod config;
mod engine;
mod error;
mod event;
mod ledger;
mod limits;
mod mutant;
mod pool;
pub mod protocol;
mod tree;

pub use config::{Config, Crypto, Genesis, Hash, Member, MemberId};
pub use engine::Engine;
pub use error::{Error, Refusal};
pub use event::{Batch, Checkpoint, Commit, Effect, Event, Now, State, Status};
pub use limits::*;
pub use mutant::Mutant;
pub use protocol::checkpoint::verify_anchor;
