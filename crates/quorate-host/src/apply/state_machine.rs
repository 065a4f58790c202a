//! What a group replicates: the port that etcd's key space and other people's state machines fill.

use std::fmt;

use quorate_engine::Engine;
use quorate_node::{Entry, RoleChange};
use quorate_raft::{EntryId, Index};

use crate::env::Job;

/// Committed entries that are applied together, oldest first, with their indexes.
pub type Run = Vec<(Index, Entry)>;

/// Turns the engine of a state machine into one that holds a snapshot, durably.
pub type Install<'a> = Box<dyn FnOnce(Box<dyn Engine>) -> anyhow::Result<Box<dyn Engine>> + 'a>;

/// A replicated state machine, as the apply side drives it.
///
/// Order of durability: what [`apply`](Self::apply) did, and the index of the last entry in it, are one atomic write. It need not
/// be synced; the log can replay it. [`checkpoint`](Self::checkpoint) syncs it, and then the log may be cut behind it.
///
/// Order of visibility: nothing that a run did is seen by anybody before [`publish`](Self::publish), and whoever has an answer
/// finds its effect.
///
/// An error of any of these is final: the process ends with it.
pub trait StateMachine: fmt::Debug + Send {
    /// The last entry applied.
    fn applied(&self) -> EntryId;

    /// Whether nothing may be applied in the same run behind this entry.
    fn ends_run(&self, _: &Entry) -> bool {
        false
    }

    /// Applies a run in one atomic write, or as much of its beginning as belongs into one: at least one entry. Gives back the
    /// others, which are the next run's.
    ///
    /// # Errors
    /// The disk failed, or an entry can't be applied by this version.
    fn apply(&mut self, run: Run) -> anyhow::Result<Run>;

    /// Makes visible what was done, one thing after another, or as much as the world's [turns](crate::Turns) allow. Whether all of it
    /// is. The last thing is to tell how far it is applied: [`Replica::set_applied`](crate::Replica::set_applied).
    fn publish(&mut self) -> bool;

    /// Makes durable what was applied, or as much as it likes to now: the last index of what is. The log may be cut behind it.
    ///
    /// # Errors
    /// The disk failed.
    fn checkpoint(&mut self) -> anyhow::Result<Index>;

    /// Whether a checkpoint should begin before its time.
    fn wants_checkpoint(&self) -> bool {
        false
    }

    /// Begins a checkpoint that is made beside applying, by the job that it gives. One at a time. `None`: it makes none so, and is
    /// asked for a [plain one](Self::checkpoint).
    ///
    /// # Errors
    /// The disk failed.
    fn begin_checkpoint(&mut self) -> anyhow::Result<Option<Job>> {
        Ok(None)
    }

    /// Whether all that was applied when that checkpoint began is durable. Never waits.
    ///
    /// # Errors
    /// The disk failed.
    fn end_checkpoint(&mut self) -> anyhow::Result<bool> {
        Ok(true)
    }

    /// How much of the log before a checkpoint is worth keeping for members that lag, in bytes of content: beyond it a snapshot costs
    /// less. The number of entries is bounded as well, by the group's settings.
    fn log_bytes_max(&self) -> u64 {
        u64::MAX
    }

    /// Becomes a snapshot that arrived: gives its engine to `install`, and goes on with what the one that it gets holds. Readers go on
    /// with what it was before.
    ///
    /// # Errors
    /// The disk failed, or the snapshot is not this state machine's.
    fn restore(&mut self, install: Install<'_>) -> anyhow::Result<()>;

    /// This process plays another part in the group now.
    fn change_role(&mut self, _: &RoleChange) {}

    /// Somebody [asked](crate::Replica::wake_machine) it to look at what it has of its own.
    ///
    /// # Errors
    /// What it found is final.
    fn look(&mut self) -> anyhow::Result<()> {
        Ok(())
    }

    /// Does a little of the work that it has beside applying: at rest (`is_idle`) or, when entries always wait, for a share of
    /// its time, which it keeps itself. Whether it wrote anything.
    ///
    /// # Errors
    /// The disk failed.
    fn work(&mut self, _is_idle: bool) -> anyhow::Result<bool> {
        Ok(false)
    }

    /// An engine that this work has put another one in the place of. It is kept for as long as it has readers.
    fn take_replaced(&mut self) -> Option<Box<dyn Engine>> {
        None
    }

    /// Whether there is more of that work, so that a round follows without anything new.
    fn has_work(&self) -> bool {
        false
    }

    /// Everything that waited is applied and visible: a round ends.
    fn end_round(&mut self) {}
}
