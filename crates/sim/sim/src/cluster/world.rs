//! The world: members, what is under way between them, their clients, and one queue of all that is going to happen.
//!
//! Whatever happens, happens to one member at one moment: a round of one of its sides, a message that arrives, a client's
//! turn. After each, what the member sent is on its way, its next rounds are planned, its clients have heard, and the judges
//! have looked at it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Weak,
};

use quorate_etcd_server::SYSTEM_GROUP;
use quorate_host::Host;
use quorate_node::{PeerInfo, PeerMessage, SnapshotProgress};
use quorate_raft::NodeId;
use quorate_sim_kit::EventQueue;

use super::{
    access::Access,
    boundaries::{Boundaries, FaultStep},
    chronicle::Chronicle,
    clients::{sessions, watchers},
    focus::Focus,
    groups::{Further, Groups},
    handshakes::Handshakes,
    history::History,
    judge::Checker,
    lasting::Lasting,
    member::Member,
    network::{Network, exponential},
    operator::Operator,
    plan::{MS, Plan, SECOND},
    session::Session,
    slow_reader::SlowReader,
    watcher::Watcher,
};
use crate::{
    core::Rolling,
    core::world::{Counts, Judge, Violation},
    rng::Rng,
};

/// How often a server looks at its clock.
pub(super) const TICK_NS: u64 = 200 * MS;
/// How much later than it could a thread runs, at most.
pub(super) const THREAD_DELAY_NS: u64 = 40_000;

/// How often a member whose connections broke is taken for gone.
const FALSE_ALARMS_PPM: u32 = 100_000;
/// As many short jobs take the time of one long one.
const SHORT_JOBS: u64 = 100;

/// A side of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Raft = 0,
    Apply = 1,
    Beside = 2,
    Log = 3,
}

const SIDES: [Side; 4] = [Side::Raft, Side::Apply, Side::Beside, Side::Log];

/// Something that is going to happen.
#[derive(Debug)]
pub(super) enum Event {
    Round {
        member: usize,
        boot: u64,
        side: Side,
    },
    /// The overlapping sync ends that began at the event with the number `begun`.
    SyncEnd {
        member: usize,
        boot: u64,
        begun: u64,
    },
    Tick {
        member: usize,
        boot: u64,
    },
    Arrival {
        from: usize,
        to: usize,
        /// What the sender said of itself when the connection began.
        peer_info: PeerInfo,
        message: Box<PeerMessage>,
    },
    /// A member hears that another one knows it from another directory.
    Refused {
        member: usize,
        peer_info: PeerInfo,
        by: usize,
    },
    /// A member hears that a connection is up or down.
    Connection {
        at: usize,
        peer: usize,
        up: bool,
    },
    Session(usize),
    Watcher(usize),
    SlowReader(usize),
    /// Something happens to the further groups.
    Groups,
    /// The members may be changed.
    Operator,
    /// The callers of a seed about authentication.
    Callers,
    InjectedFault,
    FaultStep(FaultStep),
    Restart(usize),
    /// A damaged member asks to be replaced.
    Replacement(usize),
    /// The safety phase is over.
    Heal,
}

/// One world.
#[derive(Debug)]
pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) now: u64,
    queue: EventQueue<u64, Event>,
    pub(super) rng: Rng,
    pub(super) network: Network,
    pub(super) members: Vec<Member>,
    pub(super) sessions: Vec<Session>,
    pub(super) watchers: Vec<Watcher>,
    pub(super) slow_readers: Vec<SlowReader>,
    pub(super) access: Access,
    pub(super) boundaries: Boundaries,
    pub(super) history: History,
    pub(super) checker: Checker,
    /// Members whose disk was told to fail: they may stop with an error.
    pub(super) excused: BTreeSet<usize>,
    /// Members with a bit to flip before they start again.
    pub(super) rotten: BTreeSet<usize>,
    /// The overlapping syncs that have ended before an earlier one.
    pub(super) overtaking_syncs: u64,
    /// The power is to go while a snapshot is installed.
    pub(super) install_cut: bool,
    pub(super) handshakes: Handshakes,
    /// The processes that ended: nothing is to be left of them.
    pub(super) lost: Vec<Weak<Host>>,
    pub(super) groups: Groups,
    pub(super) operator: Operator,
    pub(super) lasting: Lasting,
    pub(super) healed_at: Option<u64>,
    /// How many faults there were, those that were left out included.
    pub(super) faults: u64,
    /// Clients ask for nothing more.
    pub(super) closing: bool,
    pub(super) events: u64,
    pub(super) hash: Rolling,
    pub(super) counts: Counts,
    pub(super) chronicle: Chronicle,
    pub(super) numbers: BTreeMap<NodeId, usize>,
}

