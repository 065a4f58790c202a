//! Gives one group the state of a backup, while the others run.
//!
//! The call holds the group, has every running member copy its replica, and tries the backup. Only
//! then does one entry of group 0 end the old timeline and begin the new one.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::{anyhow, bail, ensure};
use quorate_raft::{EntryId, GroupId, NodeId};

use super::Member;
use crate::{
    BoxError, Error, FatalError, StateMachine,
    command::RESTORES_VERSION,
    process::{HANGS, Progress, Question, Standing},
    replicated::{Change, NOBODY, OVERTAKEN, Record, Records, RestoreChange},
    startup::GroupBackup,
};

const ROLL_BACK_ADVICE: &str = "To give up what the file lacks, use `Recovery::RollBack`";
/// A group that has a majority elects a leader within so many election timeouts.
const LEADER_ELECTION_TIMEOUTS: u32 = 3;

/// What [`Member::recover`] may replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Recovery {
    /// Nothing: the id is new, or that of a [lost](Error::GroupLost) group. The file may be of any
    /// further group, so this also serves to look at a backup. It is refused if a replica of the
    /// lost group is newer than the file.
    Create,
    /// A group that has no running majority. The file is usually from
    /// [`backup_stale`](Member::backup_stale) at a survivor. **Commands that only the lost members
    /// have are given up.**
    ///
    /// The call waits three election timeouts. It is refused if the group has a leader, if a
    /// running member or witness has later entries, or if the file is of another group or cluster,
    /// or from before the group's last move, rebuild or recovery.
    LostMajority,
    /// Any group, also one that runs. **Every command that the file lacks is given up,** and stays
    /// only in the members' folders `set-aside`.
    RollBack,
}

/// The error of [`Member::recover`]. The cause is an [`Error`] or a [`FatalError`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    /// The group is as it was before the call. The text names the cause and a way out.
    #[error(transparent)]
    Refused(BoxError),
    /// The group has either its old state or the new one. Repeat the call.
    #[error(transparent)]
    Interrupted(BoxError),
}

impl RecoveryError {
    /// The error of a step before the switch.
    fn new(error: anyhow::Error) -> Self {
        use Error::{Faulted, NoLeader, Overloaded, Stopped, Timeout, Unknown};
        match error.downcast_ref() {
            Some(Timeout | NoLeader | Overloaded | Unknown(_) | Stopped | Faulted) => {
                Self::Interrupted(boxed(error))
            }
            _ => Self::Refused(boxed(error)),
        }
    }

    /// The cause.
    pub fn into_inner(self) -> BoxError {
        let (Self::Refused(cause) | Self::Interrupted(cause)) = self;
        cause
    }
}

fn boxed(error: anyhow::Error) -> BoxError {
    match error.downcast_ref::<Error>() {
        Some(plain) if error.chain().count() == 1 => Box::new(*plain),
        _ => Box::new(FatalError::new(error)),
    }
}

impl<M: StateMachine> Member<M> {
    /// Gives the group `id` the state and the sessions in one group's `backup`, on this member
    /// alone. [Move](Self::set_group_members) it next, and take new handles. Indexes go on from
    /// this member's clock, in microseconds since 1970. It needs a majority of group 0.
    ///
    /// The group's calls wait while every running member [sets a copy of its replica
    /// aside](crate::Config::keep_set_aside), and a state machine from the
    /// [factory](crate::Config::groups) tries the backup. Only if all that succeeds does the old
    /// group end. The call returns when the new one serves, or without a factory when it can be
    /// [opened](Self::open_group). It waits as long as the state machines take.
    ///
    /// A member that is down does not run its old replica again. But a majority of the old group
    /// that is cut off together goes on until it meets another member, so stop such members first.
    ///
    /// # Errors
    /// [`RecoveryError::Refused`] for the reasons that [`Recovery`] gives; if the backup is
    /// damaged, is of group 0, or is not taken by the state machine; if a member cannot write its
    /// copy; if this member is no voter with data; for [`Error::OlderRelease`].
    ///
    /// # Cancel safety
    /// After a cancellation or a crash the group has its old state or the new one, and serves by
    /// itself. The call can be repeated at any member. If it had succeeded, and the group has not
    /// moved since, only [`Recovery::RollBack`] restores the file once more.
    pub async fn recover(
        &self,
        id: u64,
        how: Recovery,
        backup: impl AsRef<Path>,
    ) -> Result<(), RecoveryError> {
        let switched = self.switch(id, how, backup.as_ref()).await;
        let is_over = self.process().ended.is_over();
        let (node, call) = match switched {
            Ok(Some(switched)) => switched,
            Ok(None) => return Ok(()),
            Err(_) if is_over => return Err(RecoveryError::Interrupted(Error::Stopped.into())),
            Err(error) => return Err(RecoveryError::new(error)),
        };
        let served = self.until_done(id, node, Question::Recovery(call)).await;
        served.map_err(|error| RecoveryError::Interrupted(boxed(error)))?;
        // The others are fenced already. This lets an undo find their copies under the short name.
        for member in self.all_members() {
            if let Err(error) = self.until_done(id, member.node, Question::Recovery(call)).await {
                tracing::warn!(group = id, error = format!("{error:#}"), "an old replica stays");
            }
        }
        Ok(())
    }

