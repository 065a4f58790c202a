//! Decides whether a state on a state machine's own disk may be overwritten or deleted.
//!
//! Such a state can outlive its log: it may be on another disk, and be the last copy of its group.
//! So every step that would destroy one names what it relies on, and [`check_spare`] judges that.

use std::{path::PathBuf, sync::atomic::Ordering::SeqCst};

use quorate_raft::GroupId;
use quorate_vfs::write_durably;

use super::{Group, Process, factory::Unopened};
use crate::{
    FatalKind, FrozenState,
    fatal::catch,
    replicated::{Provenance, library_state, loading},
    snapshot::{self, Head, SnapshotFile, set_aside},
};

/// What would remain of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cover {
    Nothing,
    /// A copy, or the replica's own snapshot and log, can make it again up to this index.
    UpTo(u64),
    /// It is left from a replica of this directory that has ended, and so was copied or given up,
    /// or from a restore that was cut off.
    Leftover,
}

/// Checks that a state at `index` may be destroyed. `is_own` says that this directory's log has
/// made it: the indexes of another log prove nothing. A state at index 0 may hold imported data, so
/// the caller must copy it.
fn check_spare(group: GroupId, index: u64, is_own: bool, cover: Cover) -> anyhow::Result<()> {
    let why = match cover {
        _ if index == 0 => return Ok(()),
        _ if !is_own => "it belongs to another data directory or group",
        Cover::Leftover => return Ok(()),
        Cover::UpTo(last) if index <= last => return Ok(()),
        Cover::UpTo(_) | Cover::Nothing => "no log here reaches that far",
    };
    Err(FatalKind::Mismatch.error(format!(
        "the state on disk of group {group} has applied index {index}, and has no copy: {why}. It \
         may be the last one, so move its files away yourself, and try again"
    )))
}

/// What a start knows of a state on disk, and of the snapshot file that may replace it.
#[derive(Clone, Copy, Debug, Default)]
struct Opening {
    has_applied: bool,
    has_owner: bool,
    is_own: bool,
    /// The replica follows an earlier one of its group.
    is_successor: bool,
    has_factory: bool,
    has_set_aside: bool,
    /// An earlier attempt has left its mark, which a state that stores no owner could not show.
    is_repeated: bool,
    /// The file has more than commands.
    file_has_state: bool,
    /// It has come from a leader, or from a forced start.
    is_installed: bool,
    /// It is that of a forced start, and its commands continue the state.
    is_forced: bool,
}

/// What becomes of that state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    GoesOn,
    /// The installation of a leader's snapshot was interrupted, and is repeated.
    Outdated,
    /// It must be spare under `cover`, unless it is meant to be replaced.
    Replaced {
        cover: Option<Cover>,
        is_copied: bool,
    },
}

impl Opening {
    fn fate(self) -> Fate {
        if self.is_forced && (self.has_applied || !self.file_has_state) {
            return Fate::GoesOn;
        }
        if self.file_has_state && self.is_installed && self.is_own && !self.is_forced {
            return Fate::Outdated;
        }
        // `Start::Restore` and a leader's snapshot are meant to replace whatever is on disk.
        let is_meant = self.file_has_state && (!self.is_successor || self.is_installed);
        // Any other state must be left from a predecessor, a trial or an earlier attempt.
        let is_leftover = self.has_owner
            || self.is_repeated
            || (self.is_successor && self.has_factory)
            || (self.file_has_state && self.has_set_aside);
        let cover = if is_leftover { Cover::Leftover } else { Cover::Nothing };
        let is_copied = self.file_has_state && !self.is_repeated && (is_meant || !self.has_applied);
        Fate::Replaced { cover: (!is_meant).then_some(cover), is_copied }
    }
}

