//! Peer admission, as the real transport's handshake decides it, and members whose disk is lost.
//!
//! A member that starts on an empty disk draws a new directory id. Every other member must refuse
//! it, and its process must end; it is gone for the rest of the run. It is not replaced, so at most
//! a minority is lost that way. A disk is lost only after all other members have met its owner,
//! since one that has not cannot detect the change.

use std::collections::BTreeSet;

use quorate_host::AlreadyBootstrapped;
use quorate_net::handshake::CallerStanding;
use quorate_node::{Admission, PeerInfo, PeerMessage};
use quorate_vfs::CrashStyle;

use super::{
    bugs,
    plan::MS,
    world::{Event, World},
};
use crate::core::world::{Judge, Violation};

/// The members that have met, and those whose disk is lost.
#[derive(Debug, Default)]
pub(super) struct Handshakes {
    /// The pairs in which the first member has durably recorded the second one's directory.
    met: BTreeSet<(usize, usize)>,
    /// The members whose disk was lost, with the votes and entries on it.
    wiped: BTreeSet<usize>,
    /// Until this time, each snapshot is preceded by a copy with a wrong last index.
    pub(super) mislabels_until: u64,
}

impl Handshakes {
    /// Whether this member's disk was lost.
    pub(super) fn is_wiped(&self, member: usize) -> bool {
        self.wiped.contains(&member)
    }
}

impl World {
    /// Wipes a disk, if the group can tolerate the loss.
    pub(super) fn wipe(&mut self, member: usize) {
        let spare = (self.members.len() - 1) / 2;
        let others = (0..self.members.len()).filter(|other| *other != member);
        let known = others
            .filter(|other| !self.handshakes.is_wiped(*other))
            .all(|other| self.handshakes.met.contains(&(other, member)));
        if self.handshakes.is_wiped(member) || self.handshakes.wiped.len() >= spare || !known {
            return;
        }
        if self.members.get(member).is_some_and(|one| one.running.is_some()) {
            self.crash(member);
        }
        self.handshakes.wiped.insert(member);
        let disk = bugs::disk(self.plan.mutant, self.rng.draw());
        self.excused.remove(&member);
        self.groups.disk_lost(member);
        if let Some(one) = self.members.get_mut(member) {
            one.disk = disk;
        }
    }

    /// The info of a member that runs.
    pub(super) fn peer_info(&self, member: usize) -> Option<PeerInfo> {
        Some(self.members.get(member)?.running.as_ref()?.handle.peer_info())
    }

    /// Whether `member` talks to `peer`, which says `peer_info` of itself.
    pub(super) fn admits(&mut self, member: usize, peer: usize, peer_info: PeerInfo) -> Admission {
        let unavailable = Admission::Unavailable;
        let Some(id) = self.members.get(peer).map(|one| one.id) else { return unavailable };
        let Some(one) = self.members.get(member) else { return unavailable };
        let Some(running) = &one.running else { return unavailable };
        let admitted = running.handle.admits(id, peer_info);
        if admitted == Admission::Admitted && !self.handshakes.is_wiped(peer) {
            self.handshakes.met.insert((member, peer));
        }
        admitted
    }

    /// Whether `member` would connect to `peer` now. The identity of a peer that is down is not
    /// checked.
    pub(super) fn would_dial(&mut self, member: usize, peer: usize) -> bool {
        let id = self.members.get(peer).map_or_default(|one| one.id);
        let running = self.members.get(member).and_then(|one| one.running.as_ref());
        if running.is_some_and(|running| running.outbox.standing(id) != CallerStanding::Member) {
            return false;
        }
        let peer_info = self.peer_info(peer);
        peer_info
            .is_none_or(|peer_info| self.admits(member, peer, peer_info) == Admission::Admitted)
    }

    /// Whether `member` admits the process that `peer` runs now.
    fn would_reach(&mut self, member: usize, peer: usize) -> bool {
        self.peer_info(peer).is_some_and(|it| self.admits(member, peer, it) == Admission::Admitted)
    }

