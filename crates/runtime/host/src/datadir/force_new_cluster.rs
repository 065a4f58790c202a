//! Forces a new cluster of this member alone from its data directory, after a quorum is lost for
//! good (etcd: `--force-new-cluster`).
//!
//! - Each group's log gets the entry with which a leader would have removed all other members, and
//!   this member's vote for that term. The member is then a quorum from its start, and commits its
//!   whole log, since it cannot know which entries were acknowledged.
//! - The cluster first gets a new id. Surviving old members therefore treat it as a foreign
//!   cluster, and it cannot tell them that they were removed. If the start is interrupted after
//!   that, the next start completes the operation, whatever its configuration.
//! - Nothing is forced if the last start had the setting too, which the directory records: a
//!   setting that is left in place must not cut off members that joined later.

use quorate_node::{Entry, GroupLog, GroupStart, LogRecord, LogStore};
use quorate_raft::{
    EntryKind, EntryMeta, EntryRange, HardState, Index, Membership, NodeId, SnapshotMeta,
};

use super::DataDirError;

/// The bytes of entries that are read from the log and applied at a time.
pub(crate) const FOLDED_RUN_BYTES: u64 = 4 << 20;

/// Passes the unapplied entries of a group to `apply`, which makes their effect durable, and then
/// replaces the whole log by a base at its last entry. Returns that log.
///
/// # Errors
/// Those of `apply`, and those of the disk as `failed` converts them.
pub(crate) fn fold_log<E>(
    start: &GroupStart,
    log: &mut dyn LogStore,
    mut apply: impl FnMut(Index, &[Entry]) -> Result<(), E>,
    failed: impl Fn(DataDirError) -> E,
) -> Result<GroupLog<EntryMeta>, E> {
    let group = start.group;
    let last = start.log.last();
    let mut first = start.applied.index.next();
    while first <= last.index {
        let entries = log.read(group, EntryRange { first, last: last.index }, FOLDED_RUN_BYTES);
        let entries = entries.map_err(DataDirError::log("read the log")).map_err(&failed)?;
        apply(first, &entries)?;
        first = Index(first.0 + entries.len() as u64);
    }
    let hard_state = HardState { commit: last.index, ..start.log.hard_state };
    let snapshot = SnapshotMeta { last, membership: start.newest_membership().clone() };
    let record = LogRecord::Install { group, hard_state, snapshot: &snapshot };
    let cut = log.append(&[record]).and_then(|()| log.sync());
    cut.map_err(DataDirError::log("cut the log")).map_err(&failed)?;
    Ok(GroupLog { hard_state, base: Some(snapshot), entries: Vec::new() })
}

/// Durably makes `me` the only member of a group that is about to start.
///
/// # Errors
/// The disk failed.
pub(crate) fn make_sole_voter(
    me: NodeId,
    start: &mut GroupStart,
    log: &mut dyn LogStore,
) -> Result<(), DataDirError> {
    let alone = Membership::of_voters([me]);
    let HardState { term, commit, .. } = start.log.hard_state;
    let hard_state = HardState { term: term.next(), vote: Some(me), commit };
    let payload = alone.to_bytes().into();
    let kind = EntryKind::Membership;
    let bytes = alone.content_bytes();
    let entry = Entry { meta: EntryMeta { term: hard_state.term, kind, bytes }, payload };
    let record = LogRecord::Save {
        group: start.group,
        hard_state: Some(hard_state),
        first: start.log.last_index().next(),
        entries: std::slice::from_ref(&entry),
    };
    log.append(&[record]).map_err(DataDirError::log("remove all other members"))?;
    log.sync().map_err(DataDirError::log("remove all other members"))?;
    start.log.hard_state = hard_state;
    start.log.entries.push(entry.meta);
    start.memberships.push(alone);
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use quorate_test_support::sweep;
    use quorate_vfs::{CrashStyle, Faults, MemoryVfs};

    use crate::{
        SYSTEM_GROUP,
        testing::{ME, SteppedProcess, TWO},
    };

    /// The members of the first group, the cluster's id, and whether its log is committed.
    fn run(vfs: &MemoryVfs, forces: bool) -> (Vec<u64>, u64, bool) {
        let mut process = SteppedProcess::start_with(vfs, forces);
        for _ in 0..10 {
            process.env.pass(std::time::Duration::from_secs(1));
            process.turn();
        }
        let view = process.raft.view(SYSTEM_GROUP).unwrap();
        let members = view.membership.members().into_iter().map(|node| node.0).collect();
        let is_committed = view.commit == view.last.index && view.commit.0 > 0;
        (members, process.host.identity.cluster_id, is_committed)
    }

    #[test]
    fn new_cluster_is_forced_only_once() {
        let vfs = MemoryVfs::new();
        let both = vec![ME.0, TWO.0];
        assert_eq!(run(&vfs, false), (both.clone(), 7, false));
        let (members, cluster, is_committed) = run(&vfs, true);
        assert_eq!((members, is_committed), (vec![ME.0], true));
        assert_ne!(cluster, 7);
        // A setting that is left in place has no effect.
        let noted = |forces| run(&vfs, forces).1;
        assert_eq!([noted(true), noted(false)], [cluster; 2]);

        // It has no effect on a new directory either.
        let vfs = MemoryVfs::new();
        for forces in [true, true, false] {
            assert_eq!(run(&vfs, forces), (both.clone(), 7, false));
        }
    }

    /// A cluster of one under the old id would tell the other members that they were removed.
    #[test]
    fn a_power_cut_leaves_the_old_cluster_or_the_new_one() {
        for cut in sweep(0.., 7) {
            let vfs = MemoryVfs::new();
            run(&vfs, false);
            vfs.crash(CrashStyle::KeepAll, 0);
            vfs.set_faults(Faults { power_off_at_call: Some(cut), ..Faults::default() });
            let forced =
                catch_unwind(AssertUnwindSafe(|| drop(SteppedProcess::start_with(&vfs, true))));
            vfs.crash(CrashStyle::LoseAll, cut);
            let (members, cluster, _) = run(&vfs, false);
            assert_eq!(members.len() == 2, cluster == 7, "cut at call {cut}: {members:?}");
            if forced.is_ok() {
                assert_eq!(members, [ME.0]);
                return;
            }
        }
    }
}
