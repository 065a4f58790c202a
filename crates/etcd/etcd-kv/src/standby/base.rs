//! Merges a base into the key space, step by step.
//!
//! The history only grows: a step appends the changes that the key space lacks. The revision
//! follows them, and reads are refused until the last step. An attempt that is abandoned leaves a
//! prefix of the source's history, which a later base continues.

use std::{ops::Bound, sync::Arc};

use bytes::Bytes;
use quorate_engine::{Direction, Staged, Table, View};

use super::{BaseRow, BaseStep, Loading, StandbyRecord, StandbyRefusal::OutOfOrder, require};
use crate::{
    Error, ReadError,
    layers::Applying,
    lease,
    schema::{AUTH, AUTH_ROLE, AUTH_USER, LEASE, Rev},
    store::known::Known,
    transfer::{self, LOADED_REVISION_MAX},
};

impl Applying<'_, '_> {
    /// Applies one step. A row that etcd never writes halts the standby.
    pub(super) fn load(
        &mut self,
        record: &mut StandbyRecord,
        step: &BaseStep,
    ) -> Result<(), ReadError> {
        record.accepts(step.source_id)?;
        let continues = match record.loading {
            None => step.step == 0 && step.index > record.position,
            Some(begun) if step.step == 0 => step.index >= begun.index,
            Some(begun) => (begun.attempt, begun.steps) == (step.attempt, step.step),
        };
        require(continues && step.compact_revision <= LOADED_REVISION_MAX, OutOfOrder)?;
        record.source_id = step.source_id;
        let sub = record.loading.map_or(u32::MAX, |begun| begun.last_sub);
        let mut last = Rev { main: self.run.state.revision, sub };
        match self.load_rows(record, step, &mut last) {
            Ok(()) => {}
            Err(error @ Error::Malformed { .. }) => {
                record.halt = format!("the source's database cannot be loaded: {error}");
            }
            Err(error) => return Err(error.into()),
        }
        let BaseStep { index, attempt, compact_revision, .. } = *step;
        record.loading = Some(Loading { index, attempt, steps: step.step + 1, last_sub: last.sub });
        // The purge must not pass a revision that may still get changes.
        let mut compacted = compact_revision.min(last.main - 1);
        self.run.state.revision = last.main;
        if step.is_last && record.halt.is_empty() {
            (record.position, record.position_term, record.loading) = (index, 0, None);
            (self.run.state.revision, compacted) =
                (last.main.max(compact_revision), compact_revision);
            (self.run.output.is_rebased, self.run.output.reloads_leases) = (true, true);
        }
        if compacted > self.run.state.compact_revision.max(0) {
            self.run.state.compact_revision = compacted;
        }
        let tenants = self.layers.auth.tenants();
        *self.run.known = Known::new(self.run.state.revision, self.run.known.limits, tenants);
        Ok(())
    }

    fn load_rows(
        &mut self,
        record: &mut StandbyRecord,
        step: &BaseStep,
        last: &mut Rev,
    ) -> Result<(), Error> {
        if step.step == 0 {
            self.replace_auth(step)?;
            replace(&mut self.run.staged, LEASE, &[])?;
            record.source_alarms.clear();
            record.lifted_alarms.clear();
            step.alarms.iter().for_each(|alarm| record.raise_source_alarm(*alarm));
        }
        let keeps_owners = self.records_lease_owners();
        for BaseRow { key, value } in &step.leases {
            transfer::load_lease(&mut self.run.staged, key, value, keeps_owners)?;
        }
        for BaseRow { key, value } in &step.changes {
            let (rev, _) = transfer::parse_etcd_key(key)?;
            if rev > *last {
                transfer::load_change(&mut self.run.staged, key, value)?;
                *last = rev;
            }
        }
        Ok(())
    }

    /// The rows are tried first, since a store with a malformed one would not open.
    fn replace_auth(&mut self, step: &BaseStep) -> Result<(), Error> {
        let write = |staged: &mut Staged| {
            replace(staged, AUTH, &step.auth)?;
            replace(staged, AUTH_USER, &step.users)?;
            replace(staged, AUTH_ROLE, &step.roles)
        };
        let mut trial = Staged::new(Arc::clone(&self.run.writer.view));
        write(&mut trial)?;
        crate::auth::AuthStore::load(&trial)?;
        write(&mut self.run.staged)?;
        let mut loaded = crate::auth::AuthStore::load(&self.run.staged)?;
        if loaded.revision() != self.layers.auth.revision() {
            // Any password may have changed, so every token ends.
            loaded.skip_revisions(&mut self.run.staged, 0);
        }
        self.layers.auth = Arc::new(loaded);
        Ok(())
    }
}

/// Makes `rows` the whole content of a table.
fn replace(staged: &mut Staged, table: Table, rows: &[BaseRow]) -> Result<(), Error> {
    let mut old = Ok(Vec::new());
    let everything = (Bound::Unbounded, Bound::Unbounded);
    staged.scan(table, everything, Direction::Forward, &mut |key, _| {
        lease::push(&mut old, Ok(Bytes::copy_from_slice(key)))
    })?;
    old?.into_iter().for_each(|key| staged.delete(table, key));
    for row in rows {
        staged.put(table, &row.key, &row.value);
    }
    Ok(())
}
