//! Delivering history to the watchers that are behind.
//!
//! The [index of keys](super::key_index) tells which changes concern them, and only those are
//! read. A poll passes the spans that the index has and that concern none, and then goes to storage
//! for one span: to scan it, to read from it, or both.

use std::sync::Arc;

use quorate_etcd_proto::etcdserverpb::WatchResponse;

use super::{
    ChangeId, History, WatchStream,
    batch::{Responses, header},
    key_index::{KeyIndex, KeySpan},
    watcher::Position,
};
use crate::{Budget, ReadError, RevisionEvents};

/// The minimum bytes of history that a poll reads, if available: events that a watcher's filters
/// drop do not consume its budget. Above this it reads no more than the budget, since the excess
/// would be read again.
const CATCH_UP_BYTES_MIN: usize = 16 << 10;
/// Up to this many watchers each look their keys up in a span. For more, each of its keys is
/// matched against the stream.
const LOOKUP_WATCHERS_MAX: usize = 16;
/// The cost of one such lookup, in steps of a [`Budget`].
const LOOKUP_STEPS: usize = 32;
/// Revisions are read whole unless they have this many times the wanted changes. Streams share
/// whole revisions, and a scan is cheaper than a seek for each change.
const SPARSE_RATIO: usize = 4;

/// The revisions that the watchers behind need next.
struct Run {
    revisions: Vec<Arc<RevisionEvents>>,
    /// No other revision up to this one concerns them.
    through: i64,
    /// The revisions have only the events of the watchers that are behind now.
    is_partial: bool,
}

impl Run {
    fn of_consecutive(revisions: Vec<Arc<RevisionEvents>>) -> Self {
        let through = revisions.last().map_or(0, |last| last.revision);
        Self { revisions, through, is_partial: false }
    }

    fn empty(through: i64) -> Self {
        Self { revisions: Vec::new(), through, is_partial: false }
    }
}

impl WatchStream {
    /// Delivers history to the watchers behind, until they are in step or the budget is spent.
    pub(super) fn catch_up<H: History + ?Sized>(
        &mut self,
        history: &H,
        index: &KeyIndex,
        responses: &mut Responses<'_, H>,
        budget_bytes: usize,
    ) -> Result<(), ReadError> {
        self.cancel_compacted(history.compact_revision(), responses);
        // A span may concern no watcher, so the bytes alone would not bound the work.
        let mut steps = Budget::new(self.limits.slice_steps.max(1));
        while responses.bytes < budget_bytes.max(1) && responses.excess.is_none() {
            if let Some(begun) = self.gathered_revision() {
                return self.deliver_large(history, responses, begun);
            }
            let Some((cursor, _)) = self.behind.first().copied() else { break };
            if cursor >= self.in_step_from {
                self.advance_behind(cursor);
                continue;
            }
            let run = if let Some(kept) = self.unfinished.take_if(|kept| kept.revision == cursor) {
                steps = Budget::new(0);
                Run::of_consecutive(vec![kept])
            } else if self.recent.first().is_some_and(|first| first.revision == cursor) {
                Run::of_consecutive(std::mem::take(&mut self.recent))
            } else if steps.is_spent() {
                break;
            } else if let Some(span) = index.get(cursor) {
                self.read_span(history, &span, &mut steps, budget_bytes)?
            } else {
                steps = Budget::new(0);
                match history.large_revision(cursor, self.limits.revision_changes_max)? {
                    Some(large) if large.revision == cursor => {
                        return self.deliver_large(history, responses, large);
                    }
                    Some(large) => Run::empty(large.revision - 1),
                    None => {
                        let span = index.scan(history, cursor, &self.limits)?;
                        self.read_span(history, &span, &mut steps, budget_bytes)?
                    }
                }
            };
            self.prefetch(history, responses, run.revisions.iter(), budget_bytes);
            let (through, goes_on) = self.deliver_run(responses, &run, budget_bytes)?;
            if through >= cursor {
                self.advance_behind(through + 1);
            }
            if through < cursor || !goes_on {
                break;
            }
        }
        Ok(())
    }

    /// Reads the first revisions of `span` that concern the watchers behind. A read spends all
    /// `steps`.
    fn read_span<H: History + ?Sized>(
        &self,
        history: &H,
        span: &KeySpan,
        steps: &mut Budget,
        budget_bytes: usize,
    ) -> Result<Run, ReadError> {
        let last = span.last.min(history.revision()).min(self.in_step_from - 1);
        let mut wanted = self.wanted_in(span, steps);
        wanted.retain(|id| id.revision <= last);
        if wanted.is_empty() {
            return Ok(Run::empty(last));
        }
        wanted.sort_unstable();
        wanted.dedup();
        *steps = Budget::new(0);
        let bytes_max = budget_bytes.max(CATCH_UP_BYTES_MIN).min(self.limits.pull_bytes_max);
        let mut numbers: Vec<_> = wanted.iter().map(|id| id.revision).collect();
        numbers.dedup();
        let is_partial = wanted.len() * SPARSE_RATIO <= numbers.len() * span.revision_changes;
        let revisions = if is_partial {
            history.changes(&wanted, bytes_max)?
        } else {
            history.revisions(&numbers, bytes_max)?
        };
        let through = numbers.get(revisions.len()).map_or(last, |next| next - 1);
        Ok(Run { revisions, through, is_partial })
    }

