//! A leader's knowledge of one peer's log: `matchIndex` and `nextIndex` of figure 2, and which
//! replies may move them (paper 5.3).
//!
//! The paper pairs each reply with its request. Here appends are pipelined (thesis 10.2.2), and
//! replies may be lost, repeated or reordered, so each reply is judged by the index that it names.
//! The states are named as in etcd's raft:
//!
//! | State | The leader sends | Until |
//! |---|---|---|
//! | *Probe* | one append at a time, to find where the logs match | a match: *Replicate* |
//! | *Replicate* | appends without waiting, within the window | a rejection or a loss: *Probe* |
//! | *Snapshot* | only heartbeats; the driver sends a snapshot | the driver's report: *Probe* |
//!
//! A peer enters *Snapshot* when the entry before `next_index` was compacted. It also leaves that
//! state, for *Replicate*, by acknowledging the start of the leader's log.
//!
//! Only `match_index` counts towards a commit, and only an acknowledgement raises it. `next_index`
//! is a guess, and a wrong one merely costs a round trip.
//!
//! Invariants: `match_index < next_index`; `match_index` never decreases in a term, unless the peer
//! reports that it lost acknowledged entries; the window is empty outside *Replicate*.

use crate::flow::Inflights;
use crate::{EntryId, Index, Mono, NodeId};

/// The replication state of one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressState {
    /// Looking for the point where the logs agree.
    Probe,
    /// Appends are pipelined: sent without waiting for replies.
    Replicate,
    /// Waiting for a snapshot to be sent and installed.
    Snapshot,
}

/// One peer, as its leader sees it.
#[derive(Clone, Debug)]
pub(crate) struct Progress {
    pub(crate) node: NodeId,
    pub(crate) state: ProgressState,
    /// The greatest index up to which the peer's log is known to be durable and equal to the
    /// leader's.
    pub(crate) match_index: Index,
    /// The next index to send.
    pub(crate) next_index: Index,
    /// *Probe* only: no probe is sent until a reply allows it, usually that to the last probe.
    pub(crate) paused: bool,
    /// An append was in flight when the last heartbeat was sent, and none has been acknowledged
    /// since. The next heartbeat reply triggers a retry.
    pub(crate) retry_due: bool,
    /// *Replicate* only: the appends that are not acknowledged yet.
    pub(crate) inflights: Inflights,
    /// Heard from since the last quorum check.
    pub(crate) recent_active: bool,
    /// The greatest commit index sent to the peer.
    pub(crate) commit_sent: Index,
    /// The greatest read round the peer acknowledged.
    pub(crate) round_acked: u64,
    /// The number of members that campaign before this peer; see `adaptive_timeout`.
    pub(crate) turn: u8,
    /// The peer has replied since the last heartbeat.
    pub(crate) has_replied: bool,
    /// The number of consecutive heartbeats at which the peer had not replied or was lagging. It is
    /// set to `u8::MAX` when the peer's process has ended.
    pub(crate) missed: u8,
}

/// After this many missed heartbeats a peer no longer keeps up, for the purposes of witness
/// replication.
const MISSED_MAX: u8 = 3;

/// The number of recent heartbeats for which a leader remembers its last log index.
pub(crate) const HEARTBEAT_HISTORY: usize = 8;

impl Progress {
    /// A new leader's initial progress for a peer. The leader's log ends just before `next_index`.
    pub(crate) fn new(node: NodeId, next_index: Index) -> Self {
        Self {
            node,
            state: ProgressState::Probe,
            match_index: Index(0),
            next_index,
            paused: false,
            retry_due: false,
            inflights: Inflights::default(),
            recent_active: false,
            commit_sent: Index(0),
            round_acked: 0,
            turn: 0,
            has_replied: false,
            // The peer has not been heard yet, so one missed heartbeat suffices.
            missed: MISSED_MAX - 1,
        }
    }

    /// Whether the peer holds everything sent to it, except what is in flight. A witness is sent
    /// less, and only has to reply.
    pub(crate) fn keeps_up(&self) -> bool {
        self.missed < MISSED_MAX
    }

    /// Whether the peer keeps up, or lags but replies. A peer that is gone has missed every
    /// heartbeat, though it may have replied since the last quorum check.
    pub(crate) fn seems_up(&self) -> bool {
        self.keeps_up() || (self.recent_active && self.missed < u8::MAX)
    }

