//! Encoding and decoding of the parts of a core's [image](super::image).
//!
//! Each decoder bounds the lengths of its lists, so that a damaged recording cannot demand
//! unbounded memory. The relations between the parts are checked once the whole core is decoded.

use std::collections::VecDeque;

use super::{IMAGE_ENTRIES_MAX, Reader, RecordError, Sink, put_id, put_membership, put_runs};
use crate::adaptive_timeout::{AdaptiveTimeout, DECAY_EPOCHS};
use crate::configurations::Configurations;
use crate::durability::{Durability, Pending};
use crate::election::Ballot;
use crate::flow::{InFlight, Inflights, Window};
use crate::log::{Log, TermRun};
use crate::random::Random;
use crate::read::{Read, Reads};
use crate::recover::membership_problem;
use crate::{EntryId, Index, IoToken, ReadContext, Term};

impl Random {
    /// Writes out the generator's state.
    pub(crate) fn image(&self, out: &mut impl Sink) {
        out.put(self.0.state());
    }

    /// Restores the generator.
    pub(crate) fn from_image(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        reader.word().map(Self::new)
    }
}

impl Configurations {
    /// Writes out the memberships that the log holds.
    pub(crate) fn image(&self, out: &mut impl Sink) {
        put_membership(&self.base, out);
        out.put(self.changes.len() as u64);
        for (index, membership) in &self.changes {
            out.put(index.0);
            put_membership(membership, out);
        }
    }

    /// The memberships that were written out.
    pub(crate) fn from_image(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        let membership = |reader: &mut Reader<'_>| {
            let membership = reader.membership()?;
            let problem = membership_problem(&membership);
            problem.map_or(Ok(membership), |problem| Err(RecordError::Membership(problem)))
        };
        let base = membership(reader)?;
        let count = reader.count("number of memberships")?;
        let changes = reader.list(count, |reader| Ok((reader.index()?, membership(reader)?)))?;
        Ok(Self { base, changes })
    }
}

impl Log {
    /// Writes out the whole log, with the sizes run-length encoded.
    pub(crate) fn image(&self, out: &mut impl Sink) {
        put_id(self.compacted, out);
        out.put_all([self.last.index.0 - self.compacted.index.0, self.runs.len() as u64]);
        for run in &self.runs {
            out.put_all([run.first.0, run.term.0]);
        }
        put_runs(self.sizes.iter(), out, |size, out| out.put(u64::from(**size)));
    }

    /// The log that was written out.
    pub(crate) fn from_image(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        let compacted = reader.id()?;
        let count = reader.up_to("number of entries", IMAGE_ENTRIES_MAX)?;
        let terms = reader.up_to("number of terms", count)?;
        let runs: VecDeque<TermRun> = reader
            .list(terms, |reader| Ok(TermRun { first: reader.index()?, term: reader.term()? }))?;
        let mut sizes = VecDeque::new();
        reader.runs(count, |reader, same| {
            let size = reader.bytes()?;
            sizes.extend((0..same).map(|_| size));
            Ok(())
        })?;
        let term = runs.back().map_or(compacted.term, |run| run.term);
        let last = EntryId { term, index: Index(compacted.index.0.saturating_add(count)) };
        Ok(Self { compacted, last, runs, sizes })
    }
}

impl Durability {
    /// Writes out the tokens and pending writes, between two steps.
    pub(crate) fn image(&self, out: &mut impl Sink) {
        out.put_all([self.issued.0, self.done.0, self.durable.0, self.hard_state.0]);
        out.put(self.pending.len() as u64);
        for pending in &self.pending {
            out.put_all([pending.token.0, pending.upto.0, pending.since.0]);
        }
    }

    /// Restores the tokens and pending writes.
    pub(crate) fn from_image(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        let issued = IoToken(reader.up_to("token", 1 << 62)?);
        let done = reader.token()?;
        let durable = reader.index()?;
        let hard_state = reader.token()?;
        let count = reader.count("number of writes")?;
        let pending = reader.list(count, |reader| {
            let token = reader.token()?;
            let upto = reader.index()?;
            Ok(Pending { token, upto, since: reader.time()? })
        })?;
        Ok(Self { issued, done, durable, hard_state, staged: false, pending })
    }
}

impl Reads {
    /// Writes out the reads in flight.
    pub(crate) fn image(&self, out: &mut impl Sink) {
        out.put_all([self.asked, self.answered, self.salt, self.queue.len() as u64]);
        for read in &self.queue {
            out.put_all([read.context.0, read.round, read.index.0, read.since.0]);
            out.put_option(read.from.map(|node| node.0));
        }
    }

