//! What a member does when a peer knows its directory in a later state.
//!
//! A member that has gone on with a majority since keeps its vote, and *parts* from that peer. Any
//! other gives up its vote and stays up. It then *gives way* if the others can replace it, or
//! *returns* if they need it and all of them show their logs. "The rules" in
//! `docs/formats/generations.md` has the arguments.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering::Relaxed,
};

use quorate_raft::{GroupId, Mono, NodeId};

use super::{
    GuardedProgram, OldCopy, OldCopyGuard,
    logs::{LogSummary, Logs},
    verdict::{Report, Reports, Return},
};
use crate::{
    bugs::Bug,
    datadir::{Generation, Generations, SYSTEM_GROUP},
    env::nanoseconds,
    host::RaftInput,
};

/// The least time between two requests for the peers' logs.
const ASK_INTERVAL_NS: u64 = 300_000_000;
/// The age from which a peer's report no longer shows that it is there.
const REPORT_LIFE_NS: u64 = 2_000_000_000;
/// The election timeouts after which an old copy tries to be replaced although some peers cannot
/// show their logs.
const BLIND_TIMEOUTS: u64 = 2;
/// The election timeouts for which a known old copy stays up after a start. Its replacement may
/// just have failed.
const RETRY_TIMEOUTS: u64 = 5;

/// The accusations against this member, and what decides them.
#[derive(Debug, Default)]
pub(super) struct Dispute {
    /// Set while this member counts as an old copy.
    old: Option<Old>,
    /// The later generation that each peer has shown last.
    accusations: BTreeMap<NodeId, Generation>,
    /// The peers that have stored this start.
    confirmers: BTreeSet<NodeId>,
    /// The peers whose last statement was that of a release which shows no logs.
    mute: BTreeSet<NodeId>,
    /// The last report of each member, this one included, and its arrival.
    reports: BTreeMap<NodeId, (Mono, Report)>,
    asked_at: Option<Mono>,
    /// The logs at the start or after the return, before this member could begin another history.
    common_logs: Logs,
    /// The generations of the earlier runs.
    pub(super) earlier: Generations,
    /// At the start, one of its replicas needed no peer.
    began_alone: bool,
    /// An unknown caller whose evidence was overruled.
    stranger: Option<String>,
}

#[derive(Debug, Default)]
struct Old {
    since: Mono,
    /// It does not give way before this time.
    stays_until: Mono,
    /// An unknown caller has evidence; the address at which it listens, which may be empty.
    caller_address: Option<String>,
    /// Why it neither returns nor gives way.
    obstacle: String,
    returning: Option<Return>,
}

/// A step that is taken without the lock.
enum Step {
    GiveWay,
    EndReturn,
}

impl Dispute {
    pub(super) fn is_old(&self) -> bool {
        self.old.is_some()
    }

    pub(super) fn retain(&mut self, peers: &BTreeSet<NodeId>) {
        self.accusations.retain(|peer, _| peers.contains(peer));
        self.confirmers.retain(|peer| peers.contains(peer));
        self.mute.retain(|peer| peers.contains(peer));
    }

    pub(super) fn note_peer(&mut self, peer: NodeId, confirms: bool, is_mute: bool) {
        self.confirmers.extend(confirms.then_some(peer));
        if is_mute {
            self.mute.insert(peer);
        } else {
            self.mute.remove(&peer);
        }
    }

    pub(super) fn note_report(&mut self, now: Mono, member: NodeId, report: Report) {
        self.reports.insert(member, (now, report));
    }

    fn own_logs(&self, me: NodeId) -> Option<&Logs> {
        self.reports.get(&me).map(|(_, report)| &report.logs)
    }

    /// Whether a peer that this member has parted from has the same history after all: it follows
    /// the same leader, or has nothing but entries from before the two could differ.
    fn agrees(&self, own: &Logs, later: Generation, theirs: &Logs) -> bool {
        let view = |logs: &Logs| logs.get(&SYSTEM_GROUP).and_then(|it| Some((it.term, it.leader?)));
        let is_behind = |(group, log): (&GroupId, &LogSummary)| {
            self.common_logs.get(group).is_some_and(|common| common.may_have(log.last))
        };
        (view(own).is_some() && view(own) == view(theirs))
            || (!self.earlier.has_run_apart_from(later) && theirs.iter().all(is_behind))
    }
}

