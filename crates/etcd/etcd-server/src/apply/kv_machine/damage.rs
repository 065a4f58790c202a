//! What the state machine does when one of its own reads meets damage, and after a repair.
//!
//! A run that fails has committed nothing. The store forgets it, and its entries are applied again
//! one by one, up to the entry that needs the block. There the machine stalls: the reply to a
//! command and its effect are the same on every member, so neither may be guessed.

use std::sync::atomic::Ordering::Relaxed;

use anyhow::Context;
use quorate_etcd_kv::Error;
use quorate_host::{Run, Unanswered, oneshot::WakeBatch};
use quorate_node::{Envelope, ProposeError};

use super::KvMachine;
use crate::repair::Outcome;

/// The work that waits for a repair.
#[derive(Debug, Default)]
pub(super) struct Hindrance {
    /// The apply loop is to pass no entries.
    pub(super) is_stalled: bool,
    /// Entries up to this index are applied one at a time; 0 while no run has failed.
    pub(super) singly_until: u64,
    /// The proposal of the entry that has failed, if this member made it.
    pub(super) proposal: Option<u64>,
    /// The purge, or the count of a quota's usage, has met damage.
    pub(super) stops_purge: bool,
    pub(super) stops_count: bool,
}

impl KvMachine {
    /// Whether `error` is damage that this member lives with until it is repaired.
    pub(super) fn survives(&self, error: &Error) -> bool {
        error.is_damage()
            && self.shared.state.is_repaired()
            && self.store.reader().damage().is_some()
    }

    /// Takes back a run, of which `length` entries were tried, if its `error` is such damage.
    #[cold]
    pub(super) fn take_back(
        &mut self,
        run: Run,
        length: usize,
        error: Error,
    ) -> anyhow::Result<Run> {
        let (Some((index, entry)), Some((last, _))) = (run.first(), run.last()) else {
            return Err(self.explain_error(error));
        };
        if !self.survives(&error) {
            return Err(self.explain_error(error));
        }
        self.store.rewind(&self.shared.state.reader.load());
        self.hindrance.singly_until = self.hindrance.singly_until.max(last.0);
        if length > 1 && !self.store.needs_snapshot() {
            return Ok(run);
        }
        let me = self.shared.host.identity.me;
        let own = Envelope::open(&entry.payload).ok().filter(|envelope| envelope.origin == me);
        self.hindrance.proposal = own.map(|envelope| envelope.sequence);
        self.hindrance.is_stalled = true;
        if !self.shared.damage.is_stalled.swap(true, Relaxed) {
            tracing::warn!(index = index.0, "the next entry needs damaged keys: it waits for them");
            self.repairer.hurry();
            self.shared.ask_for_repair();
        }
        Ok(run)
    }

    /// Notes that an entry was applied by itself.
    #[cold]
    pub(super) fn applied_singly(&mut self) {
        self.shared.damage.is_stalled.store(false, Relaxed);
        if self.store.applied().index >= self.hindrance.singly_until {
            self.hindrance.singly_until = 0;
        }
    }

    /// Whether a step of maintenance has failed by damage, which leaves the store usable.
    pub(super) fn is_hindered<T>(&mut self, step: &Result<T, Error>) -> bool {
        let is_hindered = step.as_ref().is_err_and(|error| self.survives(error));
        if is_hindered {
            self.store.rewind(&self.store.reader());
            self.shared.ask_for_repair();
        }
        is_hindered
    }

    /// Takes a step of the repair.
    pub(super) fn repair(&mut self) -> anyhow::Result<()> {
        match self.repairer.step(&self.shared, &mut self.store).context("repair the state")? {
            Outcome::Waiting => return Ok(()),
            Outcome::Patched => {
                self.hindrance.stops_purge = false;
                self.hindrance.stops_count = false;
                self.purging = true;
                self.publish_state()?;
                self.learn_directories()?;
            }
            // Only its reply may need the block. The client is told that the outcome is open, and
            // the entry is then applied without a reply.
            Outcome::Failed if self.shared.damage.is_stuck.load(Relaxed) => {
                if let Some(sequence) = self.hindrance.proposal.take() {
                    let timeout = ProposeError::Timeout.into();
                    self.shared.pending.fail(sequence, timeout, &mut WakeBatch::default());
                }
            }
            Outcome::Failed | Outcome::Whole => {}
            Outcome::NeedsReplacement => {
                let damage = self.store.reader().damage().map(anyhow::Error::new);
                return damage.map_or(Ok(()), |damage| Err(damage.context("read the state")));
            }
        }
        if self.store.complete().context("open the state")? {
            self.begin_with_new_state()?;
        }
        self.hindrance.is_stalled =
            self.store.needs_snapshot() || self.store.reader().is_incomplete();
        Ok(())
    }

    /// Ends a stall, since the state was opened anew.
    pub(super) fn end_hindrance(&mut self) {
        self.hindrance = Hindrance::default();
        self.repairer.forget_round();
        self.shared.damage.is_stalled.store(false, Relaxed);
        if self.repairer.is_under_way() {
            self.shared.ask_for_repair();
        }
    }
}