    /// The changes of `span` that a watcher behind may need, in any order. None is below the
    /// cursor of all those watchers.
    fn wanted_in(&self, span: &KeySpan, steps: &mut Budget) -> Vec<ChangeId> {
        let mut wanted = Vec::new();
        if self.behind.len() <= LOOKUP_WATCHERS_MAX {
            for watcher in self.behind.iter().filter_map(|(_, id)| self.watchers.get(id)) {
                steps.spend_steps(LOOKUP_STEPS);
                span.visit_set(&watcher.keys, |change| {
                    steps.spend_steps(1);
                    wanted.extend(Some(change).filter(|it| it.revision >= watcher.next));
                });
            }
            return wanted;
        }
        let cursor = self.behind.first().map_or(0, |(cursor, _)| *cursor);
        let mut matches = 0;
        span.visit_all(|key, change| {
            let revision = change.revision;
            steps.spend_steps(1);
            if revision < cursor {
                return;
            }
            // Beyond this limit, matching would cost more than reading what none wants.
            let mut is_wanted = matches > self.limits.revision_events_max;
            if !is_wanted {
                self.matching.visit(key, |id| {
                    matches += 1;
                    is_wanted = is_wanted
                        || self.watchers.get(&id).is_some_and(|watcher| {
                            watcher.position == Position::Behind && revision >= watcher.next
                        });
                });
            }
            wanted.extend(is_wanted.then_some(change));
        });
        // Passing the span moves the cursor of each.
        steps.spend_steps(matches + self.behind.len());
        wanted
    }

    /// Delivers revisions to the watchers behind, up to where they meet the stream and within the
    /// budget. Returns the last revision that all have had, and whether the poll may go on.
    fn deliver_run<H: History + ?Sized>(
        &mut self,
        responses: &mut Responses<'_, H>,
        run: &Run,
        budget_bytes: usize,
    ) -> Result<(i64, bool), ReadError> {
        let through = run.through.min(self.in_step_from - 1);
        for revision in run.revisions.iter().take_while(|entry| entry.revision <= through) {
            if !self.deliver(responses, revision, Position::Behind)? {
                // A watcher that is created before the next poll may need the other events.
                self.unfinished = (!run.is_partial).then(|| Arc::clone(revision));
                return Ok((revision.revision - 1, false));
            }
            if responses.bytes >= budget_bytes {
                return Ok((revision.revision, false));
            }
        }
        Ok((through, true))
    }

    /// Moves every watcher behind up to `next`, and those that met the stream into step.
    fn advance_behind(&mut self, next: i64) {
        let ahead = self.behind.split_off(&(next, i64::MIN));
        let moved = std::mem::replace(&mut self.behind, ahead);
        let arrived = next >= self.in_step_from;
        let here: Vec<i64> = if arrived {
            let later = self.behind.split_off(&(next + 1, i64::MIN));
            let exact = std::mem::replace(&mut self.behind, later);
            moved.into_iter().chain(exact).map(|(_, id)| id).collect()
        } else {
            moved.into_iter().map(|(_, id)| id).collect()
        };
        for id in here {
            let Some(watcher) = self.watchers.get_mut(&id) else { continue };
            watcher.next = next;
            if arrived {
                watcher.position = Position::InStep;
            } else {
                self.behind.insert((next, id));
            }
        }
    }

    /// Cancels the watchers whose history is compacted.
    fn cancel_compacted<H: History + ?Sized>(
        &mut self,
        compact_revision: i64,
        responses: &mut Responses<'_, H>,
    ) {
        while let Some((cursor, id)) = self.behind.first().copied() {
            if cursor >= compact_revision {
                break;
            }
            self.behind.pop_first();
            let Some(mut watcher) = self.watchers.remove(&id) else { continue };
            self.retire(id, &watcher);
            watcher.position = Position::Ended;
            let end = WatchResponse {
                header: Some(header(0)),
                watch_id: id,
                canceled: true,
                compact_revision,
                ..WatchResponse::default()
            };
            responses.push(end, &self.watchers);
            self.watchers.insert(id, watcher);
        }
    }
}