impl OldCopyGuard {
    /// Notes the logs with which the Raft loop begins.
    pub(crate) fn note_first_logs(&self, logs: Logs) {
        let mut dispute = self.state().dispute.lock();
        dispute.began_alone = logs.values().any(LogSummary::is_alone);
        dispute.common_logs = logs;
    }

    /// Notes this member's logs as the Raft loop has them now.
    pub(crate) fn note_own_logs(&self, logs: Logs) {
        let mut dispute = self.state().dispute.lock();
        let report = Report { is_old: dispute.is_old(), has_parted: false, logs };
        dispute.note_report(self.0.clock.now(), self.0.identity.me, report);
    }

    /// Notes that a group has a leader, and so that its log may grow.
    pub(crate) fn note_leader(&self, group: GroupId) {
        self.state().has_had_leader.store(true, Relaxed);
        self.state().has_had_first_leader.fetch_or(group == SYSTEM_GROUP, Relaxed);
    }

    /// Begins without a vote, because an earlier run has stored evidence.
    pub(super) fn begin_as_old(&self) {
        let since = self.0.clock.now();
        let stays_until = since.after(self.timeouts_ns(RETRY_TIMEOUTS));
        self.state().dispute.lock().old = Some(Old { since, stays_until, ..Old::default() });
        self.change_gate(|gate| gate.is_shut = true);
    }

    /// Call it once the logs are recovered, and before the loops run.
    ///
    /// # Errors
    /// This is a known old copy in which the member needs no peer, so nothing could withhold its
    /// vote.
    pub fn check_start(&self) -> Result<(), OldCopy> {
        let dispute = self.state().dispute.lock();
        let is_refused = dispute.is_old() && dispute.began_alone;
        drop(dispute);
        if is_refused { Err(OldCopy { is_stored: true, ..self.error() }) } else { Ok(()) }
    }

    fn timeouts_ns(&self, count: u64) -> u64 {
        nanoseconds(self.0.config.election_timeout).saturating_mul(count)
    }

    /// Whether this member has had a leader since it left the history that has `later`.
    fn has_gone_on(&self, later: Option<Generation>) -> bool {
        let dispute = self.state().dispute.lock();
        let may_go_on = !dispute.is_old() && !self.0.makes(Bug::OnePeerOutweighsMajority);
        let began_alone = dispute.began_alone;
        drop(dispute);
        let has_left = |later| self.state().record.lock().shown.has_run_apart_from(later);
        may_go_on
            && (self.state().has_had_first_leader.load(Relaxed)
                || (!began_alone && later.is_some_and(has_left)))
    }

    /// Whether this member is the only voter, so that its leader proves no majority.
    fn is_only_voter(&self) -> bool {
        let me = self.0.identity.me;
        self.0.replica(SYSTEM_GROUP).is_some_and(|it| it.members().voters == [me].into())
    }

    /// Takes the word of `peer` that this directory has been at `later`. `is_proven`: the sender
    /// receives this member's messages.
    pub(super) fn take_accusation(
        &self,
        program: &dyn GuardedProgram,
        peer: NodeId,
        later: Generation,
        is_proven: bool,
    ) {
        let dispute = self.state().dispute.lock();
        let has_confirmed = dispute.confirmers.contains(&peer);
        let is_mute = dispute.mute.contains(&peer);
        drop(dispute);
        let has_gone_on = self.has_gone_on(Some(later));
        if has_gone_on && !is_proven {
            return;
        }
        // Such a peer also stores the start of a copy that nobody can reach.
        if has_gone_on && has_confirmed && is_mute {
            return self.adopt(peer, later);
        }
        self.state().dispute.lock().accusations.insert(peer, later);
        let name = program.peer_name(peer);
        // A peer that has confirmed this start has reached a second process since.
        if has_gone_on && !has_confirmed && !(is_mute && self.is_only_voter()) {
            self.part_from(peer, &name, later);
        } else {
            self.give_up_vote(format!("member {name} has seen it in a later state"));
            self.change_gate(|gate| gate.awaited.remove(&peer));
        }
        self.ask_for_logs();
    }

    /// Notes that `peer` knows no later state of this directory.
    pub(super) fn drop_accusation(&self, peer: NodeId) {
        let mut dispute = self.state().dispute.lock();
        let is_over = dispute.accusations.remove(&peer).is_some() && !dispute.is_old();
        drop(dispute);
        if is_over {
            self.change_gate(|gate| gate.parted.remove(&peer));
        }
    }

