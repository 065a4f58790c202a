//! Keeps a replica from replaying its group's log into another state than the group began with.
//!
//! A program may begin with data, and no entry holds that. So a replica takes a leader's first
//! entry only after the two have compared their initial states. Every log that has a first entry
//! therefore belongs to the state of the leader that wrote it. A later member whose state differs
//! gets a snapshot, and keeps a copy of its own. A founder that differs from the majority fails.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use bytes::Bytes;
use quorate_host::nanoseconds;
use quorate_node::PeerMessage;
use quorate_raft::{GroupId, Index, Message, Mono, NodeId, Term};

use super::{Group, Process, ReplicaPhase};
use crate::{
    FatalKind,
    codec::{Decoder, Encoder},
    command::DEPLOYS_VERSION,
    replicated::Fingerprint,
    snapshot::BASE_TERM,
    startup::PLAUSIBLE_MICROS,
};

/// The kinds of the service requests with a replica's initial state, and with the leader's answer.
pub(super) const QUESTION: u8 = 112;
pub(super) const ANSWER: u8 = 113;
/// A leader that can neither compare a state nor send its own waits this many election timeouts.
/// Then it needs that replica, and lets it replay the log as earlier releases do.
const UNCOMPARED_ELECTION_TIMEOUTS: u32 = 3;

/// The state with which a replica's state machine began in this run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Beginning {
    /// It has had no state machine yet.
    #[default]
    Awaited,
    /// The state before any command. `None` if that has no snapshot.
    Initial(Option<Fingerprint>),
    /// A snapshot or a state on disk, with the commands up to this index.
    Later(u64),
}

/// A replica's part in the comparisons.
#[derive(Debug, Default)]
pub(crate) struct InitialState {
    beginning: Beginning,
    /// The term whose leader has let it replay the log.
    accepted: Option<Term>,
    /// The first entries of a leader that has not answered yet, as they arrived.
    held: Option<(Term, NodeId, PeerMessage)>,
    is_refused: bool,
    led: Led,
}

/// What a leader has seen in its term.
#[derive(Debug, Default)]
struct Led {
    term: Term,
    /// The voters that began with other data.
    differing: BTreeSet<NodeId>,
    /// When it first had no way to judge a question.
    uncompared_since: Option<Mono>,
}

/// A leader's decision about a replica without entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Replay,
    /// The states may be equal, differ by a start time, or come from different releases.
    ReplayInDoubt,
    Snapshot,
    Differs,
}

/// Only a founder votes before it has entries. No snapshot can be made for one, since nothing is
/// committed without it.
fn compare(own: Fingerprint, other: Option<Fingerprint>, is_founder: bool) -> Verdict {
    match other {
        Some(other) if other.whole == own.whole => Verdict::Replay,
        _ if !is_founder => Verdict::Snapshot,
        Some(other) if other.has_other_data_than(own) => Verdict::Differs,
        Some(_) | None => Verdict::ReplayInDoubt,
    }
}

/// The term of a message that may have the beginning of a log, and the index that it follows.
pub(super) fn first_entries(message: &PeerMessage) -> Option<(Term, Index)> {
    let PeerMessage::Raft { message: Message::AppendEntries { term, prev, .. }, .. } = message
    else {
        return None;
    };
    let may_be_base = prev.term == BASE_TERM && prev.index.0 >= PLAUSIBLE_MICROS.start;
    (prev.index.0 == 0 || may_be_base).then_some((*term, prev.index))
}

impl Group {
    /// Notes the state of a new state machine. A known initial state stays known.
    pub(crate) fn begin_with(&self, beginning: Beginning) {
        let mut state = self.initial_state.lock();
        let is_known = matches!(state.beginning, Beginning::Initial(Some(_)));
        if !is_known || matches!(beginning, Beginning::Initial(_)) {
            state.beginning = beginning;
        }
        state.accepted = None;
        state.is_refused = false;
        self.replica.resume();
    }

    /// Fails the replica. It also stops leading, which it could not hand over to an empty replica.
    fn refuse(&self) {
        self.initial_state.lock().is_refused = true;
        self.replica.pause();
        self.replica.wake_machine();
    }

    /// Whether the group's other first members have refused its last state machine.
    pub(crate) fn is_refused(&self) -> bool {
        self.initial_state.lock().is_refused
    }

