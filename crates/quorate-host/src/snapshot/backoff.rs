//! When a member gets its next snapshot: the more of them failed, one after another, the later. A receiver whose disk is full would
//! otherwise keep the link full as well, and read the whole state of its leader again and again.

use std::{collections::BTreeMap, time::Duration};

use quorate_raft::{Mono, NodeId};

use crate::env::nanoseconds;

/// The first pause, before the third attempt; each is twice as long as the one before.
const DELAY: Duration = Duration::from_secs(1);
/// The longest one.
const DELAY_MAX: Duration = Duration::from_secs(30);

/// The receivers whose last snapshot failed: as many as there are members.
#[derive(Debug, Default)]
pub(crate) struct Backoff(BTreeMap<NodeId, Delay>);

#[derive(Debug)]
struct Delay {
    ends_at: Mono,
    /// How long the next one lasts.
    next_ns: u64,
    /// A snapshot was ordered meanwhile.
    is_ordered: bool,
}

impl Backoff {
    /// Whether a snapshot that is ordered may begin at once. Otherwise [`Backoff::take_due`] names its receiver later.
    pub(crate) fn pass(&mut self, now: Mono, to: NodeId) -> bool {
        let Some(pause) = self.0.get_mut(&to) else { return true };
        pause.is_ordered = pause.ends_at > now;
        !pause.is_ordered
    }

    /// Who may get what was ordered in a pause that is over. The node is to order it again: by then it may not be needed any more, and
    /// what of the log was kept for it may be gone.
    pub(crate) fn take_due(&mut self, now: Mono) -> Vec<NodeId> {
        let over = self.0.iter_mut().filter(|(_, pause)| pause.ends_at <= now);
        over.filter_map(|(to, pause)| std::mem::take(&mut pause.is_ordered).then_some(*to))
            .collect()
    }

    /// Whether something waits for the end of a pause.
    pub(crate) fn have_orders(&self) -> bool {
        self.0.values().any(|pause| pause.is_ordered)
    }

    /// A snapshot was sent whole.
    pub(crate) fn sent(&mut self, to: NodeId) {
        self.0.remove(&to);
    }

    /// One was not. What fails once is followed by the next at once: its receiver may only have started again.
    pub(crate) fn failed(&mut self, now: Mono, to: NodeId) {
        let first = Delay { ends_at: now, next_ns: 0, is_ordered: false };
        let pause = self.0.entry(to).or_insert(first);
        pause.ends_at = now.after(pause.next_ns);
        pause.next_ns = (2 * pause.next_ns).clamp(nanoseconds(DELAY), nanoseconds(DELAY_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO: NodeId = NodeId(2);
    const SECOND: u64 = 1_000_000_000;

    /// It was once sent again at the next heartbeat, for ever.
    #[test]
    fn what_fails_again_and_again_is_sent_less_and_less_often() {
        let (mut backoff, mut begun) = (Backoff::default(), Vec::new());
        for second in 0..120 {
            let now = Mono(second * SECOND);
            let is_ordered = second == 0 || !backoff.take_due(now).is_empty();
            while is_ordered && backoff.pass(now, TO) {
                begun.push(second);
                backoff.failed(now, TO);
                // The node orders it again.
            }
        }
        assert_eq!(begun, [0, 0, 1, 3, 7, 15, 31, 61, 91]);
        assert!(backoff.have_orders());
        assert!(backoff.pass(Mono(121 * SECOND), TO));
        assert!(!backoff.have_orders(), "it is under way");
        backoff.sent(TO);
        assert!(backoff.pass(Mono(0), TO));
    }
}