    /// Begins the next timeline, and returns the node and the number of this call. `None` if an
    /// earlier call with this backup has done all.
    async fn switch(
        &self,
        id: u64,
        how: Recovery,
        path: &Path,
    ) -> anyhow::Result<Option<(NodeId, u64)>> {
        let process = self.process();
        let backup = Arc::new(self.open_backup(path).await?);
        let began = process.host.clock.now();
        process.first.barrier().await?;
        while process.host.command_version() < RESTORES_VERSION {
            process.wait_for_initial_members(RESTORES_VERSION, began).await?;
        }
        if how == Recovery::LostMajority {
            process.records_or_seed().check_listed(id)?;
            let elections =
                process.config.election_timeout.saturating_mul(LEADER_ELECTION_TIMEOUTS);
            let _ = process.until(elections, || None::<()>).await;
        }
        if how != Recovery::RollBack && self.is_restored(id, &backup).await? {
            return Ok(None);
        }
        self.check_backup(id, how, &backup).await?;
        let call = process.begin_call(process.draw()?);
        let step = async |step| self.change(|| Ok(Change::Restore(id, step))).await;
        step(RestoreChange::Hold { node: self.node(), call: call.number }).await?;
        let source = backup.fingerprint;
        let is_repeated = backup.origin_in(id, &process.records_or_seed()).is_some();
        let keeps_undo = is_repeated || backup.is_undo_of(id);
        match self.prepare(id, how, backup, call.number).await {
            Ok(base) => {
                step(RestoreChange::Switch { call: call.number, source, base, keeps_undo }).await?;
            }
            Err(error) => {
                // If this fails, the tick repeats it.
                let _ = step(RestoreChange::Release { call: call.number }).await;
                return Err(error);
            }
        }
        Ok(Some((self.node(), call.number)))
    }

    async fn open_backup(&self, path: &Path) -> anyhow::Result<GroupBackup> {
        let vfs = Arc::clone(&self.process().host.vfs);
        let path = path.to_owned();
        self.process().beside("restore-group", move || GroupBackup::open(&*vfs, &path)).await
    }

    /// Whether the group serves where an earlier call has restored it from `backup`.
    async fn is_restored(&self, id: u64, backup: &GroupBackup) -> anyhow::Result<bool> {
        let Some(origin) = backup.origin_in(id, &self.process().records_or_seed()) else {
            return Ok(false);
        };
        ensure!(
            self.until_done(id, origin.node, Question::Recovery(origin.call)).await?,
            "group {id} was restored from this file on member {}, which is down and may have later \
             commands: start it. {ROLL_BACK_ADVICE}",
            self.process().number_of(origin.node).unwrap_or_default()
        );
        Ok(true)
    }

