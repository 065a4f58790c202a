//! The end of a replica: it is copied into `set-aside/`, and only then deleted.
//!
//! The copy is the replica's snapshot and the commands in its log, so it needs no state machine. A
//! state on a state machine's own disk is added, unless other members go on with it.

use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering::SeqCst},
};

use anyhow::Context;
use quorate_host::{Inspection, Waiter};
use quorate_node::ProposeError;
use quorate_raft::{EntryId, Mono};

use super::{Group, Process, ReplicaPhase, answers::reason, spare::Cover};
use crate::{
    FatalError,
    fatal::catch,
    replicated::{
        Answer, CopyOutcome, Origin, Provenance, Records, SeenReplica, StoredCopy, library_state,
    },
    snapshot::{SnapshotFile, set_aside},
};

const NO_COPY: &str = "the replica needs a copy in `set-aside`, unless the member runs with \
    `Config::keep_set_aside(Duration::ZERO)`, and that cannot be made";

const NO_STATE: &str = "its state on disk cannot be saved; if that is damaged, move its files away";

/// The error of a replica that a recovery could not close or save.
pub(crate) const HANGS: &str = "the state machine of the old replica hangs: restart its member";

/// Why a replica ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// Its group has moved away. Other members have all that it has.
    Discarded,
    /// A new replica takes its place. Other members have all that it has, or it has never served.
    Replaced,
    Removed,
    /// A recovery has begun another timeline. Release 0.4.0 records no origin for it.
    Restored(Option<Origin>),
}

/// What a copy is made for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// The recovery with this number, before its switch.
    Recovery(u64),
    /// The removal with this number, before it is recorded.
    Removal(u64),
    End(End),
}

/// The work on a replica's copy.
#[derive(Debug, Default)]
pub(super) enum Copying {
    #[default]
    Idle,
    Running,
    /// `None` if the replica may end without a copy.
    Done(Purpose, Option<PathBuf>),
    /// The failure, and when the end of the replica is tried again.
    Failed(Purpose, FatalError, Mono),
}

impl Process {
    /// Why the records put an end to `group`, if they do.
    pub(super) fn end_of(&self, records: &Records, group: &Group) -> Option<End> {
        let id = group.replica.group.0;
        let lineage = records.lineage(id);
        if records.removed_groups.contains(&id) {
            Some(End::Removed)
        } else if self.is_current(records, group) {
            records.retires(id, self.host.identity.me).then_some(End::Discarded)
        } else if group.incarnation < lineage.timeline && !lineage.never_served(group.incarnation) {
            Some(End::Restored(records.origins.get(&id).copied()))
        } else {
            self.is_superseded(records, group).then_some(End::Replaced)
        }
    }

    /// Takes the next step in the end of a replica. Without its copy it stays, fenced.
    pub(super) fn retire(self: &Arc<Self>, records: &Records, group: &Arc<Group>, end: End) {
        let id = group.replica.group;
        let has_successor = matches!(end, End::Replaced | End::Restored(_));
        group.has_successor.store(has_successor, SeqCst);
        let Some(Ok(copy)) = self.copy_for(group, Purpose::End(end)) else { return };
        group.close(if has_successor {
            quorate_host::Error::MachineClosed
        } else {
            ProposeError::GroupRemoved.into()
        });
        // The restore of an interrupted call of release 0.4.0 must still hear of this replica.
        if has_successor && records.is_lost(id.0) && !records.places(id.0, self.config.me) {
            return;
        }
        // Only the records can tell a recovery that another member's copy is shorter.
        if self.owed_answer(records, group).is_some() {
            return;
        }
        let group = Arc::clone(group);
        if group.change_phase(ReplicaPhase::Deleting, |it| {
            matches!(it, ReplicaPhase::Closed | ReplicaPhase::Failed { .. })
        }) {
            let done = move |outcome: Result<(), _>| {
                group.set_phase(outcome.map_or(ReplicaPhase::Closed, |()| ReplicaPhase::Forgotten));
            };
            self.host.remove_group(id, Waiter::Call(Box::new(done)));
        } else if group
            .change_phase(ReplicaPhase::Deleting, |it| matches!(it, ReplicaPhase::Forgotten))
        {
            self.in_job("delete-group", move |this| {
                group.replica.close();
                let moved = group.store.retire(&this.host, copy.is_some());
                if let Err(error) =
                    moved.map_err(Into::into).and_then(|()| this.host.remove_state(id))
                {
                    let error = format!("{error:#}");
                    tracing::warn!(
                        group = id.0,
                        error,
                        "a group's files stay until the next start"
                    );
                }
                this.set_aside.lock().insert(id, this.host.clock.now());
                this.groups.write().remove(&id);
            });
        }
    }