    fn part_from(&self, peer: NodeId, name: &str, later: Generation) {
        let is_news = self.change_gate(|gate| {
            gate.awaited.remove(&peer);
            gate.parted.insert(peer)
        });
        if is_news {
            tracing::error!(
                peer = name,
                "the peer has seen this data directory in a later state, but a majority has gone \
                 on from this one: the peer is ignored unless its log agrees"
            );
        }
        self.overrule(later);
    }

    /// Makes the file show that this directory has gone on apart from `later`.
    fn overrule(&self, later: Generation) {
        if self.state().record.lock().overrule(later) {
            self.request_write();
        }
    }

    /// Counts `later` as reached, which ends the accusation of `peer`.
    fn adopt(&self, peer: NodeId, later: Generation) {
        self.state().record.lock().adopt(later);
        self.drop_accusation(peer);
        self.request_write();
    }

    /// Takes the word of an unknown caller that this directory has been in a later state, which is
    /// `later` if the caller has shown it. `address` is where the caller listens, or empty.
    pub(super) fn take_stranger(&self, caller: &str, later: Option<Generation>, address: &str) {
        if self.state().settings.get().is_none() {
            return;
        }
        let is_only_voter = self.is_only_voter();
        if self.has_gone_on(later) && !is_only_voter {
            let earlier = self.state().dispute.lock().stranger.replace(caller.to_owned());
            if earlier.is_none() {
                tracing::error!(
                    caller,
                    "a caller has seen this data directory in a later state, but a majority has \
                     gone on from this one without that member: stop the caller, and keep its data"
                );
            }
            if let Some(later) = later {
                self.overrule(later);
            }
            return;
        }
        self.give_up_vote(format!("member {caller} has seen it in a later state"));
        if let Some(old) = &mut self.state().dispute.lock().old {
            old.caller_address = Some(address.to_owned());
        }
        if is_only_voter {
            self.give_way();
        }
    }

    /// Takes the word of an unknown caller that it has met this directory, which has not met it.
    pub fn take_word_of(&self, caller: &str) {
        self.take_stranger(caller, None, "");
    }

    /// The leader of `group` has shown that a log from before this start lacks acknowledged
    /// entries. Runs on the Raft loop, which must not wait for the disk.
    pub(crate) fn note_shortened_log(&self, group: GroupId) {
        // A leader has no proof. It sends the entries again.
        let Some(settings) = self.state().settings.get().filter(|it| !it.distrusts_peers) else {
            return;
        };
        let what = format!("the log of group {} lacks entries that its leader counted on", group.0);
        if self.shut(what) && settings.writes_in_jobs {
            self.request_write();
        }
    }

    fn give_up_vote(&self, evidence: String) {
        if self.shut(evidence) {
            self.request_write();
        }
    }

    /// Cuts the groups off, and returns whether that is news. The next write stores the evidence,
    /// since the next start might meet no peer that has it.
    fn shut(&self, evidence: String) -> bool {
        let mut dispute = self.state().dispute.lock();
        if dispute.is_old() {
            return false;
        }
        dispute.old = Some(Old { since: self.0.clock.now(), ..Old::default() });
        // They may be older than what this member has forgotten.
        dispute.reports.clear();
        dispute.asked_at = None;
        self.change_gate(|gate| {
            gate.is_shut = true;
            gate.parted.clear();
        });
        self.state().record.lock().set_evidence(evidence);
        drop(dispute);
        self.0.idleness.note_work();
        true
    }

    /// Ends the process after the next write, so that the member can be replaced.
    fn give_way(&self) {
        let address = self.state().dispute.lock().old.as_ref().map(|it| it.caller_address.clone());
        let caller_address = address.flatten().filter(|it| !it.is_empty());
        let error = OldCopy { caller_address, ..self.error() };
        self.state().found.get_or_init(|| (error, self.0.clock.now()));
        self.request_write();
    }

    /// Asks the members of a dispute for their logs, unless that was just done.
    pub(super) fn ask_for_logs(&self) {
        let now = self.0.clock.now();
        let mut dispute = self.state().dispute.lock();
        let is_open = dispute.is_old() || !dispute.accusations.is_empty();
        if !is_open {
            return dispute.reports.clear();
        }
        self.0.idleness.note_work();
        if dispute.asked_at.is_some_and(|at| now.since(at) < ASK_INTERVAL_NS) {
            return;
        }
        dispute.asked_at = Some(now);
        let only = (!dispute.is_old()).then(|| dispute.accusations.clone());
        drop(dispute);
        self.0.raft.put(RaftInput::ShowLogs(None));
        for (peer, _) in self.0.admitted_peers() {
            if only.as_ref().is_none_or(|it| it.contains_key(&peer)) && self.takes_statements(peer)
            {
                self.0.send(peer, self.statement(peer, true).asking_for_logs().encode());
            }
        }
    }