impl World {
    pub(super) fn new(plan: Plan, chronicle: Chronicle) -> Self {
        let members = Member::all(&plan);
        let numbers = members.iter().map(|member| (member.id, member.number)).collect();
        let mut world = Self {
            now: 0,
            queue: EventQueue::default(),
            rng: Rng::fork(plan.seed, 0x3071d),
            network: Network::new(plan.network, Rng::fork(plan.seed, 0x4e7)),
            checker: Checker::new(members.len()),
            members,
            sessions: sessions(&plan),
            watchers: watchers(&plan),
            slow_readers: SlowReader::all(&plan),
            access: Access::new(plan.seed),
            boundaries: Boundaries::new(plan.seed),
            history: History::default(),
            excused: BTreeSet::new(),
            rotten: BTreeSet::new(),
            overtaking_syncs: 0,
            install_cut: false,
            handshakes: Handshakes::default(),
            lost: Vec::new(),
            groups: Groups::default(),
            operator: Operator::new(plan.members..plan.everybody()),
            lasting: Lasting::new(plan.seed),
            healed_at: None,
            faults: 0,
            closing: false,
            events: 0,
            hash: Rolling::new(plan.seed),
            counts: Counts::default(),
            chronicle,
            numbers,
            plan,
        };
        world.plan_beginning();
        world
    }

    fn plan_beginning(&mut self) {
        for member in 0..self.plan.members {
            let at = self.rng.below(100 * MS);
            self.put(at, Event::Restart(member));
        }
        for number in 0..self.sessions.len() {
            if let Some(session) = self.sessions.get_mut(number) {
                session.next_at = SECOND;
            }
            self.plan_turn(number);
        }
        for watcher in 0..self.watchers.len() {
            self.put(SECOND, Event::Watcher(watcher));
        }
        for slow_reader in 0..self.slow_readers.len() {
            self.put(SECOND, Event::SlowReader(slow_reader));
        }
        self.plan_groups();
        if self.plan.focus == Some(Focus::Access) {
            self.put(SECOND, Event::Callers);
        }
        if self.plan.joins > 0 {
            self.put(5 * SECOND, Event::Operator);
        }
        if !self.plan.faults.is_empty() {
            self.put(2 * SECOND, Event::InjectedFault);
        }
        self.put(self.plan.safety_ns, Event::Heal);
    }

    /// Plans something.
    pub(super) fn put(&mut self, at: u64, event: Event) {
        self.queue.push(at.max(self.now), event);
    }

    /// Lets the next thing happen.
    ///
    /// # Errors
    /// A judge convicts.
    pub(super) fn step(&mut self) -> Result<(), Violation> {
        let Some((at, event)) = self.queue.pop() else { return Ok(()) };
        self.now = at;
        self.events += 1;
        self.hash.add(at);
        match event {
            Event::Round { member, boot, side } => self.round(member, boot, side),
            Event::SyncEnd { member, boot, begun } => self.end_sync(member, boot, begun),
            Event::Tick { member, boot } => self.tick(member, boot),
            Event::Arrival { from, to, peer_info, message } => {
                self.arrive(from, to, peer_info, *message)
            }
            Event::Refused { member, peer_info, by } => self.refused(member, peer_info, by),
            Event::Connection { at, peer, up } => self.connection(at, peer, up),
            Event::Session(session) => self.turn(session),
            Event::Watcher(watcher) => self.turn_of_watcher(watcher),
            Event::SlowReader(slow_reader) => self.turn_of_slow_reader(slow_reader),
            Event::Groups => self.turn_of_groups(),
            Event::Operator => self.turn_of_operator(),
            Event::Callers => self.turn_of_callers(),
            Event::FaultStep(step) => self.continue_fault(step),
            Event::InjectedFault => {
                self.inject();
                Ok(())
            }
            Event::Restart(member) => self.restart(member),
            Event::Replacement(member) => self.ask_for_replacement(member),
            Event::Heal => {
                self.heal();
                Ok(())
            }
        }
    }