    pub(crate) fn check_initial_state(&self) -> anyhow::Result<()> {
        if !self.is_refused() {
            return Ok(());
        }
        let way_out = if self.is_first() {
            "Empty the founders' data directories, and found the cluster with the same data on \
             each, or with one member that has the data and adds the others. If the others run \
             with the right data, call `Member::replace_member` there"
        } else {
            "Let the factory give each the same data, and call `Member::reopen_group`. If the \
             others run with the right data, call `Member::rebuild_group`. Or create the group on \
             the member that has the data, and move it to the others"
        };
        Err(FatalKind::Mismatch.error(format!(
            "the state machine of group {} begins with other data here than on the group's other \
             first members. {way_out}",
            self.replica.group.0
        )))
    }

    fn has_failed(&self) -> bool {
        matches!(self.phase(), ReplicaPhase::Failed { .. })
    }
}

impl Process {
    /// Whether the replica of `id` may take the first entries of `leader`. If not, it asks that
    /// leader, and holds `message` until the answer.
    pub(super) fn may_replay(
        &self,
        id: GroupId,
        (term, after): (Term, Index),
        leader: NodeId,
        message: PeerMessage,
    ) -> bool {
        let Some(group) = self.group(id) else { return true };
        let mut peers = self.host.admitted_peers().into_iter();
        let answers =
            peers.any(|(node, it)| node == leader && it.command_version >= DEPLOYS_VERSION);
        let is_first = after == group.store.base().index
            && group.store.past_base(group.replica.status.applied()) == 0;
        if !answers || self.host.identity.me.is_witness() || !is_first {
            return true;
        }
        let has_failed = group.has_failed();
        let mut state = group.initial_state.lock();
        let own = match state.beginning {
            // It still asks, so that the next leader counts it among those that differ.
            Beginning::Initial(own) if state.is_refused => own,
            _ if state.is_refused => return false,
            _ if state.accepted == Some(term) => return true,
            Beginning::Later(_) => return true,
            Beginning::Initial(own) => own,
            // Its group may need its vote.
            Beginning::Awaited if has_failed && group.is_member() => None,
            Beginning::Awaited => return false,
        };
        state.held = (!state.is_refused).then_some((term, leader, message));
        drop(state);
        let body = Encoder::collect(|to| {
            to.u8(QUESTION).u64(id.0).u64(term.0).list(own, |to, it| it.encode(to))
        });
        self.host.send(leader, PeerMessage::ServiceRequest { id: 0, body: Bytes::from(body) });
        false
    }

    /// Answers a replica that has no entries. Without an answer it asks again.
    pub(super) fn take_initial_question(&self, sender: NodeId, body: &[u8]) {
        let question = Decoder::whole(body, |from| {
            from.u8()?;
            let group = self.group(GroupId(from.u64()?))?;
            let term = Term(from.u64()?);
            Some((group, term, from.list::<_, Vec<_>>(Fingerprint::decode)?.pop()))
        });
        let leads =
            |(group, term, _): &(Arc<Group>, _, _)| group.replica.status.leads() == Some(*term);
        let Some((group, term, other)) = question.filter(leads) else { return };
        let id = group.replica.group.0;
        let voters = self.nodes_of(&group).voters;
        let has_committed = group.store.past_base(group.replica.status.commit()) > 0;
        let may_replay = match self.judge(&group, term, other, voters.contains(&sender)) {
            None => return,
            Some(Verdict::Snapshot) => return group.cut_log(),
            Some(Verdict::Replay) => true,
            Some(Verdict::ReplayInDoubt) => {
                tracing::warn!(
                    group = id,
                    member = self.number_of(sender),
                    "a member's initial state differs, or cannot be compared: call `Member::compare_states`"
                );
                true
            }
            Some(Verdict::Differs) if has_committed => false,
            Some(Verdict::Differs) => {
                let differing = &mut group.initial_state.lock().led.differing;
                differing.insert(sender);
                if 2 * voters.difference(differing).count() > voters.len() {
                    return;
                }
                false
            }
        };
        if !may_replay {
            self.counters.state_mismatches.fetch_add(1, Relaxed);
            if !has_committed {
                return group.refuse();
            }
        }
        let body = Encoder::collect(|to| to.u8(ANSWER).u64(id).u64(term.0).flag(may_replay));
        self.host.send(sender, PeerMessage::ServiceRequest { id: 0, body: Bytes::from(body) });
    }

