//! What a group replicates: the port that etcd's key space and the library's users implement.

use std::fmt;

use quorate_engine::Engine;
use quorate_node::{Entry, RoleChange};
use quorate_raft::{EntryId, Index};

use crate::env::Job;

/// Committed entries that are applied together, oldest first, with their indexes.
pub type Run = Vec<(Index, Entry)>;

/// Turns a state machine's engine into one that durably holds a snapshot.
pub type Install<'a> = Box<dyn FnOnce(Box<dyn Engine>) -> anyhow::Result<Box<dyn Engine>> + 'a>;

/// A replicated state machine, as the apply loop drives it.
///
/// Durability order: the effects of [`apply`](Self::apply) and the index of its last entry are one
/// atomic write. It need not be synced, because the log can replay it.
/// [`checkpoint`](Self::checkpoint) syncs it; the log may then be compacted up to it.
///
/// Visibility order: no reader sees the effects of a run before [`publish`](Self::publish), and a
/// client that has its reply can read its own write.
///
/// Every error of these methods is fatal: the process ends with it.
pub trait StateMachine: fmt::Debug + Send {
    /// The last entry applied.
    fn applied(&self) -> EntryId;

    /// Whether this entry must be the last of its run.
    fn ends_run(&self, _: &Entry) -> bool {
        false
    }

    /// Applies a run, or a prefix of at least one entry, in one atomic write. Returns the remaining
    /// entries, which go into the next run.
    ///
    /// # Errors
    /// The disk failed, or this version cannot apply an entry.
    fn apply(&mut self, run: Run) -> anyhow::Result<Run>;

    /// Whether damage keeps it from applying its next entry. [`apply`](Self::apply) may then have
    /// returned its whole run. It gets no entries, maintenance or checkpoints until a
    /// [`look`](Self::look) or a [`restore`](Self::restore) has ended the stall.
    fn is_stalled(&self) -> bool {
        false
    }

    /// Called while it is stalled, if the entries from its next one up to `last` have no command.
    /// Another member's state at one of them then equals its own.
    fn note_empty_entries(&mut self, _last: Index) {}

    /// Makes applied results visible in order, as far as [`Turns`](crate::Turns) allows. Returns
    /// whether all of them are. The last step is
    /// [`Replica::set_applied`](crate::Replica::set_applied).
    fn publish(&mut self) -> bool;

    /// Makes the applied entries durable, or a prefix of them. Returns the last durable index; the
    /// log may be compacted up to it.
    ///
    /// # Errors
    /// The disk failed.
    fn checkpoint(&mut self) -> anyhow::Result<Index>;

    /// Whether a checkpoint should begin early.
    fn wants_checkpoint(&self) -> bool {
        false
    }

    /// Begins a background checkpoint and returns the job that performs it; one runs at a time.
    /// After `None`, the loop calls [`checkpoint`](Self::checkpoint) instead.
    ///
    /// # Errors
    /// The disk failed.
    fn begin_checkpoint(&mut self) -> anyhow::Result<Option<Job>> {
        Ok(None)
    }

    /// Whether the job of [`begin_checkpoint`](Self::begin_checkpoint) has ended. Everything
    /// applied before it is then durable, up to [`durable_max`](Self::durable_max). Never blocks.
    ///
    /// # Errors
    /// The disk failed.
    fn end_checkpoint(&mut self) -> anyhow::Result<bool> {
        Ok(true)
    }

    /// The last durable index, if the state machine outlives a checkpoint that fails.
    fn durable_max(&self) -> Option<Index> {
        None
    }

    /// How much log before a checkpoint is worth keeping for lagging members, in bytes of payload;
    /// beyond that a snapshot is cheaper. The group's settings also bound the number of entries.
    fn log_bytes_max(&self) -> u64 {
        u64::MAX
    }

    /// How much log before a checkpoint is kept for lagging members in any case, in bytes: even
    /// beyond the group's numbers of entries and [`log_bytes_max`](Self::log_bytes_max).
    fn log_bytes_kept(&self) -> u64 {
        0
    }

    /// How much log is worth keeping for a member that is receiving a snapshot, in bytes. The larger
    /// the state, the more is written while it is sent.
    fn log_hold_bytes(&self) -> u64 {
        Some(self.log_bytes_max()).filter(|bytes| *bytes != u64::MAX).unwrap_or(0)
    }

    /// Restores from a received snapshot: passes the engine to `install` and continues with the
    /// engine that it returns. Existing readers keep the old state.
    ///
    /// # Errors
    /// The disk failed, or the snapshot belongs to another kind of state machine.
    fn restore(&mut self, install: Install<'_>) -> anyhow::Result<()>;

    /// Called when this member's role in the group changes.
    fn change_role(&mut self, _: &RoleChange) {}

    /// Handles the state machine's own inputs, after
    /// [`wake_machine`](crate::Replica::wake_machine).
    ///
    /// # Errors
    /// The state machine found a fatal problem.
    fn look(&mut self) -> anyhow::Result<()> {
        Ok(())
    }

    /// Does a small step of maintenance: when the loop `is_idle`, or under constant load for a
    /// share of the time that the state machine tracks itself. Returns whether it wrote anything.
    ///
    /// # Errors
    /// The disk failed.
    fn work(&mut self, _is_idle: bool) -> anyhow::Result<bool> {
        Ok(false)
    }

    /// Takes an engine that maintenance has replaced. The loop keeps it open while it has readers.
    fn take_replaced(&mut self) -> Option<Box<dyn Engine>> {
        None
    }

    /// Whether maintenance has more to do, so that another round follows without new input.
    fn has_work(&self) -> bool {
        false
    }

    /// Called at the end of a round, when all queued entries are applied and visible.
    fn end_round(&mut self) {}

    /// Called when the loop was asked to stop, before its last checkpoint.
    ///
    /// # Errors
    /// The disk failed.
    fn finish(&mut self) -> anyhow::Result<()> {
        Ok(())
    }
}