    /// Whether this process is the one that was meant, and not standing still; if it stands still, `again` comes later.
    pub(super) fn is_awake(
        &mut self,
        member: usize,
        boot: Option<u64>,
        again: impl FnOnce() -> Event,
    ) -> bool {
        let Some(one) = self.members.get(member) else { return false };
        if one.running.is_none() || boot.is_some_and(|boot| boot != one.boots) {
            return false;
        }
        let until = one.paused_until;
        if until > self.now {
            self.excuse_until(member, until);
            // Its threads wake in any order.
            let at = until + self.rng.below(MS);
            self.put(at, again());
            return false;
        }
        true
    }

    fn round(&mut self, member: usize, boot: u64, side: Side) -> Result<(), Violation> {
        if !self.is_awake(member, Some(boot), || Event::Round { member, boot, side }) {
            return Ok(());
        }
        let now = self.now;
        if self.is_hung(member, side) {
            return Ok(());
        }
        let busy_ns = self.disk_time(member);
        let Some(one) = self.members.get_mut(member) else { return Ok(()) };
        one.tell_time(now);
        let Some(running) = &mut one.running else { return Ok(()) };
        let busy_until = running.busy_until(side);
        // Another one is planned at another time.
        let Some(planned) = running.planned.get_mut(side as usize) else { return Ok(()) };
        if planned.take_if(|planned| *planned <= now).is_none() {
            return Ok(());
        }
        if busy_until > now {
            *planned = Some(busy_until);
            self.put(busy_until, Event::Round { member, boot, side });
            return Ok(());
        }
        let calls = one.disk.counts();
        let outcome = match side {
            Side::Raft => {
                one.unheard_since = None;
                running.raft.round().map(drop)
            }
            Side::Log => {
                if let Some(sync) = running.log.begin_round() {
                    let begun = self.events;
                    running.syncs.insert(begun, sync);
                    self.queue.push(now + busy_ns, Event::SyncEnd { member, boot, begun });
                }
                Ok(())
            }
            Side::Apply => {
                let outcome = running.apply().round();
                outcome.and_then(|_| running.groups.values_mut().try_for_each(Further::round))
            }
            Side::Beside => {
                running.backlog.take().into_iter().for_each(|job| job());
                Ok(())
            }
        };
        let has_synced_state = side == Side::Apply && one.disk.counts().syncs > calls.syncs;
        if has_synced_state {
            running.hang(now + busy_ns);
        }
        let installs = running.raft.is_installing();
        match outcome {
            Ok(()) => {
                if side == Side::Raft {
                    self.look_at_calls(member, calls, "the Raft side")?;
                }
                self.maybe_cut_install(member, installs);
                self.maybe_cut_migration(member);
                self.after_event(member)?;
                if installs && has_synced_state && self.aims_at_installs() {
                    self.crash_if_up(member);
                }
                self.maybe_restart_at_membership(member)
            }
            Err(error) => self.stopped(member, &error),
        }
    }

    /// Whether a side waits for a disk that hangs. It goes on when the disk does.
    fn is_hung(&mut self, member: usize, side: Side) -> bool {
        let Some(one) = self.members.get_mut(member).filter(|_| side != Side::Raft) else {
            return false;
        };
        let boot = one.boots;
        let until = one.hung_until;
        let slot = one.running.as_mut().and_then(|running| running.planned.get_mut(side as usize));
        let Some(planned) = slot.filter(|_| until > self.now) else { return false };
        *planned = Some(until);
        self.put(until, Event::Round { member, boot, side });
        true
    }