    /// The copy of `group` for `purpose`, or `None` until it is made. Only the tick calls it.
    pub(super) fn copy_for(
        self: &Arc<Self>,
        group: &Arc<Group>,
        purpose: Purpose,
    ) -> Option<Result<Option<PathBuf>, FatalError>> {
        let mut copying = group.copying.lock();
        match &*copying {
            Copying::Running => return None,
            // The log may be gone by now, whatever the records have come to say.
            Copying::Done(Purpose::End(_), path) => return Some(Ok(path.clone())),
            Copying::Done(done, path) if *done == purpose => return Some(Ok(path.clone())),
            Copying::Failed(failed, error, retry_at) if *failed == purpose => {
                if !matches!(purpose, Purpose::End(_)) || self.host.clock.now() < *retry_at {
                    return Some(Err(error.clone()));
                }
            }
            Copying::Idle | Copying::Done(..) | Copying::Failed(..) => {}
        }
        let is_changing = matches!(group.phase(), ReplicaPhase::Opening | ReplicaPhase::Closing(_));
        if is_changing || self.is_trying(group.replica.group) {
            return None;
        }
        *copying = Copying::Running;
        drop(copying);
        let this = Arc::clone(self);
        let copied = Arc::clone(group);
        let inspected = move |seen: Result<Inspection, quorate_host::Error>| {
            let replica = seen.as_ref().ok().map(|seen| SeenReplica {
                incarnation: copied.incarnation,
                standing: copied.standing(seen),
                voters: seen.voters.iter().copied().collect(),
            });
            *copied.answer.lock() = Some((purpose, Answer { replica, ..Answer::default() }));
            this.in_job("set-aside", move |this| this.make_copy(&copied, purpose, seen));
        };
        // An inspection would wait for the snapshot that only a state machine can install.
        if !group.is_open() && group.is_unfilled() && group.replica.receives_snapshot() {
            inspected(Err(ProposeError::Timeout.into()));
        } else {
            group.replica.inspect(Waiter::Call(Box::new(inspected)));
        }
        None
    }

    fn make_copy(
        &self,
        group: &Group,
        purpose: Purpose,
        seen: Result<Inspection, quorate_host::Error>,
    ) {
        let id = group.replica.group;
        let was_open = group.is_open();
        let written = catch(|| {
            let (base, last) = match seen {
                Ok(seen) => (seen.base, seen.last),
                // The log waits for a snapshot that a failed replica does not install.
                Err(_) if !was_open && group.replica.receives_snapshot() => {
                    (group.store.applied(), group.store.applied())
                }
                Err(error) => return Err(error.into()),
            };
            self.write_copy(group, purpose, base, group.store.entry_past_base(last))
        });
        let is_needed = !matches!(purpose, Purpose::End(End::Discarded | End::Replaced))
            && !self.config.groups.keeps_set_aside.is_zero();
        let (copying, outcome) = match written.context(NO_COPY) {
            Ok((path, outcome)) => (Copying::Done(purpose, path), outcome),
            // Its state machine has failed meanwhile. The next attempt does without it.
            Err(_) if was_open && !group.is_open() => (Copying::Idle, CopyOutcome::Pending),
            Err(error) => {
                let error = FatalError::new(error);
                tracing::error!(%error, group = id.0, is_needed, "a replica has no copy");
                if is_needed {
                    let outcome = CopyOutcome::Failed(reason(error.to_string()));
                    (Copying::Failed(purpose, error, self.retry_at()), outcome)
                } else {
                    (Copying::Done(purpose, None), CopyOutcome::Waived)
                }
            }
        };
        if let Some((_, answer)) = &mut *group.answer.lock() {
            answer.copy = outcome;
        }
        *group.copying.lock() = copying;
    }

