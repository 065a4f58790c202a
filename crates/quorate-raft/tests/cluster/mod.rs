//! A whole cluster in one thread: virtual time, one seed, and injected network and disk faults.
//!
//! The seed and the caller determine the whole run. Members are real cores with a minimal correct
//! driver, and [`Judge`] checks all of them after each step. In scripts, messages and writes wait
//! for a command; under [`Cluster::run_for`] each takes a random time.
//!
//! Left out: clock drift, corrupted content.

mod disk;
mod judge;
mod member;
mod timeless;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

pub(crate) use disk::Entry;
pub(crate) use judge::Judge;
pub(crate) use member::{Body, Input, Member, Outcome};
use quorate_raft::{
    AppendOutcome, Config, EntryId, HardState, Index, Membership, Message, Mono, NodeId, Role,
    SnapshotMeta, Term, Verdict,
};
use quorate_random::Xorshift64;

pub(crate) const MILLISECOND: u64 = 1_000_000;

/// A seeded generator (xorshift64*, independent of the core's).
pub(crate) struct Dice(Xorshift64);

impl Dice {
    pub(crate) fn new(seed: u64) -> Self {
        Self(Xorshift64::from_state(seed.wrapping_mul(0x2545_f491_4f6c_dd1d)))
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.0.draw()
    }

    /// A number below `end`.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0.below(end)
    }

    pub(crate) fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// A message in flight.
#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    pub(crate) due: Mono,
    pub(crate) body: Body,
}

/// Network and disk behaviour while the cluster runs on its own.
#[derive(Clone, Debug)]
pub(crate) struct Weather {
    pub(crate) loss_percent: u64,
    pub(crate) duplicate_percent: u64,
    pub(crate) delay_ns: (u64, u64),
    pub(crate) sync_ns: (u64, u64),
}

impl Default for Weather {
    fn default() -> Self {
        Self {
            loss_percent: 0,
            duplicate_percent: 0,
            delay_ns: (MILLISECOND / 10, MILLISECOND),
            sync_ns: (MILLISECOND / 10, 2 * MILLISECOND),
        }
    }
}

pub(crate) struct Cluster {
    pub(crate) now: Mono,
    pub(crate) members: BTreeMap<NodeId, Member>,
    pub(crate) flying: Vec<Packet>,
    pub(crate) cut: BTreeSet<(NodeId, NodeId)>,
    pub(crate) weather: Weather,
    pub(crate) judge: Judge,
    pub(crate) dice: Dice,
    /// The number of rejected appends.
    pub(crate) refusals: u64,
    payload: u64,
    context: u64,
    is_timeless: bool,
    is_judged: bool,
    /// The last snapshot sent, by sender and receiver.
    snapshots: BTreeMap<(NodeId, NodeId), SnapshotMeta>,
}

impl Cluster {
    /// Members `1..=voters`, then the learners; all fresh and started.
    pub(crate) fn new(config: &Config, voters: u64, learners: u64, seed: u64) -> Self {
        Self::with_spares(config, voters, learners, 0, seed)
    }

    /// Also adds spare nodes that are not members yet.
    pub(crate) fn with_spares(
        config: &Config,
        voters: u64,
        learners: u64,
        spares: u64,
        seed: u64,
    ) -> Self {
        let learners = voters + 1..=voters + learners;
        let spares = learners.end() + 1..=learners.end() + spares;
        let of = |ids: std::ops::RangeInclusive<u64>| ids.map(NodeId).collect();
        Self::of_members(config, [of(1..=voters), of(learners), of(spares)], seed)
    }

    /// Voters, learners, and spare nodes that are not members yet.
    pub(crate) fn of_members(
        config: &Config,
        [voters, learners, spares]: [BTreeSet<NodeId>; 3],
        seed: u64,
    ) -> Self {
        let ids = [&voters, &learners, &spares].map(Clone::clone).into_iter().flatten();
        let membership = Membership { learners, ..Membership::of_voters(voters) };
        let snapshot = SnapshotMeta { last: EntryId::default(), membership };
        let member = |id| Member::new(Config { id, ..config.clone() }, snapshot.clone());
        let members = ids.map(|id| (id, member(id))).collect();
        let mut cluster = Self {
            now: Mono(0),
            members,
            flying: Vec::new(),
            cut: BTreeSet::new(),
            weather: Weather::default(),
            judge: Judge::default(),
            dice: Dice::new(seed),
            refusals: 0,
            payload: 0,
            context: 0,
            is_timeless: false,
            is_judged: true,
            snapshots: BTreeMap::new(),
        };
        for id in cluster.ids() {
            cluster.restart(id);
        }
        cluster
    }

