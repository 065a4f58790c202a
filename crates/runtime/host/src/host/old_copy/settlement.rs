//! Ends a dispute, by the logs that the members show.
//!
//! A member that has gone on takes back the accusers whose logs agree, and is *outvoted* if it can
//! have had no majority. One without a vote *gives way* if the others can replace it, or *returns*
//! if they need it and all of them are there.

use std::collections::BTreeMap;

use quorate_raft::{GroupId, Mono, NodeId};

use super::{
    OldCopy, OldCopyGuard,
    dispute::{Accusation, Dispute},
    logs::{LogSummary, Logs},
    verdict::{Floors, Report, Reports, Return},
};
use crate::{bugs::Bug, datadir::SYSTEM_GROUP, host::RaftInput};

/// The least time between two requests for the peers' logs.
const ASK_INTERVAL_NS: u64 = 300_000_000;
/// The age from which a peer's report no longer shows that it is there.
const REPORT_LIFE_NS: u64 = 2_000_000_000;
/// The election timeouts after which an old copy tries to be replaced although some peers cannot
/// show their logs.
const BLIND_TIMEOUTS: u64 = 2;

/// A step that is taken without the lock.
enum Step {
    GiveWay,
    Write,
}

fn seen_by(me: NodeId, reports: &BTreeMap<NodeId, (Mono, Report)>) -> Reports<'_> {
    Reports { me, all: reports.iter().map(|(member, (_, report))| (*member, report)).collect() }
}

impl OldCopyGuard {
    /// Asks all members for their logs if there is a dispute, unless that was just done.
    pub(super) fn ask_for_logs(&self) {
        let now = self.0.clock.now();
        let mut dispute = self.state().dispute.lock();
        if dispute.old.is_none() && dispute.accusations.is_empty() {
            return dispute.reports.clear();
        }
        self.0.idleness.note_work();
        if dispute.asked_at.is_some_and(|at| now.since(at) < ASK_INTERVAL_NS) {
            return;
        }
        dispute.asked_at = Some(now);
        drop(dispute);
        self.0.raft.put(RaftInput::ShowLogs(None));
        for (peer, _) in self.0.admitted_peers() {
            if self.takes_statements(peer) {
                self.0.send(peer, self.statement(peer, true).asking_for_logs().encode());
            }
        }
    }

    /// Acts on the reports that have arrived.
    pub(super) fn settle(&self) {
        let now = self.0.clock.now();
        let mut dispute = self.state().dispute.lock();
        dispute.reports.retain(|_, (at, _)| now.since(*at) < REPORT_LIFE_NS);
        let step = if dispute.old.is_some() {
            self.step_without_vote(&mut dispute, now)
        } else if dispute.has_gone_on {
            self.step_with_vote(&mut dispute)
        } else {
            None
        };
        drop(dispute);
        match step {
            None => {}
            Some(Step::GiveWay) => self.give_way(),
            Some(Step::Write) => self.request_write(),
        }
    }

    /// Decides for a member that has gone on.
    fn step_with_vote(&self, dispute: &mut Dispute) -> Option<Step> {
        let me = self.0.identity.me;
        let Dispute { accusations, reports, mute, first_ends, .. } = &mut *dispute;
        let reports = seen_by(me, reports);
        let own = &reports.all.get(&me)?.logs;
        let first = own.get(&SYSTEM_GROUP)?;
        let mut record = self.state().record.lock();
        // Later terms may have begun in both histories, so their entries prove nothing.
        let is_shared = |(group, log): (&GroupId, &LogSummary)| {
            let has_last = own.get(group).and_then(|it| it.entry(log.last.index)) == Some(log.last);
            let end = first_ends.get(group);
            end.is_some_and(|end| log.last <= *end || (log.last.term == end.term && has_last))
        };
        let agrees = |peer: &NodeId, accusation: &mut Accusation| {
            record.mark_after(&accusation.known) == record.first_mark
                && reports.all.get(peer).is_some_and(|it| it.logs.iter().all(is_shared))
        };
        let agreeing: Vec<_> = accusations.extract_if(.., agrees).collect();
        for later in agreeing.iter().filter_map(|(_, it)| it.known.last()) {
            record.adopt(*later);
        }
        // A peer that was put back too may have forgotten that it took this member's entries.
        let opposes = |member: NodeId| {
            let is_old = reports.all.get(&member).is_some_and(|it| it.stance.is_old);
            (is_old || accusations.contains_key(&member)) && !record.old_peers.contains(&member)
        };
        let has_grown = |peer: &NodeId| {
            let theirs = reports.all.get(peer).and_then(|it| it.logs.get(&SYSTEM_GROUP));
            first.is_alone() && theirs.is_some_and(|it| !it.has_quorum(|voter| voter == me))
        };
        let is_outvoted = !first.has_quorum(|member| !opposes(member))
            || reports.leader().is_some_and(|it| accusations.contains_key(&it.id))
            || accusations.keys().any(|peer| mute.contains(peer) || has_grown(peer));
        drop(record);
        let evidence = accusations.values().next().map(Accusation::evidence);
        dispute.has_gone_on = evidence.is_some();
        if let Some(evidence) = evidence.filter(|_| is_outvoted) {
            self.shut(dispute, evidence);
            return Some(Step::Write);
        }
        (!agreeing.is_empty()).then_some(Step::Write)
    }

