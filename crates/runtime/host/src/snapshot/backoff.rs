//! Exponential backoff after failed snapshots. Without it, a receiver with a full disk would keep
//! the link busy and make its leader read the whole state again and again.

use std::{collections::BTreeMap, time::Duration};

use quorate_raft::{Mono, NodeId};

use crate::env::nanoseconds;

/// The first delay, before the third attempt. Each later one is twice as long.
const DELAY: Duration = Duration::from_secs(1);
/// The longest delay.
const DELAY_MAX: Duration = Duration::from_secs(30);

/// The receivers whose last snapshot failed: at most one entry per member.
#[derive(Debug, Default)]
pub(crate) struct Backoff(BTreeMap<NodeId, Delay>);

#[derive(Debug)]
struct Delay {
    ends_at: Mono,
    /// The length of the next delay.
    next_ns: u64,
    /// The node ordered a snapshot during the delay.
    is_ordered: bool,
}

impl Backoff {
    /// Whether an ordered snapshot may begin now. If not, [`Backoff::take_due`] returns its
    /// receiver later.
    pub(crate) fn pass(&mut self, now: Mono, to: NodeId) -> bool {
        let Some(pause) = self.0.get_mut(&to) else { return true };
        pause.is_ordered = pause.ends_at > now;
        !pause.is_ordered
    }

    /// The receivers whose delay has ended with an order pending. The node must order the snapshot
    /// again: it may be unnecessary by now, and the log that was kept for it may be gone.
    pub(crate) fn take_due(&mut self, now: Mono) -> Vec<NodeId> {
        let over = self.0.iter_mut().filter(|(_, pause)| pause.ends_at <= now);
        over.filter_map(|(to, pause)| std::mem::take(&mut pause.is_ordered).then_some(*to))
            .collect()
    }

    /// Whether an order waits for the end of a delay.
    pub(crate) fn have_orders(&self) -> bool {
        self.0.values().any(|pause| pause.is_ordered)
    }

    /// Resets the backoff after a successful transfer.
    pub(crate) fn sent(&mut self, to: NodeId) {
        self.0.remove(&to);
    }

    /// Records a failure. The first retry is immediate, since the receiver may just have restarted.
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

    #[test]
    fn failed_snapshots_back_off_exponentially() {
        let mut backoff = Backoff::default();
        let mut begun = Vec::new();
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
