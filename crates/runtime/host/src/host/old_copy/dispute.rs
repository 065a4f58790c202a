//! Whether a member that a peer knows in a later state keeps its vote.
//!
//! One whose logs have changed since it was put back has *gone on*: it keeps its vote, for a
//! majority may have acknowledged writes since. Any other gives up its vote, and stays up. "The
//! rules" in `docs/formats/generations.md` has the arguments.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering::Relaxed,
};

use quorate_raft::{EntryId, GroupId, Mono, NodeId};

use super::{
    GuardedProgram, OldCopy, OldCopyGuard, history,
    logs::{self, LogSummary, Logs},
    statement::Stance,
    verdict::{Report, Return},
};
use crate::{
    bugs::Bug,
    datadir::{Generation, SYSTEM_GROUP},
    env::nanoseconds,
};

/// The election timeouts for which a known old copy stays up after a start. Its replacement may
/// just have failed.
const RETRY_TIMEOUTS: u64 = 5;

/// The accusations against this member, and what decides them.
#[derive(Debug, Default)]
pub(super) struct Dispute {
    /// Set while this member counts as an old copy.
    pub(super) old: Option<Old>,
    pub(super) accusations: BTreeMap<NodeId, Accusation>,
    /// Its logs have changed since it left the history of an accuser.
    pub(super) has_gone_on: bool,
    /// The peers with entries of another history that do not accuse this member.
    parted: BTreeSet<NodeId>,
    /// The peers whose last statement was that of a release which shows no logs.
    pub(super) mute: BTreeSet<NodeId>,
    /// The last report of each member, this one included, and its arrival.
    pub(super) reports: BTreeMap<NodeId, (Mono, Report)>,
    pub(super) asked_at: Option<Mono>,
    /// The end of each log at the start, or its floor after a return.
    pub(super) first_ends: BTreeMap<GroupId, EntryId>,
    /// At the start, one of its replicas needed no peer.
    began_alone: bool,
    /// An unknown caller whose evidence was overruled.
    stranger: Option<String>,
}

/// A peer's word that this directory has been in a later state.
#[derive(Debug)]
pub(super) struct Accusation {
    /// The peer, as errors name it.
    name: String,
    /// The directory's starts, as the peer knows them.
    pub(super) known: Vec<Generation>,
}

impl Accusation {
    pub(super) fn evidence(&self) -> String {
        evidence_of(&self.name)
    }
}

fn evidence_of(accuser: &str) -> String {
    format!("member {accuser} has seen it in a later state")
}

/// The state of a member without a vote.
#[derive(Debug, Default)]
pub(super) struct Old {
    pub(super) since: Mono,
    /// It does not give way before this time.
    pub(super) stays_until: Mono,
    /// An unknown caller has evidence; the address at which it listens, which may be empty.
    pub(super) caller_address: Option<String>,
    /// It has gone on, but not with a majority.
    is_outvoted: bool,
    /// Why it neither returns nor gives way.
    pub(super) obstacle: String,
    pub(super) returning: Option<Return>,
}

impl Dispute {
    pub(super) fn stance(&self) -> Stance {
        Stance {
            is_old: self.old.is_some(),
            is_outvoted: self.old.as_ref().is_some_and(|it| it.is_outvoted),
            has_parted: self.has_gone_on || !self.parted.is_empty(),
        }
    }

    pub(super) fn retain(&mut self, peers: &BTreeSet<NodeId>) {
        self.accusations.retain(|peer, _| peers.contains(peer));
        self.has_gone_on &= !self.accusations.is_empty();
        self.parted.retain(|peer| peers.contains(peer));
        self.mute.retain(|peer| peers.contains(peer));
    }

    fn is_returning(&self) -> bool {
        self.old.as_ref().is_some_and(|it| it.returning.is_some())
    }
}

impl OldCopyGuard {
    /// Notes the logs with which the Raft loop begins.
    pub(crate) fn note_first_logs(&self, logs: &Logs) {
        self.state().record.lock().first_mark = logs::mark(logs);
        let mut dispute = self.state().dispute.lock();
        dispute.began_alone = logs.values().any(LogSummary::is_alone);
        dispute.first_ends = logs.iter().map(|(group, log)| (*group, log.last)).collect();
    }

