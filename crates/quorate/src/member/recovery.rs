//! Gives one group the state of a backup, while the others run.
//!
//! The call holds the group, waits until every running member has copied its replica, and tries the
//! backup. Only then does one entry of group 0 end the old timeline and begin the new one.
//!
//! The members [answer in that log](super::polling). While one of them runs release 0.5.0, the
//! caller asks each one itself, and goes by its own hearing.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use anyhow::{anyhow, bail, ensure};
use quorate_raft::{EntryId, GroupId, Index, NodeId};

use super::Member;
use crate::{
    BoxError, Error, FatalError, StateMachine,
    codec::Decoder,
    command::RESTORES_VERSION,
    process::{HANGS, Progress, Question},
    replicated::{Change, NOBODY, OBJECTED, OVERTAKEN, PollChange, RestoreChange, Standing},
    startup::GroupBackup,
};

const ROLL_BACK_ADVICE: &str = "To give up what the file lacks, use `Recovery::RollBack`";
/// A group that has a majority elects a leader within so many election timeouts.
const LEADER_ELECTION_TIMEOUTS: u32 = 3;

/// What each member with a replica has of a group.
pub(super) type Standings = BTreeMap<NodeId, Standing>;

/// What [`Member::recover`] may replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Recovery {
    /// Nothing: the id is new, or that of a [lost](Error::GroupLost) group. The file may be of any
    /// further group, so this also serves to look at a backup. It is refused if a replica of the
    /// lost group is newer than the file, or if the file is a member's copy of a removed group, and
    /// may lack acknowledged commands.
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
    /// only in the members' folders `set-aside`. With a new id, it takes any file of a removed
    /// group.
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
    /// Gives the group `id` the state and the sessions in one group's `backup`. Take new handles
    /// afterwards. Indexes go on from this member's clock, in microseconds since 1970. It needs a
    /// majority of group 0.
    ///
    /// The group begins on this member, and then fills the members that it had before:
    /// [`group_moved`](Self::group_moved) waits for that. A new or lost group stays on this member
    /// alone until you [move](Self::set_group_members) it, and so does any group while a member
    /// runs release 0.5.0.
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
        let is_over = self.0.state.group.shutdown.has_begun();
        let (node, call) = match switched {
            Ok(Some(switched)) => switched,
            Ok(None) => return Ok(()),
            Err(_) if is_over => return Err(RecoveryError::Interrupted(Error::Stopped.into())),
            Err(error) => return Err(RecoveryError::new(error)),
        };
        let served = self.until_done(id, node, Question::Recovery(call)).await;
        served.map_err(|error| RecoveryError::Interrupted(boxed(error)))?;
        // The others are fenced already. This lets an undo find their copies under the short name.
        for node in self.all_members() {
            if let Err(error) = self.until_done(id, node, Question::Recovery(call)).await {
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
        let is_polled = self.polls();
        if self.check_backup(id, how, &backup)? {
            // This spares a group that runs the hold. Only the answers under the hold are final.
            self.check_newest(id, &backup, &self.ask_standings(id, is_polled).await?)?;
        }
        let live = process.begin_call(process.draw()?);
        let call = live.number;
        let node = self.node();
        let hold = if is_polled {
            Change::Poll(id, PollChange::Open { node, call, removes: false })
        } else {
            Change::Restore(id, RestoreChange::Hold { node, call })
        };
        self.change(|| Ok(hold)).await?;
        let switched = self.switch_held(id, how, backup, call).await;
        if switched.is_err() {
            self.release(id, call).await;
        }
        switched.map(|()| Some((node, call)))
    }

    /// Lets the group go on. If this fails, the tick repeats it.
    pub(super) async fn release(&self, id: u64, call: u64) {
        let _ = self.change(|| Ok(Change::Restore(id, RestoreChange::Release { call }))).await;
    }

    /// Does all that can fail while the group is held, and then switches it.
    async fn switch_held(
        &self,
        id: u64,
        how: Recovery,
        backup: Arc<GroupBackup>,
        call: u64,
    ) -> anyhow::Result<()> {
        let records = self.process().records_or_seed();
        let is_polled = records.poll(id, call).is_some();
        let source = backup.fingerprint;
        let keeps_undo = backup.origin_in(id, &records).is_some() || backup.is_undo_of(id);
        let mut newest = self.hear_members(id, how, &backup, call).await?;
        let base = self.try_out(id, Arc::clone(&backup), call).await?;
        if !is_polled {
            let switch = RestoreChange::Switch { call, source, base, keeps_undo };
            return Ok(self.change(|| Ok(Change::Restore(id, switch))).await?);
        }
        loop {
            let switch = PollChange::Switch { call, source, base, keeps_undo, newest };
            match self.change(|| Ok(Change::Poll(id, switch))).await {
                // A member has returned during the trial.
                Err(error) if error == OBJECTED => {
                    newest = self.hear_members(id, how, &backup, call).await?;
                }
                outcome => return Ok(outcome?),
            }
        }
    }

    /// Waits for the members' copies, and judges `backup` by what they have. Returns its last
    /// entry, if it must be the newest.
    async fn hear_members(
        &self,
        id: u64,
        how: Recovery,
        backup: &GroupBackup,
        call: u64,
    ) -> anyhow::Result<Option<EntryId>> {
        let is_polled = self.process().records_or_seed().poll(id, call).is_some();
        let standings = if is_polled {
            self.until_answered(id, call).await?
        } else {
            self.until_all_done(id, call).await?
        };
        if !self.check_backup(id, how, backup)? {
            return Ok(None);
        }
        self.check_newest(id, backup, &standings).map(|()| Some(backup.last()))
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

    /// Asks each member that this one hears for its copy, and then for its standing.
    async fn until_all_done(&self, id: u64, call: u64) -> anyhow::Result<Standings> {
        let members = self.all_members();
        // The first question begins each member's copy, so that they are made side by side.
        for &node in &members {
            if !self.process().is_down(node) {
                self.process().ask(node, GroupId(id), Question::Recovery(call)).await;
            }
        }
        for node in members {
            self.until_done(id, node, Question::Recovery(call)).await?;
        }
        self.ask_standings(id, false).await
    }

    /// Stages the backup, and has a state machine try it. Returns the new timeline's first index.
    async fn try_out(&self, id: u64, backup: Arc<GroupBackup>, call: u64) -> anyhow::Result<u64> {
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

    /// Checks that `how` allows `backup` to take the place of what the records say. Returns whether
    /// it must also be [the newest](Self::check_newest).
    fn check_backup(&self, id: u64, how: Recovery, backup: &GroupBackup) -> anyhow::Result<bool> {
        let records = self.process().records_or_seed();
        let may_lead = records.members.iter().any(|it| it.node == self.node() && it.may_lead());
        ensure!(may_lead, Error::Invalid("make the call at a voter with data"));
        if how == Recovery::Create {
            backup.check_removed(&records)?;
            let Some(voters) = records.groups.get(&id) else { return Ok(false) };
            ensure!(
                records.is_lost(id),
                Error::Invalid("the group exists: take a new id, or another kind of `Recovery`")
            );
            // An interrupted call of an earlier release has claimed the group, and has no data.
            let has_replica = records.epoch(id) == 0 && voters.iter().any(|node| *node != NOBODY);
            if !has_replica && records.lineage(id).timeline == 0 {
                return Ok(false);
            }
        }
        let is_new = !records.groups.contains_key(&id);
        if how == Recovery::RollBack && is_new && backup.removed_group(&records).is_some() {
            return Ok(false);
        }
        records.check_listed(id)?;
        if how == Recovery::RollBack {
            backup.check_group(id, &records)?;
        }
        Ok(how != Recovery::RollBack)
    }

    /// Checks that the cluster knows of nothing newer than `backup`.
    fn check_newest(
        &self,
        id: u64,
        backup: &GroupBackup,
        standings: &Standings,
    ) -> anyhow::Result<()> {
        let records = &self.process().records_or_seed();
        let mut last = backup.last();
        let mut newest = None::<(EntryId, bool, u64)>;
        for (node, standing) in standings {
            let member = self.process().number_of(*node).unwrap_or_default();
            ensure!(
                !standing.leads,
                "group {id} runs, and member {member} leads it: call `Member::rebuild_group` where \
                 a replica is damaged. {ROLL_BACK_ADVICE}"
            );
            if standing.is_ahead_of(last) {
                newest = newest.max(Some((standing.last, !node.is_witness(), member)));
            }
        }
        // The backup of another forced survivor ends at a high index, however little it has.
        let own = self.process().group(GroupId(id)).filter(|_| records.is_lost(id));
        let own = own.and_then(|it| it.store.forced_after().and(it.store.newest_file()));
        if let Some(own) = own.filter(|it| it.last_command() > backup.last_command()) {
            last.index = Index(backup.last_command());
            newest = Some((EntryId { index: Index(own.last_command()), ..last }, true, self.id()));
        }
        if let Some(why) = backup.mismatch(id, records) {
            bail!(
                "the backup is {why}: use the newest, from `Member::backup_stale`. \
                 {ROLL_BACK_ADVICE}"
            );
        }
        let Some((found, has_data, member)) = newest else {
            return backup.check_group(id, records);
        };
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

    /// What the members have of the group. With `is_hasty`, one that gives no answer at once is
    /// left out; otherwise only one that is down.
    async fn ask_standings(&self, id: u64, is_hasty: bool) -> anyhow::Result<Standings> {
        let process = self.process();
        let mut standings = Standings::new();
        for node in self.all_members() {
            let reply = if !is_hasty {
                self.ask_if_running(id, node, Question::Standing).await?
            } else if node == self.node() || !process.is_silent(node) {
                process.ask(node, GroupId(id), Question::Standing).await
            } else {
                None
            };
            let standing = reply.and_then(|reply| Decoder::whole(&reply, Standing::decode));
            standings.extend(standing.map(|it| (node, it)));
        }
        Ok(standings)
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
    pub(super) fn patience(&self) -> Duration {
        let down_after = Duration::from_nanos(self.process().down_after_ns());
        self.process().config.call_timeout().max(down_after.saturating_mul(2))
    }

    pub(super) fn no_answer(&self, id: u64, node: NodeId) -> anyhow::Error {
        anyhow!(Error::Timeout).context(format!(
            "member {} runs, but does not say what it has of group {id}. It must reach the leader \
             of group 0 for that: try again, transfer that leadership, or stop the member",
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
    pub(super) fn all_members(&self) -> Vec<NodeId> {
        let records = self.process().records_or_seed();
        let mut nodes: Vec<_> = records.members.iter().map(|it| it.node).collect();
        nodes.sort_by_key(|node| *node != self.node());
        nodes
    }
}
