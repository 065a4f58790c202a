//! Snapshots on request, backups, and the comparison of the members' states.

use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Arc,
        atomic::Ordering::{Relaxed, SeqCst},
    },
    time::Duration,
};

use quorate_raft::{Index, NodeId};

use super::Member;
use crate::{
    BoxError, Error, FatalError, StateMachine,
    command::Command,
    process::{AnyState, Question, decode_hash},
    replicated::StateHash,
};

/// The hashes of all members' states after the same command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateComparison {
    /// The index at which the states were hashed.
    pub index: u64,
    /// The hash of each member that gave one, by its number.
    pub hashes: BTreeMap<u64, u64>,
    /// The members that gave none: they are down or far behind, were hashing already, or could not
    /// write a snapshot, as of a state that is nested too deeply.
    pub missing: Vec<u64>,
}

impl StateComparison {
    /// Whether two members have different states: the state machine is not deterministic, or a
    /// member's memory or disk is faulty.
    pub fn has_diverged(&self) -> bool {
        self.hashes.values().min() != self.hashes.values().max()
    }
}

impl<M: StateMachine> Member<M> {
    /// Writes a snapshot of all that is applied here, and waits until it is durable. Returns its
    /// index. Members do this by themselves; calling it shortens the next start.
    ///
    /// # Errors
    /// [`Error::Stopped`]: the member has ended, perhaps because the snapshot failed.
    /// [`Error::Invalid`]: the state is too deep or does not read back, and the log is kept.
    /// [`Error::DiskFull`]: the snapshot would take the log's reserve, and the log is kept.
    ///
    /// # Cancel safety
    /// After the first poll the snapshot is written, even if the future is dropped. It has no
    /// timeout of its own, and waits for a state machine that is stalled.
    pub async fn take_snapshot(&self) -> Result<u64, Error> {
        let group = &self.0.state.group;
        let wanted = self.applied();
        group.retry_snapshot(u64::MAX);
        group.snapshot_wanted.fetch_max(wanted, SeqCst);
        group.replica.wake_machine();
        let kept = || Some(group.store.applied().index.0).filter(|index| *index >= wanted);
        let refusal = || self.0.state.refusal.get().copied().map(Err);
        let failed = &group.failed_snapshots;
        let failure = || (failed.index() >= wanted).then(|| failed.last_error())?.map(Err);
        let outcome = || refusal().or_else(|| kept().map(Ok)).or_else(failure);
        self.process().until(Duration::MAX, outcome).await?
    }

    /// Writes this group's state and sessions to the file `path`, for
    /// [`Start::Restore`](crate::Start::Restore), while commands go on. The backup
    /// holds everything that was acknowledged before this call. Returns its index. A cluster with
    /// further groups needs [`backup_all`](Self::backup_all).
    ///
    /// A state with `type Snapshot = Self` is read back from the file, and compared. If it differs,
    /// the backup holds the last good snapshot and all later commands instead.
    ///
    /// # Errors
    /// An [`Error`] if no majority answers. A [`FatalError`], with the cause as its `source`, if
    /// the state machine fails or the file cannot be written; the member goes on. A file at
    /// `path` is replaced only by a complete and durable one.
    ///
    /// # Cancel safety
    /// Not safe to repeat with the same `path`: a backup whose future was dropped may still be
    /// completed, and then replaces a later one.
    pub async fn backup(&self, path: impl AsRef<Path>) -> Result<u64, BoxError> {
        let state = Arc::clone(&self.0.state);
        let path = path.as_ref().to_owned();
        self.until_unfenced().await?;
        state.group.barrier().await?;
        let written = self.process().beside("backup", move || state.back_up(Index(0), &path, 0));
        Ok(written.await.map_err(FatalError::new)?)
    }

    /// Has every member hash a snapshot of its state at the same index, and gathers the hashes.
    /// Call it now and then to find a state machine that is not deterministic. Equal states must
    /// give equal snapshots for that: no order of a `HashMap`.
    ///
    /// # Errors
    /// Those of [`propose`](crate::Replica::propose).
    ///
    /// # Cancel safety
    /// If the future is dropped, the members finish their hashes, and are `missing` from another
    /// comparison until then.
    pub async fn compare_states(&self) -> Result<StateComparison, Error> {
        if self.process().host.identity.me.is_witness() {
            return Err(Error::Invalid("a witness has no state: ask another member"));
        }
        self.until_unfenced().await?;
        let index = self.0.state.group.control(&Command::Hash).await?;
        let mut found = StateComparison { index, hashes: BTreeMap::new(), missing: Vec::new() };
        for (node, member) in self.nodes().into_iter().filter(|(node, _)| !node.is_witness()) {
            match self.hash_of(node, index).await? {
                Some(hash) => drop(found.hashes.insert(member.id, hash)),
                None => found.missing.push(member.id),
            }
        }
        if found.has_diverged() {
            self.process().counters.state_mismatches.fetch_add(1, Relaxed);
            tracing::error!(index, hashes = ?found.hashes, "the members' states differ");
        }
        Ok(found)
    }

    /// Fetches a node's hash. Waits for as long as the node is hashing, and for the request timeout
    /// while it lags.
    async fn hash_of(&self, node: NodeId, index: u64) -> Result<Option<u64>, Error> {
        let process = self.process();
        let group = self.0.state.group.replica.group;
        let clock = &process.host.clock;
        let timeout = process.config.call_timeout();
        let began = clock.now();
        loop {
            let reply = process.ask(node, group, Question::Hash(index)).await;
            match reply.as_deref().and_then(decode_hash) {
                Some((StateHash::Done(hash), _)) => return Ok(Some(hash)),
                Some((StateHash::Running, _)) => {}
                Some((_, applied)) if applied < index && clock.elapsed(began) < timeout => {}
                _ => return Ok(None),
            }
            let paused = process.until(process.config.heartbeat_interval, || None::<()>).await;
            if paused == Err(Error::Stopped) {
                return Err(Error::Stopped);
            }
        }
    }
}