    /// `None` if the leader cannot tell yet.
    fn judge(
        &self,
        group: &Group,
        term: Term,
        other: Option<Fingerprint>,
        is_founder: bool,
    ) -> Option<Verdict> {
        let phase = group.phase();
        let mut state = group.initial_state.lock();
        if state.led.term != term {
            state.led = Led { term, ..Led::default() };
        }
        match (state.beginning, phase) {
            (Beginning::Initial(Some(own)), _) => Some(compare(own, other, is_founder)),
            (Beginning::Initial(None), _) => Some(Verdict::ReplayInDoubt),
            // A state on disk can be sent once the log is replayed up to it.
            (Beginning::Later(index), ReplicaPhase::Open)
                if group.replica.status.applied() >= index || !is_founder =>
            {
                Some(Verdict::Snapshot)
            }
            (_, ReplicaPhase::Opening) => None,
            (Beginning::Later(_) | Beginning::Awaited, _) => {
                let since = *state.led.uncompared_since.get_or_insert(self.host.clock.now());
                let limit =
                    self.config.election_timeout.saturating_mul(UNCOMPARED_ELECTION_TIMEOUTS);
                let is_over = self.host.clock.now().since(since) >= nanoseconds(limit);
                is_over.then_some(Verdict::ReplayInDoubt)
            }
        }
    }

    pub(super) fn take_initial_answer(&self, sender: NodeId, body: &[u8]) {
        let answer = Decoder::whole(body, |from| {
            from.u8()?;
            Some((self.group(GroupId(from.u64()?))?, Term(from.u64()?), from.flag()?))
        });
        let Some((group, term, may_replay)) = answer else { return };
        let mut state = group.initial_state.lock();
        let Some((.., message)) = state.held.take_if(|it| (it.0, it.1) == (term, sender)) else {
            return;
        };
        state.accepted = may_replay.then_some(term);
        drop(state);
        if may_replay {
            self.deliver(sender, message);
        } else {
            group.refuse();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Verdict::*, *};
    use crate::test_cluster::TestCluster;

    #[test]
    fn leader_without_an_initial_state_sends_a_snapshot_if_it_can() {
        let mut cluster = TestCluster::new(1);
        let process = Arc::clone(cluster.member(1).process());
        let judge = |beginning, term| {
            process.first.initial_state.lock().beginning = beginning;
            [true, false]
                .map(|is_founder| process.judge(&process.first, Term(term), None, is_founder))
        };
        let applied = process.first.replica.status.applied();
        assert_eq!(judge(Beginning::Later(applied), 1), [Some(Snapshot); 2]);
        assert_eq!(judge(Beginning::Initial(None), 1), [Some(ReplayInDoubt); 2]);
        let ahead = Beginning::Later(u64::MAX);
        for _ in 0..UNCOMPARED_ELECTION_TIMEOUTS {
            assert_eq!(judge(ahead, 1), [None, Some(Snapshot)]);
            cluster.pass(Duration::from_secs(1));
        }
        assert_eq!(judge(ahead, 1), [Some(ReplayInDoubt), Some(Snapshot)]);
        assert_eq!(judge(ahead, 2), [None, Some(Snapshot)]);
    }

    #[test]
    fn only_a_founder_of_the_same_program_with_other_data_differs() {
        let own = Fingerprint { stream_bytes: 20, ..Fingerprint::default() };
        let other = Fingerprint { whole: 2, ..own };
        for (other, of_founder, of_later_member) in [
            (Some(Fingerprint { program: 2, ..own }), Replay, Replay),
            (Some(other), ReplayInDoubt, Snapshot),
            (Some(Fingerprint { stream_bytes: 4, ..other }), ReplayInDoubt, Snapshot),
            (Some(Fingerprint { stream_bytes: 37, ..other }), Differs, Snapshot),
            (Some(Fingerprint { collections: 2, ..other }), Differs, Snapshot),
            (Some(Fingerprint { collections: 2, program: 2, ..other }), ReplayInDoubt, Snapshot),
            (None, ReplayInDoubt, Snapshot),
        ] {
            let verdicts = [true, false].map(|is_founder| compare(own, other, is_founder));
            assert_eq!(verdicts, [of_founder, of_later_member], "{other:?}");
        }
    }
}