    /// How long a sync takes here and now.
    fn disk_time(&mut self, member: usize) -> u64 {
        let disk = self.plan.disk;
        let mut lasts_ns = disk.sync_least_ns + exponential(&mut self.rng, disk.sync_more_ns);
        if let Some(one) = self.members.get(member)
            && one.slow_disk.0 > self.now
        {
            lasts_ns += one.slow_disk.1;
        }
        lasts_ns
    }

    /// How long a job takes at most, or waits for its turn: long ones as long as the plan says.
    fn job_time(&self, member: usize) -> u64 {
        let running = self.members.get(member).and_then(|one| one.running.as_ref());
        let is_short = running.is_some_and(|running| running.backlog.is_short());
        if is_short { self.plan.job_delay_ns / SHORT_JOBS } else { self.plan.job_delay_ns }
    }

    fn tick(&mut self, member: usize, boot: u64) -> Result<(), Violation> {
        if !self.is_awake(member, Some(boot), || Event::Tick { member, boot }) {
            return Ok(());
        }
        let now = self.now;
        self.put(now + TICK_NS, Event::Tick { member, boot });
        let Some(one) = self.members.get_mut(member) else { return Ok(()) };
        one.tell_time(now);
        if let Some(running) = &mut one.running {
            if self.plan.absurd_adviser {
                super::adviser::advise_absurdly(&running.handle, self.plan.seed, now);
            }
            running.tasks.tick();
            if running.tasks.removed().is_some() {
                return self.leaves(member);
            }
            if let Err(error) = running.step_assembly() {
                return self.stopped(member, &error);
            }
        }
        self.redialled(member);
        self.check_member_list(member)?;
        self.after_event(member)
    }

    fn connection(&mut self, at: usize, peer: usize, up: bool) -> Result<(), Violation> {
        if !self.is_awake(at, None, || Event::Connection { at, peer, up }) {
            return Ok(());
        }
        if up && !self.would_dial(at, peer) {
            return self.after_event(at);
        }
        let Some(other) = self.members.get(peer) else { return Ok(()) };
        // Now and then somebody is believed to be gone who only can't be reached.
        let is_gone = other.running.is_none() || self.rng.chance(FALSE_ALARMS_PPM);
        let peer = other.id;
        let Some(one) = self.members.get(at) else { return Ok(()) };
        one.tell_time(self.now);
        if let Some(running) = &one.running {
            if up {
                running.handle.peer_connected(peer);
            } else {
                running.handle.peer_disconnected(peer);
                if is_gone {
                    running.handle.peer_gone(peer);
                }
            }
        }
        self.after_event(at)
    }

    /// After something happened to a member: what it sent leaves, what it has to do is planned, its clients hear, judges look.
    pub(super) fn after_event(&mut self, member: usize) -> Result<(), Violation> {
        if self.excused.contains(&member) {
            self.history.disk_fault_at = Some(self.now);
        }
        self.carry(member)?;
        self.plan_rounds(member);
        self.wake_clients(member)?;
        if let Some(failure) = self.history.take_failure()
            && !self.excused.contains(&member)
        {
            let detail = format!("a client of member {member} is told: {failure}");
            return Err(Violation::new(Judge::Contract, detail));
        }
        self.look_where_told(member)?;
        self.look_at_groups()?;
        self.check_whole_state(member)?;
        for session in &mut self.sessions {
            session.look_refused(&self.plan, &self.members)?;
        }
        let Some(one) = self.members.get_mut(member) else { return Ok(()) };
        if let (Some(reader), Some(running)) = (one.reader(), &mut one.running) {
            running.views.note(reader.view());
        }
        one.note_service(self.now);
        one.look_at_limits(self.plan.lower_limits.as_ref())?;
        one.look_awake(self.now, &self.plan)?;
        // What a member without its disk believes counts for nothing; what others believe of it is seen at them.
        if self.lasting.is_old_copy(member) {
            self.checker.note_durable(one);
        } else if !self.handshakes.is_wiped(member) {
            self.checker.look(one, self.excused.contains(&member))?;
        }
        if let Some(view) = one.running.as_ref().and_then(|running| running.raft.view(SYSTEM_GROUP))
        {
            self.hash.add(view.term.0 << 32 ^ view.commit.0);
            self.hash.add(view.last.index.0);
            self.chronicle.note(self.now, member, &view);
        }
        self.wake_callers(member)
    }

