//! What peers sent to a group and this member did not take in: above all a leader whose log differs from what is committed here,
//! which it will send again for ever. A line comes at first and then now and then, with how often it happened meanwhile.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use quorate_node::Refused;
use quorate_raft::{Mono, NodeId, Reject};

use crate::env::{LinePace, nanoseconds};

/// What was refused is told as an error for this long: a leader sends it again far sooner.
const REFUSAL_LASTS: Duration = Duration::from_secs(10);

/// What peers sent and this member did not take in, the last of each: as many as there are peers.
#[derive(Debug, Default)]
pub(crate) struct Rejections(Mutex<BTreeMap<NodeId, Rejection>>);

#[derive(Clone, Copy, Debug)]
struct Rejection {
    why: Reject,
    last: Mono,
    /// Since the last line.
    count: u64,
    pace: LinePace,
}

impl Rejections {
    /// Notes one, and logs it when a line is due.
    pub(crate) fn note(&self, now: Mono, refused: Refused) {
        let Refused { from, why, .. } = refused;
        let mut all = self.0.lock();
        let first = Rejection { why, last: now, count: 0, pace: LinePace::default() };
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

    /// What of them lasts, for people.
    pub(crate) fn errors(&self, now: Mono) -> Vec<String> {
        let lasts = |refusal: &Rejection| now.since(refusal.last) <= nanoseconds(REFUSAL_LASTS);
        let all = self.0.lock();
        let lasting = all.iter().filter(|(_, refusal)| lasts(refusal));
        lasting.filter_map(|(from, refusal)| error(*from, refusal.why)).collect()
    }
}

/// How what a peer sends is told as an error; `None` for what says nothing of this member's or the cluster's data.
fn error(from: NodeId, why: Reject) -> Option<String> {
    let from = from.0;
    match why {
        Reject::Conflict { .. } => Some(format!(
            "this member's log conflicts with that of leader {from:x}: {why}; one of them has lost what it acknowledged (ctl endpoint invariants --cluster compares all)"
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
    fn a_conflict_is_an_error_for_as_long_as_its_leader_sends_it() {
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
    }
}
