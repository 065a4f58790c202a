//! Brings one group or one replica back, while the others run.

use std::{path::Path, sync::Arc};

use anyhow::{bail, ensure};
use quorate_raft::{EntryId, GroupId, NodeId};

use super::Member;
use crate::{
    BoxError, Error, FatalError, StateMachine,
    command::LINEAGE_VERSION,
    process::{Life, Question, Standing},
    replicated::{Change, GroupChange, Records, ReplicaChange},
    startup::GroupBackup,
};

const ROLL_BACK_ADVICE: &str = "To give up what the file lacks, call `Member::roll_back_group`";

impl<M: StateMachine> Member<M> {
    /// Gives this member's [failed](Error::GroupFailed) replica of the group `id` a new state
    /// machine from the factory, which restores the last snapshot and applies the log again. Take
    /// its handle with [`replica`](Self::replica). It does nothing to any other replica.
    ///
    /// # Errors
    /// [`Error::Invalid`] without a factory: call [`open_group`](Self::open_group) again instead.
    pub fn reopen_group(&self, id: u64) -> Result<(), Error> {
        self.check_factory()?;
        self.process().group(GroupId(id)).iter().for_each(|group| group.forget_failure());
        Ok(())
    }

    /// Replaces this member's replica of the group `id` by a new one, which the group's leader
    /// fills. Use it when the replica's state or snapshot is lost or damaged. The call returns once
    /// that is recorded, and [`group_moved`](Self::group_moved) waits for the end.
    ///
    /// The old replica is deleted only after the group has committed a membership without it. Then
    /// [`on_group_deleted`](crate::Config::on_group_deleted) is called, and then the factory.
    /// Without one, delete the state and [open](Self::open_group) the group yourself. The call is
    /// safe to cancel, and to repeat, which may rebuild the replica once more.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the group has no other voter with data, or this replica is the only
    /// one that runs; [`Error::NotHere`];
    /// [`Error::GroupLost`]; [`Error::GroupRemoved`]; [`Error::OlderRelease`].
    pub async fn rebuild_group(&self, id: u64) -> Result<(), Error> {
        let process = self.process();
        // The records refuse a group's only voter.
        let has_source = || {
            let (records, holders) = (process.records_or_seed(), process.holders(GroupId(id)));
            let mut others =
                records.voters(id).filter(|it| it.may_lead() && it.id != self.id()).peekable();
            !holders.contains(&self.node())
                || others.peek().is_none()
                || others.any(|it| holders.contains(&it.node))
        };
        if process.until(process.config.call_timeout(), || has_source().then_some(())).await
            == Err(Error::Timeout)
        {
            return Err(Error::Invalid(
                "no other voter runs this group: start or rebuild the others first",
            ));
        }
        self.change(|| {
            let (records, node) = (self.process().records_or_seed(), self.node());
            let rebuild = ReplicaChange::Rebuild { node, birth: records.birth(id, node) };
            let change = Change::Replicas(id, rebuild);
            records.places(id, self.id()).then_some(change).ok_or(Error::NotHere)
        })
        .await
    }

    /// Creates the group `id` on this member alone, with the state and the sessions of one group's
    /// backup. [Move](Self::set_group_members) it next. The id must be new, or that of a
    /// [lost](Error::GroupLost) group; [`recover_group`](Self::recover_group) is for one that has
    /// only lost its majority. Indexes go on from this member's clock, in microseconds since 1970.
    ///
    /// # Errors
    /// The backup is damaged or is of group 0; the id is in use; a replica of the lost group is
    /// newer than the backup; this member is no voter with data; [`Error::OlderRelease`].
    ///
    /// # Cancel safety
    /// The group counts as lost until the call has ended. Repeat it on this member, with the same
    /// file.
    pub async fn restore_group(&self, id: u64, backup: impl AsRef<Path>) -> Result<(), BoxError> {
        let (process, (backup, records)) = (self.process(), self.prepare(backup.as_ref()).await?);
        let has_old_replica = process.group(GroupId(id)).is_some() && records.epoch(id) == 0;
        if records.is_lost(id) && (has_old_replica || records.lineage(id).run > 0) {
            self.check_newest(id, &backup, &records).await.map_err(FatalError::new)?;
            return self.begin_run(id, backup, &records).await;
        }
        self.change(|| Ok(Change::Group(id, GroupChange::Claim(self.node())))).await?;
        self.install(id, 0, backup).await?;
        Ok(self.change(|| Ok(Change::Group(id, GroupChange::Found(self.node())))).await?)
    }