    /// Acts on the reports that have arrived.
    pub(super) fn settle(&self, program: &dyn GuardedProgram) {
        let now = self.0.clock.now();
        let mut dispute = self.state().dispute.lock();
        dispute.reports.retain(|_, (at, _)| now.since(*at) < REPORT_LIFE_NS);
        let is_old = dispute.is_old();
        let has_accusers = !dispute.accusations.is_empty();
        drop(dispute);
        if !is_old {
            if has_accusers {
                self.settle_parted(program);
            }
            return;
        }
        match self.next_step(now) {
            None => {}
            Some(Step::GiveWay) => self.give_way(),
            Some(Step::EndReturn) => self.end_return(),
        }
    }

    fn settle_parted(&self, program: &dyn GuardedProgram) {
        let me = self.0.identity.me;
        let dispute = self.state().dispute.lock();
        let Some(own) = dispute.own_logs(me) else { return };
        let shown = |(peer, later): (&NodeId, &Generation)| {
            Some((*peer, *later, &dispute.reports.get(peer)?.1.logs))
        };
        let shown: Vec<_> = dispute.accusations.iter().filter_map(shown).collect();
        let needs_no_peer = |logs: &Logs| {
            logs.get(&SYSTEM_GROUP).is_none_or(|log| log.has_quorum(|voter| voter == me))
        };
        let grown =
            shown.iter().find(|it| needs_no_peer(own) && !needs_no_peer(it.2)).map(|it| it.0);
        let agreeing = shown.iter().filter(|it| dispute.agrees(own, it.1, it.2));
        let agreeing: Vec<_> = agreeing.map(|it| (it.0, it.1)).collect();
        drop(dispute);
        if let Some(peer) = grown {
            self.shut(format!("member {} has seen it in a later state", program.peer_name(peer)));
            return self.give_way();
        }
        for (peer, later) in agreeing {
            tracing::warn!(
                peer = program.peer_name(peer),
                "the peer's log agrees, so it takes part"
            );
            self.adopt(peer, later);
        }
    }

    /// Decides for a member that counts as an old copy.
    fn next_step(&self, now: Mono) -> Option<Step> {
        let me = self.0.identity.me;
        let mut dispute = self.state().dispute.lock();
        let Dispute { old, reports, mute, .. } = &mut *dispute;
        let old = old.as_mut()?;
        let own = &reports.get(&me)?.1.logs;
        let first = own.get(&SYSTEM_GROUP)?;
        let reports = Reports { me, all: reports.iter().map(|(id, it)| (*id, &it.1)).collect() };
        let absent = reports.absent();
        let is_complete = absent.is_empty() || self.0.makes(Bug::ReturnsWithoutAllVoters);
        let terms = is_complete.then(|| reports.terms_of_return()).flatten();
        if let Some(returning) = &mut old.returning {
            // An old copy that decides later would find a quorum without it, and give way.
            if has_reached_floors(returning, own) && !reports.has_waiting_copy(&returning.apart) {
                return Some(Step::EndReturn);
            }
            if terms.is_some_and(|newer| lower_floors(returning, &newer)) {
                self.open_above(returning);
            }
            return None;
        }
        let leader = reports.leader();
        let is_contradicted = leader.is_some_and(|it| first.is_contradicted_by(it));
        let has_sound_quorum = reports.has_sound_quorum();
        let may_return = !self.distrusts_peers() && !self.0.makes(Bug::NeverReturns);
        let is_alone = own.values().any(LogSummary::is_alone);
        if let Some(terms) = terms.filter(|_| may_return && !has_sound_quorum && !is_alone)
            && leader.is_none()
        {
            tracing::warn!(last = %first.last, "all voters run, and this old copy catches up");
            self.open_above(&terms);
            old.returning = Some(terms);
            return None;
        }
        let is_blind = (old.caller_address.is_some() || !mute.is_empty())
            && now.since(old.since) >= self.timeouts_ns(BLIND_TIMEOUTS);
        let is_replaceable = leader.map_or(is_blind, |_| !is_contradicted);
        let is_hasty = self.0.makes(Bug::GivesWayAtOnce);
        if is_alone || is_hasty || (is_replaceable && now >= old.stays_until) {
            return Some(Step::GiveWay);
        }
        let awaits_peers = !is_contradicted && (has_sound_quorum || !absent.is_empty());
        let obstacle = if awaits_peers {
            "it waits until a majority can replace it, or all voters run"
        } else if may_return || is_contradicted {
            "its log contradicts those of the others"
        } else {
            "it waits until a majority can replace it"
        };
        let obstacle = format!("Its log ends at {}, and {obstacle}", first.last);
        let is_news = std::mem::replace(&mut old.obstacle, obstacle.clone()) != obstacle;
        drop(dispute);
        if is_news {
            let cause = self.error().cause;
            tracing::error!(cause, obstacle, "this member stays up without a vote");
        }
        None
    }

