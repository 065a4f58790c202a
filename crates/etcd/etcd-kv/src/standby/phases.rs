//! Applies a standby's commands.

use super::{StandbyChange, StandbyGate, StandbyRecord, StandbyRefusal, read, require};
use crate::{Command, Error, ReadError, layers::Applying, lease};

impl Command {
    /// Whether a standby refuses it: it changes what the source's log determines. A standby has
    /// members, alarms and a key for tokens of its own.
    pub fn is_refused_by_standby(&self) -> bool {
        self.kind().rows.is_some_and(|it| {
            it.standby.is_transferred() || it.standby == quorate_engine::Carry::Unsupported
        })
    }
}

impl Applying<'_, '_> {
    /// Applies a change of the standby. A refused one writes nothing.
    pub(crate) fn standby(&mut self, change: StandbyChange) -> Result<(), ReadError> {
        let mut record = match (read(&self.run.staged)?, &change) {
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
            StandbyChange::Load(step) => self.load(&mut record, &step)?,
            StandbyChange::Observe(observation) => record.observation = Some(observation),
            StandbyChange::Compare(comparison) => record.comparison = Some(comparison),
            StandbyChange::Advance(advance) => self.advance(&mut record, advance)?,
        }
        self.store_record(&record);
        Ok(())
    }

    /// Records the first change after a take-over.
    pub(crate) fn note_written(&mut self) -> Result<(), Error> {
        if let Some(record) = read(&self.run.staged)? {
            self.store_record(&StandbyRecord { is_written: true, ..record });
        }
        Ok(())
    }

    fn store_record(&mut self, record: &StandbyRecord) {
        record.write(&mut self.run.staged);
        self.layers.standby = StandbyGate::of(Some(record));
    }

    fn begin(&mut self, kind: &str) -> Result<StandbyRecord, ReadError> {
        let is_unused = self.run.state.revision == 1
            && self.layers.auth.revision() == 1
            && !self.layers.sites.exist
            && lease::all(&self.run.staged)?.is_empty();
        require(is_unused, StandbyRefusal::NotEmpty)?;
        self.run.output.reloads_leases = true;
        Ok(StandbyRecord { source_kind: kind.to_owned(), ..StandbyRecord::default() })
    }
}