    /// Restores a group that has lost its majority under its own id, on this member alone.
    /// [Move](Self::set_group_members) it next. `backup` is usually from
    /// [`backup_stale`](Self::backup_stale) at a survivor.
    ///
    /// The call waits three election timeouts, and asks every running member for its replica.
    /// **Commands that only the other members have are given up.** Each member
    /// [sets its old replica aside](crate::Config::keep_set_aside) when it learns of the restore,
    /// and can then get a new one.
    ///
    /// # Errors
    /// The group has a leader; a running member has a newer replica; the backup is of another group
    /// or cluster, or from before the group's last move, rebuild or restore; those of
    /// [`roll_back_group`](Self::roll_back_group), which makes none of these checks.
    ///
    /// # Cancel safety
    /// The group may count as [lost](Error::GroupLost) until the call is repeated, at any member.
    pub async fn recover_group(&self, id: u64, backup: impl AsRef<Path>) -> Result<(), BoxError> {
        let (process, (backup, records)) = (self.process(), self.prepare(backup.as_ref()).await?);
        records.check_listed(id)?;
        let began = process.host.clock.now();
        while process.host.command_version() < LINEAGE_VERSION {
            process.wait_for_founders(LINEAGE_VERSION, began).await?;
        }
        let elections = process.config.election_timeout.saturating_mul(3);
        let _ = process.until(elections, || None::<()>).await;
        self.check_newest(id, &backup, &records).await.map_err(FatalError::new)?;
        self.begin_run(id, backup, &records).await
    }

    /// As [`recover_group`](Self::recover_group), also if the group runs, or the backup is old.
    /// **Every command that the backup lacks is given up.** Stop the group's clients first: its old
    /// replicas answer until their members learn of this call.
    ///
    /// # Errors
    /// The backup is damaged or is of another group that exists; the group is unknown or removed;
    /// this member is no voter with data; [`Error::OlderRelease`].
    ///
    /// # Cancel safety
    /// As `recover_group`.
    pub async fn roll_back_group(&self, id: u64, backup: impl AsRef<Path>) -> Result<(), BoxError> {
        let (backup, records) = self.prepare(backup.as_ref()).await?;
        self.begin_run(id, backup, &records).await
    }

    /// Gives up the commands of a [lost](Error::GroupLost) group. It goes on alone on this member,
    /// with the outdated replica that is here, or empty. The call is safe to repeat and to cancel.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the group is not lost, another member has its replica, or its
    /// [recovery](Self::recover_group) was interrupted; [`Error::OlderRelease`].
    pub async fn give_up_group(&self, id: u64) -> Result<(), Error> {
        self.change(|| Ok(Change::Group(id, GroupChange::Found(self.node())))).await
    }

    fn node(&self) -> NodeId {
        self.process().host.identity.me
    }

    /// Opens and checks a backup, and reads the newest records.
    async fn prepare(&self, path: &Path) -> Result<(GroupBackup, Arc<Records>), BoxError> {
        let (process, path) = (self.process(), path.to_owned());
        let vfs = Arc::clone(&process.host.vfs);
        let opened = process.beside("restore-group", move || GroupBackup::open(&*vfs, &path));
        let backup = opened.await.map_err(FatalError::new)?;
        process.first.barrier().await?;
        Ok((backup, process.records_or_seed()))
    }

