//! Injects faults, and heals them.

use std::{
    future::Future,
    path::PathBuf,
    pin::pin,
    sync::Arc,
    task::{Context, Waker},
};

use bytes::{BufMut, Bytes, BytesMut};
use quorate_etcd_api::{backend::Backend, handle::kv};
use quorate_etcd_proto::etcdserverpb::DeleteRangeRequest;
use quorate_etcd_server::SYSTEM_GROUP;
use quorate_node::{Envelope, PeerMessage};
use quorate_raft::{EntryId, GroupId, Index, Message, NodeId, Role, TERM_MAX, Term};
use quorate_storage::wal::forged_headers;
use quorate_vfs::{CrashStyle, Faults, MemoryVfs};

use super::{
    judge::Told,
    member::{Member, Running},
    network::exponential,
    plan::{InjectedFault, MS, SECOND},
    tally::Ledger,
    world::{Event, Side, World},
};
use crate::{
    core::world::{Judge, Violation},
    rng::Rng,
};

/// The most proposals that are left at an isolated member.
const STRANDED_MAX: u64 = 40;
/// The length of a forged value, in bytes.
const FORGED_BYTES: usize = 12 << 10;
/// The approximate number of disk calls in a snapshot install, including its log record.
const INSTALL_CALLS: u64 = 140;
/// The time a deposed leader's state machine hangs: enough for other leaders to take over, and for
/// the leases that they renew to reach their original expiry.
const DEPOSED_HANGS_NS: u64 = 10 * SECOND;

impl World {
    /// Injects a fault, and schedules the next one. Each fault has its own random stream, so
    /// skipping one does not change the others.
    pub(super) fn inject(&mut self) {
        if self.healed_at.is_some() {
            return;
        }
        let number = self.faults;
        self.faults += 1;
        let own = Rng::fork(self.plan.seed, 0x0bad_0000 + number);
        let usual = std::mem::replace(&mut self.rng, own);
        let at = self.now + exponential(&mut self.rng, self.plan.fault_every_ns) + MS;
        self.put(at, Event::InjectedFault);
        if !self.plan.skipped.contains(&number) {
            self.go_wrong();
        }
        self.rng = usual;
    }

    fn go_wrong(&mut self) {
        let member = self.victim();
        let lasts_ns = self.rng.within(100 * MS, 8 * SECOND);
        let until = self.now + lasts_ns;
        let number = self.rng.position(self.plan.faults.len());
        let Some(fault) = self.plan.faults.get(number).copied() else { return };
        self.chronicle.fault(self.now, None, format!("{fault:?} {member}"), Some(until));
        match fault {
            InjectedFault::Crash => self.crash_if_up(member),
            InjectedFault::CrashAll => {
                (0..self.members.len()).for_each(|member| self.crash_if_up(member));
            }
            InjectedFault::PowerOff => self.power_off(member),
            InjectedFault::Pause => {
                if let Some(one) = self.members.get_mut(member) {
                    one.paused_until = until;
                    (one.awake_since, one.unheard_since) = (until + SECOND, None);
                }
            }
            InjectedFault::Isolate => self.isolate(member, until),
            InjectedFault::Split => {
                let side = self.rng.draw();
                let of = |number: usize| side >> (number % 64) & 1;
                self.cut(until, |from, to| of(from) != of(to));
            }
            InjectedFault::OneWay => self.cut(until, |from, _| from == member),
            InjectedFault::Bridge => self.cut(until, |from, to| from != member && to != member),
            InjectedFault::SlowDisk => {
                let more_ns = self.rng.within(50 * MS, 2 * SECOND);
                if let Some(one) = self.members.get_mut(member) {
                    one.slow_disk = (until, more_ns);
                }
            }
            InjectedFault::ApplyHangs => {
                let running = self.members.get_mut(member).and_then(|one| one.running.as_mut());
                if let Some(running) = running {
                    running.hang(self.now + lasts_ns);
                }
            }
            InjectedFault::Depose => self.depose(),
            InjectedFault::DiskHangs => {
                if let Some(one) = self.members.get_mut(member) {
                    one.hung_until = until;
                }
            }
            InjectedFault::SyncFails => {
                let sync = self.rng.below(8);
                self.break_disk(member, Faults { fail_sync: Some(sync), ..Faults::default() });
            }
            InjectedFault::DiskFull => self.fill_disk(member),
            InjectedFault::BitFlip => {
                self.rotten.insert(member);
                self.crash_if_up(member);
            }
            InjectedFault::Wipe => self.wipe(member),
            InjectedFault::WildTerm => self.claim_a_wild_term(member),
            InjectedFault::BadProposal => self.forward_garbage(),
            InjectedFault::Mislabel => self.handshakes.mislabels_until = until,
            InjectedFault::Reset => self.reset(member),
            InjectedFault::Strand => {
                let mut count = self.rng.within(1, STRANDED_MAX);
                let mut member = member;
                if self.aims_at_installs() {
                    // Only a leader appends them, and the next snapshot has to end among them.
                    (member, count) = (self.leader().unwrap_or(member), 10 * STRANDED_MAX);
                }
                self.cut(until, |from, to| from == member || to == member);
                self.leave_proposals(member, count, b"stranded");
            }
            InjectedFault::Forge => {
                let segment = self.newest_segment(member);
                let lead = self.rng.position(8);
                self.leave_proposals(member, 1, &forged_headers(segment, lead, FORGED_BYTES));
            }
            InjectedFault::InstallCut => self.install_cut = true,
            InjectedFault::LateAnswers => self.delay_answers(),
            InjectedFault::LagThenIsolate => self.lag_then_isolate(member),
        }
    }