    /// Copies the replica, whose log has the entries after `base` up to `last`.
    fn write_copy(
        &self,
        group: &Group,
        purpose: Purpose,
        base: EntryId,
        last: EntryId,
    ) -> anyhow::Result<(Option<PathBuf>, CopyOutcome)> {
        let id = group.replica.group;
        if self.host.identity.me.is_witness() {
            return Ok((None, CopyOutcome::Waived));
        }
        let copy = StoredCopy::of(group, base, last.index)?;
        let is_last = !matches!(purpose, Purpose::End(End::Discarded | End::Replaced));
        let has_state = !copy.lacks_state()
            && copy.head().applied.index.0 > 0
            && group.store.continues_after().is_none();
        // That state is not this replica's, and its predecessor's copy has it.
        let is_leftover = group.began_with_leftover.load(SeqCst) && last.index.0 == 0;
        let is_export = is_last
            && (group.is_on_disk.get() != Some(&false) || copy.follows_unsaved())
            && (group.is_open() || !has_state)
            && !is_leftover;
        // An expiry that has begun must not take the new file.
        drop(self.deleting.lock());
        self.set_aside.lock().insert(id, self.host.clock.now());
        let write = |is_export| {
            let path = set_aside::copy_path(&self.host, id, group.incarnation, last, is_export)?;
            if set_aside::exists(&self.host, &path) {
                return Ok(path);
            }
            match group.open_state().filter(|_| is_export) {
                Some(state) => {
                    anyhow::ensure!(state.becomes_free(self.config.call_timeout()), HANGS);
                    state.back_up(last.index, &path, 0).context(NO_STATE)?;
                }
                None if is_export => self.export_closed(group, &copy, last, &path)?,
                None => copy.write(group, None, &path, 0)?,
            }
            Ok(path)
        };
        let (path, lack) = match write(is_export) {
            Err(error) if is_export && self.may_lack_state(group, &copy, purpose, last) => {
                let is_wanted = self.misses_state(group, &copy);
                (write(false)?, is_wanted.then(|| reason(format!("{NO_COPY}: {error:#}"))))
            }
            written => (written?, None),
        };
        let outcome = match lack {
            Some(why) => CopyOutcome::Partial(why),
            None if set_aside::open(&self.host, &path)?.replaces_state() => CopyOutcome::Saved,
            None => CopyOutcome::Waived,
        };
        if let Purpose::End(end) = purpose
            && self.takes_short_name(group, end)
        {
            set_aside::give_short_name(&self.host, id, &path)?;
        }
        Ok((Some(path), outcome))
    }

    /// Whether a `copy` without the state on disk lacks something that would be deleted, and that
    /// the program has not given up.
    fn misses_state(&self, group: &Group, copy: &StoredCopy) -> bool {
        let settings = &self.config.groups;
        let ends_in_memory = copy.follows_unsaved() && group.is_on_disk.get() != Some(&true);
        (!group.is_open() || copy.lacks_state())
            && (settings.on_deleted.is_some() || ends_in_memory)
            && !settings.keeps_set_aside.is_zero()
    }

    /// Whether the copy of a replica may do without its state on disk, which stays for as long.
    fn may_lack_state(
        &self,
        group: &Group,
        copy: &StoredCopy,
        purpose: Purpose,
        last: EntryId,
    ) -> bool {
        match purpose {
            // The poll weighs it against the other members' copies.
            Purpose::Removal(_) => true,
            Purpose::End(End::Removed) => {
                let records = self.records_or_seed();
                !self.misses_state(group, copy)
                    || records.removal(group.replica.group.0).is_none_or(|it| it.is_saved(last))
            }
            Purpose::Recovery(_) | Purpose::End(_) => false,
        }
    }