    /// Does all that can fail while the group is held. Returns the new timeline's first index.
    async fn prepare(
        &self,
        id: u64,
        how: Recovery,
        backup: Arc<GroupBackup>,
        call: u64,
    ) -> anyhow::Result<u64> {
        let members = self.all_members();
        // The first question begins each member's copy, so that they are made side by side.
        for member in members.iter().filter(|it| !self.process().is_down(it.node)) {
            self.process().ask(member.node, GroupId(id), Question::Recovery(call)).await;
        }
        for member in members {
            self.until_done(id, member.node, Question::Recovery(call)).await?;
        }
        // No running replica takes another entry now, so the answers are final.
        self.check_backup(id, how, &backup).await?;
        let process = Arc::clone(self.process());
        // The new replica waits for the old one here to close.
        if let Some(old) = process.group(GroupId(id)).and_then(|it| it.open_state()) {
            let timeout = process.config.call_timeout();
            ensure!(
                process.beside("restore-group", move || Ok(old.becomes_free(timeout))).await?,
                HANGS
            );
        }
        let has_factory = self.check_factory().is_ok();
        let on_disk = process.group(GroupId(id)).filter(|it| it.is_on_disk.get() == Some(&true));
        if let Some(old) = on_disk.filter(|_| has_factory) {
            // The trial needs the files of its state machine.
            let is_closed = || {
                if !process.records_or_seed().is_held_by(id, call) {
                    return Some(Err(OVERTAKEN));
                }
                old.close(quorate_host::Error::MachineClosed);
                (!old.is_open() && !old.is_closing()).then_some(Ok(()))
            };
            process.until(Duration::MAX, is_closed).await??;
        }
        self.process()
            .beside("restore-group", move || process.stage(GroupId(id), call, &backup))
            .await
    }

    /// Checks that `how` allows `backup` to take the place of what the cluster has.
    async fn check_backup(
        &self,
        id: u64,
        how: Recovery,
        backup: &GroupBackup,
    ) -> anyhow::Result<()> {
        let records = self.process().records_or_seed();
        let may_lead = records.members.iter().any(|it| it.node == self.node() && it.may_lead());
        ensure!(may_lead, Error::Invalid("make the call at a voter with data"));
        if how == Recovery::Create {
            let Some(voters) = records.groups.get(&id) else { return Ok(()) };
            ensure!(
                records.is_lost(id),
                Error::Invalid("the group exists: take a new id, or another kind of `Recovery`")
            );
            // An interrupted call of an earlier release has claimed the group, and has no data.
            let has_replica = records.epoch(id) == 0 && voters.iter().any(|node| *node != NOBODY);
            if !has_replica && records.lineage(id).timeline == 0 {
                return Ok(());
            }
        }
        records.check_listed(id)?;
        if how != Recovery::RollBack {
            self.check_newest(id, backup, &records).await?;
        }
        backup.check_group(id, &records)
    }

    /// Checks that the cluster knows of nothing newer than `backup`.
    async fn check_newest(
        &self,
        id: u64,
        backup: &GroupBackup,
        records: &Records,
    ) -> anyhow::Result<()> {
        let last = backup.last();
        let mut newest = None::<(EntryId, bool, u64)>;
        for member in &records.members {
            let Some(standing) = self.standing_at(id, member).await? else { continue };
            ensure!(
                !standing.leads,
                "group {id} runs, and member {} leads it: call `Member::rebuild_group` where a \
                 replica is damaged. {ROLL_BACK_ADVICE}",
                member.id
            );
            if standing.is_ahead_of(last) {
                newest = newest.max(Some((standing.last, !member.node.is_witness(), member.id)));
            }
        }
        if let Some(why) = backup.mismatch(id, records) {
            bail!(
                "the backup is {why}: use the newest, from `Member::backup_stale`. \
                 {ROLL_BACK_ADVICE}"
            );
        }
        let Some((found, has_data, member)) = newest else { return Ok(()) };
        let way = match (has_data, records.is_lost(id), records.lineage(id).timeline) {
            (false, ..) => "it is a witness, so start the voter that has these entries",
            (true, true, 0) => "call `Member::give_up_group` there, to go on with that replica",
            (true, true, _) => "repeat the interrupted call, with its file",
            (true, false, _) => "take the backup there, with `Member::backup_stale`",
        };
        bail!(
            "member {member} has group {id} up to index {}, and the backup is older, at index {}: \
             {way}. {ROLL_BACK_ADVICE}",
            found.index,
            last.index
        )
    }