    /// Updates `missed` at a heartbeat. `history` is the last log index at recent heartbeats. The
    /// peer is compared with the log of one round trip ago, or a little earlier, so a slow link
    /// does not count as lag.
    pub(crate) fn count_heartbeat(
        &mut self,
        history: &[Index; HEARTBEAT_HISTORY],
        interval_ns: u64,
    ) {
        let rtt_ns = self.inflights.window.rtt_ns().unwrap_or(0);
        let age = usize::try_from(rtt_ns / interval_ns.max(1)).unwrap_or(HEARTBEAT_HISTORY);
        let recent = history.get(age + 1).or(history.last()).copied().unwrap_or_default();
        let has_enough = self.node.is_witness() || self.match_index >= recent;
        let is_current = std::mem::take(&mut self.has_replied) && has_enough;
        self.missed = if is_current { 0 } else { self.missed.saturating_add(1) };
    }

    /// Records a reply to a message sent in this read round or later.
    pub(crate) fn heard(&mut self, round: u64) {
        self.recent_active = true;
        self.has_replied = true;
        self.round_acked = self.round_acked.max(round);
    }

    /// Handles an acknowledgement that the peer's log matches and is durable up to `index`.
    /// `compacted` is the last index compacted from the leader's log.
    pub(crate) fn matched(&mut self, index: Index, compacted: Index, now: Mono) {
        // A later reply has overtaken this one.
        if index < self.match_index {
            return;
        }
        self.match_index = index;
        self.retry_due = false;
        match self.state {
            ProgressState::Replicate => self.inflights.free_to(index, now),
            // The peer may hold more than it has acknowledged, so probe at the start of the log
            // before sending a snapshot. Probe only once: many older replies may still be in
            // flight.
            ProgressState::Probe if index < compacted => {
                if self.next_index <= compacted {
                    self.paused = false;
                    self.next_index = compacted.next();
                }
            }
            ProgressState::Probe => self.become_replicate(),
            ProgressState::Snapshot if index >= compacted => self.become_replicate(),
            ProgressState::Snapshot => {}
        }
        self.next_index = self.next_index.max(index.next());
    }

    /// Handles a rejected append at `prev`. `resume` finds the index to continue from. Returns
    /// `false` if the rejection is stale.
    pub(crate) fn rejected(&mut self, prev: Index, resume: impl FnOnce() -> Index) -> bool {
        // Acting on a stale rejection would discard the window and resend entries for nothing. A
        // rejection at or below the match index counts as stale, since the peer has acknowledged
        // that entry. If the peer's disk has lost it, a heartbeat reveals that, but only once the
        // commit index has passed the end of the peer's log.
        let stale = match self.state {
            ProgressState::Snapshot => true,
            // Only the reply to the current probe counts. When one pipelined append is lost, all
            // later ones are rejected, and each would otherwise restart the search.
            ProgressState::Probe => prev.next() != self.next_index || prev <= self.match_index,
            // An append at or after `next_index` was sent before the last rewind.
            ProgressState::Replicate => prev <= self.match_index || prev >= self.next_index,
        };
        if stale {
            return false;
        }
        self.become_probe();
        // Whatever the hint says, step back by at least one entry, so that the search ends, and
        // never into the part that is known to match.
        self.next_index = resume().min(prev).max(self.match_index.next());
        true
    }

    /// Handles a report that the peer's log ends at `last`. If that is below the match index,
    /// resets the progress and returns the old match index. `resume` finds the index to continue
    /// from.
    pub(crate) fn lost(&mut self, last: Index, resume: impl FnOnce() -> Index) -> Option<Index> {
        let acknowledged = self.match_index;
        if last >= acknowledged {
            return None;
        }
        // The earlier acknowledgements are void, so they are forgotten; one that is still in flight
        // can count again. The commit index itself stays.
        self.match_index = Index(0);
        self.become_probe();
        self.next_index = resume().max(Index(1));
        Some(acknowledged)
    }

    /// Restarts probing after the match index, because messages may have been lost.
    pub(crate) fn become_probe(&mut self) {
        self.state = ProgressState::Probe;
        // A commit index that was sent with a lost append must be sent again.
        self.commit_sent = self.commit_sent.min(self.match_index);
        self.inflights.clear();
        self.paused = false;
        self.retry_due = false;
        self.next_index = self.match_index.next();
    }

    /// Pauses after messages to the peer, and perhaps its replies, were lost. A usable reply to an
    /// append ends the pause, and so does the reply to the next periodic heartbeat.
    ///
    /// `compacted` is the last index compacted from the leader's log. The peer
    /// may hold that entry without the leader knowing, and needs a snapshot only if it does not.
    pub(crate) fn pause_until_reply(&mut self, compacted: Index) {
        self.become_probe();
        self.paused = true;
        self.next_index = self.next_index.max(compacted.next());
    }

