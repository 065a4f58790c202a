//! Proposals that other nodes forwarded to this leader.
//!
//! Each sender numbers its proposals within one (incarnation, term) from 0 without gaps. The leader
//! accepts only the number that it expects next: it skips duplicates, and drops proposals after a
//! gap until they are resent (go-back-N). The queue is cleared when the term changes, since a
//! proposal may be appended only in the term that it was sent for.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_raft::{NodeId, Term};

/// The most sender incarnations that a leader tracks in one term. Proposals of further ones are
/// dropped.
const SENDERS_MAX: usize = 4_096;

/// The forwarded proposals that a leader has accepted and not yet appended.
#[derive(Clone, Debug, Default)]
pub(crate) struct ForwardedQueue {
    term: Term,
    expected: BTreeMap<(NodeId, u64), u64>,
    queue: VecDeque<Bytes>,
    /// The payload bytes in the queue.
    bytes: u64,
}

/// The queue's limits. An empty queue accepts one proposal of any size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Capacity {
    pub(crate) proposals: u64,
    pub(crate) bytes: u64,
}

/// The acknowledgement for the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Taken {
    pub(crate) next: u64,
    pub(crate) gap: bool,
}

impl ForwardedQueue {
    /// Enters `term`, dropping the state of any other term.
    pub(crate) fn enter(&mut self, term: Term) {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }
    }

    /// Takes the senders' sequence numbers for hibernation; `None` if there are no senders.
    pub(crate) fn take_senders(&mut self) -> Option<Box<Self>> {
        (!self.expected.is_empty()).then(|| Box::new(std::mem::take(self)))
    }

    /// Accepts the new proposals that fit. `None` stands for a rejected proposal, which uses up its
    /// number and is not queued.
    pub(crate) fn take(
        &mut self,
        sender: (NodeId, u64),
        number: u64,
        proposals: Vec<Option<Bytes>>,
        room: Capacity,
    ) -> Taken {
        let known = self.expected.contains_key(&sender);
        if !known && self.expected.len() >= SENDERS_MAX {
            return Taken { next: 0, gap: false };
        }
        let next = self.expected.entry(sender).or_insert(0);
        if number > *next {
            return Taken { next: *next, gap: true };
        }
        let skip = usize::try_from(*next - number).unwrap_or(usize::MAX);
        for proposal in proposals.into_iter().skip(skip) {
            let bytes =
                self.bytes.saturating_add(proposal.as_ref().map_or(0, |one| one.len() as u64));
            let is_full = self.queue.len() as u64 >= room.proposals || bytes > room.bytes;
            if is_full && !self.queue.is_empty() {
                break;
            }
            self.bytes = bytes;
            self.queue.extend(proposal);
            *next += 1;
        }
        Taken { next: *next, gap: false }
    }

    /// The number of queued proposals.
    pub(crate) fn len(&self) -> usize {
        self.queue.len()
    }

    /// Their payload, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The queued proposals, oldest first.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = &Bytes> {
        self.queue.iter()
    }

    /// The number of queued proposals and their payload bytes.
    pub(crate) fn held(&self) -> (usize, u64) {
        (self.queue.len(), self.bytes)
    }

    /// Removes the first `count` proposals, which were appended.
    pub(crate) fn appended(&mut self, count: usize) {
        let gone = self.queue.drain(..count.min(self.queue.len()));
        self.bytes -= gone.map(|one| one.len() as u64).sum::<u64>();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENDER: (NodeId, u64) = (NodeId(2), 77);
    const ROOM: Capacity = Capacity { proposals: 100, bytes: 1 << 20 };

    /// A dot stands for a rejected proposal.
    fn proposals(names: &str) -> Vec<Option<Bytes>> {
        let proposal = |name| (name != b'.').then(|| Bytes::copy_from_slice(&[name]));
        names.bytes().map(proposal).collect()
    }

    fn held(inbox: &ForwardedQueue) -> String {
        inbox.waiting().map(|proposal| char::from(proposal[0])).collect()
    }

    #[test]
    fn takes_each_number_once_and_in_order() {
        let mut inbox = ForwardedQueue::default();
        inbox.enter(Term(3));
        let check = |inbox: &mut ForwardedQueue, number, names, next, gap| {
            let taken = inbox.take(SENDER, number, proposals(names), ROOM);
            assert_eq!(taken, Taken { next, gap }, "number {number}");
        };
        check(&mut inbox, 0, "ab", 2, false);
        check(&mut inbox, 3, "d", 2, true);
        check(&mut inbox, 0, "ab", 2, false);
        check(&mut inbox, 1, "bcd", 4, false);
        assert_eq!(held(&inbox), "abcd");
        inbox.appended(3);
        assert_eq!(inbox.held(), (1, 1), "their room is free again");
        check(&mut inbox, 0, "abcd", 4, false);
        assert_eq!(held(&inbox), "d");
    }

    #[test]
    fn a_refused_one_is_counted_and_not_held() {
        let mut inbox = ForwardedQueue::default();
        assert_eq!(inbox.take(SENDER, 0, proposals("a.b"), ROOM), Taken { next: 3, gap: false });
        assert_eq!(inbox.take(SENDER, 2, proposals("b."), ROOM), Taken { next: 4, gap: false });
        assert_eq!(held(&inbox), "ab");
    }

    #[test]
    fn stops_where_it_is_full_and_goes_on_later() {
        for room in [Capacity { proposals: 2, ..ROOM }, Capacity { bytes: 2, ..ROOM }] {
            let mut inbox = ForwardedQueue::default();
            assert_eq!(
                inbox.take(SENDER, 0, proposals("abc"), room),
                Taken { next: 2, gap: false }
            );
            inbox.appended(2);
            assert_eq!(inbox.take(SENDER, 2, proposals("c"), room), Taken { next: 3, gap: false });
            assert_eq!(held(&inbox), "c");
        }
    }

    /// With a limit by count alone, a peer could fill a leader's memory with 16,384 proposals of
    /// the largest size.
    #[test]
    fn one_larger_than_all_room_is_taken_alone() {
        let mut inbox = ForwardedQueue::default();
        let large = || Some(Bytes::from_static(b"larger"));
        let room = Capacity { bytes: 2, ..ROOM };
        let taken = inbox.take(SENDER, 0, vec![large(), large()], room);
        assert_eq!(taken, Taken { next: 1, gap: false });
    }

    #[test]
    fn a_new_term_and_a_new_incarnation_begin_at_zero() {
        let mut inbox = ForwardedQueue::default();
        inbox.enter(Term(3));
        inbox.take(SENDER, 0, proposals("ab"), ROOM);
        inbox.take((NodeId(2), 78), 0, proposals("x"), ROOM);
        assert_eq!(held(&inbox), "abx");
        inbox.enter(Term(4));
        assert_eq!(held(&inbox), "");
        assert_eq!(inbox.take(SENDER, 2, proposals("c"), ROOM), Taken { next: 0, gap: true });
    }

    #[test]
    fn only_so_many_senders_are_remembered() {
        let mut inbox = ForwardedQueue::default();
        let taken = |run| inbox.take((NodeId(2), run), 0, proposals("."), ROOM).next;
        assert_eq!((0..5_000).map(taken).sum::<u64>(), SENDERS_MAX as u64);
    }
}