    /// What `member` has of the group. `None`: it is down, or has no replica.
    async fn standing_at(&self, id: u64, member: &Record) -> anyhow::Result<Option<Standing>> {
        let reply = self.ask_if_running(id, member.node, Question::Standing).await?;
        Ok(reply.and_then(|reply| Standing::decode(&reply)))
    }

    /// Asks `node` until it answers. `None` once it counts as down.
    async fn ask_if_running(
        &self,
        id: u64,
        node: NodeId,
        question: Question,
    ) -> anyhow::Result<Option<bytes::Bytes>> {
        let process = self.process();
        let began = process.host.clock.now();
        while !process.is_down(node) {
            if let Some(reply) = process.ask(node, GroupId(id), question).await {
                return Ok(Some(reply));
            }
            let paused = process.until(process.config.heartbeat_interval, || None::<()>).await;
            ensure!(paused != Err(Error::Stopped), Error::Stopped);
            if process.host.clock.elapsed(began) >= self.patience() {
                return Err(self.no_answer(id, node));
            }
        }
        Ok(None)
    }

    /// How long a member that gives no answer is asked. One that has gone down is found out sooner.
    fn patience(&self) -> Duration {
        let down_after = Duration::from_nanos(self.process().down_after_ns());
        self.process().config.call_timeout().max(down_after.saturating_mul(2))
    }

    fn no_answer(&self, id: u64, node: NodeId) -> anyhow::Error {
        anyhow!(Error::Timeout).context(format!(
            "member {} runs, but does not say what it has of group {id}: try again, or stop it",
            self.process().number_of(node).unwrap_or_default()
        ))
    }

    /// Waits until `node` has done its part in a recovery. Returns `false` if it is down. One that
    /// copies a replica, or catches up with group 0, gets all the time that it needs.
    async fn until_done(&self, id: u64, node: NodeId, question: Question) -> anyhow::Result<bool> {
        let process = self.process();
        let mut behind = (None, process.host.clock.now());
        loop {
            let Some(reply) = self.ask_if_running(id, node, question).await? else {
                return Ok(false);
            };
            let records = process.records_or_seed();
            if let Question::Recovery(call) = question {
                ensure!(
                    records.is_held_by(id, call) || records.restored_by(id, call).is_some(),
                    OVERTAKEN
                );
            }
            match Progress::decode(&reply).ok_or(Error::OlderRelease)? {
                Progress::Done => return Ok(true),
                Progress::Busy => {}
                Progress::Failed(why) => {
                    let member = process.number_of(node).unwrap_or_default();
                    bail!("group {id} at member {member}: {why}");
                }
                Progress::Behind(applied) if behind.0 != Some(applied) => {
                    behind = (Some(applied), process.host.clock.now());
                }
                Progress::Behind(_) => {
                    let waited = process.host.clock.elapsed(behind.1);
                    if waited >= self.patience() {
                        return Err(self.no_answer(id, node));
                    }
                }
            }
        }
    }

    /// This member, and then the others that may have a replica, removed ones too.
    fn all_members(&self) -> Vec<Record> {
        let mut members = self.process().records_or_seed().members.clone();
        members.sort_by_key(|member| member.node != self.node());
        members
    }

    /// Has each member that answers copy its replica of a group that is to be removed. Any other
    /// keeps its replica until it has made that copy.
    pub(super) async fn copy_before_removal(&self, id: u64) -> Result<(), Error> {
        let process = self.process();
        process.first.barrier().await?;
        let records = process.records_or_seed();
        if records.check_listed(id).is_err() {
            return Ok(());
        }
        let question = Question::Removal(process.draw()?);
        for member in self.all_members() {
            while member.node == self.node() || !process.is_silent(member.node) {
                let reply = process.ask(member.node, GroupId(id), question).await;
                match reply.as_deref().and_then(Progress::decode) {
                    Some(Progress::Busy) => {}
                    Some(Progress::Failed(error)) => {
                        tracing::error!(group = id, member = member.id, error, "a group stays");
                        return Err(Error::Invalid(
                            "a member cannot set its replica aside, for a reason that is logged: \
                             mend that, or give the copy up with `Config::keep_set_aside`",
                        ));
                    }
                    Some(Progress::Done | Progress::Behind(_)) | None => break,
                }
            }
        }
        Ok(())
    }
}