    /// Records that a snapshot ending at `last` was sent (`None` if sending failed). Replication
    /// resumes at the reply to it or to a heartbeat.
    pub(crate) fn snapshot_sent(&mut self, last: Option<EntryId>, compacted: Index) {
        self.pause_until_reply(compacted);
        if let Some(last) = last {
            self.next_index = self.next_index.max(last.index.next());
        }
    }

    /// Enters *Snapshot*: the entries that the peer lacks were compacted.
    pub(crate) fn become_snapshot(&mut self) {
        self.become_probe();
        self.state = ProgressState::Snapshot;
    }

    /// Enters *Replicate*: the logs match up to `match_index`, so sending continues from there.
    fn become_replicate(&mut self) {
        self.state = ProgressState::Replicate;
        self.inflights.clear();
        self.paused = false;
        self.retry_due = false;
        self.next_index = self.match_index.next();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replicating(matched: u64, next: u64) -> Progress {
        let mut progress = Progress::new(NodeId(2), Index(matched + 1));
        progress.matched(Index(matched), Index(0), Mono(0));
        for index in matched + 1..next {
            progress.inflights.add(Index(index), 1, Mono(0));
            progress.next_index = Index(index + 1);
        }
        progress
    }

    /// etcd-io/raft#149: a stale rejection must not rewind below the match index.
    #[test]
    fn stale_rejection_does_not_rewind() {
        let mut progress = replicating(5, 9);
        assert!(!progress.rejected(Index(5), || Index(1)));
        assert!(!progress.rejected(Index(9), || Index(1)));
        assert_eq!((progress.state, progress.next_index), (ProgressState::Replicate, Index(9)));
    }

    #[test]
    fn rejection_never_rewinds_below_the_match() {
        let mut progress = replicating(5, 9);
        assert!(progress.rejected(Index(8), || Index(2)));
        assert_eq!((progress.state, progress.next_index), (ProgressState::Probe, Index(6)));
    }

    #[test]
    fn rejection_always_lowers_next_index() {
        let mut progress = Progress::new(NodeId(2), Index(9));
        assert!(progress.rejected(Index(8), || Index(100)));
        assert_eq!(progress.next_index, Index(8));
    }

    #[test]
    fn late_reply_does_not_lower_match() {
        let mut progress = replicating(5, 9);
        progress.matched(Index(7), Index(0), Mono(0));
        progress.matched(Index(6), Index(0), Mono(0));
        assert_eq!((progress.match_index, progress.next_index), (Index(7), Index(9)));
        assert_eq!(progress.inflights.len(), 1);
    }

    #[test]
    fn lost_entries_reset_the_match_index_once() {
        let mut progress = replicating(5, 9);
        assert_eq!(progress.lost(Index(5), || Index(6)), None);
        assert_eq!(progress.lost(Index(3), || Index(4)), Some(Index(5)));
        assert_eq!((progress.match_index, progress.next_index), (Index(0), Index(4)));
        assert_eq!(progress.lost(Index(3), || Index(4)), None);
    }

    /// The peer's replies were lost and the log was compacted past its match index. It must be
    /// probed before it is sent a snapshot.
    #[test]
    fn peer_is_probed_before_it_gets_a_snapshot() {
        let mut progress = replicating(5, 30);
        progress.pause_until_reply(Index(20));
        assert_eq!((progress.state, progress.next_index), (ProgressState::Probe, Index(21)));
        progress.matched(Index(29), Index(20), Mono(0));
        assert_eq!(progress.state, ProgressState::Replicate);
    }

    /// Late replies to earlier appends must not each resend the same megabyte.
    #[test]
    fn late_replies_do_not_repeat_the_probe() {
        let mut progress = replicating(5, 30);
        progress.pause_until_reply(Index(20));
        for index in 6..20 {
            progress.matched(Index(index), Index(20), Mono(0));
            assert!(progress.paused);
        }
        // The log was compacted further, so the earlier probe cannot be repeated.
        progress.matched(Index(20), Index(25), Mono(0));
        assert_eq!((progress.paused, progress.next_index), (false, Index(26)));
    }

    #[test]
    fn snapshot_ends_only_when_the_peer_reached_the_log() {
        let mut progress = replicating(5, 9);
        progress.become_snapshot();
        progress.matched(Index(6), Index(10), Mono(0));
        assert_eq!(progress.state, ProgressState::Snapshot);
        progress.matched(Index(10), Index(10), Mono(0));
        assert_eq!((progress.state, progress.next_index), (ProgressState::Replicate, Index(11)));
    }
}