    /// Decides for a member that counts as an old copy.
    fn step_without_vote(&self, dispute: &mut Dispute, now: Mono) -> Option<Step> {
        let me = self.0.identity.me;
        let Dispute { old, reports, mute, accusations, first_ends, .. } = dispute;
        let reports = seen_by(me, reports);
        let own = &reports.all.get(&me)?.logs;
        let first = own.get(&SYSTEM_GROUP)?;
        let absent = reports.absent();
        let is_complete = absent.is_empty() || self.0.makes(Bug::ReturnsWithoutAllVoters);
        let terms = is_complete.then(|| reports.terms_of_return()).flatten();
        let state = old.as_mut()?;
        if let Some(returning) = &mut state.returning {
            // An old copy that decides later would find a quorum without it, and give way.
            if returning.is_reached_by(own) && !reports.has_waiting_copy() {
                first_ends.extend(returning.floors.iter().map(|(group, it)| (*group, it.last)));
                *old = None;
                self.state().record.lock().set_evidence(String::new());
                tracing::warn!("this member has caught up from its old copy, and has its vote");
                return Some(Step::Write);
            }
            if terms.is_some_and(|newer| returning.lower_to(&newer)) {
                self.open_above(returning);
            }
            return None;
        }
        let leader = reports.leader();
        let has_sound_quorum = reports.has_sound_quorum();
        let may_return = !self.distrusts_peers() && !self.0.makes(Bug::NeverReturns);
        let is_alone = own.values().any(LogSummary::is_alone);
        // The last report may be older than an accusation.
        let is_judged = accusations.values().all(|it| self.is_unchanged_since(it, own));
        if let Some(terms) = terms.filter(|_| may_return && !has_sound_quorum && !is_alone)
            && leader.is_none()
            && is_judged
        {
            tracing::warn!(last = %first.last, "all voters run, and this old copy catches up");
            // The evidence stays, so a crash before the floors are reached begins the return again.
            // A learner with newer entries stays an accuser, and so keeps them.
            let is_covered = |peer: &NodeId, _: &mut Accusation| {
                reports.all.get(peer).is_some_and(|it| terms.covers(&it.logs))
            };
            let covered: Vec<_> = accusations.extract_if(.., is_covered).collect();
            for later in covered.iter().filter_map(|(_, it)| it.known.last()) {
                self.state().record.lock().adopt(*later);
            }
            self.open_above(&terms);
            state.returning = Some(terms);
            return Some(Step::Write);
        }
        let is_contradicted = leader.is_some_and(|it| first.is_contradicted_by(it));
        let is_blind = (state.caller_address.is_some() || !mute.is_empty())
            && now.since(state.since) >= self.timeouts_ns(BLIND_TIMEOUTS);
        let is_replaceable = leader.map_or(is_blind, |_| !is_contradicted);
        let is_hasty = self.0.makes(Bug::GivesWayAtOnce);
        if is_alone || is_hasty || (is_replaceable && now >= state.stays_until) {
            return Some(Step::GiveWay);
        }
        let awaits_peers = !is_contradicted && (has_sound_quorum || !absent.is_empty());
        let obstacle = if awaits_peers {
            "it waits until a majority can replace it, or all voters run"
        } else if may_return || is_contradicted {
            "the members' logs are of different histories"
        } else {
            "it waits until a majority can replace it"
        };
        let obstacle = format!("Its log ends at {}, and {obstacle}", first.last);
        if std::mem::replace(&mut state.obstacle, obstacle.clone()) != obstacle {
            let cause = self.error().cause;
            tracing::error!(cause, obstacle, "this member stays up without a vote");
        }
        None
    }

    fn is_unchanged_since(&self, accusation: &Accusation, own: &Logs) -> bool {
        self.state().record.lock().mark_after(&accusation.known) == super::logs::mark(own)
            || self.0.makes(Bug::EarlierStartsIgnored)
    }

    /// Opens the gate. The floors reach the Raft loop before any message that passes it.
    fn open_above(&self, terms: &Return) {
        let is_forgetful = self.0.makes(Bug::ReturnsWithoutFloors);
        let floors = if is_forgetful { Floors::new() } else { terms.floors.clone() };
        self.0.raft.put(RaftInput::Floors(floors));
        self.change_gate(|gate| gate.is_shut = false);
    }

    /// Ends the process after the next write, so that the member can be replaced.
    pub(super) fn give_way(&self) {
        let address = self.state().dispute.lock().old.as_ref().map(|it| it.caller_address.clone());
        let caller_address = address.flatten().filter(|it| !it.is_empty());
        let error = OldCopy { caller_address, ..self.error() };
        self.state().found.get_or_init(|| (error, self.0.clock.now()));
        self.request_write();
    }
}