    /// Picks a random member, with a bias towards the leader.
    fn victim(&mut self) -> usize {
        let anybody = self.rng.position(self.members.len());
        let leader = self.leader();
        leader.filter(|_| self.rng.chance(400_000)).unwrap_or(anybody)
    }

    /// Isolates the leader long enough for another to be elected. Its state machine hangs for
    /// longer, unless another member's already does.
    fn depose(&mut self) {
        let hangs = |member: &Member| {
            member
                .running
                .as_ref()
                .is_some_and(|running| running.busy_until(Side::Apply) > self.now + SECOND)
        };
        let one_hangs = self.members.iter().any(hangs);
        let Some(leader) = self.leader() else { return };
        if let Some(running) =
            self.members.get_mut(leader).and_then(|one| one.running.as_mut()).filter(|_| !one_hangs)
        {
            running.hang(self.now + DEPOSED_HANGS_NS);
        }
        let until = self.now + self.rng.within(2, 4) * self.plan.election_ns;
        self.cut(until, |from, to| from == leader || to == leader);
    }

    /// A member that believes it is the leader.
    pub(super) fn leader(&self) -> Option<usize> {
        let leads = |member: &&Member| {
            let view = member.running.as_ref().and_then(|running| running.raft.view(SYSTEM_GROUP));
            view.is_some_and(|view| view.role == Role::Leader)
        };
        self.members.iter().find(leads).map(|member| member.number)
    }

    pub(super) fn crash_if_up(&mut self, member: usize) {
        if self.members.get(member).is_some_and(|one| one.running.is_some()) {
            self.crash(member);
        }
    }

    /// Whether the run targets a bug that needs a crash between a snapshot's install and its log
    /// record. A randomly chosen disk call seldom falls there.
    pub(super) fn aims_at_installs(&self) -> bool {
        self.plan.mutant == super::bugs::OF_INSTALLS
    }

    /// Cuts the power at one of the next disk calls, also for a member that is about to restart.
    fn power_off(&mut self, member: usize) {
        let call = self.rng.below(60);
        let faults = Faults { power_off_at_call: Some(call), ..Faults::default() };
        self.break_disk(member, faults);
    }

    /// The number of the newest segment of this member's log.
    fn newest_segment(&self, member: usize) -> u64 {
        let files = self.members.get(member).map_or_default(|one| one.disk.files());
        let number = |(path, _): &(PathBuf, u64)| {
            let name = path.file_name()?.to_str()?.strip_suffix(".wal")?;
            u64::from_str_radix(name, 16).ok()
        };
        files.iter().filter_map(number).max().unwrap_or(1)
    }

    /// Proposes `count` deletions of a missing key. No client waits for them and they change
    /// nothing, so no history needs to record them.
    pub(super) fn leave_proposals(&mut self, member: usize, count: u64, key: &[u8]) {
        let Some(one) = self.members.get(member) else { return };
        let Some(running) = &one.running else { return };
        one.tell_time(self.now);
        for _ in 0..count {
            let request = DeleteRangeRequest { key: key.to_vec().into(), ..Default::default() };
            let answer = kv::delete_range(&running.front, request);
            let _ = pin!(answer).poll(&mut Context::from_waker(Waker::noop()));
        }
        self.plan_rounds(member);
    }

