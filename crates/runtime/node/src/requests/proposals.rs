//! This node's own proposals, from their arrival until they are committed, answered, or provably
//! dead.
//!
//! A proposal is *queued* until it is *sent*: appended here when this node leads, or forwarded to
//! the leader. All sent ones are meant for one term. One term's log holds them in the order in
//! which they were sent, so the oldest is committed first. They are dead when an entry of a later
//! term is committed and they were not: logs never go back to an earlier term. Dead ones go to the
//! front of the queue and are sent again; until then nothing new is sent, which keeps the order of
//! arrival everywhere.
//!
//! Invariants
//! - `sent` and then `queue`, in this order, are sorted by arrival.
//! - `base <= acked <= transmitted <= base + sent.len()`, but for `acked` and `transmitted` below
//!   `base`, which mean `base`.
//! - the first `answered` of `sent` have their answer already and stay only because the leader may
//!   not have them: the numbering has no gaps.
//!
//! Nothing here survives the process: a client without an answer must retry.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_raft::{Mono, Term};

use crate::api::{Proposal, ProposeError, Scope};
use crate::peers::SendWindow;

#[derive(Clone, Debug)]
struct Waiting {
    proposal: Proposal,
    arrived: Mono,
    /// The leader rejected it. It is answered, but keeps its place because the numbering has no
    /// gaps.
    refused: bool,
}

impl Waiting {
    fn bytes(&self) -> u64 {
        self.proposal.payload.len() as u64
    }
}

/// The proposals of one group on this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Proposals {
    queue: VecDeque<Waiting>,
    sent: VecDeque<Waiting>,
    sent_term: Term,
    /// Number of the first of `sent`.
    base: u64,
    /// The leader has everything before this number.
    acked: u64,
    /// Everything before this number is in flight or acknowledged.
    transmitted: u64,
    /// Everything before this number was transmitted at least once.
    furthest: u64,
    /// The last gap that was resent, so that repeated reports of one gap cause one resend.
    filled_gap: Option<u64>,
    /// The next `Forward` is an empty one, which the leader answers with a gap if it lacks any.
    is_probe_due: bool,
    answered: usize,
    bytes: u64,
    resend_at: Option<Mono>,
    /// Limits the bytes in flight; `None` before the first forward.
    pace: Option<SendWindow>,
}

/// The initial and the smallest window for forwarded payload, in bytes. Acknowledgements grow it.
const WINDOW_BYTES: (u64, u64) = (1 << 20, 64 << 10);

/// The most payload in flight that a timeout resends at once, in bytes. More may be merely slow.
const BLIND_RESEND_BYTES_MAX: u64 = 64 << 10;

/// Receives the sequence number and error of each failed proposal.
pub(crate) type OnAnswer<'a> = &'a mut dyn FnMut(u64, ProposeError);

impl Proposals {
    /// An empty set that continues the numbering of `sent_term` at `sent`, after hibernation.
    pub(crate) fn resume(sent_term: Term, sent: u64) -> Self {
        let base = sent;
        let acked = sent;
        let transmitted = sent;
        let furthest = sent;
        Self { sent_term, base, acked, transmitted, furthest, ..Self::default() }
    }

    /// In which term the last ones were sent, and the number of the next.
    pub(crate) fn numbers(&self) -> (Term, u64) {
        (self.sent_term, self.end())
    }

    /// The number of tracked proposals.
    pub(crate) fn len(&self) -> usize {
        self.queue.len() + self.sent.len()
    }

    /// Their payload, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Queues a proposal.
    pub(crate) fn push(&mut self, proposal: Proposal, now: Mono) {
        let waiting = Waiting { proposal, arrived: now, refused: false };
        self.bytes += waiting.bytes();
        self.queue.push_back(waiting);
    }

    /// Whether new ones may be sent in `term`: none of an earlier term may still be committed.
    pub(crate) fn may_send_in(&self, term: Term) -> bool {
        self.sent.is_empty() || self.sent_term == term
    }

    /// The queued payloads, oldest first.
    pub(crate) fn queued(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.queue.iter().map(|waiting| &waiting.proposal.payload)
    }

    /// Marks the first `count` queued proposals as appended to this node's log in `term`.
    pub(crate) fn appended(&mut self, count: usize, term: Term) {
        self.move_to_sent(count, term);
        self.acked = self.end();
        self.transmitted = self.acked;
    }