    pub(crate) fn ids(&self) -> Vec<NodeId> {
        self.members.keys().copied().collect()
    }

    pub(crate) fn running(&self) -> Vec<NodeId> {
        self.members.values().filter(|member| member.core.is_some()).map(Member::id).collect()
    }

    pub(crate) fn is_running(&self, id: NodeId) -> bool {
        self.members[&id].core.is_some()
    }

    pub(crate) fn view(&self, id: NodeId) -> quorate_raft::View<'_> {
        self.members[&id].core.as_ref().unwrap().view()
    }

    /// The leader of the latest term, if there is one.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        let views = self.running().into_iter().map(|id| self.view(id));
        views
            .filter(|view| view.role == Role::Leader)
            .max_by_key(|view| view.term)
            .map(|view| view.id)
    }

    /// Gives `id` an event and sends the resulting messages.
    pub(crate) fn step(&mut self, id: NodeId, input: &Input) -> Outcome {
        let io_due = self.now.after(self.pick(self.weather.sync_ns));
        let member = self.members.get_mut(&id).unwrap();
        let outcome = member.step(self.now, input, io_due);
        if self.is_timeless {
            member.normalize_timers_and_tokens();
        }
        if self.is_judged {
            self.judge.after_step(&self.members, id, &outcome);
        }
        let member = self.members.get_mut(&id).unwrap();
        member.past = member.core.as_ref().map(quorate_raft::Past::of);
        for (to, body) in &outcome.sent {
            self.refusals += u64::from(is_refusal(body));
            self.post(id, *to, body.clone());
        }
        outcome
    }

    pub(crate) fn propose(&mut self, id: NodeId, count: u64) -> Outcome {
        let payloads = (1..=count).map(|more| self.payload + more).collect();
        self.payload += count;
        self.step(id, &Input::Propose(payloads))
    }

    pub(crate) fn read(&mut self, id: NodeId) -> (u64, Outcome) {
        self.context += 1;
        self.judge.read_begins(id, self.context);
        (self.context, self.step(id, &Input::Read(self.context)))
    }

    pub(crate) fn crash(&mut self, id: NodeId, kept: usize) {
        self.members.get_mut(&id).unwrap().crash(kept);
        if self.is_judged {
            self.judge.crashed(&self.members, id);
        }
    }

    pub(crate) fn restart(&mut self, id: NodeId) {
        let now = self.now;
        let chance = self.dice.next();
        let member = self.members.get_mut(&id).unwrap();
        let seed = if self.is_timeless { member.starts } else { chance };
        member.start(now, seed).unwrap();
        if self.is_timeless {
            member.normalize_timers_and_tokens();
        }
    }

    /// Restarts `id` in `term` with a forged log of these terms.
    pub(crate) fn forge(&mut self, id: NodeId, terms: &[u64], term: u64) {
        let entries: Vec<Entry> =
            terms.iter().zip(1..).map(|(term, index)| Entry::forged(*term, index)).collect();
        let member = self.members.get_mut(&id).unwrap();
        member.crash(0);
        member.disk.log.put(Index(1), &entries);
        member.disk.hard_state = HardState { term: Term(term), vote: None, commit: Index(0) };
        self.restart(id);
    }

    /// Makes the oldest write of `id` durable.
    pub(crate) fn sync_one(&mut self, id: NodeId) -> Option<Outcome> {
        let token = self.members.get_mut(&id).unwrap().disk.sync_one()?;
        Some(self.step(id, &Input::Synced(token)))
    }

    /// Partitions `one` from `other`.
    pub(crate) fn cut(&mut self, one: &[NodeId], other: &[NodeId]) {
        for (a, b) in one.iter().flat_map(|a| other.iter().map(move |b| (*a, *b))) {
            self.cut.extend([(a, b), (b, a)]);
        }
    }

    pub(crate) fn isolate(&mut self, id: NodeId) {
        let others: Vec<NodeId> = self.ids().into_iter().filter(|other| *other != id).collect();
        self.cut(&[id], &others);
    }

    fn pick(&mut self, range: (u64, u64)) -> u64 {
        let (least, most) = range;
        least + self.dice.below(most - least + 1)
    }

    /// Sends a message, unless it is lost at once.
    fn post(&mut self, from: NodeId, to: NodeId, body: Body) {
        if let Body::Snapshot { meta, .. } = &body {
            self.snapshots.insert((from, to), meta.clone());
        }
        if self.cut.contains(&(from, to)) || self.dice.chance(self.weather.loss_percent) {
            return self.lost(from, to, &body);
        }
        if self.dice.chance(self.weather.duplicate_percent) {
            let due = self.now.after(self.pick(self.weather.delay_ns));
            self.flying.push(Packet { from, to, due, body: body.clone() });
        }
        let due = self.now.after(self.pick(self.weather.delay_ns));
        self.flying.push(Packet { from, to, due, body });
    }

    /// A snapshot's sender learns that it failed.
    fn lost(&mut self, from: NodeId, to: NodeId, body: &Body) {
        if matches!(body, Body::Snapshot { .. }) && self.is_running(from) {
            self.step(from, &Input::SnapshotSent { to, meta: None });
        }
    }

    /// Delivers the message if its receiver is running and reachable.
    pub(crate) fn deliver(&mut self, packet: Packet) -> Option<Outcome> {
        let Packet { from, to, body, .. } = packet;
        if self.cut.contains(&(from, to)) || !self.is_running(to) {
            self.lost(from, to, &body);
            return None;
        }
        let meta = match &body {
            Body::Snapshot { meta, .. } => Some(meta.clone()),
            Body::Message(_) => None,
        };
        let outcome = self.step(to, &Input::Receive { from, body });
        assert!(
            !self.is_judged
                || !matches!(outcome.verdict, Verdict::Rejected(reject) if reject != quorate_raft::Reject::Faulted),
            "a core refuses what another core said: {:?}",
            outcome.verdict
        );
        if meta.is_some() && self.is_running(from) && !self.is_timeless {
            self.step(from, &Input::SnapshotSent { to, meta });
        }
        Some(outcome)
    }

    /// The next scheduled event and its time.
    fn next_happening(&self) -> Option<(Mono, Happening)> {
        let packets =
            self.flying.iter().enumerate().map(|(at, packet)| (packet.due, Happening::Arrival(at)));
        let running = || self.members.values().filter(|member| member.core.is_some());
        let writes = running().filter_map(|member| {
            Some((member.disk.queue.front()?.due, Happening::Sync(member.id())))
        });
        let wakes = running().filter_map(|member| {
            Some((member.core.as_ref()?.next_deadline()?, Happening::Wake(member.id())))
        });
        packets.chain(writes).chain(wakes).min()
    }

    /// Lets time pass.
    pub(crate) fn run_for(&mut self, span_ns: u64) {
        let end = self.now.after(span_ns);
        while let Some((due, happening)) = self.next_happening().filter(|(due, _)| *due <= end) {
            self.now = self.now.max(due);
            match happening {
                Happening::Arrival(at) => {
                    let packet = self.flying.swap_remove(at);
                    self.deliver(packet);
                }
                Happening::Sync(id) => {
                    self.sync_one(id);
                }
                Happening::Wake(id) => {
                    self.step(id, &Input::Wake);
                    let next = self.members[&id].core.as_ref().unwrap().next_deadline();
                    assert!(
                        next.is_none_or(|next| next > self.now),
                        "a wake leaves its own deadline behind"
                    );
                }
            }
        }
        self.now = end;
    }

    /// Runs until `done`, at most `span_ns`. Returns whether `done` held.
    pub(crate) fn run_until(&mut self, span_ns: u64, done: impl Fn(&Self) -> bool) -> bool {
        let end = self.now.after(span_ns);
        while !done(self) {
            if self.now >= end {
                return false;
            }
            self.run_for(MILLISECOND);
        }
        true
    }

    /// Whether every running member has applied everything, and the leader has nothing left to
    /// commit and stays.
    pub(crate) fn is_even(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let view = self.view(leader);
        let is_there =
            |id: &NodeId| !self.is_running(*id) || self.view(*id).emitted == view.last.index;
        let is_stable = view.transferee.is_none() && view.membership.voters_outgoing.is_empty();
        is_stable && view.membership.members().iter().all(is_there)
    }

    /// Heals all nodes, links and disks, then expects one leader and every proposal to be applied
    /// by all members.
    pub(crate) fn heal_and_expect_progress(&mut self) {
        self.cut.clear();
        self.weather = Weather::default();
        for id in self.ids() {
            if !self.is_running(id) {
                self.restart(id);
            } else if self.view(id).fault.is_some() {
                self.step(id, &Input::Repaired);
            }
        }
        let timeout = self.members[&NodeId(1)].config.election_timeout_ns;
        // Votes still in flight may yet decide an earlier election.
        self.run_for(2 * timeout);
        assert!(
            self.run_until(20 * timeout, Self::is_even),
            "no progress after all is well: {}",
            self.describe()
        );
        let leader = self.leader().unwrap();
        let before = self.judge.commit_index();
        assert!(
            matches!(self.propose(leader, 3).verdict, Verdict::Proposed { .. }),
            "{}",
            self.describe()
        );
        let reader = *self.view(leader).membership.members().last().unwrap();
        self.read(reader);
        assert!(self.run_until(10 * timeout, |cluster| cluster.is_even()
            && cluster.judge.reads_open() == 0));
        assert!(self.judge.commit_index() >= Index(before.0 + 3));
    }

    /// One line per member.
    pub(crate) fn describe(&self) -> String {
        self.ids()
            .into_iter()
            .fold(String::new(), |text, id| text + &self.describe_member(id) + "\n")
    }

    pub(crate) fn describe_member(&self, id: NodeId) -> String {
        if !self.is_running(id) {
            return format!("{id} is down");
        }
        let view = self.view(id);
        let leader = view.leader.map_or("-".to_string(), |leader| leader.to_string());
        let vote = view.vote.map_or("-".to_string(), |vote| vote.to_string());
        let mut text = format!(
            "{id} {:?} term={} vote={vote} leader={leader} commit={} last={} durable={}",
            view.role, view.term, view.commit, view.last, view.durable
        );
        if let Some(at) = view.membership_index {
            let _ = write!(text, " members={}@{at}", describe_members(view.membership));
        }
        if view.compacted.index > Index(0) {
            let _ = write!(text, " compacted={}", view.compacted);
        }
        if let Some(fault) = view.fault {
            let _ = write!(text, " fault={fault:?}");
        }
        for peer in view.peers() {
            let _ = write!(
                text,
                " {}:{:?}/{}/{}",
                peer.node, peer.state, peer.match_index, peer.next_index
            );
        }
        text
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Happening {
    Arrival(usize),
    Sync(NodeId),
    Wake(NodeId),
}

/// Voters, outgoing voters, and learners.
pub(crate) fn describe_members(membership: &Membership) -> String {
    let list = |part: &BTreeSet<NodeId>| {
        part.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    };
    let Membership { voters, voters_outgoing, learners, lease_ms } = membership;
    let named = [("", voters), ("/", voters_outgoing), ("+", learners)];
    let parts = named.into_iter().filter(|(_, part)| !part.is_empty());
    let members = parts.map(|(mark, part)| [mark, &list(part)].concat()).collect::<String>();
    if *lease_ms > 0 { format!("{members}~{lease_ms}ms") } else { members }
}

fn is_refusal(body: &Body) -> bool {
    matches!(
        body,
        Body::Message(Message::AppendEntriesReply { outcome: AppendOutcome::Rejected { .. }, .. })
    )
}