impl Process {
    /// Checks that the state of `machine` may be overwritten or deleted. Returns its index, or
    /// `None` if it is not on disk.
    pub(super) fn check_spare(
        &self,
        id: GroupId,
        machine: &mut dyn Unopened,
        cover: impl FnOnce(u64) -> Cover,
    ) -> anyhow::Result<Option<u64>> {
        let Some((index, owner)) = machine.position(Provenance::owner(self, id)) else {
            return Ok(None);
        };
        let precedes_log = self.group(id).is_some_and(|it| it.store.past_base(index) == 0);
        let cover = cover(owner);
        let is_void = precedes_log && matches!(cover, Cover::UpTo(_));
        let cover = if is_void { Cover::Nothing } else { cover };
        check_spare(id, index, Provenance::is_own(self, id, owner), cover)?;
        Ok(Some(index))
    }

    /// Sets aside a state on disk that the operator's restore is about to overwrite.
    pub(crate) fn keep_overwritten(
        &self,
        id: GroupId,
        state: FrozenState,
    ) -> anyhow::Result<PathBuf> {
        // An expiry that has begun must not take the new file.
        drop(self.deleting.lock());
        self.set_aside.lock().insert(id, self.host.clock.now());
        let path = set_aside::numbered_path(&self.host, id)?;
        let head = Head { library: library_state::initial().into(), ..Head::default() };
        self.first.store.back_up_as(id, &path, head, Some(state))?;
        Ok(path)
    }

    /// Has the program delete the state of a replica that has ended. A state that the factory
    /// cannot open is deleted only if it `is_given_up`, as in a rebuild. It blocks.
    pub(super) fn delete_ended_state(&self, id: GroupId, is_given_up: bool) -> anyhow::Result<()> {
        let settings = &self.config.groups;
        if settings.on_deleted.is_some() && settings.factory.is_some() {
            match self.call_factory(id) {
                Ok(mut machine) => {
                    catch(move || self.check_spare(id, &mut *machine, |_| Cover::Leftover))?;
                }
                Err(_) if is_given_up => {}
                Err(error) => {
                    return Err(error.context(
                        "the old state cannot be checked; if it is damaged, move its files away",
                    ));
                }
            }
        }
        self.delete_state(id.0)
    }

    /// Keeps a state on disk that has applied nothing, before a new replica clears its place. It
    /// may have been put there since the last one ended. It blocks.
    pub(super) fn keep_unapplied(&self, id: GroupId) -> anyhow::Result<()> {
        // `delete_ended_state` judges a state that cannot be opened.
        let opened =
            self.config.groups.on_deleted.as_ref().and_then(|_| self.call_factory(id).ok());
        let Some(mut machine) = opened else { return Ok(()) };
        let kept = catch(move || match machine.position(Provenance::owner(self, id)) {
            Some((0, _)) => {
                self.first.store.keep_unapplied(&self.host, id, || machine.freeze(id, 0, 0))
            }
            _ => Ok(()),
        });
        kept.or_else(|error| {
            let why = "the old state cannot be copied; if it is damaged, move its files away";
            if self.config.groups.needs_copies() { Err(error.context(why)) } else { Ok(()) }
        })
    }

    /// Whether `group` is still to be filled, and a state with this `owner` is left from its
    /// predecessor. Without `on_group_deleted` nothing has deleted that.
    pub(super) fn has_leftover(&self, group: &Group, owner: u64) -> bool {
        // A state that stores no owner could be anyone's.
        group.is_unfilled() && (owner != 0 || self.has_set_aside(group.replica.group))
    }

    /// What remains of the state of a group whose replica here has ended: the copies in
    /// `set-aside`, and those that other members have made for the present poll.
    pub(super) fn cover_without_replica(&self, id: GroupId) -> Cover {
        let records = self.records_or_seed();
        let answers = records.polls.open.get(&id.0).into_iter().flat_map(|it| it.answers.values());
        let elsewhere = answers.filter_map(|it| Some(it.saved()?.index.0));
        let here = set_aside::files(&self.host, id).unwrap_or_default();
        let here = here.iter().filter_map(|path| set_aside::open(&self.host, path).ok()?.reach());
        let last = here.chain(elsewhere).max().filter(|_| self.host.has_removed(id));
        last.map_or(Cover::Nothing, Cover::UpTo)
    }

