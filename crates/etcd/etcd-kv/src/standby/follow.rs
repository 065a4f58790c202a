//! Applies a source's entries by the source's rules.

use quorate_etcd_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, alarm_request::AlarmAction,
};

use super::{
    EtcdRules, FollowedBatch, FollowedEntry, Phase, StandbyRecord,
    StandbyRefusal::{self, Halted, OtherSource, OutOfOrder, WrongPhase},
    require,
};
use crate::{
    Command, Error, ReadError, RequestError,
    alarm::Raised,
    auth::{AuthError, EtcdAccess},
    change::ReplyRoom,
    read_view,
    run::{self, Run},
};

/// The most alarms of a source that are kept. Of each kind one is always kept.
const SOURCE_ALARMS_MAX: usize = 1024;

impl StandbyRecord {
    /// Checks that it takes data from this source now.
    pub(super) fn accepts(&self, source_id: u64) -> Result<(), StandbyRefusal> {
        require(self.phase() == Phase::Following, WrongPhase)?;
        require(self.halt.is_empty(), Halted)?;
        require(self.source_id == 0 || self.source_id == source_id, OtherSource)
    }

    pub(super) fn raise_source_alarm(&mut self, alarm: AlarmMember) {
        let has_room =
            self.source_alarms.len() < SOURCE_ALARMS_MAX || !self.has_source_alarm(alarm.alarm());
        if has_room && alarm.alarm() != AlarmType::None && !self.source_alarms.contains(&alarm) {
            self.source_alarms.push(alarm);
        }
    }

    fn follow_alarm(&mut self, request: AlarmRequest) {
        let alarm = AlarmMember { member_id: request.member_id, alarm: request.alarm };
        match request.action() {
            AlarmAction::Activate => self.raise_source_alarm(alarm),
            AlarmAction::Deactivate => self.source_alarms.retain(|raised| *raised != alarm),
            AlarmAction::Get => {}
        }
    }
}

impl Run<'_> {
    /// Applies a batch. An entry whose result may differ from the source's halts the standby.
    pub(super) fn follow(
        &mut self,
        record: &mut StandbyRecord,
        batch: &FollowedBatch,
    ) -> Result<(), ReadError> {
        record.accepts(batch.source_id)?;
        let continues = batch.after_index == record.position && batch.last_index >= record.position;
        require(continues && record.loading.is_none(), OutOfOrder)?;
        record.source_id = batch.source_id;
        // No client waits for the replies.
        self.reply = ReplyRoom::new(0);
        for entry in &batch.entries {
            if let Some(why) = self.follow_entry(record, batch.etcd_rules, entry)? {
                record.halt = format!("entry {} of the source {why}", entry.index);
                record.position = record.position.max(entry.index.saturating_sub(1));
                return Ok(());
            }
        }
        (record.position, record.feed_position) = (batch.last_index, batch.feed_position);
        Ok(())
    }

    /// Returns the reason for a halt, if there is one.
    fn follow_entry(
        &mut self,
        record: &mut StandbyRecord,
        rules: Option<EtcdRules>,
        entry: &FollowedEntry,
    ) -> Result<Option<String>, Error> {
        let (caller, command) = match Command::decode(&entry.command) {
            Ok(Command::By(caller, inner)) => (caller, *inner),
            Ok(command) => (crate::auth::Caller::default(), command),
            Err(error) => return Ok(Some(format!("cannot be read: {error}"))),
        };
        if let Command::Alarm(request) = command {
            record.follow_alarm(request);
            return Ok(None);
        }
        if !command.is_refused_by_standby() || matches!(command, Command::Sites(_)) {
            // Each cluster has its own key for tokens.
            let is_token_key = matches!(command, Command::Auth(_));
            return Ok((!is_token_key).then(|| format!("is of the kind {}", command.name())));
        }
        let mut raised = Raised::default();
        if let Some(rules) = rules {
            let access = EtcdAccess::new(self.auth, &self.staged, &caller, rules);
            if read_view::split(access.command(&command))?.is_err() {
                return Ok(None);
            }
            raised.nospace = record.has_source_alarm(AlarmType::Nospace);
            raised.corrupt = record.has_source_alarm(AlarmType::Corrupt);
        }
        let admitted = run::admit(raised, &command).map_err(ReadError::from);
        let outcome = read_view::split(admitted.and_then(|()| self.execute(command)))?;
        let revision = self.state.revision;
        Ok(match outcome {
            Err(error) if rules.is_none() || is_stricter_than_etcd(error) => {
                Some(format!("is refused here: {error}"))
            }
            Ok(_) | Err(_) if entry.revision != 0 && entry.revision != revision => {
                Some(format!("led to revision {} there, and to {revision} here", entry.revision))
            }
            Ok(_) | Err(_) => None,
        })
    }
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
