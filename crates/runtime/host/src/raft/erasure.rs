//! Erases the first group's old entries from the log's files, in three stages.
//!
//! 1. The log is cut, once a checkpoint covers the entries. A leader first waits for the followers
//!    that are taking them, so that only one that is down or stuck will need a snapshot.
//! 2. The record of the cut becomes durable. Until then the log would copy the entries forward.
//! 3. The log loop replaces the files, a step with each write.

use std::time::Duration;

use quorate_node::ProposeError;
use quorate_raft::{Index, Mono, PeerView, ProgressState};

use super::RaftLoop;
use crate::{
    Error, datadir::SYSTEM_GROUP, env::nanoseconds, log::ErasureStep, oneshot::WakeBatch,
    requests::Waiter,
};

/// How often the progress of an erasure is checked.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);
/// Followers count as down after an election timeout of silence, or after this long.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// Followers that answer count as stuck if they take no entry for this long.
const STANDSTILL_MAX: Duration = Duration::from_secs(30);
/// An erasure fails if the log can't be cut for this long.
const CUT_WAIT_MAX: Duration = Duration::from_mins(10);

/// The erasure under way, and the one that all later requests share.
#[derive(Debug, Default)]
pub(super) struct Erasures {
    running: Option<(Request, Stage)>,
    next: Option<Request>,
    /// When [`RaftLoop::advance_erasure`] is due.
    pub(super) look_at: Option<Mono>,
}

#[derive(Debug, Default)]
struct Request {
    upto: Index,
    waiters: Vec<Waiter<()>>,
}

#[derive(Debug)]
enum Stage {
    Cutting(Laggards),
    /// Until this many of the group's records are durable.
    Recording(u64),
    Replacing,
}

/// What a leader has seen of the followers that lack the entries.
#[derive(Debug)]
struct Laggards {
    since: Mono,
    heard_at: Mono,
    moved_at: Mono,
    /// The sum of their match indexes.
    matched: u64,
}

impl Laggards {
    fn new(now: Mono) -> Self {
        Self { since: now, heard_at: now, moved_at: now, matched: 0 }
    }

    /// Whether `peers` are still worth waiting for.
    fn are_coming(
        &mut self,
        now: Mono,
        peers: impl Iterator<Item = PeerView>,
        silence: Duration,
    ) -> bool {
        let mut sum = None;
        for peer in peers {
            sum = Some(peer.match_index.0.wrapping_add(sum.unwrap_or(0)));
            if peer.recent_active {
                self.heard_at = now;
            }
            if peer.state == ProgressState::Snapshot {
                self.moved_at = now;
            }
        }
        let Some(sum) = sum else { return false };
        if std::mem::replace(&mut self.matched, sum) != sum {
            self.moved_at = now;
        }
        now.since(self.heard_at) < nanoseconds(silence)
            && now.since(self.moved_at) < nanoseconds(STANDSTILL_MAX)
    }
}

impl Erasures {
    pub(super) fn push(&mut self, now: Mono, upto: Index, waiter: Waiter<()>) {
        let next = self.next.get_or_insert_default();
        next.upto = next.upto.max(upto);
        next.waiters.retain(|waiter| !waiter.is_abandoned());
        next.waiters.push(waiter);
        self.look_at = Some(now);
    }

    /// Fails all requests, because the loop has ended.
    pub(super) fn end(&mut self, batch: &mut WakeBatch) {
        let Self { running, next, .. } = std::mem::take(self);
        let requests = running.map(|(request, _)| request).into_iter().chain(next);
        for waiter in requests.flat_map(|request| request.waiters) {
            waiter.give(Err(Error::Stopped), batch);
        }
    }
}

impl RaftLoop {
    /// Call it at the start of a round, when all of the node's records are staged.
    pub(super) fn advance_erasure(&mut self, now: Mono) {
        let Erasures { running, next, look_at } = &mut self.erasures;
        let begin = || Some((next.take()?, Stage::Cutting(Laggards::new(now))));
        let running = running.take().or_else(begin);
        *look_at = running.is_some().then(|| now.after(nanoseconds(LOOK_INTERVAL)));
        let Some((request, mut stage)) = running else { return };
        let Some(outcome) = self.advance_stage(now, request.upto, &mut stage) else {
            self.erasures.running = Some((request, stage));
            return;
        };
        self.log.erasure = None;
        let mut batch = WakeBatch::default();
        for waiter in request.waiters {
            waiter.give(outcome, &mut batch);
        }
    }

    /// Returns the outcome of the erasure, if it has ended.
    fn advance_stage(
        &mut self,
        now: Mono,
        upto: Index,
        stage: &mut Stage,
    ) -> Option<Result<(), Error>> {
        let (staged, durable) = self.log.counts(SYSTEM_GROUP);
        match stage {
            Stage::Cutting(laggards) => {
                let Some(view) = self.node.view(SYSTEM_GROUP) else {
                    return Some(Err(ProposeError::NoGroup.into()));
                };
                // A witness needs no entries.
                let lacks = |peer: &PeerView| peer.match_index < upto && !peer.node.is_witness();
                let silence = self.host.config.election_timeout.min(SILENCE_MAX);
                if view.compacted.index >= upto {
                    *stage = Stage::Recording(staged);
                } else if now.since(laggards.since) >= nanoseconds(CUT_WAIT_MAX) {
                    return Some(Err(ProposeError::Timeout.into()));
                } else if !laggards.are_coming(now, view.peers().filter(lacks), silence) {
                    self.note_active(Some(SYSTEM_GROUP));
                    self.node.cut_log(now, SYSTEM_GROUP, upto, &mut self.log, &mut self.effects);
                }
                None
            }
            Stage::Recording(needed) => {
                if durable >= *needed {
                    self.log.erasure = Some(ErasureStep::Begin);
                    *stage = Stage::Replacing;
                }
                None
            }
            Stage::Replacing => match self.log.erasure? {
                ErasureStep::Begin | ErasureStep::Continue => None,
                ErasureStep::Done => Some(Ok(())),
                ErasureStep::NoRoom => Some(Err(Error::Disk)),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::NodeId;

    use super::*;

    /// The seconds, up to 100, that a leader waits for a follower that is as `at` each second.
    fn waited(at: impl Fn(u64) -> (bool, u64, ProgressState)) -> usize {
        let mut laggards = Laggards::new(Mono(0));
        let is_awaited = |second: &u64| {
            let (recent_active, matched, state) = at(*second);
            let match_index = Index(matched);
            let next_index = match_index.next();
            let peer = PeerView { node: NodeId(2), state, match_index, next_index, recent_active };
            laggards.are_coming(Mono(second * 1_000_000_000), [peer].into_iter(), SILENCE_MAX)
        };
        (0..100).take_while(is_awaited).count()
    }

    #[test]
    fn a_cut_waits_only_for_followers_that_answer_and_advance() {
        assert_eq!(waited(|_| (false, 5, ProgressState::Snapshot)), 2);
        assert_eq!(waited(|_| (true, 5, ProgressState::Replicate)), 30);
        assert_eq!(waited(|_| (true, 5, ProgressState::Snapshot)), 100);
        assert_eq!(waited(|second| (second % 2 == 0, second, ProgressState::Replicate)), 100);
    }
}