    /// Marks queued proposals for forwarding in `term`, while fewer than `entries_max` and
    /// `bytes_max` are sent.
    pub(crate) fn admit(&mut self, term: Term, entries_max: usize, bytes_max: u64) {
        if self.queue.is_empty() {
            return self.move_to_sent(0, term);
        }
        let mut bytes: u64 = self.sent.iter().map(Waiting::bytes).sum();
        let room = entries_max.saturating_sub(self.sent.len());
        let fitting = self.queue.iter().take(room).take_while(|waiting| {
            let fits = bytes < bytes_max;
            bytes += waiting.bytes();
            fits
        });
        let count = fitting.count();
        self.move_to_sent(count, term);
    }

    /// The next `Forward`: the number of its first proposal, and up to `bytes_max` bytes of
    /// proposals, or none in a probe. `None` while the send window is full.
    pub(crate) fn transmit(
        &mut self,
        now: Mono,
        entries_max: usize,
        bytes_max: u64,
    ) -> Option<(u64, Vec<Bytes>)> {
        let number = self.transmitted.max(self.base);
        if self.is_probe_due {
            self.is_probe_due = false;
            return Some((number, Vec::new()));
        }
        let window = self.pace.as_ref().map_or(u64::MAX, SendWindow::window);
        if self.bytes_on_the_way(number) >= window {
            return None;
        }
        let skip = usize::try_from(number - self.base).ok()?;
        let mut bytes = 0;
        let next = self.sent.iter().skip(skip).take(entries_max).enumerate();
        let fitting = next.take_while(|(nth, waiting)| {
            bytes += waiting.bytes();
            *nth == 0 || bytes <= bytes_max
        });
        let proposals: Vec<_> =
            fitting.map(|(_, waiting)| waiting.proposal.payload.clone()).collect();
        self.transmitted = number + proposals.len() as u64;
        if self.transmitted > self.furthest
            && let Some(pace) = &mut self.pace
        {
            pace.sent(now, self.transmitted);
            self.furthest = self.transmitted;
        }
        (!proposals.is_empty()).then_some((number, proposals))
    }

    /// Whether the leader may lack a forwarded proposal.
    pub(crate) fn is_unacked(&self) -> bool {
        self.acked.max(self.base) < self.end()
    }

    /// When to resend the unacknowledged proposals.
    pub(crate) fn resend_at(&self) -> Option<Mono> {
        self.resend_at.filter(|_| self.is_unacked())
    }

    /// Starts the retransmission timer, for at least `least_ns`.
    pub(crate) fn expect_ack(&mut self, now: Mono, least_ns: u64, window_bytes_max: u64) {
        let bounds = (WINDOW_BYTES.1.min(window_bytes_max), window_bytes_max);
        let first = WINDOW_BYTES.0.min(window_bytes_max);
        let pace = self.pace.get_or_insert_with(|| SendWindow::new(first, bounds, least_ns));
        self.resend_at = Some(now.after(pace.wait_ns()));
    }

    /// Handles a retransmission timeout: shrinks the window, and resends the unacknowledged
    /// proposals if they are small. On a thin link, copies of large ones would delay all later
    /// proposals, so a probe follows them and finds out whether they were lost.
    pub(crate) fn take_for_lost(&mut self, now: Mono) {
        if self.bytes_on_the_way(self.transmitted) > BLIND_RESEND_BYTES_MAX {
            self.is_probe_due = true;
            self.filled_gap = None;
        } else {
            self.rewind();
        }
        if let Some(pace) = &mut self.pace {
            pace.lost();
            self.resend_at = Some(now.after(pace.wait_ns()));
        }
    }

    /// The unacknowledged payload in flight before `end`, in bytes.
    fn bytes_on_the_way(&self, end: u64) -> u64 {
        let place = |number: u64| usize::try_from(number.saturating_sub(self.base)).unwrap_or(0);
        let from = place(self.acked);
        let to = place(end).min(self.sent.len());
        self.sent.range(from.min(to)..to).map(Waiting::bytes).sum()
    }

    /// Marks the unacknowledged proposals for retransmission.
    pub(crate) fn rewind(&mut self) {
        self.transmitted = self.acked;
        self.filled_gap = None;
    }

