//! Peers' messages that a group rejected.
//!
//! The main case is a leader whose log conflicts with entries committed here; it resends them for
//! ever. The first rejection is logged at once, later ones periodically with their count.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::Duration,
};

use parking_lot::Mutex;
use quorate_node::Refused;
use quorate_raft::{Mono, NodeId, Reject};

use crate::env::{WarningThrottle, nanoseconds};

/// How long a rejection is reported as an error. A leader resends far sooner.
const REFUSAL_LASTS: Duration = Duration::from_secs(10);

/// The latest rejection for each peer.
#[derive(Debug, Default)]
pub(crate) struct Rejections {
    latest: Mutex<BTreeMap<NodeId, Rejection>>,
    /// A conflict outlasts its leader, since the two histories stay different.
    conflict: Mutex<Option<(NodeId, Reject)>>,
    /// Whether there is one, for each read.
    has_conflict: AtomicBool,
}

#[derive(Clone, Copy, Debug)]
struct Rejection {
    why: Reject,
    last: Mono,
    /// Rejections since the last log line.
    count: u64,
    pace: WarningThrottle,
}

impl Rejections {
    /// Records a rejection, and logs it if a line is due.
    pub(crate) fn note(&self, now: Mono, refused: Refused) {
        let Refused { from, why, .. } = refused;
        let mut all = self.latest.lock();
        let first = Rejection { why, last: now, count: 0, pace: WarningThrottle::default() };
        let refusal = all.entry(from).or_insert(first);
        (refusal.why, refusal.last) = (why, now);
        refusal.count += 1;
        if refusal.pace.is_due(now) {
            let count = std::mem::take(&mut refusal.count);
            drop(all);
            let peer = format!("{:x}", from.0);
            tracing::warn!(peer, %why, count, "a peer's messages are refused");
        }
    }

    /// Keeps a rejection that is a conflict, until [`Self::end_conflict`].
    pub(crate) fn keep_conflict(&self, refused: Refused) {
        if matches!(refused.why, Reject::Conflict { .. }) {
            *self.conflict.lock() = Some((refused.from, refused.why));
            self.has_conflict.store(true, SeqCst);
        }
    }

    /// A leader's snapshot has replaced the state and the log.
    pub(crate) fn end_conflict(&self) {
        *self.conflict.lock() = None;
        self.has_conflict.store(false, SeqCst);
    }

    pub(crate) fn has_conflict(&self) -> bool {
        self.has_conflict.load(SeqCst)
    }

    /// Describes the recent rejections and a kept conflict for operators.
    pub(crate) fn errors(&self, now: Mono) -> Vec<String> {
        let lasts = |refusal: &Rejection| now.since(refusal.last) <= nanoseconds(REFUSAL_LASTS);
        let all = self.latest.lock();
        let lasting = all.iter().filter(|(_, refusal)| lasts(refusal));
        let mut told: BTreeMap<_, _> = lasting.map(|(from, it)| (*from, it.why)).collect();
        told.extend(*self.conflict.lock());
        told.into_iter().filter_map(|(from, why)| error(from, why)).collect()
    }
}

/// The text for a rejection; `None` if it says nothing about this member's or the cluster's data.
fn error(from: NodeId, why: Reject) -> Option<String> {
    let from = from.0;
    match why {
        Reject::Conflict { .. } => Some(format!(
            "this member's log conflicts with that of leader {from:x}: {why}; a member has lost what it acknowledged, and this one may hold the only copy of the lost writes (ctl endpoint invariants --cluster compares all)"
        )),
        Reject::Malformed(_) => Some(format!("messages of peer {from:x} are refused: {why}")),
        // `Reject` may grow.
        Reject::NotLeader { .. }
        | Reject::WindowFull
        | Reject::Transferring
        | Reject::UnknownPeer(_)
        | Reject::Faulted
        | _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::{GroupId, Index, Term};

    use super::*;

    fn at(seconds: u64) -> Mono {
        Mono(seconds * 1_000_000_000)
    }

    #[test]
    fn conflict_is_reported_while_the_leader_resends_it() {
        let refusals = Rejections::default();
        let why = Reject::Conflict { index: Index(17), committed: Term(3), offered: Term(5) };
        let refused = Refused { group: GroupId(0), from: NodeId(0xab), why };
        for second in 100..130 {
            refusals.note(at(second), refused);
        }
        let errors = refusals.errors(at(135));
        assert_eq!(errors.len(), 1);
        let expected =
            "log conflicts with that of leader ab: entry 17 is committed here with term 3";
        assert!(errors[0].contains(expected), "{errors:?}");
        assert!(refusals.errors(at(140)).is_empty());
        refusals.keep_conflict(Refused { why: Reject::WindowFull, ..refused });
        assert!(!refusals.has_conflict());
        refusals.keep_conflict(refused);
        assert_eq!((refusals.has_conflict(), refusals.errors(at(140))), (true, errors));
        refusals.end_conflict();
        assert_eq!((refusals.has_conflict(), refusals.errors(at(140))), (false, Vec::new()));
    }
}