    /// Checks that the cluster knows of nothing newer than `backup`.
    async fn check_newest(
        &self,
        id: u64,
        backup: &GroupBackup,
        records: &Records,
    ) -> anyhow::Result<()> {
        let (last, mut newest) = (backup.last(), None::<(EntryId, u64)>);
        for member in records.members.iter().filter(|it| !it.node.is_witness()) {
            let Some(standing) = self.standing_at(id, member.node).await? else { continue };
            ensure!(
                !standing.leads,
                "group {id} runs, and member {} leads it: call `Member::rebuild_group` where a \
                 replica is damaged. {ROLL_BACK_ADVICE}",
                member.id
            );
            if standing.is_ahead_of(last) {
                newest = newest.max(Some((standing.last, member.id)));
            }
        }
        if let Some(why) = backup.mismatch(id, records) {
            bail!(
                "the backup is {why}: use the newest, from `Member::backup_stale`. {ROLL_BACK_ADVICE}"
            );
        }
        let Some((found, member)) = newest else { return Ok(()) };
        let way = match (records.is_lost(id), records.lineage(id).run) {
            (true, 0) => "call `Member::give_up_group` there, to go on with that replica",
            (true, _) => "repeat the interrupted call, with its file",
            (false, _) => "take the backup there, with `Member::backup_stale`",
        };
        bail!(
            "member {member} has group {id} up to index {}, and the backup is older, at index {}: \
             {way}. {ROLL_BACK_ADVICE}",
            found.index,
            last.index
        )
    }

    /// Asks `node` until it answers, or counts as down. `None`: it is down, or has no replica.
    async fn standing_at(&self, id: u64, node: NodeId) -> anyhow::Result<Option<Standing>> {
        let process = self.process();
        let began = process.host.clock.now();
        while node == self.node() || !process.is_silent(node) {
            if let Some(reply) = process.ask(node, GroupId(id), Question::Standing).await {
                return Ok(Standing::decode(&reply));
            }
            let paused = process.until(process.config.heartbeat_interval, || None::<()>).await;
            ensure!(paused != Err(Error::Stopped), Error::Stopped);
            ensure!(
                process.host.clock.elapsed(began) < process.config.call_timeout(),
                "member {} runs, but does not say what it has of group {id}: try again, or stop it",
                process.number_of(node).unwrap_or_default()
            );
        }
        Ok(None)
    }

    /// Puts an end to all replicas of the group `id`, and restores it here.
    async fn begin_run(
        &self,
        id: u64,
        backup: GroupBackup,
        records: &Records,
    ) -> Result<(), BoxError> {
        let (process, node, run) = (self.process(), self.node(), records.lineage(id).births + 1);
        backup.check_group(id, records).map_err(FatalError::new)?;
        let refound = ReplicaChange::Refound { node, run, at: backup.last() };
        self.change(|| Ok(Change::Replicas(id, refound))).await?;
        let is_gone = || process.group(GroupId(id)).is_none_or(|it| it.birth >= run).then_some(());
        process.until(process.config.call_timeout(), is_gone).await?;
        self.install(id, run, backup).await?;
        Ok(self.change(|| Ok(Change::Replicas(id, ReplicaChange::Restored { run }))).await?)
    }

    /// Makes the first replica of this `run` from `backup`, and waits until it is durable.
    async fn install(&self, id: u64, run: u64, backup: GroupBackup) -> Result<(), BoxError> {
        let process = Arc::clone(self.process());
        let create = move || {
            let (_running, _alone) = (process.hold()?, process.opening.lock());
            let records = process.records_or_seed();
            ensure!(records.lineage(id).run == run, "another call restores the group now");
            if let Some(group) = process.group(GroupId(id)) {
                ensure!(group.birth == run, "the group was opened here meanwhile: try again");
                backup.check_source_of(group.store.newest_file().as_deref())?;
                return Ok(group);
            }
            ensure!(records.is_lost(id), "the group was given up meanwhile");
            ensure!(!process.is_creating(id), "the group is being opened here: try again");
            process.prepare_birth(&records, id)?;
            backup.restore(&process.host, GroupId(id))?;
            process.create(&records, id)
        };
        let group =
            self.process().beside("restore-group", create).await.map_err(FatalError::new)?;
        // Its first commit shows that the log has it. A crash before would leave it empty.
        let is_durable = || {
            let has_run = !matches!(group.life(), Life::Closed);
            (has_run || group.replica.status.commit() > group.store.applied().index.0).then_some(())
        };
        Ok(self.process().until(self.process().config.call_timeout(), is_durable).await?)
    }
}