    /// Records that the leader of `term` has everything before `next`. Returns whether a resend is
    /// needed.
    pub(crate) fn ack(&mut self, now: Mono, term: Term, next: u64, gap: bool) -> bool {
        if term != self.sent_term || next > self.end() {
            return false;
        }
        let fill = gap && self.filled_gap != Some(next) && next >= self.acked;
        if next > self.acked
            && let Some(pace) = &mut self.pace
        {
            pace.acked(now, next);
            self.resend_at = Some(now.after(pace.wait_ns()));
        }
        self.acked = self.acked.max(next);
        if fill {
            self.transmitted = self.acked;
            self.filled_gap = Some(next);
        }
        self.trim();
        fill
    }

    /// Fails the proposal with this number, which the leader of `term` will never append.
    pub(crate) fn refused(&mut self, term: Term, number: u64, answer: OnAnswer<'_>) {
        let place = number.checked_sub(self.base).filter(|_| term == self.sent_term);
        let place = place.and_then(|place| usize::try_from(place).ok());
        let was_answered = place.is_none_or(|place| place < self.answered);
        let waiting = place.and_then(|place| self.sent.get_mut(place));
        if let Some(waiting) = waiting.filter(|waiting| !waiting.refused && !was_answered) {
            waiting.refused = true;
            answer(waiting.proposal.sequence, ProposeError::Refused);
        }
        self.trim();
    }

    /// Records that an entry of this node is committed in `term`; the state machine will answer it.
    /// Proposals sent before it were committed before it, and are still here only if a snapshot
    /// contained them.
    pub(crate) fn committed(&mut self, term: Term, sequence: u64) {
        let is_it = |waiting: &Waiting| waiting.proposal.sequence == sequence;
        if term == self.sent_term
            && let Some(position) = self.sent.iter().position(is_it)
        {
            for _ in 0..=position {
                self.pop_sent();
            }
            self.trim();
        }
    }

    /// Records that an entry of `term` is committed, which proves all proposals sent in an earlier
    /// term dead.
    pub(crate) fn bury(&mut self, term: Term, answer: OnAnswer<'_>) {
        if term <= self.sent_term || self.sent.is_empty() {
            return;
        }
        while self.answered > 0 {
            self.pop_sent();
        }
        while let Some(waiting) = self.sent.pop_back() {
            if waiting.refused {
                self.bytes -= waiting.bytes();
                continue;
            }
            match waiting.proposal.scope {
                Scope::Anywhere => self.queue.push_front(waiting),
                Scope::LeaderOf(_) => {
                    self.bytes -= waiting.bytes();
                    answer(waiting.proposal.sequence, ProposeError::NotLeader);
                }
            }
        }
    }

    /// Fails the proposals sent up to `term`: an installed snapshot ends in that term, and may or
    /// may not contain them.
    pub(crate) fn supersede(&mut self, term: Term, answer: OnAnswer<'_>) {
        if term >= self.sent_term {
            let open = self.sent.range(self.answered.min(self.sent.len())..);
            for waiting in open.filter(|waiting| !waiting.refused) {
                answer(waiting.proposal.sequence, ProposeError::Superseded);
            }
            self.answered = self.sent.len();
            self.trim();
        }
    }

    /// Fails the queued proposals that are bound to a leadership other than `leads`.
    pub(crate) fn unbind(&mut self, leads: Option<Term>, answer: OnAnswer<'_>) {
        let bytes = &mut self.bytes;
        self.queue.retain(|waiting| match waiting.proposal.scope {
            Scope::LeaderOf(term) if Some(term) != leads => {
                *bytes -= waiting.bytes();
                answer(waiting.proposal.sequence, ProposeError::NotLeader);
                false
            }
            Scope::LeaderOf(_) | Scope::Anywhere => true,
        });
    }

    /// Fails all queued proposals with `error`.
    pub(crate) fn refuse(&mut self, error: ProposeError, answer: OnAnswer<'_>) {
        for waiting in self.queue.drain(..) {
            self.bytes -= waiting.bytes();
            answer(waiting.proposal.sequence, error);
        }
    }

    /// Fails the proposals that arrived at or before `limit`; `leaderless` selects the error.
    pub(crate) fn expire(&mut self, limit: Mono, leaderless: bool, answer: OnAnswer<'_>) {
        let (queued, sent) = if leaderless {
            (ProposeError::NoLeader, ProposeError::LeaderLost)
        } else {
            (ProposeError::Timeout, ProposeError::Timeout)
        };
        self.give_up(limit, queued, sent, answer);
    }