    /// The reads that were written out.
    pub(crate) fn from_image(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        let asked = reader.up_to("read round", 1 << 62)?;
        let answered = reader.word()?;
        let salt = reader.word()?;
        let count = reader.count("number of reads")?;
        let queue = reader.list(count, |reader| {
            let context = ReadContext(reader.word()?);
            let round = reader.word()?;
            let index = reader.index()?;
            let since = reader.time()?;
            Ok(Read { context, from: reader.some_node()?, round, index, since })
        })?;
        Ok(Self { queue, asked, answered, salt })
    }
}

impl Inflights {
    /// Writes out the appends in flight and the window.
    pub(crate) fn image(&self, out: &mut impl Sink) {
        out.put(self.appends.len() as u64);
        for append in &self.appends {
            let InFlight { last, bytes, sent_at, acked_bytes, is_alone } = *append;
            out.put_all([last.0, bytes, sent_at.0, acked_bytes, u64::from(is_alone)]);
        }
        let Window { acked_bytes, rates, rtt_ns, epoch_end, was_full, drains } = self.window;
        out.put(acked_bytes);
        out.put_all(rates);
        out.put_all([rtt_ns, epoch_end.0, u64::from(was_full), u64::from(drains)]);
    }

    /// Restores the appends in flight and the window.
    pub(crate) fn from_image(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        let count = reader.count("number of appends")?;
        let appends: VecDeque<InFlight> = reader.list(count, |reader| {
            Ok(InFlight {
                last: reader.index()?,
                bytes: reader.up_to("size of an append", 1 << 43)?,
                sent_at: reader.time()?,
                acked_bytes: reader.word()?,
                is_alone: reader.flag()?,
            })
        })?;
        let bytes = appends.iter().map(|append| append.bytes).sum();
        let window = Window {
            acked_bytes: reader.up_to("number of bytes", 1 << 62)?,
            rates: [reader.word()?, reader.word()?],
            rtt_ns: reader.word()?,
            epoch_end: reader.time()?,
            was_full: reader.flag()?,
            drains: reader.flag()?,
        };
        Ok(Self { appends, bytes, window })
    }
}

impl AdaptiveTimeout {
    /// Writes out the state that determines the election timeout.
    pub(crate) fn image(&self, out: &mut impl Sink) {
        let Self {
            silence_ns,
            epoch_silence_ns,
            epoch_end,
            epochs,
            turn,
            failed_campaigns,
            was_paused,
            ..
        } = *self;
        out.put_all([silence_ns, epoch_silence_ns, epoch_end.0, epochs]);
        out.put_all([u64::from(turn), u64::from(failed_campaigns), u64::from(was_paused)]);
        out.put_option(self.suspected.map(|node| node.0));
        out.put_option(self.gone.map(|(node, _)| node.0));
        out.put_all([self.gone.map_or(0, |(_, term)| term.0), self.ignore_gone_until.0]);
    }

    /// Restores that state.
    pub(crate) fn from_image(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        Ok(Self {
            silence_ns: reader.word()?,
            epoch_silence_ns: reader.word()?,
            epoch_end: reader.time()?,
            epochs: reader.up_to("number of epochs", DECAY_EPOCHS)?,
            turn: reader.turn()?,
            failed_campaigns: u32::try_from(
                reader.up_to("number of campaigns", u64::from(u32::MAX))?,
            )
            .unwrap_or(u32::MAX),
            was_paused: reader.flag()?,
            suspected: reader.some_node()?,
            gone: {
                let node = reader.some_node()?;
                let term: Term = reader.term()?;
                node.map(|node| (node, term))
            },
            ignore_gone_until: reader.time()?,
        })
    }
}

impl Ballot {
    /// Writes out the votes received so far.
    pub(crate) fn image(&self, out: &mut impl Sink) {
        out.put(self.votes.len() as u64);
        for (node, granted) in &self.votes {
            out.put_all([node.0, u64::from(*granted)]);
        }
    }

    /// Restores the votes.
    pub(crate) fn from_image(reader: &mut Reader<'_>) -> Result<Self, RecordError> {
        let count = reader.count("number of votes")?;
        let votes = reader.list(count, |reader| Ok((reader.node()?, reader.flag()?)))?;
        Ok(Self { votes })
    }
}
