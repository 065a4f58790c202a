//! Checks that a state on disk was made by this member's log, before commands are skipped for it.
//!
//! A member applies only entries that its own log holds durably. So the state's index is in the
//! log, and is that of a command or of the last snapshot. The successor of a damaged member is the
//! exception: it keeps the state, and gets its log from the leader.

use std::sync::atomic::Ordering::SeqCst;

use quorate_raft::{GroupId, NodeId};

use crate::{
    FatalKind,
    error::refill_advice,
    process::{Group, Process, successor},
};

pub(super) const NO_COMMAND: &str = "the log has no command there";

/// The facts about a group's log that its state on disk must agree with.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Provenance {
    group: GroupId,
    /// The number that the state stores beside its index.
    pub(super) owner: u64,
    /// The number that the damaged predecessor gave the state, if this member has one.
    inherited: Option<u64>,
    /// The index after which the log began.
    base: u64,
    /// The last index of the log at the start; `None` if a leader may still have to fill it.
    log_end: Option<u64>,
    /// The last index before a forced start, and the one from which the log went on.
    skipped: Option<(u64, u64)>,
}

fn named(directory: NodeId, group: GroupId) -> u64 {
    (directory.0 ^ group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15)) >> 1
}

impl Provenance {
    /// The number that a state of `group` stores in this member's directory.
    pub(crate) fn owner(process: &Process, group: GroupId) -> u64 {
        // A directory is named by the node id of its successor, which that successor knows too.
        named(successor(process.host.identity.me, process.host.peer_info().directory), group)
    }

    fn of_directory(process: &Process, group: GroupId) -> Self {
        let is_successor = process.local.lock().is_successor;
        let inherited = is_successor.then(|| named(process.host.identity.me, group));
        let owner = Self::owner(process, group);
        Self { group, owner, inherited, base: 0, log_end: None, skipped: None }
    }

    pub(crate) fn of(process: &Process, group: &Group) -> Self {
        let this = Self::of_directory(process, group.replica.group);
        // A successor was added after the last entry that its predecessor applied.
        let is_filling = this.inherited.is_some() && !group.began_as_member.load(SeqCst);
        let log_end = group.log_end.load(SeqCst).max(group.reached.load(SeqCst));
        let skipped = group.store.continues_after().map(|it| (it, group.store.applied().index.0));
        let base = group.store.base().index.0;
        Self { base, log_end: (!is_filling).then_some(log_end), skipped, ..this }
    }

    /// Whether a state of `group` that has stored `owner` may have been made in this directory.
    pub(crate) fn is_own(process: &Process, group: GroupId, owner: u64) -> bool {
        Self::of_directory(process, group).accepts(owner)
    }

    /// Whether a state that has stored `owner` may have been made by this log.
    fn accepts(&self, owner: u64) -> bool {
        [0, self.owner].contains(&owner) || self.inherited == Some(owner)
    }

    /// Checks the index and the owner that the state has stored.
    pub(crate) fn check_start(&self, index: u64, owner: u64) -> anyhow::Result<()> {
        if !self.accepts(owner) {
            return Err(mismatch(
                self.group,
                index,
                "it belongs to another data directory or group",
            ));
        }
        if (1..=self.base).contains(&index) {
            return Err(mismatch(self.group, index, &format!("the log began after {}", self.base)));
        }
        let old_end = self.skipped.filter(|(_, base)| index <= *base).map(|(end, _)| end);
        match old_end.or(self.log_end) {
            Some(end) if end < index => {
                Err(mismatch(self.group, index, &format!("the log ends at {end}")))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the replay's last command, at `given`, is the state's last one, at `index`.
    pub(super) fn check_replay(&self, index: u64, given: u64) -> anyhow::Result<()> {
        if given != index && self.inherited.is_none() {
            return Err(mismatch(self.group, index, NO_COMMAND));
        }
        Ok(())
    }
}

pub(super) fn mismatch(group: GroupId, index: u64, why: &str) -> anyhow::Error {
    FatalKind::Mismatch.error(format!(
        "the state machine of group {} has applied index {index}, but {why}. Put back the data \
         directory and the state that last ran together, or delete the state and {}",
        group.0,
        refill_advice(group)
    ))
}
