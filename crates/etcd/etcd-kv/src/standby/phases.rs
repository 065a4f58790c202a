//! Applies a standby's commands, and moves it between its phases.

use std::sync::Arc;

use quorate_etcd_proto::etcdserverpb::LeaseCheckpointRequest;

use super::{
    Phase, StandbyChange, StandbyGate, StandbyRecord,
    StandbyRefusal::{self, Halted, Loading, NotEmpty, OutOfOrder, Written, WrongPhase},
    read, require,
};
use crate::{
    Command, Error, ReadError,
    auth::{AuthChange, AuthCommand},
    change::Known,
    lease,
    run::Run,
    transfer::{self, LOADED_REVISION_MAX},
};

impl Command {
    /// Whether a standby refuses it: it changes what the source's log determines. A standby has
    /// members, alarms and a key for tokens of its own.
    pub fn is_refused_by_standby(&self) -> bool {
        match self {
            Self::By(_, inner) => inner.is_refused_by_standby(),
            Self::Auth(AuthCommand { change }) => !matches!(change, Some(AuthChange::TokenKey(_))),
            Self::Put(_)
            | Self::DeleteRange(_)
            | Self::Txn(_)
            | Self::Compaction(_)
            | Self::LeaseGrant(_)
            | Self::LeaseRevoke(_)
            | Self::LeaseCheckpoint(_)
            | Self::Sites(_) => true,
            Self::Alarm(_)
            | Self::MemberDirectories(_)
            | Self::MemberInfo(_)
            | Self::Accountable(_)
            | Self::RaiseLevel(_)
            | Self::Stores(_)
            | Self::Standby(_) => false,
        }
    }
}

impl Run<'_> {
    /// Applies a change of the standby. A refused one writes nothing.
    pub(crate) fn standby(&mut self, change: StandbyChange) -> Result<(), ReadError> {
        let mut record = match (read(&self.staged)?, &change) {
            (Some(record), _) => record,
            (None, StandbyChange::Begin(kind)) => self.begin(kind)?,
            (None, _) => return Err(StandbyRefusal::NotStandby.into()),
        };
        match change {
            StandbyChange::Begin(_) => {}
            StandbyChange::Halt(why) => {
                record.accepts(record.source_id)?;
                record.halt = why;
            }
            StandbyChange::Follow(batch) => self.follow(&mut record, &batch)?,
            StandbyChange::Load(step) => self.load(&mut record, step)?,
            StandbyChange::Observe(observation) => record.observation = Some(observation),
            StandbyChange::Compare(comparison) => record.comparison = Some(comparison),
            StandbyChange::Seal(index) => seal(&mut record, index)?,
            StandbyChange::SetLeases(leases) => self.set_leases(&record, &leases)?,
            StandbyChange::Serve(revisions) => self.serve(&mut record, revisions)?,
            StandbyChange::Advance(advance) => self.advance(&mut record, advance)?,
            StandbyChange::Resume(()) => self.resume(&mut record)?,
        }
        self.store_record(&record);
        Ok(())
    }

    /// Records the first change after a take-over.
    pub(crate) fn note_written(&mut self) -> Result<(), Error> {
        if let Some(record) = read(&self.staged)? {
            self.store_record(&StandbyRecord { is_written: true, ..record });
        }
        Ok(())
    }

    fn store_record(&mut self, record: &StandbyRecord) {
        record.write(&mut self.staged);
        self.raised.standby = StandbyGate::of(Some(record));
    }

    fn begin(&mut self, kind: &str) -> Result<StandbyRecord, ReadError> {
        let is_unused = self.state.revision == 1
            && self.auth.revision() == 1
            && !self.raised.has_sites
            && lease::all(&self.staged)?.is_empty();
        require(is_unused, NotEmpty)?;
        self.output.reloads_leases = true;
        Ok(StandbyRecord { source_kind: kind.to_owned(), ..StandbyRecord::default() })
    }

    pub(super) fn set_leases(
        &mut self,
        record: &StandbyRecord,
        leases: &LeaseCheckpointRequest,
    ) -> Result<(), ReadError> {
        require(record.phase() == Phase::Sealed, WrongPhase)?;
        self.output.leases.extend(lease::checkpoint(&mut self.staged, leases)?);
        Ok(())
    }

    pub(super) fn serve(
        &mut self,
        record: &mut StandbyRecord,
        revisions: u64,
    ) -> Result<(), ReadError> {
        if record.phase() == Phase::Serving {
            return Ok(());
        }
        require(record.phase() == Phase::Sealed, WrongPhase)?;
        if revisions > 0 {
            // As `Loader::bump`.
            let revision = self.state.revision.saturating_add_unsigned(revisions);
            let revision = revision.min(LOADED_REVISION_MAX);
            transfer::load_change(&mut self.staged, &transfer::revision_bytes(revision), &[])?;
            (self.state.revision, self.state.compact_revision) = (revision, revision);
            Arc::make_mut(self.auth).skip_revisions(&mut self.staged, revisions);
            *self.known = Known::new(revision, self.known.limits);
            (self.output.compacted, self.output.is_rebased) = (Some(revision), true);
            record.is_written = true;
        }
        record.set_phase(Phase::Serving);
        self.output.reloads_leases = true;
        Ok(())
    }

    pub(super) fn resume(&mut self, record: &mut StandbyRecord) -> Result<(), ReadError> {
        require(!record.is_written, Written)?;
        record.set_phase(Phase::Following);
        self.output.reloads_leases = true;
        Ok(())
    }
}

pub(super) fn seal(record: &mut StandbyRecord, index: u64) -> Result<(), StandbyRefusal> {
    require(record.phase() != Phase::Serving, WrongPhase)?;
    require(record.is_loaded(), Loading)?;
    require(record.halt.is_empty() || index == 0, Halted)?;
    require(record.position >= index, OutOfOrder)?;
    record.set_phase(Phase::Sealed);
    Ok(())
}