    /// Fails all proposals, because the group leaves this node.
    pub(crate) fn close(&mut self, answer: OnAnswer<'_>) {
        self.give_up(Mono(u64::MAX), ProposeError::NoGroup, ProposeError::GroupRemoved, answer);
    }

    /// Fails the proposals that arrived at or before `limit`, with one error for queued ones and
    /// another for those that may be in a log.
    fn give_up(
        &mut self,
        limit: Mono,
        queued: ProposeError,
        sent: ProposeError,
        answer: OnAnswer<'_>,
    ) {
        while let Some(waiting) = self.sent.get(self.answered).filter(|one| one.arrived <= limit) {
            if !waiting.refused {
                answer(waiting.proposal.sequence, sent);
            }
            self.answered += 1;
        }
        self.trim();
        while self.queue.front().is_some_and(|one| one.arrived <= limit) {
            let Some(waiting) = self.queue.pop_front() else { return };
            self.bytes -= waiting.bytes();
            answer(waiting.proposal.sequence, queued);
        }
    }

    /// When the oldest unanswered proposal arrived.
    pub(crate) fn oldest(&self) -> Option<Mono> {
        let oldest = self.sent.get(self.answered).or_else(|| self.queue.front());
        oldest.map(|waiting| waiting.arrived)
    }

    fn end(&self) -> u64 {
        self.base + self.sent.len() as u64
    }

    fn move_to_sent(&mut self, count: usize, term: Term) {
        if self.sent.is_empty() && self.sent_term != term {
            self.sent_term = term;
            self.forget_numbers();
        }
        self.sent.extend(self.queue.drain(..count.min(self.queue.len())));
    }

    fn forget_numbers(&mut self) {
        (self.base, self.acked, self.transmitted, self.furthest) = (0, 0, 0, 0);
        self.filled_gap = None;
        self.is_probe_due = false;
        self.resend_at = None;
        self.pace = None;
    }

    fn pop_sent(&mut self) {
        if let Some(waiting) = self.sent.pop_front() {
            self.bytes -= waiting.bytes();
            self.base += 1;
            self.answered = self.answered.saturating_sub(1);
        }
    }