    /// Cuts the power at one of the next disk calls, if an install is in progress and such a cut is
    /// pending.
    pub(super) fn maybe_cut_install(&mut self, member: usize, installs: bool) {
        if installs && std::mem::take(&mut self.install_cut) {
            let call = self.rng.below(INSTALL_CALLS);
            let faults = Faults { power_off_at_call: Some(call), ..Faults::default() };
            self.break_disk(member, faults);
        }
    }

    pub(super) fn break_disk(&mut self, member: usize, faults: Faults) {
        if let Some(one) = self.members.get(member) {
            one.disk.set_faults(faults);
            self.excused.insert(member);
        }
    }

    fn fill_disk(&mut self, member: usize) {
        let Some(one) = self.members.get(member) else { return };
        let used: u64 = one.disk.files().iter().map(|(_, size_bytes)| size_bytes).sum();
        let capacity_bytes = Some(used + self.rng.below(64 << 10));
        self.break_disk(member, Faults { capacity_bytes, ..Faults::default() });
    }

    /// Partitions a member from all others until `until`.
    pub(super) fn isolate(&mut self, member: usize, until: u64) {
        self.cut(until, |from, to| from == member || to == member);
    }

    pub(super) fn cut(&mut self, until: u64, cuts: impl Fn(usize, usize) -> bool) {
        for from in 0..self.members.len() {
            for to in (0..self.members.len()).filter(|to| *to != from) {
                if cuts(from, to) {
                    self.network.cut(from, to, until);
                }
            }
        }
    }

    /// Forwards proposals that no member can apply, as a broken process or a later version might.
    fn forward_garbage(&mut self) {
        let leads = |member: &Member| {
            let view = member.running.as_ref()?.raft.view(SYSTEM_GROUP)?;
            (view.role == Role::Leader).then_some((member.number, view.term))
        };
        let Some((to, term)) = self.members.iter().find_map(leads) else { return };
        let from = (to + 1) % self.members.len();
        let Some(peer_info) = self.peer_info(from).filter(|_| from != to) else { return };
        let mut later = BytesMut::new();
        Envelope::begin(NodeId(1), self.rng.draw(), &mut later);
        later.put_u8(200);
        let mut proposals = vec![Bytes::from_static(&[9; 20]), later.freeze(), Bytes::new()];
        proposals.truncate(1 + self.rng.position(3));
        let group = GroupId(0);
        let incarnation = self.rng.draw();
        let number = 0;
        let message = PeerMessage::Forward { group, term, incarnation, number, proposals };
        self.put(self.now, Event::Arrival { from, to, peer_info, message: Box::new(message) });
    }

    /// Sends a message in another member's name with a term near the maximum, as a broken process
    /// might.
    fn claim_a_wild_term(&mut self, to: usize) {
        let from = self.rng.position(self.members.len());
        let Some(peer_info) = self.peer_info(from).filter(|_| from != to) else { return };
        let term = Term(TERM_MAX - self.rng.below(3));
        let message = match self.rng.below(3) {
            0 => Message::HeartbeatReply { term, round: 0 },
            1 => Message::RequestVoteReply { term, pre_vote: false, granted: false },
            _ => {
                let last = EntryId { term: Term(term.0 - 1), index: Index(1 << 40) };
                Message::RequestVote { term, pre_vote: false, last, transfer: true }
            }
        };
        let message = PeerMessage::Raft { group: GroupId(0), message };
        self.put(self.now, Event::Arrival { from, to, peer_info, message: Box::new(message) });
    }

    /// Resets a member's connections in both directions.
    fn reset(&mut self, member: usize) {
        self.forget_arrivals(member);
        for other in (0..self.members.len()).filter(|other| *other != member) {
            for (at, peer) in [(other, member), (member, other)] {
                let down = self.now + self.rng.below(MS);
                self.put(down, Event::Connection { at, peer, up: false });
                let up = down + self.rng.within(MS, 100 * MS);
                self.put(up, Event::Connection { at, peer, up: true });
            }
        }
    }

