//! Applies a source's entries by the source's rules.

use std::sync::Arc;

use quorate_etcd_proto::etcdserverpb::{AlarmType, RequestOp, request_op::Request};

use super::{
    EtcdRules, FollowedBatch, FollowedEntry, Phase, StandbyRecord,
    StandbyRefusal::{self, Halted, OtherSource, OutOfOrder, WrongPhase},
    require,
};
use crate::{
    Command, Error, FEATURE_LEVEL_PROMISES, FEATURE_LEVEL_TENANTS, ReadError, RequestError,
    apply::change::ReplyRoom,
    auth::{AuthChange, AuthCommand, AuthError, EtcdAccess},
    check,
    cluster::feature_level,
    layers::{Admitted, Applier, Applying, alarms::Raised},
    mvcc::read_view,
};

impl StandbyRecord {
    /// Checks that it takes data from this source now.
    pub(super) fn accepts(&self, source_id: u64) -> Result<(), StandbyRefusal> {
        require(self.phase() == Phase::Following, WrongPhase)?;
        require(self.halt.is_empty(), Halted)?;
        require(self.source_id == 0 || self.source_id == source_id, OtherSource)
    }
}

impl Applying<'_, '_> {
    /// Applies a batch. An entry whose result may differ from the source's halts the standby.
    pub(super) fn follow(
        &mut self,
        record: &mut StandbyRecord,
        batch: &FollowedBatch,
    ) -> Result<(), ReadError> {
        record.accepts(batch.source_id)?;
        let continues = batch.after_index == record.position && batch.last_index >= record.position;
        require(continues && record.loading.is_none(), OutOfOrder)?;
        (record.source_id, record.position_term) = (batch.source_id, 0);
        // No client waits for the replies.
        self.run.reply = ReplyRoom::new(0);
        let keeps_authors = feature_level::read(&self.run.staged)? >= FEATURE_LEVEL_PROMISES;
        for entry in &batch.entries {
            let author = if keeps_authors { crate::split_author(&entry.command).1 } else { &[] };
            author.clone_into(&mut self.run.known.author);
            if let Some(why) = self.follow_entry(record, batch.etcd_rules, entry)? {
                record.halt = format!("entry {} of the source {why}", entry.index);
                record.position = record.position.max(entry.index.saturating_sub(1));
                return Ok(());
            }
        }
        (record.position, record.feed_position) = (batch.last_index, batch.feed_position);
        record.position_term = batch.last_term;
        Ok(())
    }

    /// Returns the reason for a halt, if there is one.
    fn follow_entry(
        &mut self,
        record: &mut StandbyRecord,
        rules: Option<EtcdRules>,
        entry: &FollowedEntry,
    ) -> Result<Option<String>, Error> {
        let decoded = match entry.command.first() {
            // Below that level a member of release 0.4.0 may apply this too, and halts so.
            Some(&found @ FEATURE_LEVEL_TENANTS..) if !self.layers.auth.tenants().is_in_force() => {
                Err(Error::CommandVersion { found, supported: FEATURE_LEVEL_PROMISES })
            }
            Some(_) | None => Command::decode(&entry.command),
        };
        let (caller, command) = match decoded {
            Ok(Command::By(caller, inner)) => (caller, *inner),
            Ok(command) => (crate::auth::Caller::default(), command),
            Err(error) => return Ok(Some(format!("cannot be read: {error}"))),
        };
        if let Command::Alarm(request) = command {
            record.follow_alarm(request, rules.is_some_and(|it| it.alarms_replace_each_other));
            return Ok(None);
        }
        if !command.is_refused_by_standby() || matches!(command, Command::Sites(_)) {
            // Each cluster has its own key for tokens, which release 0.5.0 has in its feed.
            let is_token_key = matches!(command, Command::Auth(_));
            return Ok((!is_token_key).then(|| format!("is of the kind {}", command.name())));
        }
        let mut raised = Raised::default();
        if let Some(rules) = rules {
            let access = EtcdAccess::new(&self.layers.auth, &self.run.staged, &caller, rules);
            if read_view::split(access.command(&command))?.is_err() {
                return Ok(None);
            }
            raised.nospace = record.has_source_alarm(AlarmType::Nospace)
                && !(rules.overlooks_nested_puts && is_txn_without_direct_put(&command));
            raised.corrupt = record.has_source_alarm(AlarmType::Corrupt);
        }
        let admitted = check::command(&command).and_then(|()| raised.admit(&command));
        let admitted = admitted.map_err(ReadError::from);
        self.note_lease_owner(Some(&caller), &command);
        let outcome = read_view::split(admitted.and_then(|()| self.execute_by(rules, command)))?;
        let revision = self.run.state.revision;
        Ok(match outcome {
            Err(error) if rules.is_none() || is_stricter_than_etcd(error) => {
                Some(format!("is refused here: {error}"))
            }
            Ok(()) | Err(_) if entry.revision != 0 && entry.revision != revision => {
                Some(format!("led to revision {} there, and to {revision} here", entry.revision))
            }
            Ok(()) | Err(_) => None,
        })
    }

    fn execute_by(&mut self, rules: Option<EtcdRules>, command: Command) -> Result<(), ReadError> {
        if let Command::Auth(AuthCommand { change: Some(AuthChange::RoleGrantPermission(grant)) }) =
            &command
            && let Some(rules) = rules
        {
            return Ok(Arc::make_mut(&mut self.layers.auth).grant_as_etcd(
                &mut self.run.staged,
                grant,
                rules,
            )?);
        }
        Admitted::apply(self, command).map(drop)
    }
}

fn is_txn_without_direct_put(command: &Command) -> bool {
    let is_put = |op: &RequestOp| matches!(op.request, Some(Request::RequestPut(_)));
    matches!(command, Command::Txn(txn) if !txn.success.iter().chain(&txn.failure).any(is_put))
}

/// Whether etcd applies a logged request that is refused here with this error. etcd validates a
/// request before it logs it.
fn is_stricter_than_etcd(error: RequestError) -> bool {
    matches!(
        error,
        RequestError::DuplicateKey
            | RequestError::TooManyOps
            | RequestError::InvalidSortOption
            | RequestError::Auth(AuthError::Full)
    )
}