    /// Drops proposals that are both answered and acknowledged.
    fn trim(&mut self) {
        let is_over = |first: &Waiting, answered| answered > 0 || first.refused;
        while self.base < self.acked
            && self.sent.front().is_some_and(|first| is_over(first, self.answered))
        {
            self.pop_sent();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANYWHERE: Scope = Scope::Anywhere;
    const NOW: Mono = Mono(0);

    fn filled(sequences: std::ops::Range<u64>) -> Proposals {
        let mut proposals = Proposals::default();
        for sequence in sequences {
            push(&mut proposals, sequence, ANYWHERE);
        }
        proposals
    }

    fn push(proposals: &mut Proposals, sequence: u64, scope: Scope) {
        let payload = Bytes::from(vec![u8::try_from(sequence).unwrap()]);
        proposals.push(Proposal { sequence, payload, scope }, Mono(sequence * 10));
    }

    fn transmitted(proposals: &mut Proposals) -> Option<(u64, Vec<u8>)> {
        let (number, payloads) = proposals.transmit(NOW, 100, 100)?;
        Some((number, payloads.iter().map(|payload| payload[0]).collect()))
    }

    fn queued(proposals: &Proposals) -> Vec<u8> {
        proposals.queued().map(|payload| payload[0]).collect()
    }

    fn answers(act: impl FnOnce(OnAnswer<'_>)) -> Vec<(u64, ProposeError)> {
        let mut all = Vec::new();
        act(&mut |sequence, error| all.push((sequence, error)));
        all
    }

    #[test]
    fn large_forward_is_resent_only_after_a_probe_finds_a_gap() {
        for (bytes, is_probed) in [(64 << 10, false), ((64 << 10) + 1, true)] {
            let mut proposals = Proposals::default();
            let payload = Bytes::from(vec![7; bytes]);
            proposals.push(Proposal { sequence: 1, payload, scope: ANYWHERE }, NOW);
            proposals.admit(Term(2), 1, 1);
            assert_eq!(transmitted(&mut proposals), Some((0, vec![7])));
            // The resend may be lost too.
            for _ in 0..2 {
                proposals.take_for_lost(NOW);
                if is_probed {
                    assert_eq!(transmitted(&mut proposals), Some((1, vec![])));
                    assert_eq!(transmitted(&mut proposals), None);
                    proposals.ack(NOW, Term(2), 0, true);
                }
                assert_eq!(transmitted(&mut proposals), Some((0, vec![7])));
            }
        }
    }

    #[test]
    fn forwards_each_once_until_a_gap_is_reported() {
        let mut proposals = filled(1..5);
        proposals.admit(Term(2), 3, 100);
        assert_eq!(transmitted(&mut proposals), Some((0, vec![1, 2, 3])));
        assert_eq!(transmitted(&mut proposals), None);
        proposals.ack(NOW, Term(2), 1, false);
        proposals.admit(Term(2), 100, 100);
        assert_eq!(transmitted(&mut proposals), Some((3, vec![4])));
        assert!(proposals.ack(NOW, Term(2), 1, true));
        assert!(!proposals.ack(NOW, Term(2), 1, true), "one gap is filled once");
        assert_eq!(transmitted(&mut proposals), Some((1, vec![2, 3, 4])));
        proposals.rewind();
        assert_eq!(transmitted(&mut proposals), Some((1, vec![2, 3, 4])));
        proposals.ack(NOW, Term(2), 4, false);
        assert!(!proposals.is_unacked());
    }

    #[test]
    fn what_a_slow_link_does_not_acknowledge_is_sent_again_later_and_less_at_a_time() {
        let mut proposals = Proposals::default();
        for sequence in 0..100 {
            let payload = Bytes::from(vec![7; 100 << 10]);
            proposals.push(Proposal { sequence, payload, scope: ANYWHERE }, NOW);
        }
        proposals.admit(Term(2), 1_000, 16 << 20);
        proposals.expect_ack(NOW, 200, 16 << 20);
        let sent = |proposals: &mut Proposals| {
            let messages = std::iter::from_fn(|| proposals.transmit(NOW, 1, 1 << 20));
            messages.count()
        };
        assert_eq!(sent(&mut proposals), 11, "a mebibyte at first, and not all ten");
        for (at, again, next) in [(200, 6, 600), (600, 3, 1_400), (1_400, 2, 3_000)] {
            assert_eq!(proposals.resend_at(), Some(Mono(at)));
            proposals.take_for_lost(Mono(at));
            assert_eq!(sent(&mut proposals), 1, "a probe");
            proposals.ack(Mono(at), Term(2), 0, true);
            assert_eq!((sent(&mut proposals), proposals.resend_at()), (again, Some(Mono(next))));
        }
        proposals.ack(Mono(2_000), Term(2), 2, false);
        assert_eq!(proposals.resend_at(), Some(Mono(3_600)));
        assert_eq!(sent(&mut proposals), 2);
    }

    #[test]
    fn acks_of_another_term_or_beyond_the_end_mean_nothing() {
        let mut proposals = filled(1..3);
        proposals.admit(Term(2), 100, 100);
        transmitted(&mut proposals);
        assert!(!proposals.ack(NOW, Term(3), 0, true));
        assert!(!proposals.ack(NOW, Term(2), 9, true));
        assert!(proposals.is_unacked());
    }

    #[test]
    fn committed_ones_leave_and_dead_ones_are_queued_first() {
        let mut proposals = filled(1..6);
        proposals.appended(4, Term(2));
        proposals.committed(Term(2), 1);
        proposals.committed(Term(2), 77);
        assert_eq!(answers(|answer| proposals.bury(Term(2), answer)), []);
        assert!(!proposals.may_send_in(Term(3)));
        assert_eq!(answers(|answer| proposals.bury(Term(3), answer)), []);
        assert!(proposals.may_send_in(Term(3)));
        assert_eq!(queued(&proposals), [2, 3, 4, 5]);
        assert_eq!((proposals.len(), proposals.bytes()), (4, 4));
        proposals.admit(Term(3), 100, 100);
        assert_eq!(transmitted(&mut proposals), Some((0, vec![2, 3, 4, 5])));
    }

    #[test]
    fn bound_ones_end_with_their_leadership() {
        let mut proposals = Proposals::default();
        push(&mut proposals, 1, Scope::LeaderOf(Term(2)));
        push(&mut proposals, 2, Scope::LeaderOf(Term(2)));
        push(&mut proposals, 3, ANYWHERE);
        assert_eq!(answers(|answer| proposals.unbind(Some(Term(2)), answer)), []);
        proposals.appended(1, Term(2));
        let unbound = answers(|answer| proposals.unbind(None, answer));
        assert_eq!(unbound, [(2, ProposeError::NotLeader)]);
        let dead = answers(|answer| proposals.bury(Term(3), answer));
        assert_eq!(dead, [(1, ProposeError::NotLeader)]);
        assert_eq!((queued(&proposals), proposals.bytes()), (vec![3], 1));
    }

    #[test]
    fn an_answered_one_stays_in_its_place_until_the_leader_has_it() {
        let mut proposals = filled(1..5);
        proposals.admit(Term(2), 2, 100);
        transmitted(&mut proposals);
        let expired = answers(|answer| proposals.expire(Mono(10), false, answer));
        assert_eq!(expired, [(1, ProposeError::Timeout)]);
        assert_eq!(proposals.oldest(), Some(Mono(20)));
        proposals.rewind();
        assert_eq!(transmitted(&mut proposals), Some((0, vec![1, 2])));
        proposals.ack(NOW, Term(2), 2, false);
        assert_eq!(proposals.len(), 3);
        let expired = answers(|answer| proposals.expire(Mono(30), true, answer));
        assert_eq!(expired, [(2, ProposeError::LeaderLost), (3, ProposeError::NoLeader)]);
        assert_eq!((proposals.len(), proposals.bytes()), (1, 1));
        proposals.admit(Term(2), 100, 100);
        assert_eq!(transmitted(&mut proposals), Some((2, vec![4])));
    }

    #[test]
    fn a_refused_one_is_answered_once_and_leaves_with_those_before_it() {
        let mut proposals = filled(1..4);
        proposals.admit(Term(2), 100, 100);
        transmitted(&mut proposals);
        proposals.ack(Mono(0), Term(2), 3, false);
        assert_eq!(answers(|answer| proposals.refused(Term(3), 1, answer)), []);
        let refused = answers(|answer| proposals.refused(Term(2), 1, answer));
        assert_eq!(refused, [(2, ProposeError::Refused)]);
        assert_eq!(answers(|answer| proposals.refused(Term(2), 1, answer)), []);
        assert_eq!(answers(|answer| proposals.refused(Term(2), 9, answer)), []);
        proposals.committed(Term(2), 1);
        assert_eq!((proposals.len(), proposals.bytes()), (1, 1), "only the last is left");
        answers(|answer| proposals.bury(Term(3), answer));
        assert_eq!(queued(&proposals), [3]);
    }

    #[test]
    fn a_refused_one_is_not_sent_to_the_next_leader() {
        let mut proposals = filled(1..4);
        proposals.admit(Term(2), 100, 100);
        answers(|answer| proposals.refused(Term(2), 0, answer));
        assert_eq!(answers(|answer| proposals.expire(Mono(10), true, answer)), []);
        answers(|answer| proposals.bury(Term(3), answer));
        assert_eq!((queued(&proposals), proposals.bytes()), (vec![2, 3], 2));
    }

    #[test]
    fn the_dead_do_not_rise_twice() {
        let mut proposals = filled(1..4);
        proposals.admit(Term(2), 100, 100);
        answers(|answer| proposals.expire(Mono(10), false, answer));
        answers(|answer| proposals.bury(Term(3), answer));
        assert_eq!(queued(&proposals), [2, 3]);
    }

    #[test]
    fn a_snapshot_leaves_the_outcome_open() {
        let mut proposals = filled(1..3);
        proposals.appended(1, Term(4));
        assert_eq!(answers(|answer| proposals.supersede(Term(3), answer)), []);
        let superseded = answers(|answer| proposals.supersede(Term(4), answer));
        assert_eq!(superseded, [(1, ProposeError::Superseded)]);
        assert_eq!(queued(&proposals), [2]);
    }

    #[test]
    fn one_that_a_snapshot_holds_does_not_stand_before_later_ones() {
        let mut proposals = filled(1..3);
        proposals.admit(Term(4), 1, 100);
        transmitted(&mut proposals);
        answers(|answer| proposals.supersede(Term(4), answer));
        proposals.admit(Term(4), 100, 100);
        assert_eq!(transmitted(&mut proposals), Some((1, vec![2])));
        proposals.committed(Term(4), 2);
        assert_eq!((proposals.len(), proposals.bytes()), (0, 0));
        answers(|answer| proposals.bury(Term(5), answer));
        assert_eq!(queued(&proposals), []);
    }
}