    /// Opens the gate. The floors reach the Raft loop before any message that passes it.
    fn open_above(&self, terms: &Return) {
        if !self.0.makes(Bug::ReturnsWithoutFloors) {
            self.0.raft.put(RaftInput::Floors(terms.floors.clone()));
        }
        self.change_gate(|gate| {
            gate.parted.clone_from(&terms.apart);
            gate.is_shut = false;
        });
    }

    /// The logs have reached the floors, so nothing that was forgotten matters any more.
    fn end_return(&self) {
        let mut dispute = self.state().dispute.lock();
        let Some(terms) = dispute.old.as_ref().and_then(|it| it.returning.clone()) else { return };
        dispute.common_logs = dispute.own_logs(self.0.identity.me).cloned().unwrap_or_default();
        let is_together = |peer: &NodeId, _: &mut Generation| !terms.apart.contains(peer);
        let adopted: Vec<_> = dispute.accusations.extract_if(.., is_together).collect();
        let overruled = dispute.accusations.clone();
        // No accusation may find the member with a vote, and the record without these generations.
        let mut record = self.state().record.lock();
        record.set_evidence(String::new());
        for (_, later) in adopted {
            record.adopt(later);
        }
        for later in overruled.values() {
            record.overrule(*later);
        }
        dispute.old = None;
        drop((record, dispute));
        self.change_gate(|gate| gate.parted.retain(|peer| overruled.contains_key(peer)));
        tracing::warn!("this member has caught up from its old copy, and has its vote again");
        self.request_write();
    }

    /// Why this member has no vote, and how far its log goes; `None` if it has one, or returns.
    pub fn why_without_vote(&self) -> Option<String> {
        let dispute = self.state().dispute.lock();
        let old = dispute.old.as_ref().filter(|it| it.returning.is_none())?;
        let obstacle = old.obstacle.clone();
        drop(dispute);
        Some(format!("{}. {obstacle}", self.error().cause).trim_end_matches(['.', ' ']).to_owned())
    }

    /// Whether this member counts as an old copy, and does not return.
    pub fn is_without_vote(&self) -> bool {
        self.state().dispute.lock().old.as_ref().is_some_and(|it| it.returning.is_none())
    }

    /// Whether this member counts as an old copy, also while it returns.
    pub fn is_old(&self) -> bool {
        self.state().dispute.lock().is_old()
    }

    /// The peers that have another history since a member was put back: those that this member
    /// ignores, and those that ignore it.
    pub fn parted_peers(&self) -> [BTreeSet<NodeId>; 2] {
        let gate = self.state().gate.lock();
        [gate.parted.clone(), gate.parted_by.clone()]
    }

    /// An unknown caller that has another history, and is ignored.
    pub fn parted_stranger(&self) -> Option<String> {
        self.state().dispute.lock().stranger.clone()
    }
}

fn has_reached_floors(returning: &Return, own: &Logs) -> bool {
    returning.groups.iter().all(|group| {
        let durable = own.get(group).and_then(|log| log.entry(log.durable));
        returning.floors.get(group).zip(durable).is_some_and(|(it, last)| it.is_reached_by(last))
    })
}

/// Returns whether a floor has changed. Each complete set of reports bounds what was forgotten, so
/// the lower one counts: the newest log may have lost unsynced entries since.
fn lower_floors(returning: &mut Return, newer: &Return) -> bool {
    if newer.apart != returning.apart {
        return false;
    }
    let before = returning.floors.clone();
    returning.groups.retain(|group| newer.groups.contains(group));
    for (group, floor) in &mut returning.floors {
        floor.last = newer.floors.get(group).map_or(floor.last, |it| it.last.min(floor.last));
    }
    returning.floors != before
}