    /// Checks that `group` may begin with a state on disk at `index`, which has stored `owner`.
    /// If a snapshot is to replace a state that has no copy, `keep` first makes one.
    pub(crate) fn check_opening(
        &self,
        group: &Group,
        provenance: &Provenance,
        index: u64,
        owner: u64,
        keep: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let id = group.replica.group;
        let is_own = Provenance::is_own(self, id, owner);
        // The first snapshot of such a timeline comes before any entry, and replaces the state.
        let is_restored = || self.records_or_seed().lineage(id.0).timeline > 0;
        let Some(file) = group.store.later_file().filter(|it| it.replaces_state()) else {
            if index == 0 || !self.has_leftover(group, owner) || !is_restored() {
                return provenance.check_start(index, owner);
            }
            check_spare(id, index, is_own, Cover::Leftover)?;
            group.began_with_leftover.store(true, SeqCst);
            return Ok(());
        };
        let mark = snapshot::restoring_path(&self.host, id);
        let opening = Opening {
            has_applied: index > 0,
            has_owner: owner != 0,
            is_own,
            is_successor: group.incarnation > 0,
            has_factory: self.config.groups.factory.is_some(),
            has_set_aside: self.has_set_aside(id),
            is_repeated: set_aside::exists(&self.host, &mark),
            file_has_state: file.has_state,
            is_installed: file.head.installed.is_some(),
            is_forced: group.store.continues_after().is_some(),
        };
        let (cover, is_copied) = match opening.fate() {
            Fate::GoesOn => return provenance.check_start(index, owner),
            Fate::Outdated => return Ok(()),
            Fate::Replaced { cover, is_copied } => (cover, is_copied),
        };
        if let Some(cover) = cover {
            check_spare(id, index, is_own, cover)
                .map_err(|it| if file.has_state { it } else { loading::not_empty(id, index) })?;
        }
        if is_copied {
            keep()?;
        }
        Ok(write_durably(&*self.host.vfs, &mark, &[])?)
    }

    /// Removes the mark of [`Self::check_opening`], once no start can repeat the restore.
    pub(crate) fn end_opening(&self, group: &Group) {
        if group.store.later_file().is_none_or(|it| !it.replaces_state()) {
            // There usually is none, and the next opening removes one that stays.
            let _ =
                self.host.vfs.remove(&snapshot::restoring_path(&self.host, group.replica.group));
        }
    }

    fn has_set_aside(&self, id: GroupId) -> bool {
        set_aside::files(&self.host, id).is_ok_and(|files| !files.is_empty())
    }
}

impl Group {
    /// Whether it follows an earlier replica of its group, and has no state of its own. It must not
    /// be open.
    pub(super) fn is_unfilled(&self) -> bool {
        self.incarnation > 0
            && self.store.later_file().is_none()
            && self.log_end.load(SeqCst).max(self.reached.load(SeqCst)) == 0
    }
}

impl SnapshotFile {
    /// The last index that a restore of it reaches, if a restore can take it.
    pub(super) fn reach(&self) -> Option<u64> {
        let state = library_state::tail_start(&self.head.library);
        self.replaces_state().then(|| self.last().index.0.max(state.unwrap_or(0)))
    }
}

#[cfg(test)]
mod tests {
    use std::{future::poll_fn, pin::pin, task::Poll};

    use super::*;
    use crate::{Recovery, test_cluster::TestCluster};

    #[test]
    fn only_copies_cover_the_state_of_a_removed_replica() {
        let mut cluster = TestCluster::new(1);
        cluster.create(7);
        let member = cluster.member(1);
        let shard = cluster.replica(1, 7);
        cluster.run(shard.submit(b"+")).unwrap();
        let last = shard.applied();
        cluster.run(member.remove_group(7)).unwrap();
        let process = member.process();
        cluster.until(|_| process.group(GroupId(7)).is_none());
        assert_eq!(process.cover_without_replica(GroupId(7)), Cover::UpTo(last));

        // A file that somebody has put there says nothing of a replica that never was here.
        let host = &process.host;
        let copy = set_aside::files(host, GroupId(7)).unwrap().remove(0);
        let other = host.config.data_dir.join(set_aside::short_name(GroupId(8)));
        snapshot::link(host, &copy, &other).unwrap();
        assert_eq!(process.cover_without_replica(GroupId(8)), Cover::Nothing);
        set_aside::delete(host, GroupId(7)).unwrap();
        assert_eq!(process.cover_without_replica(GroupId(7)), Cover::Nothing);
    }