    pub(super) fn carry(&mut self, from: usize) -> Result<(), Violation> {
        let Some(peer_info) = self.peer_info(from) else { return Ok(()) };
        let sent = self.members.get(from).and_then(|one| one.running.as_ref());
        let sent = sent.map_or_default(|running| running.outbox.take());
        for (to, message) in sent {
            if let (Some(wrong), Some(to)) =
                (self.mislabelled(&message), self.numbers.get(&to).copied())
            {
                let message = Box::new(wrong);
                self.put(self.now, Event::Arrival { from, to, peer_info, message });
            }
            let Some(to) = self.numbers.get(&to).copied() else { continue };
            if !self.would_dial(from, to) {
                continue;
            }
            self.check_vote(from, to, &message)?;
            if matches!(message, PeerMessage::SnapshotAck { progress: SnapshotProgress::Done, .. })
            {
                self.counts.installs += 1;
            }
            if matches!(message, PeerMessage::SnapshotHas { .. }) {
                self.move_base(from);
            }
            let Some(message) = self.over_the_wire(from, to, message)? else { continue };
            let arrivals = self.network.arrivals(self.now, from, to, &message);
            self.chronicle.message(self.now, from, to, &message, &arrivals);
            for at in arrivals {
                let message = Box::new(message.clone());
                self.put(at, Event::Arrival { from, to, peer_info, message });
            }
        }
        Ok(())
    }

    pub(super) fn plan_rounds(&mut self, member: usize) {
        for side in SIDES {
            let most_ns = match side {
                Side::Raft | Side::Apply => THREAD_DELAY_NS,
                Side::Beside => self.job_time(member),
                Side::Log => self.disk_time(member),
            };
            let on_volume = (side == Side::Log).then(|| self.volume_delay(member, most_ns));
            let delay_ns = on_volume.flatten().unwrap_or_else(|| self.rng.below(most_ns));
            let now = self.now;
            if side == Side::Log && self.writes_already(member) {
                continue;
            }
            let Some(one) = self.members.get_mut(member) else { return };
            let boot = one.boots;
            let Some(at) = one.next_round(side, now) else { continue };
            let at = at.max(one.install_end(side, now, self.plan.install_ns)) + delay_ns;
            let Some(running) = &mut one.running else { return };
            let Some(planned) = running.planned.get_mut(side as usize) else { continue };
            if planned.is_none_or(|planned| planned > at || planned < now) {
                *planned = Some(at);
                self.put(at, Event::Round { member, boot, side });
            }
        }
    }

    /// Whether the end of a write is planned.
    fn writes_already(&mut self, member: usize) -> bool {
        let now = self.now;
        let Some(one) = self.members.get_mut(member) else { return false };
        let Some(running) = &one.running else { return false };
        // A leader that waits for no entry does not notice a disk that hangs: for another group, or while the log's head is cut.
        let waits =
            running.raft.view(SYSTEM_GROUP).is_some_and(|view| view.durable < view.last.index);
        if (running.log.is_ready() || !running.syncs.is_empty()) && waits {
            one.writes_since.get_or_insert(now);
        } else {
            one.writes_since = None;
        }
        let planned = running.planned.get(Side::Log as usize).copied().flatten();
        planned.is_some_and(|planned| planned >= now)
    }

    /// What is under way from and to a member is lost.
    pub(super) fn forget_arrivals(&mut self, member: usize) {
        let touches = |event: &Event| matches!(event, Event::Arrival { from, to, .. } if *from == member || *to == member);
        self.queue.retain(|event| !touches(event));
    }

    /// What is under way from one member to another is lost.
    pub(super) fn forget_arrivals_between(&mut self, sender: usize, receiver: usize) {
        let is_one = |event: &Event| matches!(event, Event::Arrival { from, to, .. } if (*from, *to) == (sender, receiver));
        self.queue.retain(|event| !is_one(event));
    }
}