    /// Writes `copy` with the state of a replica that is closed or has failed, if that is on disk.
    fn export_closed(
        &self,
        group: &Group,
        copy: &StoredCopy,
        last: EntryId,
        path: &std::path::Path,
    ) -> anyhow::Result<()> {
        let id = group.replica.group;
        if self.config.groups.factory.is_none() {
            // The next replica would overwrite the only copy of that state.
            anyhow::ensure!(
                !copy.lacks_state(),
                "its state is on the disk of a state machine that is not open: open the group \
                 before a recovery, or start the member with a factory, from `Config::groups`"
            );
            return copy.write(group, None, path, 0);
        }
        let mut machine = match self.make_machine(id) {
            Ok(machine) => machine,
            // The log has all commands. The state is checked again before it is destroyed.
            Err(_) if !copy.lacks_state() => return copy.write(group, None, path, 0),
            Err(error) => return Err(error.context(NO_STATE)),
        };
        let position = machine.position(Provenance::owner(self, id));
        // A state that has applied nothing may hold imported data.
        let continues = group.store.continues_after().is_some();
        let is_unsaved =
            |it: Arc<SnapshotFile>| !it.has_state && (continues || !it.replaces_state());
        let is_first = copy.head().given == 0 && group.store.newest_file().is_none_or(is_unsaved);
        let Some((index, owner)) = position.filter(|(index, _)| *index > 0 || is_first) else {
            anyhow::ensure!(!copy.follows_unsaved(), "no file holds the state that it began with");
            return copy.write(group, None, path, 0);
        };
        let head = copy.head();
        let exported = catch(|| {
            Provenance::of(self, group).check_start(index, owner)?;
            anyhow::ensure!(index >= head.given, "the state on disk is older than its log");
            let held = library_state::tail_start(&head.library).filter(|_| continues);
            let held = index.max(held.unwrap_or(head.applied.index.0));
            let state = (machine.freeze(id, index, copy.version()?)?, held);
            copy.write(group, Some(state), path, 0)
        });
        if exported.is_ok() || copy.lacks_state() || group.store.unsaved().is_some() {
            return exported.context(NO_STATE);
        }
        self.check_spare(id, &mut *machine, |owner| self.cover(group, owner, last.index.0))?;
        copy.write(group, None, path, 0)
    }

    /// What remains of the state of `group`, if its copy can be restored up to `last`.
    pub(super) fn cover(&self, group: &Group, owner: u64, last: u64) -> Cover {
        let is_replaced = group.store.later_file().is_some_and(|it| it.replaces_state());
        if let Some(end) = group.store.continues_after() {
            Cover::UpTo(end)
        } else if is_replaced || self.has_leftover(group, owner) {
            Cover::Leftover
        } else {
            Cover::UpTo(last)
        }
    }

    /// Whether the copy of a replica that ends becomes `group-N`. That name must lead to the same
    /// state when a rollback or its undo is repeated.
    fn takes_short_name(&self, group: &Group, end: End) -> bool {
        let id = group.replica.group;
        let has_undo = self.records_or_seed().has_undo(id.0);
        match end {
            End::Removed | End::Restored(None) => true,
            End::Restored(Some(Origin { undo, .. })) => {
                (undo.0..undo.1).contains(&group.incarnation)
            }
            End::Discarded => !has_undo,
            End::Replaced => !has_undo && !set_aside::has_short_name(&self.host, id),
        }
    }
}

impl Group {
    pub(crate) fn is_copying(&self) -> bool {
        matches!(*self.copying.lock(), Copying::Running)
    }

    /// Whether it ends, and its last copy is made.
    pub(crate) fn is_set_aside(&self) -> bool {
        matches!(*self.copying.lock(), Copying::Done(Purpose::End(_), Some(_)))
    }

    /// Why it cannot end.
    pub(crate) fn failure_to_end(&self) -> Option<FatalError> {
        let Copying::Failed(Purpose::End(_), error, _) = &*self.copying.lock() else { return None };
        Some(error.clone())
    }
}