    #[test]
    fn state_is_a_leftover_only_for_an_empty_successor_with_a_trace_of_its_predecessor() {
        let mut cluster = TestCluster::new(2);
        cluster.create(7);
        let [first, second] = [1, 2].map(|id| cluster.member(id));
        let process = second.process();
        let judged = || {
            let group = process.group(GroupId(7)).unwrap();
            [0, 5].map(|owner| process.has_leftover(&group, owner))
        };
        assert_eq!(judged(), [false, false]);
        let shard = cluster.replica(1, 7);
        cluster.run(shard.backup("data/monday")).unwrap();
        let mut recovery = pin!(first.recover(7, Recovery::RollBack, "data/monday"));
        cluster.run(poll_fn(|context| {
            if process.group(GroupId(7)).is_some_and(|it| it.is_unfilled()) {
                return Poll::Ready(());
            }
            recovery.as_mut().poll(context).map(|it| panic!("it was never empty: {it:?}"))
        }));
        assert_eq!(judged(), [true, true]);
        set_aside::delete(&process.host, GroupId(7)).unwrap();
        assert_eq!(judged(), [false, true]);
    }

    #[test]
    fn snapshot_replaces_a_state_only_with_a_copy_or_a_reason() {
        let replaced = |cover, is_copied| Fate::Replaced { cover, is_copied };
        let refused = replaced(Some(Cover::Nothing), false);
        let leftover = replaced(Some(Cover::Leftover), false);
        let commands = Opening { has_applied: true, is_own: true, ..Opening::default() };
        let restore = Opening { file_has_state: true, ..commands };
        let recovery = Opening { is_successor: true, ..restore };
        let installed = Opening { is_installed: true, ..recovery };
        let forced = Opening { is_forced: true, ..installed };
        for (opening, fate) in [
            (commands, refused),
            (Opening { has_applied: false, ..commands }, refused),
            (Opening { is_installed: true, ..commands }, refused),
            (Opening { has_set_aside: true, has_factory: true, ..commands }, refused),
            (Opening { has_owner: true, ..commands }, leftover),
            (restore, replaced(None, true)),
            (Opening { is_repeated: true, ..restore }, replaced(None, false)),
            (recovery, refused),
            (Opening { has_applied: false, ..recovery }, replaced(Some(Cover::Nothing), true)),
            (Opening { is_repeated: true, ..recovery }, leftover),
            (Opening { has_factory: true, ..recovery }, leftover),
            (Opening { has_set_aside: true, ..recovery }, leftover),
            (installed, Fate::Outdated),
            (Opening { is_own: false, ..installed }, replaced(None, true)),
            (forced, Fate::GoesOn),
            (Opening { has_applied: false, ..forced }, replaced(None, true)),
            (Opening { has_applied: false, file_has_state: false, ..forced }, Fate::GoesOn),
        ] {
            assert_eq!(opening.fate(), fate, "{opening:?}");
        }
    }

    #[test]
    fn state_is_spare_only_if_it_is_empty_or_own_and_covered() {
        let is_spare = |index, is_own, cover| check_spare(GroupId(7), index, is_own, cover).is_ok();
        for cover in [Cover::Nothing, Cover::UpTo(4), Cover::UpTo(5), Cover::Leftover] {
            assert!(is_spare(0, false, cover) && !is_spare(5, false, cover), "{cover:?}");
            let is_covered = matches!(cover, Cover::UpTo(5) | Cover::Leftover);
            assert_eq!(is_spare(5, true, cover), is_covered, "{cover:?}");
        }
    }
}
