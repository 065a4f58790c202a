//! Brings one group back, while the others run.

use std::{path::Path, sync::Arc};

use quorate_raft::{GroupId, Membership};

use super::Member;
use crate::{
    BoxError, Error, FatalError, StateMachine,
    process::Life,
    replicated::{Change, GroupChange},
    startup,
};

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

    /// Creates the group `id` on this member alone, with the state and the sessions of one group's
    /// backup. [Move](Self::set_group_members) it next. The id must be new, or that of a
    /// [lost](Error::GroupLost) group: a group that has only lost its majority could return, and
    /// must not meet a namesake. Indexes go on from this member's clock, in microseconds since 1970.
    ///
    /// # Errors
    /// The backup is damaged or is of group 0; the id is in use; this member is no voter with data;
    /// [`Error::OlderRelease`].
    ///
    /// # Cancel safety
    /// The group counts as lost until the call has ended. Repeat it on this member, with the same
    /// file.
    pub async fn restore_group(&self, id: u64, backup: impl AsRef<Path>) -> Result<(), BoxError> {
        let (process, backup) = (Arc::clone(self.process()), backup.as_ref().to_owned());
        let (me, checked) = (process.host.identity.me, backup.clone());
        let check =
            self.process().beside("restore-group", move || startup::check_group_backup(&checked));
        check.await.map_err(FatalError::new)?;
        self.change(|| {
            let placement = process.records_or_seed().placements.get(&id).cloned();
            if process.group(GroupId(id)).is_some() && placement.is_none_or(|it| it.epoch == 0) {
                return Err(Error::Invalid(
                    "this member has a replica of the group: restore the backup under a new id",
                ));
            }
            Ok(Change::Group(id, GroupChange::Claim(me)))
        })
        .await?;
        let create = move || {
            let (_running, _alone) = (process.hold()?, process.opening.lock());
            if let Some(group) = process.group(GroupId(id)) {
                startup::check_restored_from(group.store.newest_file().as_deref(), &backup)?;
                return Ok(group);
            }
            anyhow::ensure!(
                process.records_or_seed().is_lost(id),
                "the group was given up meanwhile"
            );
            startup::restore_group(&process.host, GroupId(id), &backup)?;
            process.create(GroupId(id), Membership::of_voters([me]))
        };
        let group =
            self.process().beside("restore-group", create).await.map_err(FatalError::new)?;
        // Its first commit shows that the log has it. A crash before would leave it empty.
        let is_durable = || {
            let has_run = !matches!(group.life(), Life::Closed);
            (has_run || group.replica.status.commit() > group.store.applied().index.0).then_some(())
        };
        self.process().until(self.process().config.call_timeout(), is_durable).await?;
        Ok(self.change(|| Ok(Change::Group(id, GroupChange::Found(me)))).await?)
    }

    /// Gives up the commands of a [lost](Error::GroupLost) group. It goes on alone on this member,
    /// with the outdated replica that is here, or empty. The call is safe to repeat and to cancel.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the group is not lost, or another member has its replica;
    /// [`Error::OlderRelease`].
    pub async fn give_up_group(&self, id: u64) -> Result<(), Error> {
        let me = self.process().host.identity.me;
        self.change(|| Ok(Change::Group(id, GroupChange::Found(me)))).await
    }
}