    /// Decides by the present logs whether this member has gone on, and returns whether it must
    /// take no more messages. Runs on the Raft loop, so that no log changes meanwhile.
    pub(crate) fn judge_own_logs(&self, logs: Logs) -> bool {
        let mark = logs::mark(&logs);
        let mut dispute = self.state().dispute.lock();
        if !dispute.is_returning() {
            let record = self.state().record.lock();
            let has_left = |it: &Accusation| {
                let forgets = self.0.makes(Bug::EarlierStartsIgnored);
                mark != if forgets { record.first_mark } else { record.mark_after(&it.known) }
            };
            let has_gone_on = dispute.accusations.values().any(has_left)
                && !self.0.makes(Bug::OnePeerOutweighsMajority);
            drop(record);
            if has_gone_on && !dispute.has_gone_on && dispute.old.is_none() {
                tracing::error!(
                    "a peer has seen this data directory in a later state, but it has taken other \
                     entries since: that peer is ignored unless its log agrees"
                );
            }
            dispute.has_gone_on = has_gone_on;
            let evidence = dispute.accusations.values().next().map(Accusation::evidence);
            if let Some(evidence) = evidence.filter(|_| !has_gone_on || dispute.old.is_some()) {
                self.shut(&mut dispute, evidence);
            }
        }
        let report = Report { stance: dispute.stance(), logs };
        dispute.reports.insert(self.0.identity.me, (self.0.clock.now(), report));
        let is_frozen = dispute.old.is_some() && !dispute.is_returning();
        drop(dispute);
        self.store_evidence_in_job();
        is_frozen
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
        let is_refused = dispute.old.is_some() && dispute.began_alone;
        drop(dispute);
        if is_refused { Err(OldCopy { is_stored: true, ..self.error() }) } else { Ok(()) }
    }

    pub(super) fn timeouts_ns(&self, count: u64) -> u64 {
        nanoseconds(self.0.config.election_timeout).saturating_mul(count)
    }

    /// Notes what a proven statement has shown of its sender.
    pub(super) fn note_peer(
        &self,
        program: &dyn GuardedProgram,
        peer: NodeId,
        is_mute: bool,
        is_parted: bool,
    ) {
        let set = |peers: &mut BTreeSet<NodeId>, is_in: bool| {
            if is_in { peers.insert(peer) } else { peers.remove(&peer) }
        };
        let mut dispute = self.state().dispute.lock();
        set(&mut dispute.mute, is_mute);
        let has_changed = set(&mut dispute.parted, is_parted);
        drop(dispute);
        if is_parted && has_changed {
            tracing::error!(
                peer = program.peer_name(peer),
                "a member was put back to an older state, and has gone on from there. The peer's \
                 log is of the other history, and is ignored: see `quorate ctl doctor`"
            );
        }
    }

    /// Takes the word of `peer` that this directory has had the `known` starts.
    pub(super) fn take_accusation(
        &self,
        program: &dyn GuardedProgram,
        peer: NodeId,
        known: &[Generation],
    ) {
        let accusation = Accusation { name: program.peer_name(peer), known: known.to_vec() };
        let mut dispute = self.state().dispute.lock();
        if dispute.accusations.insert(peer, accusation).is_none() {
            dispute.asked_at = None;
        }
        drop(dispute);
        self.ask_for_logs();
    }

    /// Notes that `peer` knows no later state of this directory.
    pub(super) fn drop_accusation(&self, peer: NodeId) {
        let mut dispute = self.state().dispute.lock();
        dispute.accusations.remove(&peer);
        dispute.has_gone_on &= !dispute.accusations.is_empty();
    }

    /// Counts `later` as reached, which ends the accusation of `peer`.
    pub(super) fn adopt(&self, peer: NodeId, later: Generation) {
        self.state().record.lock().adopt(later);
        self.drop_accusation(peer);
        self.request_write();
    }