    /// Flips a bit in a file of a member that is about to start. On that copy of its disk, a server
    /// must refuse to start or show the same state. The member then starts from the undamaged disk;
    /// the operator's replacement of members is tested elsewhere.
    pub(super) fn try_a_flipped_bit(&mut self, number: usize) -> Result<(), Violation> {
        let now = self.now;
        let further = (self.group_config(), Ledger::default());
        let Some(member) = self.members.get_mut(number) else { return Ok(()) };
        // A power loss may drop the marks that distinguish a damaged last batch from a torn one:
        // docs/formats/wal.md.
        let told = if member.power_was_lost { Told::default() } else { self.checker.told(number) };
        let good = member.disk.crashed_copy(CrashStyle::KeepAll, 0);
        let bad = member.disk.crashed_copy(CrashStyle::KeepAll, 0);
        let files: Vec<_> =
            bad.files().into_iter().filter(|(_, size_bytes)| *size_bytes > 0).collect();
        let Some((path, size_bytes)) = self.rng.pick(&files).cloned() else { return Ok(()) };
        let offset = self.rng.below(size_bytes);
        let bit = self.rng.below(8);
        bad.flip(&path, offset, 1 << bit);
        let Ok(truth) = member.start_on(&good, now, &further) else { return Ok(()) };
        let Ok(shown) = member.start_on(&bad, now, &further) else { return Ok(()) };
        self.lost.extend([&truth, &shown].map(|process| Arc::downgrade(process.handle.host())));
        let place = format!("{} at {offset}, bit {bit}", path.display());
        compare(&truth, &shown, told).map_err(|what| {
            let detail = format!("member {number} starts with a flipped bit ({place}): {what}");
            Violation::new(Judge::Corruption, detail)
        })?;
        let off = |disk: &MemoryVfs| disk.crash(CrashStyle::KeepAll, 0);
        off(&good);
        off(&bad);
        Ok(())
    }

    /// Ends the safety phase: heals all faults, and injects no more.
    pub(super) fn heal(&mut self) {
        self.healed_at = Some(self.now);
        self.chronicle.fault(self.now, None, "heals".into(), None);
        self.network.heal();
        self.rotten.clear();
        self.install_cut = false;
        for member in 0..self.members.len() {
            let Some(one) = self.members.get_mut(member) else { continue };
            one.paused_until = 0;
            one.slow_disk = (0, 0);
            one.hung_until = 0;
            let is_up = one.running.is_some();
            if self.excused.contains(&member) {
                // A process cannot trust a disk that has failed it, so it ends.
                if is_up {
                    self.crash(member);
                } else if let Some(one) = self.members.get(member) {
                    one.disk.set_faults(Faults::default());
                    self.excused.remove(&member);
                }
            }
        }
    }
}

/// Checks that a server with a flipped bit shows the same state and log as one without.
fn compare(truth: &Running, shown: &Running, told: Told) -> Result<(), String> {
    let right = truth.handle.reader();
    let wrong = shown.handle.reader();
    // A state that lacks its own records shows nothing until a peer has sent them.
    if wrong.is_incomplete() && shown.handle.serves() {
        return Err("it serves an incomplete state".to_owned());
    }
    if right.applied() != wrong.applied() && !wrong.is_incomplete() {
        return Err(format!("applied {:?} instead of {:?}", wrong.applied(), right.applied()));
    }
    // A flipped bit that is detected on reading gives an error, which is not a wrong answer.
    if let (Ok(right), Ok(wrong)) = (right.hash_kv(0), wrong.hash_kv(0))
        && right != wrong
        && !shown.handle.reader().is_incomplete()
    {
        return Err(format!("the state is {wrong:?} instead of {right:?}"));
    }
    let (Some(right), Some(wrong)) = (truth.raft.view(SYSTEM_GROUP), shown.raft.view(SYSTEM_GROUP))
    else {
        return Ok(());
    };
    if wrong.last.index.0 < told.durable.min(right.last.index.0) {
        return Err(format!("its log ends at {} instead of {}", wrong.last, right.last));
    }
    // The step in which the process died was never acknowledged, so its record may be lost.
    let is_back = wrong.term.0 < told.term.min(right.term.0);
    let forgets = wrong.term.0 == told.term && told.vote.is_some() && wrong.vote != told.vote;
    if is_back || forgets {
        return Err(format!(
            "term and vote are {:?} instead of {:?}",
            (wrong.term, wrong.vote),
            (right.term, right.vote)
        ));
    }
    Ok(())
}