    /// Delivers a message, if the receiver admits the sender.
    pub(super) fn arrive(
        &mut self,
        from: usize,
        to: usize,
        peer_info: PeerInfo,
        message: PeerMessage,
    ) -> Result<(), Violation> {
        let Some(one) = self.members.get(to) else { return Ok(()) };
        let until = one.paused_until;
        if until > self.now {
            self.put(until, Event::Arrival { from, to, peer_info, message: Box::new(message) });
            return Ok(());
        }
        let sender = self.members.get(from).map_or_default(|one| one.id);
        let standing = one.running.as_ref().map(|running| running.outbox.standing(sender));
        if standing == Some(CallerStanding::Unknown) {
            self.show_evidence(from, to);
        }
        if standing.is_some_and(|standing| standing != CallerStanding::Member) {
            return self.after_event(to);
        }
        if self.peer_info(to).is_some() {
            match self.admits(to, from, peer_info) {
                Admission::Admitted => {}
                Admission::OtherDirectory => {
                    self.put(self.now + MS, Event::Refused { member: from, peer_info, by: to });
                    return self.after_event(to);
                }
                Admission::Unavailable => return self.after_event(to),
            }
        }
        // The message was for the former disk, and no connection leads from its sender to this one.
        if self.handshakes.is_wiped(to) && !self.would_reach(from, to) {
            return self.after_event(to);
        }
        let Some(sender) = self.members.get(from).map(|one| one.id) else { return Ok(()) };
        let now = self.now;
        let Some(one) = self.members.get_mut(to) else { return Ok(()) };
        let Some(running) = &one.running else { return Ok(()) };
        one.tell_time(now);
        let is_raft = matches!(message, PeerMessage::Raft { .. });
        let calls = one.disk.counts();
        running.handle.take_peer_message(sender, message);
        // A member holds a peer's messages back until that peer has confirmed its directory, and
        // drops them while its disk is full. Those do not wait for the Raft side.
        if is_raft && running.handle.host().inputs() > 0 {
            one.unheard_since.get_or_insert(now);
        }
        self.look_at_calls(to, calls, "whoever reads what the members say")?;
        self.after_event(to)
    }

    /// Sends the frame that follows a handshake in which `to` has refused `from` as unknown.
    pub(super) fn show_evidence(&self, from: usize, to: usize) {
        let (Some(caller), Some(callee)) = (self.members.get(from), self.members.get(to)) else {
            return;
        };
        if let (Some(dials), Some(accepts)) = (&caller.running, &callee.running)
            && let Some(evidence) = dials.handle.evidence_for(callee.id)
        {
            callee.tell_time(self.now);
            accepts.handle.take_evidence(caller.id, &evidence, &dials.handle.own_address());
        }
    }

    /// The mislabelled copy that a faulty leader sends before this snapshot chunk.
    pub(super) fn mislabelled(&self, message: &PeerMessage) -> Option<PeerMessage> {
        let mut wrong = message.clone();
        let PeerMessage::SnapshotChunk { transfer, snapshot, .. } = &mut wrong else { return None };
        // An earlier transfer id, so that the real transfer starts afresh after it.
        *transfer = transfer.wrapping_sub(1);
        snapshot.last.index.0 += 1;
        (self.handshakes.mislabels_until > self.now).then_some(wrong)
    }

    /// Tells a member that `by` knows it with another directory, if it is still the process that
    /// was refused.
    pub(super) fn refused(
        &mut self,
        member: usize,
        peer_info: PeerInfo,
        by: usize,
    ) -> Result<(), Violation> {
        let Some(id) = self.members.get(by).map(|one| one.id) else { return Ok(()) };
        if self.peer_info(member) != Some(peer_info) {
            return Ok(());
        }
        let until = self.members.get(member).map_or(0, |one| one.paused_until);
        if until > self.now {
            self.put(until + MS, Event::Refused { member, peer_info, by });
            return Ok(());
        }
        if let Some(running) = self.members.get(member).and_then(|one| one.running.as_ref()) {
            running.handle.is_known_from_elsewhere(id);
        }
        self.after_event(member)
    }

    /// Handles a process that ended because of its directory. Only a member whose disk was lost may
    /// do that, and it does not restart.
    pub(super) fn ends_for_its_directory(
        &mut self,
        member: usize,
        error: &anyhow::Error,
    ) -> Result<bool, Violation> {
        if !error.is::<AlreadyBootstrapped>() {
            return Ok(false);
        }
        if !self.handshakes.is_wiped(member) {
            let detail = format!("member {member} has its own disk and is refused: {error:#}");
            return Err(Violation::new(Judge::Contract, detail));
        }
        self.chronicle.fault(self.now, Some(member), format!("ends: {error:#}"), None);
        if let Some(one) = self.members.get(member) {
            one.disk.crash(CrashStyle::KeepAll, 0);
        }
        self.lose_process(member);
        Ok(true)
    }

    /// Describes what is still outstanding: each member that lost its disk must have ended, and all
    /// others must know every member's directory from the log.
    pub(super) fn unknown_directory(&self) -> Option<String> {
        let lost =
            |number: &usize| self.handshakes.is_wiped(*number) && self.peer_info(*number).is_some();
        let numbers = 0..self.members.len();
        if let Some(number) = numbers.clone().find(lost) {
            return Some(format!("member {number} has lost its disk and still runs"));
        }
        numbers.filter(|number| !self.is_out(*number)).find_map(|number| {
            let known = self.members.get(number)?.reader()?.member_directories().ok()?.len();
            let all = self.members.len() - self.operator.to_come();
            (known < all)
                .then(|| format!("member {number} knows {known} directories of {all} by the log"))
        })
    }
}
