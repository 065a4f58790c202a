//! Brief rounds, which a thread that brings input runs itself.
//!
//! Such a thread serves clients, reads a peer's connection or writes the log, so it must not be
//! held for long. A brief round takes only routine work: requests, the messages of running
//! replicas, a finished write of the log, and a few committed writes. It never waits for a sync.
//! All other work is left, in order, to a full round, which is then due at once.

use std::time::Duration;

use quorate_raft::{EntryKind, Message};

use super::RegionStore;
use crate::{
    StoreError,
    api::Input,
    wire::{Packet, StoreMessage, entry},
};

/// The largest packet or write that a brief round takes, and the most that it applies.
const BRIEF_BYTES_MAX: usize = 256 << 10;

impl RegionStore {
    /// As [`Self::round`], but leaves whatever may take long. If it has,
    /// [`Self::next_deadline`] is not in the future.
    ///
    /// # Errors
    /// Any error is final: drop the store.
    pub fn brief_round(&mut self, elapsed: Duration) -> Result<(), StoreError> {
        if self.needs_full_round() {
            return Ok(());
        }
        self.advance_clock(elapsed);
        self.log.is_withheld = true;
        let mut inputs = std::mem::take(&mut self.spare_inputs);
        self.inbox.take(&mut inputs);
        for input in inputs.drain(..) {
            let left =
                if self.postponed.is_empty() { self.take_briefly(input)? } else { Some(input) };
            self.postponed.extend(left);
        }
        self.keep_spare(inputs);
        self.finish()?;
        if !self.committed.is_empty() && self.applies_briefly() {
            self.apply_committed(self.config.apply_step_bytes.min(BRIEF_BYTES_MAX))?;
            self.finish()?;
        }
        self.track_pressure();
        self.publish();
        Ok(())
    }

    pub(super) fn needs_full_round(&self) -> bool {
        !self.postponed.is_empty()
            || self.is_apply_due()
            || self.log.is_wanted
            || self.engine.is_flush_due()
    }

    /// Returns the input if it is left to a full round.
    fn take_briefly(&mut self, input: Input) -> Result<Option<Input>, StoreError> {
        match &input {
            Input::Packet(_, Packet { messages: Ok(messages), bytes })
                if *bytes <= BRIEF_BYTES_MAX && messages.iter().all(|it| self.is_everyday(it)) =>
            {
                self.take_in(input)?;
            }
            Input::Request(request) if request.bytes() <= BRIEF_BYTES_MAX => self.take_in(input)?,
            Input::Send(..) | Input::Hurry(_) | Input::Logged(_) => self.take_in(input)?,
            Input::Packet(..)
            | Input::Request(_)
            | Input::Link(..)
            | Input::Learn(_)
            | Input::Completed(_) => return Ok(Some(input)),
        }
        Ok(None)
    }

    /// Whether a message can neither remove a replica nor make the store read its records.
    fn is_everyday(&self, message: &StoreMessage) -> bool {
        if let StoreMessage::Raft { region, to, message, .. } = message {
            let is_running =
                self.replicas.get(*region).is_some_and(|it| it.id == *to && it.is_running());
            return is_running && !matches!(message, Message::RequestVote { .. });
        }
        matches!(
            message,
            StoreMessage::Alive
                | StoreMessage::Program(_)
                | StoreMessage::Ping(_)
                | StoreMessage::Pong(_)
        )
    }

    fn applies_briefly(&self) -> bool {
        let mut count = 0;
        let mut bytes = 0;
        let are_few_writes = self.committed.iter().flat_map(|apply| &apply.entries).all(|it| {
            (count, bytes) = (count + 1, bytes + it.payload.len());
            let is_write = it.meta.kind == EntryKind::Normal && entry::is_write(&it.payload);
            is_write && count < self.config.parallel_apply_entries_min && bytes <= BRIEF_BYTES_MAX
        });
        are_few_writes && self.backlog.is_empty()
    }
}