    /// Takes the word of an unknown caller that this directory has been in a later state, with the
    /// `known` starts, if it has shown any. `address` is where the caller listens, or empty.
    pub(super) fn take_stranger(&self, caller: &str, known: &[Generation], address: &str) {
        if self.state().settings.get().is_none() {
            return;
        }
        let me = self.0.identity.me;
        // Such a member's entries prove no majority.
        let is_only_voter =
            self.0.replica(SYSTEM_GROUP).is_some_and(|it| it.members().voters == [me].into());
        let record = self.state().record.lock();
        // The caller shows one start at most, so the others may be from before the copy.
        let has_gone_on = self.state().has_appended.load(Relaxed)
            || (history::common(&record.shown.own, known).is_some()
                && record.mark_after(known) != record.first_mark);
        drop(record);
        let mut dispute = self.state().dispute.lock();
        if has_gone_on && !is_only_voter && dispute.old.is_none() {
            if dispute.stranger.replace(caller.to_owned()).is_none() {
                tracing::error!(
                    caller,
                    "a caller has seen this data directory in a later state, but a majority has \
                     gone on from this one without that member: stop the caller, and keep its data"
                );
            }
            return;
        }
        self.shut(&mut dispute, evidence_of(caller));
        if let Some(old) = &mut dispute.old {
            old.caller_address = Some(address.to_owned());
        }
        drop(dispute);
        if is_only_voter {
            self.give_way();
        } else if self.state().record.lock().has_new_evidence {
            self.request_write();
        }
    }

    /// Takes the word of an unknown caller that it has met this directory, which has not met it.
    pub fn take_word_of(&self, caller: &str) {
        self.take_stranger(caller, &[], "");
    }

    /// The leader of `group` has shown that a log from before this start lacks acknowledged
    /// entries. Runs on the Raft loop.
    pub(crate) fn note_shortened_log(&self, group: GroupId) {
        // A leader has no proof. It sends the entries again.
        if self.state().settings.get().is_none_or(|it| it.distrusts_peers) {
            return;
        }
        let what = format!("the log of group {} lacks entries that its leader counted on", group.0);
        self.shut(&mut self.state().dispute.lock(), what);
        self.store_evidence_in_job();
    }

    /// The Raft loop must not wait for the disk. Without jobs, the next tick stores the evidence.
    fn store_evidence_in_job(&self) {
        let has_jobs = self.state().settings.get().is_some_and(|it| it.writes_in_jobs);
        if has_jobs && self.state().record.lock().has_new_evidence {
            self.request_write();
        }
    }

    /// Cuts the groups off. The next write stores the evidence, since the next start might meet no
    /// peer that has it.
    pub(super) fn shut(&self, dispute: &mut Dispute, evidence: String) {
        let is_outvoted = dispute.has_gone_on;
        if let Some(old) = &mut dispute.old {
            old.is_outvoted |= is_outvoted;
            return;
        }
        dispute.old = Some(Old { since: self.0.clock.now(), is_outvoted, ..Old::default() });
        // They may be older than what this member has forgotten.
        dispute.reports.clear();
        dispute.asked_at = None;
        self.change_gate(|gate| gate.is_shut = true);
        self.state().record.lock().set_evidence(evidence);
        self.0.idleness.note_work();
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
        self.state().dispute.lock().old.is_some()
    }

    /// The members that were left behind when a majority went on from old copies. That may be this
    /// member. Both sides name the same ones.
    pub fn left_behind(&self) -> BTreeSet<NodeId> {
        let has_leader = self.lead().is_some();
        let accuses = !self.old_peers().is_empty();
        let dispute = self.state().dispute.lock();
        let accusers = dispute.accusations.keys().filter(|_| dispute.has_gone_on);
        if dispute.old.is_some() {
            BTreeSet::new()
        } else if has_leader || dispute.has_gone_on {
            dispute.parted.iter().chain(accusers).copied().collect()
        } else {
            (accuses && !dispute.parted.is_empty())
                .then_some(self.0.identity.me)
                .into_iter()
                .collect()
        }
    }

    /// The peers that this member ignores for their entries of another history.
    pub fn parted_peers(&self) -> BTreeSet<NodeId> {
        self.state().dispute.lock().parted.clone()
    }

    /// An unknown caller that has another history, and is ignored.
    pub fn parted_stranger(&self) -> Option<String> {
        self.state().dispute.lock().stranger.clone()
    }
}
